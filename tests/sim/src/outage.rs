//! Times without a majority, and the waits that have to follow them.

use std::time::Duration;

use evermint_core::id::TicketId;
use evermint_protocol::owner::RECOVERY_GRACE;

use crate::config::Slot;
use crate::hardware::Time;
use crate::world::World;

/// Maximum delay of a heartbeat, in milliseconds.
const ON_ITS_WAY: u64 = 1_000;

/// The newest time without a majority.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    /// Since when fewer than a majority run.
    since: Option<Time>,
    /// Start and end of the newest outage that was long enough to be noticed.
    last: Option<(Time, Time)>,
}

impl World {
    /// Checks after every event whether a majority runs.
    pub(crate) fn watch_majority(&mut self) {
        let runs = |slot: Slot| self.replicas[slot].up && !self.replicas[slot].paused;
        let majority = self.is_majority(runs);
        let is_set = |slot: Slot| self.set.contains(&slot);
        let most_are_set = !self.set.is_empty()
            && self.voters().any(|(size, slots)| {
                2 * slots.into_iter().filter(|slot| is_set(*slot)).count() >= size
            });
        self.most_walls_set |= most_are_set;
        let outage = &mut self.outage;
        match outage.since {
            None if !majority => outage.since = Some(self.now),
            Some(from) if majority => {
                outage.since = None;
                if self.now - from > self.noticed_after() {
                    self.coverage.note("majorities that returned");
                    self.outage.last = Some((from, self.now));
                }
            }
            None | Some(_) => {}
        }
    }

    /// G5: after an outage, a mint in doubt is retried only after the recovery grace period,
    /// because a returning replica may have its response.
    pub(crate) fn check_recovery_grace(&mut self, ticket: TicketId) {
        let Some((from, to)) = self.outage.last else {
            return;
        };
        let asked = self.asked.get(&ticket).copied().unwrap_or(self.now);
        let wait = Duration::from_millis(self.config.settings.doubt_wait_ms);
        let recovery_grace =
            u64::try_from(RECOVERY_GRACE.min(wait).as_millis()).unwrap_or(u64::MAX);
        // Clocks run at different speeds.
        let grace_end = to + recovery_grace * 9 / 10;
        if asked > from + self.noticed_after() && asked < grace_end {
            let after = asked.saturating_sub(to);
            let what = format!("{ticket} was asked for {after} ms after a majority was back");
            self.broken("G5", what);
        }
    }

    /// After this time, an owner certainly knows that it has no contact to the leader.
    fn noticed_after(&self) -> Time {
        self.config.lost_after * 11 / 10 + ON_ITS_WAY
    }
}
