//! Tunnels to hosts without a credential, which the agent relays without reading them.

use evermint_agent::Config;
use evermint_mocks::{bundle, within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::wire::{Link, World, full, minted, read_head, response};

#[tokio::test]
async fn a_relayed_tunnel_closes_only_when_an_attached_provider_gets_its_host() {
    let config = Config {
        allow_local: vec!["localhost".to_owned()],
        ..Config::default()
    };
    let world = World::start(config, |_| async { response(204, &[], full("")) }).await;
    let serve = async |generation, credentials| {
        world
            .serve(bundle(generation, Vec::new(), credentials))
            .await;
    };
    let (port, elsewhere) = (world.api.port(), minted("test", "API_TOKEN", 1, 1));
    serve(2, vec![elsewhere.clone()]).await;
    let mut tunnel = world.connect(true, Link::PlainTunnel).await;

    serve(3, vec![elsewhere, minted("later", "LATER_TOKEN", 1, port)]).await;
    tunnel
        .write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n")
        .await
        .unwrap();
    assert!(read_head(&mut tunnel).await.starts_with("HTTP/1.1 204"));

    serve(4, vec![minted("test", "API_TOKEN", 1, port)]).await;
    let end = within("the end of the tunnel", tunnel.read(&mut [0])).await;
    assert_eq!(end.unwrap_or(0), 0);
}
