//! Commands for [webhooks](crate::webhook).
#![allow(missing_docs, reason = "the names say it")]

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::id::{Name, WebhookId, Workspace};
use crate::secret::Sealed;
use crate::webhook::EventType;

/// Creates a webhook. Refused if the name is used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateWebhook {
    pub id: WebhookId,
    pub workspace: Workspace,
    pub name: Name,
    pub url: String,
    pub types: BTreeSet<EventType>,
    pub key: Sealed,
}

/// Changes the fields that are set, and retries the waiting events immediately.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateWebhook {
    pub id: WebhookId,
    pub url: Option<String>,
    pub types: Option<BTreeSet<EventType>>,
    pub key: Option<Sealed>,
    /// How long the replaced key keeps signing beside the new one.
    pub grace_ms: u64,
}

/// Deletes a webhook with its waiting events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteWebhook {
    pub id: WebhookId,
}

/// Records the results of the leader's attempts to deliver events. Applying it twice changes
/// nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleDeliveries {
    pub id: WebhookId,
    /// The numbers of the events that the receiver has accepted.
    pub delivered: Vec<u64>,
    /// The attempt that failed after those deliveries, if there was one.
    pub failed: Option<FailedDelivery>,
}

/// An attempt that the receiver has not accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedDelivery {
    /// The number of the event.
    pub event: u64,
    /// How often the event had failed before this attempt. A repeated report no longer matches the
    /// stored count, and is ignored.
    pub failures: u32,
    pub cause: String,
    /// The wait that the receiver has asked for.
    pub retry_after_ms: u64,
    /// Whether the receiver wants no more events.
    pub is_gone: bool,
    /// Whether the failure is specific to this event, so that the receiver may still accept others.
    /// Set from feature level 4 on.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub is_of_event: bool,
}

/// Stores an event for each credential that expires soon and has not been announced to this webhook
/// yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnounceEnds {
    pub id: WebhookId,
}
