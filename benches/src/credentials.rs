//! The cost of many credentials: memory, CPU time between mints, and the time from a start to the
//! first read.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use evermint_core::apply::apply;
use evermint_core::command::{
    AssignShards, Bootstrap, Command, CommitMint, CreateProvider, CreateSandbox, GrantTicket,
    NewRefresh, Proposal,
};
use evermint_core::credential::{Reason, RefreshConfig};
use evermint_core::id::{
    CredentialId, CredentialKey, InstallationId, Name, ProviderId, ProviderType, ReplicaId,
    RequestId, SandboxId, SessionId, ShardId, TicketId, Workspace,
};
use evermint_core::mint::SealedMint;
use evermint_core::secret::{DataKeyId, Secret};
use evermint_core::settings::Settings;
use evermint_core::state::State;
use evermint_core::strategy::Strategy;
use evermint_core::time::UnixMs;
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_seal::{Context, FileAccess, Kek, Keyring};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, MEMBERS, evermint};
use crate::measure::say;
use crate::sandbox::{SANDBOX, read};

/// Credentials of each provider. Their client id is the number of the provider.
pub(crate) const PER_PROVIDER: usize = 10;
const TOKEN_BYTES: usize = 900;
/// The lifetime of all tokens.
pub(crate) const LIFETIME: Duration = Duration::from_secs(50 * 60);
/// How long a start may take.
const START: Duration = Duration::from_secs(120);
/// The time in which CPU time is measured.
const QUIET: Duration = Duration::from_secs(10);

/// The credentials of a cluster.
pub(crate) struct Population {
    pub(crate) count: usize,
    /// The time since the tokens were minted.
    pub(crate) age: Duration,
    /// The first token is older than the last one by this time.
    pub(crate) spread: Duration,
    /// The token endpoints, in turn.
    pub(crate) token_urls: Vec<String>,
}

/// The resources of one replica.
struct Footprint {
    /// Resident memory in KiB.
    memory: f64,
    cores: f64,
    /// The time from its start to its first read; `None` without a quorum.
    first_read: Option<Duration>,
}

/// A replica also needs memory for the program, caches and the audit trail. So the memory for each
/// credential is the difference to a cluster with a quarter of the credentials.
pub(crate) async fn run(count: usize) -> anyhow::Result<()> {
    say(format_args!(
        "\n{count} credentials with tokens of {TOKEN_BYTES} bytes and {LIFETIME:?}, none of them due"
    ));
    let (small, large) = (footprints(count / 4).await?, footprints(count).await?);
    say("owner of  to first read      CPU     memory  =   fixed  + for each credential");
    for (n, share) in ["all", "a third", "none"].into_iter().enumerate() {
        let Footprint {
            memory,
            cores,
            first_read,
        } = large[n];
        let each = (memory - small[n].memory) / (count - count / 4) as f64;
        say(format_args!(
            "{share:<8}  {:>13}  {:>5.1} %  {:>5.0} MiB  {:>5.0} MiB  {each:>5.2} KiB",
            first_read.map_or("-".to_owned(), |time| format!("{time:.1?}")),
            cores * 100.0,
            memory / 1024.0,
            (memory - each * count as f64) / 1024.0,
        ));
    }
    Ok(())
}

/// Measures a replica that owns all credentials, a third of them, and none.
async fn footprints(count: usize) -> anyhow::Result<[Footprint; 3]> {
    let mut cluster = Cluster::new_evermint(&[])?;
    let population = Population {
        count,
        age: Duration::ZERO,
        spread: Duration::ZERO,
        token_urls: vec!["https://issuer.example/token".to_owned()],
    };
    restore(&cluster, &population).await?;
    let first_read = start(&mut cluster, 0).await?;
    let all = footprint(&cluster, 0, Some(first_read)).await?;
    for n in 1..MEMBERS {
        start(&mut cluster, n).await?;
    }
    cluster.settle().await?;
    cluster.members[1].kill();
    let first_read = start(&mut cluster, 1).await?;
    cluster.settle().await?;
    let third = footprint(&cluster, 1, Some(first_read)).await?;
    // Without a quorum, a replica loads the whole state and gets no shards.
    for member in &mut cluster.members {
        member.kill();
    }
    cluster.members[1].start();
    Ok([all, third, footprint(&cluster, 1, None).await?])
}

/// Starts a replica, and gives the time until it answers the first read.
pub(crate) async fn start(cluster: &mut Cluster, n: usize) -> anyhow::Result<Duration> {
    let member = &mut cluster.members[n];
    let started = Instant::now();
    member.start();
    loop {
        if let Ok(channel) = member.connect().await
            && BundlesClient::new(channel).get_bundle(read()).await.is_ok()
        {
            return Ok(started.elapsed());
        }
        ensure!(started.elapsed() < START, "replica {n} does not answer");
        sleep(Duration::from_millis(20)).await;
    }
}

async fn footprint(
    cluster: &Cluster,
    n: usize,
    first_read: Option<Duration>,
) -> anyhow::Result<Footprint> {
    let process = cluster.members[n].process.as_ref().context("it runs")?;
    sleep(QUIET).await;
    let before = process.cpu()?;
    sleep(QUIET).await;
    Ok(Footprint {
        cores: (process.cpu()? - before).as_secs_f64() / QUIET.as_secs_f64(),
        memory: process.memory()? as f64 / 1024.0,
        first_read,
    })
}

/// Restores the first replica from a backup with these credentials.
pub(crate) async fn restore(cluster: &Cluster, population: &Population) -> anyhow::Result<()> {
    let (dir, kek_file) = (cluster.dir(), cluster.dir().join("kek"));
    let kek = Kek::from_file(&kek_file, FileAccess::default())?;
    let backup = dir.join("backup");
    let mut file = File::create(&backup)?;
    let keyring = Keyring::new(kek);
    let state = Arc::new(state(population, &keyring)?);
    for piece in evermint_replica::backup(state, &Default::default(), &keyring)? {
        file.write_all(&piece?)?;
    }
    let mut command = evermint()?;
    command.args(["cluster", "restore"]).arg(backup);
    command.arg("--data-dir").arg(cluster.data_dir(0));
    command.arg("--kek-file").arg(kek_file);
    let restored = tokio::task::spawn_blocking(move || command.output()).await??;
    ensure!(restored.status.success(), "{restored:?}");
    Ok(())
}

/// A state with these credentials, and a sandbox with some of them.
fn state(population: &Population, keyring: &Keyring) -> anyhow::Result<State> {
    let (me, session) = (ReplicaId(1), SessionId(1));
    let workspace = Workspace::default_workspace();
    let mut world = World {
        age: population.age + population.spread,
        ..World::default()
    };
    let settings = Settings::default();
    let shards = settings.shards;
    world.apply(Command::Bootstrap(Bootstrap {
        settings,
        data_key: DataKeyId(1),
        wrapped: keyring.first_data_key()?,
        installation: InstallationId(1),
        peer_address: String::new(),
        api_address: String::new(),
    }))?;
    keyring.follow(&world.state)?;
    world.apply(Command::AssignShards(AssignShards {
        based_on: 0,
        moves: (0..shards).map(|s| (ShardId(s), me, session)).collect(),
    }))?;
    let providers = 0..population.count.div_ceil(PER_PROVIDER);
    for (provider, url) in providers.zip(population.token_urls.iter().cycle()) {
        let done = (provider * PER_PROVIDER) as f64 / population.count as f64;
        world.age = population.age + population.spread.mul_f64(1.0 - done);
        let id = ProviderId(provider as u128 + 1);
        let mut refreshes = BTreeMap::new();
        for n in 0..PER_PROVIDER {
            let credential = CredentialId {
                provider: id,
                key: CredentialKey::new(format!("TOKEN_{n}"))?,
            };
            let context = Context::material(&credential, "client_secret");
            let secret = keyring.seal(&context, &Secret::new(vec![b's'; 40]))?;
            let mut config = RefreshConfig::new(Strategy::OAuth2ClientCredentials, url);
            let client = ("client_id".to_owned(), provider.to_string());
            config.material.extend([client]);
            let refresh = NewRefresh {
                config,
                material: BTreeMap::from([("client_secret".to_owned(), secret)]),
            };
            refreshes.insert(credential.key, refresh);
        }
        let keys: Vec<CredentialKey> = refreshes.keys().cloned().collect();
        world.apply(Command::CreateProvider(CreateProvider {
            id,
            workspace: workspace.clone(),
            name: Name::new(format!("provider-{provider}"))?,
            kind: ProviderType::new("generic-oauth2")?,
            config: BTreeMap::new(),
            credentials: BTreeMap::new(),
            refreshes,
        }))?;
        for key in keys {
            world.mint(CredentialId { provider: id, key }, keyring)?;
        }
    }
    world.apply(Command::CreateSandbox(CreateSandbox {
        workspace,
        providers: vec![ProviderId(1)],
        ..CreateSandbox::new(SandboxId(1), Name::new(SANDBOX)?)
    }))?;
    Ok(world.state)
}

#[derive(Default)]
struct World {
    state: State,
    requests: u128,
    /// The time since everything happened.
    age: Duration,
}

impl World {
    fn apply(&mut self, command: Command) -> anyhow::Result<()> {
        self.requests += 1;
        let proposal = Proposal {
            request: RequestId(self.requests),
            by: None,
            command,
        };
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
        let now = UnixMs((now - self.age).as_millis().try_into()?);
        let (answer, _) = apply(&mut self.state, &proposal, now);
        answer
            .outcome
            .map(drop)
            .map_err(|refusal| anyhow!("{refusal}"))
    }

    /// Grants a ticket, and commits a token.
    fn mint(&mut self, id: CredentialId, keyring: &Keyring) -> anyhow::Result<()> {
        let credential = self.state.credentials.get(&id).context("a credential")?;
        let shard = self
            .state
            .shards
            .get(&credential.shard)
            .context("a shard")?;
        let refresh = credential.refresh.as_ref().context("a refresh")?;
        let ticket = TicketId(self.requests);
        let grant = Command::GrantTicket(GrantTicket {
            credential: id.clone(),
            ticket,
            owner: shard.replica,
            session: shard.session,
            shard_epoch: shard.epoch,
            epoch: refresh.epoch,
            expected_generation: credential.generation,
            expected_attempt: credential.attempt,
            reason: Reason::First,
            budget_ms: 0,
            derived: None,
        });
        self.apply(grant)?;
        let token = Secret::new(vec![b'x'; TOKEN_BYTES]);
        let token = keyring.seal(&Context::value(&id, &id.key), &token)?;
        self.apply(Command::CommitMint(CommitMint {
            ticket,
            mint: SealedMint {
                outputs: BTreeMap::from([(id.key.clone(), token)]),
                lifetime_ms: Some(LIFETIME.as_millis().try_into()?),
                new_material: BTreeMap::new(),
                material_lifetimes_ms: BTreeMap::new(),
                spent: None,
                unused: None,
                is_unchanged: false,
                excess: None,
                settings: Default::default(),
                granted: None,
            },
            credential: id,
        }))
    }
}
