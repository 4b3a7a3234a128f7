//! TCP proxies between the replicas and an issuer, which can block or delay connections.
//!
//! Each place has its own proxy on its loopback address, because replicas accept an issuer without
//! TLS only on loopback.

use std::net::{Ipv4Addr, SocketAddr, TcpListener as StdListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::error::Error;
use crate::history::Place;
use crate::net::Network;

/// How a proxy treats connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProxyMode {
    /// Forwards at once.
    #[default]
    Open,
    /// Closes new and open connections.
    Shut,
    /// Accepts connections and forwards nothing. When this mode ends, these connections are closed,
    /// so that no request arrives late.
    Silent,
    /// Refuses new connections permanently. Open connections go on.
    Closed,
    /// Delays responses by this time.
    Slow(Duration),
}

/// The proxies in front of one issuer; closed when dropped.
#[derive(Debug)]
pub struct IssuerProxies {
    port: u16,
    issuer_proxies: Vec<Arc<IssuerProxy>>,
    _tasks: JoinSet<()>,
}

/// The proxy of one place.
#[derive(Debug)]
pub struct IssuerProxy {
    mode: watch::Sender<ProxyMode>,
    turned_away: AtomicU64,
}

impl IssuerProxies {
    /// Starts a proxy to `upstream` at every place. Without namespaces, all places share one.
    ///
    /// # Errors
    /// If no port is available.
    pub fn to(upstream: SocketAddr, net: &Network, places: usize) -> Result<Self, Error> {
        let bind = |port: u16| StdListener::bind((Ipv4Addr::LOCALHOST, port));
        let mut listeners = Vec::new();
        match net {
            // Each namespace has its own loopback, so all proxies can have the same port.
            Network::Namespaces(net) => {
                for place in 0..places {
                    listeners.push(net.at(place, || bind(upstream.port()))?);
                }
            }
            Network::Proxies(_) => listeners.push(bind(0)),
        }

        let mut tasks = JoinSet::new();
        let mut issuer_proxies = Vec::new();
        let mut port = 0;
        for listener in listeners {
            let listener = listener.map_err(|e| Error::context("an issuer proxy", e))?;
            let listen = || -> std::io::Result<(TcpListener, u16)> {
                listener.set_nonblocking(true)?;
                let port = listener.local_addr()?.port();
                Ok((TcpListener::from_std(listener)?, port))
            };
            let (listener, at) = listen().map_err(|e| Error::context("an issuer proxy", e))?;
            port = at;
            let issuer_proxy = Arc::new(IssuerProxy {
                mode: watch::channel(ProxyMode::Open).0,
                turned_away: AtomicU64::new(0),
            });
            tasks.spawn(serve(listener, upstream, Arc::clone(&issuer_proxy)));
            issuer_proxies.push(issuer_proxy);
        }
        Ok(Self {
            port,
            issuer_proxies,
            _tasks: tasks,
        })
    }

    /// The URL of the token endpoint, the same for every replica.
    pub fn token_url(&self) -> String {
        self.url("token")
    }

    /// The URL of any path, the same for every replica.
    pub fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}/{path}", self.port)
    }

    /// The proxy of a place.
    pub fn at(&self, place: Place) -> &IssuerProxy {
        &self.issuer_proxies[place % self.issuer_proxies.len()]
    }
}

impl IssuerProxy {
    /// Sets how connections are treated.
    pub fn set(&self, mode: ProxyMode) {
        self.mode.send_replace(mode);
    }

    /// Number of connections that were closed, blocked or delayed so far.
    pub fn turned_away(&self) -> u64 {
        self.turned_away.load(Ordering::Relaxed)
    }
}

/// Accepts connections until the mode becomes [`ProxyMode::Closed`].
async fn serve(listener: TcpListener, upstream: SocketAddr, issuer_proxy: Arc<IssuerProxy>) {
    let mut connections = JoinSet::new();
    let mut mode = issuer_proxy.mode.subscribe();
    loop {
        // Connections that were accepted before the port closes go on.
        let accepted = tokio::select! {
            biased;
            accepted = listener.accept() => accepted,
            _ = mode.wait_for(|mode| *mode == ProxyMode::Closed) => break,
        };
        let Ok((replica, _)) = accepted else {
            break;
        };
        connections.spawn(forward(replica, upstream, Arc::clone(&issuer_proxy)));
        while connections.try_join_next().is_some() {}
    }
    drop(listener);
    connections.join_all().await;
}

/// Handles one connection according to the current mode.
async fn forward(replica: TcpStream, upstream: SocketAddr, issuer_proxy: Arc<IssuerProxy>) {
    let mut mode = issuer_proxy.mode.subscribe();
    let now = *mode.borrow_and_update();
    if now != ProxyMode::Open {
        issuer_proxy.turned_away.fetch_add(1, Ordering::Relaxed);
    }
    let delay = match now {
        ProxyMode::Open | ProxyMode::Closed => Duration::ZERO,
        ProxyMode::Slow(delay) => delay,
        ProxyMode::Shut => return,
        ProxyMode::Silent => {
            // Blocks until the mode changes; the client may disconnect before.
            let mut replica = replica;
            let mut discarded = [0; 1024];
            loop {
                tokio::select! {
                    _ = mode.changed() => return,
                    read = replica.read(&mut discarded) => if !matches!(read, Ok(1..)) { return },
                }
            }
        }
    };

    let Ok(issuer) = TcpStream::connect(upstream).await else {
        return;
    };
    let _ = (replica.set_nodelay(true), issuer.set_nodelay(true));
    let (mut from_replica, mut to_replica) = replica.into_split();
    let (mut from_issuer, mut to_issuer) = issuer.into_split();

    let copy_responses = async {
        let mut bytes = vec![0; 16 << 10];
        while let Ok(n @ 1..) = from_issuer.read(&mut bytes).await {
            sleep(delay).await;
            if to_replica.write_all(&bytes[..n]).await.is_err() {
                break;
            }
        }
    };

    let shut = async {
        // Connections that are open when the proxy becomes silent are closed too.
        let _ = mode
            .wait_for(|mode| matches!(mode, ProxyMode::Shut | ProxyMode::Silent))
            .await;
        issuer_proxy.turned_away.fetch_add(1, Ordering::Relaxed);
    };
    // Both directions end when either side closes the connection.
    tokio::select! {
        _ = copy(&mut from_replica, &mut to_issuer) => {}
        () = copy_responses => {}
        () = shut => {}
    }
}
