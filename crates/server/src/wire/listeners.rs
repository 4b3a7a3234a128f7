//! Opens the ports for probes, browsers and clients.

use std::net::SocketAddr;

use anyhow::Result;
use evermint_process::exit::advised;
use tokio::net::TcpListener;

use crate::probes::Admin;
use crate::settings::Settings;

/// Serves probes and the console, which say that the replica is starting.
pub(super) async fn admin(settings: &Settings) -> Result<Admin> {
    let probes = Admin::start(admin_listener(settings).await?)?;
    if let Some((address, files)) = settings.console()? {
        probes.open_console(address, files).await?;
    }
    Ok(probes)
}

pub(super) async fn api(settings: &Settings) -> Result<TcpListener> {
    TcpListener::bind(settings.api_listen)
        .await
        .map_err(|error| busy("clients", settings.api_listen, &error))
}

/// Listens for probes. Replicas that share a host and choose only their API and peer ports all have
/// the default address here, so the later ones take a free port.
async fn admin_listener(settings: &Settings) -> Result<TcpListener> {
    let (address, defaults) = (settings.admin_listen, Settings::default());
    let may_move = address == defaults.admin_listen && settings.api_listen != defaults.api_listen;
    match TcpListener::bind(address).await {
        Err(error) if may_move && error.kind() == std::io::ErrorKind::AddrInUse => {
            let listener = TcpListener::bind((address.ip(), 0)).await?;
            tracing::warn!(
                "{address} is in use, so probes, metrics and the console are at {}; choose an address with --admin-listen",
                listener.local_addr()?
            );
            Ok(listener)
        }
        bound => bound.map_err(|error| busy("probes", address, &error)),
    }
}

fn busy(whom: &str, address: SocketAddr, error: &std::io::Error) -> anyhow::Error {
    advised(
        format!("cannot listen to {whom} at {address}: {error}"),
        "another address with --api-listen, --peer-listen or --admin-listen, or stop what listens there",
    )
}
