//! A test world for `apply`: a bootstrapped cluster that executes one command after the other.
#![allow(dead_code, reason = "each test file uses its part")]
#![allow(
    missing_docs,
    unreachable_pub,
    clippy::unwrap_used,
    reason = "test support"
)]

use std::collections::BTreeMap;
use std::sync::LazyLock;

use evermint_core::apply::apply;
use evermint_core::client::{ClientAuthMethod, ClientBinding, ClientConfig, ClientSecret};
use evermint_core::command::{
    AbandonTicket, AssignShards, Bootstrap, Command, CommitMint, ConfigureRefresh, CreateClient,
    CreateProvider, ExpireTicket, FailMint, GrantTicket, Outcome, Proposal, RaiseFeatureLevel,
};
use evermint_core::credential::{Credential, Reason, RefreshConfig};
use evermint_core::id::*;
use evermint_core::invariant;
use evermint_core::mint::{Failure, FailureClass, SealedMint};
use evermint_core::profile::{Category, Discovery, Profile};
use evermint_core::record::Key;
use evermint_core::secret::{DataKeyId, Sealed, WrappedKey};
use evermint_core::settings::Settings;
use evermint_core::state::State;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_core::time::{CalendarMs, UnixMs};
use evermint_core::version::{FEATURE_LEVEL, Feature};

pub const START: UnixMs = UnixMs(1_000_000);
pub const SESSION: SessionId = SessionId(77);
pub const REPLICA: ReplicaId = ReplicaId(1);

/// A world checks its whole state after each of its first commands, and then at this interval.
const CHECK_EVERY: u128 = 50;

/// `.ci/run` sets this variable, so that long histories are checked after each command too.
static IS_EXHAUSTIVE: LazyLock<bool> = LazyLock::new(|| std::env::var_os("EXHAUSTIVE").is_some());

pub struct World {
    pub state: State,
    pub now: UnixMs,
    requests: u128,
}

pub fn sealed(text: &str) -> Sealed {
    Sealed {
        key: DataKeyId(1),
        nonce: [0; 12],
        ciphertext: text.as_bytes().to_vec(),
    }
}

pub fn key(text: &str) -> CredentialKey {
    CredentialKey::new(text).unwrap()
}

pub fn token() -> CredentialId {
    CredentialId {
        provider: ProviderId(1),
        key: key("TOKEN"),
    }
}

pub fn config(strategy: Strategy, replay: ReplayPolicy) -> RefreshConfig {
    RefreshConfig {
        replay,
        ..RefreshConfig::new(strategy, "https://issuer.example/token")
    }
}

pub fn failure(class: FailureClass) -> Failure {
    Failure {
        class,
        cause: "the issuer said so".to_owned(),
        remedy: "do something".to_owned(),
        kind: Default::default(),
        retry_after_ms: None,
    }
}

pub fn bootstrap_key() -> WrappedKey {
    WrappedKey {
        kek: "k".to_owned(),
        nonce: [0; 12],
        ciphertext: vec![1],
    }
}

pub fn bootstrap() -> Command {
    Command::Bootstrap(Bootstrap {
        // Each shard is a record that the checks encode and decode after every command.
        settings: Settings {
            shards: 16,
            ..Settings::default()
        },
        data_key: DataKeyId(1),
        wrapped: bootstrap_key(),
        installation: InstallationId(1),
        peer_address: "127.0.0.1:1".to_owned(),
        api_address: "http://127.0.0.1:2".to_owned(),
    })
}

/// A profile with only an id.
pub fn profile(id: &str) -> Profile {
    Profile {
        id: ProfileId::new(id).unwrap(),
        aliases: Vec::new(),
        display_name: String::new(),
        description: String::new(),
        category: Category::Other,
        credentials: Vec::new(),
        config: Vec::new(),
        endpoints: Vec::new(),
        discovery: Discovery::default(),
        inference: Vec::new(),
        annotations: BTreeMap::new(),
        carried: BTreeMap::new(),
        refusals: Vec::new(),
        token_fields: Vec::new(),
        servers: Vec::new(),
    }
}

pub fn create_provider(id: u128, name: &str) -> Command {
    Command::CreateProvider(CreateProvider {
        id: ProviderId(id),
        workspace: Workspace::default_workspace(),
        name: Name::new(name).unwrap(),
        kind: ProviderType::new("generic").unwrap(),
        config: BTreeMap::new(),
        credentials: BTreeMap::new(),
        refreshes: Default::default(),
    })
}

/// A client of provider 1 with a secret.
pub fn add_person(name: &str, role: &str) -> Command {
    Command::AddPerson(evermint_core::command::AddPerson {
        name: Name::new(name).unwrap(),
        roles: [role.to_owned()].into(),
        token: ClientSecret::new(name.as_bytes()).digest,
        expires_at: CalendarMs(u64::MAX),
    })
}

pub fn create_client(id: u128, name: &str, secret: &str) -> Command {
    Command::CreateClient(CreateClient {
        id: ClientId(id),
        workspace: Workspace::default_workspace(),
        name: Name::new(name).unwrap(),
        config: ClientConfig {
            agent: false,
            backend: None,
            credentials: vec![ClientBinding {
                provider: ProviderId(1),
                key: None,
                narrowed: None,
            }],
            login: ClientAuthMethod::Secrets(vec![ClientSecret::new(secret.as_bytes())]),
            networks: Vec::new(),
            min_lifetime_ms: None,
            expires_at: None,
            labels: Default::default(),
        },
    })
}

impl World {
    /// The date at the cluster time `now`.
    pub fn date(&self) -> CalendarMs {
        self.state.date(self.now)
    }

    pub fn empty() -> Self {
        Self {
            state: State::default(),
            now: START,
            requests: 0,
        }
    }

    /// A cluster of one replica at a feature level, without any objects.
    pub fn bootstrapped(level: u32) -> Self {
        let mut world = Self::empty();
        world.done(bootstrap());
        world.raise_level(level);
        world
    }

    /// One replica that owns every shard, and one provider with a refresh token. Like every new
    /// cluster, it has the newest feature level.
    pub fn new(replay: ReplayPolicy) -> Self {
        Self::at_level(FEATURE_LEVEL, replay)
    }

    /// Like [`new`](Self::new), in a cluster with a replica that is one release too old for
    /// `feature`.
    pub fn before(feature: Feature, replay: ReplayPolicy) -> Self {
        Self::at_level(feature.level() - 1, replay)
    }

    /// Like [`new`](Self::new), for tests of mixed versions.
    pub fn at_level(level: u32, replay: ReplayPolicy) -> Self {
        let mut world = Self::bootstrapped(level);
        let moves = (0..world.state.settings().shards)
            .map(|s| (ShardId(s), REPLICA, SESSION))
            .collect();
        world.done(Command::AssignShards(AssignShards { based_on: 0, moves }));
        world.done(create_provider(1, "p"));
        world.configure(Strategy::OAuth2RefreshToken, replay);
        world
    }

    pub fn raise_level(&mut self, level: u32) {
        self.done(Command::RaiseFeatureLevel(RaiseFeatureLevel { level }));
    }

    pub fn configure(&mut self, strategy: Strategy, replay: ReplayPolicy) {
        self.done(Command::ConfigureRefresh(ConfigureRefresh {
            credential: token(),
            config: config(strategy, replay),
            material: BTreeMap::from([("refresh_token".to_owned(), sealed("rt-0"))]),
            expires_at: None,
        }));
    }

    pub fn propose(&mut self, command: Command) -> Outcome {
        self.requests += 1;
        let request = RequestId(self.requests);
        self.apply(&Proposal {
            request,
            by: None,
            command,
        })
    }

    pub fn apply(&mut self, proposal: &Proposal) -> Outcome {
        let before = self.state.clone();
        let (answer, touched) = apply(&mut self.state, proposal, self.now);
        invariant::check_refusal(&before, &self.state, &proposal.command, &answer.outcome).unwrap();

        // The checks take a time that grows with the state, and some tests fill it up to a limit.
        let is_sampled = self.requests.is_multiple_of(CHECK_EVERY);
        if !is_sampled && self.state.keys().nth(800).is_some() {
            return answer.outcome;
        }
        invariant::check_step(&before, &self.state).unwrap();
        if !is_sampled && self.requests > CHECK_EVERY && !*IS_EXHAUSTIVE {
            return answer.outcome;
        }

        invariant::check(&self.state).unwrap();

        // Equal objects have equal records, and comparing them is cheaper than encoding them.
        let has_same_shards = before.shards == self.state.shards;
        let may_differ = |key: &Key| match key {
            Key::Shard(_) => !has_same_shards,
            Key::Answer(id) => before.answers.get(id) != self.state.answers.get(id),
            Key::Audit(number) => before.audit.get(number) != self.state.audit.get(number),
            _ => true,
        };
        let keys = before.keys().chain(self.state.keys()).filter(may_differ);
        for key in std::collections::BTreeSet::from_iter(keys) {
            assert!(
                touched.contains(&key) || before.record(&key) == self.state.record(&key),
                "{key:?} changed and was not touched"
            );
        }
        answer.outcome
    }

    #[track_caller]
    pub fn done(&mut self, command: Command) {
        if let Err(refusal) = self.propose(command.clone()) {
            panic!("{command:?}: {refusal}");
        }
    }

    pub fn wait(&mut self, ms: u64) {
        self.now = UnixMs(self.now.0 + ms);
    }

    pub fn token(&self) -> &Credential {
        &self.state.credentials[&token()]
    }

    /// The ticket request that the owner would send now.
    pub fn claim(&self, ticket: u128) -> Command {
        let credential = self.token();
        let assignment = &self.state.shards[&credential.shard];
        Command::GrantTicket(GrantTicket {
            credential: token(),
            ticket: TicketId(ticket),
            owner: assignment.replica,
            session: assignment.session,
            shard_epoch: assignment.epoch,
            epoch: (credential.next_mint().map(|(refresh, ..)| refresh))
                .or(credential.refresh.as_ref())
                .map_or(AuthorizationEpoch(0), |r| r.epoch),
            expected_generation: credential.generation,
            expected_attempt: credential.attempt,
            reason: Reason::Due,
            budget_ms: 0,
            derived: None,
        })
    }

    /// The commit of a mint with the configured outputs.
    pub fn commit(&self, ticket: u128, value: &str) -> Command {
        let credential = self.state.credentials.get(&token());
        let refresh = credential.and_then(|c| c.refresh.as_ref());
        let outputs = refresh.iter().flat_map(|r| r.config.outputs.values());
        let names: Vec<&str> = outputs
            .map(CredentialKey::as_str)
            .chain(["TOKEN"])
            .collect();
        self.commit_of(ticket, value, &names)
    }

    pub fn commit_of(&self, ticket: u128, value: &str, outputs: &[&str]) -> Command {
        let outputs = outputs.iter().map(|name| {
            let text = format!("{value} for {name}");
            let text = if *name == "TOKEN" { value } else { &text };
            (key(name), sealed(text))
        });
        Command::CommitMint(CommitMint {
            credential: token(),
            ticket: TicketId(ticket),
            mint: SealedMint {
                outputs: outputs.collect(),
                lifetime_ms: Some(3_600_000),
                new_material: BTreeMap::from([("refresh_token".to_owned(), sealed(value))]),
                material_lifetimes_ms: BTreeMap::new(),
                spent: None,
                unused: None,
                is_unchanged: false,
                excess: None,
                settings: Default::default(),
                granted: None,
            },
        })
    }

    pub fn fail(&self, ticket: u128, class: FailureClass) -> Command {
        Command::FailMint(FailMint {
            credential: token(),
            ticket: TicketId(ticket),
            failure: failure(class),
        })
    }

    pub fn expire(&self, ticket: u128) -> Command {
        Command::ExpireTicket(ExpireTicket {
            credential: token(),
            ticket: TicketId(ticket),
        })
    }

    pub fn abandon(&self, ticket: u128) -> Command {
        Command::AbandonTicket(AbandonTicket {
            credential: token(),
            ticket: TicketId(ticket),
        })
    }
}
