//! The main guarantee, with an independent OpenID provider: the leader is killed repeatedly during
//! mints. No grant is lost, and no read of a sandbox fails.
//!
//! Each kill hits a leader whose request the issuer has received and not yet processed, so that the
//! refresh token is unspent. Before the kill, every other request is either answered and committed,
//! or held as well. No client of a strict issuer can prevent the loss of a grant if a response is
//! lost with the process; `lost_answer.rs` tests that case.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use evermint_harness::{
    Admin, Cluster, Findings, Idp, Mints, Options, ReadMode, Refreshing, Sandboxes, eventually,
    say, unix_ms,
};
use evermint_issuer::{End, Fault, Mode, Release};
use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::{RefreshStatus, UpdateProviderRequest, Verdict};
use futures::future::join_all;

const CREDENTIALS: usize = 50;
/// Number of killed leaders, each with an open mint.
const KILLS: usize = 5;
const READERS_EACH_WAY: usize = 8;
/// Lifetime of the provider's access tokens.
const ACCESS_TTL: Duration = Duration::from_secs(30);
/// The time that an interrupted mint needs before its token expires: for an election, the rest of
/// its ticket, the wait for a mint in doubt, and the retry.
const RECOVERY: Duration = Duration::from_secs(10);
/// How long before its expiry a token is replaced. Each credential has its own time in this range,
/// so that some are always about to be due. A kill can interrupt any of these mints, so each leaves
/// time to recover.
const REFRESH_BEFORE: std::ops::Range<Duration> = RECOVERY..Duration::from_secs(15);
/// Long enough for everything that the test does while requests are held.
const TICKET_TTL: Duration = Duration::from_millis(3_500);
/// Maximum age of the token that is rotated for a kill.
const AGE_MAX_MS: u64 = ACCESS_TTL.saturating_sub(RECOVERY).as_secs() * 1_000;
const BOUND: Duration = Duration::from_secs(30);
/// Requests that were held for longer are dropped, because their tickets may expire before the
/// response arrives.
const HELD_MAX_MS: u64 = 1_500;
/// How long other mints get to end before a kill.
const QUIESCE_MAX: Duration = Duration::from_secs(1);
const TRIES_MAX: usize = 20;

/// Effects of one kill.
struct Kill {
    leader: usize,
    /// The client whose request was open.
    client: String,
    at_ms: u64,
    /// Time until a write was acknowledged.
    write: Duration,
    /// Time until the credential with the interrupted mint had a new token.
    recovered: Duration,
}

#[tokio::test(flavor = "multi_thread")]
async fn leaders_killed_in_mid_refresh_lose_no_grant_and_no_read() {
    let idp = Idp::real(ACCESS_TTL).await;
    let mut cluster = Cluster::start(Options {
        ticket_ttl: TICKET_TTL,
        ..Options::default()
    })
    .await;
    let admin = cluster.admin().clone();
    let credentials = register(&admin, &idp).await;
    let readers = open_sandboxes(&admin, &credentials).await;

    let mut kills = Vec::new();
    for _ in 0..KILLS {
        kills.push(kill_leader_in_flight(&mut cluster, &idp, &credentials).await);
    }
    let last = generations(&admin, &credentials).await;
    for (credential, generation) in credentials.iter().zip(last) {
        credential.minted_after(&admin, generation).await;
    }
    let findings = readers.stop().await;

    issuer_agrees(&idp, &admin, &credentials).await;
    readers_agree(&idp, &findings).await;
    report(&idp, &kills, &findings).await;
}

async fn register(admin: &Admin, idp: &Idp) -> Vec<Refreshing> {
    let step = (REFRESH_BEFORE.end - REFRESH_BEFORE.start) / CREDENTIALS as u32;
    let register = (0..CREDENTIALS).map(async |n| {
        let how = Mints {
            refresh_before: Some(REFRESH_BEFORE.start + step * n as u32),
            ..Mints::default()
        };
        Refreshing::register(admin, idp, &format!("rt-{n:03}"), &how).await
    });
    let credentials = join_all(register).await;
    for credential in &credentials {
        credential.minted_after(admin, 0).await;
    }
    // The last credential is due first, since its token is replaced the longest time before its
    // expiry.
    credentials[CREDENTIALS - 1].minted_after(admin, 1).await;
    credentials
}

/// Starts the sandboxes; each reads every other credential.
async fn open_sandboxes(admin: &Admin, credentials: &[Refreshing]) -> Sandboxes {
    let mut readers = Vec::new();
    for n in 0..2 * READERS_EACH_WAY {
        let (name, way) = if n % READERS_EACH_WAY == n {
            (format!("polling-{n}"), ReadMode::Polling)
        } else {
            (format!("watching-{n}"), ReadMode::Watching)
        };
        let providers: Vec<String> = credentials
            .iter()
            .skip(n % 2)
            .step_by(2)
            .map(|credential| credential.provider.clone())
            .collect();
        let registered = Sandboxes::register(admin, &name, &providers).await;
        readers.push((name, way, registered));
    }
    Sandboxes::start(admin, readers)
}

async fn kill_leader_in_flight(
    cluster: &mut Cluster,
    idp: &Idp,
    credentials: &[Refreshing],
) -> Kill {
    let admin = cluster.admin().clone();
    // The leader may lose its leadership before it is killed, or other mints may be slow; then try
    // again.
    let mut tries = 0;
    let (leader, target, generation) = loop {
        tries += 1;
        assert!(
            tries <= TRIES_MAX,
            "no moment for a kill in {TRIES_MAX} tries"
        );
        cluster.ready(BOUND).await;
        let leader = cluster.leader().await;
        let target = mint_in_flight(cluster, idp, credentials, leader).await;
        if let Some((target, generation)) = target
            && cluster.leader().await == leader
        {
            break (leader, target, generation);
        }
        idp.clear_faults().await;
        release_all(idp).await;
    };
    let client = target.grant.client.clone();
    let (at, at_ms) = (Instant::now(), unix_ms());
    cluster.kill(leader);
    idp.clear_faults().await;
    eventually("the issuer sees its client gone", BOUND, async || {
        let gone = gone(idp).await;
        let held = idp.holding().await;
        let held = held.iter().find(|h| h.client.as_deref() == Some(&client));
        let seq = held.map(|held| held.seq).ok_or("not held")?;
        gone.contains(&seq).then_some(()).ok_or(format!("{gone:?}"))
    })
    .await;
    release_all(idp).await;
    acknowledged_write(&admin, &credentials[0]).await;
    let write = at.elapsed();
    cluster.start_one(leader);
    target.minted_after(&admin, generation).await;
    let recovered = at.elapsed();
    target.settled(&admin).await;
    Kill {
        leader,
        client,
        at_ms,
        write,
        recovered,
    }
}

/// Waits until the issuer holds a request of the leader, and no other mint of it is incomplete.
/// Returns the credential and its generation; `None` if it is not the owner any more, or if other
/// mints are slow.
async fn mint_in_flight(
    cluster: &Cluster,
    idp: &Idp,
    credentials: &[Refreshing],
    leader: usize,
) -> Option<(Refreshing, u64)> {
    let admin = cluster.admin();
    let id = cluster.status(leader).await?.replica;
    let target = due_next(admin, credentials, id).await;
    idp.hold_before(&target.grant.client).await;
    target.rotate(admin).await;
    idp.held(&target.grant.client, BOUND).await;
    let before = target.status(admin).await;
    let is_its_own = before.ticket.as_ref().is_some_and(|t| t.replica == id);
    (is_its_own && quiesce(cluster, idp, leader).await).then_some((target, before.generation))
}

/// Returns the idle credential of replica `owner` with the oldest suitable token. After an
/// interrupted mint, the refresh token is tried again when the access token is about to expire.
async fn due_next(admin: &Admin, credentials: &[Refreshing], owner: u64) -> Refreshing {
    eventually("the leader owns an idle credential", BOUND, async || {
        let statuses = join_all(credentials.iter().map(|c| c.status(admin))).await;
        let oldest_issue = unix_ms().saturating_sub(AGE_MAX_MS);
        let fits = |status: &RefreshStatus| {
            let owned = status.owner.as_ref().is_some_and(|o| o.replica == owner);
            let calm = status.ticket.is_none() && status.doubt.is_none();
            let issued = status.issued_at_ms.filter(|at| *at > oldest_issue);
            (owned && calm).then_some(issued).flatten()
        };
        let candidates = credentials.iter().zip(&statuses);
        let fitting = candidates.filter_map(|(c, status)| Some((fits(status)?, c)));
        let oldest = fitting.min_by_key(|(issued, _)| *issued);
        oldest
            .map(|(_, credential)| credential.clone())
            .ok_or_else(|| format!("none of replica {owner}"))
    })
    .await
}

/// Holds all new requests before they are processed, and waits until all earlier ones are
/// committed. Every open ticket then belongs to a held request. Returns `false` if that takes too
/// long: a held request loses its ticket after a while, and the two would never match again.
async fn quiesce(cluster: &Cluster, idp: &Idp, leader: usize) -> bool {
    idp.fault(Fault::everybody(Mode::HoldBefore)).await;
    let started = Instant::now();
    while started.elapsed() < QUIESCE_MAX {
        let held = held_by(idp).await;
        let counts = cluster
            .status(leader)
            .await
            .and_then(|status| status.counts);
        if counts.is_some_and(|counts| counts.tickets == held.len() as u64)
            && held_by(idp).await == held
        {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
    false
}

async fn held_by(idp: &Idp) -> BTreeSet<String> {
    let held = idp.holding().await;
    held.into_iter().filter_map(|held| held.client).collect()
}

/// The requests whose client disconnected before the response.
async fn gone(idp: &Idp) -> BTreeSet<u64> {
    let history = idp.history().await;
    let gone = history.records().filter(|r| r.end == Some(End::ClientGone));
    gone.map(|r| r.seq).collect()
}

/// Continues held requests. Drops those whose client has disconnected, or whose ticket may expire
/// before the response arrives.
async fn release_all(idp: &Idp) {
    for held in idp.holding().await {
        let history = idp.history().await;
        let record = history.records().find(|r| r.seq == held.seq);
        let record = record.expect("what is held has a record");
        let old = unix_ms() > record.arrived_unix_ms + HELD_MAX_MS;
        let how = if old || record.end.is_some() {
            Release::Drop
        } else {
            Release::Answer
        };
        idp.release(&held.client.expect("a client"), how).await;
    }
}

/// Does an idempotent write.
async fn acknowledged_write(admin: &Admin, any: &Refreshing) {
    let request = UpdateProviderRequest {
        name: any.provider.clone(),
        config: [("x-written_at".to_owned(), unix_ms().to_string())].into(),
        ..UpdateProviderRequest::default()
    };
    let call = async |channel| {
        let mut client = ProvidersClient::new(channel);
        client.update_provider(request.clone()).await
    };
    admin.call("a write after the kill", call).await;
}

async fn generations(admin: &Admin, credentials: &[Refreshing]) -> Vec<u64> {
    let statuses = join_all(credentials.iter().map(|c| c.status(admin))).await;
    statuses.iter().map(|status| status.generation).collect()
}

async fn issuer_agrees(idp: &Idp, admin: &Admin, credentials: &[Refreshing]) {
    assert_eq!(idp.overlaps().await, [], "requests that overlap");
    assert_eq!(idp.history().await.reuse_detected(), 0);
    // The readers have stopped, but refreshing goes on: wait until no credential changes.
    for credential in credentials {
        let family = idp.family(&credential.grant).await;
        assert!(family.is_alive(), "{family:?}");
        assert!(family.mints.values().all(|n| *n == 1), "{family:?}");
        assert_eq!((family.forks, family.reuse_detected), (0, 0), "{family:?}");
        let status = credential.status(admin).await;
        assert_eq!(status.verdict(), Verdict::Fresh, "{status:?}");
        assert!(
            status.generation.abs_diff(family.generation) <= 1,
            "{status:?} {family:?}"
        );
    }
}

async fn readers_agree(idp: &Idp, findings: &[Findings]) {
    let history = idp.history().await;
    for sandbox in findings {
        assert_eq!(sandbox.broken, Vec::<String>::new(), "{}", sandbox.sandbox);
        assert_eq!(sandbox.gaps, Vec::<String>::new(), "{}", sandbox.sandbox);
        let wrong = sandbox.against(&history, ACCESS_TTL);
        assert_eq!(wrong, Vec::<String>::new());
        assert!(sandbox.answers > 0 && sandbox.tokens() > CREDENTIALS / 2);
    }
}

async fn report(idp: &Idp, kills: &[Kill], findings: &[Findings]) {
    let history = idp.history().await;
    let next_mint = |kill: &Kill| {
        let after = history.records().filter(|r| r.arrived_unix_ms > kill.at_ms);
        let first = after.map(|r| r.arrived_unix_ms).min();
        first.map_or(0, |first| first - kill.at_ms)
    };
    say(&format!("\nissuer: {}", idp.name()));
    say("kill  replica  in flight  ms to: write  mint  that credential");
    for (n, kill) in kills.iter().enumerate() {
        say(&format!(
            "{:>4}  {:>7}  {:>9}  {:>12}  {:>4}  {:>15}",
            n + 1,
            kill.leader,
            kill.client,
            kill.write.as_millis(),
            next_mint(kill),
            kill.recovered.as_millis(),
        ));
    }
    let mints = history.records().filter(|r| r.status == Some(200)).count();
    let requests = history.records().count();
    say(&format!("{mints} mints by {requests} requests"));
    for way in [ReadMode::Polling, ReadMode::Watching] {
        let of_way = findings.iter().filter(|f| f.way == way);
        let answers: u64 = of_way.clone().map(|f| f.answers).sum();
        let detours: u64 = of_way.clone().map(|f| f.detours).sum();
        let slowest = of_way.map(|f| f.slowest).max().unwrap_or_default();
        say(&format!(
            "{way:?}: {answers} answers, {detours} detours, slowest {slowest:?}"
        ));
    }
}
