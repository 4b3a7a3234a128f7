//! Chooses among replicas: one that is in contact with a leader if possible, else any that
//! responds.
//!
//! The library, the command line and the credential helpers share this rule, and each supplies its
//! own probes. A probe is a request without effects, since it may be abandoned. This module is not
//! part of the library's stable interface.

use std::time::Duration;

use evermint_failpoint::{Defect, has_defect};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

/// How long the first replica may take to respond before the others are asked too.
pub(crate) const HEAD_START: Duration = Duration::from_millis(250);

/// How long a caller who has a stale response waits for a better one. It is short, because the
/// other replicas may all be down.
pub const STALE_WAIT: Duration = Duration::from_millis(500);

/// The response to a probe.
#[derive(Debug, PartialEq, Eq)]
pub enum Probed<T> {
    /// The replica is in contact with a leader, or was until a moment ago and is good enough.
    Current(T),
    /// The replica responds, but is the last resort.
    Stale(T),
}

/// Returns the response of the best replica. If the first one is healthy, no other probe starts.
///
/// # Errors
/// The errors of all probes, if none has succeeded.
pub async fn choose<T, E>(
    probes: impl IntoIterator<Item = impl Future<Output = Result<Probed<T>, E>>>,
) -> Result<T, Vec<E>> {
    let mut probes = probes.into_iter();
    let mut running = FuturesUnordered::from_iter(probes.next());
    let first = timeout(HEAD_START, running.next()).await;
    if !has_defect(Defect::AsksOnlyFirstReplica) {
        running.extend(probes);
    }

    let mut next = match first {
        Ok(result) => result,
        Err(_) => running.next().await,
    };
    let mut errors = Vec::new();
    while let Some(result) = next {
        match result {
            Ok(Probed::Current(response)) => return Ok(response),
            Ok(Probed::Stale(response)) => {
                return Ok(find_current(running, STALE_WAIT).await.unwrap_or(response));
            }
            Err(error) => errors.push(error),
        }
        next = running.next().await;
    }
    Err(errors)
}

/// Runs all probes for at most `wait`, and returns the first response of a current replica.
pub async fn find_current<T, E>(
    mut probes: FuturesUnordered<impl Future<Output = Result<Probed<T>, E>>>,
    wait: Duration,
) -> Option<T> {
    let search = async {
        loop {
            if let Ok(Probed::Current(response)) = probes.next().await? {
                return Some(response);
            }
        }
    };
    timeout(wait, search).await.ok()?
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::Probed::{Current, Stale};
    use super::*;

    const FROZEN_MS: u64 = 30_000;

    type Outcome = Result<Probed<char>, char>;

    /// Chooses among probes that each take some milliseconds. Also returns the time of the choice.
    async fn timed<const N: usize>(probes: [(u64, Outcome); N]) -> (Result<char, Vec<char>>, u128) {
        let began = Instant::now();
        let probes = probes.map(|(ms, outcome)| async move {
            sleep(Duration::from_millis(ms)).await;
            outcome
        });
        (choose(probes).await, began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_healthy_first_replica_is_chosen_although_another_is_faster() {
        assert_eq!(
            timed([(100, Ok(Current('a'))), (1, Ok(Current('b')))]).await,
            (Ok('a'), 100)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn frozen_replicas_cost_only_the_head_start() {
        let probes = [
            (FROZEN_MS, Err('a')),
            (FROZEN_MS, Err('b')),
            (10, Ok(Current('c'))),
        ];
        assert_eq!(timed(probes).await, (Ok('c'), 260));
    }

    #[tokio::test(start_paused = true)]
    async fn a_current_replica_is_chosen_over_faster_stale_ones() {
        let probes = [
            (1, Ok(Stale('a'))),
            (1, Ok(Stale('b'))),
            (300, Ok(Current('c'))),
        ];
        assert_eq!(timed(probes).await, (Ok('c'), 301));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stale_replica_is_the_last_resort() {
        assert_eq!(
            timed([(1, Ok(Stale('a'))), (1, Err('b'))]).await,
            (Ok('a'), 2)
        );
        assert_eq!(
            timed([(1, Ok(Stale('a'))), (FROZEN_MS, Err('b'))]).await,
            (Ok('a'), 501)
        );
        assert_eq!(
            timed([(1, Err('a')), (1, Err('b'))]).await,
            (Err(vec!['a', 'b']), 2)
        );
    }
}
