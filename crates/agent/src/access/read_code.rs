//! Implements the access level `read-code`, which lets a program fetch from a git host such as
//! GitHub or GitLab, but not change anything there.
//!
//! Allowing only GET would not do: `git fetch`, Git LFS downloads and GraphQL queries all use POST.
//! This module recognizes those three, and refuses any POST that a server might take for something
//! else.

use evermint_client::AccessPolicy;
use evermint_core::access::AccessLevel;
use http::Method;
use http::header::CONTENT_TYPE;

use super::AccessRequest;
use super::request::{NormalPath, Reading, parameters};
use crate::model_api::json_object::JsonObject;

/// The paths of the GraphQL APIs.
const GRAPHQL: [&str; 2] = ["/graphql", "/api/graphql"];

/// Whether a path is that of the Git LFS batch API, whose body says whether it is for a download or
/// an upload.
pub(crate) fn is_lfs_batch(path: &str) -> bool {
    path.ends_with("/info/lfs/objects/batch")
}

/// Whether the decision on a POST to `path` depends on its body.
pub(crate) fn needs_body(policy: &AccessPolicy, path: &str) -> bool {
    super::is_read_code(policy) && (GRAPHQL.contains(&path) || is_lfs_batch(path))
}

/// Whether a request only reads. `method` is the one that the server may assume: the request's own,
/// or one from an override header.
pub(super) fn allows(request: &AccessRequest<'_>, method: &str) -> bool {
    let (path, query) = (request.uri.path(), request.uri.query().unwrap_or_default());
    if AccessLevel::ReadOnly.allows(method) {
        // Any other `service` begins a push, or gives out a token for a container registry.
        return parameters(query)
            .all(|(name, value)| name != "service" || value == "git-upload-pack");
    }
    // A POST must have no query, because Rails would prefer a parameter there to the checked one in
    // the body.
    if method != "POST" || request.method != Method::POST || !query.is_empty() {
        return false;
    }
    let members = request.content.members;
    if GRAPHQL.contains(&path) {
        return members.is_some_and(is_query);
    }
    let is_read = if is_lfs_batch(path) {
        members.is_some_and(is_download)
    } else {
        path.ends_with("/git-upload-pack")
            && request
                .headers
                .get_all(CONTENT_TYPE)
                .iter()
                .eq(["application/x-git-upload-pack-request"])
    };
    is_read && is_repository(request)
}

/// What this level would do with a request that `read-only` has refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Prospect {
    Allows,
    /// That depends on the body, which the agent has not read.
    AllowsIfItReads,
}

/// `None` if this level would refuse the request too.
pub(super) fn prospect(request: &AccessRequest<'_>) -> Option<Prospect> {
    if request.method != Method::POST || request.is_upgrade {
        return None;
    }
    if allows(request, "POST") {
        return Some(Prospect::Allows);
    }

    let path = request.uri.path();
    let depends_on_body = GRAPHQL.contains(&path) || (is_lfs_batch(path) && is_repository(request));
    let is_unread = request.content.members.is_none() && request.uri.query().is_none();
    (depends_on_body && is_unread).then_some(Prospect::AllowsIfItReads)
}

/// Whether the URL can only be that of a git repository. In the REST APIs and in GitLab's web
/// pages, an ending such as `/git-upload-pack` could be the name of a file that the POST creates.
fn is_repository(request: &AccessRequest<'_>) -> bool {
    let host = request.uri.host().unwrap_or_default();
    let is_api = ["api.", "uploads."]
        .iter()
        .any(|label| host.starts_with(label))
        || host.contains(".pkg.");
    !is_api
        && NormalPath::parse(request.uri.path(), false).is_ok_and(|path| {
            let path = path.get(Reading::Lenient);
            !path.starts_with("/api/") && !path.contains("/api/v4/") && !path.contains("/-/")
        })
}

/// Whether a request to the batch API of Git LFS only downloads.
fn is_download(members: &JsonObject) -> bool {
    let known = ["operation", "objects", "transfers", "ref", "hash_algo"];
    members.text("operation").as_deref() == Some("download") && has_only(members, &known)
}

fn has_only(members: &JsonObject, names: &[&str]) -> bool {
    members.names().all(|name| names.contains(&name))
}

/// Whether a GraphQL request contains only queries. The words `mutation` and `subscription` count
/// even in strings and comments, because parsers disagree about where those end.
fn is_query(members: &JsonObject) -> bool {
    let only_reads = |document: String| {
        let mut words = document.split(|c: char| !c.is_ascii_alphabetic());
        !words.any(|word| matches!(word, "mutation" | "subscription"))
    };
    has_only(members, &["query", "variables", "operationName"])
        && members.text("query").is_some_and(only_reads)
}
