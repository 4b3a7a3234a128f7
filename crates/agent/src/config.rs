//! Settings of the agent.
//!
//! Each credential is *bound* to the API endpoints that may receive it, and any other destination
//! is *unbound*. Here, an upstream is any API to which the agent forwards a request, and an
//! *inference call* is a request to a model's API that the agent routes itself.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use evermint_client::Call;
use evermint_core::proxy::Proxies;
use evermint_core::suggestion::Target;
use opentelemetry_sdk::trace::SpanData;
use rustls::pki_types::CertificateDer;
use tokio::sync::mpsc;

use crate::error::Error;
use crate::upstream::UpstreamLimits;

/// Settings of the agent. The defaults listen on loopback.
#[derive(Clone, Debug)]
pub struct Config {
    /// The address for inference calls and proxy requests, with and without TLS on one port.
    pub listen: SocketAddr,
    /// The address of health, metrics and metadata endpoints. It has no TLS, so it must be
    /// loopback.
    pub local_listen: SocketAddr,
    /// Allows `listen` to be another address than loopback, with TLS only. Anybody who reaches that
    /// address can use the sandbox's tokens.
    pub network: bool,
    /// The directory of the local CA.
    pub state_dir: PathBuf,
    /// The file with certificate and key of the CA, if that is not in `state_dir`.
    pub ca_file: Option<PathBuf>,
    /// For an agent that serves many sandboxes: all of its instances, as `HOST:PORT`. A host name
    /// may have several addresses, including this instance.
    pub peers: Vec<String>,
    /// Who may use the agent of one sandbox.
    pub callers: Callers,
    /// If there are any, the only hosts without a credential that programs can reach besides
    /// `allow_local`: `PATTERN` or `PATTERN:PORT`.
    pub allow_hosts: Vec<String>,
    /// How to treat proxy requests to endpoints that no credential is bound to.
    pub unbound: Unbound,
    /// How to treat responses that contain the live token of their request.
    pub echoed_tokens: EchoedTokens,
    /// Local destinations that programs can reach through the proxy, as `HOST`, `HOST:PORT` or a
    /// network: this machine, link-local addresses and metadata services.
    pub allow_local: Vec<String>,
    /// The enabled metadata endpoints.
    pub metadata: Vec<Metadata>,
    /// Serves the metrics of the agent (`evermint_agent_…`) and of its client (`evermint_client_…`)
    /// at `/metrics` of `local_listen`.
    pub metrics: bool,
    /// The HTTP proxies on the way to upstreams and to other destinations of programs.
    pub proxies: Proxies,
    /// The HTTP proxies for `http://` URLs without a credential.
    pub plain_proxies: Proxies,
    /// Additional CA certificates for upstreams, in PEM.
    pub authorities: Vec<u8>,
    /// The file that `authorities` were read from. New connections to upstreams follow its changes.
    pub authorities_file: Option<PathBuf>,
    /// Limits of calls.
    pub limits: UpstreamLimits,
    /// Receives one tracing span for each call. Spans are dropped while it is full. Without it,
    /// calls are not traced.
    pub spans: Option<mpsc::Sender<SpanData>>,
    /// Records calls, and reports them to the cluster.
    pub record_calls: bool,
    /// Each receives a copy of these records, and misses them while it is full.
    pub call_logs: Vec<mpsc::Sender<Vec<Call>>>,
    /// The cluster and the workspace for the commands that errors suggest. Programs can read it.
    pub target: Target,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: (Ipv4Addr::LOCALHOST, 7480).into(),
            local_listen: (Ipv4Addr::LOCALHOST, 7481).into(),
            network: false,
            state_dir: PathBuf::from("evermint-agent"),
            ca_file: None,
            peers: Vec::new(),
            callers: Callers::default(),
            allow_hosts: Vec::new(),
            plain_proxies: Proxies::default(),
            unbound: Unbound::default(),
            echoed_tokens: EchoedTokens::default(),
            allow_local: Vec::new(),
            metadata: Vec::new(),
            metrics: false,
            proxies: Proxies::default(),
            authorities: Vec::new(),
            authorities_file: None,
            limits: UpstreamLimits::default(),
            spans: None,
            record_calls: true,
            call_logs: Vec::new(),
            target: Target::default(),
        }
    }
}

/// How to treat proxy requests to endpoints that no credential is bound to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Unbound {
    /// Forward them unchanged; plain HTTP requests only if they contain no placeholder.
    #[default]
    Pass,
    /// Reject them.
    Refuse,
}

/// How to treat responses that contain the live token of their request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EchoedTokens {
    /// Put the placeholder in its place, or `*` if their length has to stay.
    #[default]
    Replace,
    /// End them before the token. APIs are asked not to compress their responses.
    Block,
}

/// Who may use the agent of one sandbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Callers {
    /// Whoever reaches it.
    #[default]
    Anyone,
    /// Root, and the user of this process. The agent does not start on a system that does not name
    /// the owners of connections.
    OwnUser,
    /// Root, and the users of this process and of its descendants. Like `WithSecret` on a system
    /// that does not name the owners of connections.
    OwnUsers,
    /// Whoever shows the secret in the command's environment.
    WithSecret,
}

/// A metadata endpoint: it imitates the local service from which a cloud's SDKs fetch credentials,
/// and gives them live tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// The cloud whose protocol it implements.
    pub cloud: Cloud,
    /// The name of the attached provider; by default the only one with variables of that cloud.
    pub provider: Option<String>,
}

/// The clouds whose SDKs are supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cloud {
    /// Google's metadata server.
    Google,
    /// The container credentials endpoint of AWS.
    Aws,
    /// The managed identity endpoint of Azure App Service.
    Azure,
}

impl Config {
    pub(crate) fn upstream_authorities(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        if self.authorities.is_empty() {
            return Ok(Vec::new());
        }
        evermint_files::certificates(&self.authorities)
            .map_err(|e| Error::setting("authorities", e.to_string()))
    }

    /// Checks the settings.
    ///
    /// # Errors
    /// [`Error::Setting`].
    pub(crate) fn check(&self) -> Result<(), Error> {
        if !self.local_listen.ip().is_loopback() {
            return Err(Error::setting(
                "local_listen",
                "must be a loopback address, because it serves tokens without TLS",
            ));
        }
        if !self.listen.ip().is_loopback() && !self.network {
            return Err(Error::setting(
                "listen",
                "is not a loopback address: anybody who reaches it can use the sandbox's tokens; use --require-secret, or allow that with --insecure-network",
            ));
        }
        for (at, one) in self.metadata.iter().enumerate() {
            if self.metadata[..at]
                .iter()
                .any(|other| other.cloud == one.cloud)
            {
                return Err(Error::setting("metadata", "lists the same cloud twice"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listening_beyond_loopback_needs_an_explicit_setting() {
        let anywhere: SocketAddr = "0.0.0.0:1".parse().unwrap();
        let good = Config::default;
        for (config, fits) in [
            (good(), true),
            (
                Config {
                    listen: anywhere,
                    ..good()
                },
                false,
            ),
            (
                Config {
                    listen: anywhere,
                    network: true,
                    ..good()
                },
                true,
            ),
            (
                Config {
                    local_listen: anywhere,
                    network: true,
                    ..good()
                },
                false,
            ),
        ] {
            assert_eq!(config.check().is_ok(), fits, "{config:?}");
        }
        let google = || Metadata {
            cloud: Cloud::Google,
            provider: None,
        };
        let twice = Config {
            metadata: vec![google(), google()],
            ..good()
        };
        assert!(twice.check().is_err());
    }
}
