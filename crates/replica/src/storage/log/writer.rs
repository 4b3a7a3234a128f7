//! The thread that writes the log. Appends that wait at the same time share one write and one sync.

use std::{io, iter};

use tokio::sync::{mpsc, oneshot};

use super::cache::LogCache;
use super::guard::Guard;
use super::scan::Head;
use super::segments::Segments;
use crate::metrics::Metrics;
use crate::raft::Entry;
use crate::raft::stored::{Ballot, StoredLogId};
use crate::storage::activity::DiskActivity;
use crate::storage::durable::slots::SlotFile;
use crate::storage::durable::{Hold, StoreError};
use crate::storage::probe::{FULL_RETRY_INTERVAL, is_shortage};

/// A change of the log.
pub(super) enum Job {
    Append(Vec<Entry>),
    Vote(Ballot),
    /// Removes the entries after this one.
    Truncate(Option<StoredLogId>),
    /// Removes the entries up to this one.
    Purge(StoredLogId),
    Nothing,
}

/// Called on the thread when a job is on the disk, or has failed.
type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

type Jobs = mpsc::UnboundedReceiver<(Job, Done)>;

/// The jobs for the thread, which ends when all clones are dropped.
#[derive(Clone)]
pub(crate) struct Queue {
    jobs: mpsc::UnboundedSender<(Job, Done)>,
    activity: DiskActivity,
}

impl Queue {
    pub(super) fn submit(&self, job: Job, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let activity = self.activity.clone();
        activity.begin();
        let done: Done = Box::new(move |result: io::Result<()>| {
            activity.end(result.is_ok());
            done(result);
        });
        if let Err(mpsc::error::SendError((_, done))) = self.jobs.send((job, done)) {
            done(Err(exited()));
        }
    }

    /// Returns when `job` is on the disk.
    pub(super) async fn run(&self, job: Job) -> io::Result<()> {
        let (done, wait) = oneshot::channel();
        // The caller may have stopped waiting.
        self.submit(job, move |result| drop(done.send(result)));
        wait.await.unwrap_or_else(|_| Err(exited()))
    }

    /// Returns when all earlier changes are on the disk.
    pub(crate) async fn flush(&self) -> io::Result<()> {
        self.run(Job::Nothing).await
    }
}

fn exited() -> io::Error {
    io::Error::other("the thread that writes the log has exited")
}

/// The files of a log.
pub(super) struct Writer {
    pub(super) segments: Segments,
    pub(super) head: Head,
    pub(super) head_file: SlotFile,
    pub(super) guard: Guard,
    pub(super) cache: LogCache,
    pub(super) metrics: Metrics,
    pub(super) _hold: Hold,
}

impl Writer {
    /// Starts the thread, which reports its progress to `activity`.
    pub(super) fn start(self, activity: DiskActivity) -> Result<Queue, StoreError> {
        let (jobs, waiting) = mpsc::unbounded_channel();
        evermint_runtime::spawn_worker("evermint-log", self.run(waiting, activity.clone()))
            .map_err(StoreError::io("start the thread that writes the log"))?;
        Ok(Queue { jobs, activity })
    }

    async fn run(mut self, mut queue: Jobs, activity: DiskActivity) {
        // After a failed sync, the kernel may have dropped the pages that it could not write, and
        // the next sync does not report that. So after one failure, all jobs fail.
        let mut result: Result<(), String> = Ok(());
        while let Some(first) = queue.recv().await {
            evermint_runtime::disk_latency().await;
            let ready: Vec<_> = iter::once(first)
                .chain(iter::from_fn(|| queue.try_recv().ok()))
                .collect();

            let mut jobs = ready.into_iter().peekable();
            while let Some((mut job, done)) = jobs.next() {
                let mut waiting = vec![done];
                while let Job::Append(entries) = &mut job
                    && let Some((Job::Append(more), done)) =
                        jobs.next_if(|(next, _)| matches!(next, Job::Append(_)))
                {
                    entries.extend(more);
                    waiting.push(done);
                }

                if result.is_ok() {
                    let written = self.write_when_there_is_room(&job, &queue).await;
                    result = written
                        .inspect_err(|_| activity.note_write_error())
                        .map_err(|e| format!("write the log: {e}"));
                }
                for done in waiting {
                    done(result.clone().map_err(io::Error::other));
                }
            }
        }
    }

    /// Retries a job for as long as the disk is full or no file can be opened. Raft stops for good
    /// after an error, and reads would stop with it.
    ///
    /// Unlike a repeated sync, this is safe: each attempt writes all of the job's bytes again.
    async fn write_when_there_is_room(&mut self, job: &Job, queue: &Jobs) -> io::Result<()> {
        let mut has_warned = false;
        loop {
            match self.write(job) {
                Err(error) if is_shortage(&error) && !queue.is_closed() => {
                    if !has_warned {
                        has_warned = true;
                        tracing::error!(%error, "cannot write the log; writes wait until the disk has space and files can be opened");
                    }
                    tokio::time::sleep(FULL_RETRY_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    fn write(&mut self, job: &Job) -> io::Result<()> {
        match *job {
            Job::Append(ref entries) => {
                let Some(last) = entries.last().map(|entry| StoredLogId::from(entry.log_id)) else {
                    return Ok(());
                };
                let _timer = self.metrics.sync_duration.start_timer();
                self.segments.append(entries)?;
                self.cache.set_written(last.index);
                self.guard.write_later(|claims| claims.last = Some(last))
            }
            Job::Vote(vote) => {
                self.head.vote = Some(vote);
                self.head_file.write(&self.head)?;
                self.guard.write_later(|claims| claims.vote = Some(vote))
            }
            Job::Truncate(last) => {
                let kept = last.max(self.head.purged);
                self.guard
                    .write_durably(|claims| claims.last = claims.last.min(kept))?;
                self.segments.truncate(last.map_or(0, |id| id.index + 1))
            }
            Job::Purge(up_to) => {
                self.head.purged = Some(up_to);
                self.head_file.write(&self.head)?;
                self.segments.purge(up_to.index)?;
                self.guard.write_later(|claims| {
                    claims.purged = Some(up_to);
                    claims.last = claims.last.max(Some(up_to));
                })
            }
            Job::Nothing => Ok(()),
        }
    }
}
