//! Enforces the deadline of a mint until directly before the request is written (guarantee G2 in
//! `docs/internals/invariants.md`).
//!
//! [`within_deadline`] checks the deadline in every poll and drops the work once it has passed.
//! [`DeadlineBody`] checks it again directly before the bytes are written: the HTTP connection
//! requests the body in the same poll that writes it. So a process that is stopped after
//! connecting, and continues after the deadline, sends nothing. If the mint uses up its material,
//! the body first has the leader confirm the ticket.
//!
//! [`SendRight`] coordinates both: the body takes it before it returns its bytes, and a cancelled
//! request revokes it. Only one of them succeeds, so a request that is reported as unsent is never
//! sent.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use evermint_core::mint::{MintDeadline, TicketNotConfirmed};
use futures::future::BoxFuture;
use http_body::{Frame, SizeHint};
use tokio::time::{Instant, sleep};

/// Interval between checks of the deadline. Clocks that include suspended time cannot wake a task,
/// so it must poll.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `work` until the deadline. Returns `None` after the deadline, with `work` dropped.
pub(crate) fn within_deadline<F: Future>(
    deadline: &dyn MintDeadline,
    work: F,
) -> impl Future<Output = Option<F::Output>> {
    let mut work = Some(Box::pin(work));
    let mut timer = Box::pin(sleep(delay(deadline)));
    poll_fn(move |cx| {
        loop {
            if deadline.passed() {
                work = None;
            }
            let Some(work) = work.as_mut() else {
                return Poll::Ready(None);
            };
            if let Poll::Ready(output) = work.as_mut().poll(cx) {
                return Poll::Ready(Some(output));
            }
            ready!(timer.as_mut().poll(cx));
            timer.as_mut().reset(Instant::now() + delay(deadline));
        }
    })
}

/// A time limit for the response to a request that was sent. The function returns what is left.
pub(crate) struct ResponseDeadline<F>(pub(crate) F);

impl<F: Fn() -> Duration + Send + Sync> MintDeadline for ResponseDeadline<F> {
    fn passed(&self) -> bool {
        self.remaining().is_zero()
    }

    fn remaining(&self) -> Duration {
        self.0()
    }
}

/// Time until the next check.
fn delay(deadline: &dyn MintDeadline) -> Duration {
    deadline
        .remaining()
        .clamp(Duration::from_millis(1), POLL_INTERVAL)
}

/// The right to send one request once.
#[derive(Debug, Default)]
pub(crate) struct SendRight(AtomicU8);

impl SendRight {
    const OPEN: u8 = 0;
    const TAKEN: u8 = 1;
    const REVOKED: u8 = 2;

    /// Takes the right. Returns `false` if it was taken or revoked: then nothing may be sent.
    pub(crate) fn take(&self) -> bool {
        self.set(Self::TAKEN)
    }

    /// Revokes the right. Returns whether nothing was sent, and never will be.
    pub(crate) fn revoke(&self) -> bool {
        self.set(Self::REVOKED) || self.0.load(Ordering::SeqCst) == Self::REVOKED
    }

    /// Whether the request was sent.
    pub(crate) fn is_taken(&self) -> bool {
        self.0.load(Ordering::SeqCst) == Self::TAKEN
    }

    fn set(&self, to: u8) -> bool {
        let order = Ordering::SeqCst;
        self.0
            .compare_exchange(Self::OPEN, to, order, order)
            .is_ok()
    }
}

/// Revokes the right when the request is dropped.
pub(crate) struct RevokeOnDrop(pub(crate) Arc<SendRight>);

impl Drop for RevokeOnDrop {
    fn drop(&mut self) {
        self.0.revoke();
    }
}

/// Why the body was not written. Nothing of it was sent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotWritten {
    /// The deadline passed before the connection requested the body.
    #[error("the deadline passed before the request was written")]
    TooLate,
    /// The ticket may have ended.
    #[error("the leader did not confirm the ticket, so the request was not sent: {0}")]
    NotConfirmed(TicketNotConfirmed),
}

/// A request body that has the ticket confirmed and checks the deadline before it returns its
/// content.
pub(crate) struct DeadlineBody {
    content: Option<Bytes>,
    deadline: Arc<dyn MintDeadline>,
    right: Arc<SendRight>,
    /// In a mutex only because a body has to be `Sync`.
    confirmation: Option<Mutex<BoxFuture<'static, Result<(), TicketNotConfirmed>>>>,
}

impl DeadlineBody {
    pub(crate) fn new(
        content: Bytes,
        deadline: Arc<dyn MintDeadline>,
        right: Arc<SendRight>,
    ) -> Self {
        Self {
            content: Some(content),
            deadline,
            right,
            confirmation: None,
        }
    }

    fn poll_confirmed(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TicketNotConfirmed>> {
        let deadline = &self.deadline;
        let confirmation = self
            .confirmation
            .get_or_insert_with(|| Mutex::new(deadline.confirm()));
        let confirmation = confirmation.get_mut();
        confirmation
            .unwrap_or_else(PoisonError::into_inner)
            .as_mut()
            .poll(cx)
    }
}

impl http_body::Body for DeadlineBody {
    type Data = Bytes;
    type Error = NotWritten;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, NotWritten>>> {
        if self.content.is_none() {
            return Poll::Ready(None);
        }

        let confirmed = if self.deadline.passed() {
            Err(NotWritten::TooLate)
        } else {
            ready!(self.poll_confirmed(cx)).map_err(NotWritten::NotConfirmed)
        };
        let content = self.content.take();
        if let Err(error) = confirmed {
            return Poll::Ready(Some(Err(error)));
        }

        // The confirmation can take seconds, so check the deadline again.
        if self.deadline.passed() || !self.right.take() {
            return Poll::Ready(Some(Err(NotWritten::TooLate)));
        }
        Poll::Ready(content.map(|content| Ok(Frame::data(content))))
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.content.as_ref().map_or(0, |c| c.len() as u64))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// Passes at a virtual time, or when a test sets it.
    struct TestDeadline {
        end: Instant,
        passed: Mutex<bool>,
    }

    impl TestDeadline {
        fn new(in_ms: u64) -> Arc<Self> {
            Arc::new(Self {
                end: Instant::now() + Duration::from_millis(in_ms),
                passed: Mutex::new(false),
            })
        }
    }

    impl MintDeadline for TestDeadline {
        fn passed(&self) -> bool {
            *self.passed.lock().unwrap() || Instant::now() >= self.end
        }
        fn remaining(&self) -> Duration {
            self.end - Instant::now()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn work_is_dropped_at_the_deadline() {
        let deadline = TestDeadline::new(5_000);
        let began = Instant::now();
        let held = Arc::new(());
        let work = {
            let held = Arc::clone(&held);
            async move {
                std::future::pending::<()>().await;
                drop(held);
            }
        };
        let running =
            tokio::time::timeout(Duration::from_secs(60), within_deadline(&*deadline, work));
        assert_eq!(running.await, Ok(None));
        assert_eq!(began.elapsed(), Duration::from_millis(5_000));
        assert_eq!(Arc::strong_count(&held), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_is_ready_is_not_polled_after_the_deadline() {
        let deadline = TestDeadline::new(5_000);
        *deadline.passed.lock().unwrap() = true;
        let done = within_deadline(&*deadline, async { panic!("polled after the deadline") });
        assert_eq!(done.await, None::<()>);
    }

    #[tokio::test(start_paused = true)]
    async fn a_deadline_that_passes_by_another_clock_is_noticed_soon() {
        let deadline = TestDeadline::new(3_600_000);
        let began = Instant::now();
        let watcher = Arc::clone(&deadline);
        tokio::spawn(async move {
            sleep(Duration::from_millis(1_050)).await;
            *watcher.passed.lock().unwrap() = true;
        });
        let running = within_deadline(&*deadline, std::future::pending::<()>());
        let running = tokio::time::timeout(Duration::from_secs(60), running);
        assert_eq!(running.await, Ok(None));
        assert!(began.elapsed() <= Duration::from_millis(1_050) + POLL_INTERVAL);
    }

    #[tokio::test]
    async fn work_that_ends_in_time_gives_its_output() {
        let deadline = TestDeadline::new(5_000);
        assert_eq!(within_deadline(&*deadline, async { 7 }).await, Some(7));
    }

    fn pull(body: &mut DeadlineBody) -> Poll<Option<Result<Frame<Bytes>, NotWritten>>> {
        let mut cx = Context::from_waker(std::task::Waker::noop());
        http_body::Body::poll_frame(Pin::new(body), &mut cx)
    }

    #[tokio::test]
    async fn a_body_gives_its_bytes_once_and_takes_the_right() {
        let right = Arc::new(SendRight::default());
        let deadline = TestDeadline::new(5_000);
        let mut body = DeadlineBody::new("x=1".into(), deadline, Arc::clone(&right));
        assert_eq!(http_body::Body::size_hint(&body).exact(), Some(3));
        assert!(matches!(pull(&mut body), Poll::Ready(Some(Ok(_)))));
        assert!(matches!(pull(&mut body), Poll::Ready(None)));
        assert!(!right.revoke(), "bytes went out");
    }

    #[tokio::test]
    async fn a_body_after_the_deadline_gives_nothing_and_leaves_the_right() {
        let right = Arc::new(SendRight::default());
        let deadline = TestDeadline::new(5_000);
        *deadline.passed.lock().unwrap() = true;
        let mut body = DeadlineBody::new("x=1".into(), deadline, Arc::clone(&right));
        assert!(matches!(
            pull(&mut body),
            Poll::Ready(Some(Err(NotWritten::TooLate)))
        ));
        assert!(right.revoke());
    }

    #[tokio::test]
    async fn a_body_whose_request_was_given_up_gives_nothing() {
        let right = Arc::new(SendRight::default());
        let mut body =
            DeadlineBody::new("x=1".into(), TestDeadline::new(5_000), Arc::clone(&right));
        drop(RevokeOnDrop(Arc::clone(&right)));
        assert!(matches!(
            pull(&mut body),
            Poll::Ready(Some(Err(NotWritten::TooLate)))
        ));
        assert!(right.revoke(), "still nothing was sent");
    }

    /// The leader's answer, as the test gives it.
    struct Confirmed(Mutex<Option<tokio::sync::oneshot::Receiver<bool>>>);

    impl MintDeadline for Confirmed {
        fn passed(&self) -> bool {
            false
        }
        fn remaining(&self) -> Duration {
            Duration::from_secs(60)
        }
        fn confirm(&self) -> BoxFuture<'static, Result<(), TicketNotConfirmed>> {
            let answer = self.0.lock().unwrap().take().expect("asked once");
            Box::pin(async {
                answer
                    .await
                    .unwrap()
                    .then_some(())
                    .ok_or(TicketNotConfirmed::Invalid)
            })
        }
    }

    #[tokio::test]
    async fn a_body_waits_for_the_confirmation_of_its_ticket() {
        for is_current in [true, false] {
            let right = Arc::new(SendRight::default());
            let (answer, asked) = tokio::sync::oneshot::channel();
            let deadline = Arc::new(Confirmed(Mutex::new(Some(asked))));
            let mut body = DeadlineBody::new("x=1".into(), deadline, Arc::clone(&right));
            assert!(pull(&mut body).is_pending());
            assert!(!right.is_taken());
            answer.send(is_current).unwrap();
            let Poll::Ready(Some(pulled)) = pull(&mut body) else {
                panic!("the answer is there");
            };
            let refused = NotWritten::NotConfirmed(TicketNotConfirmed::Invalid);
            assert_eq!(pulled.err(), (!is_current).then_some(refused));
            assert_eq!(right.is_taken(), is_current);
            assert!(matches!(pull(&mut body), Poll::Ready(None)));
        }
    }
}
