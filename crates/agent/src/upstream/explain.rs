//! Notes in the record of a call why a rule or an API has refused it, and what the user can do.

use evermint_core::suggest;
use http::header::{AUTHORIZATION, USER_AGENT};
use http::{HeaderMap, HeaderValue, Uri};

use crate::access::{AccessRequest, Violation};
use crate::state::AgentState;
use crate::telemetry::call_record::{CallRecord, describe};
use crate::telemetry::findings::{Finding, FindingKind};
use crate::upstream::port_of;
use crate::upstream::refusal::Refusal;
use crate::upstream::rejected_token::RejectedToken;

/// A request violates a rule of `provider`.
pub(crate) fn violation(
    state: &AgentState,
    record: &mut CallRecord,
    provider: &str,
    request: &AccessRequest<'_>,
    violation: &Violation,
) {
    let rule = &violation.rule;
    record.set_rule(rule);
    if violation.is_audit {
        record.decide(|| format!("violates a rule that only audits ({rule})"));
        return;
    }

    record.find(FindingKind::Rule, |call| {
        let refused = format!(
            "a rule of provider {provider} ({rule}) refused {}",
            describe(call)
        );
        let Some(remedy) = violation.remedy(provider, request, &call.path) else {
            return refused.into();
        };
        Finding {
            text: format!("{refused}; to allow it, {}", state.target.complete(&remedy)),
            attached_provider: violation.is_of_attachment().then(|| provider.to_owned()),
        }
    });
}

/// An API has refused a token, and the program gets that response.
pub(super) fn refused_token(
    state: &AgentState,
    record: &mut CallRecord,
    token: &RejectedToken,
    refusal: Refusal,
) {
    let (provider, key) = (&token.provider, &token.key);
    let explain = state.target.aim(suggest!("explain {}", provider));
    let what = if token.is_key { "key" } else { "token" };
    let known_remedy = state
        .rejected_tokens
        .remedy(token)
        .or_else(|| rate_limit_remedy(state, token));
    let remedy = match (refusal, known_remedy) {
        (Refusal::Permission, _) => "its account lacks a permission".to_owned(),
        (Refusal::Certain | Refusal::Possible, Some(remedy)) => state.target.complete(&remedy),
        (Refusal::Certain | Refusal::Possible, None) if token.is_key => {
            format!("{explain} shows the remedy")
        }
        (Refusal::Certain | Refusal::Possible, None) => format!(
            "check its account's roles, and its scopes and audience; {explain} shows its last mints"
        ),
    };

    record.decide(|| format!("the API refused {key}"));
    record.find(FindingKind::Credential, |call| {
        let host = &call.host;
        format!("{host} refused the {what} {key} of provider {provider}; {remedy}").into()
    });
}

/// `explain` shows such a token as fresh, so the text has to be complete without it.
fn rate_limit_remedy(state: &AgentState, token: &RejectedToken) -> Option<String> {
    let until = state.rejected_tokens.limited_until(token)?;

    // A user's token may be that of a connector, which that command does not take.
    let rotation = if state.client.snapshot().user().is_none() {
        let rotate = suggest!("provider rotate {}", token.provider);
        format!(", or get a new token with {rotate}")
    } else {
        String::new()
    };
    Some(format!(
        "it was renewed recently, so a refusal does not renew it again before {until:.0}; check its \
         account's roles, and its scopes and audience{rotation}"
    ))
}

/// An API has refused a request to `uri` that had none of the sandbox's tokens.
pub(super) fn missing_token(
    state: &AgentState,
    record: &mut CallRecord,
    headers: &HeaderMap,
    uri: &Uri,
) {
    let snapshot = state.client.snapshot();
    let host = uri.host().unwrap_or_default();
    let mut credentials = snapshot.credentials();
    let bound = credentials.find(|c| c.endpoint(host, port_of(uri)).is_some());
    let remedy = match (record.removal(), bound) {
        (Some(removal), _) => format!("the agent {removal}"),
        (None, Some(bound)) => format!(
            "to use provider {}, the program has to send the value of {}",
            bound.provider(),
            bound.key()
        ),
        (None, None) => "no attached provider is for that host".to_owned(),
    };

    let client = headers.get(USER_AGENT).map(HeaderValue::as_bytes);
    let is_git =
        client.is_some_and(|name| name.starts_with(b"git/") || name.starts_with(b"git-lfs/"));
    let kind = if is_git && !headers.contains_key(AUTHORIZATION) {
        FindingKind::GitChallenge
    } else {
        FindingKind::Credential
    };
    record.find(kind, |call| {
        format!(
            "{} had no provider's token, and the API refused it; {remedy}",
            describe(call)
        )
        .into()
    });
}
