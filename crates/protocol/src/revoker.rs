//! Revokes one credential's tokens at the issuer, on the replica that owns its shard.
//!
//! This is a simpler state machine than the [mint cycle](crate::owner). Like that one, it decides
//! from the current state, and treats events only as hints. An attempt is claimed in the log, made
//! within a deadline that starts before the claim, and settled. It needs no journal, because
//! revoking twice is harmless. After a crash, the claim expires.
//!
//! # Requirements for the caller
//! Run every [`RevokerAction`] in order. Send one [`RevokerEvent::Proposed`] for each
//! [`RevokerAction::Propose`], one [`RevokerEvent::Revoked`] for each [`RevokerAction::Revoke`],
//! [`RevokerEvent::Changed`] when the revocation or its shard changed or a new attempt is allowed,
//! and [`RevokerEvent::Woken`] at the newest [`RevokerAction::WakeAt`].

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{Answer, ClaimRevocation, Command, Done, SettleRevocation};
use evermint_core::id::{Position, ShardEpoch};
use evermint_core::mint::Failure;
use evermint_core::port::ProposeError;
use evermint_core::revocation::{Revocation, RevocationId, Work};
use evermint_core::state::State;
use evermint_core::time::MonoMs;

use crate::deadline::Deadline;
use crate::owner::{BACKOFF_MAX, BACKOFF_MIN, Identity, LAG_POLL, Now};

/// An event for the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RevokerEvent {
    /// The replicated state may have changed.
    Changed,
    /// A timer expired.
    Woken,
    /// The result of a proposal, including refusals.
    Proposed(Result<Answer, ProposeError>),
    /// The result of an attempt. Its connection is closed.
    Revoked(Result<(), Failure>),
}

/// An action for the caller, to be run in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RevokerAction {
    /// Propose the command, then send [`RevokerEvent::Proposed`].
    Propose(Box<Command>),
    /// Send the revocation to the issuer within the deadline, then send [`RevokerEvent::Revoked`].
    Revoke(RevokeTask),
    /// Send [`RevokerEvent::Woken`] at this time. Replaces the previous timer.
    WakeAt(MonoMs),
}

/// One attempt to revoke.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevokeTask {
    /// The revocation at the time of the claim.
    pub revocation: Arc<Revocation>,
    /// The number of this attempt.
    pub tries: u32,
    /// Time limit of the connection.
    pub deadline: Deadline,
}

/// The applied state of one revocation on this replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevocationFacts {
    /// The newest applied position.
    pub position: Position,
    /// `None` if the revocation does not exist.
    pub revocation: Option<Arc<Revocation>>,
    /// The epoch of the shard's assignment to this process; `None` if another one owns it.
    pub owned: Option<ShardEpoch>,
    /// Time limit of one attempt.
    pub budget: Duration,
}

impl RevocationFacts {
    /// Reads the facts about revocation `id` for the process `me`.
    pub fn from_state(state: &State, id: &RevocationId, me: Identity) -> Self {
        let revocation = state.revocations.get(id).cloned();
        let owned = revocation
            .as_ref()
            .and_then(|r| state.shards.get(&r.shard))
            .filter(|a| a.replica == me.replica && a.session == me.session)
            .map(|a| a.epoch);
        Self {
            position: state.meta.position,
            revocation,
            owned,
            budget: state.settings().mint_budget(),
        }
    }

    /// The data for the next attempt. `None` if the revocation has ended, or is *held* back because
    /// it could also revoke a grant that is in use.
    fn work(&self) -> Option<&Work> {
        self.revocation
            .as_ref()?
            .work()
            .filter(|work| work.hold().is_none())
    }

    /// Whether the attempt with this number is the current one.
    fn is_current(&self, tries: u32) -> bool {
        let work = self.work();
        work.is_some_and(|w| w.tries == tries && w.claim.is_some())
    }
}

/// One attempt. Its deadline starts before the claim is proposed, so that it passes before the
/// claim expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RevokeAttempt {
    number: u32,
    deadline: Deadline,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum RevokerStage {
    /// No attempt is running.
    Waiting,
    /// The claim was proposed.
    Claiming(RevokeAttempt),
    /// The state does not show the claim yet, or its outcome is unknown. This lasts until the state
    /// shows it or the deadline passes.
    ClaimUnknown(RevokeAttempt),
    /// The request to the issuer is running.
    Revoking(RevokeAttempt),
    /// The result of the attempt was proposed.
    Settling(u32, Command),
    /// The proposal failed. It is repeated after a backoff.
    Unsettled(u32, Command),
}

/// The state machine of one revocation.
#[derive(Clone, Debug)]
pub struct Revoker {
    id: RevocationId,
    me: Identity,
    stage: RevokerStage,
    /// Facts before this position are outdated: they lack the results of this replica's commands.
    min_position: Position,
    /// Number of local failures in a row.
    failures: u32,
    /// No proposals before this time.
    retry_at: MonoMs,
    /// The time of the timer that the caller has set.
    wake: Option<MonoMs>,
}

impl Revoker {
    /// Creates an idle state machine. The caller starts it with [`RevokerEvent::Changed`].
    pub fn new(id: RevocationId, me: Identity) -> Self {
        Self {
            id,
            me,
            stage: RevokerStage::Waiting,
            min_position: Position(0),
            failures: 0,
            retry_at: MonoMs(0),
            wake: None,
        }
    }

    /// Whether the state machine may be dropped: nothing is running, and nothing is left to do
    /// here.
    pub fn is_done(&self, facts: &RevocationFacts) -> bool {
        let is_idle = facts.owned.is_none() || facts.work().is_none();
        self.stage == RevokerStage::Waiting && facts.position >= self.min_position && is_idle
    }

    /// Whether an attempt is running.
    pub fn is_busy(&self) -> bool {
        self.stage != RevokerStage::Waiting
    }

    /// Processes an event, and returns the actions for the caller to run. Starts a new attempt only
    /// if `may_start` is set.
    ///
    /// An attempt has three steps: claim it in the log, send the request, and commit the result.
    pub fn step(
        &mut self,
        event: RevokerEvent,
        now: Now,
        facts: &RevocationFacts,
        may_start: bool,
    ) -> Vec<RevokerAction> {
        let mut out = Vec::new();
        let mono = now.clocks.mono;
        if event == RevokerEvent::Woken {
            self.wake = None;
        }

        let stage = std::mem::replace(&mut self.stage, RevokerStage::Waiting);
        self.stage = match (stage, event) {
            // Claim the attempt.
            (RevokerStage::Claiming(current), RevokerEvent::Proposed(Ok(answer))) => {
                self.min_position = self.min_position.max(answer.position);
                match answer.outcome {
                    Ok(Done::Granted { attempt }) if attempt.0 == u64::from(current.number) => {
                        self.start_claimed(current, now, facts, &mut out)
                    }
                    // The revocation was given up or has ended.
                    Ok(_) => RevokerStage::Waiting,
                    Err(_) => self.back_off(mono, RevokerStage::Waiting),
                }
            }
            (
                RevokerStage::Claiming(_),
                RevokerEvent::Proposed(Err(ProposeError::Unavailable(_))),
            ) => self.back_off(mono, RevokerStage::Waiting),
            (
                RevokerStage::Claiming(current),
                RevokerEvent::Proposed(Err(ProposeError::Unknown(_))),
            ) => self.back_off(mono, RevokerStage::ClaimUnknown(current)),
            // The claim may have been committed without an answer. Watch the state for it until the
            // deadline.
            (RevokerStage::ClaimUnknown(current), RevokerEvent::Changed | RevokerEvent::Woken) => {
                let claim = facts.work().and_then(|w| w.claim.as_ref());
                let is_mine = claim.is_some_and(|c| c.session == self.me.session);
                if facts.is_current(current.number) && is_mine {
                    self.start_claimed(current, now, facts, &mut out)
                } else if current.deadline.passed(now.clocks) {
                    RevokerStage::Waiting
                } else {
                    RevokerStage::ClaimUnknown(current)
                }
            }
            // The request has ended, so commit its result.
            (RevokerStage::Revoking(current), RevokerEvent::Revoked(result)) => {
                self.failures = 0;
                let end = Command::SettleRevocation(SettleRevocation {
                    revocation: self.id.clone(),
                    tries: current.number,
                    failure: result.err(),
                });
                settle(current.number, end, &mut out)
            }
            (RevokerStage::Settling(..), RevokerEvent::Proposed(Ok(answer))) => {
                self.min_position = self.min_position.max(answer.position);
                RevokerStage::Waiting
            }
            (RevokerStage::Settling(tries, end), RevokerEvent::Proposed(Err(_))) => {
                self.back_off(mono, RevokerStage::Unsettled(tries, end))
            }
            // Propose the result again, unless an up-to-date state shows that the attempt is over.
            (RevokerStage::Unsettled(tries, end), RevokerEvent::Changed | RevokerEvent::Woken) => {
                if facts.position >= self.min_position && !facts.is_current(tries) {
                    RevokerStage::Waiting
                } else if mono >= self.retry_at {
                    settle(tries, end, &mut out)
                } else {
                    RevokerStage::Unsettled(tries, end)
                }
            }
            (stage, _) => stage,
        };

        if self.stage == RevokerStage::Waiting && may_start {
            self.start_due(now, facts, &mut out);
        }
        self.set_timer(now, facts, may_start, &mut out);
        out
    }

    /// In the stage `Waiting`: claims an attempt if one is due.
    fn start_due(&mut self, now: Now, facts: &RevocationFacts, out: &mut Vec<RevokerAction>) {
        if facts.position < self.min_position || now.clocks.mono < self.retry_at {
            return;
        }
        let (Some(work), Some(shard_epoch)) = (facts.work(), facts.owned) else {
            return;
        };
        if work.next_at() > now.cluster {
            return;
        }

        out.push(RevokerAction::Propose(Box::new(Command::ClaimRevocation(
            ClaimRevocation {
                revocation: self.id.clone(),
                owner: self.me.replica,
                session: self.me.session,
                shard_epoch,
                expected_tries: work.tries,
            },
        ))));
        self.stage = RevokerStage::Claiming(RevokeAttempt {
            number: work.tries + 1,
            deadline: Deadline {
                send_within: None,
                late_wait: Duration::ZERO,
                started: now.clocks,
                budget: facts.budget,
            },
        });
    }

    /// Starts a claimed attempt, or waits until the facts show the claim.
    fn start_claimed(
        &mut self,
        current: RevokeAttempt,
        now: Now,
        facts: &RevocationFacts,
        out: &mut Vec<RevokerAction>,
    ) -> RevokerStage {
        if facts.position < self.min_position {
            return RevokerStage::ClaimUnknown(current);
        }

        let claimed = facts
            .revocation
            .as_ref()
            .filter(|_| facts.is_current(current.number));
        match claimed {
            Some(revocation) if current.deadline.has_room(now.clocks) => {
                out.push(RevokerAction::Revoke(RevokeTask {
                    revocation: Arc::clone(revocation),
                    tries: current.number,
                    deadline: current.deadline,
                }));
                RevokerStage::Revoking(current)
            }
            Some(_) | None => RevokerStage::Waiting,
        }
    }

    fn back_off(&mut self, now: MonoMs, next: RevokerStage) -> RevokerStage {
        let backoff = BACKOFF_MIN.saturating_mul(1 << self.failures.min(16));
        self.failures = self.failures.saturating_add(1);
        self.retry_at = now + backoff.min(BACKOFF_MAX);
        next
    }

    /// Asks for a timer at the next time that the current stage needs attention, unless that timer
    /// is already set.
    fn set_timer(
        &mut self,
        now: Now,
        facts: &RevocationFacts,
        may_start: bool,
        out: &mut Vec<RevokerAction>,
    ) {
        let mono = now.clocks.mono;
        let wake = match &self.stage {
            RevokerStage::Waiting if facts.position < self.min_position => Some(mono + LAG_POLL),
            // The caller sends an event when a new attempt is allowed.
            RevokerStage::Waiting if !may_start => None,
            RevokerStage::Waiting => facts
                .owned
                .and(facts.work())
                .map(|work| work.next_at().since(now.cluster))
                .map(|left| self.retry_at.max(mono + left)),
            RevokerStage::ClaimUnknown(current) => {
                Some(mono + current.deadline.remaining(now.clocks).min(LAG_POLL))
            }
            RevokerStage::Unsettled(..) => Some(self.retry_at),
            RevokerStage::Claiming(_) | RevokerStage::Revoking(_) | RevokerStage::Settling(..) => {
                None
            }
        };

        if let Some(at) = wake.filter(|_| wake != self.wake) {
            out.push(RevokerAction::WakeAt(at));
        }
        self.wake = wake;
    }
}

fn settle(tries: u32, end: Command, out: &mut Vec<RevokerAction>) -> RevokerStage {
    out.push(RevokerAction::Propose(Box::new(end.clone())));
    RevokerStage::Settling(tries, end)
}
