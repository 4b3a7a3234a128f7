//! The actor tree with an in-memory cluster and virtual time.
#![allow(clippy::unwrap_used, reason = "tests")]

mod connections;
mod expiry;
mod failover;
mod open_work;
mod priority;
mod reschedule;

use std::backtrace::Backtrace;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use evermint_actors::{Config, Journal, Responses, Tree};
use evermint_core::command::{
    Command, ConfigureRefresh, CreateConnector, CreateProvider, ExpireTicket, GrantTicket,
    ImportConnections, ImportedGrant, MintOnDemand, NewRefresh, RevokeProvider, RevokeRefresh,
    RotateCredential, UpdateConnector,
};
use evermint_core::connector::Connector;
use evermint_core::credential::{Credential, Phase, Reason, RefreshConfig, TicketEnd, Verdict};
use evermint_core::id::*;
use evermint_core::mint::{Failure, FailureClass, SealedMint};
use evermint_core::port::{Clock, StateView};
use evermint_core::revocation::{End, Stage};
use evermint_core::secret::Secret;
use evermint_core::settings::Settings;
use evermint_core::state::State;
use evermint_core::strategy::Strategy;
use evermint_core::time::{Clocks, millis};
use evermint_core::version::FEATURE_LEVEL;
use evermint_fakes::{FakeCluster, FakeMinter, MISSING, Revoked, Script, TokioClock};
use evermint_protocol::journal::{JournalEntry, Progress};
use evermint_seal::Context;
use tempfile::TempDir;

const LIFETIME: Duration = Duration::from_secs(3600);

struct World {
    cluster: Arc<FakeCluster>,
    minter: Arc<FakeMinter>,
    clock: Arc<TokioClock>,
    dir: TempDir,
}

fn mints() -> Script {
    Script::Mint {
        after: Duration::from_millis(100),
        lifetime: LIFETIME,
    }
}

fn failure(class: FailureClass) -> Failure {
    Failure {
        class,
        cause: "scripted".to_owned(),
        remedy: String::new(),
        kind: Default::default(),
        retry_after_ms: None,
    }
}

fn id(provider: u128) -> CredentialId {
    CredentialId {
        provider: ProviderId(provider),
        key: CredentialKey::new("TOKEN").unwrap(),
    }
}

impl World {
    fn new(scripts: impl IntoIterator<Item = Script>) -> Self {
        Self::of(Settings::default(), scripts)
    }

    fn of(settings: Settings, scripts: impl IntoIterator<Item = Script>) -> Self {
        Self::at_level(FEATURE_LEVEL, settings, scripts)
    }

    fn at_level(level: u32, settings: Settings, scripts: impl IntoIterator<Item = Script>) -> Self {
        let clock = Arc::new(TokioClock::default());
        let cluster = FakeCluster::checked_at_level(level, settings, Arc::clone(&clock));
        let dir = tempfile::tempdir().unwrap();
        Journal::create(&dir.path().join("journal")).unwrap();
        Self {
            cluster,
            minter: Arc::new(FakeMinter::new(scripts)),
            clock,
            dir,
        }
    }

    /// Without the check of the invariants after each command, which is slow for a large state.
    fn unchecked(scripts: impl IntoIterator<Item = Script>) -> Self {
        let world = Self::new(scripts);
        world.cluster.stop_checking();
        world
    }

    async fn tree(&self) -> Tree {
        self.tree_by(self.clock.clone()).await
    }

    async fn tree_by(&self, clock: Arc<dyn Clock>) -> Tree {
        Tree::start(Config {
            proposer: self.cluster.clone(),
            view: self.cluster.clone(),
            minter: self.minter.clone(),
            keyring: Arc::clone(self.cluster.keyring()),
            clock,
            journal_dir: self.dir.path().join("journal"),
            responses: Arc::new(Responses::open(self.dir.path().join("responses")).unwrap()),
        })
        .await
        .unwrap()
    }

    /// A provider with one credential, whose refresh token is `rt-0`.
    fn grant(&self, provider: u128) -> CredentialId {
        self.cluster.provider(provider, &format!("p{provider}"));
        self.configure(provider);
        id(provider)
    }

    fn configure(&self, provider: u128) {
        self.configure_with(provider, &[]);
    }

    fn configure_with(&self, provider: u128, outputs: &[(&str, &str)]) {
        let credential = id(provider);
        let material = Context::material(&credential, "refresh_token");
        let sealed = self
            .cluster
            .keyring()
            .seal(&material, &Secret::from("rt-0"))
            .unwrap();
        let answer = self
            .cluster
            .apply(Command::ConfigureRefresh(ConfigureRefresh {
                credential,
                config: RefreshConfig {
                    outputs: outputs
                        .iter()
                        .map(|(output, key)| {
                            ((*output).to_owned(), CredentialKey::new(*key).unwrap())
                        })
                        .collect(),
                    revoke_url: "https://issuer.example/revoke".to_owned(),
                    ..RefreshConfig::new(
                        Strategy::OAuth2RefreshToken,
                        "https://issuer.example/token",
                    )
                },
                material: BTreeMap::from([("refresh_token".to_owned(), sealed)]),
                expires_at: None,
            }));
        answer.outcome.unwrap();
    }

    async fn until(&self, what: &str, id: &CredentialId, holds: impl Fn(&Credential) -> bool) {
        let credential = |s: &State| s.credentials.get(id).cloned();
        self.cluster
            .until(what, |s| credential(s).filter(|c| holds(c)))
            .await;
    }

    async fn generation(&self, id: &CredentialId, generation: u64) {
        self.until("the generation", id, |c| c.generation.0 >= generation)
            .await;
    }

    fn presented(&self) -> Vec<String> {
        let orders = self.minter.orders();
        orders.into_iter().filter_map(|(_, _, rt)| rt).collect()
    }

    async fn journal(&self) -> Vec<JournalEntry> {
        // Settled entries are removed in the background. Paused time advances only after such
        // blocking work has finished.
        tokio::time::sleep(Duration::from_millis(1)).await;
        Journal::open(self.dir.path().join("journal"))
            .unwrap()
            .entries()
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_a_response_that_comes_after_its_ticket_has_expired() {
    let w = World::new([Script::Mint {
        after: Duration::from_secs(160),
        lifetime: LIFETIME,
    }]);
    let id = w.grant(1);
    let tree = w.tree().await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(w.presented(), ["rt-0"]);

    assert!(tree.shutdown(Duration::from_secs(180)).await);
    assert_eq!(w.cluster.state().credentials[&id].generation, Generation(1));
}

#[tokio::test(start_paused = true)]
async fn a_credential_is_minted_and_minted_again_before_its_end() {
    let w = World::new([mints()]);
    let id = w.grant(1);
    let tree = w.tree().await;
    w.generation(&id, 3).await;
    assert_eq!(w.presented()[..3], ["rt-0", "rt-1", "rt-2"]);
    let state = w.cluster.state();
    let value = state.credentials[&id].value.clone().unwrap();
    assert!(!value.is_expired(w.cluster.now()));
    let token = w
        .cluster
        .keyring()
        .open(&Context::value(&id, &id.key), &value.outputs[&id.key])
        .unwrap();
    assert_eq!(token.expose_str(), Some("token-3"));
    assert!(tree.shutdown(Duration::from_secs(60)).await);
    assert_eq!(w.journal().await, []);
}

#[tokio::test(start_paused = true)]
async fn a_token_that_ends_earlier_by_a_jump_of_the_clock_is_minted_within_seconds() {
    let w = World::new([mints()]);
    let id = w.grant(1);
    let tree = w.tree().await;
    w.generation(&id, 1).await;
    w.clock
        .set_wall_ahead(LIFETIME.as_millis().try_into().unwrap());
    let jumped = tokio::time::Instant::now();
    w.generation(&id, 2).await;
    assert!(
        jumped.elapsed() < Duration::from_secs(15),
        "{:?}",
        jumped.elapsed()
    );
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

/// Counts its reads. Each step of an actor reads the clock.
struct CountingClock(Arc<TokioClock>, AtomicUsize);

impl Clock for CountingClock {
    fn read(&self) -> Clocks {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.read()
    }
}

#[tokio::test(start_paused = true)]
async fn a_jump_of_the_clock_that_was_reported_does_not_wake_the_actors_again() {
    let w = World::new([mints()]);
    let ids: Vec<_> = (1..=20).map(|n| w.grant(n)).collect();
    let clock = Arc::new(CountingClock(w.clock.clone(), AtomicUsize::new(0)));
    let tree = w.tree_by(clock.clone()).await;
    for id in &ids {
        w.generation(id, 1).await;
    }
    w.clock.set_wall_ahead(60_000);
    w.cluster.touch_everything();
    tokio::time::sleep(Duration::from_secs(1)).await;
    clock.1.store(0, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(30)).await;
    let reads = clock.1.load(Ordering::Relaxed);
    assert!(reads < ids.len(), "{reads} reads of the clock");
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn after_a_restart_the_most_urgent_credential_of_a_shard_is_the_first() {
    let settings = Settings {
        shards: 1,
        ..Settings::default()
    };
    let w = World::of(settings, [mints()]);
    let tree = w.tree().await;
    for provider in [3, 1, 4, 2] {
        w.generation(&w.grant(provider), 1).await;
    }
    assert!(tree.shutdown(Duration::from_secs(60)).await);
    tokio::time::sleep(2 * LIFETIME).await;
    w.minter.admit_mints(false);
    let earlier = w.minter.queued().len();
    let tree = w.tree().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let queued = w.minter.queued().split_off(earlier);
    assert_eq!(queued.len(), 4);
    assert!(queued.is_sorted_by(|a, b| a < b), "{queued:?}");
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn every_output_of_a_mint_is_sealed_under_its_own_name() {
    let w = World::new([mints()]);
    let id = w.grant(1);
    w.configure_with(1, &[("secret", "SECRET"), ("session", "SESSION")]);
    let tree = w.tree().await;
    w.generation(&id, 1).await;
    let value = w.cluster.state().credentials[&id].value.clone().unwrap();
    let clear = value.outputs.iter().map(|(name, sealed)| {
        let opened = w.cluster.keyring().open(&Context::value(&id, name), sealed);
        let secret = opened.unwrap();
        (name.to_string(), secret.expose_str().unwrap().to_owned())
    });
    let expected = [
        ("SECRET", "secret-1"),
        ("SESSION", "session-1"),
        (id.key.as_str(), "token-1"),
    ];
    let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
    assert_eq!(clear.collect::<BTreeMap<_, _>>(), expected.into());
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn a_mint_that_lacks_an_output_fails_as_a_whole() {
    let w = World::new([mints()]);
    let id = w.grant(1);
    w.configure_with(1, &[("secret", "SECRET"), (MISSING, "MORE")]);
    let tree = w.tree().await;
    w.until("a failure", &id, |c| {
        c.refresh.as_ref().is_some_and(|r| r.failures() == 1)
    })
    .await;
    let credential = w.cluster.state().credentials[&id].clone();
    assert_eq!(
        (credential.value.clone(), credential.generation.0),
        (None, 0)
    );
    let health = credential.refresh.as_ref().unwrap().health();
    assert_eq!(
        health.cause,
        "the issuer's response does not contain missing"
    );
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn fifty_credentials_are_minted_once_each() {
    let w = World::new([mints()]);
    let ids: Vec<_> = (1..=50).map(|n| w.grant(n)).collect();
    let tree = w.tree().await;
    for id in &ids {
        w.generation(id, 1).await;
    }
    assert_eq!(w.minter.orders().len(), 50);
    assert_eq!(w.minter.overlaps(), 0);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn a_credential_that_is_configured_later_gets_its_actor_then() {
    let w = World::new([mints()]);
    let tree = w.tree().await;
    let id = w.grant(1);
    w.generation(&id, 1).await;
    w.configure(1);
    w.generation(&id, 2).await;
    assert_eq!(w.presented()[..2], ["rt-0", "rt-0"]);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn mints_that_their_issuer_does_not_admit_cost_the_log_nothing() {
    let w = World::new([mints()]);
    w.minter.admit_mints(false);
    let ids: Vec<_> = (1..=20).map(|n| w.grant(n)).collect();
    let tree = w.tree().await;
    let before = w.cluster.state().meta.position;
    tokio::time::sleep(Duration::from_secs(3600)).await;
    assert_eq!(w.cluster.state().meta.position, before);
    w.minter.admit_mints(true);
    for id in &ids {
        w.generation(id, 1).await;
    }
    assert_eq!(w.minter.orders().len(), 20);
    w.minter.admit_mints(false);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn a_strategy_that_panics_fails_its_own_mint_alone() {
    let w = World::new([Script::Panic, mints()]);
    let (first, second) = (w.grant(1), w.grant(2));
    let tree = w.tree().await;
    let state = w
        .cluster
        .until("one of two was minted", |s| {
            let minted = |id| s.credentials[id].generation.0 > 0;
            (minted(&first) || minted(&second)).then(|| s.clone())
        })
        .await;
    let doubts = state
        .credentials
        .values()
        .filter(|c| matches!(c.phase, Phase::InDoubt(_)));
    assert_eq!(doubts.count(), 1);
    // After the doubt, the mint is retried and succeeds.
    w.generation(&first, 1).await;
    w.generation(&second, 1).await;
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

/// A clock that panics once on request, in the next credential actor that reads it.
struct Fragile(Arc<TokioClock>, AtomicBool);

impl Clock for Fragile {
    fn read(&self) -> Clocks {
        // Other actors read the clock too.
        let callers = || Backtrace::force_capture().to_string();
        if self.1.load(Ordering::Relaxed) && callers().contains("evermint_actors::credential::") {
            self.1.store(false, Ordering::Relaxed);
            panic!("a planted panic");
        }
        self.0.read()
    }
}

#[tokio::test(start_paused = true)]
async fn an_actor_that_panics_is_made_again_and_touches_no_other() {
    let w = World::new([mints()]);
    let (first, second) = (w.grant(1), w.grant(2));
    let clock = Arc::new(Fragile(w.clock.clone(), AtomicBool::new(false)));
    let tree = w.tree_by(clock.clone()).await;
    for _ in 0..4 {
        clock.1.store(true, Ordering::Relaxed);
        let minted = |id| w.cluster.state().credentials[id].generation.0;
        let next = minted(&first).max(minted(&second)) + 1;
        w.generation(&first, next).await;
        w.generation(&second, next).await;
        assert!(!clock.1.load(Ordering::Relaxed), "no actor stopped");
    }
    assert_eq!(w.minter.overlaps(), 0);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn an_actor_that_fails_after_its_shard_was_lost_still_hands_its_answer_in() {
    let w = World::new([mints()]);
    let id = w.grant(1);
    let clock = Arc::new(Fragile(w.clock.clone(), AtomicBool::new(false)));
    let tree = w.tree_by(clock.clone()).await;
    w.until("a ticket", &id, |c| c.ticket().is_some()).await;
    // The request is sent, and not answered yet.
    tokio::time::sleep(Duration::from_millis(50)).await;
    w.cluster.cut_off();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let journalled = w.journal().await.pop().map(|entry| entry.progress);
    assert!(
        matches!(journalled, Some(Progress::Response(_))),
        "{journalled:?}"
    );
    let all = (0..w.cluster.state().settings().shards).map(ShardId);
    w.cluster.assign_all(all, SessionId(78));
    clock.1.store(true, Ordering::Relaxed);
    let gone_down = async {
        while clock.1.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), gone_down)
        .await
        .expect("its actor goes down");
    w.cluster.reconnect();
    w.generation(&id, 1).await;
    assert_eq!(w.presented(), ["rt-0"]);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn a_failure_in_passing_is_retried_and_a_final_one_is_not() {
    let w = World::new([
        Script::Fail(failure(FailureClass::Transient)),
        Script::Fail(failure(FailureClass::GrantRefused)),
    ]);
    let id = w.grant(1);
    let tree = w.tree().await;
    let verdict = |v| move |c: &Credential| c.refresh.as_ref().unwrap().health().verdict == v;
    w.until("retrying", &id, verdict(Verdict::Retrying)).await;
    w.until("stopped", &id, verdict(Verdict::NeedsReauthorization))
        .await;
    tokio::time::sleep(Duration::from_secs(86_400)).await;
    assert_eq!(w.minter.orders().len(), 2);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn the_deadline_passes_when_any_clock_says_so() {
    type Push = fn(&TokioClock);
    let pushes: [(&str, Push); 3] = [
        ("time passes", |_| {}),
        ("the machine was suspended", |c| c.suspend(60_000)),
        ("the wall clock was set ahead", |c| c.set_wall_ahead(60_000)),
    ];
    for (name, push) in pushes {
        let w = World::new([Script::Hang(failure(FailureClass::Unclear)), mints()]);
        let id = w.grant(1);
        let tree = w.tree().await;
        w.until("a ticket", &id, |c| c.ticket().is_some()).await;
        push(&w.clock);
        w.until(name, &id, |c| matches!(c.phase, Phase::InDoubt(_)))
            .await;
        assert!(tree.shutdown(Duration::from_secs(60)).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reconfiguration_cuts_the_mint_in_flight_short() {
    let w = World::new([Script::Hang(failure(FailureClass::Unclear)), mints()]);
    let id = w.grant(1);
    let tree = w.tree().await;
    w.until("a ticket", &id, |c| c.ticket().is_some()).await;
    w.configure(1);
    w.generation(&id, 1).await;
    assert_eq!(w.minter.overlaps(), 0);
    // Well before the ticket expires.
    let state = w.cluster.state();
    let value = state.credentials[&id].value.clone().unwrap();
    assert!(w.cluster.now().since(value.issued_at) < Duration::from_secs(10));
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn a_lost_shard_finishes_what_is_in_flight_and_starts_nothing() {
    let slow = Script::Mint {
        after: Duration::from_secs(20),
        lifetime: LIFETIME,
    };
    let w = World::new([slow]);
    let id = w.grant(1);
    let tree = w.tree().await;
    w.until("a ticket", &id, |c| c.ticket().is_some()).await;
    let all = (0..w.cluster.state().settings().shards).map(ShardId);
    w.cluster.assign_all(all.clone(), SessionId(78));
    w.generation(&id, 1).await;
    tokio::time::sleep(LIFETIME * 3).await;
    assert_eq!(w.minter.orders().len(), 1);

    // The shard returns, so the actor continues.
    w.cluster.assign_all(all, SessionId(77));
    w.generation(&id, 2).await;
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_comes_back_while_it_finishes_goes_on_with_all_its_credentials() {
    let slow = Script::Mint {
        after: Duration::from_secs(20),
        lifetime: LIFETIME,
    };
    let one_shard = Settings {
        shards: 1,
        ..Settings::default()
    };
    let w = World::of(one_shard, [mints(), slow, mints()]);
    let idle = w.grant(1);
    let tree = w.tree().await;
    w.generation(&idle, 1).await;
    let busy = w.grant(2);
    w.until("a ticket", &busy, |c| c.ticket().is_some()).await;

    // The idle credential has nothing to finish; the busy one keeps the shard actor running.
    w.cluster.assign_all([ShardId(0)], SessionId(78));
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(
        w.cluster.state().credentials[&busy].generation,
        Generation(0)
    );
    w.cluster.assign_all([ShardId(0)], SessionId(77));
    w.generation(&busy, 2).await;
    w.generation(&idle, 2).await;
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_sent_without_a_leader_and_nothing_twice_when_answers_are_lost() {
    let w = World::new([mints()]);
    let id = w.grant(1);
    w.cluster.cut_off();
    let tree = w.tree().await;
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(w.minter.orders().len(), 0);
    w.cluster.lose_answers();
    w.generation(&id, 1).await;
    assert_eq!(w.minter.orders().len(), 1);
    w.cluster.reconnect();
    w.generation(&id, 2).await;
    assert_eq!(w.presented(), ["rt-0", "rt-1"]);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn shutting_down_lets_the_mint_in_flight_finish() {
    let slow = Script::Mint {
        after: Duration::from_secs(20),
        lifetime: LIFETIME,
    };
    let w = World::new([slow]);
    let id = w.grant(1);
    let tree = w.tree().await;
    w.until("a ticket", &id, |c| c.ticket().is_some()).await;
    assert!(tree.shutdown(Duration::from_secs(60)).await);
    assert_eq!(w.cluster.state().credentials[&id].generation, Generation(1));
}
