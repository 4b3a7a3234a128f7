//! The clients of a shared agent, when all of them lose their login or their replica at once.

use std::sync::Arc;
use std::time::Duration;

use evermint_client::{AgentLogin, Client, SharedClients, Timing, TokenFile};
use evermint_core::secret::Secret;
use tempfile::TempDir;

use crate::support::{
    ManualClock, Mood, Replica, builder, bundle, ready, timing, until_seen, value, within,
};

/// The limit of unanswered requests per replica in `docs/reference/limits.md`.
const TURNS: usize = 64;

struct Agent {
    clients: SharedClients,
    login: TokenFile,
    _directory: TempDir,
}

impl Agent {
    fn start(clock: &Arc<ManualClock>, replicas: &[&Replica], timing: Timing) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let login = TokenFile::new(directory.path().join("token"));
        login.replace(&Secret::from("old")).unwrap();

        let agent_login = AgentLogin {
            client_id: None,
            proof: Some(login.clone()),
        };
        let settings = builder(clock, replicas).timing(timing);
        Self {
            clients: SharedClients::new(settings, agent_login).unwrap(),
            login,
            _directory: directory,
        }
    }

    /// Follows more sandboxes, and waits until each has a stream.
    async fn admit(&self, count: usize) -> Vec<Client> {
        let mut sandboxes = Vec::new();
        for _ in 0..count {
            let client = self.clients.follow(Secret::from("sandbox")).unwrap();
            within(client.wait_ready()).await.unwrap();
            sandboxes.push(client);
        }
        until_each(&sandboxes, |client| streams_begun(client) > 0).await;
        sandboxes
    }
}

fn streams_begun(client: &Client) -> u64 {
    client.metrics().streams_begun.get()
}

async fn until_each(sandboxes: &[Client], what: impl Fn(&Client) -> bool) {
    until_seen(|| sandboxes.iter().all(&what)).await;
}

/// No request times out, and a stream that breaks is not blamed on a proxy.
fn patient() -> Timing {
    Timing {
        attempt: Duration::from_secs(100),
        stream_min_lifetime: Duration::from_nanos(1),
        ..timing()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_move_to_a_new_login_before_the_old_one_ends() {
    let clock = ManualClock::new();
    let replica = Replica::start(&clock, bundle(7, "one"));
    let agent = Agent::start(&clock, &[&replica], patient());
    let sandboxes = agent.admit(40).await;

    agent.login.replace(&Secret::from("new")).unwrap();

    until_seen(|| replica.streams() == vec!["new"; 40]).await;
    replica.delete_sandbox();
    until_each(&sandboxes, |client| !client.snapshot().is_ready()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_arrives_on_the_old_stream_while_the_new_one_does_not_open() {
    let clock = ManualClock::new();
    let replica = Replica::start(&clock, bundle(7, "one"));
    let agent = Agent::start(&clock, &[&replica], patient());
    let sandboxes = agent.admit(40).await;

    replica.mood(Mood::Overloaded);
    agent.login.replace(&Secret::from("new")).unwrap();
    replica.until_asked(|asked| asked.len() > 2 * 40).await;
    replica.delete_sandbox();

    until_each(&sandboxes, |client| !client.snapshot().is_ready()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_login_that_is_refused_withdraws_nothing_and_is_tried_once() {
    let clock = ManualClock::new();
    let replica = Replica::start(&clock, bundle(7, "one"));
    replica.mood(Mood::Wants("right"));
    let directory = tempfile::tempdir().unwrap();
    let login = TokenFile::new(directory.path().join("token"));
    login.replace(&Secret::from("right")).unwrap();
    let (client, _) = ready(builder(&clock, &[&replica]).token_source(login.clone())).await;
    until_seen(|| streams_begun(&client) == 1).await;

    login.replace(&Secret::from("wrong")).unwrap();
    replica.until_asked(|asked| asked.len() == 3).await;

    // These heartbeats take much longer than the backoff.
    let heartbeats = client.metrics().heartbeats.get();
    until_seen(|| client.metrics().heartbeats.get() > heartbeats + 5).await;
    assert_eq!(value(&client.snapshot()).as_deref(), Some("one"));
    assert_eq!(replica.asked().len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_does_not_answer_gets_a_bounded_number_of_requests() {
    let clock = ManualClock::new();
    let mut replicas = [(); 2].map(|()| Replica::start(&clock, bundle(7, "one")));
    let agent = Agent::start(&clock, &replicas.each_ref(), patient());
    let sandboxes = agent.admit(4 * TURNS).await;
    let [lost, slow] = &mut replicas;
    let (moving, before) = (lost.streams().len(), slow.asked().len());
    assert!(moving > TURNS);

    slow.mood(Mood::Overloaded);
    lost.kill();
    until_seen(|| {
        let cuts = sandboxes.iter().map(|c| c.metrics().streams_cut.get());
        cuts.sum::<u64>() == moving as u64
    })
    .await;
    slow.until_asked(|asked| asked.len() >= before + TURNS)
        .await;

    // A sandbox at the slow replica measures the time in which further requests would arrive.
    let heartbeats = || -> u64 { sandboxes.iter().map(|c| c.metrics().heartbeats.get()).sum() };
    let later = heartbeats() + 5 * slow.streams().len() as u64;
    until_seen(|| heartbeats() > later).await;
    assert_eq!(slow.asked().len(), before + TURNS);

    slow.mood(Mood::Well);
    until_seen(|| slow.streams().len() == sandboxes.len()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_sandboxes_avoid_a_replica_that_others_have_lost() {
    let clock = ManualClock::new();
    let mut replicas = [(); 2].map(|()| Replica::start(&clock, bundle(7, "one")));
    let agent = Agent::start(&clock, &replicas.each_ref(), patient());
    let _running = agent.admit(40).await;

    replicas[0].kill();
    until_seen(|| replicas[1].streams().len() == 40).await;
    let new = agent.admit(40).await;

    let failures = new.iter().map(|client| client.metrics().calls_failed.get());
    assert_eq!(failures.sum::<u64>(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_spread_again_when_a_replica_is_back() {
    let clock = ManualClock::new();
    let mut replicas = [(); 2].map(|()| Replica::start(&clock, bundle(7, "one")));
    let timing = Timing {
        failback: Duration::from_millis(200),
        attempt: Duration::from_secs(2),
        ..patient()
    };
    let agent = Agent::start(&clock, &replicas.each_ref(), timing);
    let _running = agent.admit(60).await;

    replicas[0].kill();
    until_seen(|| replicas[1].streams().len() == 60).await;
    replicas[0].restart();

    until_seen(|| {
        let [first, second] = replicas.each_ref().map(|replica| replica.streams().len());
        first + second == 60 && first.min(second) >= 10
    })
    .await;
}

/// Streams try to move five times a second.
fn restless() -> Timing {
    Timing {
        failback: Duration::from_millis(200),
        ..patient()
    }
}

/// Waits until the sandboxes have had about this many further heartbeats each.
async fn until_heartbeats(sandboxes: &[Client], each: u64) {
    let heartbeats = || -> u64 { sandboxes.iter().map(|c| c.metrics().heartbeats.get()).sum() };
    let later = heartbeats() + each * sandboxes.len() as u64;
    until_seen(|| heartbeats() > later).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_leave_an_overloaded_replica_and_return_when_it_has_recovered() {
    let clock = ManualClock::new();
    let replicas = [(); 2].map(|()| Replica::start(&clock, bundle(7, "one")));
    let timing = Timing {
        attempt: Duration::from_secs(2),
        ..restless()
    };
    let agent = Agent::start(&clock, &replicas.each_ref(), timing);
    let running = agent.admit(60).await;
    let counts = || replicas.each_ref().map(|replica| replica.streams().len());

    replicas[0].report_overload(true);
    until_seen(|| counts() == [0, 60]).await;
    replicas[0].report_overload(false);
    until_seen(|| counts()[0] >= 10 && counts().iter().sum::<usize>() == 60).await;

    assert!(running.iter().all(|c| c.metrics().streams_cut.get() == 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_sandboxes_prefer_a_healthy_replica_to_an_overloaded_one_and_that_to_a_lost_one() {
    let clock = ManualClock::new();
    let mut replicas = [(); 3].map(|()| Replica::start(&clock, bundle(7, "one")));
    replicas[1].report_overload(true);
    let agent = Agent::start(&clock, &replicas.each_ref(), restless());
    let _running = agent.admit(60).await;
    replicas[0].kill();
    until_seen(|| replicas[2].streams().len() == 60).await;

    let before = replicas[1].asked().len();
    let second = agent.admit(30).await;
    assert_eq!(replicas[1].asked().len(), before);

    replicas[2].report_overload(true);
    until_heartbeats(&second, 3).await;
    let third = agent.admit(30).await;
    assert!(third.iter().all(|c| c.metrics().calls_failed.get() == 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_stream_moves_while_all_replicas_are_overloaded() {
    let clock = ManualClock::new();
    let replicas = [(); 3].map(|()| Replica::start(&clock, bundle(7, "one")));
    for replica in &replicas {
        replica.report_overload(true);
    }
    let agent = Agent::start(&clock, &replicas.each_ref(), restless());
    let running = agent.admit(60).await;
    let requests = || replicas.each_ref().map(|replica| replica.asked().len());
    let before = requests();

    until_heartbeats(&running, 15).await;

    assert_eq!(requests(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_stays_at_an_overloaded_replica_until_another_one_has_answered() {
    let clock = ManualClock::new();
    let replicas = [(); 2].map(|()| Replica::start(&clock, bundle(7, "one")));
    let agent = Agent::start(&clock, &replicas.each_ref(), restless());
    let sandboxes = agent.admit(40).await;
    let (staying, before) = (replicas[0].streams().len(), replicas[1].asked().len());

    replicas[1].mood(Mood::Overloaded);
    replicas[0].report_overload(true);
    replicas[1].until_asked(|asked| asked.len() > before).await;
    replicas[0].delete_sandbox();

    let deleted = || sandboxes.iter().filter(|c| !c.snapshot().is_ready());
    until_seen(|| deleted().count() == staying).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_is_back_relieves_those_that_its_absence_has_overloaded() {
    let clock = ManualClock::new();
    let mut replicas = [(); 3].map(|()| Replica::start(&clock, bundle(7, "one")));
    let timing = Timing {
        attempt: Duration::from_secs(2),
        ..restless()
    };
    let agent = Agent::start(&clock, &replicas.each_ref(), timing);
    let running = agent.admit(60).await;

    replicas[0].kill();
    until_seen(|| replicas[1].streams().len() + replicas[2].streams().len() == 60).await;
    replicas[1].report_overload(true);
    replicas[2].report_overload(true);
    until_heartbeats(&running, 3).await;
    replicas[0].restart();

    until_seen(|| replicas[0].streams().len() == 60).await;
}
