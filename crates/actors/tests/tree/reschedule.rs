//! The actors finish a change of a connector that has more users than fit into one command.

use evermint_core::connector::BATCH_MAX;

use super::connections::{CONNECTOR, connector};
use super::*;

#[tokio::test(start_paused = true)]
async fn a_change_that_another_process_has_begun_reaches_all_connections() {
    let w = World::unchecked([mints()]);
    w.connections(1);
    let users: Vec<_> = (2_000..3_700).collect();
    for batch in users.chunks(BATCH_MAX) {
        let grants = batch.iter().map(|&n| ImportedGrant {
            id: ProviderId(n),
            user: format!("user-{n}").parse().unwrap(),
            refresh_token: w.sealed(n, "refresh_token", "rt-0"),
            unused_ms: 0,
            settings: BTreeMap::new(),
            granted: None,
            config: None,
        });
        w.done(Command::ImportConnections(ImportConnections {
            connector: ProviderId(CONNECTOR),
            grants: grants.collect(),
        }));
    }

    let first = w.tree().await;
    w.done(Command::UpdateConnector(Box::new(UpdateConnector {
        id: ProviderId(CONNECTOR),
        expected_version: 1,
        config: BTreeMap::new(),
        connector: Connector {
            keep_alive_ms: millis(2 * LIFETIME),
            ..connector()
        },
        template: None,
        resume: false,
    })));
    let left = |state: &State| state.connections_to_reschedule(ProviderId(CONNECTOR));
    w.cluster
        .until("the second batch", |state| {
            left(state).filter(|left| *left < 1_000)
        })
        .await;
    assert!(first.shutdown(Duration::from_secs(60)).await);
    assert!(left(&w.cluster.state()).is_some());

    let second = w.tree().await;
    w.cluster
        .until("the last batch", |state| {
            left(state).is_none().then_some(())
        })
        .await;
    let due_by = w.cluster.now() + 2 * LIFETIME;
    assert_eq!(w.cluster.state().connections_due_by(due_by).count(), 1_701);
    assert!(second.shutdown(Duration::from_secs(60)).await);
}
