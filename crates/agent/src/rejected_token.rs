//! Tokens that an upstream rejected: reports each one once and waits for its replacement.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use evermint_client::{Client, Credential, Report, Route, Token};
use evermint_core::id::Generation;
use evermint_metrics::IntCounter;
use http::{HeaderMap, StatusCode};
use tokio::time::{Instant, timeout_at};

use crate::names;

/// Whether a response rejects the token itself: status 401, or 403 with a header that says so (AWS, and APIs that follow
/// [RFC 6750 §3.1](https://www.rfc-editor.org/rfc/rfc6750#section-3.1)). Another 403 is about permissions.
pub(crate) fn rejects_token(status: StatusCode, headers: &HeaderMap) -> bool {
    let says = |name: &str, words: &[&str]| {
        let value = headers.get(name).and_then(|value| value.to_str().ok());
        value.is_some_and(|value| words.iter().any(|word| value.contains(word)))
    };
    match status {
        StatusCode::UNAUTHORIZED => true,
        StatusCode::FORBIDDEN => {
            says(
                "x-amzn-errortype",
                &["ExpiredToken", "InvalidSignature", "UnrecognizedClient"],
            ) || says("www-authenticate", &["invalid_token"])
        }
        _ => false,
    }
}

/// A token that an upstream rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RejectedToken {
    /// `None` for a placeholder in a proxy request.
    route: Option<String>,
    provider: String,
    key: String,
    generation: u64,
}

impl RejectedToken {
    /// The current token of a route.
    pub(crate) fn of(route: Route<'_>) -> Self {
        Self::new(Some(route.name()), route.provider(), route.token())
    }

    /// The current token of a credential.
    pub(crate) fn of_credential(credential: Credential<'_>) -> Self {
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

    /// Whether there is another usable token now.
    fn is_replaced(&self, client: &Client) -> bool {
        let snapshot = client.snapshot();
        let current = match &self.route {
            Some(name) => snapshot
                .route(name)
                .map(|route| (Self::of(route), route.token())),
            None => snapshot
                .credential(&self.key)
                .map(|credential| (Self::of_credential(credential), credential.token())),
        };
        current.is_some_and(|(now, token)| {
            let same = now.provider == self.provider && now.key == self.key;
            (!same || now.generation > self.generation) && token.is_usable_now()
        })
    }
}

/// Reports of rejected tokens.
#[derive(Debug)]
pub(crate) struct RejectedTokens {
    bound: Duration,
    /// The last report for each credential.
    reported_tokens: Mutex<HashMap<(String, String), Reported>>,
    reports: IntCounter,
}

#[derive(Clone, Copy, Debug, Default)]
struct Reported {
    generation: u64,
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

    /// Reports a rejected token unless it was replaced or reported already. If `wait` is set, then
    /// waits for a new token until the call's deadline, at most for the configured time. Returns
    /// whether there is a new token.
    pub(crate) async fn newer(
        &self,
        client: &Client,
        token: &RejectedToken,
        wait: bool,
        deadline: Instant,
    ) -> bool {
        let mut changes = client.subscribe();
        if token.is_replaced(client) {
            return true;
        }
        if !self.report(client, token, deadline).await || !wait {
            return token.is_replaced(client);
        }
        let until = deadline.min(Instant::now() + self.bound);
        while !token.is_replaced(client) {
            if !matches!(timeout_at(until, changes.changed()).await, Ok(Ok(_))) {
                return token.is_replaced(client);
            }
        }
        true
    }

    /// Reports a rejected token once, within the call's deadline. Returns whether a new token is
    /// expected soon.
    async fn report(&self, client: &Client, token: &RejectedToken, deadline: Instant) -> bool {
        let credential = (token.provider.clone(), token.key.clone());
        let known = self.reported().get(&credential).copied();
        let known = known.unwrap_or_default();
        if known.generation >= token.generation {
            return known.replacement_expected;
        }
        let mut report = Reported {
            generation: token.generation,
            replacement_expected: true,
        };
        self.reported().insert(credential.clone(), report);
        self.reports.inc();
        tracing::warn!(
            { names::PROVIDER } = token.provider,
            { names::GENERATION } = token.generation,
            "an upstream rejected a token"
        );
        let generation = Generation(token.generation);
        let answer = client.report(&token.provider, &token.key, generation);
        match timeout_at(deadline, answer).await {
            Ok(Ok(Report::Due | Report::Superseded)) => {}
            Ok(Ok(Report::NotYet { .. } | Report::Stuck)) => {
                report.replacement_expected = false;
                self.reported().insert(credential, report);
            }
            // The next call reports it again. A new token may arrive anyway.
            Ok(Err(_)) | Err(_) => {
                self.reported().insert(credential, known);
            }
        }
        report.replacement_expected
    }

    fn reported(&self) -> MutexGuard<'_, HashMap<(String, String), Reported>> {
        let reported = self.reported_tokens.lock();
        reported.unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_403_rejects_the_token_only_if_it_says_so() {
        for (status, header, expected) in [
            (401, ("x", ""), true),
            (403, ("x", ""), false),
            (
                403,
                ("x-amzn-errortype", "ExpiredTokenException:http://…"),
                true,
            ),
            (403, ("x-amzn-errortype", "AccessDeniedException"), false),
            (
                403,
                ("www-authenticate", "Bearer error=\"invalid_token\""),
                true,
            ),
            (
                403,
                ("www-authenticate", "Bearer error=\"insufficient_scope\""),
                false,
            ),
            (
                500,
                ("www-authenticate", "Bearer error=\"invalid_token\""),
                false,
            ),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header.0, header.1.replace('…', "").parse().unwrap());
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(
                rejects_token(status, &headers),
                expected,
                "{status} {header:?}"
            );
        }
    }
}
