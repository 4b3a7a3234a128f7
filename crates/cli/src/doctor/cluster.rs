//! Checks of the cluster: its majority, replicas, backups and clocks.

use std::collections::BTreeSet;
use std::time::Duration;

use evermint_core::version::LEVEL_MIN;
use evermint_process::exit::advice;
use evermint_proto::v1;
use evermint_report::page::span;
use evermint_report::words::name;

use crate::cluster::survey::{Report, Silent, Survey};
use crate::common::context::ClientContext;
use crate::common::hints::{self, hint};
use crate::doctor::view::CheckResults;

/// Accepted difference between clocks, in milliseconds.
const CLOCK_OFFSET_MAX_MS: u64 = 1_000;

/// How long to wait for the checks of each further replica.
const FURTHER_REPLICA_TIMEOUT: Duration = Duration::from_secs(5);

/// The check in which a replica reports that its peers would refuse its certificate.
const PEER_CERTIFICATE_CHECK: &str = "peer-certificate";

/// Adds the findings about the cluster. Returns whether a replica responded. `local_certificate` is
/// the fault of this host's peer certificate, if it has one.
pub async fn check(
    client: &ClientContext,
    local_certificate: Option<&str>,
    findings: &mut CheckResults,
) -> bool {
    let request = v1::GetClusterStatusRequest {
        checks: true,
        ..Default::default()
    };
    let first = match Report::fetch(&client.gateways, request).await {
        Ok(report) => report,
        Err(error) => {
            if let Some(fault) = local_certificate {
                report_peer_certificate(fault, findings);
            }
            findings.error("quorum", &error, "");
            return false;
        }
    };

    // Every gateway is asked, because some checks are about one replica's own files.
    let survey = Survey::complete(first, &client.gateways, request, FURTHER_REPLICA_TIMEOUT).await;
    let status = &survey.majority.status;
    let is_personal = client.gateways.personal_replica().is_some();
    check_majority(
        &survey,
        client.gateways.count(),
        is_personal,
        local_certificate,
        findings,
    );

    if status.feature_level < LEVEL_MIN {
        findings.warning(
            "version",
            "a replica is older than 0.1.11, and may ignore options of this program",
            "stop all replicas, and upgrade them (docs/guides/upgrade.md)",
        );
    }

    for Silent { gateway, error } in &survey.silent {
        findings.warning(
            "monitor",
            format!("{gateway} did not report its own checks: {error:#}"),
            advice(error).unwrap_or_default(),
        );
    }
    let further = Vec::from_iter(survey.others.into_iter().map(|report| report.status));
    report_replica_checks(status, &further, findings);
    true
}

/// Reports whether the cluster has a majority. If a faulty peer certificate can explain a missing
/// voter, that comes first.
fn check_majority(
    survey: &Survey,
    gateways: usize,
    is_personal: bool,
    local_certificate: Option<&str>,
    findings: &mut CheckResults,
) {
    let status = &survey.majority.status;
    let voters = status.replicas.iter().filter(|r| r.voter).count();
    let has_majority = status.leader.is_some() && status.tolerated_failures.is_some();
    let is_at_limit = status.tolerated_failures == Some(0) && voters > 1;

    let fault = peer_certificate_fault(survey).or_else(|| local_certificate.map(str::to_owned));
    if let Some(fault) = &fault
        && (!has_majority || is_at_limit)
    {
        report_peer_certificate(fault, findings);
    }

    // The replicas have their data, so a recovery would only split the cluster. Its clock is not
    // compared either, because no leader sets it.
    if fault.is_some() && !has_majority {
        return findings.problem(
            "quorum",
            format!(
                "replica {} reaches no majority of the voters, so it refreshes no token",
                status.replica
            ),
            "correct the peer certificates first, and keep all data directories; then run this \
             command again",
        );
    }

    check_view(status, gateways, findings);
    check_quorum(status, is_personal, findings);
    check_clocks(status, survey.majority.asked, findings);
}

/// The first fault that a replica reports about its own peer certificate.
fn peer_certificate_fault(survey: &Survey) -> Option<String> {
    let mut reports = std::iter::once(&survey.majority).chain(&survey.others);
    reports.find_map(|Report { status, .. }| {
        let failed = status
            .checks
            .iter()
            .find(|check| check.name == PEER_CERTIFICATE_CHECK && !check.finding.is_empty())?;
        Some(format!("replica {}, {}", status.replica, failed.finding))
    })
}

fn report_peer_certificate(fault: &str, findings: &mut CheckResults) {
    findings.problem(
        "certificates",
        format!("the other replicas refuse this peer certificate: {fault}"),
        "correct it on each replica that has this fault; the files are read again without a restart",
    );
}

/// Warns if the loss of the majority may only be the view of a replica that is cut off.
fn check_view(status: &v1::GetClusterStatusResponse, gateways: usize, findings: &mut CheckResults) {
    if status.tolerated_failures.is_some() || gateways >= status.replicas.len() {
        return;
    }

    let addresses = Vec::from_iter(
        status
            .replicas
            .iter()
            .map(|replica| replica.api_address.as_str()),
    );
    findings.warning(
        "peers",
        format!(
            "replica {} may be cut off from a healthy majority, which was not asked",
            status.replica
        ),
        &format!(
            "before you recover anything, run this command again with --gateway {}",
            addresses.join(",")
        ),
    );
}

/// Reports how many voters may fail, and the replicas that are unhealthy, with the remedy that fits
/// the cause.
fn check_quorum(
    status: &v1::GetClusterStatusResponse,
    is_personal: bool,
    findings: &mut CheckResults,
) {
    let voters = status.replicas.iter().filter(|r| r.voter).count();
    let unstable: Vec<_> = status
        .replicas
        .iter()
        .filter(|r| r.health() != v1::Health::Stable)
        .collect();
    let names: Vec<_> = unstable
        .iter()
        .filter(|r| r.id != status.replica && r.health() != v1::Health::Settling)
        .map(|r| format!("replica {} ({})", r.id, r.peer_address))
        .collect();
    let start_remedy = if names.is_empty() {
        "start the replicas that do not answer".to_owned()
    } else {
        format!("start or reconnect {}", names.join(" and "))
    };
    // Without a majority, nothing can be written, so no replica can be removed.
    let recover_remedy = format!(
        "{start_remedy}. If they are lost for good, stop replica {}, and make a new cluster of its data: \
         `evermint cluster recover DATA_DIR --kek-file KEK --data-dir NEW_DIR`",
        status.replica
    );
    // An impaired replica runs and has its data, so neither a restart nor a recovery helps it.
    let impaired: Vec<_> = unstable
        .iter()
        .filter(|replica| replica.voter && !replica.problem.is_empty())
        .map(|replica| format!("replica {}: {}", replica.id, replica.problem))
        .collect();
    let are_all_running = unstable
        .iter()
        .all(|replica| !replica.problem.is_empty() || replica.health() == v1::Health::Settling);
    let repair_remedy = format!(
        "fix the impaired replicas, which then recover without a restart ({})",
        impaired.join("; ")
    );

    let needs_repair = are_all_running && !impaired.is_empty();

    match (status.leader, status.tolerated_failures) {
        (_, None) if needs_repair => findings.problem(
            "quorum",
            "no majority of the voters is healthy, so no token is refreshed",
            &repair_remedy,
        ),
        (_, Some(0)) if voters > 1 && needs_repair => findings.problem(
            "quorum",
            "the loss of one more voter stops all refreshes",
            &repair_remedy,
        ),
        (_, None) => findings.problem(
            "quorum",
            format!(
                "replica {} reaches no majority of the voters, so it refreshes no token",
                status.replica
            ),
            &recover_remedy,
        ),
        (None, _) => findings.problem(
            "quorum",
            "there is no leader, so no token is refreshed",
            &format!("an election takes a few seconds; if this continues, {recover_remedy}"),
        ),
        (_, Some(0)) if voters > 1 => findings.problem(
            "quorum",
            "the loss of one more voter stops all refreshes",
            &format!(
                "{start_remedy}; if a replica has stopped, read its log and keep its data \
                 directory; replace a lost replica with a new one, and remove it with {}",
                hint!("cluster remove REPLICA")
            ),
        ),
        (_, Some(0)) if is_personal => findings.ok("quorum", "the personal replica runs alone"),
        (_, Some(0)) => findings.warning(
            "quorum",
            "the cluster has one voter: if its disk is lost, so are the newest writes",
            "run three replicas (docs/guides/run-a-cluster.md)",
        ),
        (_, Some(n)) => findings.ok("quorum", format!("{n} of {voters} voters can fail")),
    }

    for replica in unstable {
        // Every replica settles after its start, and a single one already does all its work then.
        let is_settling = replica.health() == v1::Health::Settling && replica.problem.is_empty();
        if is_settling && is_personal && hints::is_short() {
            continue;
        }

        let state = match replica.problem.as_str() {
            "" => name(replica.health()),
            problem => format!("impaired: {problem}"),
        };
        let finding = format!(
            "replica {} ({}) is {state}",
            replica.id, replica.peer_address
        );
        let remedy = if is_settling {
            "this is normal shortly after a start or an election; if it lasts, check its log"
        } else if !replica.problem.is_empty() {
            "see \"An impaired replica\" in docs/guides/troubleshooting.md"
        } else if replica.health() == v1::Health::Lost && status.tolerated_failures.is_some() {
            &format!(
                "check its log, its disk and its network; if it is gone for good, remove it with {}",
                hint!("cluster remove REPLICA")
            )
        } else {
            "check its log, its disk and its network"
        };
        findings.warning("peers", finding, remedy);
    }

    if status.unowned_shards > 0 {
        let finding = format!("{} shards have no owner", status.unowned_shards);
        findings.warning(
            "quorum",
            finding,
            "wait a few seconds; if this continues, check the leader's log",
        );
    }

    for replica in status
        .replicas
        .iter()
        .filter(|r| !r.backup_problem.is_empty())
    {
        let finding = format!(
            "replica {} cannot make backups: {}",
            replica.id, replica.backup_problem
        );
        let remedy = "check that replica's `backup.directory` and `backup.remote`; it tries again every minute";
        findings.problem("backups", finding, remedy);
    }
}

/// Reports the health checks that replicas run in the background: all results of the replica that
/// responded first, and the failures that only the `further` ones have.
fn report_replica_checks(
    status: &v1::GetClusterStatusResponse,
    further: &[v1::GetClusterStatusResponse],
    findings: &mut CheckResults,
) {
    let mut reported = BTreeSet::new();
    for status in std::iter::once(status).chain(further) {
        for check in status.checks.iter().filter(|c| !c.finding.is_empty()) {
            if !reported.insert((&check.name, &check.finding)) {
                continue;
            }
            let finding = format!(
                "replica {}, {}: {}",
                status.replica, check.name, check.finding
            );
            let remedy = hints::target().complete(&check.remedy);
            if check.critical {
                findings.problem("monitor", finding, &remedy);
            } else {
                findings.warning("monitor", finding, &remedy);
            }
        }
    }

    let passed = Vec::from_iter(status.checks.iter().filter(|c| c.finding.is_empty()));
    if !passed.is_empty() {
        let names: Vec<_> = passed.iter().map(|check| check.name.as_str()).collect();
        findings.ok(
            "monitor",
            format!("replica {} passes: {}", status.replica, names.join(", ")),
        );
    }
}

/// `asked` has the times of this host before and after the request.
fn check_clocks(
    status: &v1::GetClusterStatusResponse,
    asked: (u64, u64),
    findings: &mut CheckResults,
) {
    let remedy = "run NTP on its host";
    let findings_before = findings.0.len();
    for replica in &status.replicas {
        let ahead = replica.clock_ahead_ms.unwrap_or(0);
        if ahead.unsigned_abs() > CLOCK_OFFSET_MAX_MS {
            let finding = format!(
                "the clock of replica {} is off by {}",
                replica.id,
                span(ahead.unsigned_abs())
            );
            findings.problem("clocks", finding, remedy);
        }
    }

    // The cluster read its clock during the request. If this host's clock is right, that time lies
    // between the two.
    let time = status.server_time_ms;
    let offset_ms = asked
        .0
        .saturating_sub(time)
        .max(time.saturating_sub(asked.1));
    if offset_ms > CLOCK_OFFSET_MAX_MS {
        let finding = format!("the clock of this host is off by {}", span(offset_ms));
        findings.warning("clocks", finding, remedy);
    }
    if findings.0.len() == findings_before {
        findings.ok("clocks", "all clocks agree");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::view::CheckLevel;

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

    #[test]
    fn full_disks_are_no_reason_to_recover_the_cluster() {
        let status = status(|status| {
            status.tolerated_failures = None;
            for replica in &mut status.replicas {
                replica.health = v1::Health::Silent as i32;
                replica.problem = "its disk is full".to_owned();
            }
        });

        let mut findings = CheckResults::default();
        check_quorum(&status, false, &mut findings);

        let quorum = serde_json::to_string(&findings.0[0]).unwrap();
        assert!(quorum.contains("its disk is full"), "{quorum}");
        assert!(!quorum.contains("cluster recover"), "{quorum}");
    }

    #[test]
    fn a_faulty_peer_certificate_comes_first_and_is_no_reason_to_recover() {
        const FAULT: &str = "peer.crt lacks an extended key usage";
        let reported = v1::ClusterCheck {
            name: PEER_CERTIFICATE_CHECK.to_owned(),
            finding: FAULT.to_owned(),
            ..Default::default()
        };

        for (checks, local) in [(vec![reported], None), (Vec::new(), Some(FAULT))] {
            let survey = Survey {
                majority: Report {
                    gateway: String::new(),
                    status: status(|status| {
                        status.leader = None;
                        status.tolerated_failures = None;
                        status.checks = checks;
                    }),
                    asked: (NOW + 9_000, NOW + 9_000),
                },
                others: Vec::new(),
                silent: Vec::new(),
            };
            let mut findings = CheckResults::default();
            check_majority(&survey, 1, false, local, &mut findings);

            let all = serde_json::to_string(&findings).unwrap();
            assert!(findings.0[0].finding.ends_with(FAULT), "{all}");
            assert_eq!(findings.0[0].level, CheckLevel::Problem);
            assert!(!all.contains("recover") && !all.contains("clock"), "{all}");
        }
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
                CheckResults::worst_of(|found| check_quorum(&status, false, found)),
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
                CheckResults::worst_of(|found| check_clocks(&status, asked, found)),
                Some(level),
                "{asked:?}"
            );
        }
    }
}
