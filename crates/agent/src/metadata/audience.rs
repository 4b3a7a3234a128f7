//! Compares the audience that an SDK requests from the agent with the one for which a token was
//! issued.
//!
//! A token for another audience is not handed out. The API that the SDK calls would refuse it, and
//! could then misuse it at the API for which it is valid.

use std::collections::BTreeSet;

use evermint_client::{Credential, Snapshot};
use evermint_environment::azure;
use jsonwebtoken::dangerous::insecure_decode_claims;
use serde_json::Value;

use super::MetadataProblem;

/// Names under which one API of Microsoft accepts tokens, with its application id
/// ([list](https://learn.microsoft.com/troubleshoot/entra/entra-id/governance/verify-first-party-apps-sign-in)).
#[rustfmt::skip]
const SAME_RESOURCE: [&[&str]; 8] = [
    &["management.azure.com", "management.core.windows.net", "797f4846-ba00-4fd7-ba43-dac1f8f63013"],
    &["management.usgovcloudapi.net", "management.core.usgovcloudapi.net"],
    &["management.chinacloudapi.cn", "management.core.chinacloudapi.cn"],
    &["graph.microsoft.com", "00000003-0000-0000-c000-000000000000"],
    &["app.vssps.visualstudio.com", "499b84ac-1321-427f-aa17-267ca6975798"],
    &["vault.azure.net", "cfa8b339-82a2-471a-a3c9-0fc0be7a4093"],
    &["storage.azure.com", "e406a681-f3d4-42a8-90b6-c2b029497af1"],
    &["cognitiveservices.azure.com", "ai.azure.com", "7d312290-28c8-473c-a0ed-8e53749b6d6d"],
];

/// The domains of the services that take tokens of Microsoft Entra.
#[rustfmt::skip]
const MICROSOFT_DOMAINS: [&str; 12] = [
    ".azure.com", ".azure.net", ".azure.us", ".azure.cn", ".windows.net", ".usgovcloudapi.net",
    ".chinacloudapi.cn", ".microsoft.com", ".microsoft.us", ".dynamics.com", ".office.com", ".sharepoint.com",
];

/// Refuses `requested` if the token of `credential` is known to be for another resource of
/// Microsoft Entra.
pub(super) fn check_azure(
    credential: Credential<'_>,
    token: &str,
    requested: &str,
) -> Result<(), MetadataProblem> {
    let minted = azure_resources(credential, token);
    let name = normalize_resource(requested);
    let fits = credential.endpoint(&name, 443).is_some()
        || minted
            .iter()
            .any(|own| may_be_same(&normalize_resource(own), &name));
    refuse_unless(fits, credential.provider(), &minted, requested)
}

/// The sandbox's Entra token that is known to be for `requested`. A user's login counts only if no
/// other token does.
pub(super) fn choose_azure<'a>(
    snapshot: &'a Snapshot,
    requested: &str,
) -> Result<Credential<'a>, MetadataProblem> {
    let name = normalize_resource(requested);
    let has_exactly = |token: Credential<'_>| current_resources(token).any(|own| own == name);

    // Foundry's projects need their own resource, although its models also take Azure OpenAI's.
    let is_foundry =
        name.starts_with("ai.azure.") && azure::entra_tokens(snapshot).any(has_exactly);
    if let Some(token) = azure::entra_credential(snapshot)
        && is_for_azure_openai(token, requested)
        && (has_exactly(token) || !is_foundry)
    {
        return Ok(token);
    }

    let mut matching = Vec::from_iter(
        azure::entra_tokens(snapshot)
            .filter(|token| current_resources(*token).any(|own| is_same(&own, &name))),
    );
    if is_foundry {
        matching.retain(|token| has_exactly(*token));
    }
    if matching.is_empty() {
        let logins = login_resources(snapshot).into_iter();
        let logins = logins.filter(|(_, own)| is_same(own, &name));
        matching.extend(logins.map(|(login, _)| login));
    }

    let mut matching = matching.into_iter();
    let first = matching.next();
    let first = first.ok_or_else(|| MetadataProblem::NoAudience(requested.to_owned()))?;

    match matching.find(|other| other.provider() != first.provider()) {
        None => Ok(first),
        Some(second) => Err(MetadataProblem::SameAudience {
            first: first.provider().to_owned(),
            second: second.provider().to_owned(),
            requested: requested.to_owned(),
        }),
    }
}

/// The resources for which [`choose_azure`] may find a token, each without scheme and in lower case.
pub(super) fn known_azure_resources(snapshot: &Snapshot) -> BTreeSet<String> {
    let listed = SAME_RESOURCE.iter().flat_map(|names| names.iter());
    let listed = listed.map(|name| (*name).to_owned());
    let own = azure::entra_tokens(snapshot).flat_map(current_resources);
    let of_logins = login_resources(snapshot).into_iter().map(|(_, own)| own);
    listed.chain(own).chain(of_logins).collect()
}

/// Each login with each of its normalized resources. Only a resource of Microsoft shows that a login
/// is at Entra, because the scopes of other issuers can be URLs too.
fn login_resources(snapshot: &Snapshot) -> Vec<(Credential<'_>, String)> {
    const GRAPH: &str = "graph.microsoft.com";
    let is_microsofts = |name: &String| {
        group(name).is_some() || MICROSOFT_DOMAINS.iter().any(|end| name.ends_with(end))
    };

    let mut found = Vec::new();
    for login in snapshot.credentials().filter(|c| !c.scopes().is_empty()) {
        let mut resources = Vec::from_iter(current_resources(login));

        // Graph's scopes need no resource, and the token of a personal account is no JWT.
        if resources.is_empty() && login.endpoint(GRAPH, 443).is_some() {
            resources.push(GRAPH.to_owned());
        }
        let resources = resources.into_iter().filter(is_microsofts);
        found.extend(resources.map(|resource| (login, resource)));
    }
    found
}

/// The normalized resources of a credential with its current token.
fn current_resources(credential: Credential<'_>) -> impl Iterator<Item = String> {
    let token = credential
        .token()
        .value()
        .and_then(|value| value.expose_str());
    let resources = azure_resources(credential, token.unwrap_or_default()).into_iter();
    resources.map(|resource| normalize_resource(&resource))
}

/// The resources that a token of `credential` was minted for.
fn azure_resources(credential: Credential<'_>, token: &str) -> Vec<String> {
    // A scope is a resource and a permission. A static token has no scopes.
    let scopes = credential.scopes().iter();
    let resources = scopes.filter_map(|scope| Some(scope.rsplit_once('/')?.0.to_owned()));
    resources.chain(audience_claim(token)).collect()
}

/// Whether `requested` is known to be the resource of a token for Azure OpenAI.
fn is_for_azure_openai(credential: Credential<'_>, requested: &str) -> bool {
    let name = normalize_resource(requested);
    let is_of_scope = |scope: &String| normalize_resource(scope) == name;

    // The domain ends with the name of the cloud.
    name.starts_with("cognitiveservices.azure.")
        || name.starts_with("ai.azure.")
        || credential.scopes().iter().any(is_of_scope)
}

/// Refuses `requested` if the identity token names other audiences.
pub(super) fn check_google(
    provider: &str,
    token: &str,
    requested: &str,
) -> Result<(), MetadataProblem> {
    let minted = audience_claim(token);
    let is_requested = |own: &String| own.trim_end_matches('/') == requested.trim_end_matches('/');
    refuse_unless(
        minted.iter().any(is_requested),
        provider,
        &minted,
        requested,
    )
}

/// Returns the error for a mismatch. Nothing is refused if the token's audience or the requested
/// one is unknown.
fn refuse_unless(
    fits: bool,
    provider: &str,
    minted: &[String],
    requested: &str,
) -> Result<(), MetadataProblem> {
    match minted.first() {
        Some(minted) if !fits && !requested.is_empty() => Err(MetadataProblem::OtherAudience {
            provider: provider.to_owned(),
            minted: minted.clone(),
            requested: requested.to_owned(),
        }),
        _ => Ok(()),
    }
}

/// The claim `tid` of a credential's current token.
pub(super) fn tenant(credential: Credential<'_>) -> Option<String> {
    let token = credential.token().value()?.expose_str()?;
    let claims: Value = insecure_decode_claims(token).ok()?;
    Some(claims.get("tid")?.as_str()?.to_owned())
}

/// The claim `aud` of a JWT; empty for other tokens.
fn audience_claim(token: &str) -> Vec<String> {
    let claims: Value = insecure_decode_claims(token).unwrap_or_default();
    let audiences = match claims.get("aud") {
        Some(Value::Array(several)) => several.iter().collect(),
        one => Vec::from_iter(one),
    };
    let texts = audiences.into_iter().filter_map(Value::as_str);
    texts.map(str::to_owned).collect()
}

/// A resource without scheme, `/.default` and trailing slash, in lower case.
fn normalize_resource(text: &str) -> String {
    let text = text.split_once("://").map_or(text, |(_, rest)| rest);
    let text = text.trim_end_matches("/.default").trim_end_matches('/');
    text.to_ascii_lowercase()
}

/// Whether two names certainly mean one resource.
fn is_same(a: &str, b: &str) -> bool {
    a == b || group(a).is_some_and(|of_a| Some(of_a) == group(b))
}

/// Whether two names may mean one resource. An unlisted application id may stand for any unlisted
/// URI.
fn may_be_same(a: &str, b: &str) -> bool {
    let is_id =
        |name: &str| name.len() == 36 && name.bytes().all(|b| b == b'-' || b.is_ascii_hexdigit());
    let are_unlisted = group(a).is_none() && group(b).is_none();
    is_same(a, b) || (are_unlisted && is_id(a) != is_id(b))
}

/// The position of a name's resource in [`SAME_RESOURCE`].
fn group(name: &str) -> Option<usize> {
    // Azure Storage also takes the URL of an account as the resource.
    let is_account = name.ends_with(".core.windows.net") && !name.starts_with("management.");
    let name = if is_account {
        "storage.azure.com"
    } else {
        name
    };
    SAME_RESOURCE.iter().position(|names| names.contains(&name))
}
