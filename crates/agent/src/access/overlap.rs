//! Warns if a program can avoid the rules or the region of one provider by using a broader one, such as
//! that for all of Google Cloud beside that for Vertex AI.
//!
//! The broader token is not withheld there, because programs may rely on it.

use std::collections::BTreeSet;

use evermint_client::placeholder::host_matches;
use evermint_client::{Credential, Snapshot};
use evermint_environment::place::given_setting;
use evermint_environment::vertex;
use http::{Method, Uri};

use super::policy::RuleSets;
use super::{allows_bare, restricts};

/// Calls of models at Google and AWS, and any other write. A provider that refuses them all is no way
/// around.
const PROBES: [&str; 3] = [
    "/v1/projects/p/locations/l/publishers/google/models/m:generateContent",
    "/model/m/converse",
    "/",
];

pub(crate) fn warn(snapshot: &Snapshot) {
    let mut warned = BTreeSet::new();
    for narrow in snapshot.credentials() {
        let limit = if has_rules(narrow) {
            "rules"
        } else if given_setting(snapshot, narrow.provider(), vertex::REGION).is_some() {
            "region"
        } else {
            continue;
        };

        for broad in snapshot.credentials() {
            let (provider, other) = (narrow.provider(), broad.provider());
            if provider != other
                && let Some(host) = open_host(narrow, broad)
                && warned.insert((provider, other))
            {
                tracing::warn!(
                    "the token of provider {other} works at {host} too, so a program can avoid the \
                     {limit} of provider {provider} with it; give {other} a narrower account, or a \
                     rule such as --access {other}:read-only or --deny '{other}:POST'"
                );
            }
        }
    }
}

/// Whether it has a list of models, or a rule that is enforced.
fn has_rules(credential: Credential<'_>) -> bool {
    credential.access().is_some_and(|policy| {
        let sets = RuleSets::from_policy(policy);
        let mut all = sets.attachment.into_iter().chain(sets.endpoints);
        !policy.models.is_empty() || all.any(|set| !set.audit && restricts(set))
    })
}

/// A host of `narrow` at which `broad` can write too.
fn open_host<'a>(narrow: Credential<'a>, broad: Credential<'_>) -> Option<&'a str> {
    if are_for_different_services(narrow, broad) {
        return None;
    }

    // Two accounts at one service have the same hosts, and neither is the broader one.
    let narrow_hosts = Vec::from_iter(narrow.endpoints().iter().map(|e| e.host.as_str()));
    let mut further_patterns = Vec::from_iter(broad.endpoints().iter().map(|e| e.host.as_str()));
    further_patterns.retain(|pattern| !narrow_hosts.contains(pattern));

    let is_covered = |host: &&str| further_patterns.iter().any(|p| host_matches(p, host));
    let exact_hosts = narrow_hosts.into_iter().filter(|host| !host.contains('*'));
    exact_hosts
        .filter(is_covered)
        .find(|host| may_write(broad, host))
}

/// Whether both have scopes, and share none.
fn are_for_different_services(one: Credential<'_>, other: Credential<'_>) -> bool {
    match (one.scopes(), other.scopes()) {
        ([], _) | (_, []) => false,
        (own, others) => own.iter().all(|scope| !others.contains(scope)),
    }
}

fn may_write(credential: Credential<'_>, host: &str) -> bool {
    let mut urls = PROBES
        .iter()
        .filter_map(|path| format!("https://{host}{path}").parse::<Uri>().ok());
    urls.any(|uri| allows_bare(credential, &Method::POST, &uri))
}
