//! Drives the [`Leader`](evermint_protocol::leader::Leader) state machine, which expires tickets
//! and assigns shards.
//!
//! The loop feeds it the applied state and the changes of leadership, and writes the commands that
//! it returns into the local log.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{Command, ExpireTicket};
use evermint_core::state::State;
use evermint_failpoint::{Defect, Point, has_defect, reach};
use evermint_protocol::leader::Leader;
use evermint_runtime::lock;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;

use crate::local::Local;

/// How often a follower looks for new tickets. It starts their timers this much later than the
/// leader, at most.
const FOLLOWER_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the tasks while this replica leads, and keeps the timers of tickets in any role, until the
/// replica stops.
pub(crate) async fn run(local: Arc<Local>) {
    let mut metrics = local.raft.server_metrics();
    let mut applied = local.views.watch();

    // The term in which this replica leads, if it does. It changes if leadership was lost and won
    // again.
    let mut leading: Option<u64> = None;

    // The leadership may have ended while this task was being restarted.
    lock(&local.leader_machine).lost_leadership();
    loop {
        // The clock is read after the state, so that no timer starts before its ticket was applied.
        let state: Arc<State> = applied.borrow_and_update().state.clone();
        let now = local.clock.mono();
        let term = {
            let metrics = metrics.borrow_and_update();
            let leads = metrics.state == ServerState::Leader;
            leads.then_some(metrics.vote.leader_id.term)
        };

        if term != leading {
            tracing::info!(replica = %local.me.replica, ?term, "leadership changed");
            let mut leader = lock(&local.leader_machine);
            match term {
                Some(_) if has_defect(Defect::RestartsTicketTimers) => {
                    *leader = Leader::new(local.timing.lost_after);
                    leader.became_leader(&state, now);
                }
                Some(_) => leader.became_leader(&state, now),
                None => leader.lost_leadership(),
            }
            leading = term;
        }

        let (mut commands, wake) = {
            let mut leader = lock(&local.leader_machine);
            leader.applied(&state, now);
            if !has_defect(Defect::RestartsTicketTimers) {
                leader.review_orphaned_tickets(&state, now, || local.stamper.stamp());
            }
            (leader.tick(&state, now), leader.next_wake())
        };
        if has_defect(Defect::NoTicketFencing) && leading.is_some() {
            commands.extend(tickets_elsewhere(&state));
        }

        for command in commands {
            let local = local.clone();
            tokio::spawn(async move {
                let name = command.name();
                let points = failpoints(&command);
                if let Some((before, _, subject)) = &points {
                    reach(*before, subject);
                }
                // The state machine decides again if the command has no effect.
                match (local.submit(command).await, points) {
                    (Ok(_), Some((_, after, subject))) => reach(after, &subject),
                    (Ok(_), None) => {}
                    (Err(error), _) => {
                        tracing::warn!(command = name, %error, "leader task failed");
                    }
                }
            });
        }

        // Wait for the next timer, heartbeat, applied entry or change of leadership.
        let sleep = async {
            match wake {
                Some(at) => tokio::time::sleep(at.since(local.clock.mono())).await,
                None => std::future::pending().await,
            }
        };
        let next_state = async {
            if leading.is_none() {
                tokio::time::sleep(FOLLOWER_INTERVAL).await;
            }
            applied.changed().await
        };
        tokio::select! {
            () = sleep => {}
            () = local.heartbeats.notified() => {}
            changed = next_state => if changed.is_err() { return },
            changed = metrics.changed() => if changed.is_err() { return },
        }
    }
}

/// Failpoints before and after a command, and their subject.
fn failpoints(command: &Command) -> Option<(Point, Point, String)> {
    match command {
        Command::ExpireTicket(ExpireTicket { credential, .. }) => {
            let subject = credential.key.to_string();
            Some((Point::BeforeExpire, Point::AfterExpire, subject))
        }
        Command::AssignShards(_) => Some((Point::BeforeAssign, Point::AfterAssign, String::new())),
        _ => None,
    }
}

/// [`Defect::NoTicketFencing`]: ends every ticket whose shard was assigned to another replica, at once.
fn tickets_elsewhere(state: &State) -> Vec<Command> {
    let elsewhere = state.ticketed().filter_map(|credential| {
        let ticket = credential.ticket()?;
        let owner = state.shards.get(&credential.shard)?;
        ((ticket.owner, ticket.session) != (owner.replica, owner.session)).then(|| {
            Command::ExpireTicket(ExpireTicket {
                credential: credential.id.clone(),
                ticket: ticket.id,
            })
        })
    });
    elsewhere.collect()
}
