//! Applies the commands for [webhooks](crate::webhook), and stores their events.
//!
//! The command that changes a credential also stores the resulting events, so none is lost. The
//! leader delivers them, and reports the results with [`SettleDeliveries`], which removes the
//! delivered events and schedules retries.

use std::sync::Arc;
use std::time::Duration;

use super::provider::check_count;
use super::{Tx, changed, cloned};
use crate::command::{
    AnnounceEnds, CreateWebhook, DeleteWebhook, Done, FailedDelivery, Kind, Outcome, Refusal,
    SettleDeliveries, UpdateWebhook,
};
use crate::connector::NO_KEY;
use crate::credential::Credential;
use crate::custody::Custody;
use crate::id::{ProviderId, WebhookId, Workspace};
use crate::provider::Sandbox;
use crate::record::Key;
use crate::refused_key;
use crate::time::UnixMs;
use crate::version::Feature;
use crate::webhook::{
    Deliveries, EVENT_CLOCK_OFFSET, Event, EventType, GIVE_UP, WAITING_MAX, WEBHOOKS_MAX, Webhook,
    fixed_expiry,
};

/// The longest wait of an event for its next attempt.
const BACKOFF_MAX: Duration = Duration::from_secs(3_600);

/// The longest pause of all deliveries to a failing receiver, unless its `Retry-After` asks for
/// more.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Exponential backoff: `first`, doubled for each further failure up to `most`. Up to a quarter is
/// taken off as jitter, which is derived from `seed` because `apply` has no randomness.
fn backoff(first: Duration, most: Duration, failures: u32, seed: u64) -> Duration {
    let wait = most.min(first * (1 << failures.saturating_sub(1).min(16)));
    let jitter = xxhash_rust::xxh3::xxh3_64(&seed.to_le_bytes()) % 250;
    wait - wait * u32::try_from(jitter).unwrap_or(0) / 1_000
}

impl Tx<'_> {
    pub(super) fn create_webhook(&mut self, command: &CreateWebhook) -> Outcome {
        let (id, workspace, name) = (command.id, &command.workspace, &command.name);
        let webhooks = &self.state.webhooks;
        if webhooks.named(workspace, name).is_some() || webhooks.all.contains_key(&id) {
            return Err(Refusal::AlreadyExists(Kind::Webhook));
        }
        let others = webhooks.in_workspace(workspace).count();
        check_count("webhooks", others + 1, WEBHOOKS_MAX)?;
        let mut custody = Custody::default();
        custody.add(self.holder()?, None);

        self.audit_change("create-webhook", format_args!("{workspace}/{name}"));
        self.put_webhook(Webhook {
            id,
            workspace: workspace.clone(),
            name: name.clone(),
            url: command.url.clone(),
            types: command.types.clone(),
            key: command.key.clone(),
            former_key: None,
            created_at: self.date(),
            announced_at: UnixMs(0),
            deliveries: Deliveries::default(),
            custody,
            set: String::new(),
        });

        // Tell the new webhook about the credentials that are already close to their expiry.
        self.announce_ends(&AnnounceEnds { id })
    }

    pub(super) fn update_webhook(&mut self, command: &UpdateWebhook) -> Outcome {
        let mut webhook = self.webhook(command.id)?;
        // Those who chose the old URL get no more events, and without the old key cannot forge any.
        if command.url.is_some() && command.key.is_some() && command.grace_ms == 0 {
            webhook.custody.holders.clear();
        }
        if command.url.is_some() || command.key.is_some() {
            webhook.custody.add(self.holder()?, None);
        }

        webhook.url = command.url.clone().unwrap_or(webhook.url);
        webhook.types = command.types.clone().unwrap_or(webhook.types);
        if let Some(key) = &command.key {
            let former = std::mem::replace(&mut webhook.key, key.clone());
            let until = self.stamp.at + Duration::from_millis(command.grace_ms);
            webhook.former_key = (command.grace_ms > 0).then_some((former, until));
            self.require_log_purge();
        }

        // The change may have repaired the receiver, so all waiting events are retried immediately.
        let deliveries = &mut webhook.deliveries;
        (deliveries.is_gone, deliveries.paused_until) = (false, UnixMs(0));
        let waiting = self.state.webhooks.waiting(webhook.id);
        let later = waiting.filter(|(_, event)| event.due_at > self.stamp.at);
        for (number, mut event) in Vec::from_iter(later.map(|(n, e)| (n, Event::clone(e)))) {
            event.due_at = self.stamp.at;
            self.put_event(webhook.id, number, event);
        }

        let (workspace, name) = (&webhook.workspace, &webhook.name);
        self.audit_change("update-webhook", format_args!("{workspace}/{name}"));
        self.put_webhook(webhook);
        changed(true)
    }

    pub(super) fn delete_webhook(&mut self, command: &DeleteWebhook) -> Outcome {
        let Ok(mut webhook) = self.webhook(command.id) else {
            return changed(false);
        };

        while self.drop_oldest_event(&mut webhook) {}
        self.touched.insert(Key::Webhook(webhook.id));
        self.state.webhooks.all.remove(&webhook.id);
        self.require_log_purge();

        let (workspace, name) = (&webhook.workspace, &webhook.name);
        self.audit_change("delete-webhook", format_args!("{workspace}/{name}"));
        changed(true)
    }

    pub(super) fn settle_deliveries(&mut self, command: &SettleDeliveries) -> Outcome {
        let mut webhook = self.webhook(command.id)?;
        for number in &command.delivered {
            if self.remove_event(&mut webhook, *number) {
                let deliveries = &mut webhook.deliveries;
                (deliveries.delivered_at, deliveries.failures) = (Some(self.date()), 0);
                deliveries.cause.clear();
            }
        }

        if let Some(failed) = &command.failed {
            self.fail_delivery(&mut webhook, failed);
        }
        self.put_webhook(webhook);
        Ok(Done::Ok)
    }

    /// Backs off the failed event and its webhook, and drops the events that are too old. Ignores a
    /// repeated report.
    fn fail_delivery(&mut self, webhook: &mut Webhook, failed: &FailedDelivery) {
        let event = self.state.webhooks.events.get(&(webhook.id, failed.event));
        let Some(event) = event.filter(|event| event.failures == failed.failures) else {
            return;
        };

        let (mut event, now, seed) = (Event::clone(event), self.stamp.at, self.stamp.position.0);
        event.failures += 1;
        event.due_at = now + backoff(Duration::from_secs(5), BACKOFF_MAX, event.failures, seed);
        self.put_event(webhook.id, failed.event, event);

        let deliveries = &mut webhook.deliveries;
        deliveries.failures = deliveries.failures.saturating_add(1);
        deliveries.cause.clone_from(&failed.cause);
        let pause = backoff(Duration::from_secs(1), PAUSE_MAX, deliveries.failures, seed);
        let retry_after = Duration::from_millis(failed.retry_after_ms).min(BACKOFF_MAX);

        // If the receiver refused only this event, the others need not wait, unless it asked for a
        // pause.
        deliveries.paused_until = now
            + if failed.is_of_event {
                retry_after
            } else {
                pause.max(retry_after)
            };

        deliveries.is_gone = failed.is_gone;
        let name = format!("{}/{}", webhook.workspace, webhook.name);
        if failed.is_gone {
            self.audit_change("disable-webhook", &name);
        }

        // Time from a jump of the clock does not count, because a dropped event cannot be restored.
        let waiting = self.state.webhooks.waiting(webhook.id);
        let changes = &self.state.meta.clock_changes;
        let too_old = waiting
            .take_while(|(_, event)| event.at + GIVE_UP + changes.jumped_since(event.at) <= now)
            .count();
        for _ in 0..too_old {
            self.drop_oldest_event(webhook);
        }
        if too_old > 0 {
            self.audit_routine_change("drop-events", format_args!("{too_old} for {name}"));
        }
    }

    /// Stores an event for each credential whose expiry has come near since the webhook's last
    /// announcement.
    pub(super) fn announce_ends(&mut self, command: &AnnounceEnds) -> Outcome {
        let (mut webhook, now) = (self.webhook(command.id)?, self.stamp.at);
        if webhook.wants(EventType::EndsSoon) {
            let mut ending: Vec<_> = webhook.unannounced_ends(self.state, now).cloned().collect();
            ending.sort_by(|a, b| a.id.cmp(&b.id));
            for credential in &ending {
                self.add_event(&mut webhook, EventType::EndsSoon, credential);
            }
            webhook.announced_at = now;
        }
        self.put_webhook(webhook);
        Ok(Done::Ok)
    }

    /// Stores the events that a change of a credential causes; `None` means that it does not exist
    /// `before` or `after`. Its provider has to be in the state.
    pub(super) fn store_webhook_events(
        &mut self,
        before: Option<&Credential>,
        after: Option<&Credential>,
    ) {
        let Some(credential) = after.or(before).filter(|c| !c.is_derived()) else {
            return;
        };

        let has_details = self.state.has(Feature::ConnectionDetails);
        for known in self.webhooks_in(&credential.workspace) {
            for kind in EventType::ALL {
                if known.wants(kind)
                    && kind.happens(before, after, known.announced_at, has_details)
                    // Load it again, because an earlier event may have changed its counters.
                    && let Ok(mut webhook) = self.webhook(known.id)
                {
                    self.add_event(&mut webhook, kind, credential);
                    self.put_webhook(webhook);
                }
            }
        }
    }

    /// Queues an event for a webhook, and drops the oldest one if the queue is full. The caller
    /// stores the webhook.
    fn add_event(&mut self, webhook: &mut Webhook, kind: EventType, credential: &Credential) {
        let Some(provider) = self.state.providers.get(&credential.id.provider) else {
            return;
        };
        let cause = match (kind, &credential.refresh, credential.key_refusal()) {
            (EventType::NeedsReauthorization | EventType::Failing, Some(refresh), _) => {
                refresh.health().cause.clone()
            }
            (EventType::Refused, _, Some(refusal)) => format!(
                "{}; {}",
                refusal.cause(credential),
                refused_key::remedy(provider, credential)
            ),
            _ => String::new(),
        };
        let event = Event {
            kind,
            at: self.stamp.at,
            position: self.stamp.position,
            provider: provider.name.clone(),
            is_connector: !provider.is_plain(),
            user: provider.user().cloned(),
            credential: credential.id.key.clone(),
            cause,
            ends_at: fixed_expiry(credential, EVENT_CLOCK_OFFSET),
            failures: 0,
            due_at: self.stamp.at,
        };
        self.queue_event(webhook, event);
    }

    /// Tells the app if `provider`, which has just been attached to `sandbox`, needs an API key that
    /// the sandbox's user has not stored.
    pub(super) fn announce_missing_key(&mut self, sandbox: &Sandbox, provider: ProviderId) {
        let Some(connector) = self.state.providers.get(&provider) else {
            return;
        };
        let Some((key, user)) = connector.user_key().zip(sandbox.user.as_ref()) else {
            return;
        };
        if self.state.connection(provider, user).is_some() {
            return;
        }

        let event = Event {
            kind: EventType::NeedsReauthorization,
            at: self.stamp.at,
            position: self.stamp.position,
            provider: connector.name.clone(),
            is_connector: true,
            user: Some(user.clone()),
            credential: key.clone(),
            cause: NO_KEY.to_owned(),
            ends_at: None,
            failures: 0,
            due_at: self.stamp.at,
        };
        for known in self.webhooks_in(&sandbox.workspace) {
            // The tasks of one user must not fill the queue.
            let is_waiting = self.state.webhooks.waiting(known.id).any(|(_, other)| {
                (other.kind, &other.provider, &other.user)
                    == (event.kind, &event.provider, &event.user)
            });
            if known.wants(event.kind)
                && !is_waiting
                && let Ok(mut webhook) = self.webhook(known.id)
            {
                self.queue_event(&mut webhook, event.clone());
                self.put_webhook(webhook);
            }
        }
    }

    fn queue_event(&mut self, webhook: &mut Webhook, event: Event) {
        if webhook.deliveries.waiting >= WAITING_MAX {
            self.drop_oldest_event(webhook);
        }
        self.put_event(webhook.id, webhook.deliveries.next, event);
        webhook.deliveries.next += 1;
        webhook.deliveries.waiting += 1;
    }

    /// Gives up the oldest waiting event. Returns whether there was one.
    fn drop_oldest_event(&mut self, webhook: &mut Webhook) -> bool {
        let oldest = self.state.webhooks.waiting(webhook.id).next();
        let oldest = oldest.map(|(number, _)| number);
        webhook.deliveries.dropped += u64::from(oldest.is_some());
        oldest.is_some_and(|number| self.remove_event(webhook, number))
    }

    fn remove_event(&mut self, webhook: &mut Webhook, number: u64) -> bool {
        let removed = self.state.webhooks.events.remove(&(webhook.id, number));
        if removed.is_some() {
            self.touched.insert(Key::WebhookEvent(webhook.id, number));
            webhook.deliveries.waiting -= 1;
        }
        removed.is_some()
    }

    fn put_event(&mut self, id: WebhookId, number: u64, event: Event) {
        self.touched.insert(Key::WebhookEvent(id, number));
        let events = &mut self.state.webhooks.events;
        events.insert((id, number), Arc::new(event));
    }

    fn webhooks_in(&self, workspace: &Workspace) -> Vec<Arc<Webhook>> {
        let webhooks = self.state.webhooks.in_workspace(workspace);
        webhooks.cloned().collect()
    }

    pub(super) fn webhook(&self, id: WebhookId) -> Result<Webhook, Refusal> {
        cloned(self.state.webhooks.all.get(&id), Kind::Webhook)
    }

    pub(super) fn put_webhook(&mut self, webhook: Webhook) {
        self.touched.insert(Key::Webhook(webhook.id));
        let all = &mut self.state.webhooks.all;
        all.insert(webhook.id, Arc::new(webhook));
    }
}
