//! Opens TCP connections, and notices when their network path is gone.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use rustix::net::sockopt;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A connection is closed when its peer has acknowledged nothing for this long. That outlasts a
/// pause of 45 seconds, and lets a program's retry succeed within a minute.
pub const DEAD_PATH_TIMEOUT: Duration = Duration::from_secs(50);

/// The silence after which keepalive probes begin, and their interval. Both shorten the pause that
/// a connection survives.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(2);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The probes that fit into [`DEAD_PATH_TIMEOUT`].
const KEEPALIVE_PROBES: u32 = 48;

/// Time after which the next address of a host is tried too
/// ([RFC 8305 §5](https://www.rfc-editor.org/rfc/rfc8305#section-5)).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Connects to the first of `addresses` that responds.
///
/// # Errors
/// That of the first attempt that failed, or a timeout after `limit`.
pub async fn connect(addresses: Vec<SocketAddr>, limit: Duration) -> io::Result<TcpStream> {
    let connected = timeout(limit, race(alternate_families(addresses))).await;
    let stream = connected
        .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the connection timed out"))??;

    if let Ok(peer) = stream.peer_addr()
        && peer.ip().is_loopback()
    {
        crate::sockets::check_listener(peer.port())?;
    }

    // This fails only on a broken connection, which the first write reports.
    let _ = stream.set_nodelay(true);
    Ok(stream)
}

/// Makes the kernel close the connection after [`DEAD_PATH_TIMEOUT`], whether it is idle or not.
/// A sandboxed kernel may lack an option, and the connection then works without it.
pub fn detect_dead_path(stream: &TcpStream) {
    let _ = sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)
        .and_then(|()| sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL))
        .and_then(|()| sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE))
        .and_then(|()| sockopt::set_socket_keepalive(stream, true));
    set_acknowledgement_timeout(stream, DEAD_PATH_TIMEOUT);
}

/// Limits how long sent data may stay unacknowledged. Keepalive does not cover that, and Linux would
/// retransmit for 15 minutes. Other systems keep their own limit.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
pub fn set_acknowledgement_timeout(stream: &TcpStream, limit: Duration) {
    #[cfg(target_os = "linux")]
    let _ = sockopt::set_tcp_user_timeout(stream, limit.as_millis().try_into().unwrap_or(u32::MAX));
}

async fn race(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut addresses = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut first_error = None;
    loop {
        if let Some(address) = addresses.next() {
            attempts.push(TcpStream::connect(address));
        }

        // A slow attempt keeps running while the next address is tried.
        match timeout(ATTEMPT_DELAY, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => first_error = first_error.or(Some(error)),
            Ok(None) => {
                return Err(
                    first_error.unwrap_or_else(|| io::Error::other("the host has no address"))
                );
            }
            Err(_) => {}
        }
    }
}

/// Takes IPv6 and IPv4 in turn, so that a broken family costs only one delay (RFC 8305 §4).
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_v6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (preferred, others): (Vec<_>, Vec<_>) = addresses
        .into_iter()
        .partition(|address| address.is_ipv6() == prefers_v6);

    let mut others = others.into_iter();
    let mut ordered = Vec::new();
    for address in preferred {
        ordered.push(address);
        ordered.extend(others.next());
    }
    ordered.extend(others);
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_families_alternate() {
        let [a, b, c, x] =
            ["[::1]:1", "[::1]:2", "[::1]:3", "127.0.0.1:1"].map(|text| text.parse().unwrap());
        assert_eq!(alternate_families(vec![a, b, c, x]), [a, x, b, c]);
        assert_eq!(alternate_families(vec![x, a, b, c]), [x, a, b, c]);
    }

    #[tokio::test]
    async fn an_address_that_refuses_is_skipped() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = listener.local_addr().unwrap();
        let closed = "127.0.0.1:1".parse().unwrap();
        let limit = Duration::from_secs(60);

        let stream = connect(vec![closed, open], limit).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), open);

        let error = connect(vec![closed], limit).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}
