//! The threads and long-lived tasks of a process, and the one place at which a simulation takes
//! them over.
//!
//! `replica` and `actors` start their threads only through this crate. Under a [`Simulator`], the
//! same work runs as tasks on a single thread, so that a seed decides the order of all events.

pub mod external_file;
pub mod incidents;
pub mod open_files;
mod pool;
mod simulator;
mod supervisor;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{io, thread};

pub use pool::ThreadPool;
#[cfg(feature = "simulation")]
pub use simulator::install;
pub use simulator::{Simulator, simulator};
pub use supervisor::{catch_panic, panic_if_planted, supervise};
use tokio::task::JoinHandle;

/// Locks a mutex whose value is valid after each step, so that a panic elsewhere does not corrupt
/// it.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs a long computation outside of the threads that handle requests.
pub fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    if simulator().is_some() {
        return tokio::spawn(async move { work() });
    }
    tokio::task::spawn_blocking(work)
}

/// Runs work that waits for the disk outside of the threads that handle requests.
pub fn on_disk<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    if simulator().is_some() {
        return tokio::spawn(async move {
            disk_latency().await;
            work()
        });
    }
    tokio::task::spawn_blocking(work)
}

/// Runs `worker` on a thread of its own, where it may block. It can use timers and channels, but no
/// sockets.
///
/// # Errors
/// If the operating system cannot start another thread.
pub fn spawn_worker(
    name: &str,
    worker: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    if simulator().is_some() {
        tokio::spawn(worker);
        return Ok(());
    }

    thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .build();
            runtime
                .expect("a runtime without IO needs no resources of the system")
                .block_on(worker);
        })?;
    Ok(())
}

/// A worker awaits this before it writes. In a simulation, file operations take no time, so their
/// latency passes here.
pub async fn disk_latency() {
    if let Some(simulator) = simulator() {
        simulator.disk_latency().await;
    }
}
