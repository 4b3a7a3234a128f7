//! Starts the network, the issuers and the replicas, and registers the objects of a run.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_harness::{Idp, keygen};
use evermint_issuer::{Authentication, Client, Rotation};
use tokio::sync::watch;

use crate::error::Error;
use crate::history::{Call, Event, Issuer, Phase, Place, ReadMode, Recorder, Run, Schedule};
use crate::issuer_proxy::IssuerProxies;
use crate::net::Network;
use crate::operator::Operator;
use crate::place::ReplicaHost;
use crate::settings::{SPARES, Settings, times};
use crate::world::{Claims, Credential, Seen, World, channels};
use crate::{load, users};

/// How long the cluster may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout of one call during the set-up.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of credentials at the strict issuer; every third accepts a used refresh token again.
const STRICT_CREDENTIALS: usize = 24;
/// Number of credentials at the independent issuer.
const REAL_CREDENTIALS: usize = 8;

/// Creates a world without replicas.
///
/// # Errors
/// If a requirement is missing.
pub async fn world(settings: Settings, net: Network) -> Result<Arc<World>, Error> {
    let dir = &settings.dir;
    let io = |e: std::io::Error| Error::context(dir.display(), e);
    fs::create_dir_all(dir.join("logs")).map_err(io)?;
    let recorder = Arc::new(Recorder::create(dir).map_err(io)?);
    recorder.note(Event::Run(describe_run(&settings, &net)));
    recorder.note(Event::Phase {
        phase: Phase::SetUp,
    });
    keygen(&settings.binary, &dir.join("kek"))?;

    let places = settings.replicas + SPARES;
    let strict = Idp::built_in(times::ACCESS_TTL).await;
    let real = Idp::real(times::ACCESS_TTL).await;
    let world = World {
        strict_proxies: IssuerProxies::to(strict.address(), &net, places)?,
        real_proxies: IssuerProxies::to(real.address(), &net, places)?,
        strict,
        real,
        credentials: credentials(),
        seen: watch::channel(Seen::default()).0,
        channels: channels(&net, places),
        claims: Claims::default(),
        failed: Mutex::default(),
        aftermath: tokio::sync::Mutex::default(),
        contents: crate::sandbox::Contents::default(),
        reads: AtomicU64::new(0),
        failed_reads: AtomicU64::new(0),
        client_secrets: Mutex::default(),
        secrets: Mutex::default(),
        places: (0..places)
            .map(|place| ReplicaHost::new(&settings, place, &recorder))
            .collect(),
        settings,
        recorder,
        net,
    };
    Ok(Arc::new(world))
}

/// The first event of the history: the settings that the checks need.
fn describe_run(settings: &Settings, net: &Network) -> Run {
    let ms = |time: Duration| u64::try_from(time.as_millis()).expect("a short time");
    Run {
        seed: settings.seed,
        seconds: settings.length.as_secs(),
        replicas: settings.replicas,
        schedule: settings.schedule,
        network: net.name().to_owned(),
        ticket_ttl_ms: ms(times::TICKET_TTL),
        ticket_margin_ms: ms(times::TICKET_MARGIN),
        doubt_wait_ms: ms(times::DOUBT_WAIT),
        max_staleness_ms: ms(times::MAX_STALENESS),
        access_ttl_ms: ms(times::ACCESS_TTL),
        command: settings.command.clone(),
    }
}

fn credentials() -> Vec<Credential> {
    let strict = (0..STRICT_CREDENTIALS).map(|n| {
        let client = format!("strict-{n}");
        credential(client, Issuer::Strict, n % 3 == 2)
    });
    // The independent issuer is configured with these clients.
    let real = (0..REAL_CREDENTIALS).map(|n| credential(format!("rt-{n:03}"), Issuer::Real, false));
    strict.chain(real).collect()
}

fn credential(client: String, issuer: Issuer, replay_safe: bool) -> Credential {
    Credential {
        key: client.to_uppercase().replace('-', "_"),
        provider: client.clone(),
        client,
        issuer,
        replay_safe,
    }
}

/// Starts the initial replicas, and waits until they form a cluster.
///
/// # Errors
/// If that takes too long.
pub async fn replicas(world: &Arc<World>) -> Result<(), Error> {
    let members: Vec<Place> = world.members().collect();
    let io = |e: std::io::Error| Error::context("a configuration", e);
    // The configuration stays the same for the whole run, also when a disk is wiped.
    for place in &world.places {
        place.configure(&world.net, &members).map_err(io)?;
    }
    for place in &members {
        world.places[*place].start(&world.net);
    }
    world.wait_until_healthy(&members, START_TIMEOUT).await
}

/// Registers the objects that exist for the whole run, and waits until every credential is minted.
///
/// # Errors
/// If that takes too long.
pub async fn register(world: &Arc<World>) -> Result<(), Error> {
    let mut operator = Operator::new(world, "setup");
    for credential in &world.credentials {
        if credential.issuer == Issuer::Strict {
            let secret = format!("{}-secret", credential.client);
            world.strict.register(&client(credential, secret)).await;
        }
        let create = Call::CreateProvider {
            provider: credential.provider.clone(),
        };
        operator
            .retry_until_done(create, CALL_TIMEOUT, None)
            .await?;
        let mut tries = 0;
        while !load::configure(&mut operator, credential).await {
            tries += 1;
            if tries > 20 {
                return Err(format!("{} could not be configured", credential.provider).into());
            }
        }
    }
    for credential in &world.credentials {
        world
            .until("the first mint", START_TIMEOUT, || async {
                let status = world.refresh_status(credential).await.ok_or("no status")?;
                if status.generation > 0 {
                    Ok(())
                } else {
                    Err(format!("{status:?}"))
                }
            })
            .await?;
    }
    Ok(())
}

/// Returns the strict issuer's client for a credential.
pub(crate) fn client(credential: &Credential, secret: String) -> Client {
    let client = Client::new(&credential.client)
        .secret(secret)
        .authentication(Authentication::Basic);
    if credential.replay_safe {
        client.rotation(Rotation::Replayable)
    } else {
        client
    }
}

/// Name of a sandbox, how it reads, and the log position of its registration.
pub type Registered = (String, ReadMode, u64);

/// Registers the sandboxes, each with some of the providers.
///
/// # Errors
/// If a call fails.
pub async fn sandboxes(world: &Arc<World>) -> Result<Vec<Registered>, Error> {
    let mut operator = Operator::new(world, "sandbox setup");
    let read_modes = [ReadMode::Polling, ReadMode::Watching, ReadMode::Library];
    let mut all = Vec::new();
    // In the availability schedule, the users' programs are most of the readers.
    let count = match world.settings.schedule {
        Schedule::Safety => 3,
        Schedule::Availability => 1,
    };
    for n in 0..count {
        let providers = world.credentials.iter().skip(n).step_by(2);
        let providers: Vec<_> = providers.map(|c| c.provider.clone()).collect();
        all.push((format!("sandbox-{n}"), providers));
    }
    all.push((load::MOVING.to_owned(), Vec::new()));
    // The other users are idle.
    let active = users::connectors().take(1);
    all.extend(active.map(|name| (users::connector_user(&name), vec![name])));

    let mut registered = Vec::new();
    for (name, providers) in all {
        let create = Call::CreateSandbox {
            sandbox: name.clone(),
            providers,
        };
        let ended = operator.call(create, None).await;
        let position = load::position(&ended).ok_or(format!("{name}: {ended:?}"))?;
        registered.extend(read_modes.map(|mode| (name.clone(), mode, position)));
    }
    Ok(registered)
}

impl World {
    /// Remembers secrets that must not appear in any file.
    pub fn plant(&self, grant: &evermint_harness::Grant) {
        let mut secrets = self
            .secrets
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        secrets.insert(grant.refresh_token.clone());
        secrets.insert(grant.secret.clone());
    }

    /// Returns these secrets.
    pub fn planted(&self) -> BTreeSet<String> {
        let secrets = self.secrets.lock();
        secrets
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .clone()
    }
}
