//! The agent's background tasks, which a shutdown waits for.

use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

#[derive(Debug, Default)]
pub(crate) struct Tasks {
    running: TaskTracker,
    stop: CancellationToken,
}

impl Tasks {
    /// Creates a subgroup that can be aborted on its own. A shutdown of this group also waits for
    /// its tasks.
    pub(crate) fn part(&self) -> Self {
        Self {
            running: self.running.clone(),
            stop: self.stop.child_token(),
        }
    }

    pub(crate) fn abort(&self) {
        self.stop.cancel();
    }

    /// Runs a task until it ends or is stopped.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.running.spawn(async move {
            tokio::select! {
                () = task => {}
                () = stop.cancelled() => {}
            }
        });
    }

    /// Waits up to `grace` for the tasks, then stops them. Returns whether all of them ended in
    /// time.
    pub(crate) async fn stop(&self, grace: Duration) -> bool {
        self.running.close();
        let drained = timeout(grace, self.running.wait()).await.is_ok();
        self.stop.cancel();
        self.running.wait().await;
        drained
    }
}
