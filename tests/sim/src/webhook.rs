//! The app's webhook: whoever believes that it leads delivers events, and the receiver refuses
//! some.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::command::{Command, CreateWebhook, FailedDelivery, SettleDeliveries};
use evermint_core::connector::UserId;
use evermint_core::credential::Verdict;
use evermint_core::id::{RequestId, WebhookId, Workspace};
use evermint_core::state::State;
use evermint_core::webhook::EventType;

use crate::config::Slot;
use crate::mutant::Mutant;
use crate::network::Proposer;
use crate::operators::name;
use crate::shell::sealed;
use crate::users::{USERS, connection, user_id};
use crate::world::{EventKind, Global, World};

const ID: WebhookId = WebhookId(1);
const POLL_MS: u64 = 500;

/// The events that the app has accepted for each user, by their numbers.
pub(crate) type Received = BTreeMap<UserId, BTreeMap<u64, EventType>>;

pub(crate) fn create() -> Command {
    Command::CreateWebhook(CreateWebhook {
        id: ID,
        workspace: Workspace::default_workspace(),
        name: name("w", 0),
        url: "https://app.example/events".to_owned(),
        types: BTreeSet::new(),
        key: sealed("key".to_owned()),
    })
}

impl World {
    pub(crate) fn deliver_events(&mut self) {
        self.after(POLL_MS, EventKind::Global(Global::DeliverEvents));
        for slot in 0..self.replicas.len() {
            let replica = &self.replicas[slot];
            if replica.up && !replica.paused && replica.leading.is_some() {
                self.deliver_round(slot);
            }
        }
    }

    fn deliver_round(&mut self, slot: Slot) {
        let state = self.replicas[slot].state.clone();
        let mut round = SettleDeliveries {
            id: ID,
            delivered: Vec::new(),
            failed: None,
        };
        for (number, event) in state.webhooks.due(ID, self.cluster_time(slot)) {
            let is_refused = self.healed.is_none() && self.rng.chance(200);
            if is_refused && self.mutant != Some(Mutant::DropRefusedEvent) {
                self.coverage.note("events refused");
                round.failed = Some(FailedDelivery {
                    event: number,
                    failures: event.failures,
                    cause: "refused".to_owned(),
                    retry_after_ms: 0,
                    is_gone: false,
                    is_of_event: self.rng.chance(500),
                });
                break;
            }
            round.delivered.push(number);
            if let Some(user) = event.user.clone().filter(|_| !is_refused)
                && self
                    .received
                    .entry(user)
                    .or_default()
                    .insert(number, event.kind)
                    .is_some()
            {
                self.coverage.note("events delivered twice");
            }
        }
        if round.failed.is_some() || !round.delivered.is_empty() {
            let request = RequestId(self.rng.id());
            self.propose(
                slot,
                Proposer::Nobody,
                request,
                Command::SettleDeliveries(round),
            );
        }
    }

    /// At the end, the newest event for each user agrees with its state.
    pub(crate) fn check_events(&mut self, state: &State) {
        use EventType::{Connected, Deleted, Failing, NeedsReauthorization, Recovered};
        for user in 0..USERS {
            let events = self.received.get(&user_id(user));
            let newest = events
                .and_then(|events| events.values().next_back())
                .copied();
            let known = connection(state, user);
            let verdict = known.map(|known| known.verdict(state.meta.clock));
            // An import has no event: the app has made it.
            let is_imported =
                known.is_some_and(|known| self.users.imported.contains(&known.id.provider));
            let agrees = match (verdict, newest) {
                (None, newest) => matches!(newest, None | Some(Deleted)),
                (Some(Verdict::NeedsReauthorization), newest) => {
                    newest == Some(NeedsReauthorization)
                }
                (Some(_), None | Some(Deleted)) => is_imported,
                (Some(verdict), Some(Failing)) => verdict != Verdict::Fresh,
                (Some(_), Some(newest)) => matches!(newest, Connected | Recovered),
            };
            if !agrees {
                let what = format!("user {user} is {verdict:?} after the events {events:?}");
                self.broken("events", what);
            }
        }
    }
}
