//! Revocations at the issuer: the state machine of each revocation in each process, the issuer's
//! responses, and checks of both.

use std::sync::Arc;

use evermint_core::command::{Answer, Command};
use evermint_core::id::RequestId;
use evermint_core::mint::{Failure, FailureClass};
use evermint_core::revocation::{End, Revocation, RevocationId, Stage, TRIES_MAX, Target};
use evermint_core::state::State;
use evermint_protocol::owner::Now;
use evermint_protocol::revoker::{
    RevocationFacts, RevokeTask, Revoker, RevokerAction, RevokerEvent,
};

use crate::config::Slot;
use crate::issuer::RefreshToken;
use crate::network::Proposer;
use crate::shell::failure;
use crate::world::{EventKind, Global, Local, World};

/// The state machine of one revocation in one process.
pub(crate) struct RevokeShell {
    revoker: Revoker,
    timer: u64,
    running: Option<Running>,
}

/// A running try.
struct Running {
    number: u64,
    task: RevokeTask,
    sent: bool,
}

/// An event of a revocation in one process.
#[derive(Clone, Debug)]
pub(crate) enum Revoking {
    /// The revocation's state changed.
    Look,
    Wake(u64),
    /// The connection is open: send the request.
    Connected(u64),
    Deadline(u64),
    /// The issuer's response.
    Reply(u64, Result<(), Failure>),
}

/// A revocation request on its way.
#[derive(Clone, Debug)]
pub(crate) struct RevokeRequest {
    slot: Slot,
    incarnation: u64,
    number: u64,
    tries: u32,
    revocation: Arc<Revocation>,
}

impl World {
    pub(crate) fn revoking(&mut self, slot: Slot, id: &RevocationId, what: Revoking) {
        match what {
            Revoking::Look => self.revoke_step(slot, id, RevokerEvent::Changed),
            Revoking::Wake(timer) => {
                let shell = self.replicas[slot].revokers.get(id);
                if shell.is_some_and(|shell| shell.timer == timer) {
                    self.revoke_step(slot, id, RevokerEvent::Woken);
                }
            }
            Revoking::Connected(number) => self.revoke_connected(slot, id, number),
            Revoking::Deadline(number) => self.check_revoke_deadline(slot, id, number),
            Revoking::Reply(number, result) => self.revoke_reply(slot, id, number, result),
        }
    }

    /// Passes an event to the state machine, and performs its actions; creates the machine if there
    /// is work for this replica.
    pub(crate) fn revoke_step(&mut self, slot: Slot, id: &RevocationId, event: RevokerEvent) {
        let replica = &mut self.replicas[slot];
        let Some(me) = replica.me() else {
            return;
        };
        let facts = RevocationFacts::from_state(&replica.state, id, me);
        let clocks = replica.hardware.read(self.now);
        let now = Now {
            clocks,
            cluster: replica.clock.read(clocks.boot),
            contact_duration: replica.freshness.contact_duration(clocks.boot),
        };
        let fresh = Revoker::new(id.clone(), me);
        if !replica.revokers.contains_key(id) && fresh.is_done(&facts) {
            return;
        }
        let shell = replica.revokers.entry(id.clone()).or_insert(RevokeShell {
            revoker: fresh,
            timer: 0,
            running: None,
        });
        let actions = shell.revoker.step(event, now, &facts, true);
        if shell.revoker.is_done(&facts) {
            replica.revokers.remove(id);
        }
        for action in actions {
            self.revoke_act(slot, id, action);
        }
    }

    fn revoke_act(&mut self, slot: Slot, id: &RevocationId, action: RevokerAction) {
        match action {
            RevokerAction::Propose(command) => {
                let request = RequestId(self.rng.id());
                self.propose(slot, Proposer::Revoker(id.clone()), request, *command);
            }
            RevokerAction::Revoke(task) => {
                let number = self.rng.roll();
                if let Some(shell) = self.replicas[slot].revokers.get_mut(id) {
                    shell.running = Some(Running {
                        number,
                        task,
                        sent: false,
                    });
                }
                let latency = self.rng.range(1, 30);
                let connected = Revoking::Connected(number);
                self.later(slot, latency, Local::Revoking(id.clone(), connected));
                self.check_revoke_deadline(slot, id, number);
            }
            RevokerAction::WakeAt(mono) => {
                let now = self.now;
                let replica = &mut self.replicas[slot];
                let delay = replica.hardware.when(mono, now) - now;
                let Some(shell) = replica.revokers.get_mut(id) else {
                    return;
                };
                shell.timer += 1;
                let wake = Revoking::Wake(shell.timer);
                self.later(slot, delay, Local::Revoking(id.clone(), wake));
            }
        }
    }

    fn running_try(&mut self, slot: Slot, id: &RevocationId, number: u64) -> Option<&mut Running> {
        let shell = self.replicas[slot].revokers.get_mut(id)?;
        shell.running.as_mut().filter(|run| run.number == number)
    }

    fn revoke_connected(&mut self, slot: Slot, id: &RevocationId, number: u64) {
        let clocks = self.replicas[slot].hardware.read(self.now);
        let down = self.issuer.down_until > self.now;
        let incarnation = self.replicas[slot].incarnation;
        let Some(run) = self.running_try(slot, id, number) else {
            return;
        };
        let task = run.task.clone();
        if down || task.deadline.passed(clocks) {
            return self.revoke_reply(slot, id, number, Err(failure(FailureClass::Unsent)));
        }
        run.sent = true;
        self.note(|| format!("replica {slot} revokes {id:?}, try {}", task.tries));
        self.check_word(id, &task);
        let revoke = RevokeRequest {
            slot,
            incarnation,
            number,
            tries: task.tries,
            revocation: task.revocation,
        };
        let latency = self.latency();
        self.after(latency, EventKind::Global(Global::Revoke(revoke)));
    }

    /// The issuer receives the request.
    pub(crate) fn receive_revoke(&mut self, revoke: RevokeRequest) {
        let wrong =
            |world: &mut Self, permille| world.healed.is_none() && world.rng.chance(permille);
        if wrong(self, self.config.hung) {
            return;
        }
        let result = if wrong(self, self.config.failed) {
            Err(failure(FailureClass::Transient))
        } else {
            self.revoke_at_issuer(&revoke);
            if wrong(self, self.config.undelivered) {
                self.coverage.note("revocations whose answer was lost");
                return;
            }
            Ok(())
        };
        let RevokeRequest {
            slot,
            incarnation,
            number,
            ..
        } = revoke;
        let latency = self.latency();
        let id = revoke.revocation.id.clone();
        let reply = Local::Revoking(id, Revoking::Reply(number, result));
        self.after(latency, EventKind::Local(slot, incarnation, reply));
    }

    fn revoke_at_issuer(&mut self, revoke: &RevokeRequest) {
        let Some(work) = revoke.revocation.work() else {
            return;
        };
        let state = self.consensus.state();
        let credentials = state.credentials.values();
        let live: Vec<_> = credentials.filter_map(|c| c.value.as_ref()).collect();
        let token_is_valid = work.tokens.iter().any(|token| {
            let mut outputs = live.iter().flat_map(|value| value.outputs.values());
            outputs.any(|output| output == token)
        });
        let material = work.material.get("refresh_token");
        let family = material
            .filter(|_| revoke.revocation.target == Target::Grant)
            .and_then(|sealed| RefreshToken::parse(&sealed.ciphertext))
            .map(|token| token.family)
            // All mistyped tokens share one family, which is no grant of the issuer.
            .filter(|family| *family != crate::slips::MISTYPED);
        let mut refreshes = state
            .credentials
            .values()
            .filter_map(|c| c.refresh.as_ref());
        let grant_is_valid = family.is_some_and(|family| {
            refreshes.any(|refresh| {
                let token = refresh.material.get("refresh_token");
                let token = token.and_then(|sealed| RefreshToken::parse(&sealed.ciphertext));
                token.is_some_and(|token| token.family == family)
            })
        });
        if token_is_valid || grant_is_valid {
            let what = format!("{:?} revokes a value that is in use", revoke.revocation.id);
            return self.broken("revocation", what);
        }
        self.check_reach(&revoke.revocation);
        if let Some(chain) = family.and_then(|family| self.issuer.chains.get_mut(&family)) {
            chain.revoked = true;
        }
        let told = (revoke.revocation.id.clone(), revoke.tries);
        self.issuer.told.insert(told);
    }

    fn check_revoke_deadline(&mut self, slot: Slot, id: &RevocationId, number: u64) {
        let now = self.now;
        let hardware = self.replicas[slot].hardware.clone();
        let clocks = hardware.read(now);
        let Some(run) = self.running_try(slot, id, number) else {
            return;
        };
        let deadline = run.task.deadline;
        let class = if run.sent {
            FailureClass::Unclear
        } else {
            FailureClass::Unsent
        };
        if deadline.passed(clocks) {
            self.coverage.note("revocations closed at the deadline");
            self.revoke_reply(slot, id, number, Err(failure(class)));
        } else {
            let delay = hardware.when(clocks.mono + deadline.remaining(clocks), now) - now;
            let check_deadline = Local::Revoking(id.clone(), Revoking::Deadline(number));
            self.later(slot, delay, check_deadline);
        }
    }

    fn revoke_reply(
        &mut self,
        slot: Slot,
        id: &RevocationId,
        number: u64,
        result: Result<(), Failure>,
    ) {
        if self.running_try(slot, id, number).is_none() {
            return;
        }
        if let Some(shell) = self.replicas[slot].revokers.get_mut(id) {
            shell.running = None;
        }
        self.revoke_step(slot, id, RevokerEvent::Revoked(result));
    }

    /// Drops the state machines when the process in `slot` ends.
    pub(crate) fn drop_revokers(&mut self, slot: Slot) {
        let dropped = std::mem::take(&mut self.replicas[slot].revokers);
        if dropped.values().any(|shell| shell.running.is_some()) {
            self.coverage.note("revocations whose replica was killed");
        }
    }

    /// Checks that each try is made once, by the replica that claimed it, and that there are not
    /// too many.
    fn check_word(&mut self, id: &RevocationId, task: &RevokeTask) {
        let is_new = self.issuer.words.insert((id.clone(), task.tries));
        let is_limited = task
            .revocation
            .work()
            .is_some_and(|work| !work.retries_for_days);
        if !is_new || (is_limited && task.tries > TRIES_MAX) {
            let what = format!(
                "try {} of {id:?} was made twice, or exceeds the limit",
                task.tries
            );
            self.broken("revocation", what);
        }
    }

    /// Checks revocations after every committed log entry.
    pub(crate) fn check_revocations(
        &mut self,
        before: &State,
        after: &State,
        command: &Command,
        answer: &Answer,
    ) {
        for (id, is) in &after.revocations {
            let was = before.revocations.get(id);
            match (was.and_then(|r| r.work()), &is.stage) {
                (None, Stage::Open(_)) => self.coverage.note("revocations opened"),
                (Some(was), Stage::Open(work))
                    if was.awaits.is_some()
                        && work.awaits.is_none()
                        && matches!(command, Command::CommitMint(_)) =>
                {
                    self.coverage.note("late answers that are revoked");
                }
                (Some(was), Stage::Ended(ended)) => match &ended.end {
                    End::Revoked => {
                        self.coverage.note("revocations that succeeded");
                        if !self.issuer.told.contains(&(id.clone(), was.tries)) {
                            let what = format!(
                                "{id:?} is recorded as revoked, but the issuer did not revoke it"
                            );
                            self.broken("revocation", what);
                        }
                    }
                    End::NotRevoked(_) => self.coverage.note("revocations given up"),
                    End::Kept(_) => self.coverage.note("grants that had to stay at the issuer"),
                    End::Expired => self.coverage.note("revocations that were not needed"),
                },
                _ => {}
            }
        }
        if matches!(command, Command::ClaimRevocation(_)) && answer.outcome.is_err() {
            self.coverage.note("claims refused");
        }
    }
}
