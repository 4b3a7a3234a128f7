//! Bounds the memory that callers can occupy before they have authenticated, by starting calls and
//! never finishing them.
//!
//! New calls push out old ones instead of being refused, so that stalled calls cannot keep honest
//! callers out.

use std::collections::VecDeque;
use std::sync::Mutex;

use evermint_runtime::lock;
use tokio::sync::oneshot;

/// The newest calls of callers that are not authenticated yet. A call is ended if it is still
/// unfinished when `max` later ones have begun.
pub struct NewestCalls {
    max: usize,
    /// The oldest call is first. Dropping a sender ends a call that is unfinished.
    calls: Mutex<VecDeque<oneshot::Sender<()>>>,
}

impl NewestCalls {
    /// Keeps at most `max` calls.
    pub fn new(max: usize) -> Self {
        Self {
            max,
            calls: Mutex::default(),
        }
    }

    /// Adds a call, and ends the oldest one if there are too many. The call has to end when the
    /// receiver resolves.
    pub fn begin(&self) -> oneshot::Receiver<()> {
        let (end, ended) = oneshot::channel();
        let mut calls = lock(&self.calls);
        calls.push_back(end);
        if calls.len() > self.max {
            calls.pop_front();
        }
        ended
    }
}
