//! The options of an `exec` refresh whose command prints a plain secret, such as an API key from a
//! password manager. They are stored as public material.
//!
//! Such a key usually does not expire, so the command runs again after an *interval*, when an
//! operator rotates the credential, or when an API refuses the key.

use std::time::Duration;

use crate::credential::{Credential, Reason, RefreshConfig};
use crate::duration::Time;
use crate::strategy::Strategy;

/// The material with the name of the command.
pub const COMMAND: &str = "command";
/// The material with the [`PlainFormat`]. Without it, the command has to print JSON.
pub const FORMAT: &str = "format";
/// The material with the [`Interval`].
pub const INTERVAL: &str = "interval";

const DEFAULT_INTERVAL: Time = Time::secs(900);
const INTERVAL_MIN: Time = Time::secs(1);
const INTERVAL_MAX: Time = Time::secs(365 * 86_400);

/// Which part of a command's output is the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "kebab-case")]
pub enum PlainFormat {
    /// All of it.
    Plain,
    /// The first line, as in the entries of `pass`.
    FirstLine,
}

/// How often the command runs if neither a rotation nor a refusal asks for it. It does not limit
/// how long a key is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Interval {
    /// After this time since its last run.
    Every(Time),
    /// Never, because each run may ask the user to unlock something.
    #[display("off")]
    Off,
}

impl std::str::FromStr for Interval {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Ok(time) if (INTERVAL_MIN..=INTERVAL_MAX).contains(&time) => Ok(Self::Every(time)),
            _ if text == "off" || text == "never" => Ok(Self::Off),
            _ => Err("must be off, or a time from 1s to 365d, such as 15m"),
        }
    }
}

impl RefreshConfig {
    /// Whether it runs a command that prints a plain secret.
    pub fn is_key_command(&self) -> bool {
        self.strategy == Strategy::Exec && self.material.contains_key(FORMAT)
    }

    /// The name of the command that it runs, whatever that prints.
    pub fn command(&self) -> Option<&String> {
        self.material
            .get(COMMAND)
            .filter(|_| self.strategy == Strategy::Exec)
    }

    /// Whether both get their values from the same issuer or command.
    pub fn has_source_of(&self, other: &Self) -> bool {
        (self.strategy, &self.token_url, self.command())
            == (other.strategy, &other.token_url, other.command())
    }

    /// The time between the runs of a command that prints a plain secret.
    /// `None` for other refreshes, and if it is off.
    pub fn key_interval(&self) -> Option<Duration> {
        if !self.is_key_command() {
            return None;
        }
        match self
            .material
            .get(INTERVAL)
            .and_then(|text| text.parse().ok())
        {
            Some(Interval::Every(time)) => Some(time.get()),
            Some(Interval::Off) => None,
            None => Some(DEFAULT_INTERVAL.get()),
        }
    }
}

impl Credential {
    /// Whether its value comes from a command that prints a plain secret.
    pub fn has_key_command(&self) -> bool {
        self.refresh
            .iter()
            .any(|refresh| refresh.config.is_key_command())
    }

    /// Whether its command runs again only when an operator rotates the credential or an API
    /// refuses the key. That is the case if the interval is off and the stored key does not expire.
    /// Not even a failed run is retried then, because the user may have dismissed its prompt.
    pub(crate) fn waits_for_request(&self) -> bool {
        let (Some(refresh), Some(value)) = (&self.refresh, &self.value) else {
            return false;
        };

        // Any other reason means that somebody has asked for a run that has not happened yet.
        let has_run = refresh.due_reason() == Reason::Due
            || (refresh.due_reason() == Reason::Retry && refresh.failures() > 0);
        refresh.config.is_key_command()
            && refresh.config.key_interval().is_none()
            && value.expires_at.is_none()
            && has_run
    }
}

/// Why a text cannot be an API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoKey {
    /// It is empty, or what `jq -r` and scripts print for a field that does not exist.
    Missing,
    /// No server accepts such a long header.
    TooLong,
    /// It begins like JSON, XML or a quotation.
    Structured,
    /// It has a line break.
    SeveralLines,
    /// It has a space or a character outside of ASCII, or consists only of signs.
    NotOneWord,
}

/// Checks that a text can be a key for a header, and is no message, document or missing field.
///
/// # Errors
/// If it cannot be one.
pub fn check_key(key: &str) -> Result<(), NoKey> {
    const BYTES_MAX: usize = 16 << 10;
    const MISSING: [&str; 5] = ["null", "none", "nil", "undefined", "n/a"];

    if key.is_empty() || MISSING.iter().any(|word| key.eq_ignore_ascii_case(word)) {
        return Err(NoKey::Missing);
    }
    if key.len() > BYTES_MAX {
        return Err(NoKey::TooLong);
    }
    if key.starts_with(['{', '[', '<', '"', '\'']) {
        return Err(NoKey::Structured);
    }
    if key.contains('\n') {
        return Err(NoKey::SeveralLines);
    }
    if !key.bytes().all(|byte| byte.is_ascii_graphic())
        || !key.bytes().any(|byte| byte.is_ascii_alphanumeric())
    {
        return Err(NoKey::NotOneWord);
    }
    Ok(())
}
