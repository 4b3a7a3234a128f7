//! The actors of users' connections.

use evermint_core::command::DeleteConnection;
use evermint_core::placement::shard_of;
use evermint_core::profile::revocation::TokenKind;

use super::*;

pub(super) const CONNECTOR: u128 = 1_000;
const KEEP_ALIVE: Duration = Duration::from_secs(20 * 3600);

pub(super) fn connector() -> Connector {
    Connector {
        return_to: Vec::new(),
        connect_url: String::new(),
        app_name: String::new(),
        keep_alive_ms: millis(KEEP_ALIVE),
        user_key: None,
    }
}

impl World {
    pub(super) fn done(&self, command: Command) {
        self.cluster.apply(command).outcome.unwrap();
    }

    pub(super) fn sealed(
        &self,
        provider: u128,
        name: &str,
        text: &str,
    ) -> evermint_core::secret::Sealed {
        let credential = id(provider);
        let context = Context::material(&credential, name);
        let sealed = self.cluster.keyring().seal(&context, &Secret::from(text));
        sealed.unwrap()
    }

    fn template(&self, secret: &str) -> NewRefresh {
        let secret = self.sealed(CONNECTOR, "client_secret", secret);
        NewRefresh {
            config: RefreshConfig::new(Strategy::OAuth2RefreshToken, "https://issuer.example/t"),
            material: BTreeMap::from([("client_secret".to_owned(), secret)]),
        }
    }

    /// A connector whose connections are the providers from 1 to `count`.
    pub(super) fn connections(&self, count: u128) {
        self.import(1..=count, Duration::ZERO);
    }

    fn import(&self, providers: impl Iterator<Item = u128>, unused: Duration) {
        self.done(Command::CreateConnector(Box::new(CreateConnector {
            provider: CreateProvider {
                id: ProviderId(CONNECTOR),
                workspace: Workspace::default_workspace(),
                name: Name::new("mail").unwrap(),
                kind: ProviderType::new("generic").unwrap(),
                config: BTreeMap::new(),
                credentials: BTreeMap::new(),
                refreshes: BTreeMap::from([(id(CONNECTOR).key, self.template("secret-1"))]),
            },
            connector: connector(),
        })));
        let grants = providers.map(|n| ImportedGrant {
            id: ProviderId(n),
            user: format!("user-{n}").parse().unwrap(),
            refresh_token: self.sealed(n, "refresh_token", "rt-0"),
            unused_ms: millis(unused),
            settings: BTreeMap::new(),
            granted: None,
            config: None,
        });
        self.done(Command::ImportConnections(ImportConnections {
            connector: ProviderId(CONNECTOR),
            grants: grants.collect(),
        }));
    }

    pub(super) fn demand(&self, provider: u128) {
        let credential = id(provider);
        let generation = self.cluster.state().credentials[&credential].generation;
        self.done(Command::MintOnDemand(MintOnDemand {
            credential,
            generation,
        }));
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_has_no_actor_and_is_minted_only_for_a_reader_or_its_keep_alive() {
    let w = World::new([mints()]);
    w.connections(1);
    let tree = w.tree().await;
    let tasks = async || {
        tokio::time::sleep(Duration::from_secs(5)).await;
        let runtime = tokio::runtime::Handle::current();
        runtime.metrics().num_alive_tasks()
    };
    // The first mint starts the actor of the shard, which stays.
    let without_actor = tasks().await + 1;
    tokio::time::sleep(2 * LIFETIME).await;
    assert_eq!(w.minter.orders(), []);

    let asked = tokio::time::Instant::now();
    w.demand(1);
    w.generation(&id(1), 1).await;
    assert!(
        asked.elapsed() < Duration::from_millis(150),
        "the issuer takes 100 ms"
    );
    assert_eq!(tasks().await, without_actor);

    w.generation(&id(1), 2).await;
    let keep_alive = KEEP_ALIVE / 10 * 9..KEEP_ALIVE + Duration::from_secs(1);
    assert!(
        keep_alive.contains(&asked.elapsed()),
        "{:?}",
        asked.elapsed()
    );
    assert_eq!(w.presented(), ["rt-0", "rt-1"]);
    assert_eq!(tasks().await, without_actor);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
    assert_eq!(w.journal().await, []);
}

#[tokio::test(start_paused = true)]
async fn every_connection_mints_with_the_newest_secret_of_its_connector() {
    let w = World::new([mints()]);
    w.connections(2);
    let tree = w.tree().await;
    w.demand(1);
    w.generation(&id(1), 1).await;
    w.done(Command::UpdateConnector(Box::new(UpdateConnector {
        id: ProviderId(CONNECTOR),
        expected_version: 1,
        config: BTreeMap::new(),
        connector: connector(),
        template: Some(w.template("secret-2")),
        resume: false,
    })));
    tokio::time::sleep(LIFETIME).await;
    for (provider, generation) in [(1, 2), (2, 1)] {
        w.demand(provider);
        w.generation(&id(provider), generation).await;
    }
    assert_eq!(
        w.minter.client_secrets(),
        ["secret-1", "secret-2", "secret-2"]
    );
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn few_overdue_connections_have_an_actor_and_a_reader_passes_them() {
    let w = World::new([mints()]);
    let shards = w.cluster.state().settings().shards;
    let of_one_shard = (CONNECTOR + 1..).filter(|n| shard_of(&id(*n), shards).0 == 0);
    let providers = Vec::from_iter(of_one_shard.take(20));
    w.minter.admit_mints(false);
    w.import(providers.iter().copied(), 2 * KEEP_ALIVE);
    let tree = w.tree().await;
    let queued = async || {
        tokio::time::sleep(Duration::from_secs(1)).await;
        w.minter.queued().len()
    };
    assert_eq!(queued().await, 4);
    // Those that wait at the issuer change to the other queue.
    for provider in &providers[..18] {
        w.demand(*provider);
    }
    assert_eq!(queued().await, 4 + 18);
    w.minter.admit_mints(true);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(w.minter.orders().len(), 20);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn an_issuer_that_revokes_by_access_token_gets_one_new_token_for_all_attempts() {
    let w = World::new([mints()]);
    w.import(1..=20, Duration::ZERO);
    let tree = w.tree().await;
    let mut endpoint = w.template("").config;
    endpoint.revoke_url = "https://issuer.example/revoke".to_owned();
    endpoint.revocation.token = Some(TokenKind::Access);
    let down = Failure {
        class: FailureClass::Transient,
        cause: "503".to_owned(),
        remedy: String::new(),
        kind: Default::default(),
        retry_after_ms: None,
    };
    w.minter.refuse_revocations(vec![down; 100]);
    for provider in 1..=20 {
        w.done(Command::DeleteConnection(DeleteConnection {
            id: ProviderId(provider),
            material: BTreeMap::new(),
            keeps_grant: false,
            endpoint: Some(Box::new(endpoint.clone())),
        }));
    }
    tokio::time::sleep(Duration::from_secs(200)).await;
    assert_eq!(
        (w.minter.orders().len(), w.minter.revoked().len()),
        (20, 120)
    );
    assert!(w.minter.revoked().iter().all(|sent| sent.tokens.len() == 1));
    assert!(
        !w.cluster
            .state()
            .revocations
            .values()
            .any(|r| r.is_running())
    );
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}
