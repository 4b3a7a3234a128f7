//! Tasks of the Raft leader: it expires tickets and assigns shards to live replicas.
//!
//! Both use only the leader's own monotonic clock and its observations since it became leader, so
//! clocks of different machines need not agree. The leader proposes these commands itself; they are
//! never forwarded.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use evermint_core::command::{AssignShards, Command, ExpireTicket};
use evermint_core::id::{CredentialId, ReplicaId, SessionId, ShardId, TicketId};
use evermint_core::placement::rendezvous;
use evermint_core::state::State;
use evermint_core::tickets::CurrentTickets;
use evermint_core::time::MonoMs;

/// Maximum number of shards that one command moves.
pub const MOVES_MAX: usize = 256;

/// Maximum number of tickets that expire in one tick.
pub const EXPIRIES_MAX: usize = 256;

/// Time after which a proposal without effect is repeated.
pub const PROPOSAL_RETRY: Duration = Duration::from_secs(1);

/// The leader's tasks on one replica; idle while another replica leads.
#[derive(Clone, Debug)]
pub struct Leader {
    lost_after: Duration,
    leadership: Option<Leadership>,
}

/// Observations since this replica became leader.
#[derive(Clone, Debug, Default)]
struct Leadership {
    /// The current tickets in the newest applied state.
    known: CurrentTickets,
    tickets: BTreeMap<CredentialId, OpenTicket>,
    /// The same tickets, ordered by the time at which their expiry is proposed.
    expiries: BTreeSet<(MonoMs, CredentialId)>,
    replicas: BTreeMap<ReplicaId, MemberState>,
    /// The newest placement version that was applied.
    placement: u64,
    /// The placement version on which the newest assignment was based, and the time of its proposal.
    assigned: Option<(u64, MonoMs)>,
    wake: Option<MonoMs>,
}

#[derive(Clone, Copy, Debug)]
struct OpenTicket {
    ticket: TicketId,
    /// When the next proposal of its expiry is due.
    expires_at: MonoMs,
}

/// The state of a replica according to its heartbeats.
#[derive(Clone, Copy, Debug)]
struct MemberState {
    /// `None` before its first heartbeat to this leader.
    session: Option<SessionId>,
    /// The previous session, to ignore its delayed heartbeats.
    previous: Option<SessionId>,
    eligible: bool,
    /// Time of the newest heartbeat; before the first one, the time when the replica was first seen.
    heartbeat: MonoMs,
}

/// Whether a replica may own shards.
enum ShardEligibility {
    /// It may own shards in this session.
    Healthy(SessionId),
    /// No heartbeat yet: it keeps its shards until the timeout.
    Unknown,
    /// It timed out, is being drained, or has not caught up.
    Unavailable,
}

impl MemberState {
    fn health(&self, now: MonoMs, lost_after: Duration) -> ShardEligibility {
        if now.since(self.heartbeat) >= lost_after {
            return ShardEligibility::Unavailable;
        }
        match self.session {
            None => ShardEligibility::Unknown,
            Some(session) if self.eligible => ShardEligibility::Healthy(session),
            Some(_) => ShardEligibility::Unavailable,
        }
    }
}

impl Leader {
    /// `lost_after` is the time without a heartbeat after which a replica counts as lost.
    pub fn new(lost_after: Duration) -> Self {
        Self {
            lost_after,
            leadership: None,
        }
    }

    /// This replica became the leader. All timers start now.
    pub fn became_leader(&mut self, state: &State, now: MonoMs) {
        self.leadership = Some(Leadership::default());
        self.applied(state, now);
    }

    /// This replica lost the leadership.
    pub fn lost_leadership(&mut self) {
        self.leadership = None;
    }

    /// Processes a heartbeat of `replica` in its process `session`. It is `eligible` for shards if it
    /// is a voter or a learner that has caught up, and is not being drained. The leader sends
    /// heartbeats to itself, too.
    pub fn heartbeat(
        &mut self,
        replica: ReplicaId,
        session: SessionId,
        eligible: bool,
        now: MonoMs,
    ) {
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        let known = leadership.replicas.get(&replica).copied();
        if known.is_some_and(|m| m.previous == Some(session)) {
            return;
        }
        let previous = match known {
            Some(m) if m.session == Some(session) => m.previous,
            Some(m) => m.session,
            None => None,
        };
        let member = MemberState {
            session: Some(session),
            previous,
            eligible,
            heartbeat: now,
        };
        leadership.replicas.insert(replica, member);
        let news = known.is_none_or(|m| {
            m.session != Some(session)
                || m.eligible != eligible
                || now.since(m.heartbeat) >= self.lost_after
        });
        if news {
            leadership.wake = Some(now);
        }
    }

    /// Entries were applied. Several calls may be merged into one; that only delays expiries.
    pub fn applied(&mut self, state: &State, now: MonoMs) {
        if let Some(leadership) = &mut self.leadership {
            leadership.applied(state, now);
        }
    }

    /// The commands to propose now. Call it at [`next_wake`](Self::next_wake) at the latest.
    pub fn tick(&mut self, state: &State, now: MonoMs) -> Vec<Command> {
        let Some(leadership) = &mut self.leadership else {
            return Vec::new();
        };
        leadership.applied(state, now);
        if leadership.wake.is_none_or(|at| now < at) {
            return Vec::new();
        }
        let mut commands = leadership.expire(now);
        let (moves, placement) = leadership.assign(state, now, self.lost_after);
        commands.extend(moves);
        let expiry = leadership.expiries.first().map(|(at, _)| *at);
        leadership.wake = expiry.into_iter().chain(placement).min();
        commands
    }

    /// The next time at which [`tick`](Self::tick) may have something to do without another event.
    pub fn next_wake(&self) -> Option<MonoMs> {
        self.leadership.as_ref()?.wake
    }
}

impl Leadership {
    /// Updates open tickets and known replicas from the state.
    fn applied(&mut self, state: &State, now: MonoMs) {
        self.follow_tickets(state, now);
        let members = self.replicas.len();
        self.replicas
            .retain(|id, _| state.replicas.contains_key(id));
        let has_left = self.replicas.len() < members;
        let has_joined = self.replicas.len() < state.replicas.len();
        let version = state.meta.placement_version;
        if self.placement != version || has_left || has_joined {
            self.placement = version;
            self.wake_at(now);
        }
        for id in state.replicas.keys() {
            self.replicas.entry(*id).or_insert(MemberState {
                session: None,
                previous: None,
                eligible: false,
                heartbeat: now,
            });
        }
    }

    fn wake_at(&mut self, at: MonoMs) {
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }

    /// Processes only the tickets that changed since the last call, because there can be very many.
    fn follow_tickets(&mut self, state: &State, now: MonoMs) {
        let known = std::mem::replace(&mut self.known, state.current_tickets().clone());
        for id in state.current_tickets().changed_since(&known) {
            if let Some(ended) = self.tickets.remove(id) {
                self.expiries.remove(&(ended.expires_at, id.clone()));
            }
            let credential = state.credentials.get(id);
            if let Some(ticket) = credential.and_then(|c| c.ticket()) {
                let expires_at = now + Duration::from_millis(ticket.ttl_ms);
                let ticket = ticket.id;
                self.tickets
                    .insert(id.clone(), OpenTicket { ticket, expires_at });
                self.expiries.insert((expires_at, id.clone()));
                self.wake_at(expires_at);
            }
        }
    }

    /// Expires tickets whose time is over.
    fn expire(&mut self, now: MonoMs) -> Vec<Command> {
        let mut commands = Vec::new();
        while commands.len() < EXPIRIES_MAX
            && self.expiries.first().is_some_and(|(at, _)| *at <= now)
            && let Some((_, credential)) = self.expiries.pop_first()
            && let Some(open) = self.tickets.get_mut(&credential)
        {
            // The proposal may have no effect.
            open.expires_at = now + PROPOSAL_RETRY;
            self.expiries.insert((open.expires_at, credential.clone()));
            let ticket = open.ticket;
            commands.push(Command::ExpireTicket(ExpireTicket { credential, ticket }));
        }
        commands
    }

    /// Moves shards to their calculated owners. Returns the time of the next check.
    fn assign(
        &mut self,
        state: &State,
        now: MonoMs,
        lost_after: Duration,
    ) -> (Option<Command>, Option<MonoMs>) {
        let version = state.meta.placement_version;
        let retry = match self.assigned {
            Some((based_on, at)) if based_on == version => Some(at + PROPOSAL_RETRY),
            _ => None,
        };
        if let Some(retry) = retry.filter(|retry| now < *retry) {
            return (None, Some(retry));
        }
        // Until the next heartbeat, a replica's health changes only by timeout.
        let timeouts = self.replicas.values().map(|m| m.heartbeat + lost_after);
        let next = timeouts.filter(|at| *at > now).min();

        let moves = self.moves(state, now, lost_after);
        if moves.is_empty() {
            return (None, next);
        }
        self.assigned = Some((version, now));
        let command = Command::AssignShards(AssignShards {
            based_on: version,
            moves,
        });
        (Some(command), Some(now + PROPOSAL_RETRY))
    }

    /// At most [`MOVES_MAX`] shards with their calculated owners. A shard stays with a replica that has
    /// not sent a heartbeat yet until that replica answers or times out, so a new leader does not move
    /// shards twice.
    fn moves(
        &self,
        state: &State,
        now: MonoMs,
        lost_after: Duration,
    ) -> Vec<(ShardId, ReplicaId, SessionId)> {
        let mut candidates = BTreeMap::new();
        let mut fit = BTreeMap::new();
        for (replica, member) in &self.replicas {
            match member.health(now, lost_after) {
                ShardEligibility::Healthy(session) => {
                    fit.insert(*replica, session);
                    candidates.insert(*replica, session);
                }
                ShardEligibility::Unknown => {
                    candidates.insert(*replica, SessionId(0));
                }
                ShardEligibility::Unavailable => {}
            }
        }
        if fit.is_empty() {
            return Vec::new();
        }
        (0..state.settings().shards)
            .map(ShardId)
            .filter_map(|shard| {
                let (replica, _) = rendezvous(shard, &candidates)?;
                let session = *fit.get(&replica)?;
                let stays = state
                    .shards
                    .get(&shard)
                    .is_some_and(|a| a.replica == replica && a.session == session);
                (!stays).then_some((shard, replica, session))
            })
            .take(MOVES_MAX)
            .collect()
    }
}
