//! Scope ([RFC 6749 §3.3](https://www.rfc-editor.org/rfc/rfc6749#section-3.3)), resource
//! ([RFC 8707](https://www.rfc-editor.org/rfc/rfc8707)) and audience of an OAuth token.

use std::collections::BTreeSet;

use evermint_core::attachment::{Narrowing, SCOPE};
use evermint_core::credential::RefreshConfig;
use evermint_core::mint::Minted;
use serde_json::Value;
use url::Url;

use super::error::{NarrowingError, excess_cause};
use super::google;
use crate::material::{Material, ensure, ensure_rule, line};
use crate::oauth::jwt;

const TARGETS: [&str; 2] = ["resource", "audience"];

/// Maximum number of scopes.
const SCOPES_MAX: usize = 64;

/// Scopes that issuers add unasked. They ask for a refresh token or tell who the user is, and open
/// no API.
const IDENTITY_SCOPES: [&str; 6] = [
    "offline_access",
    "openid",
    "profile",
    "email",
    "https://www.googleapis.com/auth/userinfo.email",
    "https://www.googleapis.com/auth/userinfo.profile",
];

/// The material that describes the parent's own request, and has no place in an exchange of its
/// token.
pub(super) const GRANT_MATERIAL: [&str; 7] = [
    "grant_type",
    "token_field",
    "subject_token_file",
    "actor_token",
    "actor_token_file",
    "actor_token_type",
    "requested_token_type",
];

/// Checks that the scopes in `text`, which spaces or commas separate, are among those of the parent
/// credential, and returns them in canonical form. If the parent requests no particular scopes,
/// there is nothing to compare with, and the issuer decides.
pub(super) fn scope(
    parent_scopes: &[String],
    parent: &Material<'_>,
    text: &str,
) -> Result<String, NarrowingError> {
    let requested: BTreeSet<_> = split(text).collect();

    // An empty list is refused, because an issuer answers a request without scopes with all of them.
    let problem = NarrowingError::ListLength {
        items: "scopes",
        max: SCOPES_MAX,
    };
    ensure((1..=SCOPES_MAX).contains(&requested.len()), problem)?;

    // The narrowed scopes would not reach the issuer: a request with `target_audience` asks for an
    // ID token and has no scopes, and `param.scope` overrides them.
    let sends_scopes = !parent.has("target_audience") && !parent.has("param.scope");
    ensure(sends_scopes, NarrowingError::ParentSendsNoScopes)?;

    for scope in &requested {
        let is_allowed = |c: char| c.is_ascii_graphic() && !matches!(c, '"' | '\\');
        if !scope.chars().all(is_allowed) {
            return Err(NarrowingError::InvalidEntry {
                entry: (*scope).to_owned(),
                expected: "a scope",
            });
        }

        let covers = |wide: &String| wide == scope || google::includes(wide, scope);
        if !parent_scopes.is_empty() && !parent_scopes.iter().any(covers) {
            return Err(NarrowingError::WiderScope {
                scope: (*scope).to_owned(),
                parent: parent_scopes.to_vec(),
            });
        }
    }
    Ok(Vec::from_iter(requested).join(" "))
}

fn split(text: &str) -> impl Iterator<Item = &str> {
    text.split([' ', ',']).filter(|scope| !scope.is_empty())
}

/// Checks a resource or an audience. If the parent names none, the issuer decides.
pub(super) fn target(
    parent: &Material<'_>,
    key: &str,
    text: &str,
) -> Result<String, NarrowingError> {
    line(text)?;
    let is_uri = Url::parse(text).is_ok_and(|url| url.fragment().is_none());
    ensure_rule(
        key != "resource" || is_uri,
        "an absolute URI without a fragment",
    )?;

    if parent.has(&format!("param.{key}")) {
        return Err(NarrowingError::ParentHasParameter {
            key: key.to_owned(),
        });
    }
    if parent.get(key).is_some_and(|target| target != text) {
        return Err(NarrowingError::OtherTarget {
            key: key.to_owned(),
        });
    }
    Ok(text.to_owned())
}

/// Makes the request an exchange of the parent's access token.
pub(super) fn exchange(config: &mut RefreshConfig) {
    let kind = "urn:ietf:params:oauth:token-type:access_token";
    for name in ["subject_token_type", "requested_token_type"] {
        config.material.insert(name.to_owned(), kind.to_owned());
    }
}

/// Describes a scope or an audience that the issuer granted although it was not requested. It can
/// appear in the response, or in the token if that is a JWT
/// ([RFC 9068 §2.2](https://www.rfc-editor.org/rfc/rfc9068#section-2.2)).
///
/// `request` is what was sent: [`apply`](super::apply) has replaced the parent's scopes and material
/// in it with the narrowed ones.
pub(super) fn excess(
    request: &RefreshConfig,
    narrowing: &Narrowing,
    minted: &Minted,
) -> Option<String> {
    let claims = minted
        .token
        .expose_str()
        .and_then(jwt::claims::<Value>)
        .unwrap_or_default();
    let is_narrowed = |key: &&str| narrowing.values.contains_key(*key);

    if is_narrowed(&SCOPE) {
        let claimed = texts(&claims["scope"]).chain(texts(&claims["scp"]));
        let answered = minted.scopes.iter().flatten().map(String::as_str);
        let is_expected = |scope: &&str| {
            IDENTITY_SCOPES.contains(scope) || request.scopes.iter().any(|s| s == scope)
        };
        if let Some(more) = answered
            .chain(claimed.flat_map(split))
            .find(|s| !is_expected(s))
        {
            return Some(excess_cause(&format!("scope {more}")));
        }
    }

    if !TARGETS.iter().any(is_narrowed) {
        return None;
    }
    let requested_targets =
        TARGETS.map(|key| request.material.get(key).map(|t| t.trim_end_matches('/')));
    let more = texts(&claims["aud"]).find(|aud| {
        !requested_targets.contains(&Some(aud.trim_end_matches('/'))) && !is_userinfo(aud)
    });
    more.map(|more| excess_cause(&format!("audience {more}")))
}

/// Whether an audience is the UserInfo endpoint of OpenID Connect, which Auth0 adds with the scope
/// `openid`.
fn is_userinfo(audience: &str) -> bool {
    Url::parse(audience).is_ok_and(|url| url.path().ends_with("/userinfo"))
}

/// A text, or the texts of a list.
fn texts(value: &Value) -> impl Iterator<Item = &str> {
    let many = value.as_array().into_iter().flatten();
    many.chain([value]).filter_map(Value::as_str)
}
