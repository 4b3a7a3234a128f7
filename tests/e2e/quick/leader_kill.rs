//! The main guarantee with three real processes: the leader is killed during a refresh, and the
//! grant survives.
//!
//! Each step waits for an event, and the token lasts an hour, so the result does not depend on the
//! speed of the machine. `long/scenarios/leader_kills.rs` repeats the kill under load, with tokens
//! that expire during the test.

use std::time::Duration;

use evermint_harness::{Cluster, Idp, Mints, Options, Refreshing, Sandboxes, eventually};
use evermint_issuer::Release;
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_proto::v1::{GetBundleRequest, RefreshStatus};

/// Timeout of every wait. Only a hang reaches it.
const BOUND: Duration = Duration::from_secs(120);

/// The leader owns a third of the shards, so it almost certainly owns one of this many credentials.
const CREDENTIALS_MAX: usize = 50;

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_killed_in_mid_refresh_loses_no_grant_and_no_read() {
    let idp = Idp::built_in(Duration::from_secs(3_600)).await;
    let mut cluster = Cluster::start(Options {
        ticket_ttl: Duration::from_secs(15),
        // A slow replica must not cause an election before the kill.
        election: Duration::from_secs(3),
        ..Options::default()
    })
    .await;
    let admin = cluster.admin().clone();

    let leader = cluster.leader().await;
    let leader_id = cluster.status(leader).await.unwrap().replica;
    let credential = register_owned_by(&cluster, &idp, leader_id).await;
    let client = &credential.grant.client;
    Sandboxes::register(&admin, "reader", std::slice::from_ref(&credential.provider)).await;

    // The issuer has the request, and has not spent the refresh token yet.
    idp.hold_before(client).await;
    credential.rotate(&admin).await;
    idp.held(client, BOUND).await;
    let ticket = credential.status(&admin).await.ticket.unwrap();
    assert_eq!(ticket.replica, leader_id);

    cluster.kill(leader);
    idp.release(client, Release::Drop).await;
    assert_ne!(cluster.leader().await, leader);
    for survivor in cluster.others(leader) {
        assert!(serves_token(&cluster, survivor).await, "replica {survivor}");
    }

    // The refresh token is sent again when the old leader has reported the mint as lost, and
    // somebody needs a new token.
    cluster.start_one(leader);
    let in_doubt = |status: &RefreshStatus| status.doubt.as_ref().map(drop);
    credential.until(&admin, "in doubt", BOUND, in_doubt).await;
    credential.rotate(&admin).await;
    assert_eq!(credential.minted_after(&admin, 1).await, 2);

    let family = idp.family(&credential.grant).await;
    assert!(family.is_alive(), "{family:?}");
    assert_eq!((family.forks, family.reuse_detected), (0, 0), "{family:?}");
    assert_eq!(idp.overlaps().await, []);
}

/// Registers credentials until the replica `owner` mints one of them.
async fn register_owned_by(cluster: &Cluster, idp: &Idp, owner: u64) -> Refreshing {
    let admin = cluster.admin();
    for n in 0..CREDENTIALS_MAX {
        let client = format!("rt-{n:03}");
        let credential = Refreshing::register(admin, idp, &client, &Mints::default()).await;
        credential.minted_after(admin, 0).await;

        let status = credential.settled(admin).await;
        if status.owner.is_some_and(|found| found.replica == owner) {
            return credential;
        }
    }
    panic!("replica {owner} owns none of {CREDENTIALS_MAX} credentials");
}

/// Whether the first bundle that a replica returns has a token.
async fn serves_token(cluster: &Cluster, replica: usize) -> bool {
    let bundle = eventually("a bundle", BOUND, async || {
        let request = GetBundleRequest {
            sandbox: "reader".to_owned(),
            ..GetBundleRequest::default()
        };
        let mut client = BundlesClient::new(cluster.admin().on(replica));
        let response = client.get_bundle(request).await;
        Ok(response.map_err(|status| status.to_string())?.into_inner())
    })
    .await
    .bundle
    .unwrap();
    bundle.credentials[0].token.is_some()
}
