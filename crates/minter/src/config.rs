//! The configuration of requests to issuers.

use std::collections::BTreeMap;
use std::path::PathBuf;

use evermint_core::network::IpNetwork;
use evermint_core::proxy::Proxies;
use serde::{Deserialize, Serialize};

use crate::host::allowed_workspaces::{AllowedWorkspace, TokenDirectory};
use crate::host::command::CommandLine;
use crate::http::endpoint_override::EndpointOverride;
use crate::http::endpoint_pattern::EndpointPattern;
use crate::identity::host::variables::HostVariables;

/// The section `issuers` of a replica's configuration. By default, a replica reaches only public
/// issuers over https whose endpoints are fixed by a built-in or platform profile.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Allows issuers on this host's loopback addresses, also over plain http. For tests and
    /// `evermint dev`.
    pub allow_loopback: bool,
    /// Private networks with issuers, such as `10.20.0.0/16`.
    pub allow_networks: Vec<IpNetwork>,
    /// Token endpoints that are allowed in addition to those in profiles: hosts
    /// (`login.example.com`, `*.example.com`, `idp.example.com:8443`) or URL prefixes
    /// (`https://idp.example.com/realms/prod/`).
    pub allow_endpoints: Vec<EndpointPattern>,
    /// Sends requests for an endpoint to another one on loopback. For tests; needs
    /// `allow_loopback`.
    pub endpoint_overrides: Vec<EndpointOverride>,
    /// Directories with token files that material may name, such as `/var/run/secrets/tokens`, and
    /// the workspaces that may use them. Empty: no token files are allowed.
    pub token_file_dirs: Vec<TokenDirectory>,
    /// The workspaces that may use the identity of this host. Empty: no metadata service is asked.
    pub host_identity: Vec<AllowedWorkspace>,
    /// The variables that say where the host has its identity.
    #[serde(skip)]
    pub host_variables: HostVariables,
    /// The commands for the strategy `exec`, by name.
    pub commands: BTreeMap<String, CommandLine>,
    /// A directory with more commands, each in a file `NAME.json`.
    pub commands_dir: Option<PathBuf>,
    /// The HTTP proxies on the way to issuers.
    #[serde(skip)]
    pub proxies: Proxies,
    /// Additional trusted CA certificates, in PEM.
    pub ca_certificates: Vec<String>,
    /// The files that `ca_certificates` were read from. New connections follow their changes.
    pub ca_files: Vec<PathBuf>,
    /// Timeout for the TCP connection and the TLS handshake together, in milliseconds.
    pub connect_timeout_ms: u64,
    /// Maximum number of simultaneous requests from this replica to one issuer.
    pub concurrency: u32,
    /// Maximum number of requests per minute from this replica to one issuer. One sixtieth of them
    /// may be sent at once.
    pub requests_per_minute: u32,
    /// Number of failures in a row after which requests to an issuer are paused.
    pub breaker_failures: u32,
    /// First backoff in milliseconds; doubles with each failed probe.
    pub breaker_backoff_ms: u64,
    /// Maximum backoff in milliseconds.
    pub breaker_backoff_max_ms: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            allow_loopback: false,
            allow_networks: Vec::new(),
            allow_endpoints: Vec::new(),
            endpoint_overrides: Vec::new(),
            token_file_dirs: Vec::new(),
            host_identity: Vec::new(),
            host_variables: HostVariables::default(),
            commands: BTreeMap::new(),
            commands_dir: None,
            proxies: Proxies::default(),
            ca_certificates: Vec::new(),
            ca_files: Vec::new(),
            connect_timeout_ms: 5_000,
            concurrency: 16,
            requests_per_minute: 6_000,
            breaker_failures: 5,
            breaker_backoff_ms: 2_000,
            breaker_backoff_max_ms: 30_000,
        }
    }
}

impl Config {
    /// The default configuration, with issuers on loopback allowed.
    pub fn loopback() -> Self {
        Self {
            allow_loopback: true,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_setting_is_refused_and_a_missing_one_has_its_default() {
        let config: Config = serde_json::from_str(r#"{"allow_networks":["10.0.0.0/8"]}"#).unwrap();
        assert_eq!(config.allow_networks.len(), 1);
        assert_eq!(config.concurrency, Config::default().concurrency);
        assert!(serde_json::from_str::<Config>(r#"{"alow_loopback":true}"#).is_err());
        for bad in ["10.0.0.0", "10.0.0.0/33", "10.0.0.1/8", "::/129", "x/8"] {
            let text = format!(r#"{{"allow_networks":["{bad}"]}}"#);
            assert!(serde_json::from_str::<Config>(&text).is_err(), "{bad}");
        }
    }
}
