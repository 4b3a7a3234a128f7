//! Tests of the commands that replicas forward to the leader.
#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use evermint_core::audit::{Origin, RefusedCalls};
use evermint_core::command::{AssignShards, Command, Proposal, RecordDeniedCalls};
use evermint_core::forwarding::{NotAdmitted, admit};
use evermint_core::id::{ReplicaId, RequestId, ShardId};
use evermint_core::mint::FailureClass;
use evermint_core::strategy::ReplayPolicy;
use evermint_core::time::UnixMs;

use crate::support::*;

const OTHER: ReplicaId = ReplicaId(2);

fn proposal(by: Option<Origin>, command: Command) -> Proposal {
    Proposal {
        request: RequestId(1),
        by,
        command,
    }
}

fn caller(replica: ReplicaId) -> Origin {
    Origin {
        who: "admin-token:admin".to_owned(),
        name: String::new(),
        from: "192.0.2.1".to_owned(),
        replica,
        login: Default::default(),
    }
}

#[test]
fn a_replica_proposes_for_itself_and_for_its_own_callers() {
    let mut w = World::new(ReplayPolicy::Strict);
    w.done(w.claim(1));
    let refusals = |replica| {
        Command::RecordDeniedCalls(RecordDeniedCalls {
            calls: vec![(
                caller(replica),
                RefusedCalls {
                    method: String::new(),
                    reason: String::new(),
                    count: 1,
                    since: UnixMs(0),
                },
            )],
        })
    };
    for command in [
        w.claim(2),
        w.commit(1, "t"),
        w.fail(1, FailureClass::Transient),
        w.abandon(1),
        refusals(REPLICA),
    ] {
        let name = command.name();
        let proposal = proposal(None, command);
        assert_eq!(
            admit(&w.state, REPLICA, proposal.clone()),
            Ok(proposal.clone())
        );
        let refused = admit(&w.state, OTHER, proposal);
        let expected = NotAdmitted::ForAnotherReplica {
            command: name,
            sender: OTHER,
            named: REPLICA,
        };
        assert_eq!(refused, Err(expected), "{name}");
    }
    let create = proposal(Some(caller(REPLICA)), create_provider(2, "q"));
    assert_eq!(admit(&w.state, REPLICA, create.clone()), Ok(create.clone()));
    assert!(admit(&w.state, OTHER, create).is_err(), "in another's name");
}

#[test]
fn the_audit_trail_names_a_replica_that_names_no_caller() {
    let w = World::new(ReplayPolicy::Strict);
    let admitted = admit(&w.state, OTHER, proposal(None, create_provider(2, "q")));
    let by = admitted.unwrap().by.unwrap();
    assert_eq!((by.who.as_str(), by.replica), ("replica:2", OTHER));
}

#[test]
fn leader_only_commands_are_refused_from_other_replicas() {
    let w = World::new(ReplayPolicy::Strict);
    for command in [
        bootstrap(),
        w.expire(1),
        Command::AssignShards(AssignShards {
            based_on: 1,
            moves: vec![(ShardId(0), OTHER, SESSION)],
        }),
    ] {
        let name = command.name();
        let refused = admit(&w.state, OTHER, proposal(None, command));
        assert_eq!(refused, Err(NotAdmitted::LeaderOnly(name)));
    }
}
