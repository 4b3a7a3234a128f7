//! The audit trail: one record for each mint, each change, and each group of denied calls. A record
//! contains the caller, the time, the action and the outcome, but never a secret.
//!
//! The records of each [part](Trail) form a hash chain: each contains the digest of the previous
//! one. With the digest of one record, an auditor can detect later changes of all records before
//! it. The digest covers the record's [fields](AuditRecord::fields) as text, so other programs can
//! verify an exported trail; see [`digest`].

use std::collections::BTreeMap;
use std::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::cluster_ca::sha256;
use crate::connector::UserId;
use crate::credential::Reason;
use crate::encoding;
use crate::id::{
    CredentialId, CredentialKey, Generation, Name, Position, ProviderId, ReplicaId, TicketId,
    Workspace,
};
use crate::involved::Involved;
use crate::revocation::{End, Target};
use crate::time::CalendarMs;

/// Maximum length in bytes of a text in an [`Origin`] or a denied call.
pub const TEXT_MAX: usize = 256;

/// Maximum number of groups of denied calls in one command.
pub const REFUSED_MAX: usize = 32;

/// Maximum number of groups of reads in one command.
pub const READS_MAX: usize = 256;

/// The `command` of the record that reports a copied sandbox token.
pub(crate) const TWO_HOLDERS: &str = "two-holders-of-a-sandbox-token";

/// Prefix of the hashed data.
const PREFIX: &[u8] = b"evermint/audit/1";

/// The caller of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Origin {
    /// Authentication method and identity: `admin-token:admin`, `sandbox:ID`.
    pub who: String,
    /// The network address of the caller.
    pub from: String,
    /// The replica that received the call.
    pub replica: ReplicaId,
    /// The email address or user name in an operator's OpenID token. It can change, so only `who`
    /// identifies the caller.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// For a person, the [`changed_at`](crate::person::Person::changed_at) of the record by which the
    /// call was authorized. Audit records leave it out.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub login: Position,
}

/// A SHA-256 digest.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{}", hex::encode(_0))]
pub struct AuditDigest(pub [u8; 32]);

impl fmt::Debug for AuditDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AuditDigest({self})")
    }
}

/// The end of a chain: the number and digest of its last record; 0 without records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The number of the record.
    pub number: u64,
    /// The digest of the record.
    pub digest: AuditDigest,
}

/// The numbers of the last records in a saved state, from which a restored cluster continues the
/// two chains. They are written as text into the `object` of the restore's own record, because
/// clusters of any feature level can store that field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
#[display("security={security} routine={routine}")]
pub struct RestorePoint {
    /// The last security record.
    pub security: u64,
    /// The last routine record; 0 if there was none.
    pub routine: u64,
}

impl RestorePoint {
    /// The command in the first record of a restored cluster.
    pub const COMMAND: &str = "restart-cluster";

    /// Reads the exported fields of a record. `None` for other events, and for restores by releases
    /// before 0.1.7.
    pub fn from_fields(fields: &BTreeMap<String, String>) -> Option<Self> {
        if fields.get("command")? != Self::COMMAND {
            return None;
        }
        let (_, numbers) = fields.get("object")?.split_once(" security=")?;
        let (security, routine) = numbers.split_once(" routine=")?;
        Some(Self {
            security: security.parse().ok()?,
            routine: routine.parse().ok()?,
        })
    }
}

/// The two parts of the audit trail. Each is a chain, and has its own maximum number of records:
/// routine records never displace security events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trail {
    /// Changes, reads of secrets, issued sandbox tokens, refused calls and warnings.
    #[default]
    Security,
    /// Mints, revocations, renewed sandbox tokens and reads of OAuth clients.
    Routine,
}

/// A record of the audit trail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// Sequence number in the cluster, from 1. It jumps ahead at a restore.
    pub number: u64,
    /// The position of the command that caused the record.
    pub position: Position,
    /// The date of the command.
    pub at: CalendarMs,
    /// The caller; `None` for actions of the cluster itself.
    pub by: Option<Origin>,
    /// The recorded event.
    pub event: AuditEvent,
    /// The digest of the previous record of the same part.
    pub previous: AuditDigest,
    /// The part of the trail.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub trail: Trail,
    /// The providers and the user that the event concerns. Set for events that give access to
    /// tokens, and for those by which a provider gets or loses its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub involved: Option<Box<Involved>>,
}

/// Recorded events. The names of the variants are part of the stored format, and the digest covers
/// them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, strum::EnumDiscriminants)]
#[strum_discriminants(name(EventKind), derive(strum::EnumString, strum::Display))]
#[strum_discriminants(strum(serialize_all = "lowercase"))]
pub enum AuditEvent {
    /// A mint has ended.
    Mint {
        /// The credential that the mint was for.
        credential: CredentialId,
        /// Identifies the mint.
        ticket: TicketId,
        /// The replica that ran the mint.
        replica: ReplicaId,
        /// The reason of the mint.
        reason: Reason,
        /// The date on which the ticket was granted.
        granted_at: CalendarMs,
        /// The outcome.
        end: MintEnd,
        /// The number of earlier mints of this credential that failed in the same way and have no
        /// record.
        #[serde(default, skip_serializing_if = "encoding::is_default")]
        unrecorded: u32,
    },
    /// A command of an operator, or of the cluster about itself, took effect.
    Change {
        /// The name of the command.
        command: String,
        /// The changed object.
        object: String,
    },
    /// A revocation has ended, and its material was deleted.
    Revocation {
        /// The credential whose grant or token was to be revoked.
        credential: CredentialId,
        /// The revoked target.
        target: Target,
        /// The replica that made the last attempt; `None` without an attempt.
        replica: Option<ReplicaId>,
        /// The number of attempts.
        tries: u32,
        /// The outcome.
        end: End,
    },
    /// Calls were denied: one record for each caller, method and reason.
    Refused(RefusedCalls<CalendarMs>),
}

/// A group of denied calls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedCalls<Time> {
    /// `/package.Service/Method`.
    pub method: String,
    /// The stable reason code.
    pub reason: String,
    /// The number of calls.
    pub count: u64,
    /// The time of the first call: cluster time in a command, and a date in the audit trail.
    pub since: Time,
}

/// A group of reads of one token by one OAuth client. It contains names, because the provider may
/// be deleted before the record is written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{workspace}/{provider} {key} reads={count}{}", user.as_ref().map(|user| format!(" user={user}")).unwrap_or_default())]
pub struct ClientReads {
    /// The workspace of the provider.
    pub workspace: Workspace,
    /// The provider's name.
    pub provider: Name,
    /// The credential's key.
    pub key: CredentialKey,
    /// The number of reads.
    pub count: u64,
    /// The user, if the provider is a connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<UserId>,
    /// The id of the provider or the connector. Set from feature level 7 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provider_id: Option<ProviderId>,
}

/// The outcome of a mint. The digest covers the names of the variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum MintEnd {
    /// A value was committed.
    Committed(Generation),
    /// The mint failed with this cause.
    Failed(String),
    /// The outcome is unknown: the ticket expired, or the response was lost.
    InDoubt,
    /// No request was sent.
    Abandoned,
    /// The refresh was reconfigured before the result arrived.
    Voided,
}

impl AuditEvent {
    /// Whether it is an *alarm*: a security event that a caller without any role can cause again
    /// and again.
    pub(crate) fn is_alarm(&self) -> bool {
        matches!(self, Self::Refused(_))
            || matches!(self, Self::Change { command, .. } if command == TWO_HOLDERS)
    }
}

impl AuditRecord {
    /// All fields of the record as text, as they are exported and hashed. Changing a name or a
    /// format here changes the digests.
    pub fn fields(&self) -> BTreeMap<&'static str, String> {
        let mut fields = BTreeMap::from([
            ("number", self.number.to_string()),
            ("position", self.position.to_string()),
            ("at_ms", self.at.0.to_string()),
            ("event", EventKind::from(&self.event).to_string()),
        ]);
        if self.trail == Trail::Routine {
            fields.insert("trail", "routine".to_owned());
        }
        if let Some(involved) = &self.involved {
            involved.add_fields(&mut fields);
        }
        if let Some(by) = &self.by {
            fields.insert("who", by.who.clone());
            fields.insert("from", by.from.clone());
            fields.insert("via", by.replica.to_string());
            if !by.name.is_empty() {
                fields.insert("name", by.name.clone());
            }
        }

        match &self.event {
            AuditEvent::Mint {
                credential,
                ticket,
                replica,
                reason,
                granted_at,
                end,
                unrecorded,
            } => {
                if *unrecorded > 0 {
                    fields.insert("unrecorded", unrecorded.to_string());
                }
                fields.insert("provider_id", credential.provider.to_string());
                fields.insert("credential_key", credential.key.to_string());
                fields.insert("ticket", ticket.to_string());
                fields.insert("replica", replica.to_string());
                fields.insert("reason", reason.as_str().to_owned());
                fields.insert("granted_at_ms", granted_at.0.to_string());
                fields.insert("end", <&str>::from(end).to_owned());
                if let MintEnd::Committed(generation) = end {
                    fields.insert("generation", generation.to_string());
                }
                if let MintEnd::Failed(cause) = end {
                    fields.insert("cause", cause.clone());
                }
            }
            AuditEvent::Change { command, object } => {
                fields.insert("command", command.clone());
                fields.insert("object", object.clone());
            }
            AuditEvent::Revocation {
                credential,
                target,
                replica,
                tries,
                end,
            } => {
                fields.insert("provider_id", credential.provider.to_string());
                fields.insert("credential_key", credential.key.to_string());
                let target = match target {
                    Target::Grant => "grant",
                    Target::Value(generation) => {
                        fields.insert("generation", generation.to_string());
                        "value"
                    }
                };
                fields.insert("target", target.to_owned());
                if let Some(replica) = replica {
                    fields.insert("replica", replica.to_string());
                }
                fields.insert("tries", tries.to_string());
                fields.insert("end", end.as_str().to_owned());
                if !end.cause().is_empty() {
                    fields.insert("cause", end.cause().to_owned());
                }
            }
            AuditEvent::Refused(refused) => {
                fields.insert("method", refused.method.clone());
                fields.insert("reason", refused.reason.clone());
                fields.insert("count", refused.count.to_string());
                fields.insert("since_ms", refused.since.0.to_string());
            }
        }
        fields
    }

    /// The number and digest of this record.
    pub fn link(&self) -> Link {
        Link {
            number: self.number,
            digest: digest(&self.previous, &self.fields()),
        }
    }
}

/// The digest of a record: SHA-256 of `evermint/audit/1`, the previous record's digest (32 bytes),
/// and all fields sorted by name. Each field consists of name and value, both preceded by their
/// length in bytes (8 bytes, big-endian).
pub fn digest<N: AsRef<str>, V: AsRef<str>>(
    previous: &AuditDigest,
    fields: &BTreeMap<N, V>,
) -> AuditDigest {
    let mut bytes = Vec::with_capacity(512);
    bytes.extend_from_slice(PREFIX);
    bytes.extend_from_slice(&previous.0);
    for (name, value) in fields {
        for text in [name.as_ref(), value.as_ref()] {
            bytes.extend_from_slice(&(text.len() as u64).to_be_bytes());
            bytes.extend_from_slice(text.as_bytes());
        }
    }
    AuditDigest(sha256(&bytes))
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::digest::SHA256;

    use super::*;

    fn record() -> AuditRecord {
        AuditRecord {
            number: 7,
            position: Position(40),
            at: CalendarMs(1_000),
            by: Some(Origin {
                who: "admin-token:admin".to_owned(),
                name: String::new(),
                from: "127.0.0.1".to_owned(),
                replica: ReplicaId(2),
                login: Default::default(),
            }),
            event: AuditEvent::Change {
                command: "create-provider".to_owned(),
                object: "default/p".to_owned(),
            },
            previous: AuditDigest([1; 32]),
            trail: Trail::Security,
            involved: None,
        }
    }

    #[test]
    fn every_part_of_a_record_counts() {
        let change = |f: &dyn Fn(&mut AuditRecord)| {
            let mut changed = record();
            f(&mut changed);
            changed.link().digest
        };
        let mut digests = vec![
            record().link().digest,
            change(&|r| r.number = 8),
            change(&|r| r.position = Position(41)),
            change(&|r| r.at = CalendarMs(1_001)),
            change(&|r| r.by = None),
            change(&|r| r.by.as_mut().unwrap().who = "x".to_owned()),
            change(&|r| r.by.as_mut().unwrap().from = "x".to_owned()),
            change(&|r| r.by.as_mut().unwrap().name = "x".to_owned()),
            change(&|r| r.by.as_mut().unwrap().replica = ReplicaId(3)),
            change(&|r| r.previous = AuditDigest([2; 32])),
            change(&|r| r.trail = Trail::Routine),
            change(&|r| {
                r.event = AuditEvent::Change {
                    command: "create-provider".to_owned(),
                    object: "default/q".to_owned(),
                }
            }),
        ];
        digests.sort_by_key(|digest| digest.0);
        digests.dedup();
        assert_eq!(digests.len(), 12);
    }

    #[test]
    fn the_digest_is_what_the_docs_say() {
        let mut bytes = b"evermint/audit/1".to_vec();
        bytes.extend_from_slice(&[1; 32]);
        for text in [
            "at_ms",
            "1000",
            "command",
            "create-provider",
            "event",
            "change",
            "from",
            "127.0.0.1",
            "number",
            "7",
            "object",
            "default/p",
            "position",
            "40",
            "via",
            "2",
            "who",
            "admin-token:admin",
        ] {
            bytes.extend_from_slice(&(text.len() as u64).to_be_bytes());
            bytes.extend_from_slice(text.as_bytes());
        }
        let expected = aws_lc_rs::digest::digest(&SHA256, &bytes);
        assert_eq!(record().link().digest.0, expected.as_ref());
    }
}
