//! The clients: they register credentials, and then write and read at random replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use evermint_core::command::{
    Command, CreateProvider, CreateSandbox, DeleteProvider, ExpireSandboxes, MintOnDemand,
    NewRefresh,
};
use evermint_core::credential::RefreshConfig;
use evermint_core::id::{
    CredentialId, CredentialKey, Name, Position, ProviderId, ProviderType, SandboxId, Workspace,
};
use evermint_core::port::{Proposer as _, StateView as _};
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_replica::Node;
use evermint_seal::{Context, Kek, Keyring};

use crate::host::{self, now};
use crate::issuer::{ISSUERS, TOKEN_LIFETIME_MS};

/// The credentials, by their provider ids: the replay policy of a refresh token, or `None` for a
/// client secret.
pub const CREDENTIALS: [Option<ReplayPolicy>; 7] = [
    Some(ReplayPolicy::Strict),
    Some(ReplayPolicy::Strict),
    Some(ReplayPolicy::Strict),
    Some(ReplayPolicy::Grace(GRACE_MS)),
    Some(ReplayPolicy::Safe),
    None,
    None,
];

/// The grant whose issuer has a grace period, and the length of that period.
pub const GRANT_WITH_GRACE: ProviderId = ProviderId(3);
pub const GRACE_MS: u64 = 12_000;

/// A sandbox whose lifetime is longer than any run, but shorter than the errors of wrong clocks.
pub const SANDBOX: SandboxId = SandboxId(1);
const SANDBOX_TTL_MS: u64 = 30 * 60_000;

/// What the clients have been told.
#[derive(Default)]
pub struct Observations {
    /// Each write creates a provider whose id is the time of the request.
    pub acknowledged: BTreeSet<ProviderId>,
    pub newest: Position,
    pub stale_reads: Vec<String>,
}

pub type Observed = Arc<Mutex<Observations>>;

/// The keys differ, so that one sandbox can have several of the providers.
pub fn key(provider: ProviderId) -> CredentialKey {
    CredentialKey::new(format!("TOKEN_{}", provider.0)).unwrap()
}

pub fn strategy(provider: ProviderId) -> Strategy {
    match CREDENTIALS[provider.0 as usize] {
        Some(_) => Strategy::OAuth2RefreshToken,
        None => Strategy::OAuth2ClientCredentials,
    }
}

/// Registers the credentials, and then the sandbox. The second issuer has only one credential.
pub async fn set_up(node: Node, kek: Kek) {
    let keyring = Keyring::new(kek);
    keyring.follow(&node.state()).unwrap();

    for (n, replay) in CREDENTIALS.into_iter().enumerate() {
        let issuer = ISSUERS[usize::from(n == 0)];
        register(&node, &keyring, ProviderId(n as u128), issuer, replay).await;
    }

    let sandbox = Command::CreateSandbox(CreateSandbox {
        ttl_ms: Some(SANDBOX_TTL_MS),
        ..CreateSandbox::new(SANDBOX, Name::new("task").unwrap())
    });
    node.propose(sandbox).await.unwrap().outcome.unwrap();
}

/// Registers a provider with a refresh token that has this replay policy, or with a client secret.
pub async fn register(
    node: &Node,
    keyring: &Keyring,
    provider_id: ProviderId,
    issuer: &str,
    replay: Option<ReplayPolicy>,
) {
    let id = CredentialId {
        provider: provider_id,
        key: key(provider_id),
    };
    let (strategy, secret) = match replay {
        Some(_) => (Strategy::OAuth2RefreshToken, REFRESH_TOKEN),
        None => (Strategy::OAuth2ClientCredentials, "client_secret"),
    };
    let mut config = RefreshConfig::new(strategy, issuer);
    config.replay = replay.unwrap_or_default();
    config.timing.refresh_before_ms = Some(TOKEN_LIFETIME_MS / 2);
    let sealed = keyring
        .seal(&Context::material(&id, secret), &Secret::new("0"))
        .unwrap();

    let mut create = provider(provider_id);
    create.refreshes.insert(
        id.key,
        NewRefresh {
            config,
            material: BTreeMap::from([(secret.to_owned(), sealed)]),
        },
    );
    node.propose(Command::CreateProvider(create))
        .await
        .unwrap()
        .outcome
        .unwrap();
}

/// Does what a gateway does when every credential is read: it brings retries forward.
pub async fn demand_tokens(node: Node) {
    for credential in node.state().credentials_of_named_providers() {
        if credential.is_wanted_at(&node.state(), node.now()) {
            let demand = MintOnDemand {
                credential: credential.id.clone(),
                generation: credential.generation,
            };
            drop(node.propose(Command::MintOnDemand(demand)).await);
        }
    }
}

/// Asks for the deletion of the sandbox as soon as it appears to have expired on this replica.
pub async fn expire_sandbox(node: Node) {
    let state = node.state();
    if state.sandboxes.values().any(|s| s.is_expired(node.now())) {
        let expire = Command::ExpireSandboxes(ExpireSandboxes {});
        drop(node.propose(expire).await);
    }
}

pub async fn write(node: Node, observed: Observed) {
    let id = ProviderId(now().into());
    if let Ok(answer) = node.propose(Command::CreateProvider(provider(id))).await
        && answer.outcome.is_ok()
        && response_arrives()
    {
        let mut observed = observed.lock().unwrap();
        observed.acknowledged.insert(id);
        observed.newest = observed.newest.max(answer.position);
    }
}

/// A linearizable read has to see each write that was acknowledged before it began.
pub async fn read(node: Node, observed: Observed) {
    let expected = observed.lock().unwrap().newest;
    if let Ok(position) = node.read_index().await
        && position < expected
        && response_arrives()
    {
        let problem = format!("a read returned position {position} after a write at {expected}");
        observed.lock().unwrap().stale_reads.push(problem);
    }
}

/// Creates and deletes a provider, which makes the replicas purge their logs and rewrite their
/// stores.
pub async fn create_and_delete(node: Node) {
    let id = ProviderId(u128::from(now()) + 1);
    drop(node.propose(Command::CreateProvider(provider(id))).await);
    drop(
        node.propose(Command::DeleteProvider(DeleteProvider { id }))
            .await,
    );
}

fn response_arrives() -> bool {
    !host::running().unwrap().has_crashed()
}

pub fn provider(id: ProviderId) -> CreateProvider {
    CreateProvider {
        id,
        workspace: Workspace::default_workspace(),
        name: Name::new(format!("p{}", id.0)).unwrap(),
        kind: ProviderType::new("generic").unwrap(),
        config: BTreeMap::new(),
        credentials: BTreeMap::new(),
        refreshes: BTreeMap::new(),
    }
}
