//! Acts on what the other replicas know about this one. It detects a disk that was restored from an
//! older snapshot and a copy of a running replica, and it fetches lost data from the leader.
//!
//! Raft assumes that disks keep what they have acknowledged. To notice when they did not, a replica
//! *surveys* its peers before it starts, and regularly afterwards: it asks each one what it has
//! committed. A *stranger* is a member of the cluster that this disk does not know. A disk that
//! lists this replica as the *only voter* needs the most care, because the replica could elect
//! itself.
//!
//! Repair only adds data. A replica that is merely behind catches up. One whose history conflicts
//! with the majority's has a [fork], and stops.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::id::ReplicaId;
use evermint_core::state::State;
use tokio::time::{Instant, sleep, timeout};

use crate::error::{Error, replica_list};
use crate::local::Local;
use crate::membership::succession::{RECENT_CONTACT, Succession};
use crate::membership::survey::{Findings, Survey};
use crate::membership::{callers, fork, members};
use crate::raft::instance::membership;
use crate::raft::{Vote, propose};
use crate::storage::trust::DiskTrust;

/// Interval between the checks that need no messages.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Interval between surveys while this replica may have the wrong history, and at all other times.
const URGENT_SURVEY_INTERVAL: Duration = Duration::from_secs(1);
const SURVEY_INTERVAL: Duration = Duration::from_secs(10);

/// How long the only voter waits after a restart for peers that do not respond, before it leads
/// without them.
const PEER_WAIT: Duration = Duration::from_secs(3);

/// Compares the disk with the peers before this process responds as the replica, votes or leads.
///
/// # Errors
/// [`Error::Cloned`] if another process runs as this replica, [`Error::Forked`] if its history has
/// lost, and [`Error::Superseded`] if another cluster has taken the place of its own.
pub(crate) async fn before_start(
    survey: &Survey<'_>,
    succession: &Succession,
    state: &State,
    voters: &BTreeSet<ReplicaId>,
    configured: &[String],
) -> Result<(), Error> {
    let me = survey.me.replica;

    // A slow resolver must not make a peer with newer data look as if it were down.
    survey
        .look_up(state, configured, evermint_net::dns::TIMEOUT)
        .await;
    let findings = survey.run(state, configured).await;
    succession.check(&findings.standings)?;

    // Call this replica's own known addresses. If another process responds as this replica, one of
    // the two is a copy.
    let known_as = findings
        .histories
        .values()
        .map(|peer| peer.our_address.clone());
    let addresses: BTreeSet<String> = known_as.chain(survey.peer_status.address(me)).collect();
    for address in addresses {
        if !address.is_empty() && survey.log_end(me, &address).await.is_some() {
            return Err(Error::Cloned(address));
        }
    }

    fork::check(state, voters, &findings)?;
    survey.trust.set_forked(fork::opponents(&findings));
    learn_committed(survey.trust, &findings);

    // With several voters, an election compares the logs again. The only voter would elect itself,
    // so it waits if the survey was inconclusive.
    let is_unsure = findings.is_incomplete || !findings.strangers.is_empty();
    survey
        .trust
        .set_awaits_peers(is_only_voter(me, voters) && is_unsure);
    Ok(())
}

/// Keeps comparing this replica with its peers, and stops it if it must not continue. `address` is
/// its own peer address.
pub(crate) async fn run(
    local: Arc<Local>,
    succession: Arc<Succession>,
    address: String,
    configured: Vec<String>,
) {
    let error = tokio::select! {
        error = watch_histories(&local, &succession, &configured) => error,
        error = watch_majority(&local, &succession) => error,
        error = watch_own_disk(&local, &address) => error,
    };
    local.stop(&error);
}

/// Whether `leader` has confirmed that it has the same history. Only such a leader can tell this
/// replica to stop.
pub(crate) async fn shares_history(local: &Local, leader: ReplicaId) -> bool {
    let Some(address) = local.address(leader) else {
        return false;
    };
    let peer = Survey::from_local(local)
        .history(&local.views.state(), leader, &address)
        .await;
    peer.is_some_and(|peer| !peer.conflicts)
}

/// Records when the cluster has a majority. Never returns.
async fn watch_majority(local: &Local, succession: &Succession) -> Error {
    loop {
        if local.staleness().is_some_and(|age| age <= RECENT_CONTACT) {
            succession.note_majority(Duration::ZERO);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Surveys the peers repeatedly. Returns only if this replica has to stop.
async fn watch_histories(local: &Local, succession: &Succession, configured: &[String]) -> Error {
    let started = Instant::now();
    let mut findings = Findings::default();
    loop {
        wait_for_next_survey(local, &findings).await;
        let state = local.views.state();
        let strangers = callers::strangers(local);
        let mut addresses = configured.to_vec();
        addresses.extend(strangers.iter().filter_map(|id| local.address(*id)));

        // Followers first connect to each other in an election, which must not wait for DNS.
        let survey = Survey::from_local(local);
        survey.look_up(&state, &[], Duration::ZERO).await;
        findings = survey.run(&state, &addresses).await;
        if let Err(error) = succession.check(&findings.standings) {
            return error;
        }

        let voters = members::voters(&membership(&local.raft));
        if let Err(error) = fork::check(&state, &voters, &findings) {
            return error;
        }
        if !strangers.is_empty() && local.leads() {
            return fork::led_without(&strangers, &state, &findings);
        }
        ignore_opponents(local, &findings);

        // This includes the strangers that have called during the survey.
        let unanswered = callers::strangers(local)
            .into_iter()
            .filter(|id| !findings.histories.contains_key(id));
        findings.strangers.extend(unanswered.collect::<Vec<_>>());

        // Once a replica has caught up with a leader, the rules of Raft are enough.
        if local.staleness().is_some() {
            local.trust.set_awaits_peers(false);
            continue;
        }
        learn_committed(&local.trust, &findings);
        if !is_only_voter(local.me.replica, &voters) {
            local.trust.set_awaits_peers(false);
        } else if let Err(error) = check_only_voter(local, &findings, started.elapsed()) {
            return error;
        }
    }
}

/// Waits for the survey interval, which is shorter while something looks wrong. A suspicious
/// message ends the wait early.
async fn wait_for_next_survey(local: &Local, last: &Findings) {
    let began = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        if timeout(Duration::ZERO, local.trust.suspicion.notified())
            .await
            .is_ok()
        {
            return;
        }

        // Replicas that start together cannot respond to each other's first survey, so repeat it
        // soon.
        if local.staleness().is_none() && local.awake_for() < PEER_WAIT {
            return;
        }

        let is_out_of_contact = local
            .staleness()
            .is_none_or(|staleness| staleness > URGENT_SURVEY_INTERVAL);
        // A silent peer may come back with newer data, or as part of a recovered cluster.
        let is_urgent = last.is_incomplete
            || is_out_of_contact
            || !fork::opponents(last).is_empty()
            || !callers::strangers(local).is_empty();
        let interval = if is_urgent {
            URGENT_SURVEY_INTERVAL
        } else {
            SURVEY_INTERVAL
        };
        if began.elapsed() >= interval {
            return;
        }
    }
}

/// Cuts this replica off from the peers that have another history.
fn ignore_opponents(local: &Local, findings: &Findings) {
    let opponents = fork::opponents(findings);
    for replica in &opponents {
        if !local.trust.is_forked(*replica) {
            tracing::error!(%replica, "ignoring a replica whose history conflicts with this one");
        }
    }

    local.trust.set_forked(opponents.clone());
    for replica in opponents {
        local.leases.retract(replica);
    }
}

/// Decides whether a replica whose disk lists it as the only voter may elect itself.
fn check_only_voter(
    local: &Local,
    findings: &Findings,
    running_for: Duration,
) -> Result<(), Error> {
    let is_early = running_for < PEER_WAIT;
    let awaits_peers = !findings.strangers.is_empty() || (findings.is_incomplete && is_early);
    local.trust.set_awaits_peers(awaits_peers);
    if is_early || local.trust.is_complete() || local.without_leader() <= local.patience() {
        return Ok(());
    }

    // A standby has newer data. No leader can send that data, unless the cluster has gained more
    // voters since.
    let knows_other_voters =
        |voters: &BTreeSet<ReplicaId>| voters.iter().any(|id| *id != local.me.replica);
    let has_grown = findings
        .histories
        .values()
        .any(|peer| knows_other_voters(&peer.voters));
    if !awaits_peers && !has_grown && !findings.histories.is_empty() && !local.trust.has_lost_data()
    {
        return Err(Error::SetBack);
    }

    let peers = replica_list(
        findings
            .histories
            .keys()
            .chain(&findings.strangers)
            .copied(),
    );
    tracing::warn!(
        peers,
        "this data directory is older than the cluster, so the replica does not lead; start the other replicas, \
         and if it does not catch up then, start it with an empty data directory"
    );
    Ok(())
}

fn is_only_voter(me: ReplicaId, voters: &BTreeSet<ReplicaId>) -> bool {
    voters.len() == 1 && voters.contains(&me)
}

/// Keeps this replica from leading with less than its peers have committed, and from voting for
/// such a candidate.
fn learn_committed(trust: &DiskTrust, findings: &Findings) {
    for peer in findings.histories.values().filter(|peer| !peer.conflicts) {
        trust.learn_committed(peer.committed);
    }
}

/// Restores lost data whenever that is needed. Returns only if a copy of this replica has taken its
/// place.
async fn watch_own_disk(local: &Local, address: &str) -> Error {
    let me = local.me.replica;
    let survey = Survey::from_local(local);
    loop {
        sleep(POLL_INTERVAL).await;
        if local.trust.has_lost_data() {
            restore(local, &survey).await;
        }

        // A copy may have started and registered its address while this process was paused or cut
        // off.
        let state = local.views.state();
        if let Some(registered) = state.replicas.get(&me).map(|replica| &replica.peer_address)
            && registered != address
            && let Some(end) = survey.log_end(me, registered).await
            && end.session != local.short_session()
        {
            return Error::Cloned(registered.clone());
        }
    }
}

/// One attempt to fetch the lost entries from the leader, after which this replica votes again.
/// `None` if it has to be repeated.
async fn restore(local: &Local, survey: &Survey<'_>) -> Option<()> {
    let warn = |error| tracing::warn!(%error, "cannot restore the lost data yet");
    local.trust.mark().await.map_err(warn).ok()?;

    // This replica refuses all appends until it follows again, so the quorum that confirms this
    // read consists of other replicas.
    if let Err(error) = propose::read_index(local).await {
        tracing::warn!(%error, "this replica has lost data, and waits for a majority without it; start the other replicas, or if they are lost, use `evermint cluster recover DATA_DIR --data-dir NEW_DIR`");
        return None;
    }

    let (term, leader) = local.leader_id()?;
    let end = survey.log_end(leader, &local.address(leader)?).await?;
    local.trust.follow(Vote::new_committed(term, leader.0));
    let applied = local.views.applied_index(end.next_index.saturating_sub(1));
    timeout(local.timing.propose, applied).await.ok()??;

    local.trust.restored().await.map_err(warn).ok()?;
    tracing::info!("restored the lost data from the leader; this replica votes again");
    Some(())
}
