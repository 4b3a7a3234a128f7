//! The problems of a cluster: its majority, replicas, backups and clocks.

use std::collections::BTreeSet;

use evermint_core::suggest;
use evermint_core::suggestion::Target;
use evermint_proto::v1::{GetClusterStatusResponse as Status, Health, Replica};

use super::{Finding, Level};
use crate::cluster::{CLOCK_DIFFERENCE_MS, tolerance};
use crate::page::span;
use crate::words::name;

/// The finding of a replica without a majority.
pub fn no_majority(status: &Status) -> String {
    let replica = status.replica;
    format!("replica {replica} reaches no majority of the voters, so it refreshes no token")
}

/// Checks the quorum and each replica. `is_alone_on_purpose` is for a replica that is not meant to
/// have peers.
pub fn replicas(status: &Status, is_alone_on_purpose: bool, target: &Target) -> Vec<Finding> {
    let remove = target.aim(suggest!("cluster remove REPLICA")).to_string();
    let unstable = status.replicas.iter();
    let unstable = Vec::from_iter(unstable.filter(|r| r.health() != Health::Stable));
    let mut found = vec![quorum(status, &unstable, is_alone_on_purpose, &remove)];

    for replica in unstable {
        let (id, address) = (replica.id, &replica.peer_address);
        let remedy = match replica.health() {
            _ if !replica.problem.is_empty() => {
                "see \"An impaired replica\" in docs/guides/troubleshooting.md"
            }
            // Every replica settles after its start, and a single one already does all its work.
            Health::Settling if is_alone_on_purpose => continue,
            Health::Settling => {
                "this is normal shortly after a start or an election; if it lasts, check its log"
            }
            Health::Lost if status.tolerated_failures.is_some() => &format!(
                "check its log, its disk and its network; if it is gone for good, remove it with {remove}"
            ),
            _ => "check its log, its disk and its network",
        };
        let state = match replica.problem.as_str() {
            "" => name(replica.health()),
            problem => format!("impaired: {problem}"),
        };
        let text = format!("replica {id} ({address}) is {state}");
        found.push(Finding::warning("peers", text, remedy));
    }

    if status.unowned_shards > 0 {
        let text = format!("{} shards have no owner", status.unowned_shards);
        let remedy = "wait a few seconds; if this continues, check the leader's log";
        found.push(Finding::warning("quorum", text, remedy));
    }

    for replica in &status.replicas {
        let (id, problem) = (replica.id, &replica.backup_problem);
        if !problem.is_empty() {
            let text = format!("replica {id} cannot make backups: {problem}");
            let remedy = "check that replica's `backup.directory` and `backup.remote`; it tries again every minute";
            found.push(Finding::new("backups", Level::Problem, text, remedy));
        }
    }
    found
}

/// Says how many voters may fail, with the remedy that fits the cause. `remove` is the command that
/// removes a replica.
fn quorum(
    status: &Status,
    unstable: &[&Replica],
    is_alone_on_purpose: bool,
    remove: &str,
) -> Finding {
    const AT_LIMIT: &str = "the loss of one more voter stops all refreshes";

    let absent = unstable
        .iter()
        .filter(|r| r.id != status.replica && r.health() != Health::Settling)
        .map(|r| format!("replica {} ({})", r.id, r.peer_address));
    let start = match Vec::from_iter(absent).join(" and ").as_str() {
        "" => "start the replicas that do not answer".to_owned(),
        names => format!("start or reconnect {names}"),
    };

    // Without a majority, nothing can be written, so no replica can be removed.
    let recover = format!(
        "{start}. If they are lost for good, stop replica {}, and make a new cluster of its data: \
         `evermint cluster recover DATA_DIR --kek-file KEK --data-dir NEW_DIR`",
        status.replica
    );

    // An impaired replica runs and has its data, so neither a restart nor a recovery helps it.
    let impaired = unstable.iter().filter(|r| r.voter && !r.problem.is_empty());
    let impaired = impaired.map(|r| format!("replica {}: {}", r.id, r.problem));
    let impaired = Vec::from_iter(impaired).join("; ");
    let is_running = |r: &&Replica| !r.problem.is_empty() || r.health() == Health::Settling;
    let needs_repair = !impaired.is_empty() && unstable.iter().all(is_running);
    let repair =
        format!("fix the impaired replicas, which then recover without a restart ({impaired})");

    let has_peers = status.replicas.iter().filter(|r| r.voter).count() > 1;
    let finding = |level, text: &str, remedy: &str| Finding::new("quorum", level, text, remedy);
    let problem = |text: &str, remedy: &str| finding(Level::Problem, text, remedy);
    match (status.leader, status.tolerated_failures) {
        (_, None) if needs_repair => problem(
            "no majority of the voters is healthy, so no token is refreshed",
            &repair,
        ),
        (_, Some(0)) if has_peers && needs_repair => problem(AT_LIMIT, &repair),
        (_, None) => problem(&no_majority(status), &recover),
        (None, _) => problem(
            "there is no leader, so no token is refreshed",
            &format!("an election takes a few seconds; if this continues, {recover}"),
        ),
        (_, Some(0)) if has_peers => problem(
            AT_LIMIT,
            &format!(
                "{start}; if a replica has stopped, read its log and keep its data directory; \
                 replace a lost replica with a new one, and remove it with {remove}"
            ),
        ),
        (_, Some(0)) if is_alone_on_purpose => {
            finding(Level::Ok, "the personal replica runs alone", "")
        }
        (_, Some(0)) => finding(
            Level::Warning,
            "the cluster has one voter: if its disk is lost, so are the newest writes",
            "run three replicas (docs/guides/run-a-cluster.md)",
        ),
        (_, Some(_)) => finding(Level::Ok, tolerance(status).text(), ""),
    }
}

/// Relays the health checks that replicas run in the background: all results in `status`, and the
/// failures that only the `further` replicas have.
pub fn monitor(status: &Status, further: &[Status], target: &Target) -> Vec<Finding> {
    let (mut found, mut reported) = (Vec::new(), BTreeSet::new());
    for status in std::iter::once(status).chain(further) {
        for check in &status.checks {
            let (name, finding) = (&check.name, &check.finding);
            if !finding.is_empty() && reported.insert((name, finding)) {
                let text = format!("replica {}, {name}: {finding}", status.replica);
                let level = Level::of_fault(check.critical);
                let remedy = target.complete(&check.remedy);
                found.push(Finding::new("monitor", level, text, remedy));
            }
        }
    }

    let passed = status.checks.iter().filter(|c| c.finding.is_empty());
    let passed = Vec::from_iter(passed.map(|check| check.name.as_str())).join(", ");
    if !passed.is_empty() {
        let text = format!("replica {} passes: {passed}", status.replica);
        found.push(Finding::new("monitor", Level::Ok, text, ""));
    }
    found
}

/// Compares the clocks of the replicas, and that of the caller's host, which is off by `own_ms`.
pub fn clocks(status: &Status, own_ms: u64) -> Vec<Finding> {
    let (mut found, remedy) = (Vec::new(), "run NTP on its host");
    for replica in &status.replicas {
        let off_ms = replica.clock_ahead_ms.unwrap_or(0).unsigned_abs();
        if off_ms > CLOCK_DIFFERENCE_MS {
            let (id, off) = (replica.id, span(off_ms));
            let text = format!("the clock of replica {id} is off by {off}");
            found.push(Finding::new("clocks", Level::Problem, text, remedy));
        }
    }

    if own_ms > CLOCK_DIFFERENCE_MS {
        let text = format!("the clock of this host is off by {}", span(own_ms));
        found.push(Finding::warning("clocks", text, remedy));
    }
    if found.is_empty() {
        found.push(Finding::new("clocks", Level::Ok, "all clocks agree", ""));
    }
    found
}
