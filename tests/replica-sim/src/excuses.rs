//! The failures that docs/internals/invariants.md excuses.
//!
//! Random faults also produce cases that no system can survive, such as the loss of the only
//! voter's disk. Such a case is a *risk*. A risk alone suspends no check. It excuses only the
//! consequences that the guarantees list for it, and a failure of a grant only if the two requests
//! come from different histories.

use std::collections::BTreeSet;

use evermint_core::id::{ProviderId, ReplicaId};
use evermint_core::strategy::ReplayPolicy;

use crate::host::{TICK_MS, note, now};
use crate::workload::CREDENTIALS;
use crate::world::{Machine, World};

/// A restored replica without peers spends no single-use token for five seconds. The others must
/// have been able to call it for `CALL_TIME_MS` of the first `CALL_WINDOW_MS`.
const CALL_WINDOW_MS: u64 = 4_500;
const CALL_TIME_MS: u64 = 3_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The disk is damaged or empty, which the replica can see.
    Detectable,
    /// The disk is intact but older, which only other replicas can tell.
    Silent,
}

/// The cases under "Disks that are restored from a snapshot" and "Still possible" of G11.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Risk {
    /// Half of the voters or more have lost data.
    LostMajority,
    /// A restored disk or a clone has started, and no replica with newer data could tell it so in
    /// time.
    UnwitnessedCopy,
    /// A restored replica without `--peers` serves from its old data until another one calls it. It
    /// spends no single-use token meanwhile.
    RestoredSettings,
}

/// The risks of one run, and the failures that they have excused.
#[derive(Default)]
pub struct Excuses {
    risks: BTreeSet<Risk>,
    used_for: BTreeSet<&'static str>,
    has_late_majority: bool,
}

impl Excuses {
    fn note_risk(&mut self, risk: Risk) {
        if self.risks.insert(risk) {
            note(format!("beyond the guarantees: {risk:?}"));
        }
    }

    /// Whether a risk explains that histories have forked, which breaks `promise`.
    pub fn excuse_fork(&mut self, promise: &'static str) -> bool {
        self.excuse_if(!self.risks.is_empty(), promise)
    }

    /// Whether a risk explains that both sides of a fork have used one grant, which breaks
    /// `promise`.
    pub fn excuse_mints_on_both_sides(&mut self, grant: ProviderId, promise: &'static str) -> bool {
        let replay = CREDENTIALS[grant.0 as usize];
        let is_single_use = replay.is_some_and(|policy| policy != ReplayPolicy::Safe);
        let may_mint = self
            .risks
            .iter()
            .any(|risk| *risk != Risk::RestoredSettings || !is_single_use);
        self.excuse_if(may_mint, promise)
    }

    /// Whether the cluster cannot be expected to work without its operator, which breaks `promise`.
    pub fn excuse_outage(&mut self, promise: &'static str) -> bool {
        let has_forked = !self.used_for.is_empty();
        self.excuse_if(
            has_forked || self.risks.contains(&Risk::LostMajority),
            promise,
        )
    }

    /// Records that a retry has missed a grace period because no majority worked in time. This is
    /// no [`Risk`], so it excuses nothing else.
    pub fn note_late_majority(&mut self) {
        self.has_late_majority = true;
    }

    pub fn summary(&self) -> String {
        if self.has_late_majority {
            return "a missed grace period excused by the lack of a majority".to_owned();
        }
        if self.used_for.is_empty() {
            return "all checks applied".to_owned();
        }
        format!("{:?} excused by {:?}", self.used_for, self.risks)
    }

    fn excuse_if(&mut self, is_excused: bool, promise: &'static str) -> bool {
        if is_excused {
            self.used_for.insert(promise);
        }
        is_excused
    }
}

impl World {
    /// Records that a machine's disk has lost data, and decides whether the cluster can be expected
    /// to survive that.
    pub fn note_loss(&mut self, index: usize, loss: Loss) {
        let newest = self.checks.newest().meta.position;
        let evidence = &mut self.machines[index].evidence;
        let was_silent = matches!(evidence.loss, Some((Loss::Silent, _)));
        evidence.loss = Some((if was_silent { Loss::Silent } else { loss }, newest));
        evidence.held.clear();
        evidence.is_clone = false;
        evidence.lost_data_at = Some(now());
        if !self.survives_loss_of(index) {
            self.checks.excuses.note_risk(Risk::LostMajority);
        }
    }

    /// Whether a majority of the voters has all of its data even if this machine has not.
    pub fn survives_loss_of(&self, index: usize) -> bool {
        let is_lost =
            |machine: &&Machine| machine.host.index == index || machine.evidence.loss.is_some();
        let voter_counts = self
            .machines
            .iter()
            .map(|machine| machine.evidence.voters.len());
        let voters = voter_counts.filter(|count| *count > 0).min().unwrap_or(1);
        let lost_machines = self.machines.iter().filter(is_lost).count();
        2 * lost_machines.max(self.voters_missing_without(index)) < voters
    }

    /// Counts the current voters that no other machine holds. A voter outlives its machine if that
    /// is restored to an earlier, removed replica and then taken out of use.
    fn voters_missing_without(&self, index: usize) -> usize {
        let is_missing = |voter: &&ReplicaId| {
            self.machines.iter().all(|machine| {
                machine.host.index == index || machine.evidence.replica != Some(**voter)
            })
        };
        self.machines
            .iter()
            .map(|machine| &machine.evidence)
            .max_by_key(|evidence| evidence.state.meta.position)
            .map_or(0, |newest| newest.voters.iter().filter(is_missing).count())
    }

    /// A restored disk and a clone are recognized only if the other replicas can be asked, or can
    /// call in time.
    pub fn watch_witnesses(&mut self, index: usize) {
        let machine = &self.machines[index];
        let is_restored = matches!(machine.evidence.loss, Some((Loss::Silent, _)));
        if machine.process.is_none() || !(is_restored || machine.evidence.is_clone) {
            return;
        }

        if machine.lists_peers {
            let is_starting = machine.node().is_none();
            if is_starting && !self.reaches_all_replicas(index) {
                self.checks.excuses.note_risk(Risk::UnwitnessedCopy);
            }
        } else {
            self.checks.excuses.note_risk(Risk::RestoredSettings);
            self.watch_callers(index);
        }
    }

    fn watch_callers(&mut self, index: usize) {
        let can_be_called = !self.machines[index].host.sockets.inbound.blocks()
            && self.reaches_all_replicas(index)
            && self.other_replicas(index).any(|other| {
                other.evidence.loss.is_none()
                    && !other.host.sockets.outbound.blocks()
                    && other.evidence.state.replicas.contains_key(&ReplicaId(1))
            });

        let machine = &mut self.machines[index];
        if can_be_called {
            machine.evidence.called_for_ms += TICK_MS;
        }
        let is_window_over = now() >= machine.started_at + CALL_WINDOW_MS;
        if is_window_over && machine.evidence.called_for_ms < CALL_TIME_MS {
            self.checks.excuses.note_risk(Risk::UnwitnessedCopy);
        }
    }

    fn reaches_all_replicas(&self, index: usize) -> bool {
        let machine = &self.machines[index];
        let responds = |other: &Machine| {
            other.node().is_some()
                && now() >= other.paused_until
                && !other.host.sockets.inbound.blocks()
                && !self.network.is_cut(index, other.host.index)
        };

        now() >= machine.paused_until
            && !machine.host.sockets.outbound.blocks()
            && self.other_replicas(index).all(responds)
    }

    fn other_replicas(&self, index: usize) -> impl Iterator<Item = &Machine> {
        let others = self.machines.iter();
        others.filter(move |other| other.host.index != index && other.evidence.replica.is_some())
    }
}
