//! Checks that the hosts of all replicas have the same cloud identity.
//!
//! A keyless provider can mint with the identity of the VM or pod on which the replica runs. Any
//! replica may own that credential, so all of them need the same identity. For each *use*, a
//! request for the host's identity that some provider makes, this replica asks its own host for the
//! *principal*, such as the name of a service account, and compares it with those of the other
//! replicas.
//!
//! `waiting_key` is a separate check, for the cluster's own identity.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use evermint_core::credential::RefreshConfig;
use evermint_core::id::ReplicaId;
use evermint_core::identity::Identity;
use evermint_core::port::StateView as _;
use evermint_core::state::State;
use evermint_minter::{HostRequest, HttpMinter};
use evermint_proto::v1::ClusterCheck;
use evermint_runtime::lock;
use evermint_seal::{Context, Keyring};

use super::comparison::{COMPARE_EVERY, Comparison, parse_answers};
use super::{Monitor, warning};

/// The message that asks another replica for its [`Principals`]. It shares a channel with the
/// gateway's protobuf messages, none of which begins with a zero byte.
pub(crate) const QUESTION: &[u8] = b"\0host-identities";

const ASK_HOST_EVERY: Duration = Duration::from_secs(60);

/// Maximum number of uses that are compared.
const USES_MAX: usize = 64;

/// For each use of the host's identity: the principal, or why the host gives no token.
type Principals = BTreeMap<String, Result<String, String>>;

/// Compares the hosts regularly, and stores the first difference for `check`. Never returns.
pub(crate) async fn compare(monitor: Arc<Monitor>) {
    let Monitor {
        node,
        minter,
        keyring,
        hosts,
        ..
    } = &*monitor;
    let (mut own, mut asked_at) = (Principals::new(), Instant::now());
    loop {
        tokio::time::sleep(COMPARE_EVERY).await;
        let uses = uses(&node.state(), minter, keyring);

        // The host's responses are cached, so that its metadata service is asked only once a
        // minute.
        if asked_at.elapsed() > ASK_HOST_EVERY {
            (own, asked_at) = (Principals::new(), Instant::now());
        }
        own.retain(|name, _| uses.contains_key(name));
        for (name, (config, request)) in uses.iter().take(USES_MAX) {
            if !own.contains_key(name) {
                let principal = minter.host_principal(config, request).await;
                own.insert(name.clone(), principal.map_err(|failure| failure.cause));
            }
        }
        hosts.answer_with(&own);

        let mut all = BTreeMap::from([(node.identity().0, own.clone())]);
        if !own.is_empty() {
            all.extend(parse_answers(node.share(QUESTION.to_vec()).await));
        }
        *lock(&hosts.finding) = own.keys().find_map(|name| difference(name, &all));
    }
}

pub(super) fn check(hosts: &Comparison) -> ClusterCheck {
    warning(
        "host-identity",
        lock(&hosts.finding).clone(),
        "give all replicas the same `issuers.host_identity`, and the same service account, role or managed identity",
    )
}

/// Finds a rotation of the cluster's key that was begun and not finished.
pub(super) fn waiting_key(state: &State) -> ClusterCheck {
    let waiting = state
        .issuer
        .iter()
        .flat_map(|issuer| &issuer.keys)
        .find(|key| key.signs_from.is_none());
    warning(
        "cluster-identity",
        waiting.map(|key| format!("key {} waits for its upload", key.id)),
        "upload the files of `evermint cluster identity export --out DIR`, then run `evermint \
         cluster identity activate`",
    )
}

/// The distinct uses of the host's identity by their description, each with the configuration of
/// one refresh that has it.
fn uses(
    state: &State,
    minter: &HttpMinter,
    keyring: &Keyring,
) -> BTreeMap<String, (Arc<RefreshConfig>, HostRequest)> {
    let uses = state
        .using(Identity::Host)
        .filter_map(|(credential, refresh)| {
            let secrets = refresh.material.iter().map(|(name, sealed)| {
                Some((
                    name.clone(),
                    keyring
                        .open(&Context::material(&credential.id, name), sealed)
                        .ok()?,
                ))
            });
            let request = minter.host_request(&refresh.config, &secrets.collect::<Option<_>>()?)?;
            Some((
                format!("{request} in workspace {}", credential.workspace),
                (Arc::clone(&refresh.config), request),
            ))
        });
    uses.collect()
}

/// Describes the use `name` if the replicas have different principals for it, or if one of them has
/// none.
fn difference(name: &str, all: &BTreeMap<ReplicaId, Principals>) -> Option<String> {
    let known = Vec::from_iter(
        all.iter()
            .filter_map(|(id, principals)| Some((id, principals.get(name)?))),
    );
    let different = BTreeSet::from_iter(known.iter().map(|(_, principal)| *principal));
    let told = known.iter().map(|(id, principal)| match principal {
        Ok(principal) => format!("replica {id} is {principal:?}"),
        Err(cause) => format!("replica {id} fails ({cause})"),
    });
    (different.len() > 1 || different.iter().any(|principal| principal.is_err()))
        .then(|| format!("{name}: {}", Vec::from_iter(told).join(", ")))
}
