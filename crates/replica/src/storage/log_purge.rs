//! The task that *purges* the log, that is, removes old entries after writing a checkpoint of the
//! state. It has two reasons to do so:
//!
//! - The log is too long. A checkpoint then replaces its older half.
//! - A secret was deleted or replaced. It leaves the state immediately, but the log, the checkpoint
//!   and sled still have it, encrypted. *Erasing* it writes the whole state twice, so deletions are
//!   collected for a [time](batch_time), unless a caller is waiting.
//!
//! Before it erases, a replica waits until all others have applied the deletion, so that one that
//! is restarting needs no snapshot. It waits at most
//! [`RaftTiming::absence`](crate::RaftTiming::absence).
//!
//! Heartbeats contain the erased position, so operators see when no file has the secrets. Freed
//! blocks of the disk are not overwritten.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::id::Position;
use evermint_core::state::State;
use evermint_runtime::lock;
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::local::Local;
use crate::raft::Metrics;
use crate::storage::disk::blocking;
use crate::storage::durable::slots;
use crate::storage::format::ERASED;
use crate::storage::log::cache::LogCache;
use crate::storage::log::writer::Queue;
use crate::storage::state::checkpoint::Checkpoint;
use crate::storage::state::recorder::{Rewrite, Rewrites};

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout of a snapshot or a purge, after which it is repeated.
const STEP_DEADLINE: Duration = Duration::from_secs(30);

/// How long a purge waits for sled. It then goes on, because a full disk needs the purge.
const STORE_WAIT: Duration = Duration::from_secs(5);

/// The pause after a purge, as a multiple of its duration: each one writes the whole state.
const PAUSE_FACTOR: u32 = 9;

/// The longest of these pauses.
const PAUSE_MAX: Duration = Duration::from_secs(20);

/// The time for which deletions are collected grows by this much per credential, and per ten audit
/// records, in the state.
const BATCH_TIME_EACH: Duration = Duration::from_millis(50);

/// Maximum time for which deletions are collected.
const BATCH_TIME_MAX: Duration = Duration::from_secs(3_600);

/// The log may have this many bytes per credential, even beyond its configured size. Each purge
/// writes the whole state, so with a fixed size, an import or a key rotation would be quadratic. A
/// longer log would take as long to replay after a crash as the checkpoint takes to load.
const LOG_BYTES_PER_CREDENTIAL: u64 = 256;

/// The parts of a data directory that a purge uses.
#[derive(Clone)]
pub(crate) struct Purged {
    pub(crate) cache: LogCache,
    pub(crate) queue: Queue,
    pub(crate) checkpoint: Checkpoint,
    pub(crate) rewrites: Rewrites,
    pub(crate) dir: PathBuf,
}

/// A part of the log that contains deleted secrets.
#[derive(Clone, Copy)]
struct Deleted {
    /// Its last entry.
    index: u64,
    /// The position of the state after that entry.
    position: Position,
}

/// Purges the log whenever it exceeds `bytes_max` or contains deleted secrets, until the replica
/// stops.
pub(crate) async fn run(local: Arc<Local>, log: Purged, bytes_max: u64) {
    let at_start = local.views.state().meta.position;
    let erased = slots::read(&log.dir.join(ERASED), ERASED).ok();
    local.set_purged(
        erased
            .filter(|erased| *erased <= at_start)
            .unwrap_or_default(),
    );

    // Deletions from before this start are erased without a batching delay, so that repeated
    // restarts cannot postpone them.
    let overdue = local.views.state().meta.destroyed;

    // When the oldest deletion that is not erased was seen.
    let mut since: Option<Instant> = None;
    let mut deleted: Option<Deleted> = None;
    let mut pause = POLL_INTERVAL;
    loop {
        tokio::time::sleep(std::mem::replace(&mut pause, POLL_INTERVAL)).await;
        let now = local.views.watch().borrow().clone();
        let Some(applied) = now.index else {
            continue;
        };
        let meta = &now.state.meta;
        since = (meta.destroyed > local.purged()).then(|| since.unwrap_or_else(Instant::now));
        let waited = since.map(|since| since.elapsed());

        // Decide whether an erasure is due. Replacing the key-encryption key also counts as a
        // waiting caller.
        let wanted = overdue.max(meta.rewrapped).max(*local.erase_up_to.borrow());
        if waited.is_some_and(|waited| wanted > local.purged() || waited >= batch_time(&now.state))
        {
            deleted.get_or_insert(Deleted {
                index: applied,
                position: meta.position,
            });
        }

        // Purge as far as the erasure or the size of the log requires.
        let ready = deleted.filter(|deleted| {
            waited > Some(local.timing.absence) || all_applied(&local, deleted.position)
        });
        let for_state = now.state.credentials.len() as u64 * LOG_BYTES_PER_CREDENTIAL;
        let excess = log
            .cache
            .excess(bytes_max.max(for_state))
            .map(|index| index.min(applied));
        let Some(up_to) = ready.map(|deleted| deleted.index).max(excess) else {
            continue;
        };

        // A purge can take a minute, and this state would keep every record that changes meanwhile.
        drop(now);

        // sled can replace a damaged checkpoint only if the log continues it. An erasure rebuilds
        // it anyway.
        if ready.is_none() {
            drop(tokio::time::timeout(STORE_WAIT, request_rewrite(&log, up_to, false)).await);
        }

        let began = Instant::now();
        let purged = purge(&local, &log, up_to).await;
        pause = (began.elapsed() * PAUSE_FACTOR).clamp(POLL_INTERVAL, PAUSE_MAX);
        if let Err(error) = purged {
            tracing::warn!(error, "the log could not be purged yet; will retry");
            continue;
        }
        tracing::info!(index = up_to, "purged the log");

        if let Some(gone) = deleted.take_if(|deleted| deleted.index <= up_to) {
            match rewrite_store(&log, gone).await {
                Ok(()) => {
                    local.set_purged(gone.position);
                    (since, pause) = (None, POLL_INTERVAL);
                }
                Err(error) => {
                    tracing::warn!(error, "deleted secrets are not erased yet; will retry")
                }
            }
        }
    }
}

/// How long deletions are collected. It grows with the state, so that erasures write at about the
/// same rate at any size.
fn batch_time(state: &State) -> Duration {
    let size = state.credentials.len() + state.audit.len() / 10;
    BATCH_TIME_MAX.min(BATCH_TIME_EACH * u32::try_from(size).unwrap_or(u32::MAX))
}

/// Asks for a [`Rewrite`]. The result is an error if the store has failed.
fn request_rewrite(log: &Purged, index: u64, is_erasure: bool) -> oneshot::Receiver<()> {
    let (done, rewritten) = oneshot::channel();
    *lock(&log.rewrites) = Some(Rewrite {
        index,
        is_erasure,
        done,
    });
    rewritten
}

/// Removes the deleted secrets from sled, and records that no file has them.
async fn rewrite_store(log: &Purged, Deleted { index, position }: Deleted) -> Result<(), String> {
    request_rewrite(log, index, true)
        .await
        .map_err(|_| "cannot rewrite the state store")?;
    let path = log.dir.join(ERASED);
    blocking(move || Ok(slots::create(&path, &position)?))
        .await
        .map_err(|e| e.to_string())
}

/// Whether all other replicas have applied everything up to `position`.
fn all_applied(local: &Local, position: Position) -> bool {
    let applied = local.peer_status.each(|report| report.applied);
    let state = local.views.state();
    let mut others = state.replicas.keys().filter(|id| **id != local.me.replica);
    others.all(|id| applied.get(id).is_some_and(|applied| *applied >= position))
}

/// Replaces the log up to `index` by a checkpoint, and by a snapshot for replicas that lack those
/// entries.
async fn purge(local: &Local, log: &Purged, index: u64) -> Result<(), String> {
    let trigger = local.raft.trigger();

    // Raft takes no snapshot of entries that it has not seen applied.
    wait_for_metrics(local, "the entries were not applied in time", |m| {
        m.last_applied.is_some_and(|id| id.index >= index)
    })
    .await?;
    trigger.snapshot().await.map_err(|e| e.to_string())?;
    wait_for_metrics(local, "no snapshot was taken in time", |m| {
        m.snapshot.is_some_and(|id| id.index >= index)
    })
    .await?;

    let snapshot = local.raft.get_snapshot().await.map_err(|e| e.to_string())?;
    let snapshot = snapshot.ok_or("there is no snapshot")?;
    let checkpoint = log.checkpoint.clone();
    let writing =
        evermint_runtime::on_disk(move || checkpoint.write(&snapshot.meta, &snapshot.snapshot.0));
    let written = writing.await.map_err(|e| e.to_string())?;
    written.map_err(|e| e.to_string())?;

    trigger.purge_log(index).await.map_err(|e| e.to_string())?;
    wait_for_metrics(local, "the log was not purged in time", |m| {
        m.purged.is_some_and(|id| id.index >= index)
    })
    .await?;
    log.queue.flush().await.map_err(|e| e.to_string())
}

async fn wait_for_metrics(
    local: &Local,
    timeout_error: &str,
    is_reached: impl Fn(&Metrics) -> bool + Send,
) -> Result<(), String> {
    let mut metrics = local.raft.metrics();
    match tokio::time::timeout(STEP_DEADLINE, metrics.wait_until(is_reached)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err("the replica is stopping".to_owned()),
        Err(_) => Err(timeout_error.to_owned()),
    }
}
