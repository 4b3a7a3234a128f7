//! The console's TLS listener, for browsers on other hosts.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use evermint_tls::{
    ClientAuth, ConnectionLimiter, ConnectionLimits, Error, Files, ParsedFiles, ServerConfigs,
};
use futures::StreamExt as _;
use hyper::body::Incoming;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::{Connected as _, TcpIncoming};

/// Time between two HTTP/2 pings. Their responses keep the connection of an open page from reaching
/// [`SILENCE_MAX`].
const PING_EVERY: Duration = Duration::from_secs(20);
/// A connection is closed after this time without data from the browser. It also bounds how long a
/// browser can wait for the result of a form.
const SILENCE_MAX: Duration = Duration::from_secs(90);
/// Maximum number of simultaneous requests on a connection.
const STREAMS_MAX: u32 = 64;
/// Maximum size of the headers of a request, in bytes.
const HEADERS_MAX: u16 = 32 * 1024;

/// Serves `pages` in the background until `closed`. Changed certificate files apply to new
/// connections.
pub(crate) fn start(
    listener: TcpListener,
    files: Files,
    pages: Router,
    closed: CancellationToken,
) -> Result<(), Error> {
    let config = |files: &ParsedFiles| {
        let mut config =
            evermint_tls::server_config(Arc::clone(&files.identity), ClientAuth::None)?;
        config.alpn_protocols.push(b"http/1.1".to_vec());
        Ok::<_, Error>(Arc::new(config))
    };
    let first = files.read()?;
    let (tell, configs) = watch::channel(config(&first)?);
    let follow = evermint_tls::follow(files, first, move |files| match config(files) {
        Ok(config) => drop(tell.send_replace(config)),
        Err(error) => tracing::warn!(%error, "cannot use the changed certificate of the console"),
    });
    tokio::spawn(closed.clone().run_until_cancelled_owned(follow));
    let accept = accept(listener, configs, pages, closed.clone());
    tokio::spawn(closed.run_until_cancelled_owned(accept));
    Ok(())
}

async fn accept(
    listener: TcpListener,
    configs: ServerConfigs,
    pages: Router,
    closed: CancellationToken,
) {
    let mut server = Builder::new(TokioExecutor::new());
    server
        .http1()
        .timer(TokioTimer::new())
        .max_buf_size(HEADERS_MAX.into());
    server
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_EVERY)
        .max_header_list_size(HEADERS_MAX.into())
        .max_concurrent_streams(STREAMS_MAX);

    let limits = ConnectionLimits {
        silence: SILENCE_MAX,
        ..ConnectionLimits::default()
    };
    let tcp = TcpIncoming::from(listener).with_nodelay(Some(true));
    let tcp = ConnectionLimiter::new(tcp, limits);
    let mut incoming = pin!(evermint_tls::incoming(tcp, configs));

    while let Some(accepted) = incoming.next().await {
        let Ok(stream) = accepted else { continue };
        let Some(browser) = stream.get_ref().0.connect_info().remote_addr else {
            continue;
        };
        let pages = TowerToHyperService::new(pages.clone());
        let answer = service_fn(move |mut request: hyper::Request<Incoming>| {
            let browser: ConnectInfo<SocketAddr> = ConnectInfo(browser);
            request.extensions_mut().insert(browser);
            pages.call(request)
        });
        let connection = server.serve_connection(TokioIo::new(stream), answer);
        let connection = connection.into_owned();
        tokio::spawn(closed.clone().run_until_cancelled_owned(async move {
            if let Err(error) = connection.await {
                tracing::debug!(error, "a connection to the console failed");
            }
        }));
    }
}
