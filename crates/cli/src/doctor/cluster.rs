//! Checks of the cluster: its majority, replicas, backups and clocks.

use std::time::Duration;

use evermint_core::version::LEVEL_MIN;
use evermint_process::exit::advice;
use evermint_proto::v1;
use evermint_report::findings::{Finding, cluster};

use crate::cluster::survey::{Report, Silent, Survey};
use crate::common::context::ClientContext;
use crate::common::hints;
use crate::doctor::view::CheckResults;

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
    findings
        .0
        .extend(cluster::monitor(status, &further, &hints::target()));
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
            cluster::no_majority(status),
            "correct the peer certificates first, and keep all data directories; then run this \
             command again",
        );
    }

    check_view(status, gateways, findings);
    findings
        .0
        .extend(cluster::replicas(status, is_personal, &hints::target()));
    findings
        .0
        .extend(check_clocks(status, survey.majority.asked));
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

    let replica = status.replica;
    let addresses =
        Vec::from_iter(status.replicas.iter().map(|r| r.api_address.as_str())).join(",");
    findings.warning(
        "peers",
        format!("replica {replica} may be cut off from a healthy majority, which was not asked"),
        &format!("before you recover anything, run this command again with --gateway {addresses}"),
    );
}

/// The cluster read its clock during the request. If this host's clock is right, that time lies
/// between this host's times `before` and `after` the request.
fn check_clocks(
    status: &v1::GetClusterStatusResponse,
    (before, after): (u64, u64),
) -> Vec<Finding> {
    let time = status.server_time_ms;
    cluster::clocks(
        status,
        before.saturating_sub(time).max(time.saturating_sub(after)),
    )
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

    fn worst(findings: &[Finding]) -> Option<CheckLevel> {
        findings.iter().map(|finding| finding.level).max()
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

        let findings = cluster::replicas(&status, false, &Default::default());

        let quorum = serde_json::to_string(&findings[0]).unwrap();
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
            assert!(findings.0[0].text.ends_with(FAULT), "{all}");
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
                worst(&cluster::replicas(&status, false, &Default::default())),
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
                worst(&check_clocks(&status, asked)),
                Some(level),
                "{asked:?}"
            );
        }
    }
}
