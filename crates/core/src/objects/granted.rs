//! What is known about a user's grant: its scopes, its account, and whether APIs refuse its token.
//!
//! Evermint learns these facts from the login and from the issuer's responses. A user can grant
//! fewer scopes than the login asked for, and `Refresh::missing_scopes` finds those that are
//! lacking.

use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};

use crate::credential::Refresh;
use crate::intern::Interner;
use crate::provider::limit;
use crate::shared_grant::GrantToken;
use crate::state::State;
use crate::time::UnixMs;
use crate::version::Feature;

/// Scopes that request a kind of token rather than a permission. Many issuers leave them out of
/// their response.
const NOT_PERMISSIONS: [&str; 5] = [
    "offline_access",
    "offline.access",
    "offline",
    "refresh_token",
    "openid",
];

/// The facts about a grant. None is secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Granted {
    /// The scopes from the issuer's newest response that named any, or else those that the login
    /// asked for ([RFC 6749 §5.1](https://www.rfc-editor.org/rfc/rfc6749#section-5.1)).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Scopes>,
    /// The scopes that the user's login link asked for in addition to those of its connector.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub added: Option<Scopes>,
    /// The account that logged in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<Account>,
    /// The time of the first recent report that an API [refused the token](crate::refused_token).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused_at: Option<UnixMs>,
    /// Identifies the grant's token, to find other credentials that hold the same one. Set from
    /// feature level 5 on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<GrantToken>,
}

impl Granted {
    /// The stored form; `None` if nothing is known.
    pub fn stored(self) -> Option<Box<Self>> {
        (self != Self::default()).then(|| Box::new(self))
    }
}

/// An account at an issuer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The issuer's own id.
    pub id: Box<str>,
    /// An email address or another name for people; may be empty.
    pub name: Box<str>,
}

impl Account {
    /// Maximum length of the id and of the name, in bytes.
    pub const TEXT_MAX: usize = 256;

    /// `None` without an id, or unless both are short lines of text.
    pub fn new(id: &str, name: &str) -> Option<Self> {
        let is_line = |text: &str| text.len() <= Self::TEXT_MAX && !text.contains(char::is_control);
        (!id.is_empty() && is_line(id) && is_line(name)).then(|| Self {
            id: id.into(),
            name: name.into(),
        })
    }
}

/// Whether two ids may name the same account.
///
/// Releases before 0.1.9 masked each part of an id that also appeared in a secret, such as the host
/// in a Salesforce id. From [`Feature::WholeAccountIds`] on, such an id matches by what is left at
/// its ends.
pub(crate) fn may_be_same_account(state: &State, a: &str, b: &str) -> bool {
    a == b || (state.has(Feature::WholeAccountIds) && ids_match(a, b))
}

/// Like [`may_be_same_account`], at a level that has that feature.
pub(crate) fn ids_match(a: &str, b: &str) -> bool {
    const MASK: &str = "[redacted]";
    fn ends(id: &str) -> (&str, &str) {
        let start = id.split_once(MASK).map_or(id, |(start, _)| start);
        let end = id.rsplit_once(MASK).map_or(id, |(_, end)| end);
        (start, end)
    }

    if !a.contains(MASK) && !b.contains(MASK) {
        return a == b;
    }

    let ((a_start, a_end), (b_start, b_end)) = (ends(a), ends(b));
    (a_start.starts_with(b_start) || b_start.starts_with(a_start))
        && (a_end.ends_with(b_end) || b_end.ends_with(a_end))
}

/// Sorted scopes. The users of a connector share their memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Scopes(Arc<str>);

impl Scopes {
    /// `None` if there are none, or too many to store.
    pub fn new(scopes: &[String]) -> Option<Self> {
        let mut words: Vec<_> = scopes.iter().flat_map(|s| s.split_whitespace()).collect();
        words.sort_unstable();
        words.dedup();
        let text = words.join(" ");
        (1..=limit::MAP_VALUE)
            .contains(&text.len())
            .then(|| text.into())
    }

    /// Each scope.
    pub fn words(&self) -> impl Iterator<Item = &str> {
        self.0.split(' ')
    }

    /// Whether the grant has the scope `requested`, in any of the spellings that issuers use in
    /// their responses.
    pub fn covers(&self, requested: &str) -> bool {
        // Google answers `email` with `https://…/userinfo.email`, and Microsoft Entra adds or drops
        // the resource.
        let is_long_form = |long: &str, short: &str| {
            let name = long.rsplit('/').next().unwrap_or(long);
            long.contains("://")
                && name
                    .trim_start_matches("userinfo.")
                    .eq_ignore_ascii_case(short)
        };

        // Issuers need not list a scope that is no permission. That includes Entra's `.default`,
        // which stands for whatever the app has been granted.
        NOT_PERMISSIONS.contains(&requested)
            || requested.rsplit('/').next() == Some(".default")
            || self.words().any(|granted| {
                granted.eq_ignore_ascii_case(requested)
                    || is_long_form(granted, requested)
                    || is_long_form(requested, granted)
            })
    }
}

impl From<String> for Scopes {
    fn from(text: String) -> Self {
        static SCOPES: LazyLock<Interner<str>> = LazyLock::new(Interner::new);
        Self(SCOPES.intern(text.into()))
    }
}

impl From<Scopes> for String {
    fn from(scopes: Scopes) -> Self {
        scopes.0.as_ref().to_owned()
    }
}

impl Refresh {
    /// The scopes of the grant. `None` during a login, until its code has been exchanged.
    fn known_scopes(&self) -> Option<&Scopes> {
        self.granted
            .as_ref()?
            .scopes
            .as_ref()
            .filter(|_| !self.is_logging_in())
    }

    /// The scopes of the grant, separated by spaces, if they are known.
    pub fn granted_scopes(&self) -> Option<&str> {
        self.known_scopes().map(|scopes| &*scopes.0)
    }

    /// The issuer's id of the account, if the login has named it.
    pub fn account(&self) -> Option<&str> {
        Some(&self.granted.as_ref()?.account.as_ref()?.id)
    }

    /// The scopes that the user's login link has added to those of the connector.
    pub fn added_scopes(&self) -> impl Iterator<Item = &str> {
        self.granted
            .iter()
            .flat_map(|granted| &granted.added)
            .flat_map(Scopes::words)
    }

    /// The scopes that the grant lacks, among `wanted` and the [added](Self::added_scopes) ones.
    /// Empty if the grant's scopes are not known.
    pub fn missing_scopes(&self, wanted: &[String]) -> Vec<String> {
        let requested = wanted.iter().map(String::as_str).chain(self.added_scopes());
        let requested = requested
            .flat_map(|text| text.split(','))
            .filter(|scope| !scope.is_empty());
        let missing = requested.filter(|scope| {
            self.known_scopes()
                .is_some_and(|known| !known.covers(scope))
        });
        let mut missing: Vec<_> = missing.map(str::to_owned).collect();
        missing.sort();
        missing.dedup();
        missing
    }

    /// Stores what a mint has found out about the grant, and keeps the facts that it did not
    /// report.
    pub(crate) fn learn_granted(&mut self, reported: Option<&Granted>) {
        if let Some(reported) = reported {
            let known = self.granted.get_or_insert_default();
            known.scopes = reported.scopes.clone().or(known.scopes.take());
            known.token = reported.token.or(known.token);
            known.account = reported.account.clone().or(known.account.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_is_granted_in_the_spellings_of_issuers() {
        for (answer, asked, is_covered) in [
            ("read", "write", false),
            ("read", "offline_access", true),
            (
                "https://www.googleapis.com/auth/userinfo.email",
                "email",
                true,
            ),
            (
                "https://www.googleapis.com/auth/drive.file",
                "https://www.googleapis.com/auth/drive",
                false,
            ),
            ("Mail.Read", "https://graph.microsoft.com/mail.read", true),
            ("Mail.Read", "https://graph.microsoft.com/.default", true),
            ("https://a.example/read", "https://b.example/read", false),
            ("files/read", "read", false),
        ] {
            assert_eq!(
                Scopes::from(answer.to_owned()).covers(asked),
                is_covered,
                "{asked}"
            );
        }
    }
}
