//! Decides which of the sandbox's tokens Google's default credentials stand for, by the scopes that an
//! SDK requests.
//!
//! An SDK caches its token and uses it at any host, so `proxy::default_credentials` completes the
//! choice for each request.

use std::sync::atomic::Ordering;

use evermint_client::{Credential, Snapshot};
use evermint_environment::vertex;

use crate::metadata::MetadataProblem;
use crate::state::AgentState;

/// The scope for all of Google Cloud.
pub(crate) const CLOUD_PLATFORM: &str = "https://www.googleapis.com/auth/cloud-platform";
pub(crate) const STORAGE_HOST: &str = "storage.googleapis.com";

/// The token whose placeholder a request for `scopes` gets. `default` is the one for Vertex AI.
///
/// # Errors
/// If no token works for these scopes. Some clients then go on to read public data anonymously.
pub(super) fn choose<'a>(
    state: &AgentState,
    snapshot: &'a Snapshot,
    default: Credential<'a>,
    scopes: &str,
) -> Result<Credential<'a>, MetadataProblem> {
    let requested = Vec::from_iter(scopes.split([',', ' ', '+']).filter(|s| !s.is_empty()));
    let is_for_vertex =
        |scope: &&str| *scope == CLOUD_PLATFORM || scope.contains("/auth/aiplatform");
    if requested.is_empty() || requested.iter().any(is_for_vertex) {
        return Ok(default);
    }

    let tokens = vertex::google_tokens(snapshot);
    let has_all = |token: &&Credential<'_>| {
        let mut requested = requested.iter();
        requested.all(|scope| token.scopes().iter().any(|own| short(own) == short(scope)))
    };
    if let Some(token) = tokens.iter().find(has_all) {
        return Ok(*token);
    }
    if tokens
        .iter()
        .any(|token| vertex::is_for_all_of_cloud(*token))
    {
        return Ok(default);
    }

    // gcsfs reads a public bucket anonymously only if it finds no default credentials at all. The
    // proxy can remove the placeholder for it, but only a program that the agent has started is
    // known to trust the agent at a host without a credential.
    if requested.iter().any(|scope| is_for_storage(scope)) {
        if for_host(snapshot, STORAGE_HOST, 443).is_some() {
            return Ok(default);
        }
        if state.program.get().is_some() {
            state.reads_public_storage.store(true, Ordering::Relaxed);
            return Ok(default);
        }
    }
    Err(MetadataProblem::OtherAudience {
        provider: default.provider().to_owned(),
        minted: CLOUD_PLATFORM.to_owned(),
        requested: scopes.to_owned(),
    })
}

/// The first of the sandbox's tokens for Google that may be sent to a host, unless it is known to be
/// useless there.
pub(crate) fn for_host<'a>(
    snapshot: &'a Snapshot,
    host: &str,
    port: u16,
) -> Option<Credential<'a>> {
    // Cloud Storage refuses a token without its scope even for a public bucket.
    let lacks_scope = |token: &Credential<'_>| {
        let mut scopes = token.scopes().iter();
        host == STORAGE_HOST
            && !token.scopes().is_empty()
            && !scopes.any(|scope| scope.starts_with(CLOUD_PLATFORM) || is_for_storage(scope))
    };
    let mut tokens = vertex::google_tokens(snapshot).into_iter();
    tokens.find(|token| token.endpoint(host, port).is_some() && !lacks_scope(token))
}

/// A scope with `email` and `profile` in their short forms. Google grants them in the long ones.
fn short(scope: &str) -> &str {
    scope.trim_start_matches("https://www.googleapis.com/auth/userinfo.")
}

fn is_for_storage(scope: &str) -> bool {
    scope.contains("/auth/devstorage.")
}
