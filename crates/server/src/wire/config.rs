//! Converts the settings to the configurations of the other crates.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use evermint_console::OpenId;
use evermint_core::cluster_ca::PinnedJoinToken;
use evermint_core::secret::DataKeyId;
use evermint_gateway::{
    AdminToken, Bounds, ClientCertificates, LocalApi, LoginConfig, Oidc, ReadLimits, TlsFiles,
};
use evermint_minter::KubernetesApi;
use evermint_process::exit::{advised, usage};
use evermint_process::{input, proxies};
use evermint_replica::{BuiltInTls, RaftTiming, Tls};
use evermint_seal::Keyring;

use crate::settings::{PeerTls, Settings};

/// Accepted difference between the clock of the OpenID provider and the cluster's.
const OIDC_LEEWAY: Duration = Duration::from_secs(30);
/// Time between two downloads of the provider's keys.
const OIDC_KEYS_TTL: Duration = Duration::from_secs(3_600);

/// Shortest heartbeat interval. A response has to arrive within it, also from a busy host.
const HEARTBEAT_MIN: Duration = Duration::from_millis(100);
/// Shortest deadline of a write: a follower may take this long to store an entry.
const PROPOSE_MIN: Duration = Duration::from_secs(5);
/// Smallest limit for the connections of one address, which the sandboxes of a host share.
const CONNECTIONS_PER_PEER_MIN: usize = 1_024;

/// The id of a cluster's first data key.
const FIRST_DATA_KEY: DataKeyId = DataKeyId(1);

/// The configuration of outgoing HTTP requests: the minter's, which webhooks and logins share.
pub(crate) fn issuers(
    settings: &Settings,
    host_variables: evermint_minter::HostVariables,
) -> Result<evermint_minter::Config> {
    let ca_certificates = settings
        .issuers_ca_files
        .iter()
        .map(|path| input::bundle(path));
    Ok(evermint_minter::Config {
        allow_loopback: settings.issuers_allow_loopback,
        allow_networks: settings.issuers_allow_networks.clone(),
        allow_endpoints: settings.issuers_allow_endpoints.clone(),
        endpoint_overrides: settings.issuers_endpoint_overrides.clone(),
        token_file_dirs: settings.issuers_token_file_dirs.clone(),
        host_identity: settings.issuers_host_identity.clone(),
        host_variables,
        commands: settings.exec_commands.clone(),
        commands_dir: settings.exec_commands_dir.clone(),
        proxies: proxies::read(
            &settings.issuers_proxies,
            settings.issuers_proxy_credentials_file.as_deref(),
        )?,
        ca_certificates: ca_certificates.collect::<Result<_>>()?,
        ca_files: settings.issuers_ca_files.clone(),
        concurrency: settings.issuers_concurrency,
        requests_per_minute: settings.issuers_requests_per_minute,
        ..evermint_minter::Config::default()
    })
}

/// The configuration of the `replica` crate. `api_addr` is the address on which the API listens.
pub(crate) fn node(
    settings: &Settings,
    keyring: &Arc<Keyring>,
    api_addr: SocketAddr,
) -> Result<evermint_replica::Config> {
    let mut config = evermint_replica::Config::new(
        &settings.data_dir,
        settings.peer_listen,
        Arc::clone(keyring),
    );
    config.peer_address.clone_from(&settings.peer_advertise);
    config.api_address = match (&settings.api_advertise, &settings.api_tls_cert) {
        (Some(url), _) => url.clone(),
        (None, Some(_)) => format!("https://{api_addr}"),
        (None, None) => format!("http://{api_addr}"),
    };

    config.peers.clone_from(&settings.peers);
    config.bootstrap = Some(evermint_replica::BootstrapConfig {
        expect: settings.bootstrap_expect,
        is_vetoed: false,
        settings: settings.cluster.clone(),
        data_key: FIRST_DATA_KEY,
        wrapped: keyring.first_data_key()?,
    });

    config.tls = match settings.peer_tls() {
        PeerTls::Off => None,
        PeerTls::BuiltIn => Some(Tls::BuiltIn(BuiltInTls {
            lifetime: settings.peer_tls_lifetime.get(),
            join_token: join_token(settings.join_token_file.as_deref())?,
        })),
        PeerTls::Files => settings.peer_tls_files().map(Tls::Files),
    };

    config.timing = timing(settings);
    config.log_bytes = settings.store_log_kib.saturating_mul(1 << 10);
    Ok(config)
}

/// The API server of the replica's own Kubernetes cluster, if the settings name one.
pub(super) fn kubernetes(settings: &Settings) -> Result<Option<KubernetesApi>> {
    let Some(server) = &settings.issuers_kubernetes_api else {
        return Ok(None);
    };
    let account = &settings.issuers_kubernetes_account;
    let api = KubernetesApi::new(server, account).map_err(|error| usage(error.to_string()))?;

    let token = account.join("token").canonicalize()?;
    let contains_token = |dir: &Path| dir.canonicalize().is_ok_and(|dir| token.starts_with(dir));
    let mut dirs = settings.issuers_token_file_dirs.iter();
    if dirs.any(|dir| contains_token(&dir.path)) {
        return Err(usage(
            "issuers.token_file_dirs contains issuers.kubernetes_account, so editors could send the replica's \
             token to an issuer; mount a token with the issuer's audience in another directory",
        ));
    }

    let issuer = api.issuer().map_err(|error| usage(error.to_string()))?;
    tracing::info!(issuer, "the issuer of this Kubernetes cluster");
    Ok(Some(api))
}

/// Derives all of Raft's intervals from the few that are settings.
fn timing(settings: &Settings) -> RaftTiming {
    let election = settings.raft_election.get();
    let lost_after = settings.raft_lost_after.get();
    let heartbeat = (election / 5).max(HEARTBEAT_MIN);
    RaftTiming {
        heartbeat,
        election_timeout_min: election,
        election_timeout_max: election * 2,
        status_interval: heartbeat * 2,
        lost_after,
        stable_after: settings.raft_stable_after.get(),
        // A write keeps retrying for long enough to outlast the loss of a replica, and two
        // elections.
        propose: (lost_after * 10 / 3).max(election * 4).max(PROPOSE_MIN),
        ..RaftTiming::default()
    }
}

impl Settings {
    /// The files for TLS between replicas, if all of them are set.
    pub fn peer_tls_files(&self) -> Option<evermint_replica::PeerTlsFiles> {
        Some(evermint_replica::PeerTlsFiles {
            certificate: self.peer_tls_cert.clone()?,
            key: self.peer_tls_key.clone()?,
            ca: self.peer_tls_ca.clone()?,
            server_name: self.peer_tls_name.clone(),
            allow: self.peer_allow.clone(),
        })
    }
}

/// The join token, whose file may have been deleted after its use.
fn join_token(path: Option<&Path>) -> Result<Option<PinnedJoinToken>> {
    let Some(path) = path else { return Ok(None) };
    let file = evermint_files::shown(path);
    let text = match evermint_files::read_secret(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            tracing::info!(path = %file, "there is no join token");
            return Ok(None);
        }
        Err(error) => {
            let problem = format!("cannot read the join token from {file}: {error}");
            if error.kind() == std::io::ErrorKind::PermissionDenied {
                let advice = "give the file to the user that runs the replica, with `chown`";
                return Err(advised(problem, advice));
            }
            return Err(anyhow::anyhow!(problem));
        }
    };

    let advice = "run `evermint cluster join-token --out FILE` against the running cluster";
    let token = PinnedJoinToken::parse(&text);
    token
        .map(Some)
        .map_err(|error| advised(format!("{file} {error}"), advice))
}

pub(crate) fn gateway(
    settings: &Settings,
    admin: Option<AdminToken>,
    local: LocalApi,
) -> evermint_gateway::Config {
    let (certificate, key) = (settings.api_tls_cert.clone(), settings.api_tls_key.clone());
    let tls = certificate
        .zip(key)
        .map(|(certificate, key)| TlsFiles { certificate, key });
    evermint_gateway::Config {
        limits: ReadLimits {
            max_staleness: settings.max_staleness.get(),
            version: env!("CARGO_PKG_VERSION"),
            ..ReadLimits::default()
        },
        bounds: bounds(settings),
        admin,
        oidc: oidc(settings),
        certificates: settings.api_client_ca.clone().map(|ca| ClientCertificates {
            ca,
            roles: settings.api_client_roles.clone(),
        }),
        tls,
        balancers: settings.api_balancers.clone(),
        login: LoginConfig {
            public_url: settings.login_public_url.clone(),
            return_to: settings.login_return_to.clone(),
        },
        local,
    }
}

fn bounds(settings: &Settings) -> Bounds {
    let connections = connections_max(settings);
    if connections < settings.limit_connections {
        tracing::warn!(
            files = evermint_runtime::open_files::raise_limit(),
            connections,
            "the limit of open files allows fewer connections than limit.connections"
        );
    }

    Bounds {
        connections,
        connections_per_peer: (settings.limit_connections / 8).max(CONNECTIONS_PER_PEER_MIN),
        trusted_proxies: settings.api_trusted_proxies.clone(),
        calls_per_second: settings.limit_calls_per_second,
        calls_burst: settings.limit_calls_per_second.saturating_mul(2),
        providers: settings
            .limit_providers
            .unwrap_or(settings.limit_credentials.div_ceil(5)),
        credentials: settings.limit_credentials,
        sandboxes: settings.limit_credentials,
        users: settings.limit_users,
        ..Bounds::default()
    }
}

fn oidc(settings: &Settings) -> Option<Oidc> {
    Some(Oidc {
        issuer: settings.oidc_issuer.clone()?,
        audience: settings.oidc_audience.clone()?,
        roles_claim: settings.oidc_roles_claim.clone(),
        roles: settings.oidc_roles.clone(),
        scopes_claim: settings.oidc_scopes_claim.clone(),
        leeway: OIDC_LEEWAY,
        keys_ttl: OIDC_KEYS_TTL,
    })
}

/// The OpenID provider for logins in the console.
pub(crate) fn openid(settings: &Settings, web: &Arc<evermint_minter::WebClient>) -> Option<OpenId> {
    Some(OpenId {
        issuer: settings.oidc_issuer.clone()?,
        client_id: settings.oidc_client_id.clone()?,
        client_secret_file: settings.oidc_client_secret_file.clone(),
        web: Arc::clone(web),
    })
}

/// The limit of client connections. They must leave file descriptors for the store, the peers and
/// the issuers, or else a flood of clients would stop all mints.
pub(super) fn connections_max(settings: &Settings) -> usize {
    const RESERVED_FILES_MAX: usize = 1_024;
    let files = usize::try_from(evermint_runtime::open_files::raise_limit()).unwrap_or(usize::MAX);
    let reserved = (files / 4).max(128).min(files / 2).min(RESERVED_FILES_MAX);

    settings.limit_connections.min(files - reserved)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_default_to_the_replicas_timing() {
        assert_eq!(timing(&Settings::default()), RaftTiming::default());
    }

    #[test]
    fn the_settings_default_to_the_gateways_bounds() {
        assert_eq!(bounds(&Settings::default()), Bounds::default());
    }
}
