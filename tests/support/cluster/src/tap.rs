//! A proxy between replicas that delays, blocks and records their traffic.

use std::fs::File;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// The proxy of one replica; it stops when it is dropped.
#[derive(Debug)]
pub(crate) struct Tap {
    pub(crate) port: u16,
    is_blocked: watch::Sender<bool>,
    _porter: JoinSet<()>,
}

impl Tap {
    /// Starts a proxy to `port` on loopback that delays each byte by `delay`. Each direction of
    /// each connection is recorded in a file in `dir`.
    pub(crate) async fn before(port: u16, delay: Duration, dir: &Path) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let listener = listener.expect("a port on loopback");
        let own = listener.local_addr().expect("its address").port();
        let dir: Arc<PathBuf> = Arc::new(dir.to_owned());
        let (is_blocked, blocked) = watch::channel(false);
        let mut porter = JoinSet::new();
        porter.spawn(async move {
            let mut connections = JoinSet::new();
            for number in 0_u64.. {
                let Ok((connection, _)) = listener.accept().await else {
                    return;
                };
                let files = ["to", "from"].map(|way| dir.join(format!("{way}-{port}.{number}")));
                let to = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
                let mut blocked = blocked.clone();
                connections.spawn(async move {
                    tokio::select! {
                        biased;
                        _ = blocked.wait_for(|is_blocked| *is_blocked) => {}
                        () = pass(connection, to, delay, files) => {}
                    }
                });
                while connections.try_join_next().is_some() {}
            }
        });
        Self {
            port: own,
            is_blocked,
            _porter: porter,
        }
    }

    pub(crate) fn block(&self, is_blocked: bool) {
        self.is_blocked.send_replace(is_blocked);
    }
}

/// Forwards a connection until both sides have closed it, or one is gone.
async fn pass(
    mut connection: TcpStream,
    to: SocketAddr,
    delay: Duration,
    [there, back]: [PathBuf; 2],
) {
    let Ok(mut host) = TcpStream::connect(to).await else {
        return;
    };
    let _ = (connection.set_nodelay(true), host.set_nodelay(true));
    let ((from_guest, to_guest), (from_host, to_host)) = (connection.split(), host.split());
    tokio::join!(
        copy(from_guest, to_host, delay, &there),
        copy(from_host, to_guest, delay, &back)
    );
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    delay: Duration,
    file: &Path,
) {
    let mut file = File::create(file).expect("a file");
    let (sender, mut on_the_way) = mpsc::channel::<(Instant, Vec<u8>)>(1_000);
    let read = async move {
        let mut chunk = vec![0; 1 << 16];
        while let Ok(n @ 1..) = from.read(&mut chunk).await {
            // Record the bytes before they are forwarded, so that the file is complete.
            file.write_all(&chunk[..n]).expect("it is written down");
            let sent = sender.send((Instant::now() + delay, chunk[..n].to_vec()));
            if sent.await.is_err() {
                break;
            }
        }
    };
    let write = async move {
        while let Some((due, bytes)) = on_the_way.recv().await {
            sleep_until(due).await;
            if to.write_all(&bytes).await.is_err() {
                break;
            }
        }
        // The other side may still send.
        let _ = to.shutdown().await;
    };
    tokio::join!(read, write);
}
