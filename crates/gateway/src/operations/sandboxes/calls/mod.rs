//! The record of the calls that programs make through agents.
//!
//! It is in memory, outside of the replicated state. A replica passes each report on to the others,
//! so that it survives the loss of a replica, and asks them when it lists calls, since it may have
//! missed reports.

pub(crate) mod history;
pub(crate) mod records;
mod store;

use std::sync::Arc;

use evermint_runtime::lock;
use history::CallHistory;
use prost::Message as _;
use tokio::task::JoinHandle;

use crate::operations::Operations;

/// How far the clock of an agent may be ahead, in milliseconds.
const AHEAD_MAX_MS: u64 = 60_000;

impl Operations {
    /// Stores a report. Returns the task that passes it on to the other replicas, unless too many
    /// of them are running.
    pub(crate) fn record_calls(&self, mut history: CallHistory) -> Option<JoinHandle<()>> {
        let now = self.replica.view.wall();
        let latest = now.0 + AHEAD_MAX_MS;
        for reported in history
            .agents
            .iter_mut()
            .flat_map(|report| &mut report.calls)
        {
            reported.sandbox = String::new();
            reported.time_ms = reported.time_ms.min(latest);
        }

        let message = history.encode_to_vec();
        lock(&self.calls.store).add(history, now);

        let permit = Arc::clone(&self.calls.sharing).try_acquire_owned().ok()?;
        let control = Arc::clone(&self.ports.control);
        Some(tokio::spawn(async move {
            control.share(message).await;
            drop(permit);
        }))
    }
}
