//! The checks of `evermint doctor` that call a cluster.

pub mod cluster;
pub(crate) mod connectors;
pub mod credentials;
pub mod personal;
pub mod view;

use std::time::Duration;

use anyhow::Result;
use evermint_net::{dns, tcp};
use evermint_proto::v1;
use evermint_tls::ConnectFailure;
use tonic::Code;

use crate::common::ListArgs;
use crate::common::context::ClientContext;

/// Time to connect to a replica or an issuer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The workspaces to check: all, unless the caller has chosen one or may not read all.
pub async fn workspaces(client: &ClientContext) -> ListArgs {
    if client.workspace != "default" {
        return ListArgs::default();
    }
    let request = v1::ListProvidersRequest {
        all_workspaces: true,
        page_size: 1,
        ..Default::default()
    };
    let answer = client.gateways.read_unless(Code::PermissionDenied, request);
    ListArgs {
        all_workspaces: matches!(answer.await, Ok(Some(_))),
    }
}

/// Whether `address` accepts a connection.
pub async fn connect(address: &str) -> Result<()> {
    let addresses = dns::lookup_authority(address, dns::TIMEOUT).await?;
    tcp::connect(addresses, CONNECT_TIMEOUT).await?;
    Ok(())
}

/// The remedy for an error of [`connect`] to a peer; empty if the cause is unknown.
pub fn peer_remedy(error: &anyhow::Error) -> &'static str {
    match ConnectFailure::find(error.as_ref()) {
        Some(ConnectFailure::Lookup(_)) => {
            "correct the name in peers, or add it to this host's DNS"
        }
        Some(ConnectFailure::Refused) => {
            "start that replica; if it runs, its peer.listen has to have this port, and an address \
             that other hosts reach"
        }
        Some(ConnectFailure::Unreachable) => {
            "check that its host runs, and that no firewall blocks this port"
        }
        _ => "",
    }
}
