//! The two streams of a shared agent, with replicas that fail, lag and refuse.

use std::sync::Arc;
use std::time::Duration;

use evermint_client::{AgentLogin, Client, Error, SharedClients, TokenFile, Unusable};
use evermint_core::id::Generation;
use evermint_core::secret::Secret;
use futures::future::join_all;
use tempfile::TempDir;
use tonic::Code;

use crate::support::{
    ManualClock, Mood, Replica, builder, bundle, bundle_until, until_seen, until_value, value,
    within,
};

/// The replicas, and an agent that knows their addresses.
struct Site<const N: usize> {
    clock: Arc<ManualClock>,
    replicas: [Replica; N],
    clients: SharedClients,
    login: TokenFile,
    _directory: TempDir,
}

impl<const N: usize> Site<N> {
    fn with(prepare: impl Fn(&Replica)) -> Self {
        let clock = ManualClock::new();
        let replicas = [(); N].map(|()| Replica::start(&clock, bundle(7, "one")));
        replicas.iter().for_each(prepare);

        let directory = tempfile::tempdir().unwrap();
        let login = TokenFile::new(directory.path().join("token"));
        login.replace(&Secret::from("old")).unwrap();
        let agent_login = AgentLogin {
            client_id: None,
            proof: Some(login.clone()),
        };
        Self {
            clients: SharedClients::new(builder(&clock, &replicas.each_ref()), agent_login)
                .unwrap(),
            clock,
            replicas,
            login,
            _directory: directory,
        }
    }

    /// Waits for two streams, and puts their replicas first.
    async fn start() -> Self {
        let mut site = Self::with(|_| ());
        site.until_streams(2).await;
        site.replicas
            .sort_by_key(|replica| replica.streams().is_empty());
        site
    }

    fn logins(&self) -> Vec<String> {
        self.replicas.iter().flat_map(Replica::streams).collect()
    }

    /// Waits until the agent has taken this many streams in all.
    async fn until_streams(&self, count: u64) {
        let probe = self.follow();
        until_seen(|| probe.metrics().streams_begun.get() >= count).await;
    }

    fn follow(&self) -> Client {
        self.clients.follow(Secret::from("sandbox")).unwrap()
    }

    async fn admit(&self, count: usize) -> Vec<Client> {
        let sandboxes = Vec::from_iter((0..count).map(|_| self.follow()));
        for sandbox in &sandboxes {
            within(sandbox.wait_ready()).await.unwrap();
        }
        sandboxes
    }

    /// Lets time pass, and waits for a commit after that.
    async fn pass(&self, sandbox: &Client, ms: u64) {
        self.clock.advance(ms);
        until_seen(|| sandbox.snapshot().staleness().unwrap() < Duration::from_millis(ms)).await;
    }
}

async fn until_each(sandboxes: &[Client], expected: Option<&str>) {
    until_seen(|| {
        sandboxes
            .iter()
            .all(|s| value(&s.snapshot()).as_deref() == expected)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_replica_delays_no_change_and_no_deletion() {
    for frozen in 0..2 {
        let site = Site::<2>::start().await;
        let sandboxes = site.admit(3).await;
        let mut changes = sandboxes[0].subscribe();

        site.replicas[frozen].mood(Mood::Hung);
        site.replicas[1 - frozen].serve(bundle(8, "two"));
        until_value(&sandboxes[0], &mut changes, "two").await;
        assert_eq!(value(&sandboxes[2].snapshot()).as_deref(), Some("two"));

        site.replicas[1 - frozen].delete_sandbox();
        assert_eq!(within(sandboxes[1].ended()).await, "it was deleted");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_replica_replaces_nothing_and_still_admits_new_sandboxes() {
    let mut site = Site::<2>::start().await;
    let running = site.admit(2).await;
    site.replicas[0].serve(bundle(9, "newest"));
    until_each(&running[..1], Some("newest")).await;

    site.replicas[0].kill();
    site.replicas[1].serve(bundle(8, "older"));
    let new = site.admit(1).await;
    until_each(&new, Some("older")).await;
    // The second one has not read since the change.
    assert_eq!(value(&running[1].snapshot()).as_deref(), Some("newest"));

    // The heartbeats of the lagging replica say nothing about what the others have kept.
    site.pass(&new[0], 301_000).await;
    let snapshot = running[0].snapshot();
    let token = snapshot.credential("API_TOKEN").unwrap().token();
    assert!(matches!(token.usable(), Err(Unusable::Stale(_))));
    assert!(site.clients.staleness() >= Duration::from_secs(301));

    site.replicas[1].serve(bundle(10, "caught up"));
    until_each(&running, Some("caught up")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_has_missed_a_deletion_does_not_admit_the_sandbox_again() {
    let mut site = Site::<2>::start().await;
    let running = site.admit(1).await;
    site.replicas[0].delete_sandbox();
    within(running[0].ended()).await;

    site.replicas[0].kill();
    let again = site.follow();
    let other = site.clients.follow("another".into()).unwrap();
    within(other.wait_ready()).await.unwrap();
    assert!(!again.snapshot().is_ready());

    site.replicas[1].delete_sandbox();
    let refused = within(again.wait_ready()).await.unwrap_err();
    assert!(matches!(refused, Error::Refused(why) if why.is_unauthenticated()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_has_missed_the_agents_deletion_serves_it_no_longer() {
    let site = Site::<2>::start().await;
    let running = site.admit(1).await;
    site.replicas[1].lose_leader();
    site.replicas[0].mood(Mood::Refuses(Code::Unauthenticated, "token-revoked"));
    within(running[0].ended()).await;

    let asked = site.replicas[1].asked().len();
    site.replicas[1]
        .until_asked(|all| all.len() > asked + 2)
        .await;
    assert_eq!(running[0].metrics().streams_begun.get(), 2);
    assert!(matches!(
        site.clients.follow("sandbox".into()),
        Err(Error::Refused(_))
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_expires_without_any_message() {
    let site = Site::<2>::start().await;
    let running = site.admit(1).await;
    site.replicas[0].serve(bundle_until(8, "two", Some(site.clock.now() + 5_000)));
    until_each(&running, Some("two")).await;

    site.replicas
        .iter()
        .for_each(|replica| replica.mood(Mood::Hung));
    site.clock.advance(5_000);
    assert_eq!(value(&running[0].snapshot()), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_is_silent_or_has_no_leader_is_replaced() {
    let lose_leader = |replica: &Replica| {
        replica.lose_leader();
        replica.staleness(20_000);
    };
    for fail in [lose_leader, |replica: &Replica| replica.mood(Mood::Mute)] {
        let site = Site::<3>::start().await;
        let running = site.admit(2_500).await;

        fail(&site.replicas[0]);
        site.clock.advance(16_000);
        until_seen(|| site.replicas.each_ref().map(|r| r.streams().len()) == [0, 1, 1]).await;
        site.replicas[2].serve(bundle(8, "two"));
        until_each(&running, Some("two")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_both_streams_stay() {
    let site = Site::<3>::start().await;
    let running = site.admit(1).await;
    for replica in &site.replicas {
        replica.lose_leader();
        replica.staleness(20_000);
    }
    site.clock.advance(20_000);

    site.replicas[2].until_asked(|asked| asked.len() > 5).await;
    assert_eq!(running[0].metrics().streams_begun.get(), 2);
    assert_eq!(value(&running[0].snapshot()).as_deref(), Some("one"));
}

#[tokio::test(flavor = "multi_thread")]
async fn two_addresses_of_one_replica_give_one_stream() {
    let site = Site::<2>::with(|replica| replica.member(1, 3));
    let running = site.admit(1).await;
    site.replicas[1].until_asked(|asked| asked.len() > 3).await;
    assert_eq!(running[0].metrics().streams_begun.get(), 1);

    // As if a load balancer had chosen another one.
    site.replicas[0].member(2, 3);
    site.until_streams(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_replica_is_asked_once() {
    let site = Site::<1>::with(|replica| replica.member(1, 1));
    let running = site.admit(1).await;
    for _ in 0..10 {
        site.pass(&running[0], 1_000).await;
    }
    assert_eq!(site.replicas[0].asked().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_that_a_proxy_keeps_cutting_work_like_polling() {
    let site = Site::<1>::with(|replica| replica.mood(Mood::CutsStreams));
    // Each stream answers one request, and that has fewer sandboxes.
    let running = site.admit(1_500).await;

    site.replicas[0].serve(bundle(8, "two"));
    until_each(&running, Some("two")).await;
    site.replicas[0].delete_sandbox();
    until_each(&running, None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn both_streams_move_to_a_new_login_before_the_old_one_ends() {
    let site = Site::<3>::start().await;
    let running = site.admit(40).await;

    site.login.replace(&Secret::from("new")).unwrap();
    until_seen(|| site.logins() == ["new", "new"]).await;

    assert!(
        site.replicas
            .iter()
            .all(|replica| replica.streams().len() < 2)
    );
    assert_eq!(running[0].metrics().streams_cut.get(), 0);
    until_each(&running, Some("one")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_arrives_on_the_old_stream_while_the_new_one_does_not_open() {
    for mood in [Mood::Overloaded, Mood::Wants("old")] {
        let site = Site::<2>::start().await;
        let running = site.admit(40).await;

        site.replicas
            .iter()
            .for_each(|replica| replica.mood(mood.clone()));
        site.login.replace(&Secret::from("new")).unwrap();
        let has_tried = |replica: &Replica| {
            replica
                .asked()
                .iter()
                .any(|a| a.authorization == "Bearer new")
        };
        until_seen(|| site.replicas.iter().any(has_tried)).await;
        until_each(&running, Some("one")).await;

        site.replicas[0].delete_sandbox();
        until_each(&running, None).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_replicas_refusal_of_the_agent_ends_all_access() {
    let site = Site::<2>::start().await;
    let running = site.admit(2).await;
    let set = |mood: Mood| {
        site.replicas
            .iter()
            .for_each(|replica| replica.mood(mood.clone()))
    };

    site.login.replace(&Secret::from("new")).unwrap();
    set(Mood::Ended("old"));
    until_seen(|| site.logins() == ["new", "new"]).await;
    set(Mood::Refuses(Code::Unavailable, "no-leader"));
    until_seen(|| running[0].metrics().blackouts.get() > 2).await;
    assert_eq!(value(&running[1].snapshot()).as_deref(), Some("one"));

    set(Mood::Refuses(Code::PermissionDenied, "agent-refused"));
    until_each(&running, None).await;
    assert!(matches!(
        site.clients.follow("sandbox".into()),
        Err(Error::Refused(_))
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_waits_for_the_first_replica_that_is_upgraded() {
    let site = Site::<3>::with(|replica| {
        replica.mood(Mood::Refuses(Code::Unimplemented, "unimplemented"))
    });
    let connection = site.clients.connect().unwrap();
    until_seen(|| {
        connection
            .problem()
            .unwrap()
            .contains("upgrade the replicas")
    })
    .await;

    site.replicas[2].mood(Mood::Well);
    within(connection.authenticated()).await.unwrap();
    assert_eq!(connection.problem(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_of_any_length_leaves_the_stream_open() {
    let site = Site::<2>::start().await;
    let long = site.clients.follow("x".repeat(1 << 20).into()).unwrap();
    within(long.wait_ready()).await.unwrap();
    assert_eq!(long.metrics().streams_cut.get(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_all_sandboxes_find_rejected_is_reported_once() {
    let site = Site::<2>::start().await;
    let running = site.admit(50).await;

    let reports = running
        .iter()
        .map(|s| s.report("vertex", "API_TOKEN", Generation(7)));
    assert!(join_all(reports).await.iter().all(Result::is_ok));
    assert_eq!(site.replicas.iter().flat_map(Replica::reported).count(), 1);
}
