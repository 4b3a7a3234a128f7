//! Finds the majority's view of the cluster among the responses of several gateways.
//!
//! A replica that is cut off reports that the cluster has no majority, and the majority reports
//! that this replica is down. Only the two responses together show what is wrong.

use std::time::Duration;

use anyhow::{Result, anyhow};
use evermint_proto::v1;
use evermint_report::page::wall_ms;
use futures::future::join_all;
use tokio::time::timeout;

use crate::common::gateways::Gateways;

/// The problem of a replica that responds to this command, but does not know the majority's leader.
const CUT_OFF: &str = "it runs, but is cut off from the leader";

/// One gateway's status.
pub(crate) struct Report {
    pub(crate) gateway: String,
    pub(crate) status: v1::GetClusterStatusResponse,
    /// This host's time before and after the request, in Unix milliseconds.
    pub(crate) asked: (u64, u64),
}

/// The statuses of all gateways.
pub(crate) struct Survey {
    /// The report with the newest leader. It marks the replicas that are cut off.
    pub(crate) majority: Report,
    pub(crate) others: Vec<Report>,
    /// The gateways that sent no status.
    pub(crate) silent: Vec<Silent>,
}

/// A gateway that sent no status, and why.
pub(crate) struct Silent {
    pub(crate) gateway: String,
    pub(crate) error: anyhow::Error,
}

impl Report {
    /// Asks the best of `gateways`.
    pub(crate) async fn fetch(
        gateways: &Gateways,
        request: v1::GetClusterStatusRequest,
    ) -> Result<Self> {
        let before = wall_ms();
        let status = gateways.read(request).await?;
        Ok(Self {
            gateway: gateways.first().to_owned(),
            status,
            asked: (before, wall_ms()),
        })
    }

    /// Whether there is a leader, and every replica responds to it.
    pub(crate) fn is_complete(&self) -> bool {
        let responds = |replica: &v1::Replica| {
            matches!(replica.health(), v1::Health::Stable | v1::Health::Settling)
        };
        self.status.leader.is_some() && self.status.replicas.iter().all(responds)
    }

    /// Orders reports by how much they know about the majority.
    fn authority(&self) -> Option<(u64, bool)> {
        self.status.leader?;
        Some((self.status.term, self.status.tolerated_failures.is_some()))
    }
}

impl Survey {
    /// Completes `first` with the reports that the other gateways send within `wait`.
    pub(crate) async fn complete(
        first: Report,
        gateways: &Gateways,
        request: v1::GetClusterStatusRequest,
        wait: Duration,
    ) -> Self {
        let others = gateways
            .each()
            .filter(|gateway| gateway.first() != first.gateway);
        let calls = others.map(async |gateway| {
            let report = timeout(wait, Report::fetch(&gateway, request)).await;
            let report = report.unwrap_or_else(|_| Err(anyhow!("no response in time")));
            report.map_err(|error| Silent {
                gateway: gateway.first().to_owned(),
                error,
            })
        });
        let responses = join_all(calls).await;
        Self::from_responses(first, responses)
    }

    fn from_responses(first: Report, responses: Vec<Result<Report, Silent>>) -> Self {
        let mut survey = Self {
            majority: first,
            others: Vec::new(),
            silent: Vec::new(),
        };
        for response in responses {
            match response {
                Ok(mut report) => {
                    if report.authority() > survey.majority.authority() {
                        std::mem::swap(&mut report, &mut survey.majority);
                    }
                    survey.others.push(report);
                }
                Err(silent) => survey.silent.push(silent),
            }
        }

        if survey.majority.status.leader.is_some() {
            survey.mark_cut_off_replicas();
        }
        survey
    }

    fn mark_cut_off_replicas(&mut self) {
        for replica in &mut self.majority.status.replicas {
            let is_silent = matches!(replica.health(), v1::Health::Silent | v1::Health::Lost);
            // A replica with a majority of its own belongs to another cluster.
            let mut statuses = self.others.iter().map(|report| &report.status);
            let is_alone =
                statuses.any(|own| own.replica == replica.id && own.tolerated_failures.is_none());
            if is_silent && is_alone && replica.problem.is_empty() {
                replica.problem = CUT_OFF.to_owned();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The report of replica `id`, to which the `silent` ones of three replicas do not respond.
    fn report(id: u64, leader: Option<u64>, term: u64, silent: &[u64]) -> Report {
        let replica = |id| {
            let health = if silent.contains(&id) {
                v1::Health::Silent
            } else {
                v1::Health::Stable
            };
            v1::Replica {
                id,
                health: health.into(),
                ..Default::default()
            }
        };
        Report {
            gateway: format!("http://replica-{id}"),
            status: v1::GetClusterStatusResponse {
                replica: id,
                leader,
                term,
                replicas: (1..=3).map(replica).collect(),
                ..Default::default()
            },
            asked: (0, 0),
        }
    }

    fn problems(survey: &Survey) -> Vec<&str> {
        survey
            .majority
            .status
            .replicas
            .iter()
            .map(|replica| replica.problem.as_str())
            .collect()
    }

    #[test]
    fn the_majority_outranks_a_replica_that_is_cut_off() {
        let without_leader = report(1, None, 9, &[2, 3]);
        let deposed_leader = report(1, Some(1), 4, &[]);
        for first in [without_leader, deposed_leader] {
            let survey = Survey::from_responses(first, vec![Ok(report(2, Some(3), 5, &[1]))]);

            assert_eq!(survey.majority.status.replica, 2);
            assert_eq!(problems(&survey), [CUT_OFF, "", ""]);
        }
    }

    #[test]
    fn a_replica_is_called_cut_off_only_if_it_runs_and_there_is_a_leader() {
        let stopped = Survey::from_responses(
            report(2, Some(3), 5, &[1]),
            vec![Err(Silent {
                gateway: "http://replica-1".to_owned(),
                error: anyhow!("refused"),
            })],
        );
        assert_eq!(problems(&stopped), ["", "", ""]);

        let no_quorum = Survey::from_responses(
            report(1, None, 5, &[2, 3]),
            vec![Ok(report(2, None, 5, &[1, 3]))],
        );
        assert_eq!(problems(&no_quorum), ["", "", ""]);
    }
}
