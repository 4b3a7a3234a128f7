//! Gives a replica's API an address on loopback, because the agent uses plain HTTP only there.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// Returns an address that leads to `target` until `tasks` is dropped.
pub(super) async fn to(target: SocketAddr, tasks: &mut JoinSet<()>) -> io::Result<SocketAddr> {
    if target.ip().is_loopback() {
        return Ok(target);
    }

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    tasks.spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, target));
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
