//! Raises the cluster's feature level once every replica supports the next one.
//!
//! The feature level decides which commands and fields may be used. Each replica reports the
//! highest level of its release in its heartbeats, so the leader raises the level by itself at the
//! end of a rolling upgrade. A cluster from before the previous release is upgraded with a full
//! stop. If a rolling upgrade is tried, the new replica stops, and the old ones go on working.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{Command, RaiseFeatureLevel};
use evermint_core::state::State;
use evermint_core::version::LEVEL_MIN;
use evermint_protocol::membership::{can_rise_to_min, next_feature_level};

use crate::error::Error;
use crate::local::Local;
use crate::membership::members;
use crate::raft::{own_proposal, propose};

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// After this many checks at which a working cluster is below [`LEVEL_MIN`], the replica stops.
const CHECKS_BELOW_MIN: u32 = 300;

/// Raises the level while this replica leads, until it stops.
pub(crate) async fn run(local: Arc<Local>) {
    let mut checks_below_min = 0;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if is_below_min(&local).await {
            checks_below_min += 1;
        }
        if checks_below_min >= CHECKS_BELOW_MIN {
            return local.stop(&Error::NeedsFullStop);
        }

        if local.leads()
            && next_level(&local, &local.views.state()).is_some()
            && let Ok(Err(error)) = tokio::time::timeout(local.timing.propose, raise(&local)).await
        {
            tracing::info!(error, "cannot raise the feature level yet");
        }
    }
}

/// Whether the cluster is below [`LEVEL_MIN`]. A replica that is still catching up cannot tell.
async fn is_below_min(local: &Local) -> bool {
    local.stamper.feature_level() < LEVEL_MIN
        && local.leader().is_some()
        && propose::read_index(local)
            .await
            .is_ok_and(|position| local.views.state().meta.position >= position)
}

fn next_level(local: &Local, state: &State) -> Option<u32> {
    let levels = local.peer_status.each(|report| report.feature_level);
    let known = state.replicas.keys().map(|id| levels.get(id).copied());
    let voters = members::voters(&local.metrics().membership_config);
    next_feature_level(state.meta.feature_level, known).or_else(|| {
        can_rise_to_min(state.meta.feature_level, &voters, &levels).then_some(LEVEL_MIN)
    })
}

/// Proposes the next level. A replica that does not know the level stops at that entry, even if
/// `apply` refuses the command. So the entry is written only if no replica has joined since the
/// versions were checked.
async fn raise(local: &Local) -> Result<(), String> {
    local
        .confirmed_position()
        .await
        .map_err(|e| e.to_string())?;
    let state = local.views.state();
    let Some(level) = next_level(local, &state) else {
        return Ok(());
    };

    let proposal = own_proposal(Command::RaiseFeatureLevel(RaiseFeatureLevel { level }));
    let raised = local.batcher.submit_unless_joined(proposal, &state).await;
    raised.map_err(|e| e.to_string())?;
    tracing::info!(level, "raised the feature level of the cluster");
    Ok(())
}

/// Gives a cluster that has just been started the level of its first replica. After a failure,
/// [`run`] tries again.
pub(crate) async fn begin(local: &Local, level: u32) {
    let command = Command::RaiseFeatureLevel(RaiseFeatureLevel { level });
    match propose::propose(local, command).await {
        Ok(_) => tracing::info!(level, "raised the feature level of the cluster"),
        Err(error) => tracing::warn!(%error, level, "cannot raise the feature level yet"),
    }
}
