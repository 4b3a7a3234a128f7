//! Webhooks, and the events that wait for their delivery.
//!
//! An event is stored by the command that causes it, and removed after its receiver has accepted
//! it. So it is delivered at least once, whichever replica leads.
//!
//! `apply` finds the events by comparing each credential before and after a command
//! (`EventType::happens`). The leader delivers them; that code is in the `server` crate.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::connector::UserId;
use crate::credential::{Credential, Refresh, Verdict};
use crate::custody::Custody;
use crate::id::{CredentialKey, Name, Position, WebhookId, Workspace};
use crate::material_expiry;
use crate::secret::Sealed;
use crate::time::{CalendarMs, UnixMs};

/// Maximum number of webhooks in a workspace.
pub const WEBHOOKS_MAX: usize = 8;

/// Maximum number of events that wait for one receiver. Beyond that, the oldest are dropped.
pub const WAITING_MAX: u64 = 200_000;

/// An event is dropped if a delivery fails when the event is at least this old.
pub const GIVE_UP: Duration = Duration::from_secs(3 * 86_400);

/// A credential counts as failing after a refusal, or once this many mints in a row have failed.
const FAILING_FROM_FAILURES: u32 = 3;

/// The webhooks of all workspaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Webhooks {
    /// The receivers.
    pub all: OrdMap<WebhookId, Arc<Webhook>>,
    /// The waiting events of each, by number.
    pub events: OrdMap<(WebhookId, u64), Arc<Event>>,
}

impl Webhooks {
    /// The webhooks of one workspace.
    pub fn in_workspace<'a>(
        &'a self,
        workspace: &'a Workspace,
    ) -> impl Iterator<Item = &'a Arc<Webhook>> {
        self.all.values().filter(move |w| w.workspace == *workspace)
    }

    /// A webhook by name.
    pub fn named(&self, workspace: &Workspace, name: &Name) -> Option<&Arc<Webhook>> {
        let mut all = self.all.values();
        all.find(|w| w.name == *name && w.workspace == *workspace)
    }

    /// The events to send at `now`: first attempts before retries, and the oldest first within each
    /// group.
    pub fn due(&self, id: WebhookId, now: UnixMs) -> impl Iterator<Item = (u64, &Arc<Event>)> {
        let is_open = self.all.get(&id).is_some_and(|webhook| {
            let deliveries = &webhook.deliveries;
            !deliveries.is_gone
                && deliveries.paused_until <= now
                && webhook.custody.suspension().is_none()
        });

        // One pass for the first attempts, and one for the retries. None while deliveries pause.
        let rounds = [false, true].into_iter().filter(move |_| is_open);
        rounds.flat_map(move |is_retry| {
            self.waiting(id)
                .filter(move |(_, e)| e.due_at <= now && (e.failures > 0) == is_retry)
        })
    }

    /// The events that wait for a receiver with their numbers, the oldest first.
    pub fn waiting(&self, id: WebhookId) -> impl Iterator<Item = (u64, &Arc<Event>)> {
        let events = self.events.range((id, 0)..=(id, u64::MAX));
        events.map(|((_, number), event)| (*number, event))
    }
}

/// A receiver of the events of one workspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    /// The unique id.
    pub id: WebhookId,
    /// The workspace whose events it gets.
    pub workspace: Workspace,
    /// Unique within the workspace.
    pub name: Name,
    /// Where events are posted.
    pub url: String,
    /// The events that it gets; all if empty.
    pub types: BTreeSet<EventType>,
    /// The key of its signatures.
    pub key: Sealed,
    /// The previous key, and the time until which it also signs.
    pub former_key: Option<(Sealed, UnixMs)>,
    /// When it was created.
    pub created_at: CalendarMs,
    /// When the credentials that are about to expire were last announced. The webhook has had an
    /// event for every credential for which [`expires_soon`] was true at that time.
    pub announced_at: UnixMs,
    /// The state of its deliveries.
    pub deliveries: Deliveries,
    /// Its holders, and whether it is suspended.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub custody: Custody,
    /// The set of files to which it belongs; empty if `evermint apply` did not create it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub set: String,
}

impl Webhook {
    /// Whether events of this type are stored for it.
    pub fn wants(&self, kind: EventType) -> bool {
        !self.deliveries.is_gone && (self.types.is_empty() || self.types.contains(&kind))
    }

    /// Whether a credential expires soon, and this webhook has not been told yet.
    pub fn awaits_end_of(&self, credential: &Credential, now: UnixMs) -> bool {
        credential.workspace == self.workspace
            && ends_soon(credential, now)
            && !ends_soon(credential, self.announced_at)
    }

    /// The credentials whose end it [awaits](Self::awaits_end_of).
    pub fn unannounced_ends<'a>(
        &'a self,
        state: &'a crate::state::State,
        now: UnixMs,
    ) -> impl Iterator<Item = &'a Arc<Credential>> {
        let newly_near =
            self.announced_at + material_expiry::URGENT..=now + material_expiry::URGENT;
        state
            .credentials_of_named_providers()
            .chain(state.connections_ending(newly_near))
            .filter(move |credential| self.awaits_end_of(credential, now))
    }
}

/// The state of the deliveries to one receiver.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deliveries {
    /// The number of the next event.
    pub next: u64,
    /// How many events wait.
    pub waiting: u64,
    /// How many events were given up.
    pub dropped: u64,
    /// The date of the newest delivery.
    pub delivered_at: Option<CalendarMs>,
    /// The failed attempts since then.
    pub failures: u32,
    /// Why the newest of them failed.
    pub cause: String,
    /// Nothing is sent before this time.
    pub paused_until: UnixMs,
    /// Whether the receiver has answered `410 Gone`.
    pub is_gone: bool,
}

/// What happened to a credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// What happened.
    pub kind: EventType,
    /// When, by the cluster clock.
    pub at: UnixMs,
    /// The command that caused it. Unlike the number of the event, it is not used again after a
    /// restore.
    pub position: Position,
    /// The provider or the connector.
    pub provider: Name,
    /// Whether that is a connector.
    pub is_connector: bool,
    /// The user, if the credential is a connection.
    pub user: Option<UserId>,
    /// The key of the credential.
    pub credential: CredentialKey,
    /// The cause in the credential's status, which has no secret.
    pub cause: String,
    /// When the credential or its material expires.
    pub ends_at: Option<UnixMs>,
    /// The failed attempts to deliver it.
    pub failures: u32,
    /// The earliest time of the next attempt.
    pub due_at: UnixMs,
}

/// The types of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EventType {
    /// A new grant or configuration has given its first token.
    Connected,
    /// The issuer does not accept the grant any more, or a task needs a key that its user has not
    /// stored.
    NeedsReauthorization,
    /// See [`expires_soon`].
    EndsSoon,
    /// Mints keep failing for another reason than the grant.
    Failing,
    /// The credential was deleted.
    Deleted,
    /// Cancels an earlier `NeedsReauthorization` or `Failing`, unless a `Connected` event does.
    Recovered,
    /// Cancels an earlier `EndsSoon`.
    Extended,
    /// An API refuses a [key](crate::refused_key).
    Refused,
    /// Cancels an earlier `Refused`: the key was replaced, or works again.
    RefusalEnded,
}

impl EventType {
    /// All event types.
    pub const ALL: [Self; 9] = [
        Self::Connected,
        Self::NeedsReauthorization,
        Self::EndsSoon,
        Self::Failing,
        Self::Deleted,
        Self::Recovered,
        Self::Extended,
        Self::Refused,
        Self::RefusalEnded,
    ];

    /// The name for receivers.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connected => "credential.connected",
            Self::NeedsReauthorization => "credential.needs_reauthorization",
            Self::EndsSoon => "credential.ends_soon",
            Self::Failing => "credential.failing",
            Self::Deleted => "credential.deleted",
            Self::Recovered => "credential.recovered",
            Self::Extended => "credential.extended",
            Self::Refused => "credential.refused",
            Self::RefusalEnded => "credential.refusal_ended",
        }
    }

    /// Whether the change of a credential from `before` to `after` causes an event of this type.
    /// `None` means that the credential does not exist.
    ///
    /// `announced_at` is the webhook's [`Webhook::announced_at`]. `has_recovery` tells whether the
    /// cluster's feature level has the events that cancel earlier ones.
    pub(crate) fn happens(
        self,
        before: Option<&Credential>,
        after: Option<&Credential>,
        announced_at: UnixMs,
        has_recovery: bool,
    ) -> bool {
        // Whether a condition holds after the change, and did not hold before it.
        let begins = |holds: &dyn Fn(&Credential) -> bool| {
            after.is_some_and(holds) && !before.is_some_and(holds)
        };

        // `Credential::trouble` reports a refresh that a restore has stopped as failing. Below the
        // feature level of `has_recovery`, the two arms further down apply instead, so that all
        // replicas store the same events. A restore is exempt, because other replicas do not apply
        // it through the log.
        let uses_trouble = has_recovery || begins(&is_restored);
        match self {
            Self::NeedsReauthorization | Self::Failing if uses_trouble => {
                begins(&|c| c.trouble() == Some(self))
            }
            Self::Recovered | Self::Extended if !has_recovery => false,
            Self::Recovered => {
                before.is_some_and(awaits_recovery)
                    && after.is_some_and(|after| after.refresh.is_some() && !awaits_recovery(after))
                    && !Self::Connected.happens(before, after, announced_at, has_recovery)
            }
            Self::Extended => {
                before.is_some_and(|before| ends_soon(before, announced_at))
                    && after.is_some_and(|after| {
                        !ends_soon(after, announced_at) && !needs_reauthorization(after)
                    })
            }
            Self::Connected if after.is_some_and(Credential::is_user_key) => {
                before.map(|c| c.generation) != after.map(|c| c.generation)
            }
            // An idle connection has no token, so only its logins count.
            Self::Connected if after.is_some_and(Credential::is_connection) => after
                .zip(before)
                .is_some_and(|(after, before)| after.has_logged_in_since(before)),
            // The first token of a configuration. Another epoch means that a new configuration has
            // replaced a working one and minted in the same command.
            Self::Connected => {
                let epoch = |c: Option<&Credential>| c?.refresh.as_ref().map(|r| r.epoch);
                begins(&is_connected)
                    || after.is_some_and(is_connected) && epoch(before) != epoch(after)
            }
            Self::NeedsReauthorization => begins(&needs_reauthorization),
            Self::EndsSoon => begins(&|credential| ends_soon(credential, announced_at)),
            Self::Failing => begins(&is_failing),
            Self::Refused => begins(&|credential| credential.key_refusal().is_some()),
            Self::RefusalEnded => {
                before.is_some_and(|before| before.key_refusal().is_some())
                    && after.is_some_and(|after| after.key_refusal().is_none())
            }
            Self::Deleted => before.is_some() && after.is_none(),
        }
    }
}

/// A text is not the name of an [`EventType`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("must be one of {}", EventType::ALL.map(EventType::as_str).join(", "))]
pub struct UnknownEventType;

impl std::str::FromStr for EventType {
    type Err = UnknownEventType;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let known = Self::ALL.into_iter().find(|kind| kind.as_str() == text);
        known.ok_or(UnknownEventType)
    }
}

impl Credential {
    /// The problem event that describes the credential now, if any. A credential that a restore has
    /// stopped counts as failing, because the operator has to act, and not the user.
    pub fn trouble(&self) -> Option<EventType> {
        if is_restored(self) || is_failing(self) {
            return Some(EventType::Failing);
        }
        needs_reauthorization(self).then_some(EventType::NeedsReauthorization)
    }

    /// Sets `awaits_recovery` if `previous`, the previous version of this credential, had a problem
    /// and no mint has succeeded since. A rotation or a new configuration clears the status, but is
    /// no proof of a recovery.
    pub(crate) fn inherit_trouble(&mut self, previous: &Self) {
        let Some((refresh, old)) = self.refresh.as_mut().zip(previous.refresh.as_ref()) else {
            return;
        };

        // A refresh that a restore had stopped counts as recovered as soon as it is resumed.
        let is_resumed = old.is_restored()
            && old.epoch == refresh.epoch
            && refresh.health().verdict == Verdict::Pending;
        refresh.awaits_recovery =
            awaits_recovery(previous) && refresh.health().verdict != Verdict::Fresh && !is_resumed;
    }
}

fn awaits_recovery(credential: &Credential) -> bool {
    credential.trouble().is_some() || credential.refresh.iter().any(|r| r.awaits_recovery)
}

fn is_restored(credential: &Credential) -> bool {
    credential.refresh.iter().any(Refresh::is_restored)
}

/// Whether the present configuration has given a token. Its epoch is the position at which it was
/// stored.
fn is_connected(credential: &Credential) -> bool {
    let minted = credential.refresh.as_ref().zip(credential.value.as_ref());
    minted.is_some_and(|(refresh, value)| value.position.0 >= refresh.epoch.0)
}

fn needs_reauthorization(credential: &Credential) -> bool {
    let refresh = credential.refresh.as_ref();
    refresh.is_some_and(|r| r.health().verdict == Verdict::NeedsReauthorization)
}

fn is_failing(credential: &Credential) -> bool {
    let refresh = credential.refresh.as_ref();
    refresh.is_some_and(|r| {
        let is_refused = r.health().is_final || r.backoff().is_some_and(|b| b.is_announced);
        is_refused || r.failures() >= FAILING_FROM_FAILURES
    }) && !needs_reauthorization(credential)
}

/// The cluster time of the first expiry that no mint extends: that of a static value, or of
/// material. The expiry of material is a date, so this needs to know how far the cluster clock is
/// `ahead`.
pub fn fixed_expiry(credential: &Credential, ahead: Duration) -> Option<UnixMs> {
    match &credential.refresh {
        Some(refresh) => {
            let first = material_expiry::deadlines(refresh).into_values().min()?;
            Some(first.to_cluster_time(ahead))
        }
        None => credential.value.as_ref()?.expires_at,
    }
}

/// Whether somebody has to replace a credential within a week, given how far the cluster clock is
/// `ahead`.
pub fn expires_soon(credential: &Credential, now: UnixMs, ahead: Duration) -> bool {
    !credential.is_derived()
        && !needs_reauthorization(credential)
        && fixed_expiry(credential, ahead).is_some_and(|end| end <= now + material_expiry::URGENT)
}

/// The offset of the cluster clock that stored events assume, whatever the recorded one is. While
/// the clock is ahead, they announce the expiry of material too early. All replicas must store the
/// same events for a log entry, so using the recorded offset needs a new feature level.
pub(crate) const EVENT_CLOCK_OFFSET: Duration = Duration::ZERO;

/// [`expires_soon`] with the clock offset that stored events assume.
fn ends_soon(credential: &Credential, now: UnixMs) -> bool {
    expires_soon(credential, now, EVENT_CLOCK_OFFSET)
}
