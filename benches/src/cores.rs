//! CPU affinity: the cores that serve reads, and the cores for all other work.

use std::fs;

use anyhow::Context as _;
use rustix::io::Errno;
use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};

/// The name of a replica's threads that serve reads.
const API_THREAD: &[u8] = b"evermint-api\n";

#[derive(Clone, Copy)]
pub(crate) struct Cores {
    reads: CpuSet,
    other: CpuSet,
}

impl Cores {
    /// All threads may use all cores of the calling thread.
    pub(crate) fn shared() -> anyhow::Result<Self> {
        let all = sched_getaffinity(None)?;
        Ok(Self {
            reads: all,
            other: all,
        })
    }

    /// Reserves the first core for reads. Fails if there is only one.
    pub(crate) fn reserve_one(mut self) -> anyhow::Result<Self> {
        let first = (0..CpuSet::MAX_CPU).find(|core| self.other.is_set(*core));
        let first = first.filter(|_| self.other.count() > 1);
        let first = first.context("this benchmark needs at least two cores")?;
        self.other.unset(first);
        self.reads = CpuSet::new();
        self.reads.set(first);
        Ok(self)
    }

    /// Moves the calling thread to the cores for reads.
    pub(crate) fn pin_reader(&self) -> anyhow::Result<()> {
        Ok(sched_setaffinity(None, &self.reads)?)
    }

    /// Moves all threads of a process to the cores for reads.
    pub(crate) fn pin_server(&self, pid: u32) -> anyhow::Result<()> {
        pin_threads(pid, |_| self.reads)
    }

    /// Moves the API threads of a process to the cores for reads, and its other threads to the
    /// other cores.
    pub(crate) fn pin(&self, pid: u32) -> anyhow::Result<()> {
        pin_threads(pid, |name| match name {
            API_THREAD => self.reads,
            _ => self.other,
        })
    }
}

/// Skips threads that end meanwhile.
fn pin_threads(pid: u32, cores: impl Fn(&[u8]) -> CpuSet) -> anyhow::Result<()> {
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = thread?;
        let id = Pid::from_raw(thread.file_name().to_string_lossy().parse()?);
        if let Ok(name) = fs::read(thread.path().join("comm")) {
            match sched_setaffinity(id, &cores(&name)) {
                Ok(()) | Err(Errno::SRCH) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(())
}
