//! The gRPC service `evermint.v1.Subscriptions`, from which shared agents get their sandboxes' bundles.

use std::sync::Arc;

use evermint_proto::v1;
use evermint_proto::v1::subscriptions_server::Subscriptions;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use tonic::{Request, Response, Status, Streaming};

use super::{Services, split_request};
use crate::auth::caller::origin;
use crate::auth::policy::FOLLOW_PATH;
use crate::error::{self, Error};
use crate::transport::denied_calls::DeniedCalls;

/// Room for as many subscriptions as a request may have.
pub(crate) const REQUEST_MAX: usize = 512 << 10;

#[tonic::async_trait]
impl Subscriptions for Services {
    type FollowStream = BoxStream<'static, Result<v1::FollowResponse, Status>>;

    async fn follow(
        &self,
        mut request: Request<Streaming<v1::FollowRequest>>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        let denied = request.extensions_mut().remove::<Arc<DeniedCalls>>();
        let denied = denied.ok_or_else(|| error::internal("the call was not admitted"))?;
        let (call, requests) = split_request(request)?;

        let by = origin(Some(&call.caller), call.from, call.replica);
        let replica = Arc::clone(&self.operations.replica);
        let count_refusal = Box::new(move |why: &Error| {
            denied.count(by.clone(), FOLLOW_PATH, why.reason.as_str(), replica.now());
        });

        let requests = requests
            .map_err(|_| error::invalid_field("request", "is malformed or too large"))
            .fuse();
        let follow = self
            .operations
            .follow(call.caller, requests.boxed(), count_refusal);
        Ok(Response::new(follow.await?.err_into().boxed()))
    }
}
