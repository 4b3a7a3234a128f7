//! Gets tokens for the identity that a cloud gives to the replica's machine or pod. They are cached
//! for a few seconds, so that simultaneous mints share one request.
//!
//! As in the vendors' SDKs, only the replica's environment variables decide the address of a
//! metadata service. A refresh supplies only a [`HostRequest`], with parameters such as scopes.

mod aws;
mod azure;
mod google;
mod ibm;
pub(crate) mod request;
mod service;
pub(crate) mod shared;
mod token;
pub(crate) mod variables;

use std::time::Duration;

use evermint_core::mint::{Failure, FailureClass, FailureKind, Minted};
use tokio::time::{Instant, timeout};

use self::request::HostRequest;
use self::service::failed;
use self::shared::SharedAnswer;
use self::token::HostToken;
use crate::context::Attempt;
use crate::failure::redact::bounded;
use crate::failure::unsent;
use crate::http::deadline::within_deadline;

/// Longest time for all requests that one token needs.
pub(crate) const FETCH_TIMEOUT: Duration = Duration::from_secs(7);
/// Longest time for which mints share an answer. Azure allows a machine five requests per second.
const SHARE_MAX: Duration = Duration::from_secs(5);
/// The time for which mints share a failure.
const SHARE_FAILURE: Duration = Duration::from_secs(1);

impl HostRequest {
    fn remedy(&self) -> &'static str {
        match self {
            Self::Google(_) => google::REMEDY,
            Self::Aws => aws::REMEDY,
            Self::Azure { .. } => azure::REMEDY,
            Self::Ibm { .. } => ibm::REMEDY,
        }
    }
}

impl Attempt<'_> {
    /// The host's token, with the time that it has left.
    pub(crate) async fn host_token(&self, request: &HostRequest) -> Result<Minted, Failure> {
        Ok(self.ask_host(request).await?.minted)
    }

    /// Checks that the workspace may use the host's identity, and gets its token before the
    /// deadline.
    pub(crate) async fn ask_host(&self, request: &HostRequest) -> Result<HostToken, Failure> {
        self.context.host.allows(self.config)?;
        if self.context.transport.explanation.is_some() {
            let cause =
                format!("the first request asks the replica's host for its identity at {request}");
            return Err(unsent(cause, ""));
        }

        let answer = within_deadline(&*self.deadline, Box::pin(self.shared_answer(request))).await;

        // No refusal is final: an operator can assign an identity to the host without changing the
        // refresh.
        answer
            .unwrap_or_else(|| Err(failed("it did not answer before the deadline")))
            .map_err(|failure| Failure {
                class: match failure.class {
                    FailureClass::ConfigRefused | FailureClass::GrantRefused => {
                        FailureClass::UnknownRefusal
                    }
                    class => class,
                },
                kind: FailureKind::HostIdentity,
                cause: bounded(format!(
                    "no identity of the host at {request}: {}",
                    failure.cause
                )),
                remedy: format!(
                    "{}; outside of this cloud, use a key or --identity cluster",
                    request.remedy()
                ),
                ..failure
            })
    }

    /// Returns the cached token, or fetches one. Concurrent mints wait at the lock, so only one of
    /// them sends requests.
    async fn shared_answer(&self, request: &HostRequest) -> Result<HostToken, Failure> {
        let slot = self.context.host.slot(request);
        let mut slot = slot.lock().await;
        let shared = match slot.take().filter(|shared| Instant::now() < shared.until) {
            Some(shared) => slot.insert(shared),
            None => slot.insert(self.fetch(request).await),
        };

        // The lifetime counts from the request, which an earlier mint may have sent.
        let mut token = shared.result.clone()?;
        if let Some(lifetime) = &mut token.minted.lifetime {
            *lifetime = lifetime.saturating_sub(shared.asked_at.elapsed());
            if *lifetime < Duration::from_millis(500) {
                return Err(failed("its token has expired"));
            }
        }
        Ok(token)
    }

    /// Requests a token from the cloud's metadata service, and decides how long the result is
    /// cached.
    async fn fetch(&self, request: &HostRequest) -> SharedAnswer {
        let (variables, asked_at) = (&self.context.host.variables, Instant::now());
        let fetched = timeout(FETCH_TIMEOUT, async {
            match request {
                HostRequest::Google(scopes) => google::token(variables, scopes).await,
                HostRequest::Aws => aws::session(self, variables).await,
                HostRequest::Azure {
                    resource,
                    client_id,
                } => {
                    let minted =
                        azure::token(self, variables, resource, client_id.as_deref()).await?;
                    Ok(HostToken::from_jwt(minted, "oid"))
                }
                HostRequest::Ibm { profile, token_url } => {
                    ibm::token(self, variables, profile.as_ref(), token_url).await
                }
            }
        });
        let result = fetched
            .await
            .unwrap_or_else(|_| Err(failed("its metadata service does not answer")));

        // A token that expires soon is cached for only an eighth of its lifetime, but at least for
        // a quarter of a second.
        let cache_time = match &result {
            Ok(token) => token.minted.lifetime.map_or(SHARE_MAX, |left| {
                (left / 8).clamp(SHARE_FAILURE / 4, SHARE_MAX)
            }),
            Err(_) => SHARE_FAILURE,
        };
        SharedAnswer {
            asked_at,
            until: Instant::now() + cache_time,
            result,
        }
    }
}
