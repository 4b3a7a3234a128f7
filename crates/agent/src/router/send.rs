//! Sends one request to a model API, after the token of its route has been added.
//!
//! `Exchange` does the work that is shared with the proxy: it checks the access rules, sends the
//! request and records it. This file tells it which secrets the request contains, and how to
//! describe a failure.

use evermint_client::Route;
use evermint_core::secret::Secret;
use http::header::SET_COOKIE;
use http::{Request, Response, StatusCode, Version};

use crate::access::Content;
use crate::error_response::ErrorResponse;
use crate::router::gateway;
use crate::telemetry::names;
use crate::upstream::body::{Body, Recording};
use crate::upstream::exchange::{Attempt, Exchange, SentToken};
use crate::upstream::{Protocol, UpstreamFailure};
use crate::vendor::bedrock;

/// Returns the program's response, or `None` if the caller has to send another attempt with the
/// current token.
pub(super) async fn send_to_route(
    exchange: &mut Exchange<'_>,
    route: Route<'_>,
    request: Request<Body>,
    content: Content<'_>,
    streamed: Option<&Recording>,
) -> Result<Option<Response<Body>>, ErrorResponse> {
    let token = route.token();
    let sent = bedrock::key_in(request.headers())
        .map(Into::into)
        .or_else(|| token.value().map(Secret::first_line));
    let secret = sent.map(|value| (token.key().to_owned(), value));
    let attempt = Attempt {
        request,
        protocol: match exchange.version() {
            Version::HTTP_2 => Protocol::Negotiated,
            _ => Protocol::Http1,
        },
        tokens: &[SentToken::Route(route)],
        secrets: secret
            .into_iter()
            .chain(gateway::header_secrets(route))
            .collect(),
        content,
        streamed,
        connection: None,
    };
    let failed = |failure: &UpstreamFailure| {
        let text = format!("the upstream of route {:?}: {failure}", route.name());
        match failure {
            UpstreamFailure::Unreachable(_) | UpstreamFailure::Unprocessed(_) => {
                ErrorResponse::temporary("upstream-unreachable", text)
            }
            _ => ErrorResponse::new(StatusCode::BAD_GATEWAY, "upstream-broken", text),
        }
    };
    let began = std::time::Instant::now();
    let mut response = exchange.send(attempt, failed).await?;
    if let Some(response) = &mut response {
        // A cookie may be a session for the provider's account, so the program does not get it.
        response.headers_mut().remove(SET_COOKIE);
        tracing::debug!(
            { names::ROUTE } = route.name(),
            { names::STATUS } = response.status().as_u16(),
            { names::ELAPSED_MS } = began.elapsed().as_millis(),
            "inference call answered"
        );
    }
    Ok(response)
}
