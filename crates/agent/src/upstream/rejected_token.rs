//! Reports a token that an API has rejected to the cluster, which may then replace it early, and
//! waits for the replacement.
//!
//! A token is identified by its provider, the key of its credential, and its generation.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use evermint_client::{Client, Credential, Report, Route, Token};
use evermint_core::id::Generation;
use evermint_core::refused_token::CONFIRM_AFTER;
use evermint_core::suggest;
use evermint_core::suggestion::Target;
use evermint_metrics::IntCounter;
use evermint_runtime::lock;
use http::Uri;
use jiff::Timestamp;
use tokio::time::{Instant, timeout_at};

use crate::telemetry::names;

/// A token is reported again if an API still rejects it after this time, because the cluster may be
/// willing to replace it by then.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// How often the cluster is asked whether a key's command is still running. If that prints the same
/// key, no new bundle ends the wait.
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A token that an upstream rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RejectedToken {
    /// The model route from which the token came; `None` for a request to the proxy.
    route: Option<String>,
    pub(super) provider: String,
    pub(super) key: String,
    generation: u64,
    /// Whether it has no expiry, like an API key.
    pub(super) is_key: bool,
    /// The scheme, host and port of the upstream.
    origin: String,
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
            is_key: token.is_usable_now() && token.remaining_lifetime().is_none(),
            origin: String::new(),
        }
    }

    fn credential(&self) -> (String, String) {
        (self.provider.clone(), self.key.clone())
    }

    /// Names the upstream. The rest of its URL may contain the token.
    pub(crate) fn at(mut self, uri: &Uri) -> Self {
        if let (Some(scheme), Some(authority)) = (uri.scheme(), uri.authority()) {
            self.origin = format!("{scheme}://{authority}");
        }
        self
    }

    /// Whether a retry would have a different outcome: there is another usable token, or the user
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
            // After a restore, a new token can have a lower generation.
            (!same || now.generation != self.generation) && token.is_usable_now()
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
    /// The cluster's remedy in its last response about each credential.
    remedies: Mutex<HashMap<(String, String), Option<String>>>,
    /// When each refused key was last reported to work.
    acceptances: Mutex<HashMap<(String, String), Instant>>,
    /// The metric of reported tokens.
    reports: IntCounter,
    /// The cluster and the workspace for the commands in warnings.
    target: Target,
}

#[derive(Clone, Copy, Debug)]
struct Reported {
    generation: u64,
    at: Instant,
    /// Whether a new token is expected soon.
    replacement_expected: bool,
    /// Set if the cluster's rate limit has prevented a new token.
    limited_until: Option<Timestamp>,
}

impl Reported {
    fn is_recent(&self, token: &RejectedToken) -> bool {
        let interval = if token.is_key && self.replacement_expected {
            KEY_POLL_INTERVAL
        } else {
            REPORT_INTERVAL
        };
        self.at.elapsed() < interval
    }
}

impl RejectedTokens {
    pub(crate) fn new(bound: Duration, reports: IntCounter, target: Target) -> Self {
        Self {
            bound,
            reported_tokens: Mutex::default(),
            remedies: Mutex::default(),
            acceptances: Mutex::default(),
            reports,
            target,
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
            // A mint that fails for good brings no new bundle, so ask the cluster again.
            let interval = if token.is_key {
                KEY_POLL_INTERVAL
            } else {
                REPORT_INTERVAL
            };
            let wake = until.min(Instant::now() + interval);
            let keeps_waiting = match timeout_at(wake, changes.changed()).await {
                Ok(changed) => changed.is_ok(),
                Err(_) => wake < until && self.report(client, token, Some(until)).await,
            };
            if !keeps_waiting {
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
        let credential = token.credential();
        let mut report = Reported {
            generation: token.generation,
            at: Instant::now(),
            replacement_expected: true,
            limited_until: None,
        };

        // There is no value to report.
        if token.generation == 0 {
            return false;
        }
        let was_stuck = {
            let mut reported = lock(&self.reported_tokens);
            let known = reported.get(&credential);
            let known = known.filter(|known| known.generation == token.generation);
            match known {
                Some(known) if known.is_recent(token) => {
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
            let was_stuck = known.is_some_and(|known| !known.replacement_expected);
            reported.insert(credential.clone(), report);
            was_stuck
        };

        let generation = Generation(token.generation);
        let answer = async {
            let (outcome, remedy) = client
                .report_for_remedy(&token.provider, &token.key, generation, &token.origin)
                .await?;
            lock(&self.remedies).insert(credential.clone(), remedy);
            Ok::<_, evermint_client::Error>(outcome)
        };
        let answer = timeout_at(self.until(deadline), answer).await;
        match answer {
            Ok(Ok(Report::Due | Report::Superseded)) => {}
            Ok(Ok(outcome @ (Report::NotYet { .. } | Report::Stuck))) => {
                if matches!(outcome, Report::Stuck) && !token.is_key && !was_stuck {
                    tracing::warn!(
                        "the cluster cannot replace that token; {} shows the remedy",
                        self.target.aim(suggest!("explain {}", token.provider))
                    );
                }
                report.replacement_expected = false;
                report.limited_until = end_of_rate_limit(outcome);
                lock(&self.reported_tokens).insert(credential, report);
            }
            // The next call reports it again. A new token may arrive anyway.
            Ok(Err(_)) | Err(_) => {
                lock(&self.reported_tokens).remove(&credential);
            }
        }
        report.replacement_expected
    }

    /// Returns the task that reports that a refused key works, unless that was just done.
    pub(crate) fn acceptance(
        &self,
        client: &Client,
        token: RejectedToken,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let credential = token.credential();
        let mut acceptances = lock(&self.acceptances);
        if acceptances
            .get(&credential)
            .is_some_and(|at| at.elapsed() < REPORT_INTERVAL)
        {
            return None;
        }
        acceptances.insert(credential, Instant::now());

        let client = client.clone();
        Some(async move {
            // After a failure, a later call reports it again.
            let _ = client
                .report_acceptance(&token.provider, &token.key, Generation(token.generation))
                .await;
        })
    }

    /// What the cluster has advised after the last report about the token's credential.
    pub(super) fn remedy(&self, token: &RejectedToken) -> Option<String> {
        lock(&self.remedies).get(&token.credential())?.clone()
    }

    /// The end of the rate limit, if that kept the cluster from replacing this token.
    pub(super) fn limited_until(&self, token: &RejectedToken) -> Option<Timestamp> {
        let report = *lock(&self.reported_tokens).get(&token.credential())?;
        report
            .limited_until
            .filter(|_| report.generation == token.generation)
    }

    /// The end of a wait that begins now.
    fn until(&self, deadline: Option<Instant>) -> Instant {
        let until = Instant::now() + self.bound;
        deadline.map_or(until, |deadline| deadline.min(until))
    }
}

/// `None` also for the short wait in which the cluster expects a second report about a token that it
/// cannot replace at all.
fn end_of_rate_limit(outcome: Report) -> Option<Timestamp> {
    let Report::NotYet { not_before } = outcome else {
        return None;
    };
    let end = Timestamp::from_millisecond(not_before.0.try_into().ok()?).ok()?;
    (end > Timestamp::now() + CONFIRM_AFTER).then_some(end)
}
