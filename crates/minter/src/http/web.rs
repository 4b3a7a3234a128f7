//! Downloads the keys of OpenID providers, with the address rules for issuers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::mint::MintDeadline;
use http::Method;
use http::header::{ACCEPT, HeaderValue};
use tokio::time::Instant;

use crate::config::Config;
use crate::http::endpoint::EndpointRefused;
use crate::http::transport::{IssuerRequest, IssuerResponse, NoAnswer, Transport};
use crate::{ANSWER_MAX, Error};

/// Timeout of one download.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Downloads documents. Its limits are counted separately from those of mints.
#[derive(Debug)]
pub struct WebClient(Transport);

/// A deadline that belongs to no ticket.
pub(crate) struct WebDeadline(Instant);

impl WebDeadline {
    pub(crate) fn after(time: Duration) -> Arc<dyn MintDeadline> {
        Arc::new(Self(Instant::now() + time))
    }
}

impl MintDeadline for WebDeadline {
    fn passed(&self) -> bool {
        Instant::now() >= self.0
    }

    fn remaining(&self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }
}

impl WebClient {
    /// Uses the rules for issuers, but not `allow_endpoints`, because the configuration of the replica names the documents.
    ///
    /// # Errors
    /// [`Error`] names the wrong setting.
    pub fn new(config: &Config) -> Result<Self, Error> {
        Transport::new(config).map(Self)
    }

    /// Downloads a page, within ten seconds.
    ///
    /// # Errors
    /// The problem in one sentence.
    pub async fn get(&self, url: &str) -> Result<Vec<u8>, String> {
        let mut request = IssuerRequest::bare(Method::GET, url);
        // kube-apiserver serves its keys only as the media type of RFC 7517 §8.5.
        let types = HeaderValue::from_static("application/json, application/jwk-set+json");
        request.headers.insert(ACCEPT, types);
        self.read(request, url).await
    }

    /// Checks that `issuers.allow_endpoints` lists a URL that a user has chosen.
    ///
    /// # Errors
    /// What is wrong with the URL.
    pub fn check_listed(&self, url: &str) -> Result<(), EndpointRefused> {
        let host = self.0.rules.check(url)?.authority;
        self.0.rules.admit(url, &BTreeSet::new()).map_err(|_| {
            EndpointRefused(format!(
                "is not allowed: list {host:?} in issuers.allow_endpoints of the replicas"
            ))
        })
    }

    /// Sends a request at most once. The response can have any status.
    ///
    /// # Errors
    /// Why there is no response within `timeout`.
    pub async fn send_within(
        &self,
        timeout: Duration,
        request: IssuerRequest,
    ) -> Result<IssuerResponse, NoAnswer> {
        let deadline = WebDeadline::after(timeout);
        let mut response = self.0.send(&deadline, request).await;

        // The transport's own texts speak of the deadline of a mint.
        if let Err(NoAnswer::Unsent { cause, .. } | NoAnswer::Lost { cause }) = &mut response
            && deadline.passed()
        {
            *cause = format!("no response within {} s", timeout.as_secs());
        }
        response
    }

    /// Sends a request, within ten seconds. The response can have any status.
    pub(crate) async fn send(&self, outgoing: IssuerRequest) -> Result<IssuerResponse, String> {
        let response = self.send_within(DOWNLOAD_TIMEOUT, outgoing).await;
        response.map_err(|no| match no {
            NoAnswer::Refused(refused) => format!("the endpoint {}", refused.0),
            NoAnswer::Unsent { cause, .. } | NoAnswer::Lost { cause } => cause,
        })
    }

    async fn read(&self, outgoing: IssuerRequest, url: &str) -> Result<Vec<u8>, String> {
        let answer = self.send(outgoing).await?;
        if !answer.status.is_success() {
            return Err(format!("{url} answered {}", answer.status));
        }
        let body = answer.body;
        let body = body.ok_or_else(|| format!("{url} answered more than {ANSWER_MAX} bytes"))?;
        Ok(body.to_vec())
    }
}
