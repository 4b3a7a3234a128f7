//! Chooses the voters. The other replicas are standbys: they follow the log, serve reads, and
//! replace a lost voter.
//!
//! The leader changes the voters only if the new set tolerates more failures than the old one. So
//! their number is always odd, and a replica can join and leave without an effect. These are pure
//! functions of the leader's observations; [`Observer`] converts contacts to [`VoterHealth`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use evermint_core::id::ReplicaId;
use evermint_core::time::MonoMs;

/// Maximum number of voters: more would make every write slower, for rare failures.
pub const VOTERS_MAX: usize = 5;

/// The health of a registered replica, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VoterHealth {
    /// The replica answers, and has been caught up for a while without interruption.
    Stable,
    /// The replica answers, but is behind, or was a moment ago.
    Settling,
    /// The replica does not answer at the moment, or makes no progress. It may be restarting.
    Silent,
    /// The replica has not answered for so long that a standby may replace it.
    Lost,
}

impl VoterHealth {
    /// Whether the leader received a heartbeat of the replica recently.
    pub fn answers(self) -> bool {
        matches!(self, Self::Stable | Self::Settling)
    }
}

/// The input for choosing voters.
pub type RegisteredReplicas = BTreeMap<ReplicaId, VoterHealth>;

/// Returns the size of a majority of this many voters.
pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns how many of `voters` may fail before writes stop; `None` if there is no majority
/// already.
pub fn tolerated_failures(
    voters: &BTreeSet<ReplicaId>,
    members: &RegisteredReplicas,
) -> Option<usize> {
    let answering = voters.iter().filter(|id| answers(members, **id)).count();
    answering.checked_sub(majority(voters.len()))
}

/// Returns the replicas that should vote instead of `voters`; `None` if no change helps, or if the
/// present or the next voters have no majority.
///
/// Voters that are not registered any more always lose their vote.
pub fn next_voters(
    leader: ReplicaId,
    voters: &BTreeSet<ReplicaId>,
    members: &RegisteredReplicas,
) -> Option<BTreeSet<ReplicaId>> {
    // A leader that was paused or isolated may have outdated information.
    let remaining = registered(voters, members);
    if !remaining.is_empty() && tolerated_failures(&remaining, members).is_none() {
        return None;
    }

    // The margin of a set is how many more voters it can lose. A voter that is only silent for a
    // moment does not count as lost.
    let margin = |set: &BTreeSet<ReplicaId>| {
        let lost = |id: &&ReplicaId| members.get(id).is_none_or(|h| *h == VoterHealth::Lost);
        let lost = set.iter().filter(lost).count();
        (set.len() - lost).cast_signed() - majority(set.len()).cast_signed()
    };

    // Lower ranks are preferred. Current voters come first, so that the set changes as little as
    // possible.
    let rank = |id: ReplicaId, health: VoterHealth| match (voters.contains(&id), health) {
        (true, _) if id == leader => Some(0),
        (true, VoterHealth::Stable | VoterHealth::Settling) => Some(1),
        (true, VoterHealth::Silent) => Some(2),
        (false, VoterHealth::Stable) => Some(3),
        (true, VoterHealth::Lost) => Some(4),
        (false, _) => None,
    };
    let mut candidates: Vec<_> = members
        .iter()
        .filter_map(|(id, health)| Some((rank(*id, *health)?, *id)))
        .collect();
    candidates.sort_unstable();

    // A valid set is odd, not too large, and has only registered replicas. It stays unless another
    // one has a larger margin.
    let is_valid =
        voters.len() % 2 == 1 && voters.len() <= VOTERS_MAX && remaining.len() == voters.len();
    let mut best = is_valid.then(|| (margin(voters), voters.clone()));

    // Try the largest set first: it has the most copies.
    for size in (1..=VOTERS_MAX).rev().step_by(2) {
        // Lost voters may return, and have to count as soon as they do. So only the removal of a
        // replica makes the set smaller.
        if size > candidates.len() || (is_valid && size < voters.len()) {
            continue;
        }
        let set: BTreeSet<_> = candidates.iter().take(size).map(|(_, id)| *id).collect();
        let margin = margin(&set);
        if best.as_ref().is_none_or(|(most, _)| margin > *most) {
            best = Some((margin, set));
        }
    }

    let (_, next) = best?;
    (next != *voters && tolerated_failures(&next, members).is_some()).then_some(next)
}

/// Whether the voters will stay as they are, if the `running` members keep running and the others
/// never return. Until then, the cluster tolerates fewer failures than its size suggests.
pub fn are_final(
    leader: ReplicaId,
    voters: &BTreeSet<ReplicaId>,
    members: impl IntoIterator<Item = ReplicaId>,
    running: &BTreeSet<ReplicaId>,
) -> bool {
    let eventual_health = |id| {
        if running.contains(&id) {
            (id, VoterHealth::Stable)
        } else {
            (id, VoterHealth::Lost)
        }
    };
    let members = members.into_iter().map(eventual_health).collect();

    tolerated_failures(voters, &members).is_some()
        && next_voters(leader, voters, &members).is_none()
}

/// Returns the voters that an operator chose, if they can replace `voters` now. Like
/// [`next_voters`], it never loses a majority.
pub fn chosen_voters(
    chosen: &BTreeSet<ReplicaId>,
    voters: &BTreeSet<ReplicaId>,
    members: &RegisteredReplicas,
) -> Option<BTreeSet<ReplicaId>> {
    let next = registered(chosen, members);
    (next != *voters && tolerated_failures(&next, members).is_some()).then_some(next)
}

/// Checks that an operator may choose these voters: they have a majority, also while replicas that
/// did not vote before catch up.
///
/// # Errors
/// The replicas that are missing.
pub fn check_choice(
    chosen: &BTreeSet<ReplicaId>,
    voters: &BTreeSet<ReplicaId>,
    members: &RegisteredReplicas,
) -> Result<(), BTreeSet<ReplicaId>> {
    let is_ready = |id: &ReplicaId| match members.get(id) {
        Some(VoterHealth::Stable) => true,
        Some(health) => voters.contains(id) && health.answers(),
        None => false,
    };
    let ready = chosen.iter().filter(|id| is_ready(id)).count();
    if ready >= majority(chosen.len()) {
        Ok(())
    } else {
        Err(chosen.iter().copied().filter(|id| !is_ready(id)).collect())
    }
}

/// Explains to operators why a registered replica has no vote, with this number of voters.
pub fn why_standby(voters: usize, health: VoterHealth) -> &'static str {
    match health {
        VoterHealth::Settling => "it has to be caught up for a while before it may vote",
        VoterHealth::Silent | VoterHealth::Lost => "it does not answer",
        VoterHealth::Stable if voters >= VOTERS_MAX => {
            "enough replicas vote; it is a standby in case a voter is lost"
        }
        VoterHealth::Stable => {
            "an even number of voters would tolerate no more failures; it is a standby in case a voter is lost"
        }
    }
}

/// Whether `replica` can be removed without a loss of the majority.
///
/// # Errors
/// The replicas that would be needed and do not answer.
pub fn check_removal(
    leader: ReplicaId,
    voters: &BTreeSet<ReplicaId>,
    members: &RegisteredReplicas,
    replica: ReplicaId,
) -> Result<(), BTreeSet<ReplicaId>> {
    if !voters.contains(&replica) {
        return Ok(());
    }

    let mut members = members.clone();
    members.remove(&replica);
    let mut remaining = registered(voters, &members);
    if remaining.is_empty() {
        // This is the only voter: a standby has to be ready to take over.
        return match next_voters(leader, voters, &members) {
            Some(_) => Ok(()),
            None => Err(members.keys().copied().collect()),
        };
    }

    if tolerated_failures(&remaining, &members).is_some() {
        return Ok(());
    }
    remaining.retain(|id| !answers(&members, *id));
    Err(remaining)
}

fn registered(voters: &BTreeSet<ReplicaId>, members: &RegisteredReplicas) -> BTreeSet<ReplicaId> {
    let voters = voters.iter().copied();
    voters.filter(|id| members.contains_key(id)).collect()
}

fn answers(members: &RegisteredReplicas, id: ReplicaId) -> bool {
    members.get(&id).is_some_and(|health| health.answers())
}

/// An observation of one replica by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contact {
    /// Time of its last answer; `None` if there was none.
    pub last_contact: Option<MonoMs>,
    /// Whether its log is complete except for a few entries.
    pub caught_up: bool,
}

/// Determines the health of replicas from their contacts over time. A new leader starts without
/// observations.
#[derive(Clone, Debug)]
pub struct Observer {
    /// A replica does not answer if it was silent for this long.
    silent_after: Duration,
    /// A replica is stable after it was caught up for this long, and lost if it is silent for
    /// `silent_after` plus this time.
    stable_after: Duration,
    seen: BTreeMap<ReplicaId, HealthSince>,
    /// First and last observation without a pause: while this process was stopped, the silence of
    /// others means nothing.
    awake: Option<(MonoMs, MonoMs)>,
}

/// Since when a replica has its present health.
#[derive(Clone, Copy, Debug)]
struct HealthSince {
    /// When the replica was first observed.
    first: MonoMs,
    /// Since when it has answered and been caught up without interruption.
    steady_since: Option<MonoMs>,
}

impl Observer {
    /// Creates an observer without observations.
    pub fn new(silent_after: Duration, stable_after: Duration) -> Self {
        Self {
            silent_after,
            stable_after,
            seen: BTreeMap::new(),
            awake: None,
        }
    }

    /// Updates the observations of all registered replicas at `now`, and returns their health.
    pub fn assess(
        &mut self,
        contacts: &BTreeMap<ReplicaId, Contact>,
        now: MonoMs,
    ) -> RegisteredReplicas {
        // Silence is counted only from `awake`, the end of this process's last pause.
        let unbroken = self
            .awake
            .filter(|(_, last)| now.since(*last) < self.silent_after);
        let awake = unbroken.map_or(now, |(since, _)| since);
        self.awake = Some((awake, now));
        self.seen.retain(|id, _| contacts.contains_key(id));

        let assess = |(id, contact): (&ReplicaId, &Contact)| {
            let seen = self.seen.entry(*id).or_insert(HealthSince {
                first: now,
                steady_since: None,
            });
            let answers = contact
                .last_contact
                .is_some_and(|last_contact| now.since(last_contact) < self.silent_after);

            // A replica without any contact counts as if it had just answered when it was first
            // seen.
            let silence = now.since(contact.last_contact.unwrap_or(seen.first).max(awake));

            seen.steady_since = if answers && contact.caught_up {
                seen.steady_since.or(Some(now))
            } else {
                None
            };
            let steady = seen.steady_since.map(|since| now.since(since));

            let health = match (answers, steady) {
                (true, Some(steady)) if steady >= self.stable_after => VoterHealth::Stable,
                (true, _) => VoterHealth::Settling,
                (false, _) if silence >= self.silent_after + self.stable_after => VoterHealth::Lost,
                (false, _) => VoterHealth::Silent,
            };
            (*id, health)
        };
        contacts.iter().map(assess).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::VoterHealth::{Lost, Settling, Silent, Stable};
    use super::*;

    const LEADER: ReplicaId = ReplicaId(1);

    fn set(ids: &[u64]) -> BTreeSet<ReplicaId> {
        ids.iter().copied().map(ReplicaId).collect()
    }

    fn members(health: &[(u64, VoterHealth)]) -> RegisteredReplicas {
        health.iter().map(|(id, h)| (ReplicaId(*id), *h)).collect()
    }

    #[test]
    fn voters_follow_what_tolerates_the_most_failures() {
        let all = |n: u64| (1..=n).map(|id| (id, Stable)).collect::<Vec<_>>();
        let with = |n: u64, id: u64, health| {
            let mut all = all(n);
            all[usize::try_from(id).unwrap() - 1].1 = health;
            all
        };
        #[track_caller]
        fn check(voters: &[u64], health: &[(u64, VoterHealth)], next: Option<&[u64]>) {
            let chosen = next_voters(LEADER, &set(voters), &members(health));
            assert_eq!(chosen, next.map(set), "{voters:?} of {health:?}");
        }
        // The number of voters grows by two.
        check(&[1], &all(1), None);
        check(&[1], &all(2), None);
        check(&[1], &with(3, 3, Settling), None);
        check(&[1], &all(3), Some(&[1, 2, 3]));
        check(&[1, 2, 3], &all(4), None);
        check(&[1, 2, 3], &all(5), Some(&[1, 2, 3, 4, 5]));
        check(&[1, 2, 3, 4, 5], &all(7), None);
        // A lost voter is replaced by a standby, a restarting one is not.
        check(&[1, 2, 3], &with(4, 3, Lost), Some(&[1, 2, 4]));
        check(&[1, 2, 3], &with(4, 3, Silent), None);
        check(&[1, 2, 3], &with(3, 3, Lost), None);
        // Two lost voters of five keep their votes, like one of three, unless a standby takes one.
        let two_lost = [(1, Stable), (2, Lost), (3, Stable), (4, Lost), (5, Stable)];
        check(&[1, 2, 3, 4, 5], &two_lost, None);
        let with_standby = [&two_lost[..], &[(6, Stable)]].concat();
        check(&[1, 2, 3, 4, 5], &with_standby, Some(&[1, 2, 3, 5, 6]));
        // Removed voters lose their vote; the leader keeps its own.
        check(&[1, 2, 3, 4, 5], &all(4), Some(&[1, 2, 3]));
        check(&[1, 2, 3], &all(2), Some(&[1]));
        check(&[1, 2, 3], &[(2, Stable), (3, Stable)], Some(&[2]));
        check(&[1], &[(2, Stable)], Some(&[2]));
        check(&[1], &[(2, Silent)], None);
        // A leader without a majority decides nothing.
        let cut_off = [(1, Stable), (2, Lost), (3, Lost)];
        check(&[1, 2, 3], &cut_off, None);
    }

    #[test]
    fn a_removal_needs_a_majority_of_the_voters_that_remain() {
        let two_of_three = members(&[(1, Stable), (2, Stable), (3, Lost)]);
        let check = |voters: &[u64], members: &RegisteredReplicas, id| {
            check_removal(LEADER, &set(voters), members, ReplicaId(id))
        };
        assert_eq!(check(&[1, 2, 3], &two_of_three, 3), Ok(()));
        assert_eq!(check(&[1, 2, 3], &two_of_three, 2), Err(set(&[3])));
        assert_eq!(check(&[1], &two_of_three, 3), Ok(()), "a standby");
        assert_eq!(check(&[1], &two_of_three, 1), Ok(()), "2 takes over");
        let alone = members(&[(1, Stable), (2, Silent)]);
        assert_eq!(check(&[1], &alone, 1), Err(set(&[2])));
    }

    #[test]
    fn an_operator_can_choose_any_voters_that_have_a_majority() {
        let members = members(&[(1, Stable), (2, Stable), (3, Settling), (4, Lost)]);
        let check = |chosen: &[u64]| check_choice(&set(chosen), &set(&[1, 2]), &members);
        assert_eq!(check(&[1]), Ok(()));
        assert_eq!(check(&[1, 2]), Ok(()), "an even number");
        assert_eq!(check(&[1, 2, 4]), Ok(()));
        assert_eq!(check(&[1, 3]), Err(set(&[3])), "not caught up");
        assert_eq!(check(&[1, 3, 4]), Err(set(&[3, 4])));
        assert_eq!(check(&[5]), Err(set(&[5])));

        let next = |chosen: &[u64]| chosen_voters(&set(chosen), &set(&[1, 2]), &members);
        assert_eq!(next(&[1, 2]), None);
        assert_eq!(next(&[1, 2, 9]), None, "9 is removed");
        assert_eq!(next(&[1]), Some(set(&[1])));
        assert_eq!(next(&[1, 4]), None, "no majority any more");
    }

    /// Tests every state of up to six replicas with any number of voters.
    #[test]
    fn a_change_of_voters_never_does_harm() {
        const HEALTH: [VoterHealth; 4] = [Stable, Settling, Silent, Lost];
        for count in 1..=6_u64 {
            for code in 0..4_usize.pow(u32::try_from(count).unwrap()) {
                let health = |id| HEALTH[code / 4_usize.pow(u32::try_from(id).unwrap() - 1) % 4];
                let members: RegisteredReplicas =
                    (1..=count).map(|id| (ReplicaId(id), health(id))).collect();
                for mask in (1..1_u64 << count).step_by(2) {
                    let voters: BTreeSet<_> = (0..count)
                        .filter(|bit| mask & 1 << bit != 0)
                        .map(|bit| ReplicaId(bit + 1))
                        .collect();
                    let Some(next) = next_voters(LEADER, &voters, &members) else {
                        continue;
                    };
                    let context = || format!("{voters:?} to {next:?} of {members:?}");
                    assert_eq!(next.len() % 2, 1, "{}", context());
                    assert!(next.len() <= VOTERS_MAX, "{}", context());
                    assert!(next.contains(&LEADER), "{}", context());
                    let after = tolerated_failures(&next, &members);
                    assert!(after.is_some(), "no majority: {}", context());
                    let is_new = |id: &&ReplicaId| !voters.contains(id);
                    assert!(
                        next.iter().filter(is_new).all(|id| members[id] == Stable),
                        "{}",
                        context()
                    );
                    assert_eq!(
                        next_voters(LEADER, &next, &members),
                        None,
                        "two steps: {}",
                        context()
                    );
                }
            }
        }
    }

    #[test]
    fn a_replica_is_assessed_by_how_it_did_for_a_while() {
        let ms = Duration::from_millis;
        let mut observer = Observer::new(ms(30), ms(100));
        let mut assess = |now: u64, last_contact: Option<u64>, caught_up| {
            let last_contact = last_contact.map(MonoMs);
            let contacts = BTreeMap::from([(
                LEADER,
                Contact {
                    last_contact,
                    caught_up,
                },
            )]);
            observer.assess(&contacts, MonoMs(now))[&LEADER]
        };
        assert_eq!(assess(1_000, None, false), Silent, "no heartbeat yet");
        assert_eq!(assess(1_010, Some(1_010), false), Settling);
        assert_eq!(assess(1_020, Some(1_020), true), Settling);
        assert_eq!(assess(1_120, Some(1_110), true), Stable);
        assert_eq!(assess(1_139, Some(1_110), true), Stable);
        assert_eq!(assess(1_140, Some(1_110), true), Silent);
        assert_eq!(assess(1_150, Some(1_150), true), Settling, "from the start");
        assert_eq!(assess(1_170, Some(1_150), true), Settling);
        for now in (1_190..1_280).step_by(20) {
            assert_eq!(assess(now, Some(1_150), true), Silent);
        }
        assert_eq!(assess(1_280, Some(1_150), true), Lost);
        // This process was stopped: the missed time does not count as the replica's silence.
        assert_eq!(assess(9_000, Some(1_150), true), Silent);
    }

    #[test]
    fn the_voters_are_final_once_no_running_replica_can_improve_them() {
        let check = |voters: &[u64], members: &[u64], running: &[u64]| {
            let set = |ids: &[u64]| BTreeSet::from_iter(ids.iter().copied().map(ReplicaId));
            are_final(ReplicaId(1), &set(voters), set(members), &set(running))
        };

        // Replica 4 replaces replica 3.
        assert!(!check(&[1, 2, 3], &[1, 2, 3, 4], &[1, 2, 4]));
        assert!(check(&[1, 2, 4], &[1, 2, 3, 4], &[1, 2, 4]));
        // Replica 3 was removed first, which left a single voter.
        assert!(!check(&[1], &[1, 2, 4], &[1, 2, 4]));
        // A second or a fourth replica remains a standby.
        assert!(check(&[1], &[1, 2], &[1, 2]));
        assert!(check(&[1, 2, 3], &[1, 2, 3, 4], &[1, 2, 3, 4]));
        // Nothing is known about the voters yet.
        assert!(!check(&[1, 2, 3], &[1, 2, 3, 4], &[4]));
    }
}
