//! The guarantees that a run checks.
//!
//! A few failures are [excused](crate::excuses), because no system could prevent them. Nothing
//! excuses these checks:
//!
//! - Each state satisfies the [invariants](invariant) of the state machine, and nothing panics.
//!   An overload checks only [a sample](OVERLOAD_STRIDE) of its states.
//! - *Last copy:* repair never discards the last copy of an acknowledged write.
//! - *Majority:* a minority never stops a healthy majority.
//! - *Journal:* an intact journal knows every request that was sent, and every response whose
//!   commit was proposed.
//! - *Survival:* a grant survives if its working refresh token has reached a replica that can still
//!   reach the majority, or that returns with it.
//! - G17 and G7: a [narrowed token](crate::narrowing) has its own scope and its true expiry.
//! - G26: a wrong clock deletes neither a sandbox nor an audit record.
//! - A running replica exits only for a documented reason, which a full disk is not.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, OnceLock};

use evermint_core::id::{Position, ProviderId, ReplicaId};
use evermint_core::invariant;
use evermint_core::lineage::History;
use evermint_core::port::StateView as _;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_replica::{Inspection, Node};

use crate::disk::Crash;
use crate::excuses::{Excuses, Loss};
use crate::faults::Fault;
use crate::host::{note, now, real_time};
use crate::issuer::TOKEN_LIFETIME_MS;
use crate::narrowing::{is_refreshed_ahead, with_parent};
use crate::process::Exit;
use crate::scenarios::Scenario;
use crate::workload::SANDBOX;
use crate::world::{FAULTS_END_MS, Machine, World};

/// The interval of the expensive checks. Within it, a healthy replica records on its disk what it
/// has applied.
const SAMPLE_INTERVAL_MS: u64 = 500;

/// The time that a cluster gets after a fault to elect a leader, expire tickets and move shards.
const SETTLE_MS: u64 = 8_000;

/// G14: the longest pause of writes, and the time within which a failed replica loses its shards.
const PROGRESS_BOUND_MS: u64 = 10_000;

/// The time for one mint, with its ticket and its commit.
const MINT_BOUND_MS: u64 = 2_000;

/// How far the date of a healthy replica may be from real time.
const DATE_ERROR_MAX_MS: u64 = 3_000;

/// In an overload, the invariants of the whole state are checked only at every nth position. They
/// encode thousands of users, for thousands of positions. Those of a step are always checked.
const OVERLOAD_STRIDE: u64 = 16;

static FIRST_PANIC: OnceLock<String> = OnceLock::new();

/// Makes a panic fail the run, even if a runtime or a supervisor catches it.
pub fn watch_panics() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        FIRST_PANIC.get_or_init(|| panic.to_string().replace('\n', " "));
        report(panic);
    }));
}

pub fn violated(promise: &str, details: impl Display) -> ! {
    note(format!("VIOLATED {promise}: {details}"));
    panic!("{promise} is violated");
}

/// What the checks know about one machine.
#[derive(Default)]
pub struct Evidence {
    pub is_clone: bool,
    /// Set from a loss of data until the cluster has made up for it, with the newest position at
    /// that time.
    pub loss: Option<(Loss, Position)>,
    /// The time of the most recent loss of data.
    pub lost_data_at: Option<u64>,
    /// For how long other replicas have been able to call its current process.
    pub called_for_ms: u64,
    /// The id, the state and the voters of its most recent process.
    pub replica: Option<ReplicaId>,
    pub state: Arc<State>,
    pub voters: Vec<ReplicaId>,
    /// The state at the last sample, if the replica has been healthy since.
    sampled: Option<Arc<State>>,
    /// The writes that its disk has, and knows to be committed.
    pub held: BTreeSet<ProviderId>,
}

#[derive(Default)]
pub struct Checks {
    pub excuses: Excuses,
    /// The first state that was seen at each position.
    states: BTreeMap<Position, Arc<State>>,
    /// The end of the last fault, other than a blocked issuer.
    disturbed_until: u64,
    /// When [`World::check_progress`] last saw each grant in doubt.
    in_doubt_at: BTreeMap<ProviderId, u64>,
    /// Depends on when each replica reached each state.
    digest: u64,
}

impl Checks {
    pub fn disturb_until(&mut self, until: u64) {
        self.disturbed_until = self.disturbed_until.max(until);
    }

    fn violated_unless_fork_is_excused(&mut self, promise: &'static str, details: impl Display) {
        if !self.excuses.excuse_fork(promise) {
            violated(promise, details);
        }
    }

    pub fn newest(&self) -> Arc<State> {
        self.states
            .values()
            .next_back()
            .cloned()
            .unwrap_or_default()
    }
}

/// Whether a state has the mark that a misapplied entry leaves.
fn is_corrupt(state: &State) -> bool {
    state.meta.draining.contains_key(&ReplicaId(0))
}

impl World {
    pub fn summary(&self) -> String {
        let writes = self.observed.lock().unwrap().acknowledged.len();
        let issuers = self.deployment.issuers.lock();
        let mints = issuers.requests.len();
        let narrowed = issuers
            .requests
            .values()
            .filter(|request| request.scope.is_some())
            .count();
        let scope = self.checks.excuses.summary();
        // Each new hash map advances the generator that also seeds tokio. A run that has created
        // more of them is a different run, even if its events happen to be the same.
        let next_random = RandomState::new().hash_one(0);
        let digest = self.checks.digest ^ self.checks.newest().hash() ^ next_random;
        format!(
            "{writes} writes, {mints} mints ({narrowed} narrowed), digest {digest:016x}; {scope}"
        )
    }

    pub fn check_tick(&mut self) {
        if let Some(panic) = FIRST_PANIC.get() {
            violated("no panic", panic);
        }

        for index in 0..self.machines.len() {
            self.watch_witnesses(index);
            self.check_state(index);
            self.track_disk(index);
        }
        self.check_requests();
        for details in self.observed.lock().unwrap().stale_reads.drain(..) {
            self.checks.violated_unless_fork_is_excused("G4", details);
        }
        if now().is_multiple_of(SAMPLE_INTERVAL_MS) {
            self.check_failover();
        }
    }

    /// False if the original of a clone was removed from the cluster, and has stopped for good.
    fn has_original(&self, clone: usize) -> bool {
        let replica = self.machines[clone].evidence.replica;
        self.machines
            .iter()
            .any(|machine| machine.host.index != clone && machine.evidence.replica == replica)
    }

    fn check_state(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        let Some(node) = machine.node().cloned() else {
            return;
        };
        let state = node.state();
        if Arc::ptr_eq(&state, &machine.evidence.state) {
            return;
        }

        let position = state.meta.position;
        let before = std::mem::replace(&mut machine.evidence.state, state.clone());
        machine.evidence.replica = Some(node.identity().0);
        machine.evidence.voters = node.status().voters;
        self.checks.digest = self.checks.digest.rotate_left(7) ^ (now() << 16) ^ position.0;
        if machine.evidence.is_clone && self.has_original(index) {
            self.checks.violated_unless_fork_is_excused(
                "G11",
                format!("the clone on m{index} has started"),
            );
        }

        if let Some(first) = self.checks.states.get(&position) {
            if !is_corrupt(first)
                && !is_corrupt(&state)
                && (first.meta != state.meta || first.credentials != state.credentials)
            {
                self.checks.violated_unless_fork_is_excused(
                    "G15",
                    format!("m{index} has another state at position {position}"),
                );
            }
            return;
        }

        let mut result = Ok(());
        if Scenario::for_seed(self.seed) != Scenario::Overload
            || position.0.is_multiple_of(OVERLOAD_STRIDE)
        {
            result = invariant::check(&state);
        }
        let is_next_step = before.meta.position.0 + 1 == position.0
            && !History::from_state(&before).conflicts_with(&History::from_state(&state));
        if is_next_step {
            result = result.and_then(|()| invariant::check_step(&before, &state));
        }
        if let Err(violation) = result {
            violated("invariant", violation);
        }

        self.check_settled_tickets(&state);
        self.check_new_tokens(&before, &state);
        self.check_nothing_is_deleted(&state);
        self.checks.states.insert(position, state);
    }

    /// G26: the sandbox and the audit records are all younger than their limits, whatever the
    /// clocks say.
    fn check_nothing_is_deleted(&self, state: &State) {
        let has_had_sandbox = self.checks.states.values().any(|earlier| {
            earlier.sandboxes.contains_key(&SANDBOX) && earlier.meta.position < state.meta.position
        });
        // A cluster that starts again from empty disks has no providers either.
        let is_same_cluster = state.providers.contains_key(&ProviderId(0));
        if has_had_sandbox && is_same_cluster && !state.sandboxes.contains_key(&SANDBOX) {
            violated("G26", "the sandbox was deleted");
        }
        if state.meta.audit_anchor.number > 0 || state.meta.routine_anchor.number > 0 {
            violated("G26", "audit records were deleted");
        }
    }

    /// The cluster time of the running replica that is furthest behind.
    fn cluster_time(&self) -> UnixMs {
        let times = self
            .machines
            .iter()
            .filter_map(Machine::node)
            .map(|node| node.now());
        times
            .min()
            .unwrap_or_default()
            .max(UnixMs::from_wall_clock(real_time()))
    }

    fn track_disk(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        let is_stalled = {
            let host = machine.host.lock();
            now()
                < machine
                    .paused_until
                    .max(host.disk_hangs_until)
                    .max(host.disk_crawls_until)
        };
        let (Some(node), false) = (machine.node().cloned(), is_stalled) else {
            machine.evidence.sampled = None;
            return;
        };
        if !now().is_multiple_of(SAMPLE_INTERVAL_MS) {
            return;
        }

        let Some(durable) = machine.evidence.sampled.replace(node.state()) else {
            return;
        };
        machine.evidence.voters = node.status().voters;
        machine.evidence.held.extend(durable.providers.keys());

        // A replaced disk is made up for when its old replica has no vote any more.
        let has_caught_up = machine
            .evidence
            .loss
            .is_some_and(|(_, position)| durable.meta.position > position);
        let exists = |id: &ReplicaId| {
            self.machines
                .iter()
                .any(|machine| machine.evidence.replica == Some(*id))
        };
        if has_caught_up && node.impairment().is_none() && node.status().voters.iter().all(exists) {
            self.machines[index].evidence.loss = None;
        }
    }

    pub fn check_exit(&mut self, index: usize, exit: &Exit) {
        let machine = &self.machines[index];
        let details = format!("m{index} has exited with {exit:?}");
        match exit {
            Exit::Terminated | Exit::Removed => {}
            Exit::Cloned | Exit::AddressTaken if machine.evidence.is_clone => {}
            Exit::AddressTaken if machine.copies_address_of.is_some() => {}
            Exit::Damaged if machine.evidence.loss.is_some() => {}
            Exit::Damaged => violated("G4", details),
            // A first start, and the repair of a log, have to create files.
            Exit::Other(_)
                if machine.started_at < machine.host.lock().disk.full_until
                    && machine.node().is_none() => {}
            Exit::Other(_) if machine.host.lock().disk.is_broken => {}
            Exit::Other(_) | Exit::AddressTaken => violated("G14", details),
            Exit::Cloned | Exit::SetBack => {
                self.checks.violated_unless_fork_is_excused("G11", details)
            }
            Exit::Forked => {
                self.check_is_minority(index);
                self.checks.violated_unless_fork_is_excused("G4", details);
            }
            Exit::Differs => self.check_is_minority(index),
        }
    }

    /// Checks that the voters who agree with a replica that was stopped are no majority.
    fn check_is_minority(&self, index: usize) {
        let own = &self.machines[index].evidence;
        // A replica can misapply an entry and be stopped while it starts, before its state is
        // visible from outside.
        let has_misapplied = self.machines[index].host.lock().has_misapplied;
        if own.loss.is_some() || own.is_clone || has_misapplied || is_corrupt(&own.state) {
            return;
        }

        // G25: the only voter stops for a member that it has never admitted, however little data
        // that member has.
        let is_stranger = |id: ReplicaId| id.0 >= own.state.meta.next_replica;
        let has_stranger = self
            .machines
            .iter()
            .any(|machine| machine.evidence.replica.is_some_and(is_stranger));
        if own.voters.len() == 1 && has_stranger {
            return;
        }

        let opposes = |other: &Evidence| {
            other.loss.is_some()
                || is_corrupt(&other.state)
                || History::from_state(&other.state)
                    .conflicts_with(&History::from_state(&own.state))
        };
        let agrees = |voter: &&ReplicaId| {
            let evidence = self.machines.iter().map(|machine| &machine.evidence);
            let copies: Vec<_> = evidence
                .filter(|other| other.replica == Some(**voter))
                .collect();
            !copies.is_empty() && !copies.into_iter().any(opposes)
        };
        let allies = own.voters.iter().filter(agrees).count();
        let voters = self
            .machines
            .iter()
            .map(|machine| machine.evidence.voters.len())
            .max()
            .unwrap();
        if 2 * allies > voters {
            violated(
                "majority",
                format!("m{index} was stopped, although {allies} of {voters} voters agree with it"),
            );
        }
    }

    /// G14: the machine `index` has had `fault` from `since` on, and all others are healthy.
    pub fn check_progress(&mut self, fault: Fault, index: usize, since: u64) {
        let state = self.checks.newest();
        let replica = self.machines[index].evidence.replica;
        if now() > since + PROGRESS_BOUND_MS
            && state
                .shards
                .values()
                .any(|shard| Some(shard.replica) == replica)
        {
            violated("G14", format!("m{index} keeps its shards"));
        }

        let last_write = self
            .observed
            .lock()
            .unwrap()
            .acknowledged
            .last()
            .map_or(0, |id| id.0 as u64);
        if now() > last_write.max(since) + PROGRESS_BOUND_MS {
            violated("G14", format!("no write has succeeded since {last_write}"));
        }

        for (id, credential) in &state.credentials {
            if !is_refreshed_ahead(credential) {
                continue;
            }
            let is_in_doubt = with_parent(&state, credential)
                .flat_map(|credential| &credential.refresh)
                .any(|refresh| refresh.lost.is_some());
            // An owner that cannot send its result leaves a doubt, as one that is killed does.
            if is_in_doubt && fault == Fault::NoConnectionsOut {
                self.checks.in_doubt_at.insert(id.provider, now());
                continue;
            }
            // A narrowed token gets the ticket only after the retry of its parent.
            let in_doubt_at = self.checks.in_doubt_at.get(&id.provider);
            if credential.is_derived() && in_doubt_at.is_some_and(|at| now() < at + MINT_BOUND_MS) {
                continue;
            }
            if is_in_doubt
                || credential
                    .value
                    .iter()
                    .any(|value| value.is_expired(UnixMs::from_wall_clock(real_time())))
            {
                violated(
                    "G14",
                    format!(
                        "grant {} is {}",
                        id.provider.0,
                        if is_in_doubt { "in doubt" } else { "expired" }
                    ),
                );
            }
        }
    }

    /// While the cluster is otherwise healthy, no token expires if one replica reaches its issuer.
    fn check_failover(&mut self) {
        let due_at = now().saturating_sub(TOKEN_LIFETIME_MS / 2);
        if due_at < self.checks.disturbed_until + SETTLE_MS {
            return;
        }

        let state = self.checks.newest();
        let cluster_time = self.cluster_time();
        let issuers = self.deployment.issuers.lock();
        for credential in state.credentials.values() {
            let refresh = credential.refresh.as_ref().unwrap();
            let can_mint = |machine: &Machine| {
                state
                    .shards
                    .values()
                    .any(|shard| Some(shard.replica) == machine.evidence.replica)
                    && !issuers
                        .blocked
                        .contains_key(&(machine.host.index, refresh.config.token_url.as_str()))
            };

            let is_expired = credential
                .value
                .iter()
                .all(|value| value.is_expired(cluster_time));
            // The retry of a mint in doubt deliberately waits until the token is about to expire.
            let may_wait = with_parent(&state, credential)
                .flat_map(|credential| &credential.refresh)
                .any(|r| r.lost.is_some() || r.health().is_final || r.refused_since().is_some());
            if is_expired
                && !may_wait
                && is_refreshed_ahead(credential)
                && self.machines.iter().any(can_mint)
            {
                let details = format!(
                    "the token of grant {} has expired: {}",
                    credential.id.provider.0,
                    refresh.health().cause
                );
                if !self.checks.excuses.excuse_outage("failover") {
                    violated("failover", details);
                }
            }
        }
    }

    /// Returns what still keeps the cluster from being healthy after the faults.
    pub fn check_recovered(&mut self) -> Result<(), String> {
        let acknowledged = self.observed.lock().unwrap().acknowledged.clone();
        let Some(fresh_write) = acknowledged
            .range(ProviderId(FAULTS_END_MS.into())..)
            .next()
        else {
            return Err("no write succeeds".to_owned());
        };

        let newest = self.checks.newest();
        for machine in self.machines.iter().filter(|machine| !machine.is_spare) {
            let is_current = |node: &Node| {
                node.impairment().is_none() && node.state().providers.contains_key(fresh_write)
            };
            if !machine.node().is_some_and(is_current) {
                return Err(format!("m{} has not caught up", machine.host.index));
            }
        }
        if let Some(lost) = acknowledged
            .iter()
            .find(|id| !newest.providers.contains_key(*id))
        {
            self.checks
                .violated_unless_fork_is_excused("G4", format!("the write at {} is lost", lost.0));
        }

        // Whatever wrong clocks have denied works again on every replica.
        for node in self.machines.iter().filter_map(Machine::node) {
            let state = node.state();
            let date_error_ms = state.date(node.now()).0.abs_diff(real_time().0);
            let is_denied = state.sandboxes.values().any(|s| s.is_expired(node.now()));
            if date_error_ms > DATE_ERROR_MAX_MS || is_denied {
                let replica = node.identity().0;
                return Err(format!(
                    "the date of replica {replica} is off by {date_error_ms} ms; its sandbox is denied: {is_denied}"
                ));
            }
        }

        let issuers = self.deployment.issuers.lock();
        for (id, credential) in &newest.credentials {
            let is_lost = issuers.grants.get(&id.provider).is_some_and(|grant| {
                grant.has_refused_reuse && !self.is_recoverable(&issuers, grant)
            });
            let is_fresh = credential
                .due()
                .is_some_and(|(at, _)| at > newest.meta.clock)
                && credential
                    .refresh
                    .iter()
                    .all(|refresh| refresh.failures() == 0)
                && credential.open_ticket().is_none();
            if !is_fresh && !is_lost && !credential.is_unused() && !credential.is_template() {
                return Err(format!(
                    "{} of grant {} is not minted",
                    id.key, id.provider.0
                ));
            }
        }
        Ok(())
    }

    /// Each acknowledged write that a disk held is still on some disk, unless a fault took it from
    /// the disks that held it.
    pub fn check_last_copies(&mut self) {
        let mut missing = self.observed.lock().unwrap().acknowledged.clone();
        missing.retain(|id| {
            self.machines
                .iter()
                .any(|machine| machine.evidence.held.contains(id))
        });

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        for index in 0..self.machines.len() {
            self.stop(index, Crash::Kill);
            if missing.is_empty() {
                continue;
            }

            let root = self.machines[index].host.lock().disk.root.clone();
            let scratch = tempfile::tempdir_in(&self.dir).unwrap();
            if let Ok(Inspection::Intact(state)) =
                runtime.block_on(evermint_replica::inspect(&root, scratch.path()))
            {
                missing.retain(|id| !state.providers.contains_key(id));
            }
        }

        if let Some(id) = missing.first() {
            violated(
                "last copy",
                format!(
                    "{} writes are on no disk any more, such as the one at {}",
                    missing.len(),
                    id.0
                ),
            );
        }
    }
}
