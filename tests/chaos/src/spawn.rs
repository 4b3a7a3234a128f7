//! Starts all child processes from one thread that lives as long as the harness.
//!
//! Children use `PR_SET_PDEATHSIG`, so that they do not outlive the harness. The kernel sends that
//! signal when the *thread* that started them exits, so a thread of the tokio runtime cannot be
//! used.

use std::path::PathBuf;
use std::process::Command;
use std::sync::{LazyLock, Mutex, PoisonError, mpsc};

use evermint_harness::Process;

struct SpawnRequest {
    command: Command,
    log: PathBuf,
    done: mpsc::Sender<Process>,
}

static SPAWNER: LazyLock<Mutex<mpsc::Sender<SpawnRequest>>> = LazyLock::new(|| {
    let (requests, incoming) = mpsc::channel::<SpawnRequest>();
    std::thread::spawn(move || {
        for mut request in incoming {
            let process = Process::spawn(&mut request.command, &request.log);
            // The receiver is gone only if the harness is shutting down; the child is killed here
            // then.
            let _ = request.done.send(process);
        }
    });
    Mutex::new(requests)
});

/// Starts a child process that is killed with the harness, and appends its output to the file
/// `log`.
///
/// # Panics
/// If the program cannot be started.
pub fn spawn(command: Command, log: PathBuf) -> Process {
    let (done, process) = mpsc::channel();
    let request = SpawnRequest { command, log, done };
    let spawner = SPAWNER.lock().unwrap_or_else(PoisonError::into_inner);
    spawner.send(request).expect("the spawner runs");
    drop(spawner);
    process.recv().expect("the program starts")
}
