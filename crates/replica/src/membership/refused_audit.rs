//! Writes refused joins into the audit trail, at most once a minute.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::audit::REFUSED_MAX;
use evermint_core::command::{Command, RecordDeniedCalls};
use evermint_runtime::lock;

use crate::local::Local;
use crate::raft::propose;

/// Minimum pause between two records.
const INTERVAL: Duration = Duration::from_secs(60);

/// Writes the refusals, until the replica stops.
pub(crate) async fn record(local: Arc<Local>) {
    let refused = &local.refused;
    loop {
        refused.more.notified().await;
        let calls = lock(&refused.waiting).take(REFUSED_MAX);
        let command = Command::RecordDeniedCalls(RecordDeniedCalls {
            calls: calls.clone(),
        });
        if let Err(error) = propose::propose(&local, command).await {
            tracing::debug!(%error, "cannot record refused joins yet");
            for (by, refused_calls) in calls {
                lock(&refused.waiting).add(by, refused_calls);
            }
        }
        if !lock(&refused.waiting).is_empty() {
            refused.more.notify_one();
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
