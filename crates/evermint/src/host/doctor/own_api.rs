//! Directs `doctor` to the replica whose settings it checks, unless it is given another cluster.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

use evermint_cli::common::gateways::ClientArgs;
use evermint_process::input::authority_beside;
use evermint_server::settings::Settings;

/// The default of `--gateway`.
const DEFAULT_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7443);

/// Completes `client` with the address, the CA and the admin token of the replica. The token is
/// sent only to that address.
pub(super) fn complete(client: &mut ClientArgs, has_gateway: bool, settings: &Settings) {
    let url = api_url(settings);
    let names_other_gateway = has_gateway && client.gateway != [url.as_str()];
    if client.context.is_some() || names_other_gateway {
        return;
    }

    // The files of a replica that is not running can be checked beside one at the default address.
    if !has_gateway && !is_listening(local_address(settings)) && is_listening(DEFAULT_ADDRESS) {
        return;
    }
    client.gateway = vec![url];

    if client.tls_ca.is_none() {
        let authority = settings.api_tls_cert.as_deref().and_then(authority_beside);
        client.tls_ca = authority.map(|(file, _)| file);
    }

    // Without these two, the command would fail before it has checked the host.
    let is_private = settings.api_tls_cert.is_some() || local_address(settings).ip().is_loopback();
    let token_file = settings.admin_token_file.clone();
    let readable = token_file.filter(|file| File::open(file).is_ok());
    if is_private && client.admin_token_file.is_none() && client.client_cert.is_none() {
        client.admin_token_file = readable;
    }
}

fn is_listening(address: SocketAddr) -> bool {
    TcpStream::connect_timeout(&address, Duration::from_secs(1)).is_ok()
}

/// With TLS, the advertised URL has the name that is in the certificate.
fn api_url(settings: &Settings) -> String {
    let address = local_address(settings);
    match (&settings.api_tls_cert, &settings.api_advertise) {
        (Some(_), Some(url)) if url.starts_with("https://") => url.clone(),
        (Some(_), _) => format!("https://{address}"),
        (None, _) => format!("http://{address}"),
    }
}

/// The address at which this host reaches the API.
fn local_address(settings: &Settings) -> SocketAddr {
    match settings.api_listen {
        SocketAddr::V4(any) if any.ip().is_unspecified() => {
            (Ipv4Addr::LOCALHOST, any.port()).into()
        }
        SocketAddr::V6(any) if any.ip().is_unspecified() => {
            (Ipv6Addr::LOCALHOST, any.port()).into()
        }
        address => address,
    }
}
