//! Connections through load balancers, which name the client in a header of the PROXY protocol
//! (<https://www.haproxy.org/download/3.2/doc/proxy-protocol.txt>).
//!
//! Without that header, all clients would seem to have the balancer's address and share its
//! connection limits. Only peers that are configured as balancers are believed.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ppp::v1::Addresses as Text;
use ppp::v2::{Addresses as Binary, Command};
use ppp::{HeaderResult, PartialResult as _};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// Maximum length of a header in bytes.
const HEADER_MAX: usize = 1_024;

/// Interval between checks of a header that has not arrived completely.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Time for a header to arrive. Balancers send it first.
const BOUND: Duration = Duration::from_secs(5);

/// Maximum number of connections whose header has not arrived.
const PENDING_MAX: usize = 1_024;

/// Whether an address is that of a balancer.
pub type IsBalancer = Arc<dyn Fn(IpAddr) -> bool + Send + Sync>;

/// Connections of balancers that have not named their client yet.
pub(crate) struct Balancers {
    is_balancer: IsBalancer,
    pending: JoinSet<io::Result<(TcpStream, SocketAddr)>>,
}

impl Balancers {
    pub(crate) fn new(is_balancer: IsBalancer) -> Self {
        Self {
            is_balancer,
            pending: JoinSet::new(),
        }
    }

    /// Whether `peer` is a balancer, whose connections have to pass through [`read`](Self::read).
    pub(crate) fn has(&self, peer: IpAddr) -> bool {
        (self.is_balancer)(peer.to_canonical())
    }

    /// Reads the header of a connection. Drops the connection if too many are pending.
    pub(crate) fn read(&mut self, io: TcpStream, peer: SocketAddr) {
        if self.pending.len() >= PENDING_MAX {
            tracing::warn!(%peer, "too many connections of load balancers without a PROXY header");
            return;
        }
        self.pending.spawn(async move {
            let named = tokio::time::timeout(BOUND, client(io, peer)).await;
            named.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        });
    }

    /// The next connection whose client is known.
    pub(crate) fn poll_named(&mut self, cx: &mut Context<'_>) -> Poll<(TcpStream, SocketAddr)> {
        while let Poll::Ready(Some(named)) = self.pending.poll_join_next(cx) {
            match named {
                Ok(Ok(named)) => return Poll::Ready(named),
                Ok(Err(error)) => {
                    tracing::warn!(%error, "a load balancer sent no PROXY header; check its configuration");
                }
                Err(error) => tracing::error!(%error, "cannot read a PROXY header"),
            }
        }
        Poll::Pending
    }
}

/// Consumes the header and nothing after it, and returns the connection with the client's address.
/// The header of a load balancer's own health check names no client; the balancer is the client
/// then.
async fn client(mut io: TcpStream, peer: SocketAddr) -> io::Result<(TcpStream, SocketAddr)> {
    let mut bytes = [0; HEADER_MAX];
    loop {
        // The header's length is not known in advance, and a read could take bytes of the TLS
        // handshake. A peek returns at once while any byte waits, so an incomplete header needs a
        // pause.
        let length = io.peek(&mut bytes).await?;
        let header = HeaderResult::parse(&bytes[..length]);
        if header.is_incomplete() && length > 0 && length < HEADER_MAX {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        let bad = |error: String| io::Error::new(io::ErrorKind::InvalidData, error);
        let (length, client) = match &header {
            HeaderResult::V1(Ok(header)) => (header.header.len(), text(&header.addresses)),
            HeaderResult::V2(Ok(header)) => {
                let client = binary(&header.addresses).filter(|_| header.command == Command::Proxy);
                (header.len(), client)
            }
            HeaderResult::V1(Err(error)) => return Err(bad(error.to_string())),
            HeaderResult::V2(Err(error)) => return Err(bad(error.to_string())),
        };
        io.read_exact(&mut bytes[..length]).await?;
        return Ok((io, client.unwrap_or(peer)));
    }
}

/// The client in a header of version 1.
fn text(addresses: &Text) -> Option<SocketAddr> {
    match addresses {
        Text::Tcp4(a) => Some((a.source_address, a.source_port).into()),
        Text::Tcp6(a) => Some((a.source_address, a.source_port).into()),
        Text::Unknown => None,
    }
}

/// The client in a header of version 2.
fn binary(addresses: &Binary) -> Option<SocketAddr> {
    match addresses {
        Binary::IPv4(a) => Some((a.source_address, a.source_port).into()),
        Binary::IPv6(a) => Some((a.source_address, a.source_port).into()),
        Binary::Unix(_) | Binary::Unspecified => None,
    }
}
