//! Retries the requests of a login after temporary errors. The user would otherwise have to log in
//! again.

use std::time::Duration;

use evermint_core::mint::{Failure, FailureClass, MintDeadline};

/// The pauses between the tries of one request.
const PAUSES_MS: [u64; 4] = [250, 1_000, 2_000, 3_000];

/// Whether another try can succeed without a change.
pub(super) fn is_temporary_failure(failure: &Failure) -> bool {
    use FailureClass::{Throttled, Transient, Unclear, Unsent};
    matches!(failure.class, Unsent | Transient | Throttled | Unclear)
}

/// Counts the tries of one request.
#[derive(Default)]
pub(super) struct Retries(usize);

impl Retries {
    /// Waits before the next try, for at least `requested`. Returns `false` if the tries or the
    /// time `left` are used up.
    pub(super) async fn pause(&mut self, requested: Option<Duration>, left: Duration) -> bool {
        let Some(usual) = PAUSES_MS.get(self.0) else {
            return false;
        };
        self.0 += 1;
        let pause = Duration::from_millis(*usual).max(requested.unwrap_or_default());
        if pause < left {
            tokio::time::sleep(pause).await;
        }
        pause < left
    }

    /// Like [`pause`](Self::pause), but returns `false` for a permanent failure.
    pub(super) async fn wait_for_retry(
        &mut self,
        failure: &Failure,
        deadline: &dyn MintDeadline,
    ) -> bool {
        let requested = failure.retry_after_ms.map(Duration::from_millis);
        is_temporary_failure(failure) && self.pause(requested, deadline.remaining()).await
    }
}
