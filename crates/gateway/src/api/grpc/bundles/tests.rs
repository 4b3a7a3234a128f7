//! Bundles in virtual time: fencing, expiry, watching.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{
    AttachProvider, Command, ConfigureRefresh, CreateProvider, CreateSandbox, DeleteSandbox,
    DetachProvider, Done, SetRoute, StaticValue, UpdateProvider,
};
use evermint_core::credential::{RefreshConfig, Verdict};
use evermint_core::id::{
    CredentialId, CredentialKey, Name, ProviderId, ProviderType, ReplicaId, SandboxId, Workspace,
};
use evermint_core::mint::{Failure, FailureClass};
use evermint_core::port::StateView as _;
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;
use evermint_core::time::CalendarMs;
use evermint_seal::Context;
use futures::StreamExt as _;
use prost::Message as _;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Code;

use super::*;
use crate::api::grpc::status::{REASON, RETRY};
use crate::auth::caller::{AuthMethod, Operator};
use crate::auth::roles::{Role, Roles};
use crate::bundle::encode;
use crate::limits::bounds::Bounds;
use crate::operations::Operations;
use crate::replica_state::{ReadLimits, ReplicaState};
use crate::testing::FakeCluster;

mod subscriptions;

const HOUR: Duration = Duration::from_secs(3600);
const SANDBOX: SandboxId = SandboxId(0xb0);

/// A cluster with a gateway on it, and one sandbox that uses one provider.
struct Bench {
    cluster: FakeCluster,
    services: Services,
    token: CredentialId,
    fixed: CredentialId,
}

impl Bench {
    /// The provider `cloud` has a minted credential `TOKEN` and a static one `FIXED`; the
    /// sandbox `box` uses it, and the route `inference.local` uses its `TOKEN`.
    fn new() -> Self {
        let cluster = FakeCluster::new();
        let services = gateway(&cluster);
        let id = |key: &str| CredentialId {
            provider: ProviderId(0xc1),
            key: CredentialKey::new(key).unwrap(),
        };
        let bench = Self {
            cluster,
            services,
            token: id("TOKEN"),
            fixed: id("FIXED"),
        };
        bench.create_provider("cloud", &bench.fixed);
        bench.apply(Command::ConfigureRefresh(ConfigureRefresh {
            credential: bench.token.clone(),
            config: RefreshConfig::new(
                Strategy::OAuth2ClientCredentials,
                "https://issuer.example/token",
            ),
            material: BTreeMap::new(),
            expires_at: None,
        }));
        bench.apply(Command::CreateSandbox(CreateSandbox {
            providers: vec![bench.token.provider],
            ..CreateSandbox::new(SANDBOX, Name::new("box").unwrap())
        }));
        bench.apply(Command::SetRoute(SetRoute {
            workspace: Workspace::default_workspace(),
            name: Name::new("inference.local").unwrap(),
            provider: bench.token.provider,
            credential: Some(bench.token.key.clone()),
            is_doubtful: false,
            model: "large".to_owned(),
            timeout_secs: 60,
            limit_models: false,
            upstream: Default::default(),
        }));
        bench
    }

    fn create_provider(&self, name: &str, credential: &CredentialId) {
        let value = self.sealed(credential, "fixed-value", None);
        self.apply(Command::CreateProvider(CreateProvider {
            id: credential.provider,
            workspace: Workspace::default_workspace(),
            name: Name::new(name).unwrap(),
            kind: ProviderType::new("generic").unwrap(),
            config: BTreeMap::from([("base_url".to_owned(), "https://api.example".to_owned())]),
            credentials: BTreeMap::from([(credential.key.clone(), value)]),
            refreshes: Default::default(),
        }));
    }

    fn sealed(
        &self,
        id: &CredentialId,
        value: &str,
        expires_at: Option<CalendarMs>,
    ) -> StaticValue {
        let context = Context::value(id, &id.key);
        let secret = Secret::from(value);
        StaticValue {
            sealed: self.cluster.keyring().seal(&context, &secret).unwrap(),
            expires_at,
        }
    }

    fn apply(&self, command: Command) -> Position {
        let answer = self.cluster.apply(command);
        assert!(answer.outcome.is_ok(), "{:?}", answer.outcome);
        answer.position
    }

    fn set_fixed(&self, value: StaticValue) -> Position {
        self.apply(Command::UpdateProvider(UpdateProvider {
            id: self.fixed.provider,
            expected_version: None,
            config: BTreeMap::new(),
            credentials: BTreeMap::from([(self.fixed.key.clone(), Some(value))]),
            expires_at: BTreeMap::new(),
        }))
    }

    fn mint(&self, token: &str, lifetime: Duration) -> Position {
        let answer = self.cluster.mint(&self.token, token, lifetime);
        assert!(matches!(answer.outcome, Ok(Done::Committed(_))));
        answer.position
    }

    async fn get(&self, request: v1::GetBundleRequest) -> Result<Read, Status> {
        let message = v1::GetBundleRequest {
            sandbox: "box".to_owned(),
            ..request
        };
        let response = self.services.get_bundle(by_anyone(message)).await?;
        let response = response.into_inner();
        Ok(Read {
            bundle: v1::Bundle::decode(response.bundle.unwrap()).unwrap(),
            expiring: response.expiring,
        })
    }

    async fn bundle(&self) -> v1::Bundle {
        self.get(v1::GetBundleRequest::default())
            .await
            .unwrap()
            .bundle
    }

    async fn watch(&self, request: v1::WatchBundleRequest) -> BundleStream {
        let message = v1::WatchBundleRequest {
            sandbox: "box".to_owned(),
            ..request
        };
        let response = self.services.watch_bundle(by_anyone(message)).await;
        response.unwrap().into_inner()
    }
}

struct Read {
    bundle: v1::Bundle,
    expiring: Vec<v1::CredentialRef>,
}

fn gateway(cluster: &FakeCluster) -> Services {
    let ports = crate::testing::ports(cluster);
    let shutdown = CancellationToken::new();
    let replica = ReplicaState::new(Arc::clone(&ports.view), ReadLimits::default());
    let operations = Operations::new(ports, Arc::new(replica), Bounds::default(), shutdown);
    let operations = Arc::new(operations);
    let follower = Arc::clone(&operations);
    tokio::spawn(async move { follower.bundles.follow(CancellationToken::new()).await });
    Services { operations }
}

/// A request as the middleware passes it on.
fn by<T>(caller: Caller, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let call = Call {
        caller,
        from: None,
        replica: ReplicaId(1),
    };
    request.extensions_mut().insert(call);
    request
}

fn by_anyone<T>(message: T) -> Request<T> {
    by(Caller::Anyone, message)
}

/// The value of a credential in a bundle, or the verdict that it has instead.
fn value(bundle: &v1::Bundle, key: &str) -> Result<String, Verdict> {
    let credential = bundle
        .credentials
        .iter()
        .find(|c| c.key == key)
        .expect("the bundle lists it");
    told(&credential.token, &credential.unavailable, key)
}

fn told(
    token: &Option<v1::Token>,
    unavailable: &Option<v1::Unavailable>,
    key: &str,
) -> Result<String, Verdict> {
    match (token, unavailable) {
        (Some(token), None) => Ok(token.values[key].clone()),
        (None, Some(why)) => {
            assert!(!why.cause.is_empty());
            let all = [
                Verdict::Pending,
                Verdict::Expired,
                Verdict::Misconfigured,
                Verdict::NeedsReauthorization,
                Verdict::Retrying,
            ];
            let shown = |v: &Verdict| i32::from(encode::verdict(*v)) == why.verdict;
            Err(all.into_iter().find(shown).expect("one of these"))
        }
        other => panic!("either a token or a reason, not {other:?}"),
    }
}

async fn next(stream: &mut BundleStream) -> Result<encoded::WatchBundleResponse, Status> {
    tokio::time::timeout(HOUR, stream.next())
        .await
        .expect("something comes within an hour")
        .expect("the stream continues")
}

async fn next_bundle(stream: &mut BundleStream) -> v1::Bundle {
    loop {
        if let Some(bytes) = next(stream).await.unwrap().bundle {
            return v1::Bundle::decode(bytes).unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_bundle_holds_the_routes_and_the_values_of_attached_providers() {
    let bench = Bench::new();
    let before = bench.bundle().await;
    assert_eq!(value(&before, "TOKEN"), Err(Verdict::Pending));
    assert_eq!(value(&before, "FIXED").as_deref(), Ok("fixed-value"));

    let position = bench.mint("t1", HOUR);
    let bundle = bench.bundle().await;
    assert_eq!(bundle.generation, position.0);
    assert_eq!(bundle.sandbox, SANDBOX.to_string());
    assert_eq!(value(&bundle, "TOKEN").as_deref(), Ok("t1"));
    let [route] = bundle.routes.as_slice() else {
        panic!("one route");
    };
    assert_eq!(
        (route.name.as_str(), route.model.as_str()),
        ("inference.local", "large")
    );
    assert_eq!(route.config["base_url"], "https://api.example");
    assert_eq!(
        told(&route.token, &route.unavailable, "TOKEN").as_deref(),
        Ok("t1")
    );
    assert_eq!(route.token.as_ref().unwrap().generation, 1);
}

#[tokio::test(start_paused = true)]
async fn a_route_of_a_provider_that_is_not_attached_is_in_no_bundle() {
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    let other = CredentialId {
        provider: ProviderId(0xd2),
        key: CredentialKey::new("OTHER").unwrap(),
    };
    bench.create_provider("other", &other);
    let route = |name: &str, provider: ProviderId| {
        bench.apply(Command::SetRoute(SetRoute {
            workspace: Workspace::default_workspace(),
            name: Name::new(name).unwrap(),
            provider,
            credential: None,
            is_doubtful: false,
            model: "large".to_owned(),
            timeout_secs: 60,
            limit_models: false,
            upstream: Default::default(),
        }))
    };
    let names = |bundle: &v1::Bundle| {
        let routes = bundle.routes.iter().map(|route| route.name.clone());
        routes.collect::<Vec<_>>()
    };
    route("other.local", other.provider);
    let bundle = bench.bundle().await;
    assert_eq!(names(&bundle), ["inference.local"]);
    let told = format!("{bundle:?}");
    assert!(!told.contains("OTHER") && !told.contains("other"), "{told}");

    bench.apply(Command::AttachProvider(AttachProvider {
        sandbox: SANDBOX,
        provider: other.provider,
        expected_version: None,
    }));
    let both = bench.bundle().await;
    assert_eq!(names(&both), ["inference.local", "other.local"]);
    bench.apply(Command::DetachProvider(DetachProvider {
        sandbox: SANDBOX,
        provider: other.provider,
        expected_version: None,
    }));

    // A route that moves to the other provider leaves the bundle, and sandboxes notice it.
    let moved = route("inference.local", other.provider);
    let bundle = bench.bundle().await;
    assert_eq!(names(&bundle), [""; 0]);
    assert_eq!(bundle.generation, moved.0);
}

#[tokio::test(start_paused = true)]
async fn the_revision_changes_if_and_only_if_the_content_does() {
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    let mut last = bench.bundle().await;
    type Step = (&'static str, fn(&Bench), bool, bool);
    let steps: [Step; 6] = [
        (
            "a ticket",
            |b| {
                b.cluster.grant(&b.token);
            },
            false,
            false,
        ),
        (
            "an unrelated provider",
            |b| {
                let other = CredentialId {
                    provider: ProviderId(0xd2),
                    key: CredentialKey::new("OTHER").unwrap(),
                };
                b.create_provider("other", &other);
            },
            false,
            false,
        ),
        (
            "an update without a change",
            |b| {
                b.apply(Command::UpdateProvider(UpdateProvider {
                    id: b.fixed.provider,
                    expected_version: None,
                    config: BTreeMap::new(),
                    credentials: BTreeMap::new(),
                    expires_at: BTreeMap::new(),
                }));
            },
            true,
            false,
        ),
        (
            "a setting",
            |b| {
                b.apply(Command::UpdateProvider(UpdateProvider {
                    id: b.fixed.provider,
                    expected_version: None,
                    config: BTreeMap::from([("region".to_owned(), Some("eu".to_owned()))]),
                    credentials: BTreeMap::new(),
                    expires_at: BTreeMap::new(),
                }));
            },
            true,
            true,
        ),
        (
            "a static value",
            |b| {
                b.set_fixed(b.sealed(&b.fixed, "fixed-2", None));
            },
            true,
            true,
        ),
        (
            "a detached provider",
            |b| {
                b.apply(Command::DetachProvider(DetachProvider {
                    sandbox: SANDBOX,
                    provider: b.fixed.provider,
                    expected_version: None,
                }));
            },
            true,
            true,
        ),
    ];
    for (what, step, newer, other) in steps {
        step(&bench);
        let bundle = bench.bundle().await;
        assert!(bundle.generation >= last.generation, "{what}");
        assert_eq!(bundle.generation > last.generation, newer, "{what}");
        assert_eq!(bundle.revision != last.revision, other, "{what}");
        last = bundle;
    }
    assert!(last.credentials.is_empty());
}

#[tokio::test(start_paused = true)]
async fn every_replica_gives_the_same_revision() {
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    let other = Bench {
        services: gateway(&bench.cluster),
        cluster: bench.cluster.clone(),
        ..Bench::new()
    };
    assert_eq!(bench.bundle().await, other.bundle().await);
}

#[tokio::test(start_paused = true)]
async fn the_revision_tells_nothing_of_the_values() {
    let (a, b) = (Bench::new(), Bench::new());
    a.mint("one secret", HOUR);
    b.mint("another one", HOUR);
    assert_eq!(a.bundle().await.revision, b.bundle().await.revision);
}

#[tokio::test(start_paused = true)]
async fn an_expired_value_leaves_the_bundle_without_a_log_entry() {
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    let fresh = bench.bundle().await;
    let position = bench.cluster.state().meta.position;

    tokio::time::advance(HOUR - Duration::from_millis(1)).await;
    assert_eq!(bench.bundle().await, fresh);
    tokio::time::advance(Duration::from_millis(1)).await;
    let bundle = bench.bundle().await;
    assert_eq!(value(&bundle, "TOKEN"), Err(Verdict::Expired));
    assert_eq!(value(&bundle, "FIXED").as_deref(), Ok("fixed-value"));
    assert_eq!(bundle.generation, fresh.generation);
    assert_ne!(bundle.revision, fresh.revision);
    assert_eq!(bench.cluster.state().meta.position, position);
}

#[tokio::test(start_paused = true)]
async fn a_watcher_learns_of_an_expiry_at_its_time() {
    // No heartbeat is due at the same time, because it would report the change too.
    let lifetime = HOUR - Duration::from_secs(7);
    let bench = Bench::new();
    bench.mint("t1", lifetime);
    let mut stream = bench.watch(v1::WatchBundleRequest::default()).await;
    assert!(value(&next_bundle(&mut stream).await, "TOKEN").is_ok());
    let started = Instant::now();
    let bundle = next_bundle(&mut stream).await;
    assert_eq!(value(&bundle, "TOKEN"), Err(Verdict::Expired));
    let waited = started.elapsed();
    assert!(waited <= lifetime + Duration::from_millis(5), "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_pushed_past_an_expiry_takes_the_value_away_at_once() {
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    assert!(value(&bench.bundle().await, "TOKEN").is_ok());
    bench.cluster.push_clock(HOUR);
    assert_eq!(value(&bench.bundle().await, "TOKEN"), Err(Verdict::Expired));

    bench.mint("t2", HOUR);
    let mut stream = bench.watch(v1::WatchBundleRequest::default()).await;
    assert!(value(&next_bundle(&mut stream).await, "TOKEN").is_ok());
    let started = Instant::now();
    let (bundle, ()) = tokio::join!(next_bundle(&mut stream), async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        bench.cluster.push_clock(HOUR);
        // The time stamp of any entry wakes the watchers' timer.
        let other = CredentialId {
            provider: ProviderId(0xd2),
            key: CredentialKey::new("OTHER").unwrap(),
        };
        bench.create_provider("other", &other);
    });
    assert_eq!(value(&bundle, "TOKEN"), Err(Verdict::Expired));
    assert!(started.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn a_detached_provider_and_a_deleted_sandbox_are_gone_at_once() {
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    let mut stream = bench.watch(v1::WatchBundleRequest::default()).await;
    assert_eq!(next_bundle(&mut stream).await.credentials.len(), 2);
    bench.apply(Command::DetachProvider(DetachProvider {
        sandbox: SANDBOX,
        provider: bench.token.provider,
        expected_version: None,
    }));
    assert!(bench.bundle().await.credentials.is_empty());
    assert!(next_bundle(&mut stream).await.credentials.is_empty());

    bench.apply(Command::DeleteSandbox(DeleteSandbox { id: SANDBOX }));
    let status = bench
        .get(v1::GetBundleRequest::default())
        .await
        .err()
        .unwrap();
    assert_eq!(status.code(), Code::NotFound);
    assert_eq!(next(&mut stream).await.unwrap_err().code(), Code::NotFound);
    assert!(stream.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_value_that_cannot_be_opened_does_not_keep_the_others_from_being_served() {
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    // Sealed for another place, as if it had been moved in the store.
    bench.set_fixed(bench.sealed(&bench.token, "moved", None));
    let bundle = bench.bundle().await;
    assert_eq!(value(&bundle, "FIXED"), Err(Verdict::Misconfigured));
    assert_eq!(value(&bundle, "TOKEN").as_deref(), Ok("t1"));
    // Every read tries again to decrypt it, and a valid value repairs it.
    assert_eq!(bench.bundle().await, bundle);
    bench.set_fixed(bench.sealed(&bench.fixed, "good", None));
    assert_eq!(value(&bench.bundle().await, "FIXED").as_deref(), Ok("good"));
}

#[tokio::test(start_paused = true)]
async fn a_failure_does_not_displace_a_value_that_still_works() {
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    let before = bench.bundle().await;
    bench.cluster.fail(
        &bench.token,
        Failure {
            class: FailureClass::GrantRefused,
            cause: "the issuer said invalid_grant".to_owned(),
            remedy: "authorize again".to_owned(),
            kind: Default::default(),
            retry_after_ms: None,
        },
    );
    assert_eq!(bench.bundle().await, before);
    tokio::time::advance(HOUR).await;
    assert_eq!(
        value(&bench.bundle().await, "TOKEN"),
        Err(Verdict::NeedsReauthorization)
    );
}

#[tokio::test(start_paused = true)]
async fn a_slow_watcher_is_given_the_newest_bundle_and_no_queue() {
    let bench = Bench::new();
    let mut stream = bench.watch(v1::WatchBundleRequest::default()).await;
    next_bundle(&mut stream).await;
    for n in 1..=50 {
        bench.mint(&format!("t{n}"), HOUR);
        tokio::task::yield_now().await;
    }
    let bundle = next_bundle(&mut stream).await;
    assert_eq!(value(&bundle, "TOKEN").as_deref(), Ok("t50"));
    let heartbeat = next(&mut stream).await.unwrap();
    assert_eq!(heartbeat.bundle, None);
    assert_eq!(heartbeat.generation, bundle.generation);
}

#[tokio::test(start_paused = true)]
async fn a_watcher_that_resumes_is_sent_only_what_it_does_not_hold() {
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    let held = bench.bundle().await;
    let resume = v1::WatchBundleRequest {
        min_generation: held.generation,
        known_revision: held.revision.clone(),
        ..Default::default()
    };
    let mut stream = bench.watch(resume.clone()).await;
    let first = next(&mut stream).await.unwrap();
    assert_eq!((first.bundle, first.generation), (None, held.generation));
    drop(stream);

    bench.mint("t2", HOUR);
    let mut stream = bench.watch(resume).await;
    let first = next(&mut stream).await.unwrap();
    let bundle = v1::Bundle::decode(first.bundle.unwrap()).unwrap();
    assert_eq!(value(&bundle, "TOKEN").as_deref(), Ok("t2"));
    assert_eq!(bundle.generation, first.generation);
}

#[tokio::test(start_paused = true)]
async fn a_watcher_receives_a_heartbeat_when_nothing_changes() {
    let bench = Bench::new();
    let mut stream = bench.watch(v1::WatchBundleRequest::default()).await;
    next_bundle(&mut stream).await;
    for _ in 0..3 {
        let started = Instant::now();
        let heartbeat = next(&mut stream).await.unwrap();
        assert_eq!(heartbeat.bundle, None);
        assert_eq!(heartbeat.server_time_ms, bench.cluster.now().0);
        let waited = started.elapsed();
        let expected = bench.services.operations.replica.limits.heartbeat;
        assert!(waited <= expected + Duration::from_millis(2), "{waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_ahead_of_the_replica_waits_and_is_then_served_or_sent_away() {
    let bench = Bench::new();
    bench.cluster.hold();
    let position = bench.mint("t1", HOUR);
    let ahead = || {
        bench.get(v1::GetBundleRequest {
            min_generation: position.0,
            ..Default::default()
        })
    };

    // Readers that have not seen a newer state are served while the state is recent.
    assert_eq!(value(&bench.bundle().await, "TOKEN"), Err(Verdict::Pending));
    let started = Instant::now();
    let status = ahead().await.err().unwrap();
    assert_eq!(status.code(), Code::Unavailable);
    assert_eq!(status.metadata().get(REASON).unwrap(), "behind");
    assert!(status.metadata().contains_key(RETRY));
    assert!(started.elapsed() >= bench.services.operations.replica.limits.catch_up);

    let (read, ()) = tokio::join!(ahead(), async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        bench.cluster.release();
    });
    let bundle = read.unwrap().bundle;
    assert_eq!(bundle.generation, position.0);
    assert_eq!(value(&bundle, "TOKEN").as_deref(), Ok("t1"));
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_behind_a_reachable_leader_sends_every_reader_away() {
    let bench = Bench::new();
    bench.cluster.hold();
    bench.mint("t1", HOUR);
    for seconds in [2, 60] {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        let status = bench.get(Default::default()).await.err().unwrap();
        assert_eq!(status.metadata().get(REASON).unwrap(), "behind");
    }
}

#[tokio::test(start_paused = true)]
async fn a_consistent_read_shows_what_was_committed_when_it_began() {
    let bench = Bench::new();
    bench.cluster.hold();
    bench.mint("t1", HOUR);
    let consistent = || {
        bench.get(v1::GetBundleRequest {
            consistent: true,
            ..Default::default()
        })
    };
    assert_eq!(consistent().await.err().unwrap().code(), Code::Unavailable);
    let (read, ()) = tokio::join!(consistent(), async { bench.cluster.release() });
    assert_eq!(value(&read.unwrap().bundle, "TOKEN").as_deref(), Ok("t1"));
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_cut_off_serves_up_to_its_bound_and_no_longer() {
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    let mut stream = bench.watch(v1::WatchBundleRequest::default()).await;
    next_bundle(&mut stream).await;
    bench.cluster.cut_off();
    let cut_off = Instant::now();
    let max = bench.services.operations.replica.limits.max_staleness;

    tokio::time::advance(max - Duration::from_millis(1)).await;
    assert_eq!(value(&bench.bundle().await, "TOKEN").as_deref(), Ok("t1"));
    let status = loop {
        match next(&mut stream).await {
            Ok(heartbeat) => assert_eq!(heartbeat.bundle, None),
            Err(status) => break status,
        }
    };
    assert_eq!(status.code(), Code::Unavailable);
    assert!(cut_off.elapsed() <= max + Duration::from_millis(5));
    assert!(stream.next().await.is_none());
    let status = bench
        .get(v1::GetBundleRequest::default())
        .await
        .err()
        .unwrap();
    assert_eq!(status.metadata().get(REASON).unwrap(), "cut-off");

    bench.cluster.reconnect();
    assert_eq!(value(&bench.bundle().await, "TOKEN").as_deref(), Ok("t1"));
    bench.cluster.never_connected();
    let status = bench
        .get(v1::GetBundleRequest::default())
        .await
        .err()
        .unwrap();
    assert_eq!(status.metadata().get(REASON).unwrap(), "never-caught-up");
}

#[tokio::test(start_paused = true)]
async fn a_token_that_is_good_for_less_than_asked_is_named() {
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    for (min_ttl_ms, named) in [(0, 0), (3_600_000, 0), (3_600_001, 1), (u64::MAX, 1)] {
        let read = bench
            .get(v1::GetBundleRequest {
                min_ttl_ms,
                ..Default::default()
            })
            .await
            .unwrap();
        assert_eq!(read.expiring.len(), named, "{min_ttl_ms}");
        if let Some(credential) = read.expiring.first() {
            assert_eq!(
                (credential.provider.as_str(), credential.key.as_str()),
                ("cloud", "TOKEN")
            );
        }
        assert_eq!(value(&read.bundle, "TOKEN").as_deref(), Ok("t1"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_sandbox_is_found_by_id_and_by_name_in_its_workspace() {
    let bench = Bench::new();
    for (sandbox, workspace, found) in [
        (SANDBOX.to_string(), "", true),
        (SANDBOX.to_string(), "elsewhere", true),
        ("box".to_owned(), "", true),
        ("box".to_owned(), "default", true),
        ("box".to_owned(), "elsewhere", false),
        ("other".to_owned(), "", false),
    ] {
        let message = v1::GetBundleRequest {
            sandbox: sandbox.clone(),
            workspace: workspace.to_owned(),
            ..Default::default()
        };
        let response = bench.services.get_bundle(by_anyone(message)).await;
        assert_eq!(response.is_ok(), found, "{sandbox} {workspace}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_one_of_a_thousand_watchers_is_given_the_new_bundle() {
    let bench = Bench::new();
    let mut streams = Vec::new();
    for n in 0..1000_u128 {
        let name = format!("box-{n}");
        bench.apply(Command::CreateSandbox(CreateSandbox {
            providers: vec![bench.token.provider],
            ..CreateSandbox::new(SandboxId(n + 1000), Name::new(&name).unwrap())
        }));
        let message = v1::WatchBundleRequest {
            sandbox: name,
            ..Default::default()
        };
        let response = bench.services.watch_bundle(by_anyone(message)).await;
        streams.push(response.unwrap().into_inner());
    }
    for stream in &mut streams {
        next_bundle(stream).await;
    }
    bench.mint("t1", HOUR);
    let started = Instant::now();
    for stream in &mut streams {
        let bundle = next_bundle(stream).await;
        assert_eq!(value(&bundle, "TOKEN").as_deref(), Ok("t1"));
    }
    assert!(started.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn a_watcher_learns_of_an_overload_at_once_and_of_its_end_with_a_heartbeat() {
    let bench = Bench::new();
    let replica = &bench.services.operations.replica;
    let mut stream = bench.watch(v1::WatchBundleRequest::default()).await;
    assert!(!stream.next().await.unwrap().unwrap().overloaded);

    let heartbeat = replica.limits.heartbeat;
    for (is_overloaded, delay) in [(true, Duration::ZERO), (false, heartbeat)] {
        let began = Instant::now();
        let (message, ()) = tokio::join!(biased; stream.next(), async {
            replica.set_overloaded(is_overloaded);
        });
        let message = message.unwrap().unwrap();
        assert_eq!(
            (message.overloaded, began.elapsed()),
            (is_overloaded, delay)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_ends_with_the_token_or_certificate_that_opened_it() {
    let bench = Bench::new();
    let expiring = |method: AuthMethod, expires_at: Option<CalendarMs>| {
        Caller::Operator(Arc::new(Operator {
            subject: "ann".to_owned(),
            display_name: String::new(),
            method,
            roles: Roles::admin(),
            scopes: None,
            expires_at,
            admin_token: None,
            person: None,
        }))
    };
    // Between two heartbeats.
    let lifetime = Duration::from_millis(100_700);
    for method in [AuthMethod::Oidc, AuthMethod::Certificate] {
        let end = bench.cluster.wall() + lifetime;
        let message = v1::WatchBundleRequest {
            sandbox: "box".to_owned(),
            ..Default::default()
        };
        let request = by(expiring(method, Some(end)), message);
        let watching = bench.services.watch_bundle(request).await;
        let mut stream = watching.unwrap().into_inner();
        let refused = loop {
            match next(&mut stream).await {
                Ok(_) => assert!(bench.cluster.wall() < end),
                Err(refused) => break refused,
            }
        };
        assert_eq!(refused.code(), Code::Unauthenticated);
        assert_eq!(refused.metadata().get(REASON).unwrap(), "token-expired");
        let late = bench.cluster.wall().since(end);
        assert!(late < Duration::from_millis(10), "{late:?} late");
        assert!(stream.next().await.is_none());
    }
    // The admin token does not expire.
    let message = v1::WatchBundleRequest {
        sandbox: "box".to_owned(),
        ..Default::default()
    };
    let request = by(expiring(AuthMethod::AdminToken, None), message);
    let watching = bench.services.watch_bundle(request).await;
    let mut stream = watching.unwrap().into_inner();
    for _ in 0..100 {
        next(&mut stream).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_watches() {
    let bench = Bench::new();
    let mut stream = bench.watch(v1::WatchBundleRequest::default()).await;
    next_bundle(&mut stream).await;
    bench.services.operations.shut_down();
    let status = next(&mut stream).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    assert!(stream.next().await.is_none());
}

async fn report(
    bench: &Bench,
    key: &str,
    generation: u64,
) -> Result<v1::ReportTokenResponse, Code> {
    let message = v1::ReportTokenRequest {
        sandbox: "box".to_owned(),
        workspace: String::new(),
        provider: "cloud".to_owned(),
        credential_key: key.to_owned(),
        generation,
        ..Default::default()
    };
    let answer = bench.services.report_token(by_anyone(message)).await;
    answer.map(Response::into_inner).map_err(|s| s.code())
}

#[tokio::test(start_paused = true)]
async fn a_thousand_reports_of_one_static_key_cause_one_write() {
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    let before = bench.bundle().await;
    let written = bench.cluster.log().len();

    for _ in 0..2 {
        futures::future::join_all((0..500).map(|_| report(&bench, "FIXED", 1))).await;
        tokio::time::sleep(Duration::from_secs(120)).await;
    }

    assert_eq!(bench.cluster.log().len(), written + 1);
    let after = bench.bundle().await;
    assert_eq!(after.refused_keys[0].key, "FIXED");
    assert_eq!(
        (after.credentials, after.environment_revision),
        (before.credentials, before.environment_revision)
    );
}

fn early(bench: &Bench) -> usize {
    let log = bench.cluster.log();
    log.iter()
        .filter(|c| matches!(c, Command::MintEarly(_)))
        .count()
}

#[tokio::test(start_paused = true)]
async fn a_refused_token_is_minted_anew_once_and_not_for_each_caller() {
    use v1::report_token_response::Outcome;
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    let told = |answer: Result<v1::ReportTokenResponse, Code>| answer.map(|a| a.outcome());
    assert_eq!(told(report(&bench, "NONE", 1).await), Err(Code::NotFound));
    assert_eq!(told(report(&bench, "TOKEN", 2).await), Err(Code::NotFound));
    assert_eq!(told(report(&bench, "FIXED", 1).await), Ok(Outcome::Stuck));
    assert_eq!(early(&bench), 0);

    assert_eq!(told(report(&bench, "TOKEN", 1).await), Ok(Outcome::Due));
    assert_eq!(told(report(&bench, "TOKEN", 1).await), Ok(Outcome::Due));
    assert_eq!(early(&bench), 1, "the second one did not reach the log");
    bench.mint("t2", HOUR);
    let late = report(&bench, "TOKEN", 1).await.unwrap();
    assert_eq!((late.outcome(), late.generation), (Outcome::Superseded, 2));
    let soon = report(&bench, "TOKEN", 2).await.unwrap();
    assert_eq!(soon.outcome(), Outcome::NotYet);
    let now = bench.cluster.now().0;
    let quarter = u64::try_from(HOUR.as_millis()).unwrap() / 4;
    let not_before = soon.not_before_ms.unwrap();
    assert!((now + quarter - 1_000..=now + quarter).contains(&not_before));
    assert_eq!(early(&bench), 1);
    bench.cluster.push_clock(HOUR / 4);
    assert_eq!(told(report(&bench, "TOKEN", 2).await), Ok(Outcome::Due));
}

#[tokio::test(start_paused = true)]
async fn a_token_that_is_too_short_is_told_and_minted_anew() {
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    let ask = |minutes: u64| v1::GetBundleRequest {
        min_ttl_ms: minutes * 60_000,
        ..v1::GetBundleRequest::default()
    };
    let due = || {
        let state = bench.cluster.committed();
        let (at, _) = state.credentials[&bench.token].due().unwrap();
        at <= bench.cluster.now()
    };
    // The answer reports it; before half of its lifetime, no mint starts for it.
    let told = bench.get(ask(90)).await.unwrap().expiring;
    assert_eq!(told.len(), 1);
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_eq!((early(&bench), due()), (0, false));
    bench.cluster.push_clock(HOUR * 7 / 12);
    assert!(bench.get(ask(20)).await.unwrap().expiring.is_empty());
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_eq!((early(&bench), due()), (0, false));
    for _ in 0..3 {
        assert_eq!(bench.get(ask(30)).await.unwrap().expiring.len(), 1);
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert_eq!((early(&bench), due()), (1, true));
    }
}

#[tokio::test(start_paused = true)]
async fn the_environment_has_a_revision_of_its_own() {
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    let mut last = bench.bundle().await;
    assert_ne!(last.environment_revision, 0);
    let [fixed, token] = &last.credentials[..] else {
        panic!("two credentials");
    };
    assert_eq!(fixed.variables[0].handle, "");
    assert_eq!(token.variables[0].handle.len(), 64);
    assert_eq!(token.endpoints[0].host, "api.example");
    assert_eq!(last.routes[0].base_url, "https://api.example");

    let route = |b: &Bench, model: &str| {
        b.apply(Command::SetRoute(SetRoute {
            workspace: Workspace::default_workspace(),
            name: Name::new("inference.local").unwrap(),
            provider: b.token.provider,
            credential: Some(b.token.key.clone()),
            is_doubtful: false,
            model: model.to_owned(),
            timeout_secs: 60,
            limit_models: false,
            upstream: Default::default(),
        }))
    };
    for (what, step, bundle_changes, environment_changes) in [
        ("a route", 0, true, false),
        ("the same route", 1, false, false),
        ("a mint", 2, true, true),
        ("an end that is set to what it is", 3, false, false),
        ("an end", 4, true, true),
        ("a failed mint", 5, false, false),
    ] {
        let expiry = |end: Option<CalendarMs>| {
            bench.apply(Command::UpdateProvider(UpdateProvider {
                id: bench.fixed.provider,
                expected_version: None,
                config: BTreeMap::new(),
                credentials: BTreeMap::new(),
                expires_at: BTreeMap::from([(bench.fixed.key.clone(), end)]),
            }))
        };
        match step {
            0 => drop(route(&bench, "small")),
            1 => drop(route(&bench, "small")),
            2 => drop(bench.mint("t2", HOUR)),
            3 => drop(expiry(None)),
            4 => drop(expiry(Some(bench.cluster.wall() + 9 * HOUR))),
            _ => drop(bench.cluster.fail(
                &bench.token,
                Failure {
                    class: FailureClass::Transient,
                    cause: "busy".to_owned(),
                    remedy: String::new(),
                    kind: Default::default(),
                    retry_after_ms: None,
                },
            )),
        }
        let next = bench.bundle().await;
        assert_eq!(next.revision != last.revision, bundle_changes, "{what}");
        let (was, is) = (last.environment_revision, next.environment_revision);
        assert_eq!(was != is, environment_changes, "{what}");
        last = next;
    }
}

#[tokio::test(start_paused = true)]
async fn a_bundle_says_how_the_apis_of_its_providers_take_and_refuse_tokens() {
    let bench = Bench::new();
    assert_eq!(bench.bundle().await.api_rules, []);
    let id = ProviderId(0xc2);
    bench.apply(Command::CreateProvider(CreateProvider {
        id,
        workspace: Workspace::default_workspace(),
        name: Name::new("chat").unwrap(),
        kind: ProviderType::new("slack").unwrap(),
        config: BTreeMap::new(),
        credentials: BTreeMap::new(),
        refreshes: Default::default(),
    }));
    bench.apply(Command::AttachProvider(AttachProvider {
        sandbox: SANDBOX,
        provider: id,
        expected_version: None,
    }));
    let rules = bench.bundle().await.api_rules;
    assert_eq!((rules.len(), rules[0].provider.as_str()), (1, "chat"));
    assert_eq!(rules[0].token_fields, ["token"]);
    let refusal = &rules[0].refusals[0];
    assert_eq!((refusal.status, refusal.field.as_str()), (200, "error"));
    assert!(refusal.values.contains(&"token_expired".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn a_route_that_leads_nowhere_is_a_problem_and_the_others_are_served() {
    let bench = Bench::new();
    bench.mint("t1", HOUR);
    bench.apply(Command::UpdateProvider(UpdateProvider {
        id: bench.fixed.provider,
        expected_version: None,
        config: BTreeMap::from([("base_url".to_owned(), None)]),
        credentials: BTreeMap::new(),
        expires_at: BTreeMap::new(),
    }));
    let bundle = bench.bundle().await;
    assert_eq!(value(&bundle, "TOKEN").as_deref(), Ok("t1"));
    assert_eq!((bundle.routes.len(), &*bundle.routes[0].base_url), (1, ""));
    let problems: Vec<_> = bundle
        .problems
        .iter()
        .map(|p| p.provider.as_str())
        .collect();
    assert_eq!(problems, ["cloud", "cloud"], "no endpoint, and no upstream");
}

#[tokio::test(start_paused = true)]
async fn a_role_counts_in_the_workspace_of_the_sandbox_that_is_read() {
    let bench = Bench::new();
    let mut roles = Roles::default();
    roles.add(Role::Editor, Some(Workspace::new("team-a").unwrap()));
    let editor = Caller::Operator(Arc::new(Operator {
        subject: "ann".to_owned(),
        display_name: String::new(),
        method: AuthMethod::Oidc,
        roles,
        scopes: None,
        expires_at: None,
        admin_token: None,
        person: None,
    }));
    // The sandbox becomes known while the call runs, and is not in the workspace of the request.
    bench.cluster.hold();
    let id = SandboxId(7);
    bench.apply(Command::CreateSandbox(CreateSandbox {
        providers: vec![bench.token.provider],
        ..CreateSandbox::new(id, Name::new("new").unwrap())
    }));
    let message = v1::GetBundleRequest {
        sandbox: id.to_string(),
        workspace: "team-a".to_owned(),
        ..Default::default()
    };
    let call = bench.services.get_bundle(by(editor, message));
    let (read, ()) = tokio::join!(call, async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        bench.cluster.release();
    });
    assert_eq!(read.err().unwrap().code(), Code::PermissionDenied);
}
