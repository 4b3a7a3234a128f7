//! Identifies the credential behind a request to an issuer, for the minter's queues and circuit
//! breakers.
//!
//! There are breakers for each OAuth app and each workspace, so that one failing app does not block
//! the other users of its issuer.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::backoff::BackoffCause;
use crate::credential::{Credential, RefreshConfig};
use crate::id::Workspace;
use crate::losses::GrantSource;
use crate::strategy::ReplayPolicy;

/// The credential behind a request to an issuer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requester {
    /// The credential's workspace. Workspaces also take turns in an issuer's queue.
    pub workspace: Workspace,
    /// The grants whose losses count together with that of its own.
    pub source: GrantSource,
    /// A hash of the token endpoint and the OAuth client.
    pub app: u64,
    /// Whether its last mint failed in a way that its own material may have caused. Such
    /// credentials have separate breakers, so that their retries do not hold back the others.
    pub is_suspect: bool,
    /// Whether its grant can be lost with a response, because its refresh token is single-use.
    pub risks_grant: bool,
    /// Whether its last request may have reached the issuer, and has brought neither a token nor a
    /// refusal.
    pub may_have_spent_grant: bool,
    /// Whether it is one of the first retries after such a request. It may save the grant, or prove
    /// its loss.
    pub is_decisive_retry: bool,
}

impl Requester {
    /// The requester of a mint for `credential` with `config`.
    pub fn new(credential: &Credential, config: &RefreshConfig) -> Self {
        let client = config.material.get("client_id").map_or("", String::as_str);
        let endpoint = xxh3_64(config.token_url.as_bytes());
        let refresh = credential.refresh.as_ref();
        let cause = refresh.and_then(|refresh| Some(refresh.backoff()?.cause));
        let is_suspect = refresh.is_some_and(|refresh| refresh.failures() > 0)
            && cause != Some(BackoffCause::Unreachable);

        Self {
            workspace: credential.workspace.clone(),
            source: GrantSource::for_credential(credential),
            app: xxh3_64_with_seed(client.as_bytes(), endpoint),
            is_suspect,
            risks_grant: config.strategy.consumes_material() && config.replay != ReplayPolicy::Safe,
            may_have_spent_grant: credential.has_lost_mint()
                || cause == Some(BackoffCause::Unavailable),
            is_decisive_retry: credential.has_decisive_retry(),
        }
    }
}
