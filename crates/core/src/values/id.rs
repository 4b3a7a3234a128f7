//! Names and ids, validated when they are parsed.
//!
//! Each kind has its own type, so that they cannot be mixed up. Three macros define them: `name!`
//! for validated text, `uuid_id!` for 128-bit ids, and `counter!` for sequence numbers.

use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, LazyLock};

use derive_more::Display;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::intern::Interner;

/// Lets equal names share one allocation when they are deserialized.
static NAMES: LazyLock<Interner<String>> = LazyLock::new(Interner::new);

/// Why a name is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The name is empty.
    #[error("must not be empty")]
    Empty,
    /// The name is too long.
    #[error("is {got} bytes long; at most {max} are allowed")]
    TooLong {
        /// Length in bytes.
        got: usize,
        /// Maximum length in bytes.
        max: usize,
    },
    /// The name contains a character that is not allowed.
    #[error("contains {found:?}; allowed are {allowed}")]
    Character {
        /// The first such character.
        found: char,
        /// A description of the allowed characters.
        allowed: &'static str,
    },
    /// An environment variable that changes how programs run.
    #[error("is an environment variable that changes how programs run; choose another name")]
    Forbidden,
}

// Defines a validated name. `first` and `rest` check its characters, and `except` rejects whole
// names. `stored` is a more lenient parser for deserialization; the default is `new`.
macro_rules! name {
    (@stored) => { Self::new };
    (@stored $parse:path) => { $parse };
    ($(#[$doc:meta])* $type:ident, max $max:expr, first $first:expr, rest $rest:expr, $allowed:expr $(, except $forbidden:path)? $(; stored $stored:path)?) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        // Each connection stores six names, and an `Arc<str>` would be twice as large.
        pub struct $type(Arc<String>);

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                let name = name!(@stored $($stored)?)(text).map_err(de::Error::custom)?;
                Ok(Self(NAMES.intern(name.0)))
            }
        }

        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl $type {
            /// Maximum length in bytes.
            pub const MAX_LEN: usize = $max;

            /// Validates a name.
            ///
            /// # Errors
            /// [`NameError`] contains the violated rule.
            pub fn new(text: impl Into<String>) -> Result<Self, NameError> {
                let text: String = text.into();
                if text.is_empty() {
                    return Err(NameError::Empty);
                }
                if text.len() > $max {
                    return Err(NameError::TooLong { got: text.len(), max: $max });
                }
                let first: fn(char) -> bool = $first;
                let rest: fn(char) -> bool = $rest;
                let bad = text
                    .chars()
                    .enumerate()
                    .find(|(i, c)| if *i == 0 { !first(*c) } else { !rest(*c) });
                $(if $forbidden(&text) {
                    return Err(NameError::Forbidden);
                })?
                match bad {
                    Some((_, found)) => Err(NameError::Character { found, allowed: $allowed }),
                    None => Ok(Self(text.into())),
                }
            }

            /// The text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl FromStr for $type {
            type Err = NameError;
            fn from_str(text: &str) -> Result<Self, NameError> {
                Self::new(text)
            }
        }

        impl TryFrom<String> for $type {
            type Error = NameError;
            fn try_from(text: String) -> Result<Self, NameError> {
                Self::new(text)
            }
        }

        impl From<$type> for String {
            fn from(name: $type) -> String {
                name.as_str().to_owned()
            }
        }
    };
}

/// Whether a character may follow the first one in a name.
fn label(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '-' || c == '_' || c == '.'
}

name!(
    /// The name of a provider, route or sandbox, unique for its kind and workspace.
    Name, max 253, first |c| c.is_ascii_alphanumeric(), rest label,
    "ASCII letters and digits, then also '-', '_' and '.'"
);
name!(
    /// A workspace: the scope of names. The default is `default`.
    Workspace, max 63, first |c| c.is_ascii_alphanumeric(), rest label,
    "ASCII letters and digits, then also '-', '_' and '.'"
);
name!(
    /// One key of a provider: the name of an environment variable in sandboxes. Variables that
    /// [change how programs run](crate::variable) are not allowed.
    CredentialKey, max 256, first |c| c.is_ascii_alphabetic() || c == '_',
    rest |c| c.is_ascii_alphanumeric() || c == '_',
    "ASCII letters, digits and '_', not starting with a digit", except crate::variable::is_forbidden;
    stored CredentialKey::or_derived
);
name!(
    /// The type of a provider: the id of its profile.
    ProviderType, max 64, first |c| c.is_ascii_alphanumeric(), rest label,
    "ASCII letters and digits, then also '-', '_' and '.'"
);
name!(
    /// Names a profile within its scope.
    ProfileId, max 64, first |c| c.is_ascii_lowercase() || c.is_ascii_digit(),
    rest |c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-',
    "lower-case ASCII letters and digits, then also '-'"
);

impl Name {
    /// The smallest name, for the beginning of ranges.
    pub fn least() -> Self {
        Self(Arc::new("0".to_owned()))
    }
}

/// Separates the key of a parent from the number of its derived credential. No variable name
/// contains it.
const DERIVED: char = '~';

impl CredentialKey {
    /// Like [`new`](Self::new), but also accepts the key of a derived credential, such as
    /// `GITHUB_TOKEN~17`.
    ///
    /// # Errors
    /// [`NameError`] contains the violated rule.
    pub fn or_derived(text: impl Into<String>) -> Result<Self, NameError> {
        let text = text.into();
        let parts = text.split_once(DERIVED);
        match parts.and_then(|(base, number)| Some((base, number.parse().ok()?))) {
            Some((base, number)) => Ok(Self::new(base)?.derived(Position(number))),
            None => Self::new(text),
        }
    }

    /// The key of the credential that the command at `position` derives from this one.
    pub fn derived(&self, position: Position) -> Self {
        Self(format!("{}{DERIVED}{position}", self.base_str()).into())
    }

    /// Whether it is the key of a derived credential.
    pub fn is_derived(&self) -> bool {
        self.0.contains(DERIVED)
    }

    /// The key of the parent of a derived credential; any other key itself.
    pub fn base(&self) -> Self {
        if self.is_derived() {
            Self(Arc::new(self.base_str().to_owned()))
        } else {
            self.clone()
        }
    }

    /// [`base`](Self::base) as text.
    pub fn base_str(&self) -> &str {
        self.0
            .split_once(DERIVED)
            .map_or(self.as_str(), |(base, _)| base)
    }
}

impl Workspace {
    /// The workspace of requests without one.
    pub fn default_workspace() -> Self {
        Self(Arc::new("default".to_owned()))
    }
}

macro_rules! uuid_id {
    ($(#[$doc:meta])* $type:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $type(pub u128);

        impl fmt::Display for $type {
            /// The hyphenated form of
            /// [RFC 9562 §4](https://www.rfc-editor.org/rfc/rfc9562#section-4).
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let x = self.0;
                write!(
                    f,
                    "{:08x}-{:04x}-{:04x}-{:04x}-{:012x}",
                    x >> 96,
                    (x >> 80) & 0xffff,
                    (x >> 64) & 0xffff,
                    (x >> 48) & 0xffff,
                    x & 0xffff_ffff_ffff
                )
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({self})", stringify!($type))
            }
        }

        impl FromStr for $type {
            type Err = IdError;
            fn from_str(text: &str) -> Result<Self, IdError> {
                let (mut value, mut digits) = (0_u128, 0);
                for digit in text.chars().filter(|c| *c != '-') {
                    let digit = digit.to_digit(16).ok_or(IdError)?;
                    value = value << 4 | u128::from(digit);
                    digits += 1;
                }
                (digits == 32).then_some(Self(value)).ok_or(IdError)
            }
        }
    };
}

/// The text is not a UUID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("is not a UUID")]
pub struct IdError;

uuid_id!(
    /// A provider. A new provider with a reused name has a new id.
    ProviderId
);
uuid_id!(
    /// A sandbox. A new sandbox with a reused name has a new id.
    SandboxId
);
uuid_id!(
    /// An OAuth client. A new client with a reused name has a new id.
    ClientId
);
uuid_id!(
    /// A webhook. A new webhook with a reused name has a new id.
    WebhookId
);
uuid_id!(
    /// One process of a replica. After a restart, a replica does not own the shards of the previous
    /// process.
    SessionId
);
uuid_id!(
    /// A mint ticket, chosen by its owner.
    TicketId
);
uuid_id!(
    /// A proposal, chosen by the proposer. Repeating it returns the same outcome.
    RequestId
);

impl RequestId {
    /// The mask of a UUID's version field, and the value of that field for a custom layout
    /// ([RFC 9562 §5.8](https://www.rfc-editor.org/rfc/rfc9562#section-5.8)).
    const VERSION: (u128, u128) = (0xf << 76, 8 << 76);
    /// The position fills the 48 bits before the version.
    const POSITION_SHIFT: u32 = 80;

    /// Creates an id that records `applied`, the position that the proposer had applied. `random`
    /// is a random UUID.
    ///
    /// The state keeps only the newest answers. With this position, `apply` can tell that a
    /// proposal is older than all of them, and so may already have been applied.
    pub fn after(applied: Position, random: u128) -> Self {
        let random = random & ((1 << Self::POSITION_SHIFT) - 1) & !Self::VERSION.0;
        Self(u128::from(applied.0) << Self::POSITION_SHIFT | Self::VERSION.1 | random)
    }

    /// The position that was given to [`after`](Self::after); `None` for a random id.
    pub fn made_after(self) -> Option<Position> {
        let position = u64::try_from(self.0 >> Self::POSITION_SHIFT).ok()?;
        (self.0 & Self::VERSION.0 == Self::VERSION.1).then_some(Position(position))
    }
}

uuid_id!(
    /// A data directory. A replaced disk is a new installation, and thus a new replica.
    InstallationId
);

uuid_id!(
    /// A key that signs sandbox tokens.
    SigningKeyId
);
uuid_id!(
    /// Distinguishes the tokens of a sandbox.
    SandboxTokenId
);

macro_rules! counter {
    ($(#[$doc:meta])* $type:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Display, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $type(pub u64);
    };
}

counter!(
    /// A member of the Raft group. Ids are never reused.
    ReplicaId
);

/// One of a fixed number of groups of credentials. One replica owns a whole group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShardId(pub u16);

counter!(
    /// Increases with every change of a shard's owner.
    ShardEpoch
);

counter!(
    /// The number of committed mints of a credential.
    Generation
);

impl Generation {
    /// The generation after this one.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

counter!(
    /// The number of tickets of a credential: the fencing token of the newest one.
    Attempt
);

impl Attempt {
    /// The attempt after this one.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

counter!(
    /// Identifies a refresh configuration by the log position of its change.
    AuthorizationEpoch
);

counter!(
    /// The number of a command in the log. A replica at position 7 has applied exactly the commands
    /// 1 to 7.
    Position
);

/// One key of one provider.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{provider}:{key}")]
pub struct CredentialId {
    /// The provider that contains the credential.
    pub provider: ProviderId,
    /// Unique within the provider.
    pub key: CredentialKey,
}

impl CredentialId {
    /// The credential `key` of `provider`.
    pub fn new(provider: ProviderId, key: &CredentialKey) -> Self {
        let key = key.clone();
        Self { provider, key }
    }

    /// An id that no credential has, and that sorts directly before those of `provider`.
    pub(crate) fn before_all_of(provider: ProviderId) -> Self {
        static EMPTY: LazyLock<CredentialKey> = LazyLock::new(|| CredentialKey(Arc::default()));
        let key = EMPTY.clone();
        Self { provider, key }
    }

    /// The credential `key` of the same provider.
    pub fn with_key(&self, key: CredentialKey) -> Self {
        Self {
            provider: self.provider,
            key,
        }
    }

    /// The credential from which this one is derived.
    pub fn parent(&self) -> Option<Self> {
        let is_derived = self.key.is_derived();
        is_derived.then(|| self.with_key(self.key.base()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked_when_parsed() {
        for (text, good) in [
            ("vertex", true),
            ("a.b-c_9", true),
            ("", false),
            ("-a", false),
            ("a b", false),
            ("a/b", false),
            ("ü", false),
            ("a\n", false),
        ] {
            assert_eq!(Name::new(text).is_ok(), good, "{text:?}");
        }
        assert!(Name::new("a".repeat(254)).is_err());
        assert!(CredentialKey::new("VERTEX_AI_TOKEN").is_ok());
        assert!(CredentialKey::new("9A").is_err());
        for name in [
            "BASH_ENV",
            "LD_PRELOAD",
            "NODE_OPTIONS",
            "PATH",
            "https_proxy",
        ] {
            assert_eq!(
                CredentialKey::new(name),
                Err(NameError::Forbidden),
                "{name}"
            );
        }
    }

    #[test]
    fn an_id_is_read_back_as_it_was_written() {
        let id = ProviderId(0x0123_4567_89ab_cdef_0011_2233_4455_6677);
        assert_eq!(id.to_string(), "01234567-89ab-cdef-0011-223344556677");
        assert_eq!(id.to_string().parse(), Ok(id));
    }
}
