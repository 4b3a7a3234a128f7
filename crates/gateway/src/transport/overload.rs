//! Notices that this replica gets too little CPU time for its watches, as under a low CPU limit.
//!
//! Such a replica still answers pings and single calls in time, so no client leaves it. But a
//! change that concerns thousands of sandboxes takes many seconds to reach them. The sign is a
//! periodic timer that keeps firing late. A wrong diagnosis only moves watches to other replicas.

use std::time::Duration;

/// A tick is late if it comes this long after it was due.
const LATE: Duration = Duration::from_millis(25);

/// By how many the late ticks have to outnumber the others.
const TICKS_TO_BEGIN: u32 = 12;

/// The same for the ticks that are on time. It is much higher, so that watches do not go back and
/// forth between replicas that are all close to their limit.
const TICKS_TO_END: u32 = 120;

/// Even a twentieth of a core updates fewer watches than this within a second.
const WATCHES_MIN: i64 = 256;

/// A state machine without IO, which gets about four ticks per second.
#[derive(Debug, Default)]
pub(crate) struct OverloadDetector {
    is_overloaded: bool,
    /// By how many the recent ticks that contradict `is_overloaded` outnumber the others.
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
            (is_late && watches >= WATCHES_MIN, TICKS_TO_BEGIN)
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
    fn a_replica_with_few_watches_keeps_them() {
        assert_eq!(changes(&mut OverloadDetector::default(), &[50], 255), []);
    }
}
