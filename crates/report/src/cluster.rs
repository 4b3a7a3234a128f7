//! Describes a cluster and its replicas.

use evermint_core::suggest;
use evermint_core::suggestion::Target;
use evermint_proto::v1;

use crate::page::{Cell, Page, Row, Tone, span};
use crate::words::text_cell;

/// A larger difference between a replica's wall clock and the cluster clock is reported, in
/// milliseconds.
pub(crate) const CLOCK_DIFFERENCE_MS: u64 = 1_000;

/// How long a new replica may take to send its first heartbeat, in milliseconds.
const JOINING_MS: u64 = 10_000;

/// The row in a list of replicas.
pub fn replica_row(
    status: &v1::GetClusterStatusResponse,
    replica: &v1::Replica,
    page: &Page,
) -> Row {
    let role = if status.leader == Some(replica.id) {
        Cell::new("leader", Tone::Good)
    } else if replica.voter {
        "voter".into()
    } else {
        "standby".into()
    };
    let heartbeat = replica.last_heard_ms.map(|ms| format!("{} ago", span(ms)));
    vec![
        ("REPLICA", replica.id.into()),
        ("ROLE", role),
        ("SHARDS", page.detail(u64::from(replica.shards))),
        ("LAG", replica.lag.into()),
        ("HEARTBEAT", heartbeat.into()),
        ("API", text_cell(&replica.api_address)),
        ("PEER", text_cell(&replica.peer_address)),
    ]
}

/// The number of voters that can fail without stopping writes.
pub fn tolerance(status: &v1::GetClusterStatusResponse) -> Cell {
    let voters = status.replicas.iter().filter(|r| r.voter).count();
    match status.tolerated_failures {
        Some(n) => format!("{n} of {voters} voters can fail").into(),
        None => {
            let text = format!(
                "no quorum: less than a majority of the {voters} voters is available; writes wait"
            );
            Cell::new(text, Tone::Bad)
        }
    }
}

/// Problems of the cluster, and the reasons why replicas do not vote.
pub fn warnings(status: &v1::GetClusterStatusResponse, target: &Target) -> Vec<Cell> {
    let mut warnings = Vec::new();
    for replica in &status.replicas {
        if let Some(problem) = problem(replica)
            && !is_joining(replica, status)
        {
            warnings.push(Cell::new(problem, Tone::Bad));
        }
        if !replica.backup_problem.is_empty() {
            let (id, problem) = (replica.id, &replica.backup_problem);
            let warning = format!("replica {id} cannot make its scheduled backups: {problem}");
            warnings.push(Cell::new(warning, Tone::Bad));
        }
    }

    if status.unowned_shards > 0 {
        let warning = format!(
            "shards without an owner: {}; their credentials are not minted",
            status.unowned_shards
        );
        warnings.push(Cell::new(warning, Tone::Warn));
    }

    for replica in &status.replicas {
        let ahead = replica.clock_ahead_ms.unwrap_or(0);
        if ahead.unsigned_abs() > CLOCK_DIFFERENCE_MS {
            let direction = if ahead > 0 { "ahead of" } else { "behind" };
            let (id, difference) = (replica.id, span(ahead.unsigned_abs()));
            let warning = format!(
                "the wall clock of replica {id} is {difference} {direction} the cluster clock"
            );
            warnings.push(Cell::new(warning, Tone::Warn));
        }
    }

    if !status.chosen_voters.is_empty() {
        let warning = format!(
            "an operator chose the voters: {}; no standby replaces a lost one until you run {}",
            list(&status.chosen_voters),
            target.aim(suggest!("cluster voters auto"))
        );
        warnings.push(Cell::new(warning, Tone::Warn));
    }

    for replica in status.replicas.iter().filter(|r| !r.voter) {
        let id = replica.id;
        let reason = if is_joining(replica, status) {
            "it has just joined, and the leader waits for its first heartbeat"
        } else {
            &replica.standby_reason
        };
        warnings.push(format!("replica {id} is a standby: {reason}").into());
    }
    warnings
}

/// Whether a replica is so new that its silence means nothing yet.
fn is_joining(replica: &v1::Replica, status: &v1::GetClusterStatusResponse) -> bool {
    let age_ms = status.server_time_ms.saturating_sub(replica.joined_at_ms);
    !replica.voter
        && replica.health() == v1::Health::Silent
        && replica.last_heard_ms.is_none()
        && replica.problem.is_empty()
        && age_ms < JOINING_MS
}

/// Why a replica does not work.
fn problem(replica: &v1::Replica) -> Option<String> {
    let id = replica.id;
    match (replica.problem.as_str(), replica.health()) {
        ("", v1::Health::Silent | v1::Health::Lost) => {
            Some(format!("replica {id} does not answer"))
        }
        ("", _) => None,
        (problem, _) => Some(format!("replica {id} is impaired: {problem}")),
    }
}

/// Ids of replicas, separated by commas.
pub fn list<'a>(ids: impl IntoIterator<Item = &'a u64>) -> String {
    let ids: Vec<_> = ids.into_iter().map(ToString::to_string).collect();
    ids.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_replica_is_reported_as_silent_only_after_some_time() {
        for (now, is_silent) in [(1_000, false), (60_000, true)] {
            let status = v1::GetClusterStatusResponse {
                replicas: vec![v1::Replica {
                    health: v1::Health::Silent.into(),
                    standby_reason: "it does not answer".to_owned(),
                    ..Default::default()
                }],
                server_time_ms: now,
                ..Default::default()
            };
            let all = warnings(&status, &Target::default());
            let mut texts = all.iter().map(Cell::text);
            assert_eq!(texts.any(|t| t.contains("does not answer")), is_silent);
        }
    }
}
