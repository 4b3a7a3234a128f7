//! Reads the meaning of a refusal from its words, for issuers with error codes and texts of their own.
//!
//! A dead grant stops the refresh until a user logs in, so a sentence counts only if it names the grant and its end,
//! and nothing else that may have ended, such as a client secret.

use crate::failure::remedy::IssuerError;

/// Codes for a dead grant whose words do not say so: Zoho's.
const CODES: [&str; 1] = ["invalid_code"];

/// Codes that blame the client or the request, whatever their description says.
const CODES_OF_REQUEST: [&str; 3] = ["invalid_client", "invalid_scope", "unsupported_grant_type"];

/// Other things that expire or are invalid.
const OTHERS: &[&str] = &[
    "client",
    "secret",
    "assertion",
    "signature",
    "certificate",
    "api",
    "service",
    "project",
    "resource",
    "csrf",
    "xsrf",
    "captcha",
    "proxy",
    "scope",
    "grant type",
    "token type",
    "token endpoint",
    "token request",
    "token url",
    "route",
    "authorization header",
    "redirect",
];

/// Words with which a sentence blames the form of the request.
const OF_FORM: &[&str] = &["grant type", "required", "must be provided"];

const REFRESH_TOKEN: &[&str] = &["refresh token", "refreshtoken", "offline token"];

/// Names of a grant that need no other context in the answer to a refresh.
const GRANT: &[&str] = &["token", "grant"];

/// What a grant depends on. These count only with [`ENDS`].
const PARTS: &[&str] = &[
    "session",
    "consent",
    "authorization",
    "authorisation",
    "access",
    "connection",
    "installation",
    "integration",
    "user",
    "account",
];

/// Ends that no retry changes.
const ENDS: &[&str] = &[
    "expired",
    "revoked",
    "invalidated",
    "withdrawn",
    "uninstalled",
    "deauthorized",
    "deactivated",
    "disabled",
    "deleted",
    "inactive",
    "not active",
    "no longer",
];

/// Ends of a token. Said of a user or a connection, they can be temporary.
const TOKEN_ENDS: &[&str] = &[
    "invalid",
    "not valid",
    "bad",
    "incorrect",
    "unknown",
    "unrecognized",
    "not recognized",
    "not found",
    "not exist",
    "no such",
    "stale",
    "reuse",
    "reused",
    "replayed",
    "already used",
    "already been used",
    "already redeemed",
    "already been redeemed",
    "already exchanged",
    "already been exchanged",
    "consumed",
    "superseded",
    "blacklisted",
];

/// Requests for a new login.
const LOGINS: &[&str] = &[
    "reauthorize",
    "re authorize",
    "reauthorization",
    "re authorization",
    "reauthenticate",
    "re authenticate",
    "reauthentication",
    "re authentication",
    "reauth",
    "log in again",
    "login again",
    "sign in again",
    "authorize again",
];

/// Statements that the same request may succeed later.
const TEMPORARY: &[&str] = &[
    "temporarily",
    "temporary",
    "try again later",
    "retry later",
    "retry your request",
    "maintenance",
    "not expired",
    "not yet expired",
    "too early",
];

/// How an answer says that the grant is dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DeadGrant {
    /// It names a token, a session or a user. Only a token endpoint's usual statuses make that credible.
    Implied,
    /// It names the refresh token.
    Named,
}

/// Whether the answer to a refresh says that its grant is dead.
pub(super) fn dead_grant(error: &IssuerError) -> Option<DeadGrant> {
    let code = error.code.to_ascii_lowercase();
    if CODES_OF_REQUEST.contains(&&*code) || is_temporary(error) {
        return None;
    }
    let texts = [&error.code, &error.subtype].map(String::as_str);
    // Codes can contain dots, sentences end with one and a space.
    let sentences = error.description.split(". ").chain(texts);
    let said = sentences.filter_map(|text| Words::split(text).dead_grant());
    let listed = CODES.contains(&&*code).then_some(DeadGrant::Implied);
    said.chain(listed).max()
}

/// Whether the answer says that the failure passes, whatever its code.
pub(super) fn is_temporary(error: &IssuerError) -> bool {
    let said = Words::split(&error.description);
    let is_ended = said.has(REFRESH_TOKEN) && said.has(&["revoked", "invalid"]);
    (said.has(TEMPORARY) && !is_ended) || Words::split(&error.code).has(TEMPORARY)
}

/// A text in lower case, with one space before and after each word. `RefreshToken` and `refresh_token` are two words.
struct Words(String);

impl Words {
    fn split(text: &str) -> Self {
        let mut words = String::from(" ");
        let mut follows_lower = false;
        for c in text.replace("n't", " not").chars() {
            let is_break = !c.is_alphanumeric() || (follows_lower && c.is_uppercase());
            if is_break && !words.ends_with(' ') {
                words.push(' ');
            }
            words.extend(c.to_lowercase().filter(|c| c.is_alphanumeric()));
            follows_lower = c.is_lowercase();
        }
        words.push(' ');
        Self(words)
    }

    fn has(&self, phrases: &[&str]) -> bool {
        let mut phrases = phrases.iter();
        phrases.any(|phrase| self.0.contains(&format!(" {phrase} ")))
    }

    fn dead_grant(&self) -> Option<DeadGrant> {
        let token_has_ended = self.has(ENDS) || self.has(TOKEN_ENDS);
        if self.has(REFRESH_TOKEN) {
            // "The client may not use refresh tokens" is about the client; "expired or issued to another client" is not.
            let is_of_other = self.has(OF_FORM) || self.has(&["secret", "disabled", "scope"]);
            let has_ended = token_has_ended && !is_of_other;
            return (has_ended || self.has(&["revoked"])).then_some(DeadGrant::Named);
        }
        // `invalid_grant` alone is a standard code, which the description may contradict.
        let is_standard = self.0 == " invalid grant ";
        let has_ended = (self.has(GRANT) && token_has_ended)
            || (self.has(PARTS) && self.has(ENDS))
            || self.has(&["uninstalled"])
            || self.has(LOGINS);
        (has_ended && !is_standard && !self.has(OTHERS)).then_some(DeadGrant::Implied)
    }
}
