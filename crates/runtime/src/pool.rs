//! Threads for one kind of call that can hang.

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

/// Up to 512 threads, started on demand. Calls that hang here take no thread from tokio's own
/// blocking pool, on which the mint journal is written. Keep it in a `static`.
pub struct ThreadPool(Runtime);

impl ThreadPool {
    /// A pool whose threads have this name.
    pub fn new(name: &str) -> Self {
        let runtime = Builder::new_current_thread().thread_name(name).build();
        Self(runtime.expect("a runtime without IO needs no resources of the system"))
    }

    /// Runs `work` to its end, even if the result is dropped.
    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        self.0.spawn_blocking(work)
    }
}
