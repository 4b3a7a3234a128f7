//! Protects a server's port from clients that open many connections or leave them idle, which
//! anyone can do before authenticating. It limits the number of connections, in total and by
//! address, and the time that one may take to begin and may be silent.
//!
//! A connection is *pending* until TLS is established and the client has sent the first bytes of
//! HTTP/2. Many idle connections of one client do not block other clients: a new connection
//! replaces the oldest pending one of its address, or of the address with the most pending
//! connections.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use evermint_runtime::lock;
use futures::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::transport::server::{Connected, TcpConnectInfo, TcpIncoming};

use crate::balancer::{Balancers, IsBalancer};

/// The first bytes of every HTTP/2 connection
/// ([RFC 9113 §3.4](https://www.rfc-editor.org/rfc/rfc9113#section-3.4)).
const PREFACE: usize = 24;

/// The pause after an error of the listener. Without free file descriptors, each attempt fails
/// immediately, and a loop would take a whole core.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The connections that the server's own machine may have even if the port is full, so that an
/// operator can still connect there, or through a forwarded port.
const LOCAL_RESERVE: usize = 16;

/// Minimum time between two warnings about dropped connections.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// The limits of a [`ConnectionLimiter`]. An address is an IPv4 address, or the /64 of an IPv6
/// address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// Connections at the same time.
    pub connections: usize,
    /// Connections of one address at the same time.
    pub per_address: usize,
    /// Pending connections at the same time.
    pub pending: usize,
    /// Pending connections of one address at the same time.
    pub pending_per_address: usize,
    /// Timeout of the TLS handshake and the HTTP/2 preface together.
    pub handshake_timeout: Duration,
    /// How long a client may send nothing. Connected clients answer the pings of HTTP/2.
    pub silence: Duration,
}

impl Default for ConnectionLimits {
    /// For a port that a few servers use.
    fn default() -> Self {
        Self {
            connections: 1_024,
            per_address: 256,
            pending: 512,
            pending_per_address: 64,
            handshake_timeout: Duration::from_secs(10),
            silence: Duration::from_secs(30),
        }
    }
}

/// Accepts connections within [`ConnectionLimits`].
pub struct ConnectionLimiter {
    incoming: TcpIncoming,
    /// Set if load balancers name the real client in a header of the PROXY protocol.
    balancers: Option<Balancers>,
    connections: Arc<OpenConnections>,
    /// Recognizes reverse proxies, to which the limits for one address do not apply.
    is_proxy: Option<IsBalancer>,
    pub(crate) on_drop: Option<OnDrop>,
    /// When the log last named a limit.
    warned: Option<Instant>,
    /// The pause after an error of the listener.
    backoff: Option<Pin<Box<Sleep>>>,
}

/// Called with the reason for each connection that is not served: `limit` (refused or replaced),
/// `accept` (an error of the listener) or `tls` (a failed handshake).
pub type OnDrop = Arc<dyn Fn(&'static str) + Send + Sync>;

impl ConnectionLimiter {
    /// Limits the connections of `incoming`.
    pub fn new(incoming: TcpIncoming, limits: ConnectionLimits) -> Self {
        let connections = OpenConnections {
            limits,
            table: Mutex::default(),
        };
        Self {
            incoming,
            balancers: None,
            is_proxy: None,
            on_drop: None,
            warned: None,
            backoff: None,
            connections: Arc::new(connections),
        }
    }

    /// Expects a PROXY header on connections of load balancers, and counts their clients by the
    /// addresses in it.
    #[must_use]
    pub fn behind(self, is_balancer: IsBalancer) -> Self {
        Self {
            balancers: Some(Balancers::new(is_balancer)),
            ..self
        }
    }

    /// Lifts the limits for one address from reverse proxies, whose connections are those of many
    /// clients.
    #[must_use]
    pub fn with_proxies(self, is_proxy: IsBalancer) -> Self {
        Self {
            is_proxy: Some(is_proxy),
            ..self
        }
    }

    /// Reports the connections that are not served.
    #[must_use]
    pub fn reporting(self, on_drop: OnDrop) -> Self {
        Self {
            on_drop: Some(on_drop),
            ..self
        }
    }

    /// Reports a connection that is not served. Logs `cause` at most once in `WARN_EVERY`, so that
    /// a flood does not fill the log.
    fn dropped(&mut self, reason: &'static str, cause: std::fmt::Arguments<'_>) {
        if let Some(report) = &self.on_drop {
            report(reason);
        }
        if self.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            self.warned = Some(Instant::now());
            tracing::warn!("dropping connections: {cause}");
        }
    }

    /// The next connection, with the address of its client.
    fn poll_accept(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<(TcpStream, SocketAddr)>>> {
        loop {
            if let Some(balancers) = &mut self.balancers
                && let Poll::Ready(named) = balancers.poll_named(cx)
            {
                return Poll::Ready(Some(Ok(named)));
            }
            let Some(io) = ready!(Pin::new(&mut self.incoming).poll_next(cx)?) else {
                return Poll::Ready(None);
            };
            let Ok(peer) = io.peer_addr() else {
                continue;
            };
            match &mut self.balancers {
                Some(balancers) if balancers.has(peer.ip()) => balancers.read(io, peer),
                Some(_) | None => return Poll::Ready(Some(Ok((io, peer)))),
            }
        }
    }
}

impl Stream for ConnectionLimiter {
    type Item = io::Result<LimitedStream>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(backoff) = &mut self.backoff {
                ready!(backoff.as_mut().poll(cx));
                self.backoff = None;
            }

            let (io, client) = match ready!(self.poll_accept(cx)) {
                Some(Ok(accepted)) => accepted,
                None => return Poll::Ready(None),
                Some(Err(error)) => {
                    self.dropped("accept", format_args!("{error}"));
                    evermint_runtime::open_files::record_if_exhausted(&error);
                    if error.kind() != io::ErrorKind::ConnectionAborted {
                        self.backoff = Some(Box::pin(tokio::time::sleep(ACCEPT_BACKOFF)));
                    }
                    continue;
                }
            };
            let is_proxy = self
                .is_proxy
                .as_ref()
                .is_some_and(|is| is(client.ip().to_canonical()));
            let slot = self.connections.admit(network(client.ip()), is_proxy);
            let has_evicted = std::mem::take(&mut lock(&self.connections.table).has_evicted);
            if has_evicted || slot.is_none() {
                let ConnectionLimits {
                    connections,
                    per_address,
                    ..
                } = self.connections.limits;
                self.dropped(
                    "limit",
                    format_args!(
                        "{} has reached a connection limit ({connections} in total, \
                         {per_address} per address, and fewer during the handshake)",
                        client.ip()
                    ),
                );
            }
            if let Some(slot) = slot {
                return Poll::Ready(Some(Ok(LimitedStream::new(io, client, slot))));
            }
        }
    }
}

/// The address by which connections and logins are counted: an IPv4 address, or the /64 of an IPv6
/// address, which is what one host is given.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0))
        }
        v4 @ IpAddr::V4(_) => v4,
    }
}

struct OpenConnections {
    limits: ConnectionLimits,
    table: Mutex<ConnectionTable>,
}

/// Every open connection. Dropping its sender closes a connection.
#[derive(Default)]
struct ConnectionTable {
    /// The number of the next connection.
    next: u64,
    /// Whether the newest connection has replaced another one.
    has_evicted: bool,
    /// Number of connections, including the pending ones.
    all: usize,
    pending: usize,
    addresses: HashMap<IpAddr, AddressConnections>,
}

/// The connections of one address by their number: the smallest is the oldest.
#[derive(Default)]
struct AddressConnections {
    pending: BTreeMap<u64, oneshot::Sender<()>>,
    established: BTreeMap<u64, oneshot::Sender<()>>,
}

impl AddressConnections {
    fn len(&self) -> usize {
        self.pending.len() + self.established.len()
    }
}

impl OpenConnections {
    /// Makes room for one more connection of `address` by closing older ones, and registers it as
    /// pending. Returns `None` if it is refused.
    fn admit(self: &Arc<Self>, address: IpAddr, is_proxy: bool) -> Option<ConnectionSlot> {
        let mut limits = self.limits.clone();
        if is_proxy {
            (limits.per_address, limits.pending_per_address) = (limits.connections, limits.pending);
        }
        let mut table = lock(&self.table);
        let (own, own_pending) = table
            .addresses
            .get(&address)
            .map_or((0, 0), |a| (a.len(), a.pending.len()));

        // An address at one of its limits gives up its own oldest pending connection, and is
        // refused if it has none. If there are too many pending connections in total, the address
        // with the most of them loses one.
        if own_pending >= limits.pending_per_address || own_pending > 0 && own >= limits.per_address
        {
            table.close_oldest(address);
        } else if own >= limits.per_address {
            return None;
        } else if table.pending >= limits.pending {
            let busiest = table.busiest(|a| a.pending.len());
            table.close_oldest(busiest?.0);
        }

        let is_local = [
            Ipv4Addr::LOCALHOST.into(),
            network(Ipv6Addr::LOCALHOST.into()),
        ]
        .contains(&address);
        let is_reserved = is_local && own < LOCAL_RESERVE;
        if table.all >= limits.connections && !is_reserved {
            // A connection of the address with the most connections is closed first, but only if
            // that address has more than this one would have with the new connection.
            let (busiest, count) = table.busiest(AddressConnections::len)?;
            if count <= own + 1 {
                return None;
            }
            table.close_oldest(busiest);
        }
        let (close, closed) = oneshot::channel();
        let number = table.next;
        table.next += 1;
        table.all += 1;
        table.pending += 1;
        let entry = table.addresses.entry(address).or_default();
        entry.pending.insert(number, close);
        Some(ConnectionSlot {
            connections: Arc::clone(self),
            address,
            number,
            closed: Some(closed),
        })
    }
}

impl ConnectionTable {
    /// The address with the highest `count`, and that count.
    fn busiest(&self, count: impl Fn(&AddressConnections) -> usize) -> Option<(IpAddr, usize)> {
        let counts = self.addresses.iter().map(|(ip, a)| (*ip, count(a)));
        counts.max_by_key(|(_, count)| *count)
    }

    /// Closes the oldest pending connection of an address, or its oldest one if none is pending.
    fn close_oldest(&mut self, address: IpAddr) {
        let Some(entry) = self.addresses.get(&address) else {
            return;
        };
        let oldest = entry.pending.keys().chain(entry.established.keys()).next();
        if let Some(number) = oldest.copied() {
            self.has_evicted = true;
            self.remove(address, number);
        }
    }

    fn remove(&mut self, address: IpAddr, number: u64) {
        let Some(entry) = self.addresses.get_mut(&address) else {
            return;
        };
        if entry.pending.remove(&number).is_some() {
            self.pending -= 1;
            self.all -= 1;
        } else if entry.established.remove(&number).is_some() {
            self.all -= 1;
        }
        if entry.len() == 0 {
            self.addresses.remove(&address);
        }
    }
}

/// The place of one connection in the table; free again when it is dropped.
struct ConnectionSlot {
    connections: Arc<OpenConnections>,
    address: IpAddr,
    number: u64,
    /// Resolves when the limiter evicts the connection; `None` once it has ended.
    closed: Option<oneshot::Receiver<()>>,
}

impl ConnectionSlot {
    /// Marks the connection as no longer pending.
    fn establish(&self) {
        let mut guard = lock(&self.connections.table);
        let table = &mut *guard;
        if let Some(entry) = table.addresses.get_mut(&self.address)
            && let Some(close) = entry.pending.remove(&self.number)
        {
            entry.established.insert(self.number, close);
            table.pending -= 1;
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        lock(&self.connections.table).remove(self.address, self.number);
    }
}

/// A connection that ends when it is pending or silent for too long, or when the limiter evicts it.
pub struct LimitedStream {
    io: TcpStream,
    /// The client's address. Behind a load balancer, it differs from the peer of the connection.
    client: SocketAddr,
    slot: ConnectionSlot,
    state: LimiterState,
    /// When the connection has been pending or silent for too long.
    until: Instant,
    timer: Pin<Box<Sleep>>,
}

enum LimiterState {
    /// Client and server agree on keys.
    Handshake,
    /// The number of bytes of the HTTP/2 preface that have arrived.
    Preface(usize),
    /// The whole preface has arrived, so the connection is no longer pending.
    Established,
}

impl LimitedStream {
    fn new(io: TcpStream, client: SocketAddr, slot: ConnectionSlot) -> Self {
        let until = Instant::now() + slot.connections.limits.handshake_timeout;
        Self {
            io,
            client,
            slot,
            state: LimiterState::Preface(0),
            until,
            timer: Box::pin(sleep_until(until)),
        }
    }

    /// The TLS handshake starts; its bytes do not count as HTTP/2.
    pub(crate) fn begin_handshake(&mut self) {
        self.state = LimiterState::Handshake;
    }

    /// TLS is established. `early` bytes of the first request arrived with the end of the
    /// handshake.
    pub(crate) fn end_handshake(&mut self, early: usize) {
        self.state = LimiterState::Preface(0);
        self.received(early);
    }

    /// Counts bytes from the client. Only a complete preface, and any byte after it, extends the
    /// deadline, so a client cannot stay pending by sending slowly.
    fn received(&mut self, bytes: usize) {
        match &mut self.state {
            LimiterState::Handshake => {}
            LimiterState::Preface(greeted) if *greeted + bytes < PREFACE => *greeted += bytes,
            LimiterState::Preface(_) => {
                self.state = LimiterState::Established;
                self.slot.establish();
                self.until = Instant::now() + self.slot.connections.limits.silence;
            }
            LimiterState::Established if bytes > 0 => {
                self.until = Instant::now() + self.slot.connections.limits.silence;
            }
            LimiterState::Established => {}
        }
    }

    /// Resolves with the error to return once the connection was evicted or its deadline has
    /// passed.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<io::ErrorKind> {
        let closed = self.slot.closed.as_mut();
        if closed.is_none_or(|closed| Pin::new(closed).poll(cx).is_ready()) {
            self.slot.closed = None;
            return Poll::Ready(io::ErrorKind::ConnectionAborted);
        }
        loop {
            ready!(self.timer.as_mut().poll(cx));
            // The timer is reset when it fires, not with each byte.
            if self.until <= Instant::now() {
                return Poll::Ready(io::ErrorKind::TimedOut);
            }
            let until = self.until;
            self.timer.as_mut().reset(until);
        }
    }
}

impl AsyncRead for LimitedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        match Pin::new(&mut self.io).poll_read(cx, buf) {
            Poll::Ready(read) => {
                self.received(buf.filled().len() - before);
                Poll::Ready(read)
            }
            Poll::Pending => self.poll_end(cx).map(|kind| Err(kind.into())),
        }
    }
}

impl AsyncWrite for LimitedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }
}

impl Connected for LimitedStream {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        TcpConnectInfo {
            remote_addr: Some(self.client),
            ..self.io.connect_info()
        }
    }
}
