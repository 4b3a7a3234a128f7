//! Notices that this replica gets too little CPU time for its watches, as under a low CPU limit.
//!
//! Such a replica still answers pings and single calls in time, so no client leaves it. But a
//! change that concerns thousands of sandboxes takes many seconds to reach them. The sign is a
//! periodic timer that keeps firing late. A wrong diagnosis only moves watches to other replicas.

use std::time::Duration;

/// A tick is late if it comes this long after it was due.
const LATE: Duration = Duration::from_millis(25);

/// An overload begins when there have been this many more late ticks than punctual ones.
const TICKS_TO_BEGIN: u32 = 12;

/// It ends after this many more punctual ticks than late ones. The number is high, so that watches
/// do not keep moving between replicas that are all close to their limit.
const TICKS_TO_END: u32 = 120;

/// Even a twentieth of a core updates fewer watches than this within a second.
const WATCHES_MIN: i64 = 256;

/// A state machine without IO, which gets about four ticks per second.
#[derive(Debug, Default)]
pub(crate) struct OverloadDetector {
    is_overloaded: bool,
    /// The recent ticks that contradict `is_overloaded`, minus those that confirm it.
    contradicting: u32,
}

impl OverloadDetector {
    /// Takes the delay of a tick and the number of open watches. Returns the new diagnosis, if it
    /// has changed.
    pub(crate) fn tick(&mut self, delay: Duration, watches: i64) -> Option<bool> {
        let is_late = delay >= LATE;
        let (contradicts, needed) = if self.is_overloaded {
            (!is_late, TICKS_TO_END)
        } else {
            // A replica that is very slow loses its watches before the diagnosis is complete.
            let had_watches = watches >= WATCHES_MIN || self.contradicting > 0;
            (is_late && had_watches, TICKS_TO_BEGIN)
        };
        self.contradicting = if contradicts {
            self.contradicting + 1
        } else {
            self.contradicting.saturating_sub(1)
        };

        (self.contradicting >= needed).then(|| {
            (self.is_overloaded, self.contradicting) = (!self.is_overloaded, 0);
            self.is_overloaded
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Repeats the delays, in milliseconds, for five minutes. Returns each change with its tick.
    fn changes(
        detector: &mut OverloadDetector,
        delays: &[u64],
        watches: i64,
    ) -> Vec<(usize, bool)> {
        let delays = delays.iter().copied().map(Duration::from_millis).cycle();
        (1..=1200)
            .zip(delays)
            .filter_map(|(tick, delay)| Some((tick, detector.tick(delay, watches)?)))
            .collect()
    }

    #[test]
    fn an_overload_lasts_while_ticks_are_late_even_without_watches() {
        let mut detector = OverloadDetector::default();

        assert_eq!(changes(&mut detector, &[50], 3000), [(12, true)]);
        assert_eq!(changes(&mut detector, &[50], 0), []);
        assert_eq!(changes(&mut detector, &[50, 1], 0), []);
        assert_eq!(changes(&mut detector, &[1], 0), [(119, false)]);
    }

    #[test]
    fn pauses_and_bursts_are_no_overload() {
        let burst = [[400; 8], [1; 8]].concat();
        for delays in [&[1][..], &[60_000, 1, 1], &[50, 1], &burst] {
            assert_eq!(changes(&mut OverloadDetector::default(), delays, 3000), []);
        }
    }

    #[test]
    fn a_replica_that_has_lost_its_watches_by_being_late_is_overloaded() {
        let mut detector = OverloadDetector::default();
        assert_eq!(detector.tick(Duration::from_secs(3), 3000), None);

        assert_eq!(changes(&mut detector, &[3000], 10), [(11, true)]);
    }

    #[test]
    fn a_replica_with_few_watches_keeps_them() {
        assert_eq!(changes(&mut OverloadDetector::default(), &[50], 255), []);
    }
}
