//! Moves a credential to another replica when its owner cannot mint it.
//!
//! The cause of a failed mint can be local to one replica: its DNS, its firewall, its metadata
//! server, or an IP allowlist at the issuer. Evermint does not try to diagnose that. It lets each
//! other replica try the credential once, which is called a *round*.
//!
//! A credential moves by joining a shard of the next replica. So it has exactly one owner at any
//! time, and if that replica fails, the credential moves on with the shard. Its *home shard* is the
//! one that [`shard_of`] calculates.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::credential::Credential;
use crate::id::{ReplicaId, ShardId};
use crate::placement::shard_of;
use crate::state::State;
use crate::time::UnixMs;
use crate::version::Feature;

/// Bounds of the pause after a round in which every replica failed.
const ROUND_PAUSE_MIN: Duration = Duration::from_secs(10);
const ROUND_PAUSE_MAX: Duration = Duration::from_secs(600);

/// How long a credential stays away from its home shard, at least, after the owner of that shard
/// has failed.
const RETURN_DELAY: Duration = Duration::from_secs(120);

/// Replaces `RETURN_DELAY` if the issuer has refused the home shard's owner again after a return.
/// Each refusal reaches webhooks and readers, so that owner is tested rarely.
const BLOCKED_RETURN_DELAY: Duration = Duration::from_secs(86_400);

/// The failover state of a credential. It is removed when the owner of the home shard mints again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failover {
    /// The replicas whose most recent attempt failed.
    pub failed: BTreeMap<ReplicaId, FailedAttempt>,
    /// The replica that last minted in place of the home shard's owner.
    pub substitute: Option<ReplicaId>,
    /// The replicas that have passed the credential on in the current round.
    pub tried: BTreeSet<ReplicaId>,
    /// The time of the first failure since the last successful mint.
    pub failing_since: Option<UnixMs>,
    /// The earliest start of the next round, once every replica has failed, unless the issuer's
    /// mints resume before that.
    pub next_round_at: Option<UnixMs>,
}

/// Why one replica could not mint a credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedAttempt {
    /// The cause in one line, without secrets.
    pub cause: String,
    /// The time of the failure on the cluster clock.
    pub at: UnixMs,
    /// Whether the issuer refused this replica both before and after it accepted another one.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub is_blocked: bool,
}

/// Whether a replica other than `owner` could take over a credential.
pub fn is_possible(state: &State, owner: ReplicaId) -> bool {
    state.has(Feature::Failover) && state.shards.values().any(|shard| shard.replica != owner)
}

/// The replica that owns `shard`.
pub fn owner_of(state: &State, shard: ShardId) -> Option<ReplicaId> {
    state
        .shards
        .get(&shard)
        .map(|assignment| assignment.replica)
}

impl Credential {
    /// The shard that the credential belongs to unless it has failed over.
    pub fn home_shard(&self, state: &State) -> ShardId {
        if self.failover.is_none() {
            return self.shard;
        }
        shard_of(&self.id, state.settings().shards)
    }

    /// The time from which the credential may move to another replica.
    pub fn movable_from(&self) -> UnixMs {
        let next_round_at = self
            .failover
            .as_ref()
            .and_then(|failover| failover.next_round_at);
        next_round_at.unwrap_or_default()
    }

    /// Records that `replica` could not mint. Returns whether an earlier failure is on record too.
    pub(crate) fn note_failure(&mut self, replica: ReplicaId, attempt: FailedAttempt) -> bool {
        let failover = self.failover.get_or_insert_default();
        let is_repeated =
            failover.failing_since.is_some() || failover.failed.contains_key(&replica);

        failover.failing_since.get_or_insert(attempt.at);
        failover.failed.insert(replica, attempt);
        is_repeated
    }

    /// Moves the credential from its owner `from` to the next replica, or ends the round if all
    /// have tried. Returns whether another replica gets its turn.
    pub(crate) fn pass_on(&mut self, state: &State, from: ReplicaId, now: UnixMs) -> bool {
        if owner_of(state, self.shard) != Some(from) || now < self.movable_from() {
            return false;
        }

        let home = self.home_shard(state);
        let time_left = self.needed_by().since(now);
        let failover = self.failover.get_or_insert_default();
        failover.tried.insert(from);

        // The replica that minted last is the best guess, followed by those that have not failed.
        let next = shards_from(state, home)
            .filter(|(_, replica)| !failover.tried.contains(replica))
            .min_by_key(|(_, replica)| {
                (
                    failover.substitute != Some(*replica),
                    failover.failed.contains_key(replica),
                )
            });
        if let Some((shard, _)) = next {
            self.shard = shard;
            return true;
        }

        // The issuer is probably down for everyone. The credential waits at one replica, whose
        // circuit breaker limits the requests. Rounds get rarer as the outage goes on, but one more
        // fits in before the token expires.
        let mut pause = now.since(failover.failing_since.unwrap_or(now));
        if !time_left.is_zero() {
            pause = pause.min(time_left / 2);
        }
        failover.next_round_at = Some(now + pause.clamp(ROUND_PAUSE_MIN, ROUND_PAUSE_MAX));
        failover.tried.clear();

        let of_substitute =
            shards_from(state, home).find(|(_, replica)| failover.substitute == Some(*replica));
        self.shard = of_substitute.map_or(home, |(shard, _)| shard);
        false
    }

    /// Between two rounds, gives the next retry to the replica whose failure is the oldest. The time
    /// of that retry stays, so the issuer gets no further request.
    pub(crate) fn retry_elsewhere(&mut self, state: &State, from: ReplicaId) {
        let failed_at = |replica| Some(self.failover.as_ref()?.failed.get(&replica)?.at);
        let next = shards_from(state, self.home_shard(state))
            .filter(|(_, replica)| *replica != from)
            .min_by_key(|(_, replica)| failed_at(*replica));
        if let Some((shard, _)) = next
            && owner_of(state, self.shard) == Some(from)
        {
            self.shard = shard;
        }
    }

    /// Records that `replica` has minted, and returns the credential to its home shard when it is
    /// time to try that again.
    pub(crate) fn note_success(&mut self, state: &State, replica: ReplicaId, now: UnixMs) {
        let home = self.home_shard(state);
        let Some(failover) = self.failover.take() else {
            return;
        };

        // If no failure of the home shard's owner remains on record, the failover is over.
        let mut failed = failover.failed;
        failed.retain(|id, _| *id != replica && state.replicas.contains_key(id));
        let Some(home_failure) = owner_of(state, home).and_then(|owner| failed.get(&owner)) else {
            self.shard = home;
            return;
        };

        let delay = if home_failure.is_blocked {
            BLOCKED_RETURN_DELAY
        } else {
            RETURN_DELAY
        };
        if now.since(home_failure.at) >= delay {
            self.shard = home;
        }
        self.failover = Some(Box::new(Failover {
            failed,
            substitute: Some(replica),
            ..Failover::default()
        }));
    }
}

/// All shards with their owners, beginning at `first`. The credentials of one replica thus spread
/// over all others.
fn shards_from(state: &State, first: ShardId) -> impl Iterator<Item = (ShardId, ReplicaId)> {
    let shards = state
        .shards
        .range(first..)
        .chain(state.shards.range(..first));
    shards.map(|(shard, assignment)| (*shard, assignment.replica))
}
