//! Lets Google's default credentials stand for each of the sandbox's providers for Google.
//!
//! An SDK gets one marked placeholder from the metadata endpoint, and sends it to all of Google's APIs.
//! At a host for which its provider has no token, it is exchanged for the placeholder of one that has.
//! That happens before the request is resolved, so the rules of the chosen provider apply.

use std::sync::atomic::Ordering;

use evermint_client::placeholder::{as_default, default_variable};
use evermint_client::{Credential, Snapshot};
use evermint_environment::vertex::{self, google_tokens};
use http::header::{AUTHORIZATION, UPGRADE, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method};

use crate::metadata::google_scopes::{CLOUD_PLATFORM, STORAGE_HOST, for_host};
use crate::metadata::placeholders::placeholder;
use crate::proxy::target::ProxyTarget;
use crate::state::AgentState;
use crate::telemetry::call_record::CallRecord;

/// Google's libraries send this variable in this header with all default credentials.
const QUOTA_VARIABLE: &str = "GOOGLE_CLOUD_QUOTA_PROJECT";
const QUOTA_HEADER: &str = "x-goog-user-project";

/// Whether the agent has to intercept a host without a credential in order to remove the placeholder.
pub(super) fn are_removed_at(state: &AgentState, endpoint: &ProxyTarget) -> bool {
    state.reads_public_storage.load(Ordering::Relaxed)
        && endpoint.host == STORAGE_HOST
        && endpoint.port == 443
}

/// Notes a tunnel of gRPC to Cloud Storage. gRPC asks for its token only after it has connected, and
/// gcsfs gives up on a public bucket if Google refuses the placeholder in that tunnel. Other clients
/// keep their tunnel, because downloads from this host often come from tools that do not trust the agent.
pub(super) fn notice_tunnel(state: &AgentState, endpoint: &ProxyTarget, headers: &HeaderMap) {
    let is_grpc = |client: &HeaderValue| client.as_bytes().starts_with(b"grpc-");
    if endpoint.host == STORAGE_HOST
        && headers.get(USER_AGENT).is_some_and(is_grpc)
        && state.program.get().is_some()
        && vertex::credential(&state.client.snapshot()).is_some()
    {
        state.reads_public_storage.store(true, Ordering::Relaxed);
    }
}

/// Replaces or removes the default credentials in `headers`, which are those that are sent for `head`.
pub(super) fn choose_provider(
    state: &AgentState,
    endpoint: &ProxyTarget,
    head: &Parts,
    headers: &mut HeaderMap,
    record: &mut CallRecord,
) {
    let Some(token) = bearer(headers) else { return };
    let Some(key) = default_variable(token) else {
        return;
    };
    record.decide(|| "default credentials".to_owned());

    let snapshot = state.client.snapshot();
    let own = snapshot.credential(key);
    if let Some(own) = own.filter(|own| own.endpoint(&endpoint.host, endpoint.port).is_some()) {
        remove_foreign_quota_project(&snapshot, own, headers, record);
        return;
    }
    if !is_current(&snapshot, key, token) {
        return;
    }

    let is_read =
        matches!(head.method, Method::GET | Method::HEAD) && !head.headers.contains_key(UPGRADE);
    if let Some(other) = for_host(&snapshot, &endpoint.host, endpoint.port) {
        let value = placeholder(&snapshot, other).map(|text| format!("Bearer {text}"));
        if let Some(Ok(value)) = value.map(HeaderValue::try_from) {
            headers.insert(AUTHORIZATION, value);
            remove_foreign_quota_project(&snapshot, other, headers, record);
        }
    } else if is_read && are_removed_at(state, endpoint) {
        headers.remove(AUTHORIZATION);
        // Only an account can charge a project.
        headers.remove(QUOTA_HEADER);
        record.decide(|| "sent anonymously, because no provider is for this host".to_owned());
    }
}

/// Removes the quota project of another provider than that of `token`. Google refuses an account that
/// lacks the permission `serviceusage.services.use` there.
fn remove_foreign_quota_project(
    snapshot: &Snapshot,
    token: Credential<'_>,
    headers: &mut HeaderMap,
    record: &mut CallRecord,
) {
    let Some(quota) = snapshot.plain().iter().find(|v| v.key == QUOTA_VARIABLE) else {
        return;
    };
    let is_sent = headers
        .get(QUOTA_HEADER)
        .is_some_and(|sent| *sent == *quota.value);

    // If two providers have the setting, only the first one gets the variable.
    let mut problems = snapshot.problems().iter();
    let has_setting = quota.provider == token.provider()
        || problems.any(|p| p.provider == token.provider() && p.key == QUOTA_VARIABLE);

    if is_sent && !has_setting && !may_be_gcloud_login(token) {
        headers.remove(QUOTA_HEADER);
        record.decide(|| format!("without the quota project of provider {}", quota.provider));
    }
}

/// Many APIs refuse a person's login with gcloud unless the call names some quota project. The
/// scopes of such a token are unknown, or include `openid`.
fn may_be_gcloud_login(token: Credential<'_>) -> bool {
    let scopes = token.scopes();
    let has_cloud_scope = scopes.iter().any(|scope| scope == CLOUD_PLATFORM);
    scopes.is_empty() || (has_cloud_scope && scopes.iter().any(|scope| scope == "openid"))
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}

/// Whether `token` is the marked placeholder of an attached provider for Google.
fn is_current(snapshot: &Snapshot, key: &str, token: &str) -> bool {
    let own = google_tokens(snapshot)
        .into_iter()
        .find(|own| own.key() == key);
    let marked = own.and_then(|own| as_default(&placeholder(snapshot, own)?));
    marked.as_deref() == Some(token)
}
