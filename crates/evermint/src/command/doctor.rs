//! `evermint doctor`

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use evermint_core::proxy::Proxies;
use evermint_proto::v1;
use evermint_proto::v1::Verdict;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::refresh;
use crate::cli::ClientContext;
use crate::page::{span, wall_ms};
use crate::proxies;
use crate::serve;
use crate::settings::Settings;
use crate::view::doctor::CheckResults;
use crate::view::{name, text_or};
use crate::wire;

pub const EXAMPLES: &str = "\
With the settings of a replica (as for `evermint serve`), it also checks that replica's host.

Examples:
  evermint doctor
  evermint doctor --config /etc/evermint/evermint.toml

The exit code is 1 if there is a problem.";

/// Time to connect to a replica or an issuer.
const CONNECT: Duration = Duration::from_secs(3);
/// Number of measured writes.
const WRITES: usize = 20;
/// Free space below which the disk is a problem, in bytes.
const SPACE_MIN: u64 = 1 << 30;
/// Remaining lifetime below which a certificate is reported, in milliseconds.
const CERTIFICATE_MIN_MS: u64 = 14 * 86_400_000;
/// Accepted difference between clocks, in milliseconds.
const CLOCK_MAX_MS: u64 = 1_000;

#[derive(clap::Args, Debug)]
#[group(skip)]
pub struct DoctorArgs {
    #[command(flatten)]
    serve: serve::ServeArgs,
}

impl DoctorArgs {
    /// Checks everything, and shows each finding with its remedy.
    pub async fn run(self, client: &ClientContext) -> Result<ExitCode> {
        let findings = examine(self.serve.settings(), client).await;
        client.out.show(&findings)?;
        Ok(ExitCode::from(u8::from(findings.has_problem())))
    }
}

/// Checks the host, if there are settings, and the cluster.
pub(super) async fn examine(settings: Result<Settings>, client: &ClientContext) -> CheckResults {
    let mut findings = CheckResults::default();
    let mut proxies = proxies::of_environment();
    match settings {
        Ok(settings) if is_default(&settings) => {
            findings.ok(
                "configuration",
                "no settings of a replica are given, so its host is not checked",
            );
        }
        Ok(settings) => {
            host(&settings, &mut findings).await;
            match proxies::read(&settings.issuers_proxies, None) {
                Ok(of_replica) => proxies = of_replica,
                Err(error) => findings.error("configuration", &error, "correct issuers.proxies"),
            }
        }
        Err(error) => findings.error("configuration", &error, "correct the settings"),
    }
    cluster(client, &proxies, &mut findings).await;
    findings
}

/// The option for the admin token is also one of every client.
fn is_default(settings: &Settings) -> bool {
    let client = Settings {
        admin_token_file: settings.admin_token_file.clone(),
        ..Settings::default()
    };
    *settings == client
}

async fn host(settings: &Settings, findings: &mut CheckResults) {
    match settings.check() {
        Ok(()) => findings.ok("configuration", "the settings fit together"),
        Err(error) => findings.error("configuration", &error, "correct the settings"),
    }
    match wire::check_key(settings).await {
        Ok(name) => findings.ok("key", format!("the key-encryption key {name} can be read")),
        Err(error) => findings.error("key", &error, "restore the key from your backup"),
    }
    disk(settings, findings);
    for path in [
        &settings.api_tls_cert,
        &settings.api_client_ca,
        &settings.peer_tls_cert,
        &settings.peer_tls_ca,
    ]
    .into_iter()
    .flatten()
    {
        certificate(path, wall_ms(), findings);
    }
    for peer in &settings.peers {
        match connect(peer).await {
            Ok(()) => findings.ok("peers", format!("{peer} accepts connections")),
            Err(error) => findings.problem(
                "peers",
                format!("cannot connect to replica {peer}: {error}"),
                "start it, or check its address, DNS and firewalls",
            ),
        }
    }
}

fn disk(settings: &Settings, findings: &mut CheckResults) {
    let dir = &settings.data_dir;
    let shown = dir.display();
    if !dir.exists() {
        return findings.ok("disk", format!("{shown} does not exist yet"));
    }
    match rustix::fs::statvfs(dir) {
        Ok(disk) => {
            let free = disk.f_bavail * disk.f_frsize;
            let told = format!("{} MiB are free in {shown}", free >> 20);
            match free < SPACE_MIN {
                true => findings.problem(
                    "disk",
                    told,
                    "free some space; a full disk stops the replica",
                ),
                false => findings.ok("disk", told),
            }
        }
        Err(error) => findings.error("disk", &error.into(), "check the data directory"),
    }
    // A leader misses heartbeats if a write takes longer than a tenth of the shortest election timeout.
    let longest = settings.raft_election.get() / 10;
    match slowest_write(dir) {
        Ok(slowest) => {
            let told = format!("the slowest of {WRITES} synced writes took {slowest:.1?}");
            match slowest > longest {
                true => findings.warning(
                    "disk",
                    told,
                    "use a faster disk, or raise raft_election on all replicas",
                ),
                false => findings.ok("disk", told),
            }
        }
        Err(error) => findings.error(
            "disk",
            &error,
            "make the data directory writable for this user",
        ),
    }
}

fn slowest_write(dir: &Path) -> Result<Duration> {
    let mut file = tempfile::tempfile_in(dir).context("cannot write to the data directory")?;
    let mut slowest = Duration::ZERO;
    for _ in 0..WRITES {
        let started = Instant::now();
        file.write_all(&[0; 4096])?;
        file.sync_data()?;
        slowest = slowest.max(started.elapsed());
    }
    Ok(slowest)
}

/// Returns the certificate in a file that expires first.
fn certificate(path: &Path, now_ms: u64, findings: &mut CheckResults) {
    let shown = evermint_files::shown(path);
    let end = || -> Result<u64> {
        let mut ends = Vec::new();
        for certificate in crate::input::certificates(path)? {
            let (_, parsed) = x509_parser::parse_x509_certificate(&certificate)?;
            ends.push(u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0) * 1_000);
        }
        let first = ends.into_iter().min();
        first.ok_or_else(|| anyhow!("no certificate in the file"))
    };
    let remedy = "replace the file; it is read again without a restart";
    match end() {
        Err(error) => findings.problem(
            "certificates",
            format!("cannot use {shown}: {error}"),
            remedy,
        ),
        Ok(end) if end <= now_ms => {
            let told = format!("{shown} expired {} ago", span(now_ms - end));
            findings.problem("certificates", told, remedy);
        }
        Ok(end) => {
            let told = format!("{shown} expires in {}", span(end - now_ms));
            match end - now_ms < CERTIFICATE_MIN_MS {
                true => findings.warning("certificates", told, remedy),
                false => findings.ok("certificates", told),
            }
        }
    }
}

async fn connect(address: &str) -> Result<()> {
    let connecting = timeout(CONNECT, TcpStream::connect(address)).await;
    connecting.map_err(|_| anyhow!("no answer within {CONNECT:?}"))??;
    Ok(())
}

async fn cluster(client: &ClientContext, proxies: &Proxies, findings: &mut CheckResults) {
    let asked = wall_ms();
    match super::cluster::ask(client).await {
        Ok(status) => {
            quorum(&status, findings);
            clocks(&status, (asked, wall_ms()), findings);
        }
        Err(error) => {
            return findings.error("quorum", &error, "start the replicas, or set --gateway");
        }
    }
    match refresh::all(client).await {
        Ok(refreshes) => issuers(&refreshes, proxies, findings).await,
        Err(error) => findings.error("issuers", &error, "check the roles of your token"),
    }
}

fn quorum(status: &v1::GetClusterStatusResponse, findings: &mut CheckResults) {
    let voters = status.replicas.iter().filter(|r| r.voter).count();
    let missing: Vec<_> = status
        .replicas
        .iter()
        .filter(|r| r.health() != v1::Health::Stable)
        .collect();
    let start =
        "start the replicas that do not answer, or remove lost ones (`evermint cluster remove`)";
    match (status.leader, status.tolerated_failures) {
        (None, _) => findings.problem(
            "quorum",
            "there is no leader, so no token is refreshed",
            start,
        ),
        (_, None) => findings.problem(
            "quorum",
            "the voters have no majority, so no token is refreshed",
            start,
        ),
        (_, Some(0)) if voters > 1 => findings.problem(
            "quorum",
            "the loss of one more voter stops all refreshes",
            start,
        ),
        (_, Some(0)) => findings.warning(
            "quorum",
            "the cluster has one voter: if its disk is lost, so are the newest writes",
            "run three replicas (docs/transport.md)",
        ),
        (_, Some(n)) => findings.ok("quorum", format!("{n} of {voters} voters can fail")),
    }
    for replica in missing {
        let told = format!(
            "replica {} ({}) is {}",
            replica.id,
            replica.peer_address,
            name(replica.health())
        );
        findings.warning("peers", told, "look at its log and its network");
    }
    if status.unowned_shards > 0 {
        let told = format!("{} shards have no owner", status.unowned_shards);
        findings.warning(
            "quorum",
            told,
            "wait some seconds; then look at the leader's log",
        );
    }
    for replica in status
        .replicas
        .iter()
        .filter(|r| !r.backup_problem.is_empty())
    {
        let told = format!(
            "replica {} cannot make backups: {}",
            replica.id, replica.backup_problem
        );
        findings.problem("backups", told, "correct its setting backup_directory");
    }
}

/// `asked` has the times of this host before and after the request.
fn clocks(status: &v1::GetClusterStatusResponse, asked: (u64, u64), findings: &mut CheckResults) {
    let remedy = "run NTP on its host";
    let before = findings.0.len();
    for replica in &status.replicas {
        let ahead = replica.clock_ahead_ms.unwrap_or(0);
        if ahead.unsigned_abs() > CLOCK_MAX_MS {
            let told = format!(
                "the clock of replica {} is off by {}",
                replica.id,
                span(ahead.unsigned_abs())
            );
            findings.problem("clocks", told, remedy);
        }
    }
    let time = status.server_time_ms;
    let off = asked
        .0
        .saturating_sub(time)
        .max(time.saturating_sub(asked.1));
    if off > CLOCK_MAX_MS {
        let told = format!("the clock of this host is off by {}", span(off));
        findings.warning("clocks", told, remedy);
    }
    if findings.0.len() == before {
        findings.ok("clocks", "all clocks agree");
    }
}

async fn issuers(refreshes: &[v1::RefreshStatus], proxies: &Proxies, findings: &mut CheckResults) {
    let mut hosts = BTreeSet::new();
    for refresh in refreshes {
        let url = reqwest::Url::parse(&refresh.token_url).ok();
        let host = url
            .as_ref()
            .and_then(|url| Some((url.host_str()?, url.port_or_known_default()?)));
        hosts.extend(host.map(|(host, port)| {
            let issuer = format!("{host}:{port}");
            match proxies.of(host) {
                Some(proxy) => (proxy.authority.clone(), format!("the proxy for {issuer}")),
                None => (issuer, "an issuer".to_owned()),
            }
        }));
        if !matches!(refresh.verdict(), Verdict::Fresh | Verdict::Pending) {
            let told = format!(
                "{}/{} is {}: {}",
                refresh.provider,
                refresh.credential_key,
                name(refresh.verdict()),
                refresh.cause
            );
            let explain = format!(
                "`evermint explain {}` shows the next steps",
                refresh.provider
            );
            findings.warning("credentials", told, text_or(&refresh.remedy, &explain));
        }
    }
    for (address, what) in hosts {
        match connect(&address).await {
            Ok(()) => findings.ok(
                "issuers",
                format!("{address}, {what}, accepts connections from this host"),
            ),
            Err(error) => findings.warning(
                "issuers",
                format!("cannot connect to {address}, {what}, from this host: {error}"),
                "check DNS, routes and firewalls; replicas may have other ones",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::doctor::CheckLevel;

    const NOW: u64 = 1_784_160_000_000;

    fn status(
        change: impl FnOnce(&mut v1::GetClusterStatusResponse),
    ) -> v1::GetClusterStatusResponse {
        let replica = |id| v1::Replica {
            id,
            voter: true,
            health: v1::Health::Stable as i32,
            ..Default::default()
        };
        let mut status = v1::GetClusterStatusResponse {
            leader: Some(1),
            tolerated_failures: Some(1),
            replicas: vec![replica(1), replica(2), replica(3)],
            server_time_ms: NOW,
            ..Default::default()
        };
        change(&mut status);
        status
    }

    /// The worst level that a check finds.
    fn worst(check: impl FnOnce(&mut CheckResults)) -> Option<CheckLevel> {
        let mut findings = CheckResults::default();
        check(&mut findings);
        findings.0.iter().map(|finding| finding.level).max()
    }

    #[test]
    fn each_problem_of_a_cluster_is_found() {
        let silent = v1::Health::Silent as i32;
        for (status, level) in [
            (status(|_| {}), CheckLevel::Ok),
            (status(|s| s.leader = None), CheckLevel::Problem),
            (status(|s| s.tolerated_failures = None), CheckLevel::Problem),
            (
                status(|s| s.tolerated_failures = Some(0)),
                CheckLevel::Problem,
            ),
            (status(|s| s.unowned_shards = 1), CheckLevel::Warning),
            (
                status(|s| s.replicas[2].health = silent),
                CheckLevel::Warning,
            ),
        ] {
            assert_eq!(
                worst(|found| quorum(&status, found)),
                Some(level),
                "{status:?}"
            );
        }
        let wrong = status(|s| s.replicas[1].clock_ahead_ms = Some(-5_000));
        for (status, asked, level) in [
            (status(|_| {}), (NOW - 5, NOW + 5), CheckLevel::Ok),
            (wrong, (NOW, NOW), CheckLevel::Problem),
            (
                status(|_| {}),
                (NOW + 3_000, NOW + 3_010),
                CheckLevel::Warning,
            ),
        ] {
            assert_eq!(
                worst(|found| clocks(&status, asked, found)),
                Some(level),
                "{asked:?}"
            );
        }
    }

    #[test]
    fn a_certificate_is_reported_before_it_expires() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("api.crt");
        let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        std::fs::write(&path, certified.cert.pem()).unwrap();
        // rcgen's certificates are valid until 4096.
        let end_ms = 67_090_118_400_000;
        for (now, level) in [
            (NOW, CheckLevel::Ok),
            (end_ms - CERTIFICATE_MIN_MS / 2, CheckLevel::Warning),
            (end_ms + 86_400_000, CheckLevel::Problem),
        ] {
            assert_eq!(
                worst(|found| certificate(&path, now, found)),
                Some(level),
                "{now}"
            );
        }
        std::fs::write(&path, "nothing").unwrap();
        assert_eq!(
            worst(|found| certificate(&path, NOW, found)),
            Some(CheckLevel::Problem)
        );
    }
}
