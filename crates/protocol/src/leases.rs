//! The leader's record of read leases.
//!
//! The leader regularly sends each replica a *confirmation*: a log position that includes
//! everything that was committed at a certain time. Each confirmation is a lease: once its receiver
//! has applied the position, it answers reads by itself until the confirmation is
//! [`RECENT`](crate::reader::RECENT) old. A position is *stable* when each holder of a lease has
//! applied it. A reader that gets only stable values never gets an older one from another replica.

use std::collections::BTreeMap;
use std::time::Duration;

use evermint_core::id::{Position, ReplicaId};
use evermint_core::time::MonoMs;

use crate::reader::LEASE_WAIT;

/// A replica that has not applied a confirmed position after this time gets no lease, so no read
/// waits for it.
const APPLY_WAIT: Duration = Duration::from_secs(2);

/// The leases of one term. All times are the leader's boot time.
#[derive(Clone, Debug)]
pub struct Leases {
    /// Until this time, leases that earlier leaders granted may still be valid, so no position is
    /// stable.
    unknown_until: MonoMs,
    holders: BTreeMap<ReplicaId, Holder>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Holder {
    /// The expiry of its newest lease.
    until: MonoMs,
    /// The newest position that it has reported as applied.
    applied: Position,
    /// The oldest position that it was sent and has not reported, and when it was sent.
    owed: Option<(Position, MonoMs)>,
}

/// A confirmation for one replica: `position` contains everything that was committed `age` ago.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The position that the replica has to apply.
    pub position: Position,
    /// At least the age of the leader's confirmation by a quorum.
    pub age: Duration,
}

impl Leases {
    /// The record of a replica that has become the leader at `now` or before.
    pub fn new(now: MonoMs) -> Self {
        Self {
            unknown_until: now + LEASE_WAIT,
            holders: BTreeMap::new(),
        }
    }

    /// Records a confirmation for `replica`, and returns what to send to it. A quorum has confirmed
    /// the leader at `as_of`.
    ///
    /// The caller has to pass a `position` that contains everything that was committed then, and
    /// that is not below any earlier result of [`stable_position`](Self::stable_position).
    pub fn grant(
        &mut self,
        replica: ReplicaId,
        position: Position,
        as_of: MonoMs,
        now: MonoMs,
    ) -> Grant {
        let holder = self.holders.entry(replica).or_default();
        // After a restart, a replica has to apply again what it has reported.
        let position = position.max(holder.applied);
        if position > holder.applied {
            holder.owed.get_or_insert((position, now));
        }

        let mut age = now.since(as_of);
        match holder.owed {
            // The replica learns that it is behind, but the confirmation is too old for a lease.
            Some((_, since)) if now.since(since) > APPLY_WAIT => age += LEASE_WAIT,
            Some(_) | None => holder.until = holder.until.max(as_of + LEASE_WAIT),
        }
        Grant { position, age }
    }

    /// Records that `replica` has applied `position`.
    pub fn applied(&mut self, replica: ReplicaId, position: Position) {
        let holder = self.holders.entry(replica).or_default();
        holder.applied = holder.applied.max(position);
        holder.owed.take_if(|(owed, _)| *owed <= position);
    }

    /// The newest stable position, if the leader has applied `own`.
    pub fn stable_position(&self, own: Position, now: MonoMs) -> Position {
        if now < self.unknown_until {
            return Position(0);
        }
        let holders = self.holders.values().filter(|holder| now < holder.until);
        holders.fold(own, |least, holder| least.min(holder.applied))
    }

    /// The holders of a valid lease that have not yet reported `position` as applied.
    pub fn lacking(&self, position: Position, now: MonoMs) -> Vec<ReplicaId> {
        let holders = self.holders.iter();
        let lacking = holders.filter(|(_, holder)| now < holder.until && holder.applied < position);
        lacking.map(|(replica, _)| *replica).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reader::RECENT;

    const A: ReplicaId = ReplicaId(2);
    const B: ReplicaId = ReplicaId(3);

    fn grant(leases: &mut Leases, replica: ReplicaId, position: u64, at: u64) -> Grant {
        leases.grant(replica, Position(position), MonoMs(at), MonoMs(at))
    }

    #[test]
    fn a_position_is_stable_when_each_holder_has_applied_it_or_has_lost_its_lease() {
        let mut leases = Leases::new(MonoMs(0));
        for replica in [A, B] {
            grant(&mut leases, replica, 7, 5_000);
            leases.applied(replica, Position(7));
        }
        let stable = |leases: &Leases, now| leases.stable_position(Position(8), MonoMs(now)).0;
        assert_eq!(stable(&leases, 5_001), 7);
        leases.applied(A, Position(8));
        assert_eq!(leases.lacking(Position(8), MonoMs(5_002)), [B]);
        assert_eq!((stable(&leases, 6_199), stable(&leases, 6_200)), (7, 8));
        leases.applied(B, Position(9));
        assert_eq!(stable(&leases, 5_003), 8);
    }

    #[test]
    fn a_new_leader_waits_for_the_leases_of_the_one_before() {
        let leases = Leases::new(MonoMs(1_000));
        assert_eq!(
            leases.stable_position(Position(8), MonoMs(2_199)),
            Position(0)
        );
        assert_eq!(
            leases.stable_position(Position(8), MonoMs(2_200)),
            Position(8)
        );
    }

    #[test]
    fn a_replica_that_applies_nothing_gets_no_lease_until_it_does() {
        let mut leases = Leases::new(MonoMs(0));
        assert_eq!(grant(&mut leases, A, 7, 5_000).age, Duration::ZERO);
        assert!(grant(&mut leases, A, 8, 7_001).age > RECENT);
        assert_eq!(
            leases.stable_position(Position(9), MonoMs(7_002)),
            Position(9)
        );
        leases.applied(A, Position(7));
        assert_eq!(grant(&mut leases, A, 9, 7_100).age, Duration::ZERO);
        assert_eq!(
            leases.stable_position(Position(9), MonoMs(7_101)),
            Position(7)
        );
    }

    #[test]
    fn a_restarted_replica_has_to_reach_what_it_has_reported() {
        let mut leases = Leases::new(MonoMs(0));
        leases.applied(A, Position(10));
        leases.applied(A, Position(8));
        assert_eq!(grant(&mut leases, A, 9, 5_000).position, Position(10));
    }
}
