//! Supervises the *parts* of a replica: its long-running tasks, such as the API and the actors. If
//! one returns unexpectedly, the whole replica stops.

use anyhow::{Result, anyhow};
use futures::FutureExt as _;
use tokio::runtime::Handle;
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
}

impl Parts {
    /// Runs a part that watches `stop` itself, and returns whether it completed all work.
    pub(super) fn spawn(
        &mut self,
        name: &'static str,
        run: impl Future<Output = Result<bool>> + Send + 'static,
    ) {
        self.spawn_on(&Handle::current(), name, run);
    }

    pub(super) fn spawn_on(
        &mut self,
        runtime: &Handle,
        name: &'static str,
        run: impl Future<Output = Result<bool>> + Send + 'static,
    ) {
        self.tasks
            .spawn_on(run.map(move |outcome| (name, outcome)), runtime);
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
