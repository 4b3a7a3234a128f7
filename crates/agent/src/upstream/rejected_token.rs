//! Reports a token that an API has rejected to the cluster, which may then replace it early, and
//! waits for the replacement.
//!
//! A token is identified by its provider, the key of its credential, and its generation.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use evermint_client::{Client, Credential, Report, Route, Token};
use evermint_core::id::Generation;
use evermint_metrics::IntCounter;
use tokio::time::{Instant, timeout_at};

use crate::telemetry::names;

/// A token is reported again if an API still rejects it after this time, because the cluster may be
/// willing to replace it by then.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A token that an upstream rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RejectedToken {
    /// The model route from which the token came; `None` for a request to the proxy.
    route: Option<String>,
    provider: String,
    key: String,
    generation: u64,
}

impl RejectedToken {
    /// The current token of a route.
    pub(crate) fn from_route(route: Route<'_>) -> Self {
        Self::new(Some(route.name()), route.provider(), route.token())
    }

    /// The current token of a credential.
    pub(crate) fn from_credential(credential: Credential<'_>) -> Self {
        Self::new(None, credential.provider(), credential.token())
    }

    fn new(route: Option<&str>, provider: &str, token: Token<'_>) -> Self {
        Self {
            route: route.map(str::to_owned),
            provider: provider.to_owned(),
            key: token.key().to_owned(),
            generation: token.generation().map_or(0, |g| g.0),
        }
    }

    /// Whether a retry would have a different outcome: there is a newer usable token, or the user
    /// has to log in.
    fn is_replaced(&self, client: &Client) -> bool {
        let snapshot = client.snapshot();
        if snapshot.login_required(&self.provider).is_some() {
            return true;
        }
        let current = match &self.route {
            Some(name) => snapshot
                .route(name)
                .map(|route| (Self::from_route(route), route.token())),
            None => snapshot
                .credential(&self.key)
                .map(|credential| (Self::from_credential(credential), credential.token())),
        };
        current.is_some_and(|(now, token)| {
            let same = now.provider == self.provider && now.key == self.key;
            (!same || now.generation > self.generation) && token.is_usable_now()
        })
    }
}

/// Reports rejected tokens to the cluster. Concurrent calls that fail with the same token cause
/// only one report.
#[derive(Debug)]
pub(crate) struct RejectedTokens {
    /// The longest wait for a new token.
    bound: Duration,
    /// The last report for each credential.
    reported_tokens: Mutex<HashMap<(String, String), Reported>>,
    /// The metric of reported tokens.
    reports: IntCounter,
}

#[derive(Clone, Copy, Debug)]
struct Reported {
    generation: u64,
    at: Instant,
    /// Whether a new token is expected soon.
    replacement_expected: bool,
}

impl RejectedTokens {
    pub(crate) fn new(bound: Duration, reports: IntCounter) -> Self {
        Self {
            bound,
            reported_tokens: Mutex::default(),
            reports,
        }
    }

    /// Reports a rejected token unless it was replaced, then waits for a new token until the call's
    /// deadline, at most for the configured time. Returns whether there is a new token.
    pub(crate) async fn newer(
        &self,
        client: &Client,
        token: &RejectedToken,
        deadline: Option<Instant>,
    ) -> bool {
        let mut changes = client.subscribe();
        if token.is_replaced(client) {
            return true;
        }
        if !self.report(client, token, deadline).await {
            return token.is_replaced(client);
        }

        let until = self.until(deadline);
        while !token.is_replaced(client) {
            if !matches!(timeout_at(until, changes.changed()).await, Ok(Ok(_))) {
                return token.is_replaced(client);
            }
        }
        true
    }

    /// Reports a rejected token unless that was just done, within the call's deadline. Returns
    /// whether a new token is expected soon.
    pub(crate) async fn report(
        &self,
        client: &Client,
        token: &RejectedToken,
        deadline: Option<Instant>,
    ) -> bool {
        let credential = (token.provider.clone(), token.key.clone());
        let mut report = Reported {
            generation: token.generation,
            at: Instant::now(),
            replacement_expected: true,
        };

        // Generation 0 is a static value, such as an API key, which the cluster cannot replace.
        if token.generation == 0 {
            return false;
        }
        {
            let mut reported = self.reported();
            let known = reported.get(&credential);
            let known = known.filter(|known| known.generation == token.generation);
            match known {
                Some(known) if known.at.elapsed() < REPORT_INTERVAL => {
                    return known.replacement_expected;
                }
                Some(_) => {}
                None => {
                    self.reports.inc();
                    tracing::warn!(
                        { names::PROVIDER } = token.provider,
                        { names::GENERATION } = token.generation,
                        "an upstream rejected a token"
                    );
                }
            }
            reported.insert(credential.clone(), report);
        }

        let generation = Generation(token.generation);
        let answer = client.report(&token.provider, &token.key, generation);
        match timeout_at(self.until(deadline), answer).await {
            Ok(Ok(Report::Due | Report::Superseded)) => {}
            Ok(Ok(Report::NotYet { .. } | Report::Stuck)) => {
                report.replacement_expected = false;
                self.reported().insert(credential, report);
            }
            // The next call reports it again. A new token may arrive anyway.
            Ok(Err(_)) | Err(_) => {
                self.reported().remove(&credential);
            }
        }
        report.replacement_expected
    }

    /// The end of a wait that begins now.
    fn until(&self, deadline: Option<Instant>) -> Instant {
        let until = Instant::now() + self.bound;
        deadline.map_or(until, |deadline| deadline.min(until))
    }

    fn reported(&self) -> MutexGuard<'_, HashMap<(String, String), Reported>> {
        let reported = self.reported_tokens.lock();
        reported.unwrap_or_else(PoisonError::into_inner)
    }
}
