//! Lets a running replica finish its mints before it is removed.
//!
//! The cluster rejects the result of a mint from a replica that is no longer a member, and that
//! result may contain the only copy of a refresh token. `Node::remove_replica` therefore calls
//! `run` first.

use std::time::Duration;

use evermint_core::audit::Origin;
use evermint_core::command::{Command, DrainReplica};
use evermint_core::doubt::answers_owed;
use evermint_core::id::ReplicaId;
use evermint_core::port::ProposeError;
use evermint_core::time::millis;
use evermint_protocol::voters::VoterHealth;
use tokio::time::Instant;

use crate::error::Error;
use crate::local::Local;
use crate::raft::propose;

/// Longest wait of one call, well within the deadline of the command line.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// How long the replica gets no tickets after a call. It covers the wait, the removal, and a
/// repeated call.
const DRAIN_TIME: Duration = Duration::from_secs(60);

/// Interval between checks of the state.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Stops new tickets for `replica`, and waits until it has settled its open ones or is lost.
///
/// # Errors
/// [`Error::StillMints`] if that takes too long, [`Error::Propose`] if no leader answers.
pub(crate) async fn run(
    local: &Local,
    by: Option<Origin>,
    replica: ReplicaId,
) -> Result<(), Error> {
    let for_ms = millis(DRAIN_TIME);
    let command = Command::DrainReplica(DrainReplica { replica, for_ms });
    let answer = propose::propose_for(local, by, command).await?;
    answer.outcome?;
    let position = answer.position;

    let until = Instant::now() + WAIT_MAX;
    loop {
        let state = local.views.state();
        let is_lost = local
            .health()
            .get(&replica)
            .is_none_or(|h| *h == VoterHealth::Lost);

        // The count is valid only once this replica has applied `position`.
        let owed = (state.meta.position >= position).then(|| answers_owed(&state, replica));
        match owed {
            Some(mints) if mints == 0 || is_lost => return Ok(()),
            _ if Instant::now() < until => tokio::time::sleep(POLL_INTERVAL).await,
            Some(mints) => return Err(Error::StillMints { replica, mints }),
            None => {
                let problem = "this replica is behind the leader".to_owned();
                return Err(ProposeError::Unavailable(problem).into());
            }
        }
    }
}
