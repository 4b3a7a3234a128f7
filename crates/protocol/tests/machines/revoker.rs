//! The revocation cycle: every attempt is claimed before it is sent, and settled afterwards.

#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use std::time::Duration;

use evermint_core::command::{Answer, Command, RevokeRefresh};
use evermint_core::mint::FailureClass;
use evermint_core::port::ProposeError;
use evermint_core::revocation::{Revocation, Stage};
use evermint_core::time::{Clocks, MonoMs};
use evermint_protocol::owner::Now;
use evermint_protocol::revoker::{RevocationFacts, Revoker, RevokerAction, RevokerEvent};

use crate::support::*;

/// A state machine and a cluster whose state it sees on request.
struct Bench {
    world: World,
    revoker: Revoker,
    seen: RevocationFacts,
    proposed: Vec<Command>,
    mono: u64,
}

impl Bench {
    fn new() -> Self {
        let mut world = World::new();
        world.assign(ME);
        world.done(Command::RevokeRefresh(RevokeRefresh {
            credential: token(),
        }));
        let id = world.state.revocations.keys().next().unwrap().clone();
        Self {
            seen: RevocationFacts::from_state(&world.state, &id, ME),
            revoker: Revoker::new(id, ME),
            world,
            proposed: Vec::new(),
            mono: 0,
        }
    }

    fn revocation(&self) -> &Revocation {
        self.world.state.revocations.values().next().unwrap()
    }

    /// Shows the applied state to the state machine.
    fn catch_up(&mut self) {
        self.seen =
            RevocationFacts::from_state(&self.world.state, &self.revocation().id.clone(), ME);
    }

    fn pass(&mut self, ms: u64) {
        self.mono += ms;
        self.world.clock = self.world.clock + Duration::from_millis(ms);
    }

    fn step(&mut self, event: RevokerEvent) -> Vec<&'static str> {
        self.step_if(event, true)
    }

    /// The actions of the state machine without timers.
    fn step_if(&mut self, event: RevokerEvent, may_start: bool) -> Vec<&'static str> {
        let now = Now {
            clocks: Clocks {
                mono: MonoMs(self.mono),
                boot: MonoMs(self.mono),
                wall: self.world.clock,
            },
            cluster: self.world.clock,
            contact_duration: Duration::ZERO,
        };
        let actions = self.revoker.step(event, now, &self.seen, may_start);
        let mut done = Vec::new();
        for action in actions {
            match action {
                RevokerAction::Propose(command) => {
                    done.push(command.name());
                    self.proposed.push(*command);
                }
                RevokerAction::Revoke(task) => {
                    assert!(task.revocation.work().is_some());
                    done.push("revoke");
                }
                RevokerAction::WakeAt(_) => {}
            }
        }
        done
    }

    /// Commits the newest proposal.
    fn commit(&mut self) -> Answer {
        let command = self.proposed.last().unwrap().clone();
        self.world.propose(command)
    }

    fn answered(&mut self) -> RevokerEvent {
        let answer = self.commit();
        self.catch_up();
        RevokerEvent::Proposed(Ok(answer))
    }
}

fn unknown() -> RevokerEvent {
    RevokerEvent::Proposed(Err(ProposeError::Unknown(String::new())))
}

#[test]
fn a_try_is_claimed_made_and_settled() {
    let mut bench = Bench::new();
    assert_eq!(bench.step(RevokerEvent::Changed), ["claim-revocation"]);
    let claimed = bench.answered();
    assert_eq!(bench.step(claimed), ["revoke"]);
    assert_eq!(bench.step(RevokerEvent::Changed), [""; 0], "once");
    assert_eq!(
        bench.step(RevokerEvent::Revoked(Ok(()))),
        ["settle-revocation"]
    );
    let settled = bench.answered();
    assert_eq!(bench.step(settled), [""; 0]);
    assert!(matches!(bench.revocation().stage, Stage::Ended(_)));
    assert!(bench.revoker.is_done(&bench.seen));
}

#[test]
fn a_failed_try_is_made_again_when_it_is_due() {
    let mut bench = Bench::new();
    bench.step(RevokerEvent::Changed);
    let claimed = bench.answered();
    bench.step(claimed);
    let failed = RevokerEvent::Revoked(Err(failure(FailureClass::Transient)));
    assert_eq!(bench.step(failed), ["settle-revocation"]);
    let settled = bench.answered();
    assert_eq!(bench.step(settled), [""; 0], "not yet");
    bench.pass(60_000);
    assert_eq!(bench.step(RevokerEvent::Woken), ["claim-revocation"]);
}

#[test]
fn a_claim_whose_answer_is_lost_is_found_in_the_state() {
    let mut bench = Bench::new();
    bench.step(RevokerEvent::Changed);
    bench.commit();
    assert_eq!(bench.step(unknown()), [""; 0]);
    bench.catch_up();
    assert_eq!(bench.step(RevokerEvent::Changed), ["revoke"]);
}

#[test]
fn a_claim_that_came_too_late_sends_nothing() {
    let mut bench = Bench::new();
    bench.step(RevokerEvent::Changed);
    let claimed = bench.answered();
    bench.pass(40_000);
    assert_eq!(bench.step(claimed), [""; 0]);
    bench.pass(60_000);
    assert_eq!(
        bench.step(RevokerEvent::Woken),
        ["claim-revocation"],
        "it has run out"
    );
}

#[test]
fn an_end_whose_answer_is_lost_is_proposed_again() {
    let mut bench = Bench::new();
    bench.step(RevokerEvent::Changed);
    let claimed = bench.answered();
    bench.step(claimed);
    bench.step(RevokerEvent::Revoked(Ok(())));
    assert_eq!(bench.step(unknown()), [""; 0]);
    bench.pass(60_000);
    assert_eq!(bench.step(RevokerEvent::Woken), ["settle-revocation"]);
    let settled = bench.answered();
    assert_eq!(bench.step(settled), [""; 0]);
}

#[test]
fn a_replica_without_the_shard_or_a_free_slot_starts_nothing() {
    let mut bench = Bench::new();
    assert_eq!(bench.step_if(RevokerEvent::Changed, false), [""; 0]);
    bench.world.assign(OTHER);
    bench.catch_up();
    assert_eq!(bench.step(RevokerEvent::Changed), [""; 0]);
    assert!(bench.revoker.is_done(&bench.seen));
}

#[test]
fn a_replica_that_is_behind_its_own_claim_waits_until_it_sees_it() {
    let mut bench = Bench::new();
    bench.step(RevokerEvent::Changed);
    let answer = bench.commit();
    assert_eq!(bench.step(RevokerEvent::Proposed(Ok(answer))), [""; 0]);
    bench.catch_up();
    assert_eq!(bench.step(RevokerEvent::Changed), ["revoke"]);
}
