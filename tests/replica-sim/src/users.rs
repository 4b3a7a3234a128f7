//! A connector with many users, for the scenarios that need a backlog or several batches.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::command::{
    Command, CreateConnector, ImportConnections, ImportedGrant, MintOnDemand, NewRefresh,
    UpdateConnector,
};
use evermint_core::connector::{BATCH_MAX, Connector};
use evermint_core::credential::{Credential, RefreshConfig};
use evermint_core::id::{CredentialId, ProviderId};
use evermint_core::port::{Proposer as _, StateView as _};
use evermint_core::priority::READER_WAIT;
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::state::State;
use evermint_core::strategy::Strategy;
use evermint_replica::Node;
use evermint_seal::{Context, Kek, Keyring};
use futures::StreamExt as _;
use futures::future::join_all;
use tokio::time::sleep;

use crate::host::now;
use crate::workload::{key, provider};

pub const ISSUER: &str = "https://users.example/token";

/// Its id is above those of the clients' writes, and those of its users follow.
pub const CONNECTOR: ProviderId = ProviderId(1_000_000);

const KEEP_ALIVE_MS: u64 = 7 * SHORTER_KEEP_ALIVE_MS;
const SHORTER_KEEP_ALIVE_MS: u64 = 86_400_000;

/// A user with a single-use refresh token.
#[derive(Clone, Copy)]
pub struct User {
    pub endpoint: &'static str,
    /// The time since the last mint.
    pub unused_ms: u64,
}

impl User {
    pub fn idle(endpoint: &'static str) -> Self {
        Self {
            endpoint,
            unused_ms: 0,
        }
    }

    /// A user whose keep-alive is due.
    pub fn overdue(endpoint: &'static str) -> Self {
        Self {
            endpoint,
            unused_ms: KEEP_ALIVE_MS,
        }
    }
}

/// How the wait of a reader has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadEnd {
    Served,
    MintFailed,
    TurnedAway,
    TimedOut,
}

pub struct Read {
    pub began_at: u64,
    pub waited_ms: u64,
    pub end: ReadEnd,
}

pub type Reads = Arc<Mutex<Vec<Read>>>;

/// The connection of the user with this index in the import.
pub fn connection(index: usize) -> CredentialId {
    CredentialId {
        provider: ProviderId(CONNECTOR.0 + 1 + index as u128),
        key: key(CONNECTOR),
    }
}

fn settings(keep_alive_ms: u64) -> Connector {
    Connector {
        return_to: Vec::new(),
        connect_url: String::new(),
        app_name: String::new(),
        keep_alive_ms,
        user_key: None,
    }
}

async fn perform(node: &Node, command: Command) {
    node.propose(command).await.unwrap().outcome.unwrap();
}

/// Creates the connector, and imports the users.
pub async fn set_up(node: Node, kek: Kek, users: Vec<User>) {
    let keyring = Keyring::new(kek);
    keyring.follow(&node.state()).unwrap();

    let mut app = provider(CONNECTOR);
    let template = NewRefresh {
        config: RefreshConfig::new(Strategy::OAuth2RefreshToken, ISSUER),
        material: BTreeMap::new(),
    };
    app.refreshes.insert(key(CONNECTOR), template);
    let create = CreateConnector {
        provider: app,
        connector: settings(KEEP_ALIVE_MS),
    };
    perform(&node, Command::CreateConnector(Box::new(create))).await;

    let grant = |(index, user): &(usize, User)| {
        let id = connection(*index);
        let config = RefreshConfig::new(Strategy::OAuth2RefreshToken, user.endpoint);
        let context = Context::material(&id, REFRESH_TOKEN);
        ImportedGrant {
            id: id.provider,
            user: format!("user-{}", index + 1).parse().unwrap(),
            refresh_token: keyring.seal(&context, &Secret::new("0")).unwrap(),
            unused_ms: user.unused_ms,
            settings: BTreeMap::new(),
            granted: None,
            config: (user.endpoint != ISSUER).then(|| Box::new(config)),
        }
    };
    for batch in Vec::from_iter(users.into_iter().enumerate()).chunks(BATCH_MAX) {
        let import = ImportConnections {
            connector: CONNECTOR,
            grants: batch.iter().map(grant).collect(),
        };
        perform(&node, Command::ImportConnections(import)).await;
    }
}

/// Does what a gateway does while a reader waits for each user's token.
pub async fn read_all(node: Node) {
    let state = node.state();
    let demand = |connection: &Arc<Credential>| {
        node.propose(Command::MintOnDemand(MintOnDemand {
            credential: connection.id.clone(),
            generation: connection.generation,
        }))
    };
    join_all(state.connection_credentials().map(demand)).await;

    while count_unminted(&node.state()) > 0 {
        for connection in node.state().connection_credentials() {
            if connection.value.is_none() {
                node.announce_reader(&connection.id);
            }
        }
        let state = node.state();
        let retries = state
            .connection_credentials()
            .filter(|c| c.value.is_none() && c.is_wanted_at(&state, node.now()));
        join_all(retries.map(demand)).await;
        sleep(Duration::from_secs(1)).await;
    }
}

/// Does what a gateway does for the first read of one user.
pub async fn read(node: Node, index: usize, reads: Reads) {
    let (id, began_at) = (connection(index), now());
    let mut turned_away = node.turned_away().filter(|ids| ready(ids.contains(&id)));
    let end = tokio::select! {
        biased;
        end = await_token(&node, &id) => end,
        _ = turned_away.next() => ReadEnd::TurnedAway,
        () = sleep(READER_WAIT) => ReadEnd::TimedOut,
    };
    reads.lock().unwrap().push(Read {
        began_at,
        waited_ms: now() - began_at,
        end,
    });
}

async fn await_token(node: &Node, id: &CredentialId) -> ReadEnd {
    let demand = MintOnDemand {
        credential: id.clone(),
        generation: node.state().credentials[id].generation,
    };
    drop(node.propose(Command::MintOnDemand(demand)).await);

    let mut announces_at = now() + 500;
    loop {
        let credential = Arc::clone(&node.state().credentials[id]);
        if credential.value.is_some() {
            return ReadEnd::Served;
        }
        if credential.refresh.iter().any(|r| r.failures() > 0) {
            return ReadEnd::MintFailed;
        }
        if now() >= announces_at {
            node.announce_reader(id);
            announces_at += 1_000;
        }
        sleep(Duration::from_millis(100)).await;
    }
}

pub async fn shorten_keep_alive(node: Node) {
    let update = UpdateConnector {
        id: CONNECTOR,
        expected_version: 1,
        config: BTreeMap::new(),
        connector: settings(SHORTER_KEEP_ALIVE_MS),
        template: None,
        resume: false,
    };
    // The leader may die before it responds.
    let update = Command::UpdateConnector(Box::new(update));
    drop(node.propose(update).await);
}

/// The number of users who are not due within the shorter keep-alive.
pub fn count_unchanged(state: &State) -> usize {
    let latest = state.meta.clock + Duration::from_millis(SHORTER_KEEP_ALIVE_MS);
    let connections = state.connection_credentials();
    connections
        .filter(|connection| connection.due().is_none_or(|(at, _)| at > latest))
        .count()
}

/// The number of users who have never had a token.
pub fn count_unminted(state: &State) -> usize {
    let refreshes = state.connection_credentials().flat_map(|c| &c.refresh);
    refreshes.filter(|r| r.last_mint_at.is_none()).count()
}
