//! Recognizes an expired or revoked grant (a *dead* grant) by keywords, for issuers with
//! non-standard errors.
//!
//! A false match asks a user to log in again without need. A sentence therefore counts only if it
//! mentions both the grant and a reason why it is invalid, and nothing else that can expire, such
//! as a client secret.

use crate::failure::remedy::IssuerError;

/// Error codes that mean a dead grant but contain none of the keywords. Zoho sends this one.
const DEAD_GRANT_CODES: [&str; 1] = ["invalid_code"];

/// Codes that blame the client or the request, whatever their description says.
const REQUEST_ERROR_CODES: [&str; 3] =
    ["invalid_client", "invalid_scope", "unsupported_grant_type"];

/// Other things that expire or are invalid.
const OTHER_SUBJECTS: &[&str] = &[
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
const MALFORMED_REQUEST: &[&str] = &["grant type", "required", "must be provided"];

const REFRESH_TOKEN: &[&str] = &["refresh token", "refreshtoken", "offline token"];

/// Names of a grant that need no other context in the answer to a refresh.
const GRANT: &[&str] = &["token", "grant"];

/// What a grant depends on. These count only with [`PERMANENTLY_INVALID`].
const GRANT_DEPENDENCIES: &[&str] = &[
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

/// Words for a state that no retry changes.
const PERMANENTLY_INVALID: &[&str] = &[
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

/// Words with which an issuer asks for a better refresh token than the one that it has got. Shopify
/// says "This request requires an active refresh_token".
const USABLE_REFRESH_TOKEN: &[&str] = &[
    "an active refresh token",
    "a valid refresh token",
    "an unexpired refresh token",
];

/// Words that are permanent only when they describe a token. A user or a connection can be "not
/// found" temporarily.
const INVALID_TOKEN: &[&str] = &[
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
const LOGIN_REQUESTS: &[&str] = &[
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
    /// It names a token, a session or a user. A proxy could say that too, so it counts only with
    /// the statuses that token endpoints use: 2xx, 400, 401 and 403.
    Implied,
    /// It names the refresh token.
    Named,
}

/// The strongest evidence in the response to a refresh that its grant is dead; `None` if there is
/// none.
pub(super) fn dead_grant(error: &IssuerError) -> Option<DeadGrant> {
    let code = error.code.to_ascii_lowercase();
    if REQUEST_ERROR_CODES.contains(&&*code) || is_temporary(error) {
        return None;
    }

    let texts = [&error.code, &error.subtype].map(String::as_str);
    // Codes can contain dots, sentences end with one and a space.
    let sentences = error.description.split(". ").chain(texts);
    let by_keywords = sentences.filter_map(|text| Words::split(text).dead_grant());
    let by_code = DEAD_GRANT_CODES
        .contains(&&*code)
        .then_some(DeadGrant::Implied);
    by_keywords.chain(by_code).max()
}

/// Whether the response says that the failure is temporary, whatever its error code.
pub(super) fn is_temporary(error: &IssuerError) -> bool {
    let words = Words::split(&error.description);

    // A description that calls the refresh token revoked or invalid is not temporary, even if it
    // also says "try again later".
    let rejects_refresh_token =
        words.contains_any(REFRESH_TOKEN) && words.contains_any(&["revoked", "invalid"]);
    (words.contains_any(TEMPORARY) && !rejects_refresh_token)
        || Words::split(&error.code).contains_any(TEMPORARY)
}

/// A text in lower case, with one space before and after each word. `RefreshToken` and
/// `refresh_token` are two words.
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

    fn contains_any(&self, phrases: &[&str]) -> bool {
        let mut phrases = phrases.iter();
        phrases.any(|phrase| self.0.contains(&format!(" {phrase} ")))
    }

    /// Whether this one sentence or error code says that the grant is dead.
    fn dead_grant(&self) -> Option<DeadGrant> {
        let token_has_ended =
            self.contains_any(PERMANENTLY_INVALID) || self.contains_any(INVALID_TOKEN);
        if self.contains_any(REFRESH_TOKEN) {
            // "Invalid scope for this refresh token" is not about the grant. `OTHER_SUBJECTS` would
            // exclude too much here, such as "refresh token expired or issued to another client".
            let other_causes = ["secret", "assertion", "certificate", "disabled", "scope"];
            let is_refused = (token_has_ended && !self.contains_any(MALFORMED_REQUEST))
                || (self.contains_any(USABLE_REFRESH_TOKEN) && !self.contains_any(&["grant type"]));
            let has_ended = is_refused && !self.contains_any(&other_causes);

            // A revoked refresh token is dead, whatever else the sentence mentions.
            return (has_ended || self.contains_any(&["revoked"])).then_some(DeadGrant::Named);
        }

        // `invalid_grant` alone is a standard code, which the description may contradict.
        let is_standard = self.0 == " invalid grant ";
        let has_ended = (self.contains_any(GRANT) && token_has_ended)
            || (self.contains_any(GRANT_DEPENDENCIES) && self.contains_any(PERMANENTLY_INVALID))
            || self.contains_any(&["uninstalled"])
            || self.contains_any(LOGIN_REQUESTS);
        (has_ended && !is_standard && !self.contains_any(OTHER_SUBJECTS))
            .then_some(DeadGrant::Implied)
    }
}
