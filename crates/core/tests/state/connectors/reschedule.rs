//! A change of a connector with more users than one command may rewrite.

use evermint_core::apply::apply;
use evermint_core::command::{Proposal, RescheduleConnections};
use evermint_core::connector::BATCH_MAX;
use evermint_core::invariant;
use evermint_core::record::Key;
use evermint_core::state::State;
use evermint_core::version::LEVEL_10;

use super::*;

const USERS: usize = 2 * BATCH_MAX + 100;

/// Applies a command without the checks of `World`, which are slow for this many users. Returns the
/// number of credentials that it has changed.
fn run(w: &mut World, command: Command) -> usize {
    let proposal = Proposal {
        request: RequestId(u128::MAX - u128::from(w.state.meta.position.0)),
        by: None,
        command,
    };
    let (answer, keys) = apply(&mut w.state, &proposal, w.now);
    answer.outcome.unwrap();
    keys.iter()
        .filter(|key| matches!(key, Key::Credential(_)))
        .count()
}

fn with_users(level: u32) -> World {
    let mut w = with_connector_at(level);
    let users: Vec<_> = (1_000..).take(USERS).collect();
    for batch in users.chunks(BATCH_MAX) {
        let grants = batch.iter().map(|&n| ImportedGrant {
            id: ProviderId(n),
            user: format!("user-{n}").parse().unwrap(),
            refresh_token: sealed("imported"),
            unused_ms: 0,
            settings: BTreeMap::new(),
            granted: None,
            config: None,
        });
        let import = ImportConnections {
            connector: CONNECTOR,
            grants: grants.collect(),
        };
        run(&mut w, Command::ImportConnections(import));
    }
    w
}

fn change(w: &mut World, keep_alive_ms: u64, resume: bool) -> usize {
    let update = UpdateConnector {
        connector: connector(keep_alive_ms),
        resume,
        ..update(w)
    };
    run(w, Command::UpdateConnector(Box::new(update)))
}

fn next_batch(w: &mut World) -> usize {
    let connector = CONNECTOR;
    run(
        w,
        Command::RescheduleConnections(RescheduleConnections { connector }),
    )
}

fn finish(w: &mut World) {
    while w.state.connections_to_reschedule(CONNECTOR).is_some() {
        assert!(next_batch(w) <= BATCH_MAX);
    }
    invariant::check(&w.state).unwrap();
}

fn restore(w: &mut World) {
    let how = Restart {
        installation: InstallationId(9),
        peer_address: "127.0.0.1:9".to_owned(),
        api_address: "http://127.0.0.1:8".to_owned(),
        survivor: None,
    };
    let date = w.date();
    restart(&mut w.state, &how, date);
}

fn due_times(state: &State) -> Vec<Option<UnixMs>> {
    let connections = state.connection_credentials();
    connections.map(|c| c.due().map(|(at, _)| at)).collect()
}

#[test]
fn batches_have_the_same_result_as_the_single_command_of_level_10() {
    let mut earlier = with_users(LEVEL_10);
    assert_eq!(change(&mut earlier, HOUR, false), USERS);
    assert_eq!(earlier.state.connections_to_reschedule(CONNECTOR), None);

    let mut w = with_users(FEATURE_LEVEL);
    assert_eq!(change(&mut w, HOUR, false), BATCH_MAX);
    assert_eq!(w.state.connections_to_reschedule(CONNECTOR), Some(600));

    // Another replica continues from the stored records.
    w.state = State::from_records(w.state.records()).unwrap();
    finish(&mut w);
    assert_eq!(due_times(&w.state), due_times(&earlier.state));
    assert_eq!(next_batch(&mut w), 0, "a repeated command does nothing");
}

#[test]
fn a_second_change_also_finishes_the_first() {
    let mut w = with_users(FEATURE_LEVEL);
    restore(&mut w);
    change(&mut w, KEEP_ALIVE, true);
    change(&mut w, HOUR, false);
    finish(&mut w);

    assert!(due_times(&w.state).iter().all(Option::is_some));
    let due_by = w.state.meta.clock + Duration::from_millis(HOUR);
    assert_eq!(w.state.connections_due_by(due_by).count(), USERS);
}

#[test]
fn a_restore_in_the_middle_of_a_resume_stops_all_connections_again() {
    let mut w = with_users(FEATURE_LEVEL);
    restore(&mut w);
    assert_eq!(change(&mut w, KEEP_ALIVE, true), BATCH_MAX);

    restore(&mut w);
    finish(&mut w);
    assert_eq!(due_times(&w.state), [None; USERS]);
}
