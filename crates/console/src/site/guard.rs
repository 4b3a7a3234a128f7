//! Middleware that protects the console in the browser: it refuses cross-site changes and DNS
//! rebinding, and adds security headers.

use std::net::SocketAddr;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use evermint_core::network::is_loopback;

use super::scheme::{Scheme, host};

/// Scripts, styles and data come from this listener only.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
/// HSTS for a year.
const TLS_ONLY: &str = "max-age=31536000";

pub(crate) async fn guard(
    State(scheme): State<Scheme>,
    ConnectInfo(client): ConnectInfo<SocketAddr>,
    mut request: Request,
    next: Next,
) -> Response {
    // HTTP/2 sends the host as a pseudo-header. Copy it to `Host`, so that all code finds it there.
    let authority = request.uri().authority();
    if let Some(Ok(host)) = authority.map(|host| HeaderValue::try_from(host.as_str())) {
        request.headers_mut().insert(header::HOST, host);
    }
    if let Err(problem) = check(scheme, client, &request) {
        return (StatusCode::FORBIDDEN, problem).into_response();
    }

    // HSTS applies to all ports of a host, so on `localhost` it would lock out other servers.
    let is_tls_only = scheme == Scheme::Https && !is_local(request.headers());
    let mut response = next.run(request).await;
    let always = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
        (
            HeaderName::from_static("cross-origin-opener-policy"),
            "same-origin",
        ),
    ];
    let hsts = is_tls_only.then_some((header::STRICT_TRANSPORT_SECURITY, TLS_ONLY));
    for (name, value) in always.into_iter().chain(hsts) {
        let value = HeaderValue::from_static(value);
        response.headers_mut().insert(name, value);
    }
    response
}

fn is_local(headers: &HeaderMap) -> bool {
    let name = host(headers).parse::<Authority>();
    name.is_ok_and(|name| is_loopback(name.host()))
}

/// Without TLS, refuses every request that is not from and for this host. Also refuses changes that
/// do not come from a page of the console (CSRF).
fn check(scheme: Scheme, client: SocketAddr, request: &Request) -> Result<(), &'static str> {
    let headers = request.headers();

    // Checking the host name prevents DNS rebinding, in which another website points its own name
    // to this address.
    let is_here = client.ip().to_canonical().is_loopback() && is_local(headers);
    if scheme == Scheme::Http && !is_here {
        return Err(
            "without TLS, the console answers on http://localhost only: set console_listen, or use a \
             tunnel, such as `ssh -L` or `kubectl port-forward`\n",
        );
    }

    let origin = headers.get(header::ORIGIN);
    let is_ours = origin.is_some_and(|origin| *origin == scheme.origin(headers));
    if request.method().is_safe() || is_ours {
        Ok(())
    } else {
        Err("this form belongs to another site\n")
    }
}
