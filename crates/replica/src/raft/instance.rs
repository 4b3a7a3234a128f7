//! The running Raft instance and its settings.

use std::sync::Arc;

use evermint_core::time::millis;
use openraft::SnapshotPolicy;
use openraft::async_runtime::WatchReceiver as _;

use crate::config::RaftTiming;
use crate::error::Error;
use crate::raft::{StoredMembership, TypeConfig};
use crate::storage::machine::Machine;

pub(crate) type Raft = openraft::Raft<TypeConfig, Machine>;

/// The current membership, without a copy of the other metrics.
pub(crate) fn membership(raft: &Raft) -> Arc<StoredMembership> {
    let metrics = raft.server_metrics();
    metrics.borrow_watched().membership_config.clone()
}

/// The settings of openraft.
pub(crate) fn config(timing: &RaftTiming, may_lead: bool) -> Result<openraft::Config, Error> {
    let (min, max) = (timing.election_timeout_min, timing.election_timeout_max);
    let raft = openraft::Config {
        cluster_name: "evermint".to_owned(),
        heartbeat_interval: millis(timing.heartbeat),
        election_timeout_min: millis(min),
        election_timeout_max: millis(max),
        install_snapshot_timeout: millis(timing.snapshot),
        // `storage::log_purge` decides when to take a snapshot and purge the log.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        enable_pre_vote: Some(true),
        // Check-quorum: a leader without a majority stops sending for long enough that the others
        // can elect a new one.
        quorum_loss_probe_interval: Some(millis(max * 2)),
        // A restarted leader would stand for election immediately, even if it has lost data.
        enable_leader_restore: Some(false),
        enable_elect: may_lead,
        // A follower that has lost entries gets them again. `storage::trust` keeps it from voting
        // meanwhile.
        allow_log_reversion: Some(true),
        broadcast_submitted_on_append: Some(true),
        ..openraft::Config::default()
    };
    raft.validate().map_err(|e| Error::Config(e.to_string()))
}
