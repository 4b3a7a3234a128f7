//! Requests of unauthenticated callers. They share one memory budget, so that unfinished requests
//! cannot fill a replica's memory.

use std::pin::pin;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use evermint_tls::NewestCalls;
use futures::FutureExt as _;
use http_body_util::BodyExt as _;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::error::{self, Error};

/// Maximum length of a request, in bytes. Health checks contain only a service name.
pub(crate) const REQUEST_MAX: usize = 4 * 1024;

/// Maximum total size of all unfinished requests, in bytes.
const BUDGET_BYTES: usize = 4 * 1024 * 1024;

/// Bytes of each request that do not count, so that health checks are answered when the budget is
/// used up.
const FREE_BYTES: usize = 64;

/// A request has to arrive before this number of later ones begins. Each unfinished request holds
/// some memory for its headers and its connection.
const UNFINISHED_MAX: usize = 4_096;

/// Reads requests within the budget.
pub(crate) struct AnonymousRequests {
    budget: Semaphore,
    newest: NewestCalls,
}

impl Default for AnonymousRequests {
    fn default() -> Self {
        Self {
            budget: Semaphore::new(BUDGET_BYTES),
            newest: NewestCalls::new(UNFINISHED_MAX),
        }
    }
}

impl AnonymousRequests {
    /// Reads the whole body, at most `max` bytes, which have to arrive within `time`.
    ///
    /// # Errors
    /// `OUT_OF_RANGE` if it is too long, `RESOURCE_EXHAUSTED` if the budget is used up or too many
    /// later requests began, `DEADLINE_EXCEEDED` if it takes too long.
    pub(crate) async fn read(
        &self,
        body: Body,
        max: usize,
        time: Duration,
    ) -> Result<Bytes, Error> {
        let mut read = pin!(self.read_all(body, max));
        // Most requests have arrived whole.
        if let Some(read) = read.as_mut().now_or_never() {
            return read;
        }

        let ended = self.newest.begin();
        tokio::select! {
            biased;
            read = tokio::time::timeout(time, read) => {
                read.map_err(|_| error::too_slow())?
            }
            _ = ended => Err(error::too_many_requests()),
        }
    }

    async fn read_all(&self, mut body: Body, max: usize) -> Result<Bytes, Error> {
        let mut read = Vec::new();
        let mut held: Option<SemaphorePermit<'_>> = None;
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|_| error::request_aborted())?;
            let Ok(data) = frame.into_data() else {
                continue;
            };
            let length = read.len() + data.len();
            if length > max {
                return Err(error::too_large(max));
            }
            if read.is_empty() && body.is_end_stream() {
                // The request is complete, and the budget is for unfinished ones.
                return Ok(data);
            }
            let more = length.saturating_sub(FREE_BYTES) - read.len().saturating_sub(FREE_BYTES);
            let more = self
                .budget
                .try_acquire_many(u32::try_from(more).unwrap_or(u32::MAX));
            let more = more.map_err(|_| error::too_many_requests())?;
            match &mut held {
                Some(held) => held.merge(more),
                None => held = Some(more),
            }
            read.extend_from_slice(&data);
        }
        Ok(read.into())
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    /// A body of which `bytes` arrive, but never the end.
    fn unfinished(bytes: usize) -> Body {
        let first = futures::stream::iter([Ok::<_, std::io::Error>(Bytes::from(vec![0; bytes]))]);
        Body::from_stream(futures::StreamExt::chain(first, futures::stream::pending()))
    }

    #[tokio::test(start_paused = true)]
    async fn unfinished_requests_share_one_budget_and_small_ones_are_always_read() {
        let requests = AnonymousRequests::default();
        let time = Duration::from_secs(5);
        let flood =
            (0..2_000).map(|_| Box::pin(requests.read(unfinished(REQUEST_MAX), REQUEST_MAX, time)));
        let mut flood: Vec<_> = flood.collect();
        let ended = flood.iter_mut().filter_map(|read| read.now_or_never());
        let refused = ended.map(|read| read.unwrap_err().code());
        let refused = refused.filter(|code| *code == Code::ResourceExhausted);
        assert!(refused.count() >= 2_000 - BUDGET_BYTES / (REQUEST_MAX - FREE_BYTES) - 1);

        let check = requests.read(Body::from(vec![0; 5]), REQUEST_MAX, time);
        assert_eq!(check.now_or_never().unwrap().unwrap().len(), 5);
        let long = requests.read(Body::from(vec![0; REQUEST_MAX + 1]), REQUEST_MAX, time);
        assert_eq!(long.await.unwrap_err().code(), Code::OutOfRange);

        drop(flood);
        let slow = requests
            .read(unfinished(REQUEST_MAX), REQUEST_MAX, time)
            .await;
        assert_eq!(slow.unwrap_err().code(), Code::DeadlineExceeded);
        assert_eq!(requests.budget.available_permits(), BUDGET_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_unfinished_request_makes_room_for_a_new_one() {
        let requests = AnonymousRequests::default();
        let time = Duration::from_secs(5);
        let begin = || Box::pin(requests.read(unfinished(1), REQUEST_MAX, time));
        let mut flood: Vec<_> = (0..UNFINISHED_MAX).map(|_| begin()).collect();
        assert!(flood.iter_mut().all(|read| read.now_or_never().is_none()));

        let check = requests.read(Body::from(vec![0; 5]), REQUEST_MAX, time);
        assert_eq!(check.now_or_never().unwrap().unwrap().len(), 5);
        assert!(begin().now_or_never().is_none());
        let mut ended = flood.iter_mut().map(|read| read.now_or_never());
        let oldest = ended.next().unwrap().unwrap();
        assert_eq!(oldest.unwrap_err().code(), Code::ResourceExhausted);
        assert!(ended.all(|read| read.is_none()));
    }
}
