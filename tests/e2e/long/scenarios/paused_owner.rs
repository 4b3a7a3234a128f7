//! A known problem of leases: an owner is stopped for longer than its ticket is valid, and
//! continues with its request afterwards.

use std::time::Duration;

use evermint_harness::{
    Cluster, Idp, Mints, Options, ProxiedConnection, Refreshing, StallingProxy, eventually, unix_ms,
};
use evermint_issuer::{Client, Release, Rotation};
use evermint_proto::v1::replay_policy::Kind;
use evermint_proto::v1::{RefreshStatus, Ticket};

const BOUND: Duration = Duration::from_secs(20);
const CLIENT: &str = "rt-000";

/// Starts an issuer like Google's: used refresh tokens still work, so that the cluster retries a
/// lost mint at once.
async fn forgiving_issuer() -> Idp {
    let idp = Idp::built_in(Duration::from_secs(120)).await;
    let client = Client::new(CLIENT)
        .secret(format!("{CLIENT}-secret"))
        .rotation(Rotation::Replayable);
    idp.register(&client).await;
    idp
}

async fn minted_once(cluster: &Cluster, idp: &Idp, token_url: Option<String>) -> Refreshing {
    let admin = cluster.admin();
    let how = Mints {
        replay: Kind::Safe,
        token_url,
        ..Mints::default()
    };
    let credential = Refreshing::register(admin, idp, CLIENT, &how).await;
    credential.minted_after(admin, 0).await;
    credential.settled(admin).await;
    credential
}

/// Returns a credential whose second mint the issuer has processed, and whose response it holds;
/// and the ticket of that mint.
async fn answer_held(cluster: &Cluster, idp: &Idp) -> (Refreshing, Ticket) {
    let admin = cluster.admin();
    let credential = minted_once(cluster, idp, None).await;
    idp.hold_after(CLIENT).await;
    credential.rotate(admin).await;
    idp.held(CLIENT, BOUND).await;
    let status = credential.status(admin).await;
    (credential, status.ticket.expect("the mint is under way"))
}

/// Waits until another replica than the one of `ticket` has minted with the next ticket.
async fn replaced(cluster: &Cluster, credential: &Refreshing, ticket: &Ticket) -> RefreshStatus {
    let admin = cluster.admin();
    assert_eq!(credential.minted_after(admin, 1).await, 2);
    let status = credential.settled(admin).await;
    assert_eq!(status.attempt, ticket.attempt + 1, "{status:?}");
    status
}

/// Waits until the replica has settled the mint: its journal is empty.
async fn journal_is_empty(cluster: &Cluster, replica: usize) {
    eventually("the journal is empty", BOUND, async || {
        match cluster.replica(replica).journalled() {
            0 => Ok(()),
            bytes => Err(format!("{bytes} bytes")),
        }
    })
    .await;
}

/// Checks on every replica that the credential still has the status `before`.
async fn unchanged(cluster: &Cluster, credential: &Refreshing, before: &RefreshStatus) {
    cluster.caught_up().await;
    for replica in 0..cluster.len() {
        let now = credential.status_on(cluster.admin(), replica).await;
        let now = now.unwrap_or_else(|| panic!("replica {replica} does not answer"));
        let value = |s: &RefreshStatus| (s.generation, s.attempt, s.issued_at_ms, s.expires_at_ms);
        assert_eq!(value(&now), value(before), "replica {replica}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_paused_before_it_could_send_sends_nothing_after_it_wakes() {
    let idp = forgiving_issuer().await;
    let mut proxy = StallingProxy::before(idp.address()).await;
    let mut cluster = Cluster::start(Options::default()).await;
    let token_url = format!("{}/token", proxy.url());
    let credential = minted_once(&cluster, &idp, Some(token_url)).await;
    let admin = cluster.admin().clone();

    // The owner has its ticket, and waits for its connection.
    proxy.shut().await;
    credential.rotate(&admin).await;
    let what = "a ticket";
    let ticket = credential
        .until(&admin, what, BOUND, |status| status.ticket.clone())
        .await;
    let owner = cluster.with_id(ticket.replica).await;
    eventually("the owner connects", BOUND, async || {
        proxy
            .has_pending_connection()
            .then_some(())
            .ok_or("no".to_owned())
    })
    .await;
    cluster.pause(owner);
    let what = "the ticket has expired";
    credential
        .until(&admin, what, BOUND, |status| {
            let current = status.ticket.as_ref().is_some_and(|t| t.id == ticket.id);
            (!current).then_some(())
        })
        .await;

    // Now the kernel completes the connection, while another replica mints.
    proxy.open();
    assert_eq!(credential.minted_after(&admin, 1).await, 2);
    let after = credential.settled(&admin).await;
    let waits = |connection: &ProxiedConnection| connection.sent == 0 && !connection.left;
    eventually("the paused owner is connected", BOUND, async || {
        let connections = proxy.connections();
        connections
            .iter()
            .any(waits)
            .then_some(())
            .ok_or(format!("{connections:?}"))
    })
    .await;
    let sent = |proxy: &StallingProxy| {
        proxy
            .connections()
            .iter()
            .map(|connection| connection.sent)
            .sum::<u64>()
    };
    let before = sent(&proxy);
    cluster.resume(owner);
    journal_is_empty(&cluster, owner).await;
    eventually("it closes the connection", BOUND, async || {
        let connections = proxy.connections();
        (!connections.iter().any(waits))
            .then_some(())
            .ok_or(format!("{connections:?}"))
    })
    .await;
    cluster.ready(BOUND).await;

    unchanged(&cluster, &credential, &after).await;
    assert_eq!(
        sent(&proxy),
        before,
        "sent after it woke: {:?}",
        proxy.connections()
    );
    assert_eq!(idp.history().await.of(CLIENT).count(), 2);
    assert_eq!(idp.overlaps().await, []);
}

/// A hypervisor can stop a machine together with all of its clocks. So time alone does not prove
/// that a ticket is still valid: the leader has to confirm it.
#[tokio::test(flavor = "multi_thread")]
async fn an_owner_whose_ticket_no_leader_confirms_does_not_use_the_refresh_token() {
    let idp = forgiving_issuer().await;
    let mut proxy = StallingProxy::before(idp.address()).await;
    let mut cluster = Cluster::start(Options::default()).await;
    let token_url = format!("{}/token", proxy.url());
    let credential = minted_once(&cluster, &idp, Some(token_url)).await;
    let admin = cluster.admin().clone();

    // The owner has its ticket and waits for its connection, and the cluster loses its majority.
    proxy.shut().await;
    credential.rotate(&admin).await;
    let ticket = credential
        .until(&admin, "a ticket", BOUND, |status| status.ticket.clone())
        .await;
    let owner = cluster.with_id(ticket.replica).await;
    eventually("the owner connects", BOUND, async || {
        proxy
            .has_pending_connection()
            .then_some(())
            .ok_or("no".to_owned())
    })
    .await;
    let others: Vec<_> = cluster.others(owner).collect();
    for other in &others {
        cluster.kill(*other);
    }
    proxy.open();
    eventually("the owner gives up", BOUND, async || {
        let connections = proxy.connections();
        let last = connections.last().copied().unwrap_or_default();
        last.left.then_some(()).ok_or(format!("{connections:?}"))
    })
    .await;
    assert_eq!(
        idp.history().await.of(CLIENT).count(),
        1,
        "nothing was sent"
    );

    for other in others {
        cluster.start_one(other);
    }
    assert_eq!(credential.minted_after(&admin, 1).await, 2);
    let status = credential.settled(&admin).await;
    assert!(status.lost.is_none(), "{status:?}");
    assert_eq!(idp.history().await.of(CLIENT).count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_paused_beyond_its_ticket_sends_nothing_after_it_wakes() {
    let idp = forgiving_issuer().await;
    let mut cluster = Cluster::start(Options::default()).await;
    let (credential, ticket) = answer_held(&cluster, &idp).await;
    let owner = cluster.with_id(ticket.replica).await;

    cluster.pause(owner);
    let after = replaced(&cluster, &credential, &ticket).await;
    // The response is in the socket's buffer when the process continues.
    idp.release(CLIENT, Release::Answer).await;
    let woken_ms = unix_ms();
    cluster.resume(owner);
    journal_is_empty(&cluster, owner).await;
    cluster.ready(BOUND).await;

    unchanged(&cluster, &credential, &after).await;
    let history = idp.history().await;
    let late: Vec<_> = history
        .of(CLIENT)
        .filter(|r| r.arrived_unix_ms >= woken_ms)
        .collect();
    assert!(late.is_empty(), "sent after it woke: {late:?}");
    assert_eq!(history.of(CLIENT).count(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_under_a_ticket_that_a_newer_one_has_replaced_is_refused() {
    let idp = forgiving_issuer().await;
    let mut cluster = Cluster::start(Options::default()).await;
    let (credential, ticket) = answer_held(&cluster, &idp).await;
    let owner = cluster.with_id(ticket.replica).await;

    // Without a majority, the owner can only keep the response in its journal. The other replicas
    // are killed, because a paused one would receive the commit later.
    let sending = cluster.replica(owner).journalled();
    for other in cluster.others(owner) {
        cluster.kill(other);
    }
    idp.release(CLIENT, Release::Answer).await;
    eventually("the owner has its answer", BOUND, async || {
        let now = cluster.replica(owner).journalled();
        (now > sending).then_some(()).ok_or(format!("{now} bytes"))
    })
    .await;
    cluster.pause(owner);
    for other in cluster.others(owner) {
        cluster.start_one(other);
    }
    let after = replaced(&cluster, &credential, &ticket).await;

    cluster.resume(owner);
    journal_is_empty(&cluster, owner).await;
    cluster.ready(BOUND).await;
    unchanged(&cluster, &credential, &after).await;
    assert_eq!(idp.history().await.of(CLIENT).count(), 3);
}
