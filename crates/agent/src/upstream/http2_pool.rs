//! Gives each HTTP/2 call a connection of its own, and reuses it after the call has completed.
//!
//! On a shared connection, calls beyond the server's stream limit would wait behind generations
//! that take minutes, and one broken connection would cut the calls of all programs. hyper's client
//! always shares its connection to a host, so this pool lends out whole clients.

use std::sync::{Arc, Mutex};

use evermint_runtime::lock;
use hyper_util::client::legacy::{Builder, Client};

use crate::upstream::body::Body;
use crate::upstream::connector::TlsConnector;

/// Maximum number of idle clients. Each has at most one connection per host.
const IDLE_MAX: usize = 64;

pub(super) type HttpClient = Client<TlsConnector, Body>;

pub(super) struct Http2Pool {
    builder: Builder,
    connector: TlsConnector,
    idle: Mutex<Vec<HttpClient>>,
}

/// A client that serves only one call. Dropping it closes its connections: a program that has given
/// up on a call must not get the same, possibly dead, connection for its retry.
#[derive(Clone)]
pub(super) struct BorrowedClient {
    pub(super) client: HttpClient,
    pool: Arc<Http2Pool>,
}

impl Http2Pool {
    pub(super) fn new(builder: Builder, connector: TlsConnector) -> Self {
        Self {
            builder,
            connector,
            idle: Mutex::default(),
        }
    }

    pub(super) fn borrow(self: &Arc<Self>) -> BorrowedClient {
        let idle = lock(&self.idle).pop();
        BorrowedClient {
            client: idle.unwrap_or_else(|| self.builder.build(self.connector.clone())),
            pool: Arc::clone(self),
        }
    }

    pub(super) fn close_idle(&self) {
        lock(&self.idle).clear();
    }
}

impl BorrowedClient {
    /// Keeps the client for another call. Its response must have ended.
    pub(super) fn give_back(self) {
        let mut idle = lock(&self.pool.idle);
        if idle.len() < IDLE_MAX {
            idle.push(self.client);
        }
    }
}
