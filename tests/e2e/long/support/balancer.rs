//! One address for all replicas, like a load balancer or a Kubernetes service.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use reqwest::redirect::Policy;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// Time for one request to one replica.
const TRY: Duration = Duration::from_secs(10);
/// Longest request in bytes.
const REQUEST_MAX: usize = 64 << 10;

/// Sends each request to a replica, and to the next one if that does not answer. Stopped when it is
/// dropped.
#[derive(Debug)]
pub(crate) struct Balancer {
    /// Its address: `http://127.0.0.1:PORT`.
    pub(crate) url: String,
    replicas: Arc<Replicas>,
    _server: JoinSet<()>,
}

/// A request that is passed on when this is dropped.
pub(crate) type HeldRequest = oneshot::Sender<()>;

#[derive(Debug)]
struct Replicas {
    http: reqwest::Client,
    urls: Vec<String>,
    current: AtomicUsize,
    /// The path whose next request is held.
    hold: Mutex<Option<(&'static str, oneshot::Sender<HeldRequest>)>>,
}

impl Balancer {
    /// Starts a load balancer for replicas at these addresses.
    ///
    /// # Panics
    /// If it cannot listen.
    pub(crate) async fn before(urls: Vec<String>) -> Self {
        Self::at((Ipv4Addr::LOCALHOST, 0).into(), urls).await
    }

    /// Like [`before`](Self::before), at an address that the replicas know already.
    pub(crate) async fn at(address: SocketAddr, urls: Vec<String>) -> Self {
        let http = reqwest::Client::builder().no_proxy().timeout(TRY);
        let http = http.redirect(Policy::none());
        let replicas = Arc::new(Replicas {
            http: http.build().expect("an HTTP client"),
            urls,
            current: AtomicUsize::default(),
            hold: Mutex::default(),
        });
        let router = Router::new()
            .fallback(forward)
            .with_state(Arc::clone(&replicas));
        let listener = TcpListener::bind(address).await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("its address"));
        let mut server = JoinSet::new();
        server.spawn(async move {
            axum::serve(listener, router).await.expect("it serves");
        });
        Self {
            url,
            replicas,
            _server: server,
        }
    }

    /// Holds the next request for a path before any replica sees it.
    pub(crate) fn hold(&self, path: &'static str) -> oneshot::Receiver<HeldRequest> {
        let (arrived, held) = oneshot::channel();
        *self.replicas.hold.lock().expect("no panic") = Some((path, arrived));
        held
    }
}

async fn forward(State(replicas): State<Arc<Replicas>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let Ok(body) = to_bytes(body, REQUEST_MAX).await else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    let is_meant = |(path, _): &mut (&str, _)| *path == head.uri.path();
    let hold = replicas.hold.lock().expect("no panic").take_if(is_meant);
    if let Some((_, arrived)) = hold {
        let (held, released) = oneshot::channel();
        drop(arrived.send(held));
        let _ = released.await;
    }
    for _ in &replicas.urls {
        let current = replicas.current.load(Ordering::Relaxed);
        let url = format!(
            "{}{}",
            replicas.urls[current % replicas.urls.len()],
            head.uri
        );
        let request = replicas.http.request(head.method.clone(), url);
        let request = request.headers(head.headers.clone()).body(body.clone());
        if let Ok(answer) = request.send().await {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = answer.status();
            *response.headers_mut() = answer.headers().clone();
            if let Ok(body) = answer.bytes().await {
                *response.body_mut() = Body::from(body);
                return response;
            }
        }
        replicas.current.fetch_add(1, Ordering::Relaxed);
    }
    StatusCode::BAD_GATEWAY.into_response()
}
