//! A proxy in front of an issuer that can make connecting hang. A waiting client has not sent
//! anything. The kernel completes its connection later, even while the client's process is stopped.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// A connection attempt that takes longer hangs: on loopback it takes microseconds.
const HANGS: Duration = Duration::from_millis(300);
/// State in `/proc/net/tcp` of a socket that waits for the answer to its first packet.
const SYN_SENT: &str = "02";

/// The proxy; it is open at first.
#[derive(Debug)]
pub struct StallingProxy {
    address: SocketAddr,
    upstream: SocketAddr,
    listener: Arc<TcpListener>,
    /// Forwards connections while the proxy is open.
    porter: Option<JoinSet<()>>,
    /// Connections that fill the listener's queue while it is shut.
    fillers: Vec<TcpStream>,
    connections: Arc<Mutex<Vec<ProxiedConnection>>>,
}

/// An accepted connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProxiedConnection {
    /// Number of bytes that the client sent.
    pub sent: u64,
    /// Whether the client has closed the connection.
    pub left: bool,
}

impl StallingProxy {
    /// Starts a proxy to `upstream`.
    pub async fn before(upstream: SocketAddr) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let listener = listener.expect("a port on loopback");
        let mut proxy = Self {
            address: listener.local_addr().expect("its address"),
            upstream,
            listener: Arc::new(listener),
            porter: None,
            fillers: Vec::new(),
            connections: Arc::default(),
        };
        proxy.open();
        proxy
    }

    /// URL of the proxy.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// All accepted connections, in order.
    pub fn connections(&self) -> Vec<ProxiedConnection> {
        lock(&self.connections).clone()
    }

    /// Closes every connection, and accepts no more. Returns when connecting hangs.
    pub async fn shut(&mut self) {
        self.porter = None;
        // Use the shortest possible queue: one connection waits, others hang.
        rustix::net::listen(&self.listener, 0).expect("a shorter queue");
        while let Ok(connected) = timeout(HANGS, TcpStream::connect(self.address)).await {
            self.fillers.push(connected.expect("loopback connects"));
        }
    }

    /// Accepts waiting and new connections.
    pub fn open(&mut self) {
        self.fillers.clear();
        // With the short queue, the kernel could drop one of two clients that connect at the same
        // time.
        rustix::net::listen(&self.listener, 128).expect("a longer queue");
        let listener = Arc::clone(&self.listener);
        let connections = Arc::clone(&self.connections);
        let upstream = self.upstream;
        let mut porter = JoinSet::new();
        porter.spawn(async move {
            let mut inside = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let number = {
                    let mut connections = lock(&connections);
                    connections.push(ProxiedConnection::default());
                    connections.len() - 1
                };
                inside.spawn(serve(stream, upstream, Arc::clone(&connections), number));
            }
        });
        self.porter = Some(porter);
    }

    /// Whether a client is trying to connect and hangs.
    pub fn has_pending_connection(&self) -> bool {
        let sockets = std::fs::read_to_string("/proc/net/tcp").expect("the kernel's sockets");
        let port_suffix = format!(":{:04X}", self.address.port());
        sockets.lines().any(|line| {
            let mut columns = line.split_ascii_whitespace().skip(2);
            let remote = columns
                .next()
                .is_some_and(|remote| remote.ends_with(&port_suffix));
            remote && columns.next() == Some(SYN_SENT)
        })
    }
}

/// Forwards the client's bytes and the responses.
async fn serve(
    connection: TcpStream,
    upstream: SocketAddr,
    connections: Arc<Mutex<Vec<ProxiedConnection>>>,
    number: usize,
) {
    let (mut from, mut to) = connection.into_split();
    let Ok(upstream) = TcpStream::connect(upstream).await else {
        return;
    };
    let (mut answers, mut questions) = upstream.into_split();
    let asking = async {
        let mut bytes = vec![0; 16 << 10];
        while let Ok(n @ 1..) = from.read(&mut bytes).await {
            lock(&connections)[number].sent += n as u64;
            if questions.write_all(&bytes[..n]).await.is_err() {
                break;
            }
        }
        lock(&connections)[number].left = true;
    };
    // Both directions end when either side closes the connection.
    tokio::select! {
        () = asking => {}
        _ = copy(&mut answers, &mut to) => {}
    }
}

fn lock(
    connections: &Mutex<Vec<ProxiedConnection>>,
) -> std::sync::MutexGuard<'_, Vec<ProxiedConnection>> {
    connections.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait::eventually;

    #[tokio::test]
    async fn a_shut_proxy_accepts_no_connection_until_it_is_opened() {
        let upstream = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let mut proxy = StallingProxy::before(upstream.local_addr().unwrap()).await;
        proxy.shut().await;
        let before = proxy.connections().len();
        let address = proxy.address;
        let visitor = tokio::spawn(async move {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"hello").await.unwrap();
            stream
        });
        let bound = Duration::from_secs(20);
        eventually("a client connects", bound, async || {
            proxy
                .has_pending_connection()
                .then_some(())
                .ok_or(String::new())
        })
        .await;
        assert!(!visitor.is_finished());
        assert_eq!(proxy.connections().len(), before);
        proxy.open();
        let _stream = visitor.await.unwrap();
        eventually("the client's bytes arrive", bound, async || {
            let connections = proxy.connections();
            let received = connections.iter().any(|connection| connection.sent == 5);
            received.then_some(()).ok_or(format!("{connections:?}"))
        })
        .await;
    }
}
