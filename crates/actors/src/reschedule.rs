//! Proposes the batches in which a change of a connector reaches its connections.
//!
//! The progress is part of the replicated state. The owner of the first shard does this work, so
//! another replica continues it when that one fails.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{Command, RescheduleConnections};
use evermint_core::id::{ProviderId, ShardId};
use tokio::time::sleep;

use crate::app::AppState;

/// The pause after each batch, which leaves the log to mints and other writes.
const BATCH_PAUSE: Duration = Duration::from_millis(20);

/// The pause after a proposal has failed, and the longest wait until one is applied here.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Works whenever the state has an unfinished change. Never returns.
pub(crate) async fn run(app: Arc<AppState>) {
    loop {
        let connectors = unfinished(&app);
        if connectors.is_empty() {
            app.has_reschedules.notified().await;
        }

        for connector in connectors {
            let command = Command::RescheduleConnections(RescheduleConnections { connector });
            match app.proposer.propose(command).await {
                Ok(answer) => {
                    app.view.reached(answer.position, RETRY_DELAY).await;
                    sleep(BATCH_PAUSE).await;
                }
                Err(error) => {
                    tracing::debug!(%connector, %error, "cannot reschedule connections yet");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

/// The connectors whose changes this replica has to continue.
fn unfinished(app: &AppState) -> Vec<ProviderId> {
    let state = app.view.state();
    if !app.owns(&state, ShardId(0)) {
        return Vec::new();
    }
    state.meta.reschedules.keys().copied().collect()
}
