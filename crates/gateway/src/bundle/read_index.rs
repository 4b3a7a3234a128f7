//! Consistent reads: a read that waits for the leader's commit position sees everything that was
//! committed before the read began.
//!
//! One request to the leader serves every read that began before it was sent. So a replica has at
//! most one open request, however many clients read.

use std::sync::{Arc, Mutex};

use evermint_core::id::Position;
use evermint_core::port::{ProposeError, StateView};
use evermint_runtime::lock;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};

/// A request to the leader, shared by all reads that wait for its answer.
type PendingReadIndex = Shared<BoxFuture<'static, Result<Position, ProposeError>>>;

/// Asks the leader for its commit position, once for all reads that wait at the same time.
pub(crate) struct ReadIndexBarrier {
    view: Arc<dyn StateView>,
    /// Locked while a request is open.
    in_flight: tokio::sync::Mutex<()>,
    /// The request that is sent after the open one. New reads join it.
    next: Mutex<Option<PendingReadIndex>>,
}

impl ReadIndexBarrier {
    pub(crate) fn new(view: Arc<dyn StateView>) -> Arc<Self> {
        Arc::new(Self {
            view,
            in_flight: tokio::sync::Mutex::default(),
            next: Mutex::default(),
        })
    }

    /// A position at or after everything that was committed when this call began.
    ///
    /// # Errors
    /// [`ProposeError`] if the leader does not answer.
    pub(crate) async fn position(self: &Arc<Self>) -> Result<Position, ProposeError> {
        let new = || {
            let barrier = Arc::clone(self);
            let request = async move {
                let _guard = barrier.in_flight.lock().await;
                // Reads that begin from now on need the next request.
                lock(&barrier.next).take();
                barrier.view.read_index().await
            };
            request.boxed().shared()
        };
        let request = lock(&self.next).get_or_insert_with(new).clone();
        request.await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use async_trait::async_trait;
    use evermint_core::id::{ReplicaId, SessionId};
    use evermint_core::port::StateUpdate;
    use evermint_core::state::State;
    use evermint_core::time::UnixMs;
    use futures::stream::BoxStream;
    use tokio::sync::Semaphore;
    use tokio::task::JoinHandle;

    use super::*;

    /// A leader that answers one request for each permit, and counts requests.
    struct Leader {
        may_answer: Semaphore,
        asked: AtomicU64,
    }

    #[async_trait]
    impl StateView for Leader {
        fn state(&self) -> Arc<State> {
            Arc::default()
        }
        fn changes(&self) -> BoxStream<'static, StateUpdate> {
            Box::pin(futures::stream::empty())
        }
        async fn reached(&self, _: Position, _: Duration) -> bool {
            true
        }
        async fn read_index(&self) -> Result<Position, ProposeError> {
            let asked = self.asked.fetch_add(1, Ordering::Relaxed) + 1;
            self.may_answer.acquire().await.unwrap().forget();
            Ok(Position(asked))
        }
        fn staleness(&self) -> Option<Duration> {
            None
        }
        fn stable_position(&self) -> Position {
            Position(0)
        }
        fn contact_duration(&self) -> Duration {
            Duration::ZERO
        }
        fn now(&self) -> UnixMs {
            UnixMs(0)
        }
        fn identity(&self) -> (ReplicaId, SessionId) {
            (ReplicaId(1), SessionId(1))
        }
    }

    fn leader() -> (Arc<Leader>, Arc<ReadIndexBarrier>) {
        let leader = Arc::new(Leader {
            may_answer: Semaphore::new(0),
            asked: AtomicU64::new(0),
        });
        let view: Arc<dyn StateView> = leader.clone();
        (leader, ReadIndexBarrier::new(view))
    }

    /// Starts a read and polls it until it waits.
    async fn start(barrier: &Arc<ReadIndexBarrier>) -> JoinHandle<Result<Position, ProposeError>> {
        let barrier = Arc::clone(barrier);
        let read = tokio::spawn(async move { barrier.position().await });
        for _ in 0..4 {
            tokio::task::yield_now().await;
        }
        read
    }

    #[tokio::test]
    async fn reads_that_begin_while_a_question_is_in_flight_share_the_next_one() {
        let (leader, barrier) = leader();
        let first = start(&barrier).await;
        let late = [start(&barrier).await, start(&barrier).await];
        assert_eq!(leader.asked.load(Ordering::Relaxed), 1);
        leader.may_answer.add_permits(1);
        assert_eq!(first.await.unwrap(), Ok(Position(1)));
        assert!(late.iter().all(|read| !read.is_finished()));
        leader.may_answer.add_permits(1);
        for read in late {
            assert_eq!(read.await.unwrap(), Ok(Position(2)));
        }
    }

    #[tokio::test]
    async fn a_question_whose_readers_are_gone_does_not_block_later_reads() {
        let (leader, barrier) = leader();
        for _ in 0..2 {
            let gone = start(&barrier).await;
            gone.abort();
            assert!(gone.await.is_err());
        }
        leader.may_answer.add_permits(1);
        assert!(barrier.position().await.is_ok());
    }
}
