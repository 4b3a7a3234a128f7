//! A rolling restart under load: no read fails, no mint is lost, and writes are blocked for a
//! shorter time than after a kill of the leader.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use evermint_harness::{
    Admin, Cluster, Idp, Mints, Options, ReadMode, Refreshing, Sandboxes, eventually, say, unix_ms,
};
use evermint_proto::v1::UpdateProviderRequest;
use evermint_proto::v1::providers_client::ProvidersClient;
use futures::future::join_all;
use tokio::runtime::Handle;

const CREDENTIALS: usize = 10;
const ACCESS_TTL: Duration = Duration::from_secs(30);
/// Time between two writes.
const PACE: Duration = Duration::from_millis(20);
const BOUND: Duration = Duration::from_secs(30);
/// Number of leaders that are restarted, and of leaders that are killed for comparison.
const LEADERS: usize = 3;

/// Writes continuously, and measures the longest pause between two writes.
struct Writer {
    written: Arc<Mutex<Written>>,
    stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
        // A failed write has ended the test already.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Written {
    count: usize,
    last: Instant,
    longest_pause: Duration,
}

impl Writer {
    fn start(admin: Admin, provider: String) -> Self {
        let written = Arc::new(Mutex::new(Written {
            count: 0,
            last: Instant::now(),
            longest_pause: Duration::ZERO,
        }));
        let kept = Arc::clone(&written);
        let stopped = Arc::<AtomicBool>::default();
        let (stop, runtime) = (Arc::clone(&stopped), Handle::current());
        // A separate thread continues to write while this test waits for a process.
        let thread = std::thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                let request = UpdateProviderRequest {
                    name: provider.clone(),
                    config: [("x-written_at".to_owned(), unix_ms().to_string())].into(),
                    ..UpdateProviderRequest::default()
                };
                let call = async |channel| {
                    let mut client = ProvidersClient::new(channel);
                    client.update_provider(request.clone()).await
                };
                runtime.block_on(admin.call("a write during restarts", call));
                let mut written = kept.lock().expect("no panic");
                written.count += 1;
                written.longest_pause = written.longest_pause.max(written.last.elapsed());
                written.last = Instant::now();
                drop(written);
                std::thread::sleep(PACE);
            }
        });
        Self {
            written,
            stopped,
            thread: Some(thread),
        }
    }

    /// The longest pause since the last call.
    fn longest_pause(&self) -> Duration {
        let mut written = self.written.lock().expect("no panic");
        std::mem::take(&mut written.longest_pause)
    }

    /// Waits until there are writes again, and returns the longest pause since the last call.
    async fn pause(&self) -> Duration {
        let count = || self.written.lock().expect("no panic").count;
        let before = count();
        eventually("writes continue", BOUND, async || {
            let more = count() - before;
            // The first write may have been committed before.
            (more > 2).then_some(()).ok_or(format!("{more} writes"))
        })
        .await;
        self.longest_pause()
    }
}

/// Restarts a replica with SIGTERM, and returns the longest pause of writes.
async fn restart(cluster: &mut Cluster, writer: &Writer, n: usize) -> Duration {
    writer.longest_pause();
    let status = cluster.terminate(n, BOUND);
    assert!(status.success(), "replica {n} ended with {status}");
    let pause = writer.pause().await;
    cluster.start_one(n);
    cluster.ready(BOUND).await;
    pause
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_rolling_restart_fails_no_read_and_pauses_writes_for_less_time_than_a_kill() {
    let idp = Idp::built_in(ACCESS_TTL).await;
    let mut cluster = Cluster::start(Options::default()).await;
    let admin = cluster.admin().clone();
    let credentials = (0..CREDENTIALS).map(async |n| {
        Refreshing::register(&admin, &idp, &format!("rt-{n}"), &Mints::default()).await
    });
    let credentials = join_all(credentials).await;
    for credential in &credentials {
        credential.minted_after(&admin, 0).await;
    }
    let providers: Vec<String> = credentials.iter().map(|c| c.provider.clone()).collect();
    let mut readers = Vec::new();
    for (name, way) in [
        ("polling", ReadMode::Polling),
        ("watching", ReadMode::Watching),
    ] {
        let registered = Sandboxes::register(&admin, name, &providers).await;
        readers.push((name.to_owned(), way, registered));
    }
    let readers = Sandboxes::start(&admin, readers);
    let writer = Writer::start(admin.clone(), providers[0].clone());

    let (mut leaders, mut others) = (Vec::new(), Vec::new());
    for n in 0..cluster.len() {
        let pauses = if cluster.leader().await == n {
            &mut leaders
        } else {
            &mut others
        };
        pauses.push(restart(&mut cluster, &writer, n).await);
    }
    // Each credential is minted again after the last restart.
    let generations = join_all(credentials.iter().map(|c| c.status(&admin))).await;
    for (credential, before) in credentials.iter().zip(generations) {
        credential.minted_after(&admin, before.generation).await;
    }
    let findings = readers.stop().await;
    for sandbox in &findings {
        say(&format!(
            "{:?}: {} answers, slowest {:?}",
            sandbox.way, sandbox.answers, sandbox.slowest
        ));
        assert_eq!(sandbox.broken, Vec::<String>::new(), "{}", sandbox.sandbox);
        assert_eq!(sandbox.gaps, Vec::<String>::new(), "{}", sandbox.sandbox);
    }
    assert_eq!(idp.overlaps().await, [], "requests that overlap");
    assert_eq!(idp.history().await.reuse_detected(), 0);
    for credential in &credentials {
        let family = idp.family(&credential.grant).await;
        assert!(family.is_alive(), "{family:?}");
    }

    while leaders.len() < LEADERS {
        let leader = cluster.leader().await;
        leaders.push(restart(&mut cluster, &writer, leader).await);
    }
    let mut kills = Vec::new();
    for _ in 0..LEADERS {
        let leader = cluster.leader().await;
        writer.longest_pause();
        cluster.kill(leader);
        kills.push(writer.pause().await);
        cluster.start_one(leader);
        cluster.ready(BOUND).await;
    }
    drop(writer);

    say(&format!(
        "\nlongest pause of writes\nrestarts of the leader: {leaders:?}\n\
         restarts of other replicas: {others:?}\nkills of the leader: {kills:?}"
    ));
    assert!(median(leaders) < median(kills));
}

/// One slow write on a busy machine can take as long as an election.
fn median(mut pauses: Vec<Duration>) -> Duration {
    pauses.sort();
    pauses[pauses.len() / 2]
}
