//! The cluster clock: a common time for due times and expiry, which every replica computes alike.
//!
//! People and NTP change wall clocks, and monotonic clocks are meaningless in other processes. So
//! the leader stamps every log entry, and each replica continues from the newest applied stamp with
//! its own boot-time clock, which includes suspended time. The stamps follow the wall clocks of a
//! majority ([`majority`]), not the leader's.
//!
//! The clock measures lifetimes, so the stamps never run back, even if wrong wall clocks have set
//! them ahead. The clock then continues at its usual speed, and the leader records how far it is
//! ahead ([`ClockCorrection`]). Displayed and entered dates are corrected by this difference.
//!
//! A *stamp* is the cluster time that the leader puts on a log entry or a heartbeat response. The
//! `replica` crate drives these types, and `docs/internals/cluster.md` explains the design.

use std::time::Duration;

use evermint_core::time::{CalendarMs, MonoMs, UnixMs};

/// Between stamps, the clock runs slow by one part in this number. Stamps only push the clock
/// forward, so with a fast oscillator it would otherwise get further ahead of them every day.
const SLACK: u32 = 1_000;

/// Clocks that differ by no more than this count as agreeing.
const TOLERANCE: Duration = Duration::from_secs(1);

/// How long the cluster clock has to be ahead of real time before the leader records it. It is
/// as long as one delayed [reading](PeerWall) counts. It must stay short: until then, a restarted
/// leader cannot tell how long it was down, so tokens would be served for that much too long.
pub const CORRECTION_DELAY: Duration = Duration::from_secs(2);

/// The cluster clock as computed by one process. It goes back only to
/// [follow the leader](Self::fall_back).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterClock {
    /// The cluster time at `seen`, from which the clock continues.
    stamp: UnixMs,
    /// The boot time at which the clock was last set.
    seen: MonoMs,
    /// Whether this process knows a stamp that a leader made since it started.
    is_current: bool,
    /// How far the clock was ahead of the last stamp that a leader reported.
    lead: Option<Duration>,
}

impl ClusterClock {
    /// A clock without any stamp; it starts at 1970.
    pub fn new() -> Self {
        Self::default()
    }

    /// Processes the stamp of an entry that was applied at `mono`. Ignores stamps that are behind.
    ///
    /// Returns how far the clock jumped ahead. After a large jump, timers that were computed from
    /// the clock must be checked again.
    pub fn observe(&mut self, stamp: UnixMs, mono: MonoMs) -> Duration {
        let push = stamp.since(self.read(mono));
        if push > Duration::ZERO {
            (self.stamp, self.seen) = (stamp, mono);
        }
        push
    }

    /// The cluster time at `mono`.
    pub fn read(&self, mono: MonoMs) -> UnixMs {
        let passed = mono.since(self.seen);
        self.stamp + (passed - passed / SLACK)
    }

    /// Like [`observe`](Self::observe), for a stamp that a leader has just made.
    pub fn synchronize(&mut self, stamp: UnixMs, mono: MonoMs) -> Duration {
        self.is_current = true;
        self.lead = Some(self.read(mono).since(stamp));
        self.observe(stamp, mono)
    }

    /// Sets the clock back if it is certainly ahead of the leader's, as it is after a wrong jump of
    /// this machine's boot time. Returns how far it went back.
    ///
    /// A leader that has a quorum made `stamp` at some time after `made_after`, so a delayed
    /// message cannot set the clock back too far. The clock also never falls behind `newest_entry`,
    /// the stamp of the last applied entry.
    pub fn fall_back(
        &mut self,
        stamp: UnixMs,
        made_after: MonoMs,
        newest_entry: UnixMs,
        now: MonoMs,
    ) -> Duration {
        let latest_possible = newest_entry.max(stamp + now.since(made_after));
        let excess = self.read(now).since(latest_possible);
        if excess <= TOLERANCE {
            return Duration::ZERO;
        }

        (self.stamp, self.seen) = (latest_possible, now);
        excess
    }

    /// How far this clock was ahead of the leader's when it last heard from a leader; `None` before
    /// that.
    ///
    /// A delayed message makes the leader look behind, so the result is an upper bound.
    pub fn lead(&self) -> Option<Duration> {
        self.lead
    }

    /// The stamp for a leader's entry at `mono`: the wall clocks' time, or the cluster clock if
    /// that is ahead. The clock itself changes only when the entry is applied, because the entry
    /// may never be committed. Otherwise a deposed leader with a wrong wall clock would consider
    /// every token due.
    ///
    /// `ahead` is how far the cluster clock is recorded to be ahead of real time. There are three
    /// cases:
    ///
    /// - Normally, the two clocks agree. The stamp is the wall clock's time, but never less than
    ///   [`read`](Self::read), so that time does not go back. `ahead` is left out, or it would keep
    ///   the cluster clock ahead for ever.
    /// - The cluster clock is clearly ahead. It then advances at the full speed of the monotonic
    ///   clock. `read` runs slightly slow, and would let tokens be served for longer than they last.
    /// - The cluster clock has missed time, because all replicas were restarted or paused. Only the
    ///   wall clock plus `ahead` then tells how much time has passed.
    pub fn stamp(&self, wall: CalendarMs, ahead: Duration, mono: MonoMs) -> UnixMs {
        let at_full_speed = self.stamp + mono.since(self.seen);

        let with_offset = wall.to_cluster_time(ahead);
        let has_missed_time = !self.is_current || with_offset.since(at_full_speed) > TOLERANCE;
        let by_wall_clocks = if has_missed_time {
            with_offset
        } else {
            UnixMs::from_wall_clock(wall)
        };

        let is_clearly_ahead = at_full_speed.since(by_wall_clocks) > TOLERANCE;
        if is_clearly_ahead {
            at_full_speed
        } else {
            by_wall_clocks.max(self.read(mono))
        }
    }
}

/// Decides when the leader records how far the cluster clock is ahead of real time.
#[derive(Clone, Debug, Default)]
pub struct ClockCorrection {
    /// Since when the recorded difference has been wrong.
    since: Option<MonoMs>,
}

impl ClockCorrection {
    /// The difference to record now, if the `recorded` one is wrong. `cluster` is the cluster
    /// clock, and `wall` shows real time.
    pub fn check(
        &mut self,
        recorded: Duration,
        cluster: UnixMs,
        wall: CalendarMs,
        now: MonoMs,
    ) -> Option<Duration> {
        let ahead = cluster.since(UnixMs::from_wall_clock(wall));
        let ahead = if ahead <= TOLERANCE {
            Duration::ZERO
        } else {
            ahead
        };
        if ahead.abs_diff(recorded) <= TOLERANCE {
            self.since = None;
            return None;
        }

        // If the recorded difference is too large, values that expire on a date are served for too
        // long. Correct that immediately.
        let since = *self.since.get_or_insert(now);
        (ahead < recorded || now.since(since) >= CORRECTION_DELAY).then_some(ahead)
    }
}

/// A reading of another machine's clock counts only if it is the response to a request, and arrives
/// within this time. The receiver of a one-way message cannot tell a delay from a clock that is
/// behind.
pub const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// Estimates the wall clock of another machine, from readings with a
/// [bounded round trip](ROUND_TRIP_MAX).
///
/// A delayed message makes the clock look behind, and never ahead. So of the recent readings, the
/// one that is furthest ahead counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerWall {
    /// The reading that is furthest ahead in the current window, and that of the previous window,
    /// each with its time of arrival.
    latest: [(CalendarMs, MonoMs); 2],
    window_since: MonoMs,
}

impl PeerWall {
    /// A reading counts until readings have arrived in two later windows of this length.
    const WINDOW: Duration = Duration::from_secs(1);

    /// The first reading, which arrived `at`.
    pub fn new(wall: CalendarMs, at: MonoMs) -> Self {
        Self {
            latest: [(wall, at); 2],
            window_since: at,
        }
    }

    /// Takes a reading that arrived `at`. One from before the current window is ignored.
    pub fn heard(&mut self, wall: CalendarMs, at: MonoMs) {
        let (known, known_at) = self.latest[0];
        if at.since(self.window_since) >= Self::WINDOW {
            self.latest = [(wall, at), self.latest[0]];
            self.window_since = at;
        } else if at >= known_at && wall >= known + at.since(known_at) {
            self.latest[0] = (wall, at);
        }
    }

    /// What the clock shows `now`.
    pub fn read(&self, now: MonoMs) -> CalendarMs {
        let [current, previous] = self.latest.map(|(wall, at)| wall + now.since(at));
        current.max(previous)
    }
}

/// The time according to the wall clocks of a majority of `voters`; `None` while fewer than a
/// majority are known.
///
/// It is the earliest time that a majority has not passed; unknown clocks count as later than any
/// other. While fewer than half of the clocks are wrong, the result is never behind all correct
/// clocks, so no value is served after its expiry. It is never ahead of all correct clocks either,
/// unless so many are unknown that one clock stands against another; then the later one is used.
pub fn majority(known: impl IntoIterator<Item = CalendarMs>, voters: usize) -> Option<CalendarMs> {
    let mut known: Vec<_> = known.into_iter().collect();
    known.sort_unstable();
    known.get(voters / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(stamp: u64, mono: u64) -> ClusterClock {
        let mut clock = ClusterClock::new();
        clock.observe(UnixMs(stamp), MonoMs(mono));
        clock
    }

    #[test]
    fn it_runs_on_with_the_monotonic_clock_a_little_slow() {
        assert_eq!(at(1_000, 50).read(MonoMs(50)), UnixMs(1_000));
        assert_eq!(at(1_000, 50).read(MonoMs(80)), UnixMs(1_029));
        assert_eq!(at(1_000, 50).read(MonoMs(10_050)), UnixMs(10_990));
    }

    #[test]
    fn a_fast_oscillator_does_not_run_ahead_of_the_stamps() {
        let mut clock = at(0, 0);
        for hour in 1..=1_000_u64 {
            let time = hour * 3_600_000;
            let mono = MonoMs(time + time / 2_000);
            clock.observe(UnixMs(time), mono);
            assert_eq!(clock.read(mono), UnixMs(time), "hour {hour}");
        }
    }

    #[test]
    fn the_wall_clocks_of_a_majority_count_and_one_that_is_not_known_is_late() {
        #[track_caller]
        fn check(known: &[u64], voters: usize, expected: Option<u64>) {
            let known = known.iter().copied().map(CalendarMs);
            assert_eq!(majority(known, voters), expected.map(CalendarMs));
        }
        check(&[70], 1, Some(70));
        check(&[70, 900], 2, Some(900));
        check(&[70, 900, 71], 3, Some(71));
        check(&[70, 1, 71], 3, Some(70));
        check(&[70, 900], 3, Some(900));
        check(&[70, 1], 3, Some(70));
        check(&[900], 3, None);
        check(&[70, 71, 72, 900, 901], 5, Some(72));
        check(&[1, 2, 72, 73, 74], 5, Some(72));
        check(&[70, 900, 901], 5, Some(901));
        check(&[], 0, None);
    }

    #[test]
    fn less_than_half_of_the_wall_clocks_do_not_hold_the_time_back_and_do_not_push_it() {
        // All combinations of three voters: too early, too late, correct, or unknown.
        const KINDS: [Option<u64>; 4] = [Some(1), Some(900), Some(70), None];
        for all in (0..64).map(|n| [KINDS[n % 4], KINDS[n / 4 % 4], KINDS[n / 16]]) {
            let wrong = |w: &&Option<u64>| matches!(w, Some(1 | 900));
            let known = all.iter().copied().flatten().map(CalendarMs);
            let Some(time) = majority(known, 3) else {
                continue;
            };

            // For this check, an unknown clock is as good as a correct one.
            if all.iter().filter(wrong).count() <= 1 {
                assert!(time >= CalendarMs(70), "{all:?}");
                let unknown = all.contains(&None);
                assert!(time == CalendarMs(70) || unknown, "{all:?}: {time:?}");
            }
        }
    }

    #[test]
    fn a_delayed_message_does_not_make_a_wall_clock_look_behind() {
        const START: u64 = 1_000_000;
        for delayed in (100..5_000).step_by(100) {
            let mut wall = PeerWall::new(CalendarMs(START), MonoMs(0));
            for now in (100..5_000).step_by(100) {
                let delay = if now == delayed { 1_400 } else { 0 };
                wall.heard(CalendarMs(START + now - delay), MonoMs(now));
                assert_eq!(wall.read(MonoMs(now + 5)), CalendarMs(START + now + 5));
            }
        }
    }

    #[test]
    fn a_wall_clock_that_is_set_back_is_believed_after_two_seconds() {
        let mut wall = PeerWall::new(CalendarMs(9_000_000), MonoMs(0));
        for now in (100..=2_000).step_by(100) {
            assert!(wall.read(MonoMs(now)) > CalendarMs(9_000_000));
            wall.heard(CalendarMs(1_000 + now), MonoMs(now));
        }
        assert_eq!(wall.read(MonoMs(2_000)), CalendarMs(3_000));
    }

    #[test]
    fn an_older_stamp_does_not_set_it_back() {
        let mut clock = at(1_000, 50);
        assert_eq!(clock.observe(UnixMs(1_010), MonoMs(80)), Duration::ZERO);
        assert_eq!(clock.read(MonoMs(80)), UnixMs(1_029));
    }

    #[test]
    fn its_lead_lasts_until_the_leader_catches_up() {
        let mut clock = at(9_000, 50);
        assert_eq!(clock.lead(), None);

        clock.synchronize(UnixMs(2_000), MonoMs(50));
        assert_eq!(clock.lead(), Some(Duration::from_secs(7)));

        clock.synchronize(UnixMs(9_500), MonoMs(50));
        assert_eq!(clock.lead(), Some(Duration::ZERO));

        // An old log entry says nothing about the leader's clock.
        clock.observe(UnixMs(1_000), MonoMs(50));
        assert_eq!(clock.lead(), Some(Duration::ZERO));
    }

    #[test]
    fn a_clock_that_a_wrong_boot_time_pushed_ahead_returns_to_the_leaders() {
        const DAY: u64 = 86_400_000;
        let mut clock = at(1_000_000, 0);

        // The request was sent before the jump, so a whole day may have passed since the leader
        // responded.
        let (stamp, entry) = (UnixMs(1_000_100), UnixMs(1_000_000));
        clock.fall_back(stamp, MonoMs(50), entry, MonoMs(DAY));
        assert!(clock.read(MonoMs(DAY)) > UnixMs(DAY));

        clock.fall_back(stamp, MonoMs(DAY), entry, MonoMs(DAY + 20));
        assert_eq!(clock.read(MonoMs(DAY + 20)), UnixMs(1_000_120));
    }

    #[test]
    fn it_never_falls_behind_an_applied_entry() {
        let mut clock = at(9_000_000, 0);

        clock.fall_back(UnixMs(1_000), MonoMs(0), UnixMs(9_000_000), MonoMs(10));

        assert!(clock.read(MonoMs(10)) >= UnixMs(9_000_000));
    }

    #[test]
    fn a_newer_stamp_pushes_it_and_tells_how_far() {
        let mut clock = at(1_000, 50);
        assert_eq!(
            clock.observe(UnixMs(5_000), MonoMs(80)),
            Duration::from_millis(3_971)
        );
        assert_eq!(clock.read(MonoMs(180)), UnixMs(5_099));
    }

    #[test]
    fn a_leader_whose_wall_clock_is_behind_stamps_the_cluster_clock() {
        for (wall, stamp) in [(0, 1_030), (1_028, 1_029), (1_031, 1_031), (9_000, 9_000)] {
            let mut clock = at(1_000, 50);
            clock.synchronize(UnixMs(0), MonoMs(60));
            let ahead = Duration::ZERO;
            assert_eq!(
                clock.stamp(CalendarMs(wall), ahead, MonoMs(80)),
                UnixMs(stamp)
            );
            assert_eq!(clock.read(MonoMs(80)), UnixMs(1_029), "not yet applied");
        }
    }

    #[test]
    fn a_clock_that_was_pushed_ahead_keeps_its_distance_and_its_speed() {
        const HOUR: u64 = 3_600_000;
        let ahead = Duration::from_millis(2 * HOUR);
        let mut clock = at(2 * HOUR, 0);
        clock.synchronize(UnixMs(0), MonoMs(0));
        for second in 1..=HOUR / 1_000 {
            let (wall, now) = (CalendarMs(second * 1_000), MonoMs(second * 1_000));
            clock.synchronize(clock.stamp(wall, ahead, now), now);
        }
        assert_eq!(clock.read(MonoMs(HOUR)), UnixMs(3 * HOUR));

        // All replicas were off for an hour: the wall clocks know, and the last stamp does not.
        let mut restarted = at(3 * HOUR, 0);
        let wall = CalendarMs(2 * HOUR);
        assert_eq!(restarted.stamp(wall, ahead, MonoMs(0)), UnixMs(4 * HOUR));

        // Not if another replica went on: then its clock is known.
        restarted.synchronize(UnixMs(4 * HOUR), MonoMs(0));
        assert_eq!(restarted.stamp(wall, ahead, MonoMs(0)), UnixMs(4 * HOUR));
    }

    #[test]
    fn a_clock_that_is_ahead_counts_a_pause_that_only_the_wall_clocks_show() {
        let (year, pause) = (
            Duration::from_secs(365 * 86_400),
            Duration::from_secs(8 * 3_600),
        );
        let (mut clock, wall) = (ClusterClock::new(), CalendarMs(1_000_000));
        clock.synchronize(wall.to_cluster_time(year), MonoMs(0));
        assert_eq!(
            clock.stamp(wall + pause, year, MonoMs(0)),
            wall.to_cluster_time(year) + pause
        );
    }

    #[test]
    fn a_difference_to_real_time_is_recorded_after_two_seconds_and_forgotten_at_once() {
        const START: u64 = 1_000_000;
        let secs = Duration::from_secs;
        let mut correction = ClockCorrection::default();
        let mut recorded = Duration::ZERO;
        for (second, ahead, expected) in [
            (0, 0, None),
            (1, 7_200, None),
            (2, 7_200, None),
            (3, 7_200, Some(secs(7_200))),
            (62, 7_200, None),
            (63, 7_201, None),
            // One reading was wrong.
            (70, 9_000, None),
            (71, 7_200, None),
            (101, 9_000, None),
            (102, 9_000, None),
            (103, 9_000, Some(secs(9_000))),
            // They have caught up.
            (170, 100, Some(secs(100))),
            (171, 1, Some(secs(0))),
            (172, 1, None),
        ] {
            let wall = CalendarMs(START + second * 1_000);
            let (cluster, now) = (wall.to_cluster_time(secs(ahead)), MonoMs(second * 1_000));
            let found = correction.check(recorded, cluster, wall, now);
            assert_eq!(found, expected, "after {second} s");
            recorded = found.unwrap_or(recorded);
        }
    }
}
