//! Configuration of the replicas. Times are shorter than in production, in the same proportions, so that a
//! test shows in seconds what takes minutes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::cluster::Replica;

/// Settings that a test may choose.
#[derive(Clone, Debug)]
pub struct Options {
    /// The program of the first start; `None` means the one under test.
    pub binary: Option<PathBuf>,
    /// Number of replicas.
    pub replicas: usize,
    /// Number of replicas that are not started yet.
    pub later: usize,
    /// How long a mint ticket is valid; a fifth of it is the margin.
    pub ticket_ttl: Duration,
    /// Minimum wait after a mint in doubt.
    pub doubt_wait: Duration,
    /// How long an isolated replica serves reads.
    pub max_staleness: Duration,
    /// Maximum size of the log in KiB.
    pub log_kib: u64,
    /// Lifetime of certificates between replicas, which the cluster signs itself; replicas join with tokens
    /// then. `None` means plain text.
    pub certificates: Option<Duration>,
    /// Whether replicas know each other by names in a hosts file.
    pub names: bool,
    /// Whether replicas leave the cluster when they are terminated.
    pub leave: bool,
    /// Whether the traffic between replicas is recorded.
    pub tapped: bool,
    /// Round-trip time between replicas. Elections and heartbeats then have the default times of the product.
    pub round_trip: Option<Duration>,
    /// Whether [`Cluster::disk_fault`](crate::Cluster::disk_fault) works.
    pub disk_faults: bool,
    /// Endpoints of issuers that test servers replace: `ENDPOINT=URL`.
    pub endpoint_overrides: Vec<String>,
    /// The address at which browsers reach the cluster for logins.
    pub public_url: Option<String>,
    /// URL of a collector for traces.
    pub trace_endpoint: Option<String>,
    /// Log filter.
    pub log: &'static str,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            binary: None,
            replicas: 3,
            later: 0,
            ticket_ttl: Duration::from_secs(3),
            doubt_wait: Duration::from_secs(1),
            max_staleness: Duration::from_secs(60),
            log_kib: 256,
            certificates: None,
            names: false,
            leave: false,
            tapped: false,
            round_trip: None,
            disk_faults: false,
            endpoint_overrides: Vec::new(),
            public_url: None,
            trace_endpoint: None,
            log: "info,evermint_actors=debug,evermint_replica=debug",
        }
    }
}

/// Path of the shared key-encryption key.
pub(crate) fn kek(dir: &Path) -> PathBuf {
    dir.join("kek")
}

/// Creates a key-encryption key with `evermint keygen`, as an operator does.
///
/// # Errors
/// The output of the program if it fails.
pub fn keygen(binary: &Path, kek: &Path) -> Result<(), String> {
    let made = Command::new(binary)
        .args(["keygen", "--out"])
        .arg(kek)
        .output();
    match made.map_err(|e| format!("{}: {e}", binary.display()))? {
        made if made.status.success() => Ok(()),
        made => Err(format!("evermint keygen: {made:?}")),
    }
}

/// Path of a replica's mint journal.
pub(crate) fn journal(data_dir: &Path) -> PathBuf {
    data_dir.join("journal")
}

/// Completes the command line and environment of a replica.
pub(crate) fn serve(command: &mut Command, config: &Path) {
    command.arg("serve").arg("--config").arg(config);
    // Do not pass on EVERMINT variables of the person who runs the tests.
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"EVERMINT_") {
            command.env_remove(name);
        }
    }
    // Normal builds ignore this.
    command.env(evermint_failpoint::DIRECTORY, failpoints(config));
}

/// Path of the directory that arms a replica's failpoints.
pub(crate) fn failpoints(config: &Path) -> PathBuf {
    config.with_extension("failpoints")
}

/// Replaces the key-encryption keys in a configuration file.
pub(crate) fn rekey(config: &Path, kek: &Path, former: Option<&Path>) {
    let text = std::fs::read_to_string(config).expect("a configuration");
    let (before, after) = text.split_once("[kek]\n").expect("keys");
    let (_, after) = after.split_once("\n\n").expect("another section");
    let mut keys = format!("file = \"{}\"", kek.display());
    if let Some(former) = former {
        keys.push_str(&format!("\nformer_file = \"{}\"", former.display()));
    }
    let text = format!("{before}[kek]\n{keys}\n\n{after}");
    std::fs::write(config, text).expect("a configuration");
}

/// Creates a cluster of one replica, as an operator does.
pub(crate) fn init(config: &Path, binary: &Path) {
    let mut command = Command::new(binary);
    let made = command.args(["cluster", "init", "--config"]).arg(config);
    let made = made.output().expect("evermint runs");
    assert!(made.status.success(), "{made:?}");
}

/// Changes the addresses of a replica and its peers.
pub(crate) fn move_peers(config: &Path, ports: &[(u16, u16)]) {
    let mut text = std::fs::read_to_string(config).expect("a configuration");
    for (old, new) in ports {
        text = text.replace(&format!("127.0.0.1:{old}\""), &format!("127.0.0.1:{new}\""));
    }
    std::fs::write(config, text).expect("a configuration");
}

/// Writes the configuration file of one of `all` replicas. The first `founders` bootstrap the cluster
/// together; a single one needs [`init`].
pub(crate) fn write(
    options: &Options,
    dir: &Path,
    replica: &Replica,
    (all, founders): (&[Replica], usize),
) {
    let peers = |of: &[Replica]| {
        let addresses = of
            .iter()
            .map(|r| format!("\"{}:{}\"", r.host, r.advertised_peer_port()));
        format!("peers = [{}]", addresses.collect::<Vec<_>>().join(", "))
    };
    let first = &all[..founders];
    let start = match first.iter().any(|r| r.peer_port == replica.peer_port) {
        true if founders == 1 => String::new(),
        true => format!("bootstrap_expect = {founders}\n{}", peers(first)),
        false => peers(all),
    };
    let millis = |time: Duration| format!("\"{}ms\"", time.as_millis());
    let (peer_tls, join) = match options.certificates {
        None => (String::new(), String::new()),
        Some(lifetime) => (
            format!("tls_lifetime = {}", millis(lifetime)),
            format!("join_token_file = \"{}\"", replica.join_token.display()),
        ),
    };
    let elections = match options.round_trip {
        Some(_) => "",
        None => "election = \"300ms\"\nlost_after = \"1s\"",
    };
    let trace = options.trace_endpoint.as_ref();
    let trace = trace.map(|url| format!("endpoint = {url:?}"));
    let login = options.public_url.as_ref();
    let login = login.map(|url| format!("[login]\npublic_url = {url:?}"));
    let text = format!(
        r#"data_dir = "{data_dir}"
{start}
{join}
insecure_loopback = true
max_staleness = {max_staleness}
leave = {leave}

[api]
listen = "127.0.0.1:{api}"

[peer]
listen = "127.0.0.1:{peer}"
advertise = "{host}:{advertised_peer_port}"
{peer_tls}

[admin]
listen = "127.0.0.1:{admin}"

[kek]
file = "{kek}"

[raft]
{elections}
stable_after = "500ms"

[store]
log_kib = {log_kib}

[cluster]
shards = 64
ticket_ttl = {ticket_ttl}
ticket_margin = {ticket_margin}
doubt_wait = {doubt_wait}
backoff_base = "200ms"
backoff_cap = "2s"

[issuers]
allow_loopback = true
endpoint_overrides = {endpoint_overrides:?}

[log]
filter = "{log}"

[trace]
{trace}

{login}
"#,
        data_dir = replica.data_dir.display(),
        leave = options.leave,
        max_staleness = millis(options.max_staleness),
        api = replica.api_port,
        admin = replica.admin_port,
        peer = replica.peer_port,
        host = replica.host,
        advertised_peer_port = replica.advertised_peer_port(),
        kek = kek(dir).display(),
        log_kib = options.log_kib,
        ticket_ttl = millis(options.ticket_ttl),
        ticket_margin = millis(options.ticket_ttl / 5),
        doubt_wait = millis(options.doubt_wait),
        endpoint_overrides = options.endpoint_overrides,
        log = options.log,
        trace = trace.unwrap_or_default(),
        login = login.unwrap_or_default(),
    );
    let path = &replica.config;
    std::fs::write(path, text).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
}
