//! Tracks leaders and followers outside of Raft, whose task blocks while the disk hangs.
//!
//! Every replica records the newest leader that a message has *announced*. The leader also records
//! its last contact with each follower, and the *read leases* that it has granted. A lease lets a
//! follower answer reads by itself for a short time. A position is *stable* once all lease holders
//! have applied it. The rules are in `evermint_protocol::leases`.
//!
//! A follower's response to an append has a *receipt* with a reading of its own clock. The next
//! lease echoes that reading, so the follower can date the lease even if the message was delayed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::id::{Position, ReplicaId};
use evermint_core::time::{MonoMs, millis};
use evermint_proto::replica::v1 as wire;
use evermint_protocol::leases::Leases;
use evermint_protocol::reader::RECENT;
use evermint_runtime::lock;
use tokio::sync::watch;

use crate::storage::view::Views;
use crate::time::clock::SharedClock;

/// Minimum interval between two leases on the appends to one follower.
const LEASE_INTERVAL: Duration = Duration::from_millis(40);

/// A term and its leader. Raft orders leaders in this way.
pub(crate) type LeaderId = (u64, ReplicaId);

/// Leases and contacts. All times are this replica's boot time.
pub(crate) struct LeaseBook {
    clock: SharedClock,
    views: Arc<Views>,
    /// The newest other leader that a message has announced.
    announced: watch::Sender<Option<LeaderId>>,
    term: Mutex<Option<Term>>,
    followers: Mutex<BTreeMap<ReplicaId, Contact>>,
}

/// A term in which a quorum has confirmed this replica as the leader.
struct Term {
    leader: LeaderId,
    /// The first and the newest confirmation.
    since: MonoMs,
    as_of: MonoMs,
    leases: Leases,
}

/// The newest messages of a follower.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Contact {
    /// When it answered an append.
    pub(crate) answered: MonoMs,
    /// When its heartbeat arrived.
    pub(crate) heartbeat: MonoMs,
    /// The receipt in that answer.
    receipt: Option<wire::Receipt>,
    /// When an append last carried a lease.
    leased: MonoMs,
}

impl LeaseBook {
    pub(crate) fn new(clock: SharedClock, views: Arc<Views>) -> Self {
        Self {
            clock,
            views,
            announced: watch::Sender::new(None),
            term: Mutex::default(),
            followers: Mutex::default(),
        }
    }

    /// Records that another replica was elected. Call it before Raft gets an entry of that leader,
    /// because the leases that this replica granted say nothing about that entry.
    pub(crate) fn announce(&self, leader: LeaderId) {
        if self.announced() >= Some(leader) {
            return;
        }
        let mut term = lock(&self.term);
        term.take_if(|term| term.leader < leader);
        self.announced
            .send_modify(|known| *known = Some(leader).max(*known));
    }

    /// Forgets that `replica` was elected, because it leads another history.
    pub(crate) fn retract(&self, replica: ReplicaId) {
        self.announced
            .send_if_modified(|known| known.take_if(|(_, leader)| *leader == replica).is_some());
    }

    pub(crate) fn announced(&self) -> Option<LeaderId> {
        *self.announced.borrow()
    }

    pub(crate) fn announcements(&self) -> watch::Receiver<Option<LeaderId>> {
        self.announced.subscribe()
    }

    /// A quorum has confirmed this replica as `leader` at `as_of`, and everything that was
    /// committed then is applied.
    pub(crate) fn confirmed(&self, leader: LeaderId, as_of: MonoMs) {
        let (mut term, now) = (lock(&self.term), self.clock.boot());
        match &mut *term {
            _ if self.announced() > Some(leader) => {}
            Some(term) if term.leader == leader => term.as_of = term.as_of.max(as_of),
            Some(term) if term.leader > leader => {}
            term => {
                *term = Some(Term {
                    leader,
                    since: now,
                    as_of,
                    leases: Leases::new(now),
                });
            }
        }
    }

    /// For how long this replica has been confirmed as `leader`.
    pub(crate) fn led_for(&self, leader: LeaderId) -> Duration {
        let term = lock(&self.term);
        let term = term.as_ref().filter(|term| term.leader == leader);
        term.map_or(Duration::ZERO, |term| self.clock.boot().since(term.since))
    }

    /// Grants a lease to a replica that has applied `applied`; `None` before a quorum has confirmed
    /// this leader.
    pub(crate) fn grant(&self, to: ReplicaId, applied: Position) -> Option<wire::Confirmed> {
        let mut term = lock(&self.term);
        let Term { as_of, leases, .. } = term.as_mut()?;
        let (own, now) = (self.views.state().meta.position, self.clock.boot());
        leases.applied(to, applied);
        let grant = leases.grant(to, own, *as_of, now);
        Some(wire::Confirmed {
            position: grant.position.0,
            age_ms: millis(grant.age),
            settled: leases.stable_position(own, now).0,
        })
    }

    /// The lease for an append, if one is due.
    pub(crate) fn lease(&self, to: ReplicaId) -> Option<wire::Lease> {
        let now = self.clock.boot();
        let (receipt, held) = {
            let mut followers = lock(&self.followers);
            let contact = followers.get_mut(&to)?;
            let held = now.since(contact.answered);

            // The lease is dated by adding `held`, measured on this clock, to the follower's
            // reading. Over a longer time, the error could exceed the allowance for clocks of
            // different speed.
            if held > RECENT || now.since(contact.leased) < LEASE_INTERVAL {
                return None;
            }
            contact.leased = now;
            (contact.receipt?, held)
        };
        Some(wire::Lease {
            session: receipt.session,
            boot_ms: receipt.boot_ms.saturating_add(millis(held)),
            confirmed: Some(self.grant(to, Position(receipt.applied))?),
            clock_ms: self.clock.now().0,
        })
    }

    /// A follower has answered an append.
    pub(crate) fn answered(&self, from: ReplicaId, receipt: Option<wire::Receipt>) {
        let now = self.clock.boot();
        {
            let mut followers = lock(&self.followers);
            let contact = followers.entry(from).or_default();
            (contact.answered, contact.receipt) = (now, receipt);
        }
        if let Some(receipt) = receipt {
            self.applied(from, Position(receipt.applied));
        }
    }

    /// A heartbeat of a follower has arrived.
    pub(crate) fn heartbeat(&self, from: ReplicaId) {
        lock(&self.followers).entry(from).or_default().heartbeat = self.clock.boot();
    }

    pub(crate) fn contact(&self, with: ReplicaId) -> Contact {
        lock(&self.followers)
            .get(&with)
            .copied()
            .unwrap_or_default()
    }

    /// A follower has applied `position`.
    pub(crate) fn applied(&self, from: ReplicaId, position: Position) {
        if let Some(term) = &mut *lock(&self.term) {
            term.leases.applied(from, position);
        }
    }

    /// The newest position that each holder of a lease has applied; 0 if this replica does not
    /// lead.
    pub(crate) fn stable_position(&self) -> Position {
        let term = lock(&self.term);
        term.as_ref().map_or(Position(0), |term| {
            let own = self.views.state().meta.position;
            term.leases.stable_position(own, self.clock.boot())
        })
    }

    /// The holders of a lease that have not reported `position`.
    pub(crate) fn lacking(&self, position: Position) -> Vec<ReplicaId> {
        let term = lock(&self.term);
        let lacking = term
            .as_ref()
            .map(|term| term.leases.lacking(position, self.clock.boot()));
        lacking.unwrap_or_default()
    }
}
