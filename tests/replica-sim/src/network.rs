//! The network, which turmoil simulates.
//!
//! turmoil cannot pause a host. So a turmoil host here is only the machine's kernel, and the
//! replica's process has a runtime of its own, which is connected to the kernel's sockets by pipes.
//! As on a real machine, the kernel keeps accepting connections and buffering data while the
//! process is paused.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tokio::sync::{Notify, mpsc, oneshot};
use turmoil::net::{TcpListener, TcpStream};

use crate::host::{Host, TICK_MS, now};

pub const PORT: u16 = 7444;
const SOCKET_BUFFER_BYTES: usize = 256 * 1024;

pub fn address(index: usize) -> String {
    format!("{}:{PORT}", name(index))
}

fn name(index: usize) -> String {
    format!("m{index}")
}

#[derive(Clone, Copy, Debug)]
pub enum Cut {
    /// Packets arrive after the cut has ended, as TCP retransmits them.
    Delays,
    /// Packets are lost for good, so open connections hang until they time out.
    Drops,
}

pub struct Network {
    sim: turmoil::Sim<'static>,
    /// When the cut of each link ends. The lower index is first.
    cuts: BTreeMap<(usize, usize), u64>,
}

impl Network {
    pub fn new(seed: u64, latency_ms: RangeInclusive<u64>, hosts: &[&'static Host]) -> Self {
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .tick_duration(Duration::from_millis(TICK_MS))
            .min_message_latency(Duration::from_millis(*latency_ms.start()))
            .max_message_latency(Duration::from_millis(*latency_ms.end()))
            .tcp_capacity(4096)
            .build();
        for &host in hosts {
            let hosts = hosts.to_vec();
            sim.host(name(host.index), move || {
                let (requests, received) = mpsc::unbounded_channel();
                *host.sockets.kernel.lock().unwrap() = Some(requests);
                kernel(host, received, hosts.clone())
            });
        }
        Self {
            sim,
            cuts: BTreeMap::new(),
        }
    }

    pub fn tick(&mut self) {
        for ((a, b), _) in self.cuts.extract_if(.., |_, until| *until <= now()) {
            self.sim.release(name(a), name(b));
        }
        self.sim.step().unwrap();
    }

    /// Closes all sockets of a machine, and discards what its process has written in this tick.
    pub fn reset(&mut self, index: usize) {
        self.sim.bounce(name(index));
    }

    pub fn cut(&mut self, a: usize, b: usize, cut: Cut, until: u64) {
        match cut {
            Cut::Delays => self.sim.hold(name(a), name(b)),
            Cut::Drops => self.sim.partition(name(a), name(b)),
        }
        self.cuts.insert((a.min(b), a.max(b)), until);
    }

    pub fn is_cut(&self, a: usize, b: usize) -> bool {
        self.cuts.contains_key(&(a.min(b), a.max(b)))
    }
}

enum Request {
    Listen(mpsc::UnboundedSender<DuplexStream>),
    Connect(String, oneshot::Sender<io::Result<DuplexStream>>),
}

/// A process's interface to its kernel.
#[derive(Default)]
pub struct Sockets {
    kernel: Mutex<Option<mpsc::UnboundedSender<Request>>>,
    pub inbound: Firewall,
    pub outbound: Firewall,
}

/// Blocks the connections that are opened in one direction, while those in the other direction
/// work.
#[derive(Default)]
pub struct Firewall {
    blocks_until: AtomicU64,
    closed: Notify,
}

impl Firewall {
    pub fn block_until(&self, until: u64) {
        self.blocks_until.store(until, Ordering::Relaxed);
        self.closed.notify_waiters();
    }

    pub fn blocks(&self) -> bool {
        now() < self.blocks_until.load(Ordering::Relaxed)
    }
}

impl Sockets {
    pub fn listen(&self) -> BoxStream<'static, DuplexStream> {
        let (accepted, mut incoming) = mpsc::unbounded_channel();
        self.request(Request::Listen(accepted));
        stream::poll_fn(move |context| incoming.poll_recv(context)).boxed()
    }

    pub fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<DuplexStream>> {
        let (reply, connected) = oneshot::channel();
        self.request(Request::Connect(address.to_owned(), reply));
        Box::pin(async { connected.await.map_err(io::Error::other)? })
    }

    fn request(&self, request: Request) {
        self.kernel
            .lock()
            .unwrap()
            .as_ref()
            .unwrap()
            .send(request)
            .unwrap();
    }
}

async fn kernel(
    host: &'static Host,
    mut requests: mpsc::UnboundedReceiver<Request>,
    hosts: Vec<&'static Host>,
) -> turmoil::Result {
    let refuses = |to: &str| {
        hosts
            .iter()
            .any(|other| other.sockets.inbound.blocks() && address(other.index) == to)
    };

    while let Some(request) = requests.recv().await {
        match request {
            Request::Listen(accepted) => {
                let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
                tokio::spawn(async move {
                    while let Ok((socket, _)) = listener.accept().await {
                        drop(accepted.send(pipe_to(socket, &host.sockets.inbound)));
                    }
                });
            }
            Request::Connect(to, reply) if host.sockets.outbound.blocks() || refuses(&to) => {
                drop(reply.send(Err(io::ErrorKind::ConnectionRefused.into())));
            }
            Request::Connect(to, reply) => {
                tokio::spawn(async move {
                    let socket = TcpStream::connect(to).await;
                    drop(reply.send(socket.map(|socket| pipe_to(socket, &host.sockets.outbound))));
                });
            }
        }
    }
    Ok(())
}

fn pipe_to(mut socket: TcpStream, firewall: &'static Firewall) -> DuplexStream {
    let (process_end, mut kernel_end) = duplex(SOCKET_BUFFER_BYTES);
    tokio::spawn(async move {
        if firewall.blocks() {
            return;
        }
        tokio::select! {
            _ = copy_bidirectional(&mut socket, &mut kernel_end) => {}
            () = firewall.closed.notified() => {}
        }
    });
    process_end
}
