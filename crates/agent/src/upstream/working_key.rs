//! Ends the warning about a refused key when a call shows that the key works.
//!
//! A successful read does not show that. Many APIs serve their list of models or other public data
//! without looking at the key. So the agent repeats such a read without any credential, and reports
//! the key only if the API refuses that.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_runtime::lock;
use http::header::USER_AGENT;
use http::{Request, Uri};
use tokio::time::Instant;

use crate::state::AgentState;
use crate::upstream::body;
use crate::upstream::rejected_token::RejectedToken;

/// How long the result of a read without a credential stands.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The most URLs that one sandbox has probed within the interval.
const PROBES_MAX: usize = 16;

/// The URLs that were recently read without a credential, and did not turn out to need one.
#[derive(Debug, Default)]
pub(crate) struct Probes(Mutex<HashMap<Uri, Instant>>);

impl Probes {
    /// Records a probe of `url`. Returns false if it is not due.
    fn begin(&self, url: &Uri) -> bool {
        let mut recent = lock(&self.0);
        recent.retain(|_, at| at.elapsed() < PROBE_INTERVAL);
        if recent.len() >= PROBES_MAX || recent.contains_key(url) {
            return false;
        }
        recent.insert(url.clone(), Instant::now());
        true
    }

    fn forget(&self, url: &Uri) {
        lock(&self.0).remove(url);
    }
}

/// Reports in the background that a call with `key` has succeeded. `read` is the call's URL if it
/// may be public.
pub(super) fn report(state: &Arc<AgentState>, key: RejectedToken, read: Option<&Uri>) {
    let probed = read.and_then(without_query);
    if probed.as_ref().is_some_and(|url| !state.probes.begin(url)) {
        return;
    }

    let shared = Arc::clone(state);
    state.tasks.spawn(async move {
        if let Some(url) = probed {
            if !needs_credential(&shared, &url).await {
                return;
            }
            shared.probes.forget(&url);
        }
        if let Some(report) = shared.rejected_tokens.acceptance(&shared.client, key) {
            report.await;
        }
    });
}

/// The query may contain the key.
fn without_query(url: &Uri) -> Option<Uri> {
    let mut parts = url.clone().into_parts();
    parts.path_and_query = Some(url.path().parse().ok()?);
    Uri::from_parts(parts).ok()
}

/// Whether the API refuses to serve `url` to anybody. Without a response, that is not known.
async fn needs_credential(state: &AgentState, url: &Uri) -> bool {
    let request = Request::get(url).header(USER_AGENT, "evermint");
    let Ok(request) = request.body(body::empty()) else {
        return false;
    };

    let answer = tokio::time::timeout(PROBE_TIMEOUT, state.upstream().call(request));
    let Ok(Ok(answer)) = answer.await else {
        return false;
    };

    // APIs use 400, 401, 403, 404 and 422 for a missing key.
    answer.status().is_client_error() && answer.status() != http::StatusCode::TOO_MANY_REQUESTS
}
