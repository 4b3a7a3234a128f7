//! The faults. Each one strikes at a random time and place, and they overlap freely.

use evermint_core::id::ProviderId;
use evermint_core::mint::FailureClass;
use evermint_core::port::StateView as _;
use evermint_core::strategy::ReplayPolicy;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};

use crate::disk::{Crash, Image};
use crate::excuses::Loss;
use crate::host::{DAY_MS, note, now};
use crate::issuer::ISSUERS;
use crate::network::Cut;
use crate::workload::CREDENTIALS;
use crate::world::{FAULTS_END_MS, World};

/// The errors of wrong clocks: 50 minutes, two hours, a day, and more than the age up to which
/// audit records are kept.
const CLOCK_ERRORS_MS: [u64; 4] = [3_000_000, 7_200_000, DAY_MS, 400 * DAY_MS];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A kill or a power cut, directly before one of the next file operations.
    Crash,
    PowerCutOfAll,
    GracefulRestart,
    Pause,
    Partition,
    FullDisk,
    AllDisksFull,
    HungDisk,
    SlowDisk,
    NoConnectionsIn,
    NoConnectionsOut,
    DamagedDisk,
    RestoredDisk,
    /// All machines lose power, and any number of them come back with a restored disk.
    RestoredAfterOutage,
    ReplacedDisk,
    ClonedReplica,
    MisappliedEntry,
    /// A spare joins, or a member is removed.
    Membership,
    /// One replica cannot reach one issuer.
    BlockedIssuer,
    /// An issuer refuses valid material for a while.
    Refusal,
    /// The wall clock of one machine is ahead or behind for a while.
    WrongClock,
    /// The wall clocks of all machines are ahead for a while.
    AllClocksAhead,
    /// A machine resumes with a wrong hardware clock: its wall clock and its boot time jump. NTP
    /// corrects only the wall clock.
    WrongResume,
    /// The power fails on the next machine that is about to commit a new refresh token.
    PowerCutInMint,
}

impl Fault {
    /// Restored disks and blocked issuers are listed several times, because they have the most
    /// variants.
    const WEIGHTED: &[Self] = &[
        Self::Crash,
        Self::Crash,
        Self::PowerCutOfAll,
        Self::GracefulRestart,
        Self::Pause,
        Self::Partition,
        Self::Partition,
        Self::FullDisk,
        Self::AllDisksFull,
        Self::HungDisk,
        Self::SlowDisk,
        Self::NoConnectionsIn,
        Self::NoConnectionsOut,
        Self::DamagedDisk,
        Self::RestoredDisk,
        Self::RestoredDisk,
        Self::RestoredDisk,
        Self::RestoredAfterOutage,
        Self::ReplacedDisk,
        Self::ClonedReplica,
        Self::MisappliedEntry,
        Self::Membership,
        Self::BlockedIssuer,
        Self::BlockedIssuer,
        Self::BlockedIssuer,
        Self::Refusal,
        Self::Refusal,
        Self::WrongClock,
        Self::WrongClock,
        Self::AllClocksAhead,
        Self::WrongResume,
        Self::PowerCutInMint,
    ];

    /// The partial failures that a healthy majority has to work around, however long they last
    /// (G14).
    pub const PARTIAL: &[Self] = &[
        Self::FullDisk,
        Self::HungDisk,
        Self::SlowDisk,
        Self::NoConnectionsIn,
        Self::NoConnectionsOut,
    ];

    /// Each run has only a few kinds of faults (swarm testing). With all of them, no kind would
    /// strike twice.
    pub fn choose_kinds(rng: &mut SmallRng) -> Vec<Self> {
        let count = rng.random_range(1..=5);
        Self::WEIGHTED.sample(rng, count).copied().collect()
    }
}

impl World {
    pub fn inject_somewhere(&mut self, fault: Fault) {
        let Some(&index) = self.machines_in_use().choose(&mut self.rng) else {
            return;
        };
        let destroys_data = matches!(
            fault,
            Fault::DamagedDisk | Fault::RestoredDisk | Fault::ReplacedDisk
        );
        if destroys_data && !self.may_lose_data(index) {
            return;
        }

        let until = self.some_time_within(if fault == Fault::BlockedIssuer {
            60_000
        } else {
            9_000
        });
        self.inject(fault, index, until);
    }

    fn may_lose_data(&self, index: usize) -> bool {
        !self.spares_a_majority || self.survives_loss_of(index)
    }

    pub fn machines_in_use(&self) -> Vec<usize> {
        (0..self.machines.len())
            .filter(|index| self.machines[*index].starts_at.is_some())
            .collect()
    }

    pub fn inject(&mut self, fault: Fault, index: usize, until: u64) {
        note(format!("{fault:?} at m{index} until {until}"));
        if !matches!(fault, Fault::BlockedIssuer | Fault::Refusal) {
            self.checks.disturb_until(until);
        }

        let machine = &mut self.machines[index];
        match fault {
            Fault::Crash => {
                let crash = *[Crash::Kill, Crash::PowerCut]
                    .choose(&mut self.rng)
                    .unwrap();
                machine.host.lock().disk.fuse = Some((self.rng.random_range(0..30), crash));
                self.restart_at(index, until);
            }
            Fault::PowerCutOfAll => {
                for index in self.machines_in_use() {
                    self.stop(index, Crash::PowerCut);
                    let at = self.some_time_within(6_000);
                    self.restart_at(index, at);
                }
            }
            Fault::RestoredAfterOutage => self.restore_after_outage(),
            Fault::GracefulRestart => {
                if let Some(process) = &machine.process {
                    process.terminate();
                }
                self.restart_at(index, until);
            }
            Fault::Pause => machine.paused_until = until,
            Fault::Partition => self.partition(index, until),
            Fault::FullDisk => machine.host.lock().disk.full_until = until,
            Fault::AllDisksFull => {
                for machine in &self.machines {
                    machine.host.lock().disk.full_until = until;
                }
            }
            Fault::HungDisk => {
                let mut host = machine.host.lock();
                host.disk_hangs_until = host.disk_hangs_until.max(until);
            }
            Fault::SlowDisk => machine.host.lock().disk_crawls_until = until,
            Fault::NoConnectionsIn => machine.host.sockets.inbound.block_until(until),
            Fault::NoConnectionsOut => machine.host.sockets.outbound.block_until(until),
            Fault::DamagedDisk => self.damage_disk(index, until),
            Fault::RestoredDisk => self.restore_disk(index, until),
            Fault::ReplacedDisk => {
                self.replace_disk(index);
                self.restart_at(index, until);
            }
            Fault::ClonedReplica => self.clone_replica(index),
            Fault::MisappliedEntry => machine.host.lock().misapplies_next_entry = true,
            Fault::Membership => self.change_membership(index),
            Fault::BlockedIssuer => {
                let issuer = *ISSUERS.choose(&mut self.rng).unwrap();
                self.deployment
                    .issuers
                    .lock()
                    .blocked
                    .insert((index, issuer), until);
            }
            Fault::Refusal => self.refuse_valid_material(until),
            Fault::WrongClock | Fault::AllClocksAhead | Fault::WrongResume => {
                self.set_clocks_wrong(fault, index, until);
            }
            Fault::PowerCutInMint => self.cuts_power_in_mint = true,
        }
    }

    fn refuse_valid_material(&mut self, until: u64) {
        let grant = self.rng.random_range(0..CREDENTIALS.len());

        // After `invalid_grant`, a single-use token may be spent, and is rightly never sent again.
        let is_reusable = matches!(CREDENTIALS[grant], None | Some(ReplayPolicy::Safe));
        let class = if is_reusable && self.rng.random_ratio(3, 4) {
            FailureClass::GrantRefused
        } else {
            FailureClass::ConfigRefused
        };

        note(format!("grant {grant} is refused: {class:?}"));
        let mut issuers = self.deployment.issuers.lock();
        issuers
            .refusals
            .insert(ProviderId(grant as u128), (class, until));
    }

    fn set_clocks_wrong(&mut self, fault: Fault, index: usize, until: u64) {
        let jump_ms = *CLOCK_ERRORS_MS.choose(&mut self.rng).unwrap();
        let is_behind = fault == Fault::WrongClock && self.rng.random();
        let error_ms = jump_ms.cast_signed() * if is_behind { -1 } else { 1 };
        note(format!("the error is {error_ms} ms"));

        for machine in &self.machines {
            if fault == Fault::AllClocksAhead || machine.host.index == index {
                machine.host.lock().wall_error = (error_ms, until);
            }
        }
        if fault == Fault::WrongResume {
            self.machines[index].host.lock().boot_jump_ms += jump_ms;
        }

        // A jump makes a refusal look old, and only a reader shortens the long pause that follows.
        self.has_readers = true;
    }

    /// Carries out [`Fault::PowerCutInMint`] if a machine has proposed a commit in this tick.
    pub fn cut_power_in_mint(&mut self) {
        if !self.cuts_power_in_mint || now() >= FAULTS_END_MS {
            return;
        }

        let issuers = self.deployment.issuers.lock();
        let mut requests = issuers.requests.values();
        let committing = requests.find(|r| r.has_rotated && r.journalled_at == Some(now()));
        let Some(index) = committing.map(|request| request.machine) else {
            return;
        };
        drop(issuers);

        note(format!("the power fails on m{index}"));
        self.cuts_power_in_mint = false;
        self.stop(index, Crash::PowerCut);
        let at = self.some_time_within(9_000);
        self.restart_at(index, at);
    }

    fn some_time_within(&mut self, span_ms: u64) -> u64 {
        FAULTS_END_MS.min(now() + self.rng.random_range(0..span_ms))
    }

    fn restart_at(&mut self, index: usize, at: u64) {
        let machine = &mut self.machines[index];
        machine.starts_at = Some(at);

        // The others may need a while to reach a machine that has come back, as after a change of
        // DNS.
        let reachable_at = at + self.rng.random_range(0..5_000);
        if self.rng.random_ratio(1, 3) {
            note(format!("m{index} refuses connections until {reachable_at}"));
            machine.host.sockets.inbound.block_until(reachable_at);
        }
        self.checks.disturb_until(reachable_at);
    }

    /// Cuts a machine off from all others, or from some of them.
    fn partition(&mut self, index: usize, until: u64) {
        let cut = *[Cut::Delays, Cut::Drops].choose(&mut self.rng).unwrap();
        let is_total: bool = self.rng.random();
        for other in (0..self.machines.len()).filter(|other| *other != index) {
            if is_total || self.rng.random() {
                note(format!("the link from m{index} to m{other}: {cut:?}"));
                self.network.cut(index, other, cut, until);
            }
        }

        // A connection that has lost packets is useless until its keepalive times out.
        self.checks.disturb_until(until + 10_000);
    }

    fn damage_disk(&mut self, index: usize, until: u64) {
        let mut image = self.stop(index, Crash::Kill);
        if let Some(damage) = image.damage(&mut self.rng) {
            note(damage);
            self.overwrite_disk(index, &image, Loss::Detectable);
        }
        self.restart_at(index, until);
    }

    fn restore_disk(&mut self, index: usize, until: u64) {
        let snapshots = &self.machines[index].snapshots;
        if let Some(number) = (0..snapshots.len()).choose(&mut self.rng) {
            self.restore_snapshot(index, number, until);
        }
    }

    /// Returns a machine to one of its snapshots, with the settings that it had then.
    pub fn restore_snapshot(&mut self, index: usize, number: usize, until: u64) {
        note(format!("m{index} gets its snapshot {number}"));
        let snapshot = self.machines[index].snapshots[number].clone();

        self.overwrite_disk(index, &snapshot.disk, Loss::Silent);
        self.machines[index].lists_peers = snapshot.lists_peers;
        self.restart_at(index, until);
    }

    fn restore_after_outage(&mut self) {
        for index in self.machines_in_use() {
            self.stop(index, Crash::PowerCut);

            // The spread is long enough for the first machines to elect a leader without the
            // others.
            let at = self.some_time_within(20_000);
            self.restart_at(index, at);
            if self.may_lose_data(index) && self.rng.random_ratio(2, 3) {
                self.restore_disk(index, at);
            }
        }
    }

    pub fn replace_disk(&mut self, index: usize) {
        self.overwrite_disk(index, &Image::default(), Loss::Detectable);
        self.machines[index].snapshots.clear();
        self.machines[index].lists_peers = true;
    }

    fn overwrite_disk(&mut self, index: usize, image: &Image, loss: Loss) {
        self.stop(index, Crash::Kill);
        self.machines[index].host.lock().disk.load(image);
        self.note_loss(index, loss);
    }

    fn clone_replica(&mut self, original: usize) {
        if self.machines[original].node().is_some()
            && let Some(copy) = self.start_spare()
        {
            let image = self.machines[original]
                .host
                .lock()
                .disk
                .image_after(Crash::PowerCut);
            self.machines[copy].host.lock().disk.load(&image);
            self.machines[copy].evidence.is_clone = true;
        }
    }

    fn change_membership(&mut self, at: usize) {
        if self.rng.random() && self.start_spare().is_some() {
            return;
        }

        let machine = &self.machines[at];
        let members = machine.node().map(|node| node.state()).unwrap_or_default();
        if let Some(&replica) = members.replicas.keys().choose(&mut self.rng)
            && let Some(process) = &machine.process
        {
            note(format!("an operator removes replica {replica}"));
            process.call(|node| async move {
                drop(
                    node.remove_replica(
                        None,
                        evermint_core::command::RemoveReplica::unconditional(replica),
                    )
                    .await,
                )
            });
        }
    }

    fn start_spare(&mut self) -> Option<usize> {
        let spare = self.machines.iter_mut().find(|machine| machine.is_spare)?;
        spare.is_spare = false;
        spare.starts_at = Some(now());
        Some(spare.host.index)
    }
}
