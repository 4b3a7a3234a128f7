//! Which people hold the secrets of a person, client, sandbox or webhook, and whether the object is
//! suspended.
//!
//! A *holder* is a [person](crate::person) who has received an object's secret, or has chosen how
//! it authenticates or where it sends events. A suspended object keeps its configuration and its
//! secrets, but none of them works.

use serde::{Deserialize, Serialize};

use crate::audit::AuditDigest;
use crate::encoding::is_default;
use crate::id::{ClientId, Name, SandboxId, WebhookId};
use crate::provider::Sandbox;
use crate::state::State;

/// The holders and the suspension of one object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Custody {
    /// A person has one entry for each secret of a client that they have received.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<Holder>,
    /// Set by a restore: the old cluster may have ended the access after its state was saved.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_restored: bool,
}

/// A person who can use an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The person, who may have been removed since.
    pub person: Name,
    /// The digest of the client secret that they have. `None` for any other kind of login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<AuditDigest>,
    /// Whether the object is suspended because this person has lost the right to use it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_suspended: bool,
}

/// An object that has a [`Custody`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Held {
    Person(Name),
    Client(ClientId),
    Sandbox(SandboxId),
    Webhook(WebhookId),
}

/// Why an object is suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Suspension {
    /// The cluster was restored or recovered.
    #[display("the cluster was restored")]
    Restored,
    /// One of its holders was removed, or lost a role.
    #[display("a person who has its secret has lost access")]
    HolderLeft,
}

impl Custody {
    /// Why the object is suspended, if it is.
    pub fn suspension(&self) -> Option<Suspension> {
        if self.holders.iter().any(|holder| holder.is_suspended) {
            Some(Suspension::HolderLeft)
        } else {
            self.is_restored.then_some(Suspension::Restored)
        }
    }

    /// Records that `person`, if the caller is one, has received a secret.
    pub(crate) fn add(&mut self, person: Option<Name>, secret: Option<AuditDigest>) {
        let Some(person) = person else { return };
        let is_known = |holder: &Holder| holder.person == person && holder.secret == secret;
        if !self.holders.iter().any(is_known) {
            self.holders.push(Holder {
                person,
                secret,
                is_suspended: false,
            });
        }
    }
}

impl State {
    /// Why a sandbox is suspended, if it is. Whoever has a backend's secret can have the secrets of
    /// its sandboxes, so they are suspended with it.
    pub fn suspension_of(&self, sandbox: &Sandbox) -> Option<Suspension> {
        let backend = || self.clients.get(&sandbox.backend?)?.custody.suspension();
        sandbox.custody.suspension().or_else(backend)
    }
}
