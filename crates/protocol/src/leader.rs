//! Tasks of the Raft leader: it expires tickets and assigns shards to live replicas.
//!
//! Both use the leader's own monotonic clock, so the clocks of different machines need not agree.
//! The leader proposes these commands itself; they are never forwarded.
//!
//! The `replica` crate runs one `Leader` on every replica. It reports heartbeats and applied
//! entries, and proposes the commands that `tick` returns. A *session* is one run of a replica's
//! process, and the *placement* is the assignment of shards to sessions.

use std::collections::BTreeMap;
use std::time::Duration;

use evermint_core::command::{AssignShards, Command};
use evermint_core::id::{ReplicaId, SessionId, ShardId};
use evermint_core::placement::rendezvous;
use evermint_core::state::State;
use evermint_core::time::{MonoMs, UnixMs};

use crate::ticket_timers::TicketTimers;
pub use crate::ticket_timers::{EXPIRIES_MAX, PROPOSAL_RETRY};

/// Maximum number of shards that one command moves.
pub const MOVES_MAX: usize = 256;

/// The leader's tasks on one replica. While another replica leads, it only keeps the timers of
/// tickets.
#[derive(Clone, Debug)]
pub struct Leader {
    lost_after: Duration,
    timers: TicketTimers,
    /// Set while this replica is the leader.
    leadership: Option<Leadership>,
}

/// Observations since this replica became leader.
#[derive(Clone, Debug, Default)]
struct Leadership {
    replicas: BTreeMap<ReplicaId, MemberState>,
    /// The newest placement version that was applied.
    placement: u64,
    /// The placement version on which the newest assignment was based, and the time of its
    /// proposal.
    assigned: Option<(u64, MonoMs)>,
    /// When the placement is checked next.
    wake: Option<MonoMs>,
    /// Whether a heartbeat has shown a new session since the last search for orphaned tickets.
    has_new_session: bool,
}

/// The state of a replica according to its heartbeats.
#[derive(Clone, Copy, Debug)]
struct MemberState {
    /// `None` before its first heartbeat to this leader.
    session: Option<SessionId>,
    /// The previous session, to ignore its delayed heartbeats.
    previous: Option<SessionId>,
    eligible: bool,
    /// Time of the newest heartbeat; before the first one, the time when the replica was first
    /// seen.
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
            timers: TicketTimers::default(),
            leadership: None,
        }
    }

    /// This replica became the leader. It has seen no heartbeats yet.
    pub fn became_leader(&mut self, state: &State, now: MonoMs) {
        self.leadership = Some(Leadership::default());
        self.applied(state, now);
    }

    /// This replica lost the leadership.
    pub fn lost_leadership(&mut self) {
        self.leadership = None;
    }

    /// Processes a heartbeat of `replica` in its process `session`. It is `eligible` for shards if
    /// it is a voter or a learner that has caught up, and is not being drained. The leader sends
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

        // A heartbeat of the previous session is a delayed one, unless the newer session has
        // stopped sending heartbeats. The newer one may have been a copy of the replica that ran
        // while the original was paused.
        let is_delayed = known.is_some_and(|member| {
            member.previous == Some(session) && now.since(member.heartbeat) < self.lost_after
        });
        if is_delayed {
            return;
        }

        leadership.has_new_session |= known.is_none_or(|member| member.session != Some(session));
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

        // Check the placement immediately if the replica is new, has restarted, has changed its
        // eligibility, or had timed out.
        let affects_placement = known.is_none_or(|m| {
            m.session != Some(session)
                || m.eligible != eligible
                || now.since(m.heartbeat) >= self.lost_after
        });
        if affects_placement {
            leadership.wake = Some(now);
        }
    }

    /// Entries were applied. Call this on followers too. Several calls may be merged into one; that
    /// only delays expiries.
    pub fn applied(&mut self, state: &State, now: MonoMs) {
        self.timers.follow(state, now);
        if let Some(leadership) = &mut self.leadership {
            leadership.applied(state, now);
        }
    }

    /// Shortens the timers of *orphaned* tickets, whose owner has restarted. `cluster_time` is
    /// called only if there is something to check, and returns `None` while the time is unknown.
    ///
    /// A leader that has restarted too has lost its timers, and would wait a whole lifetime again.
    /// The process that held an orphaned ticket cannot send any more, so the cluster clock is good
    /// enough to measure the ticket. In case that clock is wrong, the issuer still gets the
    /// ticket's margin to finish the old request.
    pub fn review_orphaned_tickets(
        &mut self,
        state: &State,
        now: MonoMs,
        cluster_time: impl FnOnce() -> Option<UnixMs>,
    ) {
        let Some(leadership) = self.leadership.as_mut().filter(|l| l.has_new_session) else {
            return;
        };
        let Some(cluster_time) = cluster_time() else {
            return;
        };
        leadership.has_new_session = false;

        let settings = state.settings();
        for credential in state.ticketed() {
            let Some(ticket) = credential.ticket() else {
                continue;
            };
            let owner = leadership.replicas.get(&ticket.owner);
            let session = owner.and_then(|owner| owner.session);
            if session.is_none_or(|session| session == ticket.session) {
                continue;
            }

            let ends_at = ticket.granted_at + Duration::from_millis(ticket.ttl_ms);
            let margin = Duration::from_millis(settings.margin_ms(ticket.ttl_ms));
            let time_left = ends_at.since(cluster_time).max(margin);
            self.timers.shorten(&credential.id, now + time_left);
        }
    }

    /// The commands to propose now. Call it at [`next_wake`](Self::next_wake) at the latest.
    pub fn tick(&mut self, state: &State, now: MonoMs) -> Vec<Command> {
        self.applied(state, now);
        let Some(leadership) = &mut self.leadership else {
            return Vec::new();
        };

        let expired = self.timers.take_expired(now).into_iter();
        let mut commands: Vec<_> = expired.map(Command::ExpireTicket).collect();

        if leadership.wake.is_some_and(|at| at <= now) {
            let (moves, next_check) = leadership.assign(state, now, self.lost_after);
            commands.extend(moves);
            leadership.wake = next_check;
        }
        commands
    }

    /// The next time at which [`tick`](Self::tick) may have something to do without another event.
    pub fn next_wake(&self) -> Option<MonoMs> {
        let placement = self.leadership.as_ref()?.wake;
        placement.into_iter().chain(self.timers.next_end()).min()
    }
}

impl Leadership {
    /// Updates the known replicas from the state, and schedules a check of the placement if the
    /// members or the placement have changed.
    fn applied(&mut self, state: &State, now: MonoMs) {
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

    /// Returns the command that moves shards to their calculated owners, if one is needed, and the
    /// time of the next check.
    fn assign(
        &mut self,
        state: &State,
        now: MonoMs,
        lost_after: Duration,
    ) -> (Option<Command>, Option<MonoMs>) {
        // While the placement version is unchanged, the previous proposal may still be on its way.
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

    /// At most [`MOVES_MAX`] shards with their calculated owners. A shard stays with a replica that
    /// has not sent a heartbeat yet until that replica answers or times out, so a new leader does
    /// not move shards twice.
    fn moves(
        &self,
        state: &State,
        now: MonoMs,
        lost_after: Duration,
    ) -> Vec<(ShardId, ReplicaId, SessionId)> {
        // `candidates` take part in the hashing, but only the replicas in `fit` receive shards. The
        // session of an unknown replica is a dummy.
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
