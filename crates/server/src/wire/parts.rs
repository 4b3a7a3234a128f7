//! Supervises the *parts* of a replica: its long-running tasks, such as the API and the actors. If
//! one returns unexpectedly, the whole replica stops.

use anyhow::{Context as _, Result, anyhow};
use evermint_process::exit::advice;
use futures::FutureExt as _;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

#[derive(Default)]
pub(super) struct Parts {
    /// Asks all parts to stop. Some finish their running work first.
    pub(super) stop: CancellationToken,
    /// Also interrupts the work that parts would finish after `stop`.
    pub(super) kill: CancellationToken,
    /// Each task returns its name, and whether it completed all its work.
    tasks: JoinSet<(&'static str, Result<bool>)>,
    /// The runtimes of the parts that have their own threads.
    runtimes: Vec<Runtime>,
}

impl Drop for Parts {
    fn drop(&mut self) {
        self.runtimes
            .drain(..)
            .for_each(Runtime::shutdown_background);
    }
}

impl Parts {
    /// Runs a part that watches `stop` itself, and returns whether it completed all work.
    pub(super) fn spawn(
        &mut self,
        name: &'static str,
        run: impl Future<Output = Result<bool>> + Send + 'static,
    ) {
        self.tasks.spawn(run.map(move |outcome| (name, outcome)));
    }

    /// Like [`spawn`](Self::spawn), but on new threads, so that the tasks of this part and those of
    /// Raft do not wait in one queue.
    pub(super) fn spawn_on_own_threads(
        &mut self,
        name: &'static str,
        thread_name: &str,
        run: impl Future<Output = Result<bool>> + Send + 'static,
    ) -> Result<()> {
        let runtime = Builder::new_multi_thread()
            .thread_name(thread_name)
            .enable_all()
            .build()
            .with_context(|| format!("cannot start the threads of {name}"))?;
        let task = run.map(move |outcome| (name, outcome));
        self.tasks.spawn_on(task, runtime.handle());
        self.runtimes.push(runtime);
        Ok(())
    }

    /// Runs a part that is restarted after a panic, and dropped at `stop`. Each start gets a clone
    /// of `part`.
    pub(super) fn until_stop<P, F>(
        &mut self,
        name: &'static str,
        part: P,
        run: impl Fn(P) -> F + Send + 'static,
    ) where
        P: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let task = evermint_runtime::supervise(name, move || run(part.clone()));
        self.until_stop_or_error(name, task.map(Ok));
    }

    /// Runs a part that is dropped at `stop`, and whose error stops the replica.
    pub(super) fn until_stop_or_error(
        &mut self,
        name: &'static str,
        run: impl Future<Output = Result<()>> + Send + 'static,
    ) {
        let task = self.stop.clone().run_until_cancelled_owned(run);
        self.spawn(name, task.map(|ended| ended.transpose().map(|_| true)));
    }

    /// Waits until a part ends. Cancel safe.
    pub(super) async fn failed(&mut self) -> anyhow::Error {
        match self.tasks.join_next().await {
            Some(Ok((part, Ok(_)))) => anyhow!("{part} stopped unexpectedly"),
            // An error with a remedy is complete, and the name of the part would only distract.
            Some(Ok((_, Err(error)))) if advice(&error).is_some() => error,
            Some(Ok((part, Err(error)))) => error.context(format!("{part} failed")),
            Some(Err(panic)) => anyhow!("a part of the replica failed: {panic}"),
            None => anyhow!("the replica has stopped"),
        }
    }

    /// Waits for all parts. Returns whether they completed all work.
    pub(super) async fn ended(&mut self) -> bool {
        let mut is_complete = true;
        while let Some(ended) = self.tasks.join_next().await {
            is_complete &= matches!(ended, Ok((_, Ok(true))));
        }
        is_complete
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    const WAIT: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn a_busy_task_on_own_threads_does_not_delay_other_parts() {
        let (started, has_started) = oneshot::channel();
        let (release, released) = mpsc::channel();
        let busy_task = async move {
            started.send(()).unwrap();
            released.recv_timeout(WAIT).is_ok()
        };

        let mut parts = Parts::default();
        let busy = async { Ok(tokio::spawn(busy_task).await?) };
        parts.spawn_on_own_threads("busy", "busy", busy).unwrap();
        parts.spawn("other", async move {
            has_started.await?;
            Ok(release.send(()).is_ok())
        });

        assert!(parts.ended().await);
    }

    #[tokio::test]
    async fn a_detached_task_outlives_its_part_but_not_the_replica() {
        let (mut alive, held) = oneshot::channel::<()>();
        let mut parts = Parts::default();
        let part = async {
            tokio::spawn(held);
            Ok(true)
        };
        parts.spawn_on_own_threads("part", "part", part).unwrap();
        assert!(parts.ended().await);
        assert!(!alive.is_closed());

        drop(parts);

        tokio::time::timeout(WAIT, alive.closed()).await.unwrap();
    }
}
