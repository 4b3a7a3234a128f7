//! The gRPC service `evermint.v1.Bundles`, from which agents get the tokens, routes and rules of a
//! sandbox.

use std::pin::Pin;

use evermint_core::credential::EarlyMintRefusal;
use evermint_core::id::{Generation, Position};
use evermint_proto::v1;
use evermint_proto::v1::encoded;
use evermint_proto::v1::encoded::bundles_server::Bundles;
use evermint_proto::v1::report_token_response::Outcome;
use futures::Stream;
use tonic::{Request, Response, Status};

use super::{Services, named, split_request};
use crate::auth::caller::{Call, Caller};
use crate::error::Error;
use crate::operations::reads::bundles::{SandboxName, TokenReport};
use crate::validate::RequestValidator;

#[tonic::async_trait]
impl Bundles for Services {
    async fn get_bundle(
        &self,
        request: Request<v1::GetBundleRequest>,
    ) -> Result<Response<encoded::GetBundleResponse>, Status> {
        let (call, request) = split_request(request)?;
        let sandbox = sandbox(&call, &request.sandbox, &request.workspace)?;
        let read = self
            .operations
            .read_bundle(&call, sandbox.as_ref(), &request);
        Ok(Response::new(read.await?))
    }

    async fn report_token(
        &self,
        request: Request<v1::ReportTokenRequest>,
    ) -> Result<Response<v1::ReportTokenResponse>, Status> {
        let (call, request) = split_request(request)?;
        let sandbox = sandbox(&call, &request.sandbox, &request.workspace)?;
        let mut fields = RequestValidator::default();
        let provider = fields.parse("provider", &request.provider);
        let key = fields.parse("credential_key", &request.credential_key);
        let report = fields.finish(|| {
            Some(TokenReport {
                provider: provider?,
                key: key?,
                generation: Generation(request.generation),
                origin: request.origin.clone(),
                is_accepted: request.accepted,
            })
        })?;

        let (credential, due) = self
            .operations
            .report_token(&call, sandbox.as_ref(), report)
            .await?;
        let (outcome, not_before) = match due {
            Ok(()) | Err(EarlyMintRefusal::InProgress) => (Outcome::Due, None),
            Err(EarlyMintRefusal::Superseded) => (Outcome::Superseded, None),
            Err(EarlyMintRefusal::Static | EarlyMintRefusal::Stopped) => (Outcome::Stuck, None),
            Err(EarlyMintRefusal::NotBefore(at)) => (Outcome::NotYet, Some(at)),
        };

        Ok(Response::new(v1::ReportTokenResponse {
            outcome: outcome.into(),
            generation: credential.generation.0,
            not_before_ms: not_before.map(|at| at.0),
            remedy: self
                .operations
                .remedy_for_refused(&credential)
                .unwrap_or_default(),
        }))
    }

    type WatchBundleStream = BundleStream;

    async fn watch_bundle(
        &self,
        request: Request<v1::WatchBundleRequest>,
    ) -> Result<Response<BundleStream>, Status> {
        let (call, request) = split_request(request)?;
        let sandbox = sandbox(&call, &request.sandbox, &request.workspace)?;
        let after = Position(request.min_generation);
        let watch = self
            .operations
            .watch_bundle(call, sandbox.as_ref(), after, request.known_revision)
            .await?;

        // The stream ends after its first error.
        let stream = futures::stream::try_unfold(watch, |mut watch| async {
            Ok(Some((watch.next().await?, watch)))
        });
        Ok(Response::new(Box::pin(stream)))
    }
}

/// The messages to a watcher.
pub(crate) type BundleStream =
    Pin<Box<dyn Stream<Item = Result<encoded::WatchBundleResponse, Status>> + Send>>;

/// Decodes the name or id of a sandbox. If a sandbox omits it, it means itself.
pub(super) fn sandbox(
    call: &Call,
    sandbox: &str,
    workspace: &str,
) -> Result<Option<SandboxName>, Error> {
    if sandbox.is_empty() && matches!(call.caller, Caller::Sandbox(_)) {
        return Ok(None);
    }
    let (workspace, name) = named(workspace, "sandbox", sandbox)?;
    Ok(Some(SandboxName { workspace, name }))
}

#[cfg(test)]
mod tests;
