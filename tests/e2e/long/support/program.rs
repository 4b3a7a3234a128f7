//! Finds programs, and repeats calls of them.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_harness::say;
use tokio::process::Command;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// Set by CI: a missing program is an error then.
const REQUIRE: &str = "EVERMINT_REQUIRE_PROGRAMS";
/// The directory of `install` and of the programs that it puts in place.
const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/programs");
/// Time for one call on a busy machine.
const CALL: Duration = Duration::from_secs(60);
/// Pause between two calls.
const PAUSE: Duration = Duration::from_millis(300);

/// Returns the path of a program by its name or by its path below this package; prints a message
/// and returns `None` if it is missing.
///
/// # Panics
/// If it is missing and `EVERMINT_REQUIRE_PROGRAMS` is set.
pub(crate) fn find(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let own = ["", "bin", "venv/bin", "node_modules"].map(|dir| Path::new(DIR).join(dir));
    let dirs = own.into_iter().chain(std::env::split_paths(&path));
    let found = dirs.map(|dir| dir.join(name)).find(|path| path.exists());
    if found.is_none() {
        let is_required = std::env::var_os(REQUIRE).is_some();
        assert!(
            !is_required,
            "{REQUIRE} is set, and {name} is missing: run {DIR}/install"
        );
        say(&format!(
            "SKIPPED: {name} is missing; tests/e2e/programs/install puts it in place"
        ));
    }
    found
}

/// A call that is repeated until the worker is stopped.
#[derive(Debug)]
pub(crate) struct Worker {
    /// Name of the program.
    pub(crate) name: &'static str,
    calls: Arc<AtomicUsize>,
    failures: Arc<Mutex<Vec<String>>>,
    task: JoinHandle<()>,
}

impl Worker {
    /// Repeats a command, which fails if its exit code is not 0.
    pub(crate) fn start(
        name: &'static str,
        command: impl Fn() -> Command + Send + 'static,
    ) -> Self {
        let (calls, failures) = (
            Arc::<AtomicUsize>::default(),
            Arc::<Mutex<Vec<_>>>::default(),
        );
        let (counted, kept) = (Arc::clone(&calls), Arc::clone(&failures));
        let task = tokio::spawn(async move {
            loop {
                let output = command().kill_on_drop(true).output();
                let failure = match timeout(CALL, output).await {
                    Ok(Ok(output)) if output.status.success() => None,
                    Ok(output) => Some(format!("{output:?}")),
                    Err(_) => Some(format!("no end after {CALL:?}")),
                };
                kept.lock().expect("no panic").extend(failure);
                counted.fetch_add(1, Ordering::Relaxed);
                sleep(PAUSE).await;
            }
        });
        Self {
            name,
            calls,
            failures,
            task,
        }
    }

    /// The number of calls so far.
    pub(crate) fn calls(&self) -> usize {
        self.calls.load(Ordering::Relaxed)
    }

    /// The failed calls so far.
    pub(crate) fn failures(&self) -> Vec<String> {
        self.failures.lock().expect("no panic").clone()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.task.abort();
    }
}
