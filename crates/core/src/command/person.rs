//! The commands that manage [people](crate::person), and what they can access.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::audit::AuditDigest;
use crate::custody::Held;
use crate::id::Name;
use crate::time::CalendarMs;

/// Gives a person access.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddPerson {
    /// A name that no other person has.
    pub name: Name,
    /// See [`Person::roles`](crate::person::Person::roles).
    pub roles: BTreeSet<String>,
    /// The digest of the token.
    pub token: AuditDigest,
    /// When the token expires.
    pub expires_at: CalendarMs,
}

/// Changes those fields of a person that are set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdatePerson {
    /// The person to change.
    pub name: Name,
    /// Replaces all roles.
    pub roles: Option<BTreeSet<String>>,
    /// The digest of a new token. The previous token stops working.
    pub token: Option<AuditDigest>,
    /// The new expiry.
    pub expires_at: Option<CalendarMs>,
    /// Ends the suspension after a restore.
    pub resume: bool,
}

/// Ends a person's own access. [`ChangeCustody`] decides about the secrets that they hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovePerson {
    /// The person to remove.
    pub name: Name,
}

/// Changes the [custody](crate::custody) of objects, and skips those that no longer exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCustody {
    /// The objects.
    pub objects: Vec<Held>,
    /// What happens to each.
    pub change: CustodyChange,
}

/// An admin's decision about an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CustodyChange {
    /// Suspends it, because this holder has lost the right to use it.
    Suspend(Name),
    /// Forgets this holder, although their copy of the secret keeps working.
    HandOver(Name),
    /// Ends its suspension, and forgets the holders who have caused it.
    Resume,
}

/// Writes an audit record that an operator has downloaded a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordBackup {}
