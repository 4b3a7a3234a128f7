//! Aborts a running call when its sandbox loses the access that the call was made with (guarantee
//! G21 in `docs/guarantees.md`).
//!
//! An API usually checks a token only at the start of a request, so a stream could otherwise
//! continue for hours. Each call with a token therefore holds a `Lease`. It ends when the sandbox
//! is deleted, expires or is revoked, when the provider is detached from it, or when its user
//! disconnects the account. A replaced token and an outage of the cluster end nothing.

use std::future::pending;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use evermint_client::{Client, Snapshot};
use http::StatusCode;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;
use tokio::time::sleep;

use crate::error_response::ErrorResponse;
use crate::upstream::body::{Body, BoxError};

/// Longest wait for the end of a sandbox's lifetime without a look at the clock: timers stop while
/// the machine sleeps.
const CLOCK_CHECK: Duration = Duration::from_secs(1);

/// A future that completes, with the reason, when a stream has to be aborted.
pub(crate) type Cut = Pin<Box<dyn Future<Output = BoxError> + Send>>;

/// The access of a sandbox to these providers.
#[derive(Clone)]
pub(crate) struct Lease {
    client: Client,
    /// The name and the id of each provider. The id survives a rename, but a provider without
    /// credentials has none here.
    providers: Vec<(String, Option<String>)>,
}

/// Refuses a call if the sandbox no longer has access.
pub(crate) fn check(snapshot: &Snapshot) -> Result<(), ErrorResponse> {
    snapshot.ended().map_or(Ok(()), |cause| Err(refusal(cause)))
}

fn refusal(cause: &str) -> ErrorResponse {
    ErrorResponse::new(
        StatusCode::FORBIDDEN,
        "access-ended",
        format!("the sandbox no longer has access: {cause}"),
    )
}

/// Waits until a lease ends, and returns the error for the program. Without a lease, it never
/// completes.
pub(crate) async fn ended(lease: Option<&Lease>) -> ErrorResponse {
    let Some(lease) = lease else {
        return pending().await;
    };
    let mut changes = lease.client.subscribe();
    loop {
        let left = match lease.remaining() {
            Ok(left) => left,
            Err(ended) => return ended,
        };
        let clock = async {
            match left {
                Some(left) => sleep(left.min(CLOCK_CHECK)).await,
                None => pending().await,
            }
        };
        tokio::select! {
            Ok(_) = changes.changed() => {}
            () = clock => {}
        }
    }
}

impl Lease {
    pub(crate) fn new<'a>(client: &Client, providers: impl IntoIterator<Item = &'a str>) -> Self {
        let snapshot = client.snapshot();
        let id = |name: &str| {
            let credential = snapshot.credentials().find(|c| c.provider() == name)?;
            credential.provider_id().map(str::to_owned)
        };
        Self {
            client: client.clone(),
            providers: providers
                .into_iter()
                .map(|name| (name.to_owned(), id(name)))
                .collect(),
        }
    }

    /// The time until the sandbox expires, if it does. Fails if the lease has ended.
    fn remaining(&self) -> Result<Option<Duration>, ErrorResponse> {
        let snapshot = self.client.snapshot();
        check(&snapshot)?;
        for (name, id) in &self.providers {
            let same = snapshot
                .credentials()
                .find(|c| id.is_some() && c.provider_id() == id.as_deref());
            let provider = same.map_or(name.as_str(), |c| c.provider());
            if !snapshot.routes().any(|r| r.provider() == provider)
                && !snapshot.credentials().any(|c| c.provider() == provider)
            {
                return Err(refusal(&format!("provider {provider} was detached")));
            }
            if let Some(login) = snapshot
                .login_required(provider)
                .filter(|login| login.grant == "missing")
            {
                return Err(ErrorResponse::login_required(login));
            }
        }
        Ok(snapshot.remaining_lifetime())
    }

    pub(crate) fn into_cut(self) -> Cut {
        Box::pin(async move { ended(Some(&self)).await.message.into() })
    }

    /// Ends an upload with the lease, also if the program does not read the response.
    pub(crate) fn guard(self, body: Body) -> Body {
        Upload {
            body,
            cut: Some(self.into_cut()),
        }
        .boxed_unsync()
    }
}

struct Upload {
    body: Body,
    /// `None` once it has completed.
    cut: Option<Cut>,
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.cut.as_mut().map(|cut| cut.as_mut().poll(cx)) {
            Some(Poll::Pending) => Pin::new(&mut self.body).poll_frame(cx),
            Some(Poll::Ready(why)) => {
                self.cut = None;
                Poll::Ready(Some(Err(why)))
            }
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
