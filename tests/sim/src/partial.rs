//! Partial failures: disks that hang or crawl, connections that fail in one direction, and
//! distance. They test reads and mints here. Whether a cluster works around them (G14) is checked
//! on real replicas, in `tests/replica-sim`.

use evermint_core::id::ReplicaId;
use evermint_core::time::{MonoMs, millis};
use evermint_protocol::progress::{
    Follower, Impairment, PROBE_INTERVAL, STALL, may_own_shards, successor,
};

use crate::config::{Partial, Slot};
use crate::hardware::Time;
use crate::world::{EventKind, Global, Local, World};

/// How often a sync that hangs looks whether the fault has ended, in milliseconds.
pub(crate) const HUNG_POLL: u64 = 250;

/// The running partial failures.
#[derive(Debug, Default)]
pub(crate) struct PartialFailures {
    /// Each with its machine, its start and its end.
    pub(crate) faults: Vec<(Slot, Partial, Time, Time)>,
}

/// What the leader has heard of another machine. Times are the leader's boot time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heard {
    pub(crate) heartbeat: MonoMs,
    /// Its newest answer to an append.
    pub(crate) receipt: MonoMs,
    pub(crate) impairment: Option<Impairment>,
}

impl World {
    pub(crate) fn impair(&mut self, slot: Slot, what: Partial, length: u64) {
        self.coverage.note(match what {
            Partial::DiskHangs => "disks that hang",
            Partial::DiskCrawls(_) => "disks that crawl",
            Partial::NoConnectionsIn | Partial::NoConnectionsOut => "one-way connections",
            Partial::Distance(_) => "distant replicas",
        });
        let fault = (slot, what, self.now, self.now + length);
        self.partial.faults.push(fault);
        self.after(length, EventKind::Global(Global::Repaired(slot)));
    }

    pub(crate) fn repaired(&mut self, slot: Slot) {
        let now = self.now;
        self.partial.faults.retain(|(.., end)| *end > now);
        self.replicas[slot].well_since = now;
    }

    /// The partial failures of a machine.
    fn failures(&self, slot: Slot) -> impl Iterator<Item = Partial> {
        let faults = self.partial.faults.iter();
        faults.filter_map(move |(of, what, ..)| (*of == slot).then_some(*what))
    }

    pub(crate) fn disk_hangs(&self, slot: Slot) -> bool {
        self.failures(slot).any(|what| what == Partial::DiskHangs)
    }

    /// The additional time of a sync.
    pub(crate) fn sync_time(&self, slot: Slot) -> u64 {
        let times = self.failures(slot).map(|what| match what {
            Partial::DiskCrawls(time) => time,
            _ => 0,
        });
        times.max().unwrap_or(0)
    }

    /// Whether `from` can open a connection to `to`.
    pub(crate) fn connects(&self, from: Slot, to: Slot) -> bool {
        let has = |slot, what| self.failures(slot).any(|failure| failure == what);
        from == to || !(has(from, Partial::NoConnectionsOut) || has(to, Partial::NoConnectionsIn))
    }

    /// The additional time of a message.
    pub(crate) fn distance(&self) -> u64 {
        let times = self.partial.faults.iter().map(|(_, what, ..)| match what {
            Partial::Distance(time) => *time,
            _ => 0,
        });
        times.max().unwrap_or(0)
    }

    /// Begins a sync that tests the disk.
    pub(crate) fn probe_disk(&mut self, slot: Slot) {
        let boot = self.replicas[slot].hardware.read(self.now).boot;
        self.replicas[slot].disk.begin(boot);
        self.later(slot, 1 + self.sync_time(slot), Local::Probed);
    }

    pub(crate) fn disk_probed(&mut self, slot: Slot) {
        if self.disk_hangs(slot) {
            return self.later(slot, HUNG_POLL, Local::Probed);
        }
        let boot = self.replicas[slot].hardware.read(self.now).boot;
        self.replicas[slot].disk.end(false, boot);
        self.later(slot, millis(PROBE_INTERVAL), Local::Probe);
    }

    /// What a replica knows about its own progress.
    pub(crate) fn impairment(&self, slot: Slot) -> Option<Impairment> {
        let replica = &self.replicas[slot];
        let boot = replica.hardware.read(self.now).boot;
        let behind = replica.freshness.is_behind(boot);
        let found = behind.then_some(Impairment::Behind);
        found.or(replica.disk.impairment(boot))
    }

    /// The leader's record of another machine.
    pub(crate) fn heard(&mut self, slot: Slot, of: Slot) -> &mut Heard {
        let boot = self.replicas[slot].hardware.read(self.now).boot;
        self.replicas[slot].heard.entry(of).or_insert(Heard {
            heartbeat: boot,
            receipt: boot,
            impairment: None,
        })
    }

    fn follower(&mut self, slot: Slot, of: Slot) -> Follower {
        let boot = self.replicas[slot].hardware.read(self.now).boot;
        let heard = *self.heard(slot, of);
        Follower {
            answers: of == slot || boot.since(heard.receipt) < STALL,
            connects: boot.since(heard.heartbeat) < STALL,
            impairment: heard.impairment,
            lag: 0,
        }
    }

    /// Whether the leader in `slot` gives shards to the replica in `of`.
    pub(crate) fn may_own_shards(&mut self, slot: Slot, of: Slot) -> bool {
        let all: Vec<_> = (0..self.replicas.len())
            .map(|other| self.follower(slot, other))
            .collect();
        let is_healthy = |f: &Follower| f.answers && f.connects && f.impairment.is_none();
        all[of].answers && may_own_shards(all[of].impairment, all.iter().any(is_healthy))
    }

    /// The leader hands over if it makes no progress, or if a majority cannot connect to it.
    pub(crate) fn consider_handover(&mut self, slot: Slot) {
        let others = (0..self.replicas.len()).filter(|s| *s != slot && self.is_voter(*s));
        let others: Vec<Slot> = others.collect();
        let followers = others
            .iter()
            .map(|of| (ReplicaId(*of as u64), self.follower(slot, *of)))
            .collect();
        let next = successor(self.impairment(slot), &followers);
        if let Some(next) = next.filter(|_| self.truly_leads(slot)) {
            self.coverage.note("leaders that handed over");
            self.elect_among(|candidate| candidate as u64 == next.0);
        }
    }
}
