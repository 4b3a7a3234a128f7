//! Decides which readers an issuer's rate limit can still serve, so that the others need not wait.
//!
//! A burst is queued as far as its readers' patience reaches. Once a reader has had to go without a
//! token, the workspace is *overloaded*, and the queue is kept so short that each mint is in time.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::id::Workspace;
use evermint_core::priority::READER_WAIT;
use evermint_runtime::lock;
use tokio::time::Instant;

/// The longest wait that is planned during an overload. Other mints take a part of the rate too.
const OVERLOADED_WAIT: Duration = Duration::from_secs(3);

/// The queue passes over a mint that has waited for this long, so it delays no newcomer.
const COUNTED_WAIT: Duration = Duration::from_secs(5);

/// The readers who wait for the mints of one issuer.
#[derive(Debug, Default)]
pub(crate) struct ReaderPlaces {
    lines: Mutex<HashMap<Workspace, Line>>,
}

#[derive(Debug, Default)]
struct Line {
    /// The time and the number of each arrival.
    waiting: BTreeSet<(Instant, u64)>,
    arrivals: u64,
    overloaded_at: Option<Instant>,
}

/// The place of one mint. Dropping it makes room.
#[derive(Debug)]
pub(crate) struct ReaderPlace {
    places: Arc<ReaderPlaces>,
    workspace: Workspace,
    arrival: (Instant, u64),
}

impl ReaderPlaces {
    /// `None` if the mint would come too late for its reader. `interval` is the time between two
    /// mints at the rate limit.
    pub(crate) fn take(
        self: &Arc<Self>,
        workspace: &Workspace,
        interval: Duration,
    ) -> Option<ReaderPlace> {
        let mut lines = lock(&self.lines);
        let line = lines.entry(workspace.clone()).or_default();

        let is_long_ago = |at: Instant| at.elapsed() >= READER_WAIT;
        let is_overloaded = line.overloaded_at.is_some_and(|at| !is_long_ago(at))
            || line.waiting.first().is_some_and(|(at, _)| is_long_ago(*at));
        let wait_max = if is_overloaded {
            OVERLOADED_WAIT
        } else {
            READER_WAIT
        };

        let room = wait_max.div_duration_f64(interval).max(1.0) as usize;
        if let Some((at, _)) = line.waiting.iter().nth_back(room - 1)
            && at.elapsed() < COUNTED_WAIT
        {
            line.overloaded_at = Some(Instant::now());
            return None;
        }

        line.arrivals += 1;
        let arrival = (Instant::now(), line.arrivals);
        line.waiting.insert(arrival);
        Some(ReaderPlace {
            places: Arc::clone(self),
            workspace: workspace.clone(),
            arrival,
        })
    }
}

impl Drop for ReaderPlace {
    fn drop(&mut self) {
        let mut lines = lock(&self.places.lines);
        if let Some(line) = lines.get_mut(&self.workspace) {
            line.waiting.remove(&self.arrival);
            if line.waiting.is_empty() {
                lines.remove(&self.workspace);
            }
        }
    }
}
