//! Resolves the placeholders in requests that go through the proxy. `evermint-client` decides which
//! placeholder resolves at which endpoint.

use bytes::Bytes;
use evermint_client::Snapshot;
use evermint_client::placeholder::{BodyFormat as Kind, ResolveError, Resolver};
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Request, StatusCode, Uri};
use hyper::body::Incoming;

use crate::body::{self, Body, BodyError, OutgoingBody, full};
use crate::echo::SentSecret;
use crate::error_response::ErrorResponse;
use crate::proxy::ProxyTarget;
use crate::upstream::UpstreamLimits;

/// A request whose placeholders are resolved.
pub(crate) struct ResolvedRequest {
    /// The URI contains only path and query.
    pub(crate) head: Request<()>,
    pub(crate) body: Body,
    /// Whether the request contained placeholders.
    pub(crate) any: bool,
    /// The secrets that replaced them.
    pub(crate) secrets: Vec<SentSecret>,
}

/// The body of a request, as the program sent it.
pub(crate) enum OriginalBody {
    /// Its placeholders are resolved each time that it is sent.
    Rewritten(Kind, Bytes),
    /// It is sent as it is.
    Raw(OutgoingBody),
}

impl OriginalBody {
    /// Reads the body of a request to `endpoint` as far as that is necessary.
    ///
    /// # Errors
    /// The error response if the request must not be forwarded.
    pub(crate) async fn read(
        snapshot: &Snapshot,
        endpoint: &ProxyTarget,
        head: &Request<()>,
        body: Incoming,
        limits: &UpstreamLimits,
    ) -> Result<Self, ErrorResponse> {
        let kind = head
            .headers()
            .get(CONTENT_TYPE)
            .and_then(|v| Kind::of(v.to_str().ok()?));
        let is_plain = !head.headers().contains_key(CONTENT_ENCODING);
        let rewrites = snapshot
            .resolver(&endpoint.host, endpoint.port, target(head).as_str())?
            .rewrites_body();
        let read = match kind.filter(|_| rewrites && is_plain) {
            Some(kind) => body::read(body, limits.body_max)
                .await
                .map(|bytes| Self::Rewritten(kind, bytes)),
            None => OutgoingBody::of(body, limits.replay_max)
                .await
                .map(Self::Raw),
        };
        read.map_err(|e| unread(&e))
    }

    /// Whether it can be sent again.
    pub(crate) fn is_left(&self) -> bool {
        match self {
            Self::Rewritten(..) => true,
            Self::Raw(outgoing) => outgoing.is_left(),
        }
    }
}

fn target(head: &Request<()>) -> PathAndQuery {
    let target = head.uri().path_and_query().cloned();
    target.unwrap_or_else(|| PathAndQuery::from_static("/"))
}

/// Resolves every placeholder of a request to `endpoint`.
///
/// # Errors
/// The error response if the request must not be forwarded.
pub(crate) fn resolve(
    snapshot: &Snapshot,
    endpoint: &ProxyTarget,
    mut head: Request<()>,
    content: &mut OriginalBody,
) -> Result<ResolvedRequest, ErrorResponse> {
    let target = target(&head);
    let resolver = snapshot.resolver(&endpoint.host, endpoint.port, target.as_str())?;
    let mut any = false;
    let mut uri = Uri::from(target.clone());
    if let Some(resolved) = resolver.target(target.as_str())? {
        any = true;
        uri = Uri::try_from(resolved.expose()).map_err(|_| unfit())?;
    }
    *head.uri_mut() = uri;
    any |= headers(&resolver, head.headers_mut())?;
    let body = match content {
        OriginalBody::Rewritten(kind, bytes) => match resolver.body(*kind, bytes)? {
            Some(resolved) => {
                any = true;
                full(resolved.expose().to_vec())
            }
            None => full(bytes.clone()),
        },
        OriginalBody::Raw(outgoing) => outgoing.take().unwrap_or_else(body::empty),
    };
    Ok(ResolvedRequest {
        head,
        body,
        any,
        secrets: resolver.into_released(),
    })
}

fn headers(resolver: &Resolver<'_>, headers: &mut HeaderMap) -> Result<bool, ErrorResponse> {
    let mut any = false;
    for name in headers.keys() {
        resolver.verbatim(name.as_str().as_bytes())?;
    }
    for (name, value) in headers.iter_mut() {
        let resolved = resolver.header(name.as_str(), value.as_bytes());
        if let Some(resolved) = resolved? {
            any = true;
            *value = HeaderValue::from_bytes(resolved.expose()).map_err(|_| unfit())?;
            value.set_sensitive(true);
        }
    }
    Ok(any)
}

impl From<ResolveError> for ErrorResponse {
    fn from(error: ResolveError) -> Self {
        let status =
            StatusCode::from_u16(error.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self::new(status, error.reason(), error.to_string())
    }
}

fn unfit() -> ErrorResponse {
    let text = "a value contains characters that are not allowed in the place of its placeholder";
    ErrorResponse::new(StatusCode::INTERNAL_SERVER_ERROR, "credential_unfit", text)
}

fn unread(unread: &BodyError) -> ErrorResponse {
    let status = match unread {
        BodyError::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
        BodyError::Broken(_) => StatusCode::BAD_REQUEST,
    };
    ErrorResponse::new(
        status,
        "unreadable-body",
        format!("the body cannot be read: {unread}"),
    )
}
