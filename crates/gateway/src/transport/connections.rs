//! Serves HTTP/1 and HTTP/2 on all connections of the API.
//!
//! This uses hyper directly. tonic's own server would put five more layers around each request,
//! which take an eighth of the time of a token request.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Version;
use futures::{FutureExt as _, Stream, StreamExt as _};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::server::graceful::GracefulShutdown;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;

use crate::limits::bounds::Bounds;
use crate::transport::freshness;
use crate::transport::routes::Routes;

/// Bytes that a connection of HTTP/1.1 buffers, and so the limit of its headers. The longest token
/// has half of it.
const HTTP1_BUFFER_MAX: usize = 32 * 1024;

/// Answers the requests of all connections until `shutdown`, and then those that are running.
pub(crate) async fn serve<C>(
    incoming: impl Stream<Item = io::Result<C>>,
    routes: Arc<Routes>,
    bounds: &Bounds,
    is_behind_balancer: bool,
    shutdown: CancellationToken,
) where
    C: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let server = server(bounds);
    let running = GracefulShutdown::new();
    {
        // Dropped before the wait below, so that the port is closed.
        let mut incoming = pin!(incoming.take_until(shutdown.cancelled_owned()));
        while let Some(accepted) = incoming.next().await {
            let connection = match accepted {
                Ok(connection) => connection,
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a connection");
                    continue;
                }
            };
            let open =
                evermint_metrics::Counted::new(&routes.server.middleware.metrics.open_connections);
            let client = connection.connect_info();
            let routes = routes.clone();
            let answer = service_fn(move |mut request: Request<Incoming>| {
                request.extensions_mut().insert(client.clone());
                let may_close = is_behind_balancer && request.version() == Version::HTTP_11;
                let replica = Arc::clone(&routes.server.operations.replica);

                let answer = routes.clone().answer(request.map(Body::new));
                answer.map(move |mut response| {
                    freshness::report_contact(&replica, response.headers_mut(), may_close);
                    Ok::<_, !>(response)
                })
            });
            let connection = server.serve_connection(TokioIo::new(connection), answer);
            let connection = running.watch(connection.into_owned());
            tokio::spawn(async move {
                let _open = open;
                if let Err(error) = connection.await {
                    tracing::debug!(error, "connection failed");
                }
            });
        }
    }
    running.shutdown().await;
}

fn server(bounds: &Bounds) -> Builder<TokioExecutor> {
    let mut server = Builder::new(TokioExecutor::new());
    // With a timer, hyper also limits the time in which a header has to arrive.
    server
        .http1()
        .timer(TokioTimer::new())
        .max_buf_size(HTTP1_BUFFER_MAX);
    server
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(bounds.keepalive)
        .keep_alive_timeout(bounds.keepalive_timeout)
        .max_header_list_size(bounds.header_bytes)
        .max_pending_accept_reset_streams(bounds.resets)
        .max_local_error_reset_streams(bounds.errors)
        .max_concurrent_streams(bounds.streams);
    server
}
