//! Operations on files outside of the data directory, such as certificates. They may be on a network
//! file system or a secret store's mount, which can hang for all replicas at once.
//!
//! A system call cannot be cancelled, so it runs on another thread, and the caller stops waiting.
//! While it hangs, further operations on its path fail immediately, apart from rare new attempts.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Mutex, mpsc};
use std::time::{Duration, Instant};

use crate::incidents::Incident;
use crate::{ThreadPool, lock};

/// How long an asynchronous caller waits.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long a synchronous caller waits. It is short, because it blocks a thread of the runtime.
const BLOCKING_TIMEOUT: Duration = Duration::from_millis(500);

static THREADS: LazyLock<ThreadPool> = LazyLock::new(|| ThreadPool::new("evermint-files"));

/// The paths on which no operation has returned since one began.
static UNANSWERED: Mutex<BTreeMap<PathBuf, Attempts>> = Mutex::new(BTreeMap::new());

/// The start times of operations that have not returned.
struct Attempts {
    first: Instant,
    last: Instant,
}

/// Runs `work`, which uses `path`. It may still take effect after a timeout.
///
/// # Errors
/// [`io::ErrorKind::TimedOut`] after five seconds, or immediately if the path is known to hang.
pub async fn access<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let running = THREADS.spawn(admit(path, TIMEOUT, work)?);
    match tokio::time::timeout(TIMEOUT, running).await {
        Ok(ended) => Ok(ended?),
        Err(_) => Err(timed_out(path)),
    }
}

/// Like [`access`], for a caller that cannot await, and that has an earlier result to fall back on.
///
/// # Errors
/// As [`access`], but after half a second.
pub fn access_blocking<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let work = admit(path, BLOCKING_TIMEOUT, work)?;
    let (sender, result) = mpsc::channel();
    THREADS.spawn(move || drop(sender.send(work())));
    result
        .recv_timeout(BLOCKING_TIMEOUT)
        .map_err(|_| timed_out(path))
}

/// Registers an attempt, and returns the job that runs it.
fn admit<T, W: FnOnce() -> T>(
    path: &Path,
    timeout: Duration,
    work: W,
) -> io::Result<impl FnOnce() -> T + use<T, W>> {
    let now = Instant::now();
    let mut paths = lock(&UNANSWERED);
    let attempts = paths.entry(path.to_owned()).or_insert(Attempts {
        first: now,
        last: now,
    });
    if !attempts.allow_another(now, timeout) {
        return Err(timed_out(path));
    }
    attempts.last = now;

    let path = path.to_owned();
    Ok(move || {
        let output = work();
        lock(&UNANSWERED).remove(&path);
        output
    })
}

impl Attempts {
    /// A call can stay stuck although the file works again, for example after a remount, so new
    /// attempts are needed. Each may cost a thread, so their interval grows with the outage.
    fn allow_another(&self, now: Instant, timeout: Duration) -> bool {
        let outage = now - self.first;
        outage < timeout || now - self.last >= TIMEOUT.max(outage / 4)
    }
}

fn timed_out(path: &Path) -> io::Error {
    let problem = "the file system does not respond";
    Incident::File.record(format!("{}: {problem}", path.display()));
    io::Error::new(io::ErrorKind::TimedOut, problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hanging_path_times_out_and_does_not_affect_another() {
        let (_release, blocked) = mpsc::channel::<()>();

        let hung = access_blocking(Path::new("/hangs"), move || blocked.recv());

        assert_eq!(hung.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(Incident::File.recent().unwrap().starts_with("/hangs:"));
        assert_eq!(access(Path::new("/works"), || 7).await.unwrap(), 7);
    }

    #[test]
    fn an_outage_of_a_week_costs_few_threads() {
        let first = Instant::now();
        let mut attempts = Attempts { first, last: first };
        let mut threads = 0;

        for second in 1..7 * 86_400 {
            let now = first + Duration::from_secs(second);
            if attempts.allow_another(now, TIMEOUT) {
                attempts.last = now;
                threads += 1;
            }
        }

        assert!((10..50).contains(&threads), "{threads}");
    }
}
