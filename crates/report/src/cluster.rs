//! Turns the status of a cluster into warnings for operators.

use evermint_core::suggest;
use evermint_core::suggestion::Target;
use evermint_proto::v1;

use crate::page::{Cell, Tone, span};

/// A larger difference between a replica's wall clock and the cluster clock is reported, in
/// milliseconds.
const CLOCK_DIFFERENCE_MS: u64 = 1_000;

/// Problems of the cluster, and the reasons why replicas do not vote.
pub fn warnings(status: &v1::GetClusterStatusResponse, target: &Target) -> Vec<Cell> {
    let mut warnings = Vec::new();
    for replica in &status.replicas {
        if let Some(problem) = problem(replica) {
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
        let (id, reason) = (replica.id, &replica.standby_reason);
        warnings.push(format!("replica {id} is a standby: {reason}").into());
    }
    warnings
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
