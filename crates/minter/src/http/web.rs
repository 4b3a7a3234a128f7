//! HTTP requests outside of mints, such as for the keys of OpenID providers. They have the SSRF
//! protection of mints.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::mint::MintDeadline;
use http::header::{ACCEPT, HeaderValue};
use http::{Method, StatusCode};
use tokio::time::Instant;

use crate::config::Config;
use crate::http::endpoint::{EndpointProblem, EndpointRefused};
use crate::http::transport::{IssuerRequest, IssuerResponse, NoAnswer, Transport};
use crate::{ANSWER_MAX, Error};

/// Timeout of one download.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Downloads documents. Its limits are counted separately from those of mints.
#[derive(Debug)]
pub struct WebClient(Transport);

/// Why a download failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum WebError {
    #[error("the endpoint {0}")]
    Refused(EndpointProblem),
    /// The transport's description of a request without a complete response.
    #[error("{cause}")]
    NoResponse { cause: String },
    #[error("{url} answered {status}")]
    Status { url: String, status: StatusCode },
    #[error("{url} answered more than {ANSWER_MAX} bytes")]
    TooLong { url: String },
}

/// A deadline for work that has no ticket, such as a download or a login.
pub(crate) struct FixedDeadline(Instant);

impl FixedDeadline {
    pub(crate) fn after(time: Duration) -> Arc<dyn MintDeadline> {
        Arc::new(Self(Instant::now() + time))
    }
}

impl MintDeadline for FixedDeadline {
    fn passed(&self) -> bool {
        Instant::now() >= self.0
    }

    fn remaining(&self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }
}

impl WebClient {
    /// Uses the rules for issuers, but not `allow_endpoints`, because the configuration of the
    /// replica names the documents.
    ///
    /// # Errors
    /// [`Error`] names the wrong setting.
    pub fn new(config: &Config) -> Result<Self, Error> {
        Transport::new(config).map(Self)
    }

    /// Downloads a page, within ten seconds.
    ///
    /// # Errors
    /// If the URL is not allowed, or there is no successful response.
    pub async fn get(&self, url: &str) -> Result<Vec<u8>, WebError> {
        let mut request = IssuerRequest::bare(Method::GET, url);
        // kube-apiserver serves its keys only as the media type of RFC 7517 §8.5.
        let types = HeaderValue::from_static("application/json, application/jwk-set+json");
        request.headers.insert(ACCEPT, types);
        let answer = self.send(request).await?;
        let (url, status) = (url.to_owned(), answer.status);
        if !status.is_success() {
            return Err(WebError::Status { url, status });
        }
        Ok(answer.body.ok_or(WebError::TooLong { url })?.to_vec())
    }

    /// Checks that `issuers.allow_endpoints` lists a URL that a user has chosen.
    ///
    /// # Errors
    /// What is wrong with the URL.
    pub fn check_listed(&self, url: &str) -> Result<(), EndpointRefused> {
        let host = self.0.rules.check(url)?.authority;
        self.0
            .rules
            .admit(url, &BTreeSet::new())
            .map_err(|_| EndpointRefused(EndpointProblem::NotListed { host }))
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
        let deadline = FixedDeadline::after(timeout);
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
    pub(crate) async fn send(&self, outgoing: IssuerRequest) -> Result<IssuerResponse, WebError> {
        let response = self.send_within(DOWNLOAD_TIMEOUT, outgoing).await;
        response.map_err(|no| match no {
            NoAnswer::Refused(refused) => WebError::Refused(refused.0),
            NoAnswer::Unsent { cause, .. } | NoAnswer::Lost { cause } => {
                WebError::NoResponse { cause }
            }
        })
    }
}
