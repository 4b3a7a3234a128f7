//! Counts the pending writes of the log, to tell whether the disk is responding and to wait until
//! they are durable.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_runtime::lock;
use tokio::time::Instant;

/// Interval between checks for the end of a sync.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The syncs of one log. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskActivity(Arc<Mutex<Syncs>>);

#[derive(Debug, Default)]
struct Syncs {
    /// Syncs that have not ended.
    running: u32,
    begun: u64,
    succeeded: u64,
    has_write_error: bool,
    /// While some are running: the end of the newest one, or the start of the first one after a
    /// pause.
    since: Option<Instant>,
}

impl DiskActivity {
    /// Records that a sync has started.
    pub(crate) fn begin(&self) {
        let mut syncs = lock(&self.0);
        syncs.running += 1;
        syncs.begun += 1;
        syncs.since.get_or_insert_with(Instant::now);
    }

    /// Records that a sync has ended.
    pub(crate) fn end(&self, has_succeeded: bool) {
        let mut syncs = lock(&self.0);
        syncs.running -= 1;
        syncs.succeeded += u64::from(has_succeeded);
        syncs.since = (syncs.running > 0).then(Instant::now);
    }

    /// Records that the disk has refused a write, after which the log accepts no more.
    pub(crate) fn note_write_error(&self) {
        lock(&self.0).has_write_error = true;
    }

    pub(crate) fn has_write_error(&self) -> bool {
        lock(&self.0).has_write_error
    }

    /// Returns when all syncs that have begun so far have succeeded; never if one fails.
    pub(crate) async fn flushed(&self) {
        let begun = lock(&self.0).begun;
        while lock(&self.0).succeeded < begun {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// How long syncs have been pending without any of them ending; zero if none is pending.
    pub(crate) fn stalled(&self) -> Duration {
        lock(&self.0)
            .since
            .map_or(Duration::ZERO, |since| since.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_disk_is_stalled_only_while_it_owes_an_answer() {
        let (disk, second) = (DiskActivity::default(), Duration::from_secs(1));
        tokio::time::advance(second).await;
        disk.begin();
        disk.begin();
        assert_eq!(disk.stalled(), Duration::ZERO);
        tokio::time::advance(second).await;
        assert_eq!(disk.stalled(), second);
        disk.end(true);
        assert_eq!(disk.stalled(), Duration::ZERO);
        disk.end(true);
        tokio::time::advance(second).await;
        assert_eq!(disk.stalled(), Duration::ZERO);
    }
}
