//! Silent connections, while others are served.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use evermint_tls::{
    ClientAuth, ConnectionLimiter, ConnectionLimits, ServerConfigs, incoming, provider,
    server_config,
};
use futures::StreamExt as _;
use rcgen::KeyPair;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ClientConnection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::transport::server::TcpIncoming;

/// Longer than a handshake takes on a busy machine, and shorter than [`GREETING`].
const SOON: Duration = Duration::from_secs(20);
const GREETING: Duration = Duration::from_secs(60);

const BALANCER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 9);

/// Connects the client 127.0.0.`from`, directly or through a load balancer.
async fn connect(from: u8, to: SocketAddr, is_balanced: bool) -> TcpStream {
    let client = Ipv4Addr::new(127, 0, 0, from);
    let address = if is_balanced { BALANCER } else { client };
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::from((address, 0))).unwrap();
    let mut stream = socket.connect(to).await.unwrap();
    if is_balanced {
        let header = format!("PROXY TCP4 {client} 127.0.0.1 5000 7443\r\n");
        stream.write_all(header.as_bytes()).await.unwrap();
    }
    stream
}

#[tokio::test]
async fn connections_that_say_nothing_hold_up_nobody_else() {
    silent_connections(false).await;
}

#[tokio::test]
async fn silent_clients_of_a_balancer_hold_up_no_other_client_of_it() {
    silent_connections(true).await;
}

/// The configurations of a server called `here`, and of a client that trusts it.
fn configs() -> (ServerConfigs, Arc<ClientConfig>) {
    let key = KeyPair::generate().unwrap();
    let certificate = rcgen::CertificateParams::new(["here".to_owned()]).unwrap();
    let certificate = certificate.self_signed(&key).unwrap();
    let trusted = evermint_tls::following(
        Some(certificate.pem().as_bytes()),
        None,
        &Default::default(),
    )
    .unwrap();
    let client = trusted.borrow().clone();
    let chain = vec![certificate.der().clone()];
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let identity = Arc::new(CertifiedKey::from_der(chain, key, &provider()).unwrap());
    let server = server_config(identity, ClientAuth::None).unwrap();
    (watch::channel(Arc::new(server)).1, client)
}

#[tokio::test]
#[ignore = "depends on timing: the handshake has to finish within 4 s"]
async fn a_request_that_arrives_with_the_end_of_the_handshake_may_wait_for_its_answer() {
    const REQUEST: &[u8] = b"GET /v1/token?wait=25 HTTP/1.1\r\n\r\n";
    let (configs, client) = configs();
    let tcp = TcpIncoming::bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let address = tcp.local_addr().unwrap();
    let handshake_timeout = Duration::from_secs(4);
    let limits = ConnectionLimits {
        handshake_timeout,
        ..ConnectionLimits::default()
    };
    let mut accepted = Box::pin(incoming(ConnectionLimiter::new(tcp, limits), configs));
    let client = tokio::task::spawn_blocking(move || {
        let mut socket = std::net::TcpStream::connect(address).unwrap();
        let mut tls = ClientConnection::new(client, "here".try_into().unwrap()).unwrap();
        std::io::Write::write_all(&mut tls.writer(), REQUEST).unwrap();
        loop {
            // All records of one flight leave in one segment.
            let mut flight = Vec::new();
            while tls.wants_write() {
                tls.write_tls(&mut flight).unwrap();
            }
            std::io::Write::write_all(&mut socket, &flight).unwrap();
            if !tls.is_handshaking() {
                return socket;
            }
            tls.read_tls(&mut socket).unwrap();
            tls.process_new_packets().unwrap();
        }
    });
    let mut stream = accepted.next().await.unwrap().unwrap();
    let _open = client.await.unwrap();
    stream.read_exact(&mut [0; REQUEST.len()]).await.unwrap();
    let ended = timeout(
        handshake_timeout + Duration::from_secs(1),
        stream.read(&mut [0]),
    )
    .await;
    assert!(ended.is_err(), "{ended:?}");
}

async fn silent_connections(are_balanced: bool) {
    let (configs, client) = configs();
    let tcp = TcpIncoming::bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let address = tcp.local_addr().unwrap();
    let limits = ConnectionLimits {
        connections: 1_000,
        per_address: 500,
        pending: 100,
        pending_per_address: 40,
        handshake_timeout: GREETING,
        silence: GREETING,
    };
    let tcp = ConnectionLimiter::new(tcp, limits).behind(Arc::new(|ip| ip == BALANCER));
    let mut accepted = Box::pin(incoming(tcp, configs));
    let accepting = tokio::spawn(async move {
        let mut established = Vec::new();
        while let Some(Ok(stream)) = accepted.next().await {
            established.push(stream);
        }
    });

    let mut silent = Vec::new();
    for n in 0..600_u16 {
        silent.push(connect(2 + (n % 4) as u8, address, are_balanced).await);
    }
    // From an address of its own, and from one that the silent connections share.
    for from in [1, 2] {
        let connector = TlsConnector::from(Arc::clone(&client));
        let name = ServerName::try_from("here").unwrap();
        let stream = connect(from, address, are_balanced).await;
        let agreed = timeout(SOON, connector.connect(name, stream)).await;
        agreed.expect("a handshake in time").unwrap();
    }
    // The oldest have been closed to make room.
    let read = timeout(SOON, silent[0].read(&mut [0])).await;
    assert!(!matches!(read.expect("closed"), Ok(1..)));
    accepting.abort();
}
