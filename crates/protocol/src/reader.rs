//! Decides whether a replica may answer a read from its own copy of the state.
//!
//! Reads do not go through Raft, so a replica has to know how old its state may be. The leader
//! regularly sends it a *confirmation*: a log position that includes everything that was committed
//! at a certain time. Once the replica has applied that position, it is *caught up* as of that
//! time, and its *staleness* is the time since then. The `replica` crate tracks this in a
//! `Freshness`, and the gateway passes the result to `admit`.
//!
//! A reader must never go back to an older token. Sandboxes ensure that by sending the newest
//! position that they have seen. HTTP clients remember none, so they get only values that are
//! *stable*: applied by every replica that may answer reads by itself.

use std::collections::VecDeque;
use std::time::Duration;

pub use evermint_core::bundle::{OlderBundle, SeenGeneration};
use evermint_core::id::Position;
use evermint_core::time::MonoMs;

use crate::progress::STALL;

/// A replica whose state is at most this old serves readers without a position by itself, and does
/// not ask the leader.
pub const RECENT: Duration = Duration::from_secs(1);

/// A value that this replica has had for this time is known to all replicas with a [`RECENT`]
/// state, so no reader gets an older one from them. The margin over `RECENT` allows for clocks of
/// different speed. Usually the leader can confirm this earlier: see [`leases`](crate::leases).
pub const LEASE_WAIT: Duration = Duration::from_millis(1_200);

/// A longer time between two calls of `Freshness::applied` means that the process was paused.
const PAUSE: Duration = Duration::from_secs(1);

/// Maximum number of confirmations that a slow replica remembers.
const PENDING_MAX: usize = 64;

/// The age of this replica's data and its contact with the leader. All times are boot time: the
/// monotonic clock would make a replica look up to date after the machine was suspended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Freshness {
    /// Time without contact after which the replica counts as disconnected.
    lost_after: Duration,
    /// Everything that was committed by this time is applied here.
    caught_up: Option<MonoMs>,
    /// The start of the current uninterrupted contact, and the time of the newest heartbeat that
    /// was answered.
    contact: Option<(MonoMs, MonoMs)>,
    /// Positions that were applied here, each with its time. The first is the newest one older than
    /// [`LEASE_WAIT`].
    applied: VecDeque<(MonoMs, Position)>,
    /// Confirmations whose positions are not applied yet, oldest first.
    pending: VecDeque<Pending>,
    /// The time of the newest confirmation, applied or not.
    confirmed: Option<MonoMs>,
    /// The first and the newest call of `applied` since the last pause of the process.
    awake: Option<(MonoMs, MonoMs)>,
}

/// A confirmation: `position` includes everything that was committed at `as_of`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pending {
    position: Position,
    as_of: MonoMs,
    received: MonoMs,
}

impl Freshness {
    /// A replica without contact so far. It counts as disconnected when its newest contact is older
    /// than `lost_after`.
    pub fn new(lost_after: Duration) -> Self {
        Self {
            lost_after,
            caught_up: None,
            contact: None,
            applied: VecDeque::new(),
            pending: VecDeque::new(),
            confirmed: None,
            awake: None,
        }
    }

    /// Records a leader's confirmation that `position` includes everything that was committed at
    /// `as_of`. Call [`reached`](Self::reached) next.
    pub fn confirmed(&mut self, position: Position, as_of: MonoMs, now: MonoMs) {
        self.leader_confirmed(as_of);
        if self.pending.len() == PENDING_MAX {
            // Drop the second oldest, because the oldest tells how long this replica has been
            // behind.
            self.pending.remove(1);
        }
        self.pending.push_back(Pending {
            position,
            as_of,
            received: now,
        });
    }

    /// There was a leader with a quorum at `as_of`.
    pub fn leader_confirmed(&mut self, as_of: MonoMs) {
        self.confirmed = self.confirmed.max(Some(as_of));
    }

    /// Records that `position` is applied, which makes the replica caught up as of the newest
    /// confirmation up to that position.
    pub fn reached(&mut self, position: Position, now: MonoMs) {
        let reached = self.pending.iter().filter(|p| p.position <= position);
        if let Some(as_of) = reached.map(|pending| pending.as_of).max() {
            self.pending.retain(|pending| pending.position > position);
            self.caught_up(as_of, now);
        }
    }

    /// Whether a confirmation waits for [`reached`](Self::reached).
    pub fn is_waiting(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether a confirmed position was not applied for [`STALL`].
    pub fn is_behind(&self, now: MonoMs) -> bool {
        let oldest = self.pending.front();
        oldest.is_some_and(|oldest| now.since(oldest.received).min(self.awake_for(now)) >= STALL)
    }

    /// How long this process has been running without a confirmation. A pause of the process does
    /// not count, because it says nothing about the leader.
    pub fn without_leader(&self, now: MonoMs) -> Duration {
        let awake = self.awake_for(now);
        self.confirmed.map_or(awake, |at| now.since(at).min(awake))
    }

    /// How long this process has been running without a pause.
    pub fn awake_for(&self, now: MonoMs) -> Duration {
        let awake = self.awake.filter(|(_, last)| now.since(*last) <= PAUSE);
        awake.map_or(Duration::ZERO, |(since, _)| now.since(since))
    }

    /// Everything that was committed at `as_of` is applied here at `now`. `as_of` is the time at
    /// which the heartbeat to a leader with a quorum was *sent*.
    pub fn caught_up(&mut self, as_of: MonoMs, now: MonoMs) {
        self.leader_confirmed(as_of);
        self.caught_up = self.caught_up.max(Some(as_of));

        // The contact was at some time between a heartbeat and its response. So any interruption
        // lies between the previous heartbeat and this response.
        let unbroken = self.contact.filter(|(_, last)| self.is_near(*last, now));
        let (since, last) = unbroken.unwrap_or((now, as_of));
        self.contact = Some((since, last.max(as_of)));
    }

    /// Age of the applied state; `None` if the replica has never caught up.
    pub fn staleness(&self, now: MonoMs) -> Option<Duration> {
        self.caught_up.map(|as_of| now.since(as_of))
    }

    /// Duration of the current contact with the leader; zero without contact.
    pub fn contact_duration(&self, now: MonoMs) -> Duration {
        let unbroken = self.contact.filter(|(_, last)| self.is_near(*last, now));
        unbroken.map_or(Duration::ZERO, |(since, _)| now.since(since))
    }

    /// Records that this replica has applied `position` at `now`. Call it several times a second: a
    /// gap counts as a pause of the process.
    pub fn applied(&mut self, position: Position, now: MonoMs) {
        self.awake = Some((now - self.awake_for(now), now));
        self.applied.push_back((now, position));
        while self.applied.get(1).is_some_and(|next| is_stable(next, now)) {
            self.applied.pop_front();
        }
    }

    /// The newest position that has been applied here for at least [`LEASE_WAIT`].
    pub fn stable_position(&self, now: MonoMs) -> Position {
        let stable = self
            .applied
            .iter()
            .take_while(|entry| is_stable(entry, now));
        stable.last().map_or(Position(0), |(_, position)| *position)
    }

    /// Whether a contact at `last` is so recent that the replica still counts as connected.
    fn is_near(&self, last: MonoMs, now: MonoMs) -> bool {
        now.since(last) < self.lost_after
    }
}

fn is_stable((at, _): &(MonoMs, Position), now: MonoMs) -> bool {
    now.since(*at) >= LEASE_WAIT
}

/// The decision about a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadDecision {
    /// Answer it now.
    Serve,
    /// Wait until this position is applied, with a timeout: the reader has seen it on another
    /// replica.
    WaitFor(Position),
    /// Send the reader to another replica.
    Refuse(ReadRefusal),
}

/// Why a replica may not answer reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadRefusal {
    /// The replica has not caught up with a leader since its start.
    #[error("this replica has not caught up with a leader yet")]
    NeverCaughtUp,
    /// The last contact with a leader is too long ago: values may have been revoked since.
    #[error("the last contact of this replica with a leader was {} ms ago, longer than max_staleness", .0.as_millis())]
    CutOff(Duration),
    /// The replica knows of committed entries, and does not apply them.
    #[error("this replica does not keep up with the log")]
    Behind,
}

/// Decides about a read. `min_generation` is the newest position that the reader has seen;
/// `applied` is the newest position on this replica.
pub fn admit(
    applied: Position,
    staleness: Option<Duration>,
    min_generation: Option<Position>,
    max_staleness: Duration,
) -> ReadDecision {
    match (staleness, min_generation) {
        (None, _) => ReadDecision::Refuse(ReadRefusal::NeverCaughtUp),
        (Some(stale), _) if stale > max_staleness => {
            ReadDecision::Refuse(ReadRefusal::CutOff(stale))
        }
        (Some(_), Some(seen)) if seen > applied => ReadDecision::WaitFor(seen),
        (Some(_), _) => ReadDecision::Serve,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn a_read_is_served_awaited_or_refused() {
        let second = Some(Duration::from_secs(1));
        let at = |n| Some(Position(n));
        for (what, staleness, seen, admission) in [
            ("a first read", second, None, ReadDecision::Serve),
            ("an older reader", second, at(6), ReadDecision::Serve),
            ("an equal reader", second, at(7), ReadDecision::Serve),
            (
                "a reader ahead",
                second,
                at(8),
                ReadDecision::WaitFor(Position(8)),
            ),
            ("just in time", Some(MINUTE), at(7), ReadDecision::Serve),
            (
                "cut off, even for a reader behind",
                Some(MINUTE * 2),
                at(1),
                ReadDecision::Refuse(ReadRefusal::CutOff(MINUTE * 2)),
            ),
            (
                "never in contact",
                None,
                None,
                ReadDecision::Refuse(ReadRefusal::NeverCaughtUp),
            ),
        ] {
            assert_eq!(
                admit(Position(7), staleness, seen, MINUTE),
                admission,
                "{what}"
            );
        }
    }

    #[test]
    fn staleness_counts_from_the_newest_contact() {
        let mut freshness = Freshness::new(MINUTE);
        assert_eq!(freshness.staleness(MonoMs(5)), None);
        freshness.caught_up(MonoMs(100), MonoMs(110));
        freshness.caught_up(MonoMs(40), MonoMs(120));
        assert_eq!(
            freshness.staleness(MonoMs(130)),
            Some(Duration::from_millis(30))
        );
    }

    #[test]
    fn a_break_begins_the_time_in_contact_anew() {
        let mut freshness = Freshness::new(Duration::from_millis(100));
        assert_eq!(freshness.contact_duration(MonoMs(5)), Duration::ZERO);
        for (asked, answered, at, expected) in [
            (990, 1_000, 1_000, 0),
            (1_080, 1_089, 1_179, 179),
            (1_170, 1_179, 1_270, 0),
            (1_269, 1_269, 1_270, 270),
            // A late response can hide an interruption.
            (1_300, 1_369, 1_370, 1),
            (1_390, 1_399, 1_400, 31),
        ] {
            freshness.caught_up(MonoMs(asked), MonoMs(answered));
            let expected = Duration::from_millis(expected);
            assert_eq!(freshness.contact_duration(MonoMs(at)), expected, "{asked}");
        }
    }

    #[test]
    fn a_position_is_stable_after_its_time() {
        let mut freshness = Freshness::new(MINUTE);
        assert_eq!(freshness.stable_position(MonoMs(5_000)), Position(0));
        for (at, position) in [(100, 3), (1_000, 4), (1_299, 9), (1_300, 10)] {
            freshness.applied(Position(position), MonoMs(at));
        }
        for (now, stable) in [(1_299, 0), (1_300, 3), (2_199, 3), (2_200, 4), (9_000, 10)] {
            assert_eq!(
                freshness.stable_position(MonoMs(now)),
                Position(stable),
                "{now}"
            );
        }
        freshness.applied(Position(11), MonoMs(9_000));
        assert_eq!(freshness.stable_position(MonoMs(9_000)), Position(10));
    }

    /// Ticks five times a second.
    fn run(freshness: &mut Freshness, from: u64, to: u64) {
        for at in (from..=to).step_by(200) {
            freshness.applied(Position(1), MonoMs(at));
        }
    }

    #[test]
    fn a_pause_is_not_time_without_a_leader() {
        let mut freshness = Freshness::new(MINUTE);
        run(&mut freshness, 0, 1_000);
        freshness.caught_up(MonoMs(1_000), MonoMs(1_000));

        // A read can come before the first tick after the pause.
        assert_eq!(freshness.without_leader(MonoMs(5_000)), Duration::ZERO);
        run(&mut freshness, 5_000, 7_000);
        assert_eq!(freshness.without_leader(MonoMs(7_000)).as_secs(), 2);
        assert_eq!(freshness.staleness(MonoMs(7_000)).unwrap().as_secs(), 6);
    }

    #[test]
    fn a_replica_that_hears_the_leader_and_applies_nothing_is_behind() {
        let mut freshness = Freshness::new(MINUTE);
        for at in (0..=30_000).step_by(100) {
            freshness.applied(Position(1), MonoMs(at));
            freshness.confirmed(Position(2 + at / 100), MonoMs(at), MonoMs(at));
            freshness.reached(Position(1), MonoMs(at));
            assert_eq!(freshness.is_behind(MonoMs(at)), at >= 3_000, "{at}");
            assert_eq!(freshness.without_leader(MonoMs(at)), Duration::ZERO);
        }
        assert_eq!(freshness.staleness(MonoMs(30_000)), None);
        freshness.reached(Position(301), MonoMs(30_000));
        assert!(!freshness.is_behind(MonoMs(30_000)));
        let staleness = freshness.staleness(MonoMs(30_000));
        assert_eq!(staleness, Some(Duration::from_millis(100)));
    }

    #[test]
    fn a_client_refuses_a_bundle_older_than_one_it_has_seen() {
        let mut seen = SeenGeneration::default();
        for (given, believed) in [(5, true), (5, true), (9, true), (8, false), (9, true)] {
            assert_eq!(seen.accept(Position(given)).is_ok(), believed, "{given}");
        }
        assert_eq!(seen.newest(), Some(Position(9)));
    }
}
