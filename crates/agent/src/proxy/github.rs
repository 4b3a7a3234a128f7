//! Chooses among several installations of GitHub Apps by the owner in a request's path.
//!
//! git and gh use one token per host, but an installation token is valid for only one *owner*, a
//! user or an organization. So if a sandbox has several, the program may send the wrong
//! placeholder. This module then substitutes the placeholder of the right installation. It learns
//! each installation's owner by asking GitHub.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_client::{Credential, Snapshot};
use http::header::{AUTHORIZATION, USER_AGENT};
use http::{HeaderValue, Method, Request, Uri};
use http_body_util::{BodyExt as _, Limited};

use crate::access;
use crate::proxy::target::ProxyTarget;
use crate::state::AgentState;
use crate::upstream::body;

const INSTALLATION_TOKEN_PREFIX: &[u8] = b"ghs_";

/// Limits on the request that asks GitHub for an installation's owner.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const LOOKUP_BYTES_MAX: usize = 1 << 20;

/// How long an owner is cached. An account can be renamed, and a provider can be given another
/// installation.
const OWNER_LIFETIME: Duration = Duration::from_secs(600);
/// How long a failed lookup is cached.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Whether an installation belongs to the owner in a request; the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    Yes,
    Unknown,
    No,
}

/// The sandbox's installation tokens that may be sent to `endpoint`.
fn installations<'a>(
    snapshot: &'a Snapshot,
    endpoint: &'a ProxyTarget,
) -> impl Iterator<Item = Credential<'a>> {
    endpoint.credentials(snapshot).filter(|credential| {
        let token = credential.token().value();
        token.is_some_and(|token| token.expose().starts_with(INSTALLATION_TOKEN_PREFIX))
            && enterprise_server(*credential).is_none() == is_github_com(&endpoint.host)
    })
}

pub(super) fn has_several_installations(snapshot: &Snapshot, endpoint: &ProxyTarget) -> bool {
    installations(snapshot, endpoint).nth(1).is_some()
}

/// Replaces the placeholder of an installation that belongs to another owner with that of the right
/// one.
///
/// The request is resolved afterwards as usual, so the rules of the chosen installation apply.
/// Returns `None` if it leaves the request alone.
pub(super) async fn choose_installation(
    state: &AgentState,
    endpoint: &ProxyTarget,
    request: &mut Request<()>,
) -> Option<()> {
    let uri = request.uri().clone();
    let owner = owner_in(&endpoint.host, uri.path())?;
    let header = request.headers().get(AUTHORIZATION)?.to_str().ok()?;
    let (is_basic, text) = match header.strip_prefix("Basic ") {
        Some(encoded) => (
            true,
            String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?,
        ),
        None => (false, header.to_owned()),
    };

    let snapshot = state.client.snapshot();
    let placeholders = snapshot.lasting_environment();
    let candidates: Vec<_> = installations(&snapshot, endpoint)
        .filter_map(|credential| Some((credential, placeholders.get(credential.key())?)))
        .collect();

    // The program's own choice stands if it may be right: two installations of one owner can have
    // different permissions.
    let (given, given_placeholder) = *candidates
        .iter()
        .find(|(_, placeholder)| text.contains(*placeholder))?;
    if fit(state, given, &uri, owner).await != Fit::No {
        return None;
    }

    let mut best = (Fit::No, given_placeholder);
    for (candidate, placeholder) in candidates {
        let fit = fit(state, candidate, &uri, owner).await;
        if fit < best.0 {
            best = (fit, placeholder);
        }
    }

    let text = text.replace(given_placeholder, best.1);
    let header = if is_basic {
        format!("Basic {}", STANDARD.encode(text))
    } else {
        text
    };
    request
        .headers_mut()
        .insert(AUTHORIZATION, header.try_into().ok()?);
    Some(())
}

/// The owner in the path of a REST call, or of a repository's own URL.
fn owner_in<'a>(host: &str, path: &'a str) -> Option<&'a str> {
    let is_api_host = host.starts_with("api.") || host.starts_with("uploads.");
    match path.split('/').collect::<Vec<_>>().as_slice() {
        ["", "repos" | "orgs", owner, ..] if is_api_host => Some(owner),
        ["", "api", "v3" | "uploads", "repos" | "orgs", owner, ..] => Some(owner),
        ["", owner, _, ..] if !is_api_host && *owner != "api" => Some(owner),
        _ => None,
    }
}

/// Whether an installation belongs to `owner`. If its owner is unknown, it stays a candidate unless
/// its access rules forbid the URL.
async fn fit(state: &AgentState, installation: Credential<'_>, uri: &Uri, owner: &str) -> Fit {
    match owner_of(state, installation).await {
        Some(known) if known.eq_ignore_ascii_case(owner) => Fit::Yes,
        None if access::allows_bare(installation, &Method::GET, uri) => Fit::Unknown,
        Some(_) | None => Fit::No,
    }
}

async fn owner_of(state: &AgentState, installation: Credential<'_>) -> Option<String> {
    if let Some((owner, _)) = state.github_owners.current().get(installation.provider()) {
        return owner.clone();
    }

    let owner = tokio::time::timeout(LOOKUP_TIMEOUT, look_up_owner(state, installation))
        .await
        .ok()
        .flatten();

    let lifetime = if owner.is_some() {
        OWNER_LIFETIME
    } else {
        RETRY_AFTER
    };
    let until = Instant::now() + lifetime;
    state
        .github_owners
        .current()
        .insert(installation.provider().to_owned(), (owner.clone(), until));
    owner
}

/// Asks GitHub for one of the installation's repositories, if the token's endpoints and rules allow
/// that.
async fn look_up_owner(state: &AgentState, installation: Credential<'_>) -> Option<String> {
    let api = match enterprise_server(installation) {
        Some(server) if server.ends_with(".ghe.com:443") => format!("api.{server}"),
        Some(server) => format!("{server}/api/v3"),
        None => "api.github.com".to_owned(),
    };
    let uri: Uri = format!("https://{api}/installation/repositories?per_page=1")
        .parse()
        .ok()?;
    if !access::allows_bare(installation, &Method::GET, &uri) {
        return None;
    }

    let mut authorization = {
        let snapshot = state.client.snapshot();
        let header = format!(
            "Bearer {}",
            snapshot.lasting_environment().get(installation.key())?
        );
        let resolver = snapshot
            .resolver(uri.host()?, uri.port_u16().unwrap_or(443), uri.path())
            .ok()?;
        let resolved = resolver
            .with_newest_values()
            .header(AUTHORIZATION.as_str(), header.as_bytes())
            .ok()??;
        HeaderValue::from_bytes(resolved.expose()).ok()?
    };
    authorization.set_sensitive(true);
    let request = Request::get(uri)
        .header(AUTHORIZATION, authorization)
        .header(USER_AGENT, "evermint-agent");

    let response = state
        .upstream()
        .call(request.body(body::empty()).ok()?)
        .await
        .ok()?;
    let content = Limited::new(response.into_body(), LOOKUP_BYTES_MAX)
        .collect()
        .await
        .ok()?;
    let listing: serde_json::Value = serde_json::from_slice(&content.to_bytes()).ok()?;
    listing["repositories"][0]["owner"]["login"]
        .as_str()
        .map(str::to_owned)
}

/// The host and port of the installation's GitHub Enterprise Server, if it has one. A profile can
/// allow such a token at github.com too, but the agent must not send it there by itself.
fn enterprise_server(installation: Credential<'_>) -> Option<String> {
    let server = installation
        .endpoints()
        .iter()
        .filter(|bound| !is_github_com(&bound.host))
        // The others are its subdomains.
        .min_by_key(|bound| bound.host.len())?;
    Some(format!("{}:{}", server.host, server.port))
}

fn is_github_com(host: &str) -> bool {
    host == "github.com"
        || host.ends_with(".github.com")
        || host.ends_with(".githubusercontent.com")
        || host.ends_with(".githubcopilot.com")
}
