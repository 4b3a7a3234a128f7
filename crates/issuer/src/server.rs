//! Starts and stops the issuer's HTTP server on loopback.

use std::sync::Arc;

use axum::Router;
use axum::routing::{get, post};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::desk::Desk;
use crate::endpoints::wire::{Wire, WireListener};
use crate::endpoints::{admin, resource, revocation, token};
use crate::{Error, Handle};

/// Starts issuers.
#[derive(Debug)]
pub struct Issuer;

impl Issuer {
    /// Listens and serves until [`Running::shutdown`] is called or the result is dropped.
    ///
    /// # Errors
    /// [`Error::NotLoopback`] for an address that other hosts can reach, [`Error::Listen`] if the
    /// address is not available.
    pub async fn start(config: Config) -> Result<Running, Error> {
        let address = config.address;
        if !address.ip().is_loopback() {
            return Err(Error::NotLoopback(address));
        }
        let listen = |source| Error::Listen { address, source };
        let tcp = TcpListener::bind(address).await.map_err(listen)?;
        let url = format!("http://{}", tcp.local_addr().map_err(listen)?);

        let stop = CancellationToken::new();
        let desk = Arc::new(Desk::new(&config, url, stop.clone()));
        let mut router = Router::new()
            .route("/token", post(token::token))
            .route("/revoke", post(revocation::revoke))
            .route("/resource", get(resource::resource))
            .route("/v1/chat/completions", post(resource::model));
        if config.admin {
            router = router.nest("/admin", admin::router());
        }
        let service = router
            .with_state(Arc::clone(&desk))
            .into_make_service_with_connect_info::<Wire>();
        let listener = WireListener {
            tcp,
            stop: stop.clone(),
        };
        let server = tokio::spawn(async move {
            let serving =
                axum::serve(listener, service).with_graceful_shutdown(stop.cancelled_owned());
            if let Err(error) = serving.await {
                tracing::error!(%error, "issuer stopped");
            }
        });
        tracing::info!(url = desk.url, "issuer listening");
        Ok(Running {
            handle: Handle::new(desk),
            server: Some(server),
        })
    }
}

/// A running issuer. Dropping it also stops it, without waiting.
#[derive(Debug)]
pub struct Running {
    handle: Handle,
    server: Option<JoinHandle<()>>,
}

impl Running {
    /// `http://127.0.0.1:PORT`, without a trailing slash.
    pub fn url(&self) -> &str {
        self.handle.url()
    }

    /// The token endpoint.
    pub fn token_url(&self) -> String {
        self.handle.token_url()
    }

    /// The revocation endpoint ([RFC 7009](https://www.rfc-editor.org/rfc/rfc7009)).
    pub fn revoke_url(&self) -> String {
        format!("{}/revoke", self.url())
    }

    /// The base URL of a model API in the format of OpenAI's, which requires valid access tokens.
    pub fn model_url(&self) -> String {
        format!("{}/v1", self.url())
    }

    /// Controls and observes the issuer; may be cloned and kept.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Closes every connection, ends every held request, and waits until the server has ended.
    pub async fn shutdown(mut self) {
        self.handle.stop().await;
        if let Some(server) = self.server.take() {
            // The result does not matter: after a panic, or when its runtime ends, the server has
            // ended too.
            let _ = server.await;
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.handle.cancel();
    }
}
