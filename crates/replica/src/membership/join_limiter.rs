//! Limits the calls of replicas that are not authenticated yet, so that unfinished ones cannot fill
//! the memory.
//!
//! This middleware wraps the service that new replicas call. It does not refuse new calls when it
//! is full. Instead, it cancels the oldest unfinished one, so that stalled calls cannot block a
//! real join.

use std::sync::Arc;
use std::task::{Context, Poll};

use evermint_tls::NewestCalls;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;

/// Maximum length of a message, in bytes.
pub(crate) const BYTES_MAX: usize = 4 * 1024;

/// A call is cancelled once this many later calls have begun. So the messages of unfinished calls
/// take at most 16 MiB.
const UNFINISHED_MAX: usize = 4_096;

/// A service for new replicas with a limited number of unfinished calls.
#[derive(Clone)]
pub(crate) struct JoinLimiter<S> {
    service: S,
    calls: Arc<NewestCalls>,
}

impl<S> JoinLimiter<S> {
    pub(crate) fn new(service: S) -> Self {
        Self {
            service,
            calls: Arc::new(NewestCalls::new(UNFINISHED_MAX)),
        }
    }
}

impl<S: NamedService> NamedService for JoinLimiter<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for JoinLimiter<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = !>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<Self::Response, !>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let answering = self.service.call(request);
        let ended = self.calls.begin();
        Box::pin(async {
            tokio::select! {
                biased;
                answer = answering => answer,
                _ = ended => {
                    let problem = "too many unfinished calls of new replicas; try again";
                    Ok(Status::resource_exhausted(problem).into_http())
                }
            }
        })
    }
}
