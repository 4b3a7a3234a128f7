//! One run: a cluster starts and grows, suffers random faults under load, and has to recover when
//! they end.

use std::sync::Arc;

use evermint_core::port::StateView as _;
use evermint_core::time::UnixMs;
use evermint_replica::Node;
use evermint_seal::Kek;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;
use tracing_subscriber::fmt::format::Writer;

use crate::checks::{self, Checks, Evidence};
use crate::disk::{Crash, Disk, Image};
use crate::host::{self, Host, Hosts, TICK_MS, note, now};
use crate::issuer::Issuers;
use crate::mutant::Mutant;
use crate::narrowing;
use crate::network::{Network, address};
use crate::process::{Deployment, Exit, Process};
use crate::scenarios::Scenario;
use crate::system;
use crate::workload::{self, Observed};

/// No fault lasts beyond this time, except in a scenario that moves [`World::faults_end_at`].
pub const FAULTS_END_MS: u64 = 42_000;

/// The longest recovery: a connection times out (10 s), a replaced disk joins (10 s), and an owner
/// that could not reach a leader ends its backoff (30 s). A ticket and its doubt end within that
/// time.
const RECOVERY_MS: u64 = 50_000;

/// The leader corrects a cluster clock that is ahead once it has led for a few seconds.
const CORRECTION_MS: u64 = 7_000;

/// When the operator adds `--peers` to the settings of a first replica that began without them.
const PEERS_LISTED_AT_MS: u64 = 5_000;

/// How long a cluster that needs its operator is left running, so that repair has time to do harm.
const AFTERMATH_MS: u64 = 15_000;

pub struct World {
    pub seed: u64,
    pub rng: SmallRng,
    pub machines: Vec<Machine>,
    pub network: Network,
    pub deployment: Deployment,
    pub observed: Observed,
    pub checks: Checks,
    pub dir: TempDir,
    /// Whether faults destroy data only on a minority of the voters at a time.
    pub spares_a_majority: bool,
    /// Whether readers bring the retries of failed mints forward.
    pub has_readers: bool,
    /// Whether [`Fault::PowerCutInMint`](crate::faults::Fault::PowerCutInMint) is waiting for its
    /// moment.
    pub cuts_power_in_mint: bool,
    /// The time from which the cluster has to recover.
    pub faults_end_at: u64,
}

pub struct Machine {
    pub host: &'static Host,
    pub process: Option<Process>,
    /// When the supervisor starts a process, if none runs. `None` for a spare, and for a replica
    /// that waits for an operator.
    pub starts_at: Option<u64>,
    pub started_at: u64,
    pub paused_until: u64,
    /// Whether its settings have `--peers`.
    pub lists_peers: bool,
    /// The machine from whose settings it has copied `--peer-advertise`.
    pub copies_address_of: Option<usize>,
    pub snapshots: Vec<MachineSnapshot>,
    pub is_spare: bool,
    pub evidence: Evidence,
}

/// An earlier state of a machine's disk and settings.
#[derive(Clone)]
pub struct MachineSnapshot {
    pub disk: Image,
    pub lists_peers: bool,
}

impl Machine {
    pub fn node(&self) -> Option<&Node> {
        self.process.as_ref()?.node()
    }
}

impl World {
    pub fn new(seed: u64, mutant: Option<Mutant>) -> Self {
        let dir = tempfile::tempdir_in("/dev/shm")
            .or_else(|_| tempfile::tempdir())
            .unwrap();
        checks::watch_panics();
        if let Ok(filter) = std::env::var("RUST_LOG") {
            // Another thread does this, because it would use up random numbers of this one.
            let timer: fn(&mut Writer) -> std::fmt::Result = |out| write!(out, "@{}", now());
            let init = move || {
                tracing_subscriber::fmt()
                    .with_env_filter(filter)
                    .with_writer(std::io::stderr)
                    .with_ansi(false)
                    .with_timer(timer)
                    .init()
            };
            std::thread::spawn(init).join().unwrap();
        }
        system::seed_entropy(seed);
        evermint_runtime::install(&Hosts);
        evermint_failpoint::plant_defects(move |defect| crate::host::has_defect(mutant, defect));

        let mut rng = SmallRng::seed_from_u64(seed);
        let size = *[1, 2, 3, 3, 3, 3, 3, 3, 3, 5].choose(&mut rng).unwrap();
        let machines: Vec<Machine> = (0..=size)
            .map(|index| {
                let root = dir.path().canonicalize().unwrap().join(index.to_string());
                let mut disk = Disk::new(root, SmallRng::from_rng(&mut rng));
                disk.ignores_journal_syncs = mutant == Some(Mutant::JournalIsNotSynced);
                let joins_at = if index == 0 {
                    0
                } else {
                    rng.random_range(2_000..5_000)
                };
                Machine {
                    host: Host::new(index, disk, *[1, 5, 30].choose(&mut rng).unwrap()),
                    process: None,
                    starts_at: (index < size).then_some(joins_at),
                    started_at: 0,
                    paused_until: 0,
                    lists_peers: index > 0 || rng.random(),
                    copies_address_of: None,
                    snapshots: Vec::new(),
                    is_spare: index == size,
                    evidence: Evidence::default(),
                }
            })
            .collect();

        let hosts: Vec<_> = machines.iter().map(|machine| machine.host).collect();
        // The last choice is a round trip of about 300 ms.
        let latency_ms = match rng.random_range(0..10) {
            0..5 => 0..=5,
            5..9 => 0..=50,
            _ => 120..=130,
        };
        let deployment = Deployment {
            copies_address_of: None,
            kek: Kek::generate().unwrap(),
            peers: (0..=size).map(address).collect(),
            // With the short log, a replica that was away needs a snapshot.
            log_bytes: *[6_000, u64::MAX].choose(&mut rng).unwrap(),
            // Only with long pauses does it matter which mints have probed an outage.
            backoff_cap_ms: match Scenario::for_seed(seed) {
                Scenario::LastingOutage if size >= 3 => 30_000,
                _ => 10_000,
            },
            // Requests to a metadata server have no circuit breaker.
            issuers: Arc::new(Issuers::new(*[1, 2, u32::MAX].choose(&mut rng).unwrap())),
            mutant,
        };
        deployment.issuers.lock().keeps_grants = seed.is_multiple_of(3);
        note(format!(
            "{size} replicas, a log of {} bytes",
            deployment.log_bytes
        ));

        Self {
            seed,
            network: Network::new(seed, latency_ms, &hosts),
            spares_a_majority: rng.random_ratio(2, 3),
            has_readers: rng.random(),
            cuts_power_in_mint: false,
            faults_end_at: FAULTS_END_MS,
            rng,
            machines,
            deployment,
            observed: Observed::default(),
            checks: Checks::default(),
            dir,
        }
    }

    /// Panics if a check fails.
    pub fn run(mut self) {
        self.set_up();
        self.suffer_faults();

        note("the faults end");
        self.await_recovery();
        self.check_last_copies();
        note(format!("passed: {}", self.summary()));
    }

    fn set_up(&mut self) {
        while self.machines[0].node().is_none() {
            assert!(
                now() < 5_000,
                "the first replica waits for peers that have never run"
            );
            self.tick();
        }

        let kek = self.deployment.kek.clone();
        self.machines[0]
            .process
            .as_ref()
            .unwrap()
            .call(|node| workload::set_up(node, kek));
        while self.machines[0]
            .node()
            .unwrap()
            .state()
            .sandboxes
            .is_empty()
        {
            self.tick();
        }
        if self.has_narrowings() {
            self.machines[0]
                .process
                .as_ref()
                .unwrap()
                .call(narrowing::set_up);
        }
        self.take_snapshot(0);
    }

    /// Half of the seeds of each scenario have narrowed tokens.
    fn has_narrowings(&self) -> bool {
        self.seed % 64 < 32
    }

    fn await_recovery(&mut self) {
        loop {
            for _ in 0..50 {
                self.call_api();
                self.tick();
            }

            let Err(problem) = self.check_recovered() else {
                return;
            };
            let waited = now() - self.faults_end_at;
            if waited >= AFTERMATH_MS && self.checks.excuses.excuse_outage("liveness") {
                return;
            }
            let has_jumped = self
                .checks
                .newest()
                .meta
                .clock
                .since(UnixMs::from_wall_clock(host::real_time()))
                .as_secs()
                > 0;
            if waited >= RECOVERY_MS + if has_jumped { CORRECTION_MS } else { 0 } {
                self.check_grants_survived();
                checks::violated("liveness", problem);
            }
        }
    }

    pub fn happens_every(&mut self, interval_ms: u32) -> bool {
        self.rng.random_ratio(TICK_MS as u32, interval_ms)
    }

    pub fn call_api(&mut self) {
        if !self.happens_every(300) {
            return;
        }
        let Some(process) = &self.machines.choose(&mut self.rng).unwrap().process else {
            return;
        };

        process.call(workload::expire_sandbox);
        if self.has_readers {
            process.call(workload::demand_tokens);
        }

        let observed = self.observed.clone();
        match self.rng.random_range(0..60) {
            0 => process.call(workload::create_and_delete),
            1..3 if self.has_narrowings() && now() < FAULTS_END_MS => {
                process.call(narrowing::start_task)
            }
            1..20 => process.call(|node| workload::read(node, observed)),
            _ => process.call(|node| workload::write(node, observed)),
        }
    }

    pub fn take_snapshot(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        if !machine.is_spare {
            let disk = machine.host.lock().disk.image_after(Crash::PowerCut);
            let lists_peers = machine.lists_peers;
            machine
                .snapshots
                .push(MachineSnapshot { disk, lists_peers });
        }
    }

    pub fn tick(&mut self) {
        if now() == PEERS_LISTED_AT_MS && self.machines[0].evidence.loss.is_none() {
            self.machines[0].lists_peers = true;
        }

        for index in 0..self.machines.len() {
            self.run_machine(index);
        }
        self.cut_power_in_mint();
        self.network.tick();
        self.check_tick();
        host::advance();
    }

    fn run_machine(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        if machine.process.is_none() && machine.starts_at.is_some_and(|at| at <= now()) {
            note(format!("m{index} starts"));
            let mut deployment = self.deployment.clone();
            deployment.copies_address_of = machine.copies_address_of;
            if !machine.lists_peers {
                deployment.peers.clear();
            }
            machine.process = Some(Process::start(machine.host, deployment));
            machine.evidence.called_for_ms = 0;
            machine.started_at = now();
        }
        let Some(process) = &machine.process else {
            return;
        };
        if now() < machine.paused_until {
            return;
        }

        process.tick();
        if machine.host.has_crashed() {
            note(format!("m{index} crashes"));
            self.stop(index, Crash::Kill);
        } else if let Some(exit) = process.exit() {
            note(format!("m{index} exits: {exit:?}"));
            self.check_exit(index, &exit);
            self.stop(index, Crash::Kill);
            self.follow_advice(index, &exit);
        }
    }

    /// Does what the manual tells an operator to do after this exit.
    fn follow_advice(&mut self, index: usize, exit: &Exit) {
        match exit {
            Exit::Terminated => {}
            Exit::Other(_) => self.machines[index].starts_at = Some(now() + 1_000),
            Exit::Forked | Exit::SetBack => self.machines[index].starts_at = None,
            Exit::Damaged | Exit::Differs => self.replace_disk(index),
            Exit::AddressTaken if !self.machines[index].evidence.is_clone => {
                self.machines[index].starts_at = Some(now() + 5_000);
            }
            Exit::Removed | Exit::Cloned | Exit::AddressTaken => {
                let machine = &mut self.machines[index];
                machine.host.lock().disk.load(&Image::default());
                machine.snapshots.clear();
                machine.evidence = Evidence::default();
                machine.starts_at = None;
                machine.lists_peers = true;
                machine.is_spare = true;
            }
        }
    }

    /// Ends the process of a machine, if it has one, and returns what is on its disk.
    pub fn stop(&mut self, index: usize, crash: Crash) -> Image {
        let machine = &mut self.machines[index];
        let image = {
            let disk = &mut machine.host.lock().disk;
            disk.fuse = None;
            disk.wreck.take().unwrap_or_else(|| disk.image_after(crash))
        };

        // Destructors can still write to files and sockets. Both are replaced afterwards.
        machine.process = None;
        machine.paused_until = 0;
        machine.host.lock().disk.load(&image);
        self.network.reset(index);
        self.checks.disturb_until(now());
        image
    }
}
