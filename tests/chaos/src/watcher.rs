//! Polls the status of all replicas during a run. It records in the history which replica leads,
//! and when a process has restarted or exited by itself.

use std::sync::Arc;
use std::time::Duration;

use evermint_proto::v1::Role;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::history::Event;
use crate::world::{Seen, World};

/// How often every replica is asked.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Watches until `stop` is set.
pub async fn watch(world: Arc<World>, stop: watch::Receiver<bool>) {
    let mut sessions = vec![String::new(); world.places.len()];
    while !*stop.borrow() {
        poll_replicas(&world, &mut sessions).await;
        sleep(POLL_INTERVAL).await;
    }
}

/// Polls once. `sessions` has the last session id of each place, which changes at every start of
/// its replica.
async fn poll_replicas(world: &Arc<World>, sessions: &mut [String]) {
    for place in &world.places {
        // `reap` records whether the exit was expected.
        let _ = place.reap();
    }

    let requests = (0..world.places.len()).map(|place| world.status(place));
    let statuses = futures::future::join_all(requests).await;
    for (place, status) in statuses.iter().enumerate() {
        let Some(status) = status else { continue };
        world.places[place].identified(status.replica);
        if sessions[place] != status.session {
            sessions[place].clone_from(&status.session);
            world.recorder.note(Event::ReplicaUp {
                replica: place,
                id: status.replica,
                session: status.session.clone(),
            });
        }
    }

    // A deposed leader may still claim its role, so only the highest term counts.
    let answered = || {
        statuses
            .iter()
            .enumerate()
            .filter_map(|(n, s)| Some((n, s.as_ref()?)))
    };
    let term = answered().map(|(_, status)| status.term).max().unwrap_or(0);
    let leader = answered()
        .find(|(_, status)| status.role() == Role::Leader && status.term == term)
        .map(|(place, _)| place);

    let before = world.seen.send_replace(Seen {
        leader,
        term,
        statuses,
    });
    if (before.leader, before.term) != (leader, term) {
        world.recorder.note(Event::Leads {
            replica: leader,
            term,
        });
    }
}
