//! The commands that manage [people](crate::person).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::audit::AuditDigest;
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

/// Ends a person's access. Whatever they have created stays.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovePerson {
    /// The person to remove.
    pub name: Name,
}
