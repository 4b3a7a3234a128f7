//! People: operators whose roles and personal tokens are kept in the cluster.
//!
//! A person is not a kind of client, because editors manage clients, and could then give themselves
//! any role.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::audit::AuditDigest;
use crate::client::ClientSecret;
use crate::custody::{Custody, Suspension};
use crate::encoding;
use crate::id::{Name, Position};
use crate::state::State;
use crate::time::CalendarMs;

/// How every personal token begins, also for secret scanners.
pub const TOKEN_PREFIX: &str = "evermint-person-";

/// What precedes a person's name in the audit trail.
pub const CALLER_PREFIX: &str = "person:";

/// The most people in a cluster. Each of their calls searches all of them for its token.
pub const PEOPLE_MAX: usize = 1_000;

/// A login that ends within this time is reported to its holder and to admins.
pub const ENDS_SOON: Duration = Duration::from_hours(7 * 24);

/// An operator with a personal token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Person {
    /// Unique in the cluster.
    pub name: Name,
    /// Each is `admin` or `ROLE@WORKSPACE`, as in the role rules of a replica's settings.
    pub roles: BTreeSet<String>,
    /// The digest of the token, made like that of a [`ClientSecret`].
    pub token: AuditDigest,
    /// When the token expires. Like those of other operators, it follows the wall clocks.
    pub expires_at: CalendarMs,
    /// The admin who added the person, as the audit trail names them.
    pub added_by: String,
    /// The admin who received the current token, and may have kept a copy.
    pub token_issued_by: String,
    /// Set by a restore of release 0.1.11. Feature level 13 moves it into `custody`.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub is_suspended: bool,
    /// Its holders, and whether it is suspended.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub custody: Custody,
    /// The position at which the token or the roles last changed. Recorded from feature level 13 on.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub changed_at: Position,
}

impl Person {
    /// Why the person is suspended, if they are.
    pub fn suspension(&self) -> Option<Suspension> {
        let restored = self.is_suspended.then_some(Suspension::Restored);
        self.custody.suspension().or(restored)
    }
}

/// The person whom the audit trail names `who`, if that is one.
pub fn named_by(who: &str) -> Option<Name> {
    Name::new(who.strip_prefix(CALLER_PREFIX)?).ok()
}

impl State {
    /// The person whose current token this is, even if it has expired or is suspended.
    pub fn person_with_token(&self, token: &[u8]) -> Option<&Arc<Person>> {
        // The time of a comparison can only tell something about a digest, and not about a token.
        let digest = ClientSecret::new(token).digest;
        self.people.values().find(|person| person.token == digest)
    }
}
