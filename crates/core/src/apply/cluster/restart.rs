//! Creates a new cluster from a saved state: from a backup, or from one remaining data directory.
//!
//! The old cluster may have continued after the state was saved, and other clusters may have been
//! restored since. Running clients refuse a state that is behind what they have seen, so the new
//! cluster skips all log positions that those may have used. And a credential with a single-use
//! refresh token is stopped until an operator allows it to continue, because that token may be
//! spent.

use std::sync::Arc;

use imbl::OrdMap;

use crate::apply::Tx;
use crate::apply::mint::settle;
use crate::command::RaiseFeatureLevel;
use crate::connector::Usage;
use crate::credential::{Credential, Doubt, Phase, ResponseStatus, TicketEnd};
use crate::id::{CredentialId, InstallationId, Position, ReplicaId};
use crate::identity::Identity;
use crate::provider::Sandbox;
use crate::schedule::Obstacle;
use crate::state::{Replica, State};
use crate::time::{CalendarMs, Stamp};
use crate::version::Feature;

/// The lowest position of a restarted cluster. A cluster that started empty never reaches it.
const RESTARTED_FROM: u64 = 1 << 40;

/// The log positions that are reserved for each millisecond. No cluster applies 64,000 commands per
/// second on average.
const POSITIONS_PER_MS: u64 = 64;

/// The highest position that a date can give, about the year 2100. It leaves room for the new
/// cluster's commands within the 48 bits that a [`RequestId`](crate::id::RequestId) has for a
/// position.
const BY_DATE_MAX: u64 = 15 << 44;

/// The positions that are skipped if the date is unusable: those of about 18 hours.
const SKIPPED_WITHOUT_DATE: u64 = 1 << 32;

/// The only replica of the new cluster.
#[derive(Clone, Debug)]
pub struct Restart {
    /// Its new data directory.
    pub installation: InstallationId,
    /// The address for other replicas.
    pub peer_address: String,
    /// The URL for clients.
    pub api_address: String,
    /// The replica whose data directory is used; `None` with a backup. The *journal* in that
    /// directory may hold responses of issuers that were not committed yet.
    pub survivor: Option<ReplicaId>,
}

/// What [`restart`] has done, for the report to the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restarted {
    /// The id of the replica.
    pub replica: ReplicaId,
    /// The position of the saved state.
    pub saved: Position,
    /// The credentials that are not refreshed before an operator allows it.
    pub stopped: Vec<CredentialId>,
    /// The URL of the cluster's OpenID issuer, whose signing keys the new cluster has too.
    pub issuer: Option<String>,
    /// The number of credentials that mint with the cluster's identity.
    pub keyless: usize,
    /// The number of people, clients, sandboxes and webhooks that wait for an admin to resume them.
    pub suspended: usize,
    /// The number of people among them.
    pub suspended_people: usize,
}

/// Whether a cluster continues the saved state of another one.
pub fn is_restarted(state: &State) -> bool {
    is_after_restart(state.meta.position)
}

/// Whether a position is one of a restarted cluster.
pub fn is_after_restart(position: Position) -> bool {
    position.0 >= RESTARTED_FROM
}

/// Converts `state` to that of a new cluster with one replica.
pub fn restart(state: &mut State, restart: &Restart, now: CalendarMs) -> Restarted {
    let stamp = Stamp {
        position: first_position(state.meta.position, now),
        at: state.meta.clock.max(state.time_at(now)),
    };
    let (saved, saved_at) = (state.meta.position, state.meta.clock);
    state.meta.position = stamp.position;
    state.meta.clock = stamp.at;

    let mut tx = Tx::new(state, stamp, None);

    // No monotonic clock has measured the time since the state was saved, so it counts as a jump,
    // which deletes nothing yet.
    tx.note_clock_jump(saved_at);
    let replica = tx.replace_replicas(restart);

    // Join tokens and logins work only once, and the old cluster may have used them after the state
    // was saved.
    tx.state.join_tokens = OrdMap::new();
    tx.state.logins = OrdMap::new();

    // The order to resume connections was about an earlier restore. The old cluster may have spent
    // their refresh tokens since.
    for reschedule in tx.state.meta.reschedules.values_mut() {
        reschedule.resumes = false;
    }

    let credentials: Vec<_> = tx.state.credentials.values().cloned().collect();
    let stopped = credentials
        .iter()
        .filter_map(|credential| tx.restart_credential(credential, restart.survivor))
        .collect();

    // Clients may have seen newer bundles than the saved ones, and would refuse these as outdated.
    for sandbox in tx.state.sandboxes.clone().values() {
        tx.put_sandbox(Sandbox {
            touched: stamp.position,
            ..Sandbox::clone(sandbox)
        });
    }

    tx.audit_restart(replica, now);
    Restarted {
        replica,
        saved,
        stopped,
        issuer: state.issuer.as_ref().map(|issuer| issuer.url.clone()),
        keyless: state.using(Identity::Cluster).count(),
        suspended: 0,
        suspended_people: 0,
    }
}

/// Suspends every person, client, sandbox and webhook after a [`restart`], because the old cluster
/// may have ended their access after the state was saved.
///
/// The only replica is of this version, so the cluster can have the level that stores suspensions.
pub fn suspend_access(state: &mut State, restarted: &mut Restarted) {
    let stamp = Stamp {
        position: state.meta.position,
        at: state.meta.clock,
    };
    let mut tx = Tx::new(state, stamp, None);
    let level = Feature::Custody.level();
    let _ = tx.raise_feature_level(&RaiseFeatureLevel { level });

    restarted.suspended = tx.suspend_all();
    restarted.suspended_people = state.people.len();
    let skipped = Position(restarted.saved.0 + 1)..stamp.position;
    state.meta.skipped.push(skipped);
}

/// The position at which a cluster continues a state that was saved at position `saved`.
///
/// A saved state knows nothing of later restores. Only the date orders them, whichever backups they
/// use, so the position is calculated from that.
fn first_position(saved: Position, now: CalendarMs) -> Position {
    let by_date = now
        .0
        .saturating_mul(POSITIONS_PER_MS)
        .saturating_add(RESTARTED_FROM)
        .min(BY_DATE_MAX);

    if by_date > saved.0 {
        Position(by_date)
    } else {
        // The clock is behind, or was ahead at an earlier restore.
        Position(saved.0 + SKIPPED_WITHOUT_DATE)
    }
}

impl Tx<'_> {
    /// Replaces all replicas with the single one of the new cluster, and returns its id.
    fn replace_replicas(&mut self, restart: &Restart) -> ReplicaId {
        let meta = &mut self.state.meta;
        let id = restart.survivor.unwrap_or(ReplicaId(meta.next_replica));
        meta.next_replica = meta.next_replica.max(id.0 + 1);
        meta.voters.clear();
        meta.draining.clear();

        let replica = Replica {
            id,
            installation: restart.installation,
            peer_address: restart.peer_address.clone(),
            api_address: restart.api_address.clone(),
            joined_at: self.date(),
        };
        self.state.replicas = OrdMap::from_iter([(id, Arc::new(replica))]);
        id
    }

    /// Closes the credential's open ticket, rejects a new grant that was still being tested (its
    /// *trial*), and stops the credential if its refresh token may be spent. Returns its id if it
    /// was stopped.
    fn restart_credential(
        &mut self,
        credential: &Credential,
        survivor: Option<ReplicaId>,
    ) -> Option<CredentialId> {
        let mut credential = credential.clone();
        let at = self.stamp.at;

        // The ticket of a trial is dropped with the trial. An earlier request of the working grant
        // may still be unresolved.
        let open = if credential.is_on_trial() {
            credential.doubt().map(|doubt| doubt.ticket.clone())
        } else {
            credential.open_ticket().cloned()
        };

        if let Some(refresh) = &mut credential.refresh {
            // The old cluster may have used the token of a trial, too.
            let cause = "the cluster was restored before it had minted".to_owned();
            self.reject_trial(refresh, cause);
        }

        credential.phase = Phase::Idle;
        if let Some(ticket) = open {
            if Some(ticket.owner) == survivor {
                // The surviving replica's journal has the outcome.
                credential.phase = Phase::InDoubt(Box::new(Doubt {
                    ticket,
                    since: at,
                    until: at,
                    response: ResponseStatus::Unknown,
                    is_wanted: false,
                    is_forced: false,
                }));
            } else {
                settle(&mut credential, ticket.id, TicketEnd::Superseded);
            }
        }

        // Sending a spent single-use refresh token can make the issuer revoke the whole grant.
        // Derived credentials and the templates of connectors have no refresh token of their own.
        let may_be_spent = credential.refresh.as_mut().filter(|refresh| {
            refresh.has_single_use_token()
                && refresh.config.narrowing.is_none()
                && refresh.usage.as_deref() != Some(&Usage::Template)
                && !refresh.health().is_final
        });
        let stopped = may_be_spent.map(|refresh| {
            refresh.set_schedule(self.scheduler(refresh).after_obstacle(Obstacle::Restored));
            credential.id.clone()
        });

        self.put_credential(credential);
        stopped
    }
}
