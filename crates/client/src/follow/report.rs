//! Sends reports to the cluster: that an API has rejected a token, and which calls a program has
//! made.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::time::UnixMs;
use evermint_proto::v1;
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_proto::v1::calls_client::CallsClient;
use evermint_proto::v1::report_token_response::Outcome;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::error::Error;
use crate::follow::connections::authenticated;
use crate::follow::failure::CallFailure;
use crate::login::token_source::TokenSource;

/// The cluster's answer to the report that an API has rejected a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// The cluster requests a new token from the issuer, and the client will receive it.
    Due,
    /// There is a newer value already, or it is about to arrive.
    Superseded,
    /// The token was replaced early too recently.
    NotYet {
        /// When a new value may be requested, on the cluster clock.
        not_before: UnixMs,
    },
    /// The cluster cannot get a new token until somebody corrects the credential.
    Stuck,
}

/// The replica from which the client currently gets its tokens. The background task publishes it,
/// so that reports and renewals of the sandbox's login use a replica that is known to work.
#[derive(Clone)]
pub(crate) struct ActiveEndpoint {
    pub(crate) channel: Channel,
    pub(crate) source: Option<Arc<dyn TokenSource>>,
    pub(crate) sandbox: String,
    pub(crate) workspace: String,
    /// The timeout of one call.
    pub(crate) bound: Duration,
}

impl ActiveEndpoint {
    /// Returns the outcome, and the remedy if there is one.
    pub(crate) async fn report(
        &self,
        report: v1::ReportTokenRequest,
    ) -> Result<(Report, Option<String>), Error> {
        let request = v1::ReportTokenRequest {
            sandbox: self.sandbox.clone(),
            workspace: self.workspace.clone(),
            ..report
        };
        let mut client = BundlesClient::new(self.channel.clone());
        let answer = self
            .call(request, |request| client.report_token(request))
            .await?;

        let report = match answer.outcome() {
            Outcome::Due => Report::Due,
            Outcome::Superseded => Report::Superseded,
            Outcome::NotYet => Report::NotYet {
                not_before: UnixMs(answer.not_before_ms.unwrap_or_default()),
            },
            Outcome::Stuck | Outcome::Unspecified => Report::Stuck,
        };
        Ok((report, Some(answer.remedy).filter(|text| !text.is_empty())))
    }

    pub(crate) async fn report_calls(&self, report: v1::CallReport) -> Result<(), Error> {
        let request = v1::ReportCallsRequest {
            sandbox: self.sandbox.clone(),
            workspace: self.workspace.clone(),
            report: Some(report),
        };
        let mut client = CallsClient::new(self.channel.clone());
        self.call(request, |request| client.report_calls(request))
            .await
            .map(drop)
    }

    pub(crate) async fn check_in(
        &self,
        request: v1::CheckInRequest,
    ) -> Result<v1::CheckInResponse, Error> {
        let mut client = CallsClient::new(self.channel.clone());
        self.call(request, |request| client.check_in(request)).await
    }

    /// Makes one call without retries, and converts its failure to the library's error.
    async fn call<M, T, F>(
        &self,
        message: M,
        method: impl FnOnce(tonic::Request<M>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = tonic::Result<tonic::Response<T>>>,
    {
        let attempt = async {
            let request = authenticated(self.source.as_deref(), message).await?;
            let answer = method(request).await;
            answer.map_err(|status| CallFailure::from_call(&status))
        };

        let late = |_| Error::Unanswered(format!("no answer within {:?}", self.bound));
        let failed = |failure: CallFailure| match failure.kind.refusal() {
            Some(refusal) => refusal.clone().into(),
            None => Error::Unanswered(failure.kind.to_string()),
        };
        let answer = timeout(self.bound, attempt).await.map_err(late)?;
        Ok(answer.map_err(failed)?.into_inner())
    }
}

impl fmt::Debug for ActiveEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ActiveEndpoint").finish_non_exhaustive()
    }
}
