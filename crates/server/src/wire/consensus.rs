//! Publishes the status of the Raft group, and decides when a replica whose Raft has stopped exits.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use evermint_core::port::StateView as _;
use evermint_gateway::RaftStatus;
use evermint_replica::Node;
use evermint_runtime::incidents::Incident;
use futures::FutureExt as _;
use tokio::sync::watch::Sender;
use tokio::time::sleep;

use super::port::raft_status;
use super::remedy;

/// How old the published status may be.
const STATUS_EVERY: Duration = Duration::from_millis(100);

/// After this time, a leader that has failed is not reported as the leader any more.
const LEADER_LOSS_DELAY: Duration = Duration::from_secs(10);

/// Publishes the status until the replica has to exit, and returns the reason.
pub(super) async fn watch(
    node: Node,
    published: Sender<RaftStatus>,
    max_staleness: Duration,
    data_dir: PathBuf,
) -> Result<()> {
    loop {
        sleep(STATUS_EVERY).await;
        let status = node.status();

        // A failing disk can make sled panic too, but then the disk is the cause.
        if let Some(error) = node.failed().now_or_never()
            && !node.has_log_failed()
            && let Some(panic) = Incident::Panic.recent()
        {
            tracing::error!(
                "Raft has stopped after a panic; serving reads until the others have a leader, or for max_staleness"
            );
            serve_without_raft(&node, &published, max_staleness).await;
            return Err(anyhow!("{error}; before that, {panic}"));
        }
        if status.is_removed {
            return Err(remedy::removed(&data_dir));
        }
        if let Some(why) = status.stopped {
            return Err(anyhow!(why));
        }
        published.send_replace(raft_status(status));
    }
}

/// Only a new process can restart Raft. But the other replicas may have had the same panic, and a
/// restarted replica serves nothing without a leader. So this waits while reads may depend on it.
async fn serve_without_raft(node: &Node, published: &Sender<RaftStatus>, max_staleness: Duration) {
    let began = Instant::now();
    while began.elapsed() < max_staleness && node.staleness().is_some() {
        let status = node.status();
        let has_other_leader = status.leader.is_some_and(|leader| leader != status.replica);
        if has_other_leader && began.elapsed() >= LEADER_LOSS_DELAY {
            return;
        }
        published.send_replace(raft_status(status));
        sleep(STATUS_EVERY).await;
    }
}
