//! Records how far the cluster clock is ahead of real time, after wrong wall clocks pushed it
//! ahead.
//!
//! The cluster clock never runs backwards, so it stays ahead. The leader stores the offset in the
//! state, where it corrects all dates.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{Command, CorrectClock};
use evermint_core::time::millis;
use evermint_protocol::clock::ClockCorrection;

use crate::local::Local;
use crate::raft::propose;

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks the clock while this replica leads, until it stops.
pub(crate) async fn run(local: Arc<Local>) {
    let mut correction = ClockCorrection::default();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let wall = local.stamper.majority_wall().filter(|_| local.leads());
        let Some(wall) = wall else {
            correction = ClockCorrection::default();
            continue;
        };
        let recorded = local.views.state().clock_ahead();

        // Use the stamp that an entry would get now, because the cluster clock itself may not have
        // caught up with a pause yet.
        let (cluster, now) = (local.clock.stamp(wall, recorded), local.clock.boot());
        let Some(ahead) = correction.check(recorded, cluster, wall, now) else {
            continue;
        };
        let ahead_ms = millis(ahead);
        match propose::propose(&local, Command::CorrectClock(CorrectClock { ahead_ms })).await {
            Ok(_) => tracing::warn!(ahead_ms, "corrected the cluster clock"),
            Err(error) => tracing::warn!(%error, ahead_ms, "cannot correct the cluster clock yet"),
        }
    }
}
