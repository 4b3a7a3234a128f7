//! Gives a replica's API an address on loopback, because the agent uses plain HTTP only there.
//! The connections through such an address can be cut.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Closes the open connections of some forwarders.
#[derive(Default)]
pub struct Cutter(watch::Sender<()>);

impl Cutter {
    /// Returns the number of connections that it closes.
    pub fn cut(&self) -> usize {
        let connections = self.0.receiver_count();
        self.0.send_replace(());
        connections
    }
}

/// Returns an address that leads to `target` until `tasks` is dropped.
pub(super) async fn to(
    target: SocketAddr,
    cutter: Arc<Cutter>,
    tasks: &mut JoinSet<()>,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    tasks.spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let mut cuts = cutter.0.subscribe();
            tokio::spawn(async move {
                tokio::select! {
                    _ = relay(client, target) => {}
                    _ = cuts.changed() => {}
                }
            });
        }
    });
    Ok(address)
}

/// An error closes the client's connection, and an unreachable replica leaves it silent.
async fn relay(mut client: TcpStream, target: SocketAddr) -> io::Result<()> {
    let mut replica = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    replica.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut client, &mut replica).await?;
    Ok(())
}
