//! The time limit of a mint ticket, as measured by its owner.
//!
//! The owner must stop sending before the leader expires the ticket and lets another replica mint.
//! So its *budget* is shorter than the ticket's lifetime, and starts before it requests the ticket.
//! Attempts to revoke a token use the same limit.

use std::time::Duration;

use evermint_core::time::Clocks;

/// A time limit that is over as soon as *any* clock says so.
///
/// The monotonic clock stops while a machine is suspended, so boot time counts too, and so does a
/// wall clock that jumps ahead. A wall clock that is set back does not extend the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    /// All clocks at the start.
    pub started: Clocks,
    /// The length of the time limit.
    pub budget: Duration,
    /// A shorter limit for sending the request: the rest of the issuer's grace period.
    pub send_within: Option<Duration>,
    /// How long after the budget a response is still read. Nothing is sent in that time.
    pub late_wait: Duration,
}

impl Deadline {
    /// Whether the time limit is over.
    pub fn passed(&self, now: Clocks) -> bool {
        self.remaining(now).is_zero()
    }

    /// Whether there is enough time to send a request: at least half of the budget. A later request
    /// could use up a single-use token for a response that arrives after the deadline.
    pub fn has_room(&self, now: Clocks) -> bool {
        self.left(self.budget, now) >= self.budget / 2 && !self.passed(now)
    }

    /// Remaining time for sending, on the clock that shows the least; zero after the deadline.
    pub fn remaining(&self, now: Clocks) -> Duration {
        let limit = self.send_within.unwrap_or(self.budget);
        self.left(limit.min(self.budget), now)
    }

    /// What remains of `limit`, by the clock that has advanced most.
    fn left(&self, limit: Duration, now: Clocks) -> Duration {
        let by_wall = now.date().since(self.started.date());
        limit.saturating_sub(self.spent(now).max(by_wall))
    }

    /// The time since the start, by the monotonic clock or by boot time, whichever is more.
    fn spent(&self, now: Clocks) -> Duration {
        let by_boot = now.boot.since(self.started.boot);
        now.mono.since(self.started.mono).max(by_boot)
    }

    /// Remaining time for the response to a request that was sent. A wall clock that jumps ahead
    /// does not end it: the response may contain the only copy of a refresh token.
    pub fn remaining_for_response(&self, now: Clocks) -> Duration {
        self.budget.saturating_sub(self.spent(now))
    }

    /// Like [`remaining_for_response`](Self::remaining_for_response), until the connection is closed.
    pub fn remaining_for_late_response(&self, now: Clocks) -> Duration {
        (self.budget + self.late_wait).saturating_sub(self.spent(now))
    }
}

#[cfg(test)]
mod tests {
    use evermint_core::time::{MonoMs, UnixMs};

    use super::*;

    #[test]
    fn it_has_passed_as_soon_as_any_clock_says_so() {
        let clocks = |mono, boot, wall| Clocks {
            mono: MonoMs(mono),
            boot: MonoMs(boot),
            wall: UnixMs(wall),
        };
        let deadline = Deadline {
            started: clocks(100, 200, 1_000_000),
            budget: Duration::from_millis(50),
            send_within: None,
            late_wait: Duration::ZERO,
        };
        for (what, now, left) in [
            ("nothing has passed", clocks(100, 200, 1_000_000), 50),
            ("all run alike", clocks(149, 249, 1_000_049), 1),
            ("the monotonic clock", clocks(150, 200, 1_000_000), 0),
            ("suspended", clocks(100, 250, 1_000_000), 0),
            ("the wall clock jumps ahead", clocks(101, 201, 1_000_050), 0),
            ("the wall clock is set back", clocks(110, 210, 10), 40),
            ("set back, but time is up", clocks(150, 250, 10), 0),
        ] {
            assert_eq!(
                deadline.remaining(now),
                Duration::from_millis(left),
                "{what}"
            );
            assert_eq!(deadline.passed(now), left == 0, "{what}");
            assert_eq!(deadline.has_room(now), left >= 25, "{what}");
            let for_response = deadline.remaining_for_response(now);
            let ignores_wall = if what.contains("jumps") { 49 } else { left };
            assert_eq!(for_response, Duration::from_millis(ignores_wall), "{what}");
        }
    }
}
