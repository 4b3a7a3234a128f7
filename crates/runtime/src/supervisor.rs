//! Restarts long-lived tasks after a panic.
//!
//! All replicas run the same code on the same state, so a bug tends to hit all of them at once.
//! Exiting would then stop reads, and ignoring the panic would silently stop the task's work.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::time::Duration;

use futures::FutureExt as _;

use crate::simulator;

/// The pause between a panic and the restart.
const RESTART_DELAY: Duration = Duration::from_secs(1);

const PLANTED_PANICS: &str = "EVERMINT_PLANTED_PANICS";

/// Runs the task that `start` creates, and a new one after each panic, until one returns.
pub async fn supervise<F: Future>(name: &'static str, mut start: impl FnMut() -> F) -> F::Output {
    loop {
        if let Some(output) = catch_panic(name, start()).await {
            return output;
        }
    }
}

/// One round of [`supervise`], for a task that borrows its state mutably. After a panic, it waits
/// until the restart is due, and returns `None`.
pub fn catch_panic<F: Future>(
    name: &'static str,
    task: F,
) -> impl Future<Output = Option<F::Output>> {
    #[cfg(feature = "failpoints")]
    let task = with_planted_panic(name, Box::pin(task));

    // An `async fn` would reserve memory for the task twice.
    AssertUnwindSafe(task)
        .catch_unwind()
        .then(move |ended| async move {
            match ended {
                Ok(output) => return Some(output),
                // A simulation has to fail on a panic.
                Err(panic) if simulator().is_some() => resume_unwind(panic),
                Err(_) => tracing::error!(
                    task = name,
                    "restarting a task after a panic; this is a bug in evermint"
                ),
            }
            tokio::time::sleep(RESTART_DELAY).await;
            None
        })
}

/// In a build with failpoints, panics while the directory in `EVERMINT_PLANTED_PANICS` has a file
/// with this name. In other builds, it does nothing.
pub fn panic_if_planted(name: &str) {
    if cfg!(feature = "failpoints")
        && let Some(directory) = std::env::var_os(PLANTED_PANICS)
    {
        assert!(
            !std::path::Path::new(&directory).join(name).exists(),
            "planted panic in {name}"
        );
    }
}

#[cfg(feature = "failpoints")]
async fn with_planted_panic<F: Future + Unpin>(name: &str, mut task: F) -> F::Output {
    // The timer polls the task, which would hide a missed wake-up from other tests.
    if std::env::var_os(PLANTED_PANICS).is_none() {
        return task.await;
    }

    loop {
        panic_if_planted(name);
        panic_if_planted("all supervised tasks");
        if let Ok(output) = tokio::time::timeout(RESTART_DELAY, &mut task).await {
            return output;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_task_is_restarted_with_pauses_until_it_returns() {
        let began = tokio::time::Instant::now();
        let mut starts = 0;

        let output = supervise("test", || {
            starts += 1;
            async move {
                assert!(starts > 3, "a bug");
                starts
            }
        });

        assert_eq!(output.await, 4);
        assert_eq!(began.elapsed(), 3 * RESTART_DELAY);
    }
}
