//! Creates and replaces the cluster CA, and renews the certificate of this replica.
//!
//! Only clusters with built-in certificates have a CA. Its key is in the replicated state, so each
//! replica signs its own certificate. A replacement has three steps: all replicas trust the next
//! CA, the next CA starts to sign, and the former one is removed.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::audit::Origin;
use evermint_core::command::{AddClusterCa, AdvanceClusterCa, Command, Refusal, ReplaceClusterCa};

use crate::error::Error;
use crate::local::Local;
use crate::network::security::BuiltIn;
use crate::raft::propose;
use crate::storage::view::Applied;

/// Minimum and maximum interval between checks of this replica's certificate.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(30));

/// Interval between checks while the CA is being replaced.
const ADVANCE_EVERY: Duration = Duration::from_secs(1);

/// Creates the CA of the cluster that this replica started, if there is none.
///
/// # Errors
/// If the outcome is unknown, or the data key cannot be used.
pub(crate) async fn create_ca(built_in: &BuiltIn, local: &Local) -> Result<(), Error> {
    let state = local.views.state();
    if state.cluster_ca.is_none() {
        let (certificate, key) = built_in.new_ca(&state)?;
        let command = Command::AddClusterCa(AddClusterCa { certificate, key });
        match propose::propose(local, command).await?.outcome {
            Ok(_) => tracing::info!("the cluster has a certificate authority"),
            // The CA exists already, for example because the response to an earlier attempt was
            // lost.
            Err(Refusal::ClusterCaExists) => {}
            Err(refusal) => return Err(refusal.into()),
        }
    }
    built_in.renew(&local.views.state())
}

/// Starts to replace the cluster CA, for the caller `by`. The leader does the other steps.
///
/// # Errors
/// [`Error::Refused`] during another change; [`Error::Propose`] if no leader answers.
pub(crate) async fn replace_ca(
    built_in: &BuiltIn,
    local: &Local,
    by: Option<Origin>,
) -> Result<(), Error> {
    let (certificate, key) = built_in.new_ca(&local.views.state())?;
    let command = Command::ReplaceClusterCa(ReplaceClusterCa { certificate, key });
    let answer = propose::propose_for(local, by, command).await?;
    answer.outcome.map(drop).map_err(Error::from)
}

/// Renews this replica's certificate when it is due or the CA changes, until the replica stops.
pub(crate) async fn run_renewal(built_in: Arc<BuiltIn>, local: Arc<Local>) {
    let every = (built_in.lifetime / 20).clamp(POLL_INTERVAL.0, POLL_INTERVAL.1);
    let mut applied = local.views.watch();
    let mut problem = None;
    loop {
        let state = local.views.state();
        match built_in.renew(&state) {
            Ok(()) => problem = None,
            Err(error) => {
                let error = error.to_string();
                if problem.as_ref() != Some(&error) {
                    tracing::error!(error, "cannot renew this replica's certificate");
                }
                problem = Some(error);
            }
        }

        let is_other = |applied: &Applied| {
            let now = applied.state.cluster_ca.as_ref().map(Arc::as_ptr);
            now != state.cluster_ca.as_ref().map(Arc::as_ptr)
        };
        let ca_changed = async { applied.wait_for(is_other).await.map(drop) };
        tokio::select! {
            () = tokio::time::sleep(every) => {}
            changed = ca_changed => if changed.is_err() {
                return;
            }
        }
    }
}

/// Does the next step of a replacement of the CA, if this replica leads and all replicas have
/// applied the step before. Runs until the replica stops.
pub(crate) async fn run_ca_change(local: Arc<Local>) {
    loop {
        tokio::time::sleep(ADVANCE_EVERY).await;
        let state = local.views.state();
        let change = state.cluster_ca.as_ref().and_then(|a| a.change.as_ref());
        let Some(change) = change.filter(|_| local.leads()) else {
            continue;
        };

        let applied = local.peer_status.each(|report| report.applied);
        let has_applied = |id| applied.get(id).is_some_and(|at| *at >= change.position);
        if !state.replicas.keys().all(has_applied) {
            continue;
        }

        let position = change.position;
        let command = Command::AdvanceClusterCa(AdvanceClusterCa { position });
        match propose::propose(&local, command).await {
            Ok(_) => tracing::info!("the change to another certificate authority continues"),
            Err(error) => tracing::warn!(%error, "cannot change the certificate authority yet"),
        }
    }
}
