//! The part of `evermint doctor` that checks a replica's host: settings, disk, backup directory,
//! certificates and peers.

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use evermint_cli::doctor::view::CheckResults;
use evermint_cli::doctor::{connect, peer_remedy};
use evermint_report::page::{absolute, span, wall_ms};
use evermint_server::settings::Settings;

/// Number of measured writes.
const WRITES: usize = 20;
/// Free space below which the disk is a problem, in bytes.
const SPACE_MIN: u64 = 1 << 30;
/// Remaining lifetime below which a certificate is reported, in milliseconds.
const CERTIFICATE_MIN_MS: u64 = 14 * 86_400_000;

pub(super) async fn check(settings: &Settings, findings: &mut CheckResults) {
    match settings.check() {
        Ok(()) => findings.ok("configuration", "the settings are consistent"),
        Err(error) => findings.error("configuration", &error, "correct the settings"),
    }
    for warning in settings.address_warnings() {
        findings.warning("addresses", warning, "correct the settings");
    }
    disk(settings, findings);
    backup_directory(settings, findings);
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
    peer_certificate(settings, findings);
    for peer in &settings.peers {
        match connect(peer).await {
            Ok(()) => findings.ok("peers", format!("{peer} accepts connections")),
            Err(error) => findings.problem(
                "peers",
                format!("cannot connect to replica {peer}: {error}"),
                peer_remedy(&error),
            ),
        }
    }
}

/// Checks the free space in the data directory, and the time that a synced write takes there.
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
            if free < SPACE_MIN {
                findings.problem(
                    "disk",
                    told,
                    "free some space; with a full disk, a replica only serves the tokens that \
                     it already has",
                )
            } else {
                findings.ok("disk", told)
            }
        }
        Err(error) => findings.error("disk", &error.into(), "check the data directory"),
    }
    // A leader misses heartbeats if a write takes longer than a tenth of the shortest election
    // timeout.
    let longest = settings.raft_election.get() / 10;
    match slowest_write(dir) {
        Ok(slowest) => {
            let told = format!("the slowest of {WRITES} synced writes took {slowest:.1?}");
            if slowest > longest {
                findings.warning(
                    "disk",
                    told,
                    "use a faster disk, or raise raft_election on all replicas",
                )
            } else {
                findings.ok("disk", told)
            }
        }
        Err(error) => findings.error(
            "disk",
            &error,
            "make sure that the disk has free space, and that this user may write to the data \
             directory",
        ),
    }
}

/// Checks that the directory for scheduled backups exists. A running replica reports this too, but
/// only for the settings with which it started, and these may be newer.
fn backup_directory(settings: &Settings, findings: &mut CheckResults) {
    let Some(dir) = &settings.backup_directory else {
        return;
    };
    let shown = dir.display();
    if dir.is_dir() {
        findings.ok("backups", format!("scheduled backups go to {shown}"));
    } else {
        findings.problem(
            "backups",
            format!("no backup can be made, because there is no directory {shown}"),
            "create or mount it; on Kubernetes, delete the pod, so that it gets its backup volume",
        );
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

/// Why other replicas would refuse this one's certificate.
pub(super) fn peer_certificate_fault(settings: &Settings) -> Option<String> {
    let files = settings.peer_tls_files()?;
    let error = files.check(settings.peer_advertise.as_deref()).err()?;
    Some(error.to_string())
}

/// A replica without peers works with any certificate, so a fault is only a warning.
fn peer_certificate(settings: &Settings, findings: &mut CheckResults) {
    if let Some(fault) = peer_certificate_fault(settings) {
        let remedy = "correct the file before you start or restart this replica";
        findings.warning("certificates", fault, remedy);
    }
}

/// Checks the certificate in a file that expires first.
fn certificate(path: &Path, now_ms: u64, findings: &mut CheckResults) {
    let shown = evermint_files::shown(path);
    let end = || -> Result<u64> {
        let mut ends = Vec::new();
        for certificate in evermint_process::input::certificates(path)? {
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
            let told = format!(
                "{shown} expired {} ago, at {}",
                span(now_ms - end),
                absolute(end)
            );
            findings.problem("certificates", told, remedy);
        }
        Ok(end) => {
            let told = format!("{shown} expires in {}", span(end - now_ms));
            if end - now_ms < CERTIFICATE_MIN_MS {
                findings.warning("certificates", told, remedy)
            } else {
                findings.ok("certificates", told)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use evermint_cli::doctor::view::CheckLevel;

    use super::*;

    const NOW: u64 = 1_784_160_000_000;

    fn worst_of(check: impl FnOnce(&mut CheckResults)) -> Option<CheckLevel> {
        let mut findings = CheckResults::default();
        check(&mut findings);
        findings.0.iter().map(|finding| finding.level).max()
    }

    #[test]
    fn a_peer_certificate_is_checked_against_the_replicas_address() {
        let dir = tempfile::tempdir().unwrap();
        let (certificate, key) = (dir.path().join("peer.crt"), dir.path().join("peer.key"));
        let certified = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
        std::fs::write(&certificate, certified.cert.pem()).unwrap();
        std::fs::write(&key, certified.signing_key.serialize_pem()).unwrap();

        for (address, expected) in [
            ("a.example:7444", None),
            ("b.example:7444", Some(CheckLevel::Warning)),
        ] {
            let settings = Settings {
                peer_tls_ca: Some(certificate.clone()),
                peer_tls_cert: Some(certificate.clone()),
                peer_tls_key: Some(key.clone()),
                peer_advertise: Some(address.to_owned()),
                ..Settings::default()
            };
            assert_eq!(
                worst_of(|findings| peer_certificate(&settings, findings)),
                expected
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
                worst_of(|found| certificate(&path, now, found)),
                Some(level),
                "{now}"
            );
        }
        std::fs::write(&path, "nothing").unwrap();
        assert_eq!(
            worst_of(|found| certificate(&path, NOW, found)),
            Some(CheckLevel::Problem)
        );
    }
}
