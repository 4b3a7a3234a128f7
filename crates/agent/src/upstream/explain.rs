//! Notes in the record of a call why a rule or an API has refused it, and what the user can do.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_client::Snapshot;
use evermint_core::suggest;
use http::header::{AUTHORIZATION, USER_AGENT};
use http::{HeaderMap, StatusCode, Uri};
use percent_encoding::percent_decode;

use crate::access::{AccessRequest, Violation};
use crate::state::AgentState;
use crate::telemetry::call_record::{CallRecord, describe};
use crate::telemetry::findings::{ApiFailure, Finding, FindingKind};
use crate::upstream::refusal::Refusal;
use crate::upstream::rejected_token::RejectedToken;

/// Headers that name the owner of a key: the header, the variable from which SDKs fill it, and the
/// statuses with which its API refuses a key of another owner.
const OWNER_HEADERS: [(&str, &str, &[u16]); 3] = [
    ("OpenAI-Organization", "OPENAI_ORG_ID", &[401, 403]),
    ("OpenAI-Project", "OPENAI_PROJECT_ID", &[401, 403]),
    ("X-Goog-User-Project", "GOOGLE_CLOUD_QUOTA_PROJECT", &[403]),
];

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
            api_failure: None,
        }
    });
}

/// Names the program's `headers` that may have made an API respond with `status`. They often come
/// from variables that are left over from the user's own key.
pub(super) fn stale_owner(
    headers: &HeaderMap,
    is_forwarded: impl Fn(&str) -> bool,
    status: StatusCode,
) -> Option<String> {
    let (names, variables): (Vec<_>, Vec<_>) = OWNER_HEADERS
        .iter()
        .filter(|(name, _, statuses)| {
            statuses.contains(&status.as_u16()) && headers.contains_key(*name) && is_forwarded(name)
        })
        .map(|(name, variable, _)| (*name, *variable))
        .unzip();
    if names.is_empty() {
        return None;
    }

    Some(format!(
        "the program also sent {}, which has to match the provider's account, so check or unset {}",
        names.join(" and "),
        variables.join(" and ")
    ))
}

/// An API has refused a token, and the program gets that response. `stale_owner` is the result of
/// [`stale_owner`].
pub(super) fn refused_token(
    state: &AgentState,
    record: &mut CallRecord,
    token: &RejectedToken,
    refusal: Refusal,
    stale_owner: Option<&str>,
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

    let remedy = match stale_owner {
        Some(hint) => format!("{hint}; otherwise, {remedy}"),
        None => remedy,
    };

    record.decide(|| format!("the API refused {key}"));
    record.find(FindingKind::Credential, |call| {
        let host = &call.host;
        Finding {
            text: format!("{host} refused the {what} {key} of provider {provider}; {remedy}"),
            attached_provider: None,
            api_failure: Some(ApiFailure {
                provider: provider.clone(),
                host: host.clone(),
                is_forbidden: refusal == Refusal::Permission,
                is_token_refused: refusal != Refusal::Permission,
            }),
        }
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

/// An API has responded with 401 to a request without a placeholder. If git sent it with a login of
/// its own, this lists the sources that git prefers to the agent's credential helper. The request does
/// not show which one it was. A CI checkout stores the token of its job in `extraheader`.
pub(super) fn own_git_login(record: &mut CallRecord, headers: &HeaderMap, host: &str) {
    let is_sent = headers.contains_key(AUTHORIZATION) && record.suspected_cause().is_none();
    if !is_from(headers, "git/") || !is_sent {
        return;
    }

    let text = format!(
        "{host} refused a login that git sent instead of the sandbox's token; look for it in ~/.netrc, \
         in the remote's URL, and in the settings that \
         `git config --name-only --get-regexp 'extraheader|helper'` shows, and remove it"
    );
    tracing::warn!("{text}");
    record.find(FindingKind::Credential, |_| text.into());
}

fn is_from(headers: &HeaderMap, product: &str) -> bool {
    headers
        .get(USER_AGENT)
        .is_some_and(|name| name.as_bytes().starts_with(product.as_bytes()))
}

/// The presigned URL in a token of `aws eks get-token`, which the cluster calls in order to identify
/// its client. The agent cannot sign it again.
fn eks_token(headers: &HeaderMap) -> Option<String> {
    let authorization = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let encoded = authorization.strip_prefix("Bearer k8s-aws-v1.")?;
    let url = URL_SAFE_NO_PAD.decode(encoded.trim_end_matches('=')).ok()?;
    Some(percent_decode(&url).decode_utf8_lossy().into_owned())
}

fn is_signed_with_placeholder(url: &str, snapshot: &Snapshot) -> bool {
    let environments = [
        snapshot.child_environment(),
        snapshot.shaped_environment(),
        snapshot.lasting_environment(),
    ];
    let mut key_ids = environments
        .iter()
        .filter_map(|variables| variables.get("AWS_ACCESS_KEY_ID"));
    url.contains(evermint_client::placeholder::PREFIX) || key_ids.any(|id| url.contains(id))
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
    let default_port = if uri.scheme_str() == Some("http") {
        80
    } else {
        443
    };
    let port = uri.port_u16().unwrap_or(default_port);

    let mut credentials = snapshot.credentials();
    let bound = credentials.find(|c| c.endpoint(host, port).is_some());
    let remedy = match (eks_token(headers), bound) {
        _ if let Some(removal) = record.suspected_cause() => format!("the agent {removal}"),
        (Some(url), _) if is_signed_with_placeholder(&url, &snapshot) => {
            "its token for EKS was signed with placeholders; add --metadata aws, which gives the \
             program live credentials"
                .to_owned()
        }
        (Some(_), _) => "it had a token for EKS that the program has signed itself".to_owned(),
        (None, Some(bound)) => format!(
            "to use provider {}, the program has to send the value of {}",
            bound.provider(),
            bound.key()
        ),
        (None, None) => "no attached provider is for that host".to_owned(),
    };
    let is_git = is_from(headers, "git/") || is_from(headers, "git-lfs/");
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
