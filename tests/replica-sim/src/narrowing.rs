//! Narrowed tokens: the workload that asks for them, and the checks of what the cluster stores.

use evermint_core::attachment::{Attachment, NarrowBy, Narrowed, Narrowing, SCOPE};
use evermint_core::command::{Command, SetAttachment};
use evermint_core::credential::Credential;
use evermint_core::derived;
use evermint_core::id::ProviderId;
use evermint_core::port::Proposer as _;
use evermint_core::state::State;
use evermint_replica::Node;
use evermint_seal::{Context, Keyring};

use crate::checks::violated;
use crate::workload::{self, SANDBOX};
use crate::world::World;

/// The issuer returns a token with this scope twice, and claims a whole lifetime both times.
pub const CACHED_SCOPE: &str = "cached";
const STEADY_SCOPE: &str = "steady";

/// The narrowings that last for the whole run. The first two borrow the tickets of a single-use and
/// of a reusable refresh token, and the others have their own.
const PERMANENT: [(ProviderId, NarrowBy, &str); 4] = [
    (ProviderId(1), NarrowBy::Grant, STEADY_SCOPE),
    (ProviderId(4), NarrowBy::Grant, CACHED_SCOPE),
    (ProviderId(5), NarrowBy::Grant, CACHED_SCOPE),
    (ProviderId(6), NarrowBy::TokenExchange, STEADY_SCOPE),
];

/// The single-use grant whose narrowing keeps changing, also during its mints.
const GRANT_OF_TASKS: ProviderId = ProviderId(2);

pub async fn set_up(node: Node) {
    for (provider, by, scope) in PERMANENT {
        node.propose(narrow(provider, by, scope))
            .await
            .unwrap()
            .outcome
            .unwrap();
    }
}

pub async fn start_task(node: Node) {
    let scope = format!("task-{}", rand::random_range(0..3));
    drop(
        node.propose(narrow(GRANT_OF_TASKS, NarrowBy::Grant, &scope))
            .await,
    );
}

/// Whether a credential always has half a lifetime in which to replace its token. A task's token is
/// needed immediately, a repeated one has less time left, and a user's is minted on demand.
pub fn is_refreshed_ahead(credential: &Credential) -> bool {
    let is_of_connector = credential.is_template() || credential.is_connection();
    !is_of_connector
        && !credential.is_unused()
        && scope(credential).is_none_or(|scope| scope == STEADY_SCOPE)
}

/// The credential and its parent, whose trouble also keeps a narrowed token from being minted.
pub fn with_parent<'a>(
    state: &'a State,
    credential: &'a Credential,
) -> impl Iterator<Item = &'a Credential> {
    let parent = derived::parent(state, &credential.id).map(AsRef::as_ref);
    [credential].into_iter().chain(parent)
}

impl World {
    /// G17: a credential holds only tokens that were issued for its own grant and scope. G7: a
    /// repeated token keeps its expiry.
    pub fn check_new_tokens(&self, before: &State, state: &State) {
        for (id, credential) in &state.credentials {
            let earlier = before.credentials.get(id);
            let old = earlier.and_then(|earlier| earlier.value.as_ref());
            let Some(new) = credential.value.as_ref().filter(|new| old != Some(new)) else {
                continue;
            };

            let keyring = Keyring::new(self.deployment.kek.clone());
            keyring.follow(state).unwrap();
            let open = |sealed| {
                let token = keyring.open(&Context::value(id, &id.key), sealed).unwrap();
                token.expose_str().unwrap().to_owned()
            };
            let token = open(new.outputs.get(&id.key).unwrap());

            let issuers = self.deployment.issuers.lock();
            let mut requests = issuers.requests.iter();
            let (_, request) = requests
                .find(|(ticket, _)| ticket.to_string() == token)
                .unwrap();
            if request.grant != id.provider || request.scope.as_deref() != scope(credential) {
                violated(
                    "G17",
                    format!(
                        "{id} has a token of grant {} for {:?}",
                        request.grant.0, request.scope
                    ),
                );
            }

            if let Some(old) = old
                && old.generation.0 + 1 == new.generation.0
                && open(old.outputs.get(&id.key).unwrap()) == token
                && new.expires_at > old.expires_at.max(Some(new.issued_at))
            {
                violated(
                    "G7",
                    format!("the repeated token of {id} has a later expiry"),
                );
            }
        }
    }
}

fn scope(credential: &Credential) -> Option<&str> {
    Some(&credential.narrowing()?.values[SCOPE])
}

fn narrow(provider: ProviderId, by: NarrowBy, scope: &str) -> Command {
    let narrowed = Narrowed {
        key: workload::key(provider),
        narrowing: Narrowing {
            strategy: workload::strategy(provider),
            by,
            values: [(SCOPE.to_owned(), scope.to_owned())].into(),
        },
    };
    Command::SetAttachment(Box::new(SetAttachment {
        sandbox: SANDBOX,
        provider,
        attachment: Attachment {
            narrowed: Some(narrowed),
            ..Attachment::default()
        },
        expected_version: None,
    }))
}
