//! Makes a replica with an empty data directory a member: it joins a cluster, or starts one.
//!
//! It asks its peers until one of them is in a cluster, and joins there. It starts a cluster only
//! if every peer has answered, none is in a cluster, and as many replicas as expected have found
//! each other. So the settings need not be changed later: a replica whose disk was replaced finds
//! the others, and joins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{Bootstrap, Command, Done, Refusal, RegisterReplica};
use evermint_core::id::{InstallationId, ReplicaId};
use evermint_core::state::State;
use evermint_core::version::FEATURE_LEVEL;
use evermint_proto::replica::v1 as wire;
use futures::future::join_all;
use tonic::Code;

use crate::config::Config;
use crate::error::Error;
use crate::local::Local;
use crate::membership::{join_failure, own_address, upgrade};
use crate::network::peer_status::names;
use crate::network::peers::{PeerClients, PeerError};
use crate::network::security::{Security, sign_join};
use crate::raft::{Peer, propose};
use crate::storage::identity::{ClusterId, DiskIdentity, FIRST_REPLICA, Member};

/// How often a running replica checks that the cluster has its current addresses.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Delay between two rounds over all peers.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// Interval between checks for a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until this replica has joined a cluster, or may start one.
///
/// # Errors
/// [`Error::WrongKek`] if this replica cannot decrypt the cluster's data keys; [`Error::Config`] if
/// the cluster refuses it.
pub(crate) async fn join_or_bootstrap(joiner: Joiner<'_>) -> Result<Member, Error> {
    let (config, peers) = (joiner.config, joiner.peers);
    let (identity, peer_address) = (joiner.identity, joiner.peer_address);
    let others: BTreeSet<&String> = config.peers.iter().filter(|p| *p != peer_address).collect();
    let mut last_logged = String::new();
    loop {
        let hellos = join_all(others.iter().map(|peer| peers.hello(peer))).await;

        // Try to join through each peer that is in a cluster. A peer without one reports the
        // replica id 0.
        let mut waits = Vec::new();
        for (peer, answer) in others.iter().zip(&hellos) {
            match answer {
                Ok(answer) if answer.replica != 0 => {
                    let me = identity.installation;
                    own_address::check_new(peers, Some(&answer.cluster), me, peer_address).await?;
                    match joiner.join(peer, &answer.challenge).await {
                        Ok(member) => return Ok(member),
                        Err(JoinError::Permanent(error)) => return Err(error),
                        Err(JoinError::Transient(error)) => {
                            waits.push(format!("cannot join through {peer} yet: {error}"));
                        }
                    }
                }
                Ok(_) => {}
                Err(error) => waits.push(join_failure::describe(peers, peer, error).await),
            }
        }

        let hellos: Result<Vec<_>, _> = hellos.into_iter().collect();
        if let Some(expect) = joiner.expect()
            && let Ok(hellos) = hellos
            && !config.vetoes_bootstrap()
            && !hellos.iter().any(|hello| hello.vetoes_bootstrap)
            && should_bootstrap(expect, (identity.installation, peer_address), &hellos)
        {
            return Ok(identity.first_replica());
        }

        // The only peer that runs may be the one whose address this replica has copied.
        if config.peers.iter().any(|peer| peer == peer_address) {
            own_address::check_new(peers, None, identity.installation, peer_address).await?;
        }

        // Log the reasons to wait only when they change.
        if waits.is_empty() {
            waits.push("waiting for other replicas, or for one that starts a cluster".to_owned());
        }
        let waits = waits.join("; ");
        if waits != last_logged {
            tracing::info!("in no cluster yet: {waits}");
            last_logged = waits;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Whether the replica `me` starts the cluster: no other replica is in a cluster, enough of them
/// have found each other, and it has the smallest address of those that may start one.
fn should_bootstrap(
    expect: usize,
    (me, peer_address): (InstallationId, &str),
    others: &[wire::HelloResponse],
) -> bool {
    // A replica may be listed twice, and this one with another address.
    let me = me.0.to_be_bytes();
    let others: BTreeMap<&[u8], _> = others
        .iter()
        .filter(|other| other.installation[..] != me)
        .map(|other| (&other.installation[..], other))
        .collect();

    let goes_first = |other: &&wire::HelloResponse| {
        other.replica != 0 || other.would_bootstrap && other.peer_address.as_str() < peer_address
    };
    others.len() + 1 >= expect && !others.into_values().any(|other| goes_first(&other))
}

/// Why a join failed.
enum JoinError {
    /// A retry may succeed.
    Transient(String),
    /// An operator has to correct something first.
    Permanent(Error),
}

impl From<PeerError> for JoinError {
    fn from(error: PeerError) -> Self {
        Self::Transient(error.to_string())
    }
}

impl From<String> for JoinError {
    fn from(problem: String) -> Self {
        Self::Transient(problem)
    }
}

/// A replica that wants to join a cluster.
pub(crate) struct Joiner<'a> {
    pub(crate) config: &'a Config,
    pub(crate) peers: &'a PeerClients,
    pub(crate) identity: &'a DiskIdentity,
    pub(crate) peer_address: &'a str,
}

impl Joiner<'_> {
    /// Number of replicas that start a cluster together. A replica with a join token never starts
    /// one.
    fn expect(&self) -> Option<usize> {
        let built_in = self.peers.security().built_in();
        let has_join_token = built_in.is_some_and(|b| b.join_token.is_some());
        self.config.expect().filter(|_| !has_join_token)
    }

    async fn join(&self, peer: &str, challenge: &[u8]) -> Result<Member, JoinError> {
        let permanent = |problem| JoinError::Permanent(Error::Config(problem));
        let mut request = wire::JoinRequest {
            installation: self.identity.installation.0.to_be_bytes().to_vec().into(),
            peer_address: self.peer_address.to_owned(),
            api_address: self.config.api_address.clone(),
            keks: self.config.keyring.kek_names(),
            feature_level: FEATURE_LEVEL,
            ..wire::JoinRequest::default()
        };

        if let Security::BuiltIn(built_in) = self.peers.security() {
            let join_token = built_in.join_token.as_ref().ok_or_else(|| {
                let needed = Refusal::JoinTokenNeeded;
                permanent(format!("{peer} is in a cluster: {needed}"))
            })?;
            request.token = join_token.token.expose().to_vec().into();
            let asked = built_in
                .certificate_request()
                .map_err(JoinError::Permanent)?;
            request.certificate_request = asked.into();
        }

        sign_join(&self.config.keyring, challenge, &mut request);
        let mut client = self.peers.joining_client(peer)?;
        let joining = tokio::time::timeout(self.config.timing.propose, client.join(request));
        let answer = joining.await.map_err(|_| PeerError::Timeout)?;
        let answer = answer.map_err(|status| match status.code() {
            Code::PermissionDenied | Code::Unauthenticated => {
                permanent(format!("{peer}: {}", status.message()))
            }
            _ => JoinError::Transient(status.message().to_owned()),
        })?;

        let answer = answer.into_inner();
        if !answer.keks_lacking.is_empty() {
            return Err(JoinError::Permanent(Error::WrongKek {
                lacking: names(answer.keks_lacking),
                given: self.config.keyring.kek_names(),
            }));
        }
        if let Security::BuiltIn(built_in) = self.peers.security() {
            built_in.store_join_response(&answer)?;
        }

        let cluster = <[u8; 16]>::try_from(&answer.cluster[..]);
        let cluster = cluster.map_err(|_| "an answer without a cluster".to_owned())?;
        Ok(Member {
            cluster: ClusterId(u128::from_be_bytes(cluster)),
            replica: ReplicaId(answer.replica),
        })
    }
}

/// Starts the cluster, or completes an interrupted start: an earlier session may have ended after
/// any step.
pub(crate) async fn bootstrap_if_first(
    local: &Local,
    config: &Config,
    identity: &DiskIdentity,
    peer_address: &str,
) -> Result<(), Error> {
    if local.me != identity.first_replica() || is_bootstrapped(local) {
        return Ok(());
    }

    let stopped = |e: &dyn std::fmt::Display| Error::Stopped(e.to_string());
    let bootstrap = config.bootstrap.as_ref();
    let initialized = local.raft.is_initialized().await.map_err(|e| stopped(&e))?;

    // A copy from before the first start must not begin the cluster again. It catches up with the
    // peers instead.
    if !local.trust.may_vote(local.trust.log.last().map(Into::into)) {
        return Ok(());
    }

    if !initialized {
        bootstrap.ok_or_else(interrupted_bootstrap)?;
        let me = Peer::new(peer_address);
        let members = BTreeMap::from([(FIRST_REPLICA.0, me)]);
        let begun = local.raft.initialize(members).await;
        begun.map_err(|e| stopped(&e))?;
    }

    while !is_bootstrapped(local) {
        if !local.leads() {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }

        let bootstrap = bootstrap.ok_or_else(interrupted_bootstrap)?;
        let command = Command::Bootstrap(Bootstrap {
            settings: bootstrap.settings.clone(),
            data_key: bootstrap.data_key,
            wrapped: bootstrap.wrapped.clone(),
            installation: identity.installation,
            peer_address: peer_address.to_owned(),
            api_address: config.api_address.clone(),
        });
        match propose::propose(local, command).await?.outcome {
            Ok(Done::Replica(FIRST_REPLICA)) => {
                tracing::info!("started a new cluster");
                upgrade::begin(local, FEATURE_LEVEL).await;
            }
            Err(Refusal::AlreadyBootstrapped) => {}
            Ok(other) => return Err(Error::Stopped(format!("bootstrap answered {other:?}"))),
            Err(refusal) => return Err(refusal.into()),
        }
    }
    Ok(())
}

fn is_bootstrapped(local: &Local) -> bool {
    local.views.state().meta.settings.is_some()
}

fn interrupted_bootstrap() -> Error {
    let problem = "the start of this cluster was interrupted: start this replica with its former \
                   settings once more";
    Error::Config(problem.to_owned())
}

/// Keeps the addresses that the cluster stores for this replica up to date, until the replica
/// stops.
pub(crate) async fn announce(
    local: Arc<Local>,
    identity: DiskIdentity,
    peer_address: String,
    api_address: String,
) {
    let me = local.me.replica;
    let register = Command::RegisterReplica(RegisterReplica {
        installation: identity.installation,
        peer_address: peer_address.clone(),
        api_address: api_address.clone(),
    });
    let is_outdated = |state: &State| {
        state.replicas.get(&me).is_some_and(|registered| {
            registered.peer_address != peer_address || registered.api_address != api_address
        })
    };

    let mut applied = local.views.watch();
    let is_member = applied.wait_for(|a| a.state.replicas.contains_key(&me));
    if is_member.await.is_err() {
        return;
    }
    if is_outdated(&local.views.state()) {
        register_addresses(&local, &register).await;
    }

    // A clone of this replica's data directory can register other addresses later. The two
    // processes must not keep overwriting each other, so only the one that the leader gives shards
    // to registers again.
    loop {
        tokio::time::sleep(ADDRESS_CHECK_INTERVAL).await;
        let state = local.views.state();
        let owns_shards = || state.shards.values().any(|s| s.session == local.session);
        if is_outdated(&state) && owns_shards() {
            register_addresses(&local, &register).await;
        }
    }
}

async fn register_addresses(local: &Local, register: &Command) {
    loop {
        match propose::propose(local, register.clone()).await {
            Ok(answer) => {
                tracing::info!(outcome = ?answer.outcome, "announced the new address");
                return;
            }
            Err(error) => tracing::info!(%error, "cannot announce the new address yet"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_of_the_expected_replicas_starts_the_cluster() {
        let other = |peer_address: &str, replica, would_bootstrap| wire::HelloResponse {
            peer_address: peer_address.to_owned(),
            installation: peer_address.as_bytes().to_vec().into(),
            replica,
            would_bootstrap,
            ..wire::HelloResponse::default()
        };
        let itself = wire::HelloResponse {
            installation: 7_u128.to_be_bytes().to_vec().into(),
            ..other("a", 0, true)
        };
        for (what, expect, others, may) in [
            ("a cluster of one", 1, vec![], true),
            ("it waits for others", 2, vec![], false),
            ("itself by another name", 2, vec![itself], false),
            (
                "one that is listed twice",
                3,
                vec![other("c", 0, true), other("c", 0, true)],
                false,
            ),
            ("others may not", 2, vec![other("a", 0, false)], true),
            ("a greater address", 2, vec![other("c", 0, true)], true),
            (
                "a smaller address",
                3,
                vec![other("c", 0, true), other("a", 0, true)],
                false,
            ),
            ("a cluster", 2, vec![other("c", 1, false)], false),
        ] {
            let me = (InstallationId(7), "b");
            assert_eq!(should_bootstrap(expect, me, &others), may, "{what}");
        }
    }
}
