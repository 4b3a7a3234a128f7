//! The settings of `evermint serve`: one struct, filled from flags, then the environment, then a
//! TOML file, then defaults.
//!
//! Every setting has one name in three spellings: `api_listen` is `listen` under `[api]` in the
//! file, `--api-listen` as a flag and `EVERMINT_API_LISTEN` in the environment. Only the file has
//! [`FILE_ONLY`]. `deploy/evermint.toml` repeats names and defaults for people, and a test compares
//! them.

mod addresses;
mod console;
pub mod export_target;
pub mod file;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use anyhow::Result;
use evermint_core::proxy::ProxyRule;
use evermint_core::settings::Settings as ClusterSettings;
use evermint_gateway::{RoleRule, web_address};
use evermint_minter::{
    AllowedWorkspace, CommandLine, EndpointOverride, EndpointPattern, IpNetwork, TokenDirectory,
};
use evermint_process::duration::Time;
pub use evermint_process::duration::cluster_setting;
use evermint_process::exit::{advised, usage};
use evermint_process::input::read_file;
pub use evermint_process::logs::LogFormat;
use serde::{Deserialize, Serialize};

use crate::settings::export_target::ExportTarget;

/// The sections of the file: a key below `[api]` is the setting `api_…`.
const SECTIONS: [&str; 18] = [
    "api", "login", "admin", "console", "oidc", "peer", "kek", "memory", "raft", "store", "backup",
    "audit", "routes", "issuers", "exec", "limit", "log", "trace",
];

/// Settings that exist only in the file.
pub const FILE_ONLY: &[&str] = &["cluster", "exec_commands"];

/// How the names begin of the settings that a backup leaves out: those of a single host or of its
/// keys, and those that are part of the state.
#[rustfmt::skip]
const OF_HOST: [&str; 17] = [
    "admin_token_file", "api_advertise", "api_listen", "api_tls_", "backup_rclone", "bootstrap_expect", "cluster", "data_dir",
    "insecure_", "join_token_file", "kek_", "leave", "peer_advertise", "peer_listen", "peer_tls_c", "peer_tls_key", "peers",
];

/// Whether a backup leaves this setting out.
pub fn is_of_host(name: &str) -> bool {
    OF_HOST.iter().any(|start| name.starts_with(start))
}

/// Whether this setting holds the paths of files that a replica reads.
pub fn is_file(name: &str) -> bool {
    let ends = ["_ca", "_cert", "_config", "_file", "_files", "_key"];
    ends.iter().any(|end| name.ends_with(end))
}

/// Whether this setting holds the paths of files or directories.
pub fn is_path(name: &str) -> bool {
    is_file(name)
        || ["_dir", "_dirs", "_directory"]
            .iter()
            .any(|end| name.ends_with(end))
}

/// Settings of which all or none are given.
const TOGETHER: [&[&str]; 4] = [
    &["api_tls_cert", "api_tls_key"],
    &["console_tls_cert", "console_tls_key"],
    &["oidc_issuer", "oidc_audience"],
    &["peer_tls_ca", "peer_tls_cert", "peer_tls_key"],
];

/// Settings that have an effect only with another one.
const NEEDS: [(&str, &str); 5] = [
    ("api_client_ca", "api_tls_cert"),
    ("console_tls_cert", "console_listen"),
    ("oidc_client_id", "oidc_issuer"),
    ("oidc_client_secret_file", "oidc_client_id"),
    ("audit_required", "audit_export"),
];

/// Settings of which at most one is given.
const EXCLUSIVE: [[&str; 2]; 2] = [
    ["kek_file", "kek_command"],
    ["kek_former_file", "kek_former_command"],
];

/// The environment variable with the key-encryption key, if neither a file nor a command is given.
pub const KEK_VARIABLE: &str = "EVERMINT_KEK";

/// The environment variable with the previous key, if neither a file nor a command is given.
pub const KEK_FORMER_VARIABLE: &str = "EVERMINT_KEK_FORMER";

/// The default of `log_filter`.
pub const LOG_FILTER: &str = "info,openraft=off,ractor=warn";

/// Whether this build is for tests: one with debug assertions or with failpoints.
pub const TEST_BUILD: bool = cfg!(any(debug_assertions, feature = "failpoints"));

/// Authentication between replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerTls {
    /// Mutual TLS by certificates that the cluster signs itself; replicas join by a token.
    BuiltIn,
    /// Mutual TLS by certificates from files.
    Files,
    /// Plain text, on loopback alone.
    Off,
}

/// A setting always has a value (`value`), or may have none (`maybe`).
macro_rules! setting {
    (@type value $type:ty) => { $type };
    (@type maybe $type:ty) => { Option<$type> };
    (@resolve value $given:expr, $default:expr) => { $given.unwrap_or_else(|| $default) };
    (@resolve maybe $given:expr, $default:expr) => { $given.or($default) };
}

macro_rules! settings {
    ($($(#[$meta:meta])* $kind:ident $name:ident: $type:ty = $default:expr;)*) => {
        /// The settings from one source; any of them may be missing.
        #[derive(Clone, Debug, Default, clap::Args, Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct Layer {
            $($(#[$meta])* $name: Option<$type>,)*
        }

        impl Layer {
            /// Returns these settings, completed with those of `below`.
            fn over(self, below: Self) -> Self {
                Self { $($name: self.$name.or(below.$name),)* }
            }

            /// Returns these settings, completed with the defaults.
            fn resolve(self) -> Settings {
                Settings { $($name: setting!(@resolve $kind self.$name, $default),)* peer_tls_required: false }
            }
        }

        /// The settings of one replica.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize)]
        #[allow(missing_docs, reason = "documented as flags, in `settings!`")]
        pub struct Settings {
            $(pub $name: setting!(@type $kind $type),)*
            /// Keeps mutual TLS on the peer port, which `insecure_loopback` would otherwise open to
            /// every local user.
            #[serde(skip)]
            pub peer_tls_required: bool,
        }

        impl Default for Settings {
            fn default() -> Self {
                Layer::default().resolve()
            }
        }

        /// The names of all settings.
        pub const NAMES: &[&str] = &[$(stringify!($name)),*];
    };
}

settings! {
    /// Directory with the identity, the store and the journal of this replica. One process at a
    /// time.
    #[arg(long, value_name = "DIR")]
    value data_dir: PathBuf = "evermint-data".into();
    /// Peer addresses of all replicas. Use the same list on each one. A replica with an empty data
    /// directory joins the cluster that it finds there.
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    value peers: Vec<String> = Vec::new();
    /// Start a new cluster when this number of replicas have found each other and all have an empty
    /// data directory. The same on all replicas; do not remove it later.
    #[arg(long, value_name = "N")]
    maybe bootstrap_expect: usize = None;
    /// File with the token for joining a cluster (`evermint cluster join-token`). Only for the
    /// first start.
    #[arg(long, value_name = "FILE")]
    maybe join_token_file: PathBuf = None;
    /// File with the admin token, which allows everything.
    #[arg(long, value_name = "FILE")]
    maybe admin_token_file: PathBuf = None;
    /// Allow loopback listeners without TLS or authentication, for tests on a machine that nobody
    /// else uses. An admin token that you configure is still required. Replicas with peer
    /// certificates or a join token file still use TLS with each other.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    value insecure_loopback: bool = false;
    /// Like --insecure-loopback, for any address. Only for tests of this project: release builds
    /// refuse it.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    value insecure_network: bool = false;
    /// How long a replica keeps serving tokens after it loses contact with the leader. During this
    /// time, it may serve tokens that have been revoked.
    #[arg(long, value_name = "TIME")]
    value max_staleness: Time = Time::secs(300);
    /// Leave the cluster when the replica is stopped. For a host that will not return.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    value leave: bool = false;
    /// How long a replica keeps serving after SIGTERM, while /readyz already fails. Load balancers
    /// need this time to stop sending it requests.
    #[arg(long, value_name = "TIME")]
    value shutdown_delay: Time = Time::secs(0);

    /// Address for clients.
    #[arg(long, value_name = "IP:PORT", help_heading = "API")]
    value api_listen: SocketAddr = (Ipv4Addr::LOCALHOST, 7443).into();
    /// URL at which clients reach this replica. Needed if it listens on 0.0.0.0.
    #[arg(long, value_name = "URL", help_heading = "API")]
    maybe api_advertise: String = None;
    /// Certificate chain in PEM. With it, the API uses TLS.
    #[arg(long, value_name = "FILE", help_heading = "API")]
    maybe api_tls_cert: PathBuf = None;
    /// Its private key in PEM.
    #[arg(long, value_name = "FILE", help_heading = "API")]
    maybe api_tls_key: PathBuf = None;

    /// Networks of load balancers that send the PROXY protocol. Limits and the audit trail then use
    /// the addresses of their clients.
    #[arg(long, value_delimiter = ',', value_name = "NETWORK,…", help_heading = "API")]
    value api_balancers: Vec<IpNetwork> = Vec::new();
    /// Networks of reverse proxies that terminate TLS and set X-Forwarded-For. Limits, network
    /// rules and the audit trail then use the original client's address.
    #[arg(long, value_delimiter = ',', value_name = "NETWORK,…", help_heading = "API")]
    value api_trusted_proxies: Vec<IpNetwork> = Vec::new();
    /// Authorities of client certificates for operators, in PEM. Needs TLS. Do not use the
    /// authority of the replicas.
    #[arg(long, value_name = "FILE", help_heading = "API")]
    maybe api_client_ca: PathBuf = None;
    /// Roles for names in client certificates: NAME=admin, or NAME=ROLE@WORKSPACE with editor,
    /// maintainer, runner or reader, and * for all workspaces. Names have a kind, such as cn:alice, ou:ops,
    /// dns:ci.example.com or uri:spiffe://example.org/ci/*.
    #[arg(long, value_delimiter = ',', value_name = "RULE,…", help_heading = "API")]
    value api_client_roles: Vec<RoleRule> = Vec::new();

    /// The https URL at which browsers reach the API of any replica, for the links with which users
    /// log in. Only /connect/ has to be public. Issuers get the redirect URI URL/connect/callback.
    /// Default: api_advertise, if it is on loopback.
    #[arg(long, value_name = "URL", help_heading = "Hosted logins")]
    maybe login_public_url: String = None;
    /// Addresses to which the hosted logins of operators may return, besides the console and those
    /// on loopback.
    #[arg(long, value_delimiter = ',', value_name = "URL,…", help_heading = "Hosted logins")]
    value login_return_to: Vec<String> = Vec::new();

    /// Address of probes (/livez, /readyz, /healthz) and /metrics, in plain text and without a
    /// token. They show names of providers and issuers, and no secrets. Browsers on the same host
    /// find the console here.
    #[arg(long, value_name = "IP:PORT", help_heading = "Admin")]
    value admin_listen: SocketAddr = (Ipv4Addr::LOCALHOST, 7445).into();

    /// Address of the console for browsers on other hosts. It always uses TLS, and operators sign
    /// in with the admin token or an OpenID provider.
    #[arg(long, value_name = "IP:PORT", help_heading = "Console")]
    maybe console_listen: SocketAddr = None;
    /// Its certificate chain in PEM. Without it, the console has the certificate of the API.
    #[arg(long, value_name = "FILE", help_heading = "Console")]
    maybe console_tls_cert: PathBuf = None;
    /// Its private key in PEM.
    #[arg(long, value_name = "FILE", help_heading = "Console")]
    maybe console_tls_key: PathBuf = None;

    /// Issuer URL of the OpenID provider that authenticates operators, exactly as it appears in its
    /// tokens. The rules for reaching issuers also apply to it.
    #[arg(long, value_name = "URL", help_heading = "OpenID provider")]
    maybe oidc_issuer: String = None;
    /// Audience of its tokens.
    #[arg(long, value_name = "NAME", help_heading = "OpenID provider")]
    maybe oidc_audience: String = None;
    /// Claim with the roles: a name, or a path such as realm_access.roles.
    #[arg(long, value_name = "CLAIM", help_heading = "OpenID provider")]
    value oidc_roles_claim: String = "roles".to_owned();
    /// Maps values of that claim to roles: VALUE=admin, or VALUE=ROLE@WORKSPACE with editor,
    /// maintainer, runner or reader, and * for all workspaces. A trailing * in a value matches any suffix.
    #[arg(long, value_delimiter = ',', value_name = "RULE,…", help_heading = "OpenID provider")]
    value oidc_roles: Vec<RoleRule> = Vec::new();
    /// Claim with the scopes of a token. If it is not set, scopes are not checked.
    #[arg(long, value_name = "CLAIM", help_heading = "OpenID provider")]
    maybe oidc_scopes_claim: String = None;
    /// OAuth client id for signing in to the console. Register it at the provider with the redirect
    /// URI http://localhost:7445/login/return.
    #[arg(long, value_name = "ID", help_heading = "OpenID provider")]
    maybe oidc_client_id: String = None;
    /// File with the secret of that client. A public client has none.
    #[arg(long, value_name = "FILE", help_heading = "OpenID provider")]
    maybe oidc_client_secret_file: PathBuf = None;

    /// Address for other replicas.
    #[arg(long, value_name = "IP:PORT", help_heading = "Peers")]
    value peer_listen: SocketAddr = (Ipv4Addr::LOCALHOST, 7444).into();
    /// Address at which other replicas reach this one. Needed if it listens on 0.0.0.0.
    #[arg(long, value_name = "HOST:PORT", help_heading = "Peers")]
    maybe peer_advertise: String = None;
    /// Lifetime of certificates that the cluster signs. They are renewed after half of it.
    #[arg(long, value_name = "TIME", help_heading = "Peers")]
    value peer_tls_lifetime: Time = Time::secs(24 * 3_600);
    /// Authority that signs the certificates of all replicas, in PEM. Changed files are read
    /// without a restart.
    #[arg(long, value_name = "FILE", help_heading = "Peers")]
    maybe peer_tls_ca: PathBuf = None;
    /// This replica's certificate chain in PEM, for servers and clients.
    #[arg(long, value_name = "FILE", help_heading = "Peers")]
    maybe peer_tls_cert: PathBuf = None;
    /// Its private key in PEM.
    #[arg(long, value_name = "FILE", help_heading = "Peers")]
    maybe peer_tls_key: PathBuf = None;
    /// A name that all certificates contain, instead of the host of each replica's address.
    #[arg(long, value_name = "NAME", help_heading = "Peers")]
    maybe peer_tls_name: String = None;
    /// Hosts whose replicas may join with a certificate from files, in addition to --peers. Not
    /// needed with --peer-tls-name.
    #[arg(long, value_delimiter = ',', value_name = "HOST", help_heading = "Peers")]
    value peer_allow: Vec<String> = Vec::new();

    /// File with the key-encryption key (`evermint keygen --out FILE`). Without a file or a
    /// command, the key is read from EVERMINT_KEK, in base64 or hex.
    #[arg(long, value_name = "FILE", help_heading = "Key-encryption key")]
    maybe kek_file: PathBuf = None;
    /// Program and arguments that print the key instead, separated by spaces. It runs once, without
    /// a shell.
    #[arg(long, value_delimiter = ' ', value_name = "PROGRAM ARG…", help_heading = "Key-encryption key")]
    value kek_command: Vec<String> = Vec::new();
    /// File with the previous key-encryption key, until `evermint keys status` says that it is not
    /// needed any more. Without a file or a command, it is read from EVERMINT_KEK_FORMER.
    #[arg(long, value_name = "FILE", help_heading = "Key-encryption key")]
    maybe kek_former_file: PathBuf = None;
    /// Program and arguments that print the previous key instead.
    #[arg(long, value_delimiter = ' ', value_name = "PROGRAM ARG…", help_heading = "Key-encryption key")]
    value kek_former_command: Vec<String> = Vec::new();
    /// Accept a key file that other users may read. Some platforms mount secrets like this.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = "Key-encryption key")]
    value kek_any_mode: bool = false;

    /// Keep all memory of the process out of swap. Needs a process without a limit for locked
    /// memory.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = "Memory")]
    value memory_lock: bool = false;

    /// Election timeout. A replica starts an election when the leader has been silent for one to
    /// two times this long. Heartbeats are sent every fifth of this time, and at most every 100ms.
    #[arg(long, value_name = "TIME", help_heading = "Raft")]
    value raft_election: Time = Time::millis(400);
    /// How long a replica may be unreachable before the leader reassigns its shards. Writes time
    /// out after 10/3 of this time, or 5s if that is longer.
    #[arg(long, value_name = "TIME", help_heading = "Raft")]
    value raft_lost_after: Time = Time::secs(3);
    /// How long a new replica must be healthy before it becomes a voter. A voter that is
    /// unreachable for this time plus raft_lost_after is replaced by a standby.
    #[arg(long, value_name = "TIME", help_heading = "Raft")]
    value raft_stable_after: Time = Time::secs(10);

    /// Maximum size of the log in KiB. When it is larger, a snapshot replaces its older half. It
    /// may always have 256 bytes per credential.
    #[arg(long, value_name = "KIB", help_heading = "Store")]
    value store_log_kib: u64 = 65_536;

    /// Directory for scheduled backups of this replica, which must exist. Default: `backups` in the
    /// data directory.
    #[arg(long, value_name = "DIR", help_heading = "Backups")]
    maybe backup_directory: PathBuf = None;
    /// Time between two regular backups. An operator's change gets a further one within minutes.
    #[arg(long, value_name = "TIME", help_heading = "Backups")]
    value backup_every: Time = Time::secs(24 * 3_600);
    /// Number of regular backups to keep, or 0 to make no backups. Older ones are deleted after a
    /// new one was written and verified.
    #[arg(long, value_name = "N", help_heading = "Backups")]
    value backup_keep: usize = 7;
    /// Where rclone copies each backup, such as backups:BUCKET/evermint for S3, Google Cloud Storage
    /// or Azure. Nothing is deleted there.
    #[arg(long, value_name = "REMOTE:PATH", help_heading = "Backups")]
    maybe backup_remote: String = None;
    /// The configuration file of rclone, which defines that remote. Default: rclone's own.
    #[arg(long, value_name = "FILE", help_heading = "Backups")]
    maybe backup_rclone_config: PathBuf = None;
    /// The program rclone.
    #[arg(long, value_name = "PROGRAM", help_heading = "Backups")]
    value backup_rclone: PathBuf = "rclone".into();

    /// Settings of the whole cluster, for its first start.
    #[arg(skip)]
    value cluster: ClusterSettings = ClusterSettings::default();

    /// Write all audit records as JSON lines to a file, unix:PATH or tcp:HOST:PORT.
    #[arg(long, value_name = "TARGET", help_heading = "Audit")]
    maybe audit_export: ExportTarget = None;
    /// Refuse calls of operators that change something or read live tokens while audit records
    /// cannot be written there.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = "Audit")]
    value audit_required: bool = false;

    /// Networks in which routes may reach a model server over plain HTTP, such as 10.20.0.0/16.
    /// Tokens and prompts cross these networks unencrypted. Use the same list on all replicas.
    #[arg(long, value_delimiter = ',', value_name = "CIDR,…", help_heading = "Routes")]
    value routes_allow_http_networks: Vec<IpNetwork> = Vec::new();

    /// Allow issuers on this host's loopback, also with plain http. For tests.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = "Issuers")]
    value issuers_allow_loopback: bool = false;
    /// Private networks with issuers, such as 10.20.0.0/16.
    #[arg(long, value_delimiter = ',', value_name = "CIDR,…", help_heading = "Issuers")]
    value issuers_allow_networks: Vec<IpNetwork> = Vec::new();
    /// Allowed token endpoints, in addition to those of built-in and platform profiles: hosts
    /// (idp.example.com, *.example.com) or URL prefixes. Use the same list on all replicas.
    #[arg(long, value_delimiter = ',', value_name = "PATTERN,…", help_heading = "Issuers")]
    value issuers_allow_endpoints: Vec<EndpointPattern> = Vec::new();
    /// Send requests for a token endpoint to a URL on loopback. For tests; needs
    /// --issuers-allow-loopback.
    #[arg(long, value_delimiter = ',', value_name = "ENDPOINT=URL,…", help_heading = "Issuers")]
    value issuers_endpoint_overrides: Vec<EndpointOverride> = Vec::new();
    /// Directories from which providers may read token files. A plain DIR is available to editors
    /// of the workspace `default` and to editors of all workspaces. Write DIR=WORKSPACE for another
    /// workspace, or DIR=* for all.
    #[arg(long, value_delimiter = ',', value_name = "DIR,…", help_heading = "Issuers")]
    value issuers_token_file_dirs: Vec<TokenDirectory> = Vec::new();
    /// Workspaces whose providers may use the identity that a cloud gives to this host, or * for
    /// all. The same on all replicas.
    #[arg(long, value_delimiter = ',', value_name = "WORKSPACE,…", help_heading = "Issuers")]
    value issuers_host_identity: Vec<AllowedWorkspace> = Vec::new();
    /// HTTP proxies on the way to issuers: http://HOST:PORT, DOMAIN=http://HOST:PORT,
    /// DOMAIN=direct, or `environment` for HTTPS_PROXY and NO_PROXY. The first rule that fits is
    /// used.
    #[arg(long, value_delimiter = ',', value_name = "RULE,…", help_heading = "Issuers")]
    value issuers_proxies: Vec<ProxyRule> = Vec::new();
    /// File with the user and the password for these proxies, as USER:PASSWORD.
    #[arg(long, value_name = "FILE", help_heading = "Issuers")]
    maybe issuers_proxy_credentials_file: PathBuf = None;
    /// Certificate authorities in PEM, in addition to the system's.
    #[arg(long, value_delimiter = ',', value_name = "FILE,…", help_heading = "Issuers")]
    value issuers_ca_files: Vec<PathBuf> = Vec::new();
    /// API server of the Kubernetes cluster in which this replica runs:
    /// `https://kubernetes.default.svc`. It gives the keys for the cluster's service account
    /// tokens.
    #[arg(long, value_name = "URL", help_heading = "Issuers")]
    maybe issuers_kubernetes_api: String = None;
    /// Directory with `token` and `ca.crt` of this replica's service account. The token goes only
    /// to that API server.
    #[arg(long, value_name = "DIR", help_heading = "Issuers")]
    value issuers_kubernetes_account: PathBuf = "/var/run/secrets/kubernetes.io/serviceaccount".into();
    /// Maximum number of simultaneous mints at one issuer.
    #[arg(long, value_name = "N", help_heading = "Issuers")]
    value issuers_concurrency: u32 = 16;
    /// Maximum number of requests to one issuer in a minute.
    #[arg(long, value_name = "N", help_heading = "Issuers")]
    value issuers_requests_per_minute: u32 = 6_000;

    /// Commands for the strategy `exec`, by name.
    #[arg(skip)]
    value exec_commands: BTreeMap<String, CommandLine> = BTreeMap::new();
    /// Directory with more commands for the strategy `exec`, each in a file NAME.json. Changes need
    /// no restart.
    #[arg(long, value_name = "DIR", help_heading = "Issuers")]
    maybe exec_commands_dir: PathBuf = None;

    /// Maximum number of client connections. One IP address may use an eighth of them, or 1024 if
    /// that is more.
    #[arg(long, value_name = "N", help_heading = "Limits")]
    value limit_connections: usize = 8_192;
    /// Maximum average calls per second for one sandbox or operator. Bursts may be twice as large.
    #[arg(long, value_name = "N", help_heading = "Limits")]
    value limit_calls_per_second: u32 = 1_000;
    /// Maximum number of credentials per workspace. The limit for sandboxes is the same.
    #[arg(long, value_name = "N", help_heading = "Limits")]
    value limit_credentials: usize = 100_000;
    /// Maximum number of providers per workspace. Default: a fifth of limit_credentials.
    #[arg(long, value_name = "N", help_heading = "Limits")]
    maybe limit_providers: usize = None;
    /// Maximum number of user connections per workspace, across all its connectors.
    #[arg(long, value_name = "N", help_heading = "Limits")]
    value limit_users: usize = 1_000_000;

    /// Format of log lines on standard error.
    #[arg(long, value_enum, ignore_case = true, value_name = "FORMAT", help_heading = "Log")]
    value log_format: LogFormat = LogFormat::Text;
    /// Log level, and levels of modules: info,evermint_minter=debug.
    #[arg(long, value_name = "FILTER", help_heading = "Log")]
    value log_filter: String = LOG_FILTER.to_owned();

    /// Send traces of mints to this OpenTelemetry collector (OTLP over HTTP), such as
    /// http://localhost:4318/v1/traces.
    #[arg(long, value_name = "URL", help_heading = "Traces")]
    maybe trace_endpoint: String = None;
}

impl Settings {
    /// Combines the settings from flags and environment with those of a file and the defaults.
    ///
    /// # Errors
    /// A usage error for a file that cannot be read or that has unknown or malformed settings.
    pub fn load(flags: Layer, file: Option<&Path>) -> Result<Self> {
        let file = file.map(read).transpose()?.unwrap_or_default();
        Ok(flags.over(file).resolve().with_bare_peer_addresses())
    }

    /// The settings in the text of a file, over the defaults.
    ///
    /// # Errors
    /// As [`load`](Self::load).
    pub fn from_toml(text: &str) -> Result<Self> {
        Ok(parse(text)?.resolve().with_bare_peer_addresses())
    }

    /// Peers are addressed as `HOST:PORT`. The API's address beside them is a URL, so people write
    /// them as URLs too.
    fn with_bare_peer_addresses(mut self) -> Self {
        for address in self.peers.iter_mut().chain(&mut self.peer_advertise) {
            if let Some(("http" | "https", rest)) = address.split_once("://") {
                *address = rest.trim_end_matches('/').to_owned();
            }
        }
        self
    }

    /// Checks that the settings fit together, and that they are safe.
    ///
    /// # Errors
    /// A usage error that names the invalid setting.
    pub fn check(&self) -> Result<()> {
        self.check_login()?;
        let given = toml::Table::try_from(self)?;
        let is_given = |name: &&str| match given.get(*name) {
            None => false,
            Some(toml::Value::Boolean(is_on)) => *is_on,
            Some(toml::Value::Array(items)) => !items.is_empty(),
            Some(_) => true,
        };
        for names in TOGETHER {
            if names.iter().any(is_given) && !names.iter().all(is_given) {
                let names = names.join(", ");
                return Err(usage(format!("{names} belong together: give all or none")));
            }
        }
        for (name, needed) in NEEDS {
            if is_given(&name) && !is_given(&needed) {
                return Err(usage(format!("{name} needs {needed}")));
            }
        }
        for names in EXCLUSIVE {
            if names.into_iter().filter(is_given).count() > 1 {
                let names = names.join(", ");
                return Err(usage(format!("{names} exclude each other: give one")));
            }
        }
        self.console()?;
        if self.kek_file.is_none()
            && self.kek_command.is_empty()
            && std::env::var_os(KEK_VARIABLE).is_none()
        {
            return Err(advised(
                "no key-encryption key: none of --kek-file, --kek-command and EVERMINT_KEK is given",
                "`evermint keygen --out kek`, then `--kek-file kek`, with the same key on every replica",
            ));
        }

        for (name, listen, advertise) in [
            ("api", self.api_listen, &self.api_advertise),
            ("peer", self.peer_listen, &self.peer_advertise),
        ] {
            if listen.ip().is_unspecified() && advertise.is_none() {
                return Err(usage(format!(
                    "{name}_listen is {listen}, which other hosts cannot connect to: give \
                     {name}_advertise"
                )));
            }
        }
        if let Some(Err(problem)) = self
            .oidc_issuer
            .as_deref()
            .map(evermint_gateway::check_issuer)
        {
            return Err(usage(format!("oidc_issuer {problem}")));
        }
        if self.backup_every.get().is_zero() {
            return Err(usage("backup_every must not be 0"));
        }
        // Options in the remote can be secrets, which messages and the list of processes would show.
        if self
            .backup_remote
            .as_ref()
            .is_some_and(|remote| !remote.contains(':') || remote.contains('='))
        {
            return Err(usage(
                "backup_remote must be REMOTE:PATH, without options; put those into rclone's configuration file",
            ));
        }
        for (name, line) in &self.exec_commands {
            let wrong = |problem| usage(format!("exec.commands.{name} {problem}"));
            line.check().map_err(wrong)?;
        }
        self.cluster
            .validate()
            .map_err(|error| usage(format!("cluster settings: {error}")))?;
        match self.bootstrap_expect {
            Some(0) => Err(usage("bootstrap_expect must be at least 1")),
            Some(_) if self.peers.is_empty() => Err(usage(
                "bootstrap_expect needs peers: the addresses of all replicas",
            )),
            Some(_) | None => self.check_network(),
        }
    }

    /// The directory of this replica's scheduled backups.
    pub fn backup_path(&self) -> PathBuf {
        let given = self.backup_directory.clone();
        given.unwrap_or_else(|| self.data_dir.join("backups"))
    }

    /// The text of a file with those settings that are neither defaults nor [of a host](is_of_host).
    ///
    /// # Errors
    /// If a path is not UTF-8.
    pub fn shared_text(&self) -> Result<String> {
        let (mut given, defaults) = (
            toml::Table::try_from(self)?,
            toml::Table::try_from(Self::default())?,
        );
        given.retain(|name, value| !is_of_host(name) && defaults.get(name) != Some(value));
        file::text(&given)
    }

    /// Authentication between replicas.
    pub fn peer_tls(&self) -> PeerTls {
        let insecure = self.insecure_loopback || self.insecure_network;
        let may_be_off = insecure && self.join_token_file.is_none() && !self.peer_tls_required;
        if self.peer_tls_ca.is_some() {
            PeerTls::Files
        } else if may_be_off {
            PeerTls::Off
        } else {
            PeerTls::BuiltIn
        }
    }

    /// The unsafe properties of the addresses for clients and replicas.
    pub fn exposures(&self) -> Vec<String> {
        self.exposed().into_iter().map(|(_, what)| what).collect()
    }

    fn exposed(&self) -> Vec<(SocketAddr, String)> {
        let (api, peer) = (self.api_listen, self.peer_listen);
        let mut found = Vec::new();
        if self.api_tls_cert.is_none() {
            found.push((api, format!("the API at {api} has no TLS")));
        }
        let asks = self.admin_token_file.is_some()
            || self.oidc_issuer.is_some()
            || self.api_client_ca.is_some();
        if !asks {
            found.push((api, format!("the API at {api} asks for no token")));
        }
        if self.peer_tls() == PeerTls::Off {
            found.push((peer, format!("the peer port at {peer} has no mutual TLS")));
        }
        found
    }

    fn check_login(&self) -> Result<()> {
        let public = self
            .login_public_url
            .iter()
            .map(|url| ("login_public_url", url));
        let returns = self
            .login_return_to
            .iter()
            .map(|url| ("login_return_to", url));
        for (name, url) in public.chain(returns) {
            let url = web_address(url).map_err(|problem| usage(format!("{name} {problem}")))?;
            if url.query().is_some() {
                return Err(usage(format!("{name} must have no query")));
            }
        }
        Ok(())
    }

    /// Refuses unsafe settings that were not requested, and requested ones outside of loopback.
    fn check_network(&self) -> Result<()> {
        let network = self.insecure_network && TEST_BUILD;
        let is_admitted =
            |address: &SocketAddr| network || self.insecure_loopback && address.ip().is_loopback();
        let mut exposed = self.exposed();
        exposed.retain(|(address, _)| !is_admitted(address));
        let found: Vec<String> = exposed.into_iter().map(|(_, what)| what).collect();
        if found.is_empty() {
            return Ok(());
        }
        Err(advised(
            format!("not safe: {}", found.join("; ")),
            "--api-tls-cert and --api-tls-key, and --admin-token-file (docs/guides/run-a-cluster.md shows how); to try things out on this machine alone, --insecure-loopback",
        ))
    }
}

/// Adds the environment variable and the default to a flag's help.
pub fn describe(arg: clap::Arg) -> clap::Arg {
    let name = arg.get_id().to_string();
    if !NAMES.contains(&name.as_str()) {
        return arg;
    }

    // This runs for each setting of each command that has them.
    static DEFAULTS: LazyLock<toml::Table> =
        LazyLock::new(|| toml::Table::try_from(Settings::default()).unwrap_or_default());

    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let default = match DEFAULTS.get(&name) {
        None => String::new(),
        Some(toml::Value::Array(_)) => " [default: none]".to_owned(),
        Some(toml::Value::String(text)) => format!(" [default: {text}]"),
        Some(value) => format!(" [default: {value}]"),
    };
    arg.help(format!("{help}{default}"))
        .long_help(None)
        .env(format!("EVERMINT_{}", name.to_ascii_uppercase()))
}

fn read(path: &Path) -> Result<Layer> {
    let text = read_file(path)?;
    parse(&text).map_err(|error| {
        let line = file::line_of(&error, &text, |start| parse(start).err());
        let line = line
            .map(|line| format!(", line {line}"))
            .unwrap_or_default();
        error.context(format!("in {}{line}", path.display()))
    })
}

/// Parses a file: `[api] listen` and `api_listen` are the same setting.
fn parse(text: &str) -> Result<Layer> {
    let table = file::table(text)?;
    let mut flat = toml::Table::new();
    for (key, value) in table {
        match value {
            toml::Value::Table(section) if SECTIONS.contains(&key.as_str()) => {
                for (name, value) in section {
                    if !NAMES.contains(&format!("{key}_{name}").as_str()) {
                        return Err(unknown(&format!("{name} in [{key}]")));
                    }
                    flat.insert(format!("{key}_{name}"), value);
                }
            }
            toml::Value::Table(section) if key == "cluster" => {
                let cluster = toml::Value::try_from(cluster(section)?)?;
                flat.insert(key, cluster);
            }
            toml::Value::Table(_) => return Err(unknown(&format!("section [{key}]"))),
            _ if !NAMES.contains(&key.as_str()) => return Err(unknown(&key)),
            value => drop(flat.insert(key, value)),
        }
    }
    flat.try_into().map_err(file::wrong_value)
}

/// Reads the settings of the cluster, which have the same form in `evermint cluster settings set`.
fn cluster(section: toml::Table) -> Result<ClusterSettings> {
    let mut settings = ClusterSettings::default();
    let mut changes = BTreeMap::new();
    for (name, value) in section {
        let (name, value) = cluster_setting(&name, value.to_string().trim_matches('"'))?;
        match name.as_str() {
            "shards" => settings.shards = u16::try_from(value).unwrap_or(u16::MAX),
            _ => drop(changes.insert(name, value)),
        }
    }
    let changed = settings.changed(&changes);
    changed.map_err(|error| usage(format!("cluster settings: {error}")))
}

fn unknown(what: &str) -> anyhow::Error {
    usage(format!(
        "unknown setting: {what}; `evermint serve --help` lists all, and the changelog those that were renamed"
    ))
}
