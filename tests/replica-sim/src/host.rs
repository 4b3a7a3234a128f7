//! What a replica sees of its machine: the time, the disk and the network.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use evermint_core::port::Clock;
use evermint_core::time::{CalendarMs, Clocks, MonoMs, UnixMs};
use evermint_failpoint::Defect;
use evermint_runtime::Simulator;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::io::DuplexStream;
use tokio::time::sleep;

use crate::disk::Disk;
use crate::mutant::Mutant;
use crate::network::Sockets;

/// The simulation advances in steps of this many milliseconds.
pub const TICK_MS: u64 = 10;

pub const DAY_MS: u64 = 86_400_000;

const SLOW_DISK_MS: u64 = 400;

/// Milliseconds since the start of the run.
static NOW: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static RUNNING: Cell<Option<&'static Host>> = const { Cell::new(None) };
}

pub fn now() -> u64 {
    NOW.load(Ordering::Relaxed)
}

/// What a correct wall clock shows.
pub fn real_time() -> CalendarMs {
    CalendarMs(1_700_000_000_000 + now())
}

pub fn advance() {
    NOW.fetch_add(TICK_MS, Ordering::Relaxed);
}

/// Prints an event of the run.
pub fn note(event: impl std::fmt::Display) {
    eprintln!("@{} {event}", now());
}

/// The host whose process is running on this thread.
pub fn running() -> Option<&'static Host> {
    RUNNING.get()
}

/// One machine. It lasts for the whole run.
pub struct Host {
    pub index: usize,
    pub sockets: Sockets,
    state: Mutex<HostState>,
}

pub struct HostState {
    pub disk: Disk,
    pub disk_latency_ms: u64,
    pub disk_hangs_until: u64,
    pub disk_crawls_until: u64,
    /// How far the wall clock is wrong, and until when.
    pub wall_error: (i64, u64),
    /// How far boot time has jumped ahead of the monotonic clock.
    pub boot_jump_ms: u64,
    /// Whether the replica applies its next entry wrongly, as after a memory error.
    pub misapplies_next_entry: bool,
    /// Whether that has happened since the process started.
    pub has_misapplied: bool,
}

impl Host {
    pub fn new(index: usize, disk: Disk, disk_latency_ms: u64) -> &'static Self {
        let state = HostState {
            disk,
            disk_latency_ms,
            disk_hangs_until: 0,
            disk_crawls_until: 0,
            wall_error: (0, 0),
            boot_jump_ms: 0,
            misapplies_next_entry: false,
            has_misapplied: false,
        };
        Box::leak(Box::new(Self {
            index,
            sockets: Sockets::default(),
            state: Mutex::new(state),
        }))
    }

    pub fn lock(&self) -> MutexGuard<'_, HostState> {
        self.state.lock().unwrap()
    }

    /// Whether the process has crashed in this tick. It runs to the end of the tick, but must have
    /// no more effects.
    pub fn has_crashed(&self) -> bool {
        self.lock().disk.wreck.is_some()
    }

    /// Whether the disk has been fast and had free space since `since`.
    pub fn has_had_healthy_disk(&self, since: u64) -> bool {
        let state = self.lock();
        let disk_trouble = [
            state.disk_hangs_until,
            state.disk_crawls_until,
            state.disk.full_until,
        ];
        !state.disk.is_broken && disk_trouble.into_iter().all(|until| until <= since)
    }

    /// Runs code of this host's process.
    pub fn enter(&'static self, code: impl FnOnce()) {
        RUNNING.set(Some(self));
        code();
        RUNNING.set(None);
    }
}

/// The clocks of one host.
pub struct HostClock(pub &'static Host);

impl Clock for HostClock {
    fn read(&self) -> Clocks {
        let host = self.0.lock();
        let (error_ms, wrong_until) = host.wall_error;
        let error_ms = if now() < wrong_until { error_ms } else { 0 };

        // The hosts were started on different days, so their monotonic clocks cannot be compared.
        let uptime_ms = (1 + self.0.index as u64) * DAY_MS + now();
        Clocks {
            mono: MonoMs(uptime_ms),
            boot: MonoMs(uptime_ms + host.boot_jump_ms),
            wall: UnixMs(real_time().0.saturating_add_signed(error_ms)),
        }
    }
}

/// Connects the product's seam to the host that is running.
pub struct Hosts;

impl Simulator for Hosts {
    fn listen(&self) -> BoxStream<'static, DuplexStream> {
        running().unwrap().sockets.listen()
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<DuplexStream>> {
        running().unwrap().sockets.connect(address)
    }

    fn disk_latency(&self) -> BoxFuture<'static, ()> {
        // The final check reads disks from outside of any host.
        let delay = running().map_or(0, |host| {
            let state = host.lock();
            let latency = if now() < state.disk_crawls_until {
                SLOW_DISK_MS
            } else {
                state.disk_latency_ms
            };
            state.disk_hangs_until.saturating_sub(now()) + latency
        });
        Box::pin(sleep(Duration::from_millis(delay)))
    }
}

/// Whether the replica that is running has this defect.
pub fn has_defect(mutant: Option<Mutant>, defect: Defect) -> bool {
    if defect == Defect::MisappliesEntry {
        return running().is_some_and(|host| {
            let mut hardware = host.lock();
            let misapplies = std::mem::take(&mut hardware.misapplies_next_entry);
            hardware.has_misapplied |= misapplies;
            misapplies
        });
    }
    mutant == Some(Mutant::Replica(defect))
}
