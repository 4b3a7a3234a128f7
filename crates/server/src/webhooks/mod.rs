//! Delivers the events of webhooks while this replica leads, with one task for each receiver.

mod client;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{AnnounceEnds, Command, FailedDelivery, SettleDeliveries};
use evermint_core::id::WebhookId;
use evermint_core::port::{Proposer, StateView};
use evermint_core::state::State;
use evermint_core::time::{UnixMs, millis};
use evermint_core::webhook::{Event, EventType, Webhook};
use evermint_failpoint::{Defect, has_defect};
use evermint_gateway::{MemberRole, RaftStatus};
use evermint_seal::{Context, Keyring};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

pub(crate) use self::client::WebhookClient;
use self::client::{NotDelivered, WebhookMessage};

/// How often the leader looks for events.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The wait after a failed retry, which limits the load on a receiver that refuses everything.
const RETRY_GAP: Duration = Duration::from_millis(100);

/// How often the leader looks for credentials that expire soon.
const ENDS_INTERVAL: Duration = Duration::from_secs(60);

/// Deliveries are recorded in the log after this many events, or after [`ROUND_TIME`]. The next
/// leader repeats unrecorded ones.
const ROUND_EVENTS_MAX: usize = 100;

/// The time after which a round of deliveries is recorded in the log.
const ROUND_TIME: Duration = Duration::from_secs(1);

/// Delivers the stored events of all webhooks.
#[derive(Clone)]
pub(crate) struct Courier {
    pub(crate) proposer: Arc<dyn Proposer>,
    pub(crate) view: Arc<dyn StateView>,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) client: Arc<WebhookClient>,
}

impl Courier {
    /// Runs until it is dropped.
    pub(crate) async fn run(self, raft: watch::Receiver<RaftStatus>) {
        let courier = Arc::new(self);
        let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<_, AbortHandle>::new());
        loop {
            sleep(POLL_INTERVAL).await;
            let leads = raft.borrow().role == MemberRole::Leader;
            let webhooks = courier.view.state().webhooks.all.clone();

            let has_ended = |id: &WebhookId, task: &mut AbortHandle| {
                !leads || !webhooks.contains_key(id) || task.is_finished()
            };
            for (_, task) in running.extract_if(.., has_ended) {
                task.abort();
            }
            while tasks.try_join_next().is_some() {}

            for id in webhooks.keys().filter(|_| leads) {
                let serve = || tasks.spawn(Arc::clone(&courier).serve(*id));
                running.entry(*id).or_insert_with(serve);
            }
        }
    }

    /// Delivers the events of one webhook, until the task is aborted.
    async fn serve(self: Arc<Self>, id: WebhookId) {
        let mut next_expiry_check = Instant::now();
        loop {
            if next_expiry_check <= Instant::now() {
                next_expiry_check = Instant::now() + ENDS_INTERVAL;
                self.announce_ends(id).await;
            }

            match self.deliver(id).await {
                Some(round) => {
                    let has_failed_again = round.failed.as_ref().is_some_and(|f| f.failures > 0);
                    self.propose(Command::SettleDeliveries(round)).await;
                    if has_failed_again {
                        sleep(RETRY_GAP).await;
                    }
                }
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Proposes to store events for the credentials that expire soon, if there are any that the
    /// webhook has not been told of.
    async fn announce_ends(&self, id: WebhookId) {
        let (state, now) = (self.view.state(), self.view.now());
        let any = tokio::task::spawn_blocking(move || {
            state.webhooks.all.get(&id).is_some_and(|webhook| {
                webhook.wants(EventType::EndsSoon)
                    && webhook.unannounced_ends(&state, now).next().is_some()
            })
        });
        if any.await.unwrap_or(false) {
            self.propose(Command::AnnounceEnds(AnnounceEnds { id }))
                .await;
        }
    }

    /// Proposes a command and waits until this replica has applied it, so that the next round does
    /// not repeat its events.
    async fn propose(&self, command: Command) {
        match self.proposer.propose(command).await {
            Ok(answer) => drop(self.view.reached(answer.position, ROUND_TIME).await),
            Err(error) => {
                tracing::info!(%error, "events of a webhook may be delivered again");
                sleep(ROUND_TIME).await;
            }
        }
    }

    /// Sends the events that are due, until one fails. `None` if there are none.
    async fn deliver(&self, id: WebhookId) -> Option<SettleDeliveries> {
        let (state, now, began) = (self.view.state(), self.view.now(), Instant::now());
        let webhook = state.webhooks.all.get(&id)?;
        let due: Vec<_> = state.webhooks.due(id, now).take(ROUND_EVENTS_MAX).collect();

        let (mut delivered, mut failed) = (Vec::new(), None);
        for &(number, event) in &due {
            let message = WebhookMessage {
                id: format!("msg_{:032x}_{}_{number}", id.0, event.position.0),
                at: self.view.wall(),
                body: body(&state, webhook, event),
            };
            if let Err(failure) = self.post(webhook, message, now).await
                && !has_defect(Defect::RefusedEventDropped)
            {
                let (workspace, name, cause) = (&webhook.workspace, &webhook.name, failure.cause);
                tracing::warn!(%workspace, webhook = %name, cause, "an event was not delivered");
                failed = Some(FailedDelivery {
                    event: number,
                    failures: event.failures,
                    cause,
                    retry_after_ms: millis(failure.retry_after),
                    is_gone: failure.is_gone,
                    is_of_event: failure.is_of_event,
                });
                break;
            }

            delivered.push(number);
            if began.elapsed() >= ROUND_TIME {
                break;
            }
        }

        (!due.is_empty()).then_some(SettleDeliveries {
            id,
            delivered,
            failed,
        })
    }

    /// Posts a message that is signed with the webhook's key, and with its previous key during the
    /// grace period.
    async fn post(
        &self,
        webhook: &Webhook,
        message: WebhookMessage,
        now: UnixMs,
    ) -> Result<(), NotDelivered> {
        let former = webhook.former_key.iter().filter(|(_, until)| now < *until);
        let keys = std::iter::once(&webhook.key).chain(former.map(|(key, _)| key));
        let context = Context::Webhook { id: webhook.id };
        let keys: Result<Vec<_>, _> = keys.map(|key| self.keyring.open(&context, key)).collect();
        let keys = keys.map_err(|error| error.to_string())?;
        self.client.post(&webhook.url, message, &keys).await
    }
}

/// The JSON body of an event. All types of events have the same fields.
fn body(state: &State, webhook: &Webhook, event: &Event) -> String {
    let date = |at: UnixMs| {
        let at = jiff::Timestamp::from_millisecond(state.date(at).0.cast_signed());
        at.ok().map(|at| at.to_string())
    };
    let body = json!({
        "type": event.kind.as_str(),
        "timestamp": date(event.at),
        "data": {
            "workspace": webhook.workspace,
            "provider": (!event.is_connector).then_some(&event.provider),
            "connector": event.is_connector.then_some(&event.provider),
            "user": event.user,
            "credential": event.credential,
            "cause": Some(&event.cause).filter(|cause| !cause.is_empty()),
            "ends_at": event.ends_at.and_then(date),
        },
    });
    body.to_string()
}
