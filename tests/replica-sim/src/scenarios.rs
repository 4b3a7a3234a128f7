//! Chooses the faults of a run.
//!
//! The ordinary mix of faults rarely forks a history, rarely hits a mint at the worst moment, and
//! rarely leaves the cluster healthy enough for the checks of failover and progress. Some seeds
//! therefore concentrate on one family of faults.

use std::ops::Range;

use evermint_core::connector::BATCH_MAX;
use evermint_core::port::StateView as _;
use evermint_replica::Node;
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use crate::checks::violated;
use crate::disk::Crash;
use crate::faults::Fault;
use crate::host::{TICK_MS, note, now};
use crate::issuer::Request;
use crate::limits::TENANTS;
use crate::network::Cut;
use crate::process::{Process, TICKET_TTL_MS};
use crate::users::{self, User};
use crate::workload::{GRACE_MS, GRANT_WITH_GRACE};
use crate::world::{FAULTS_END_MS, Machine, World};

/// By this time, all replicas have joined and vote.
pub const GROWN_AT_MS: u64 = 12_000;

/// How soon after a lost request a majority has to work again, for a retry in the grace period.
/// No retry starts in the last fifth of that period. On the slowest network, the two tickets and
/// the expiry between them take another two seconds.
const MAJORITY_NEEDED_AFTER_MS: u64 = GRACE_MS / 5 * 4 - 2_000;

/// The number of users who wait in an outage. Each of three replicas owns more than 100.
const BACKLOG: usize = 420;

/// The family of faults on which a seed concentrates.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    Disaster,
    BlockedIssuers,
    PartialFailure,
    ElectionInGracePeriod,
    RestoredFirstMachine,
    RestoredMajority,
    DiskErrorInMint,
    LateReturn,
    CopiedAddress,
    OutageWithBacklog,
    CrashInBatchedChange,
    LostResponses,
    Overload,
    FailingTenant,
    LastingOutage,
    OutageOfManyRounds,
    Mixed,
}

impl Scenario {
    pub fn for_seed(seed: u64) -> Self {
        match seed % 32 {
            7 | 15 | 23 | 31 => Self::Disaster,
            3 | 19 => Self::BlockedIssuers,
            5 | 13 | 21 | 29 => Self::PartialFailure,
            9 => Self::ElectionInGracePeriod,
            11 => Self::RestoredFirstMachine,
            14 => Self::CopiedAddress,
            17 => Self::DiskErrorInMint,
            25 => Self::LateReturn,
            27 => Self::RestoredMajority,
            // These take much longer, because each check reads all users.
            10 if seed % 128 < 32 => Self::OutageWithBacklog,
            18 if seed % 128 < 32 => Self::CrashInBatchedChange,
            10 if seed % 128 < 64 => Self::LostResponses,
            18 if seed % 128 < 64 => Self::Overload,
            10 if seed % 128 < 96 => Self::FailingTenant,
            18 if seed % 128 < 96 => Self::LastingOutage,
            10 => Self::OutageOfManyRounds,
            _ => Self::Mixed,
        }
    }
}

impl World {
    pub fn suffer_faults(&mut self) {
        match Scenario::for_seed(self.seed) {
            Scenario::Disaster => self.suffer_disaster(),
            Scenario::BlockedIssuers => self.suffer(&[Fault::BlockedIssuer], 5_000, 8_000),
            Scenario::RestoredFirstMachine => self.suffer_restore_of_first_machine(),
            _ if self.machines_in_use().len() < 3 => self.suffer_random_faults(),
            Scenario::PartialFailure => self.suffer_one_partial_failure(),
            Scenario::ElectionInGracePeriod => self.suffer_election_in_grace_period(),
            Scenario::RestoredMajority => self.suffer_restore_of_majority(),
            Scenario::DiskErrorInMint => self.suffer_disk_error_in_mint(),
            Scenario::LateReturn => self.suffer_late_return(),
            Scenario::CopiedAddress => self.suffer_copied_address(),
            Scenario::OutageWithBacklog => self.suffer_outage_with_backlog(),
            Scenario::OutageOfManyRounds => self.suffer_outage_of_many_rounds(),
            Scenario::CrashInBatchedChange => self.suffer_crash_in_batched_change(),
            Scenario::LostResponses => self.suffer_lost_responses(),
            Scenario::Overload => self.suffer_overload(),
            Scenario::FailingTenant => self.suffer_failing_tenant(),
            Scenario::LastingOutage => self.suffer_lasting_outage(),
            Scenario::Mixed => self.suffer_random_faults(),
        }
    }

    /// More users wait than there are scouts.
    fn suffer_outage_with_backlog(&mut self) {
        self.import_users(vec![User::idle(users::ISSUER); BACKLOG]);
        self.suffer_outage(users::ISSUER, 4_000..8_000);
    }

    /// All users are scouts, and the pause between their rounds grows beyond the time of the check.
    fn suffer_outage_of_many_rounds(&mut self) {
        self.deployment.issuers.lock().limits = Some(evermint_minter::Config::default());
        self.import_users(vec![User::idle(TENANTS[0]); 30]);
        self.faults_end_at = 140_000;
        self.suffer_outage(TENANTS[0], 100_000..105_000);
    }

    /// Users wait for an issuer that no replica reaches. One replica still cannot reach it
    /// afterwards, so the others have to mint its users.
    fn suffer_outage(&mut self, issuer: &'static str, length_ms: Range<u64>) {
        let machines = self.machines_in_use();
        let still_blocked = *machines.choose(&mut self.rng).unwrap();
        let returns_at = now() + self.rng.random_range(length_ms);

        note(format!(
            "the users' issuer is down until {returns_at}, and for m{still_blocked} after that"
        ));
        for &index in &machines {
            let until = if index == still_blocked {
                self.faults_end_at
            } else {
                returns_at
            };
            let blocked = &mut self.deployment.issuers.lock().blocked;
            blocked.insert((index, issuer), until);
        }
        self.process_of(still_blocked).call(users::read_all);
        self.run_until(self.faults_end_at);

        let waiting = users::count_unminted(&self.checks.newest());
        if waiting > 0 {
            violated("failover", format!("{waiting} users have no token"));
        }
    }

    /// The leader is killed after the first batch of a connector's change, and stays away.
    fn suffer_crash_in_batched_change(&mut self) {
        self.import_users(vec![User::idle(users::ISSUER); 3 * BATCH_MAX + 1]);
        let leader = self.leading_machine().unwrap();
        self.process_of(leader).call(users::shorten_keep_alive);
        let has_begun = |world: &Self| !world.checks.newest().meta.reschedules.is_empty();
        if self.run_during_faults_until(has_begun).is_none() {
            violated("batches", "the change was not split");
        }

        note(format!("the leader on m{leader} is killed in the change"));
        self.stop(leader, Crash::Kill);
        self.machines[leader].starts_at = Some(FAULTS_END_MS);
        self.checks.disturb_until(FAULTS_END_MS);
        self.run_until(FAULTS_END_MS);

        let state = self.checks.newest();
        let unchanged = users::count_unchanged(&state);
        if unchanged > 0 || !state.meta.reschedules.is_empty() {
            violated(
                "batches",
                format!("the change has not reached {unchanged} users"),
            );
        }
    }

    pub fn import_users(&mut self, users: Vec<User>) {
        self.run_until(GROWN_AT_MS);
        let (kek, count) = (self.deployment.kek.clone(), users.len());
        self.process_of(0)
            .call(|node| users::set_up(node, kek, users));

        let has_all = |node: &Node| node.state().connection_credentials().count() == count;
        let is_done = |world: &Self| world.machines.iter().filter_map(Machine::node).all(has_all);
        self.run_during_faults_until(is_done)
            .expect("the import ends");
    }

    pub fn process_of(&self, machine: usize) -> &Process {
        self.machines[machine].process.as_ref().unwrap()
    }

    /// A replica restarts with the peer address of another one, until its operator corrects the
    /// setting. It has to stay a member.
    fn suffer_copied_address(&mut self) {
        self.run_until(GROWN_AT_MS);
        let mut machines = self.machines_in_use();
        machines.shuffle(&mut self.rng);
        let (copy, original) = (machines[0], machines[1]);
        let replica = self.machines[copy].evidence.replica;

        note(format!("m{copy} gets the peer address of m{original}"));
        self.stop(copy, Crash::Kill);
        self.machines[copy].copies_address_of = Some(original);
        self.checks.disturb_until(FAULTS_END_MS);
        self.run_until(FAULTS_END_MS);

        self.stop(copy, Crash::Kill);
        self.machines[copy].copies_address_of = None;
        self.machines[copy].starts_at = Some(now());
        if replica.is_some_and(|id| !self.checks.newest().replicas.contains_key(&id)) {
            violated("G14", format!("m{copy} was removed for a copied address"));
        }
    }

    /// A majority loses its last seconds, and writes a longer history before the others return with
    /// the only copies of those seconds.
    fn suffer_restore_of_majority(&mut self) {
        self.run_until(GROWN_AT_MS);
        let mut machines = self.machines_in_use();
        machines.shuffle(&mut self.rng);
        let (restored, intact) = machines.split_at(machines.len() / 2 + 1);
        for &index in restored {
            self.take_snapshot(index);
        }

        let outage_at = now() + self.rng.random_range(2_000..5_000);
        self.run_until(outage_at);
        for &index in intact {
            self.stop(index, Crash::PowerCut);
            self.machines[index].starts_at = Some(self.rng.random_range(32_000..FAULTS_END_MS));
        }
        for &index in restored {
            let newest = self.machines[index].snapshots.len() - 1;
            self.restore_snapshot(index, newest, now());
        }

        self.checks.disturb_until(FAULTS_END_MS);
        self.run_until(FAULTS_END_MS);
    }

    /// The owner is killed during a mint with a grace period, and the leader is restarted just
    /// before the ticket expires.
    fn suffer_election_in_grace_period(&mut self) {
        self.run_until(GROWN_AT_MS);
        let (owner, sent_at) = self.run_until_request(|request| request.grant == GRANT_WITH_GRACE);

        note(format!("m{owner} is killed in its mint"));
        self.stop(owner, Crash::Kill);

        // An owner that restarts ends its ticket itself. Only without it does the retry depend on
        // the leader's timer, so it stays away in every second run of this scenario.
        if (self.seed / 32).is_multiple_of(2) {
            self.machines[owner].starts_at = Some(FAULTS_END_MS);
            self.checks.disturb_until(FAULTS_END_MS);
        }

        let leader_stops_at = sent_at + TICKET_TTL_MS - self.rng.random_range(500..1_500);
        self.run_until(leader_stops_at);

        self.checks.disturb_until(now() + TICKET_TTL_MS);
        let resumed_at = self.restart_leader();
        self.run_until(FAULTS_END_MS);

        if !self.deployment.issuers.lock().grants[&GRANT_WITH_GRACE].has_refused_reuse {
            return;
        }
        if resumed_at.is_some_and(|at| at > sent_at + MAJORITY_NEEDED_AFTER_MS) {
            self.checks.excuses.note_late_majority();
        } else {
            violated("G13", "the retry has missed the grace period");
        }
    }

    /// Restarts the leader, and returns when the cluster has applied its first entry after the
    /// leader's exit.
    fn restart_leader(&mut self) -> Option<u64> {
        let leader = self.leading_machine()?;
        note(format!("the leader on m{leader} is restarted"));
        self.machines[leader].process.as_ref().unwrap().terminate();
        self.run_during_faults_until(|world| world.machines[leader].process.is_none())?;

        let position = self.checks.newest().meta.position;
        self.run_during_faults_until(|world| world.checks.newest().meta.position > position)
    }

    /// Returns the time at which `condition` holds; `None` if the faults end first.
    fn run_during_faults_until(&mut self, condition: impl Fn(&Self) -> bool) -> Option<u64> {
        while now() < FAULTS_END_MS {
            self.run_until(now() + TICK_MS);
            if condition(self) {
                return Some(now());
            }
        }
        None
    }

    /// The disk of an owner fails while the issuer responds, and works again after the owner's
    /// exit.
    fn suffer_disk_error_in_mint(&mut self) {
        self.run_until(GROWN_AT_MS);

        // The leader is the harder case, but may own no refresh token.
        let leader = self.leading_machine();
        let any_owner_from = self.rng.random_range(GROWN_AT_MS..30_000);
        let (owner, _) = self.run_until_request(|request| {
            request.has_rotated && (Some(request.machine) == leader || now() > any_owner_from)
        });

        note(format!("the disk of m{owner} fails"));
        self.machines[owner].host.lock().disk.is_broken = true;
        let exits_by = now() + 4 * TICKET_TTL_MS;
        self.checks.disturb_until(exits_by);
        while self.machines[owner].process.is_some() {
            if now() > exits_by {
                violated("G14", format!("m{owner} keeps running without a disk"));
            }
            self.run_until(now() + TICK_MS);
        }

        self.check_responses_delivered(owner);
        self.machines[owner].host.lock().disk.is_broken = false;
        self.run_until(FAULTS_END_MS);
    }

    /// An owner is cut off while the issuer responds, and may crash. It returns before, during or
    /// after the retry.
    fn suffer_late_return(&mut self) {
        self.deployment.issuers.lock().keeps_grants = self.rng.random_ratio(3, 4);
        self.run_until(GROWN_AT_MS);
        let (owner, sent_at) = self.run_until_request(|request| request.has_rotated);

        let back_at = FAULTS_END_MS.min(sent_at + self.rng.random_range(8_000..20_000));
        note(format!("m{owner} is cut off until {back_at}"));
        for other in (0..self.machines.len()).filter(|other| *other != owner) {
            self.network.cut(owner, other, Cut::Drops, back_at);
        }
        self.checks.disturb_until(FAULTS_END_MS);

        self.run_until(sent_at + 3_000);
        if self.rng.random() {
            note(format!("the power fails on m{owner}"));
            self.stop(owner, Crash::PowerCut);
            self.machines[owner].starts_at = Some(back_at);
        }
        self.run_until(FAULTS_END_MS);
    }

    /// The first machine returns to the time when it was alone, after the others have refreshed its
    /// tokens.
    fn suffer_restore_of_first_machine(&mut self) {
        self.machines[0].snapshots[0].lists_peers = false;
        let restored_at = self.rng.random_range(20_000..30_000);
        self.run_until(restored_at);

        let back_at = now() + self.rng.random_range(0..6_000);
        self.restore_snapshot(0, 0, back_at);
        self.run_until(FAULTS_END_MS);
    }

    fn suffer_one_partial_failure(&mut self) {
        let fault = *Fault::PARTIAL.choose(&mut self.rng).unwrap();
        let index = *self.machines_in_use().choose(&mut self.rng).unwrap();
        let since = self.rng.random_range(1_200..1_600) * TICK_MS;

        while now() < FAULTS_END_MS {
            if now() == since {
                self.inject(fault, index, FAULTS_END_MS);
            }
            self.call_api();
            self.tick();
            self.check_progress(fault, index, since);
        }
    }

    fn suffer_random_faults(&mut self) {
        let kinds = Fault::choose_kinds(&mut self.rng);
        let mean_gap_ms = *[2_000, 4_000, 8_000].choose(&mut self.rng).unwrap();
        let first_fault_at = self.rng.random_range(3_000..10_000);
        self.suffer(&kinds, first_fault_at, mean_gap_ms);
    }

    /// Few faults strike, and late, so that the disks have long histories and repair has time to
    /// act.
    fn suffer_disaster(&mut self) {
        self.spares_a_majority = false;

        let mut kinds = Fault::choose_kinds(&mut self.rng);
        kinds.extend([Fault::RestoredAfterOutage; 10]);
        let first_fault_at = self.rng.random_range(15_000..30_000);
        self.suffer(&kinds, first_fault_at, 25_000);
    }

    fn suffer(&mut self, kinds: &[Fault], first_fault_at: u64, mean_gap_ms: u64) {
        let mut next_fault_at = first_fault_at;
        while now() < FAULTS_END_MS {
            if now() >= next_fault_at {
                let fault = *kinds.choose(&mut self.rng).unwrap();
                self.inject_somewhere(fault);
                next_fault_at = now() + self.rng.random_range(0..2 * mean_gap_ms);
            }
            if self.happens_every(1_000) {
                let index = self.rng.random_range(0..self.machines.len());
                self.take_snapshot(index);
            }
            self.call_api();
            self.tick();
        }
    }

    pub fn run_until(&mut self, time: u64) {
        while now() < time {
            self.call_api();
            self.tick();
        }
    }

    /// Runs until an issuer receives such a request, and returns its machine and its time.
    fn run_until_request(&mut self, is_wanted: impl Fn(&Request) -> bool) -> (usize, u64) {
        loop {
            self.run_until(now() + TICK_MS);
            let issuers = self.deployment.issuers.lock();
            let mut requests = issuers.requests.values();
            if let Some(request) = requests.find(|r| r.sent_at + TICK_MS >= now() && is_wanted(r)) {
                return (request.machine, request.sent_at);
            }
        }
    }

    fn leading_machine(&self) -> Option<usize> {
        self.machines.iter().position(|machine| {
            machine
                .node()
                .is_some_and(|node| node.status().leader == Some(node.identity().0))
        })
    }
}
