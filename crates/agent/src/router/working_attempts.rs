//! Remembers the way of sending a call that an upstream has accepted.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use evermint_runtime::lock;
use tokio::time::Instant;

use crate::router::repair::Repair;

/// How long an attempt that worked is used first.
const REMEMBERED_FOR: Duration = Duration::from_secs(3600);
/// Most attempts that are remembered.
const REMEMBERED_MAX: usize = 256;

/// One way to send a call. It contains no URL: that is looked up together with the token, so that
/// both come from the same version of the route.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// The name of the route.
    pub(crate) route: String,
    /// Whether the call goes to the route's second base URL.
    pub(crate) is_fallback: bool,
    pub(crate) repairs: Vec<Repair>,
}

/// Attempts that worked after the plain one did not, so that later calls of their kind are sent
/// only once.
#[derive(Debug, Default)]
pub(crate) struct WorkingAttempts(Mutex<HashMap<String, (Attempt, Instant)>>);

impl WorkingAttempts {
    pub(super) fn get(&self, kind: &str) -> Option<Attempt> {
        let known = lock(&self.0);
        let (attempt, since) = known.get(kind)?;
        (since.elapsed() < REMEMBERED_FOR).then(|| attempt.clone())
    }

    pub(super) fn set(&self, kind: &str, attempt: &Attempt) {
        let mut known = lock(&self.0);
        if known.len() >= REMEMBERED_MAX {
            known.clear();
        }
        known.insert(kind.to_owned(), (attempt.clone(), Instant::now()));
    }
}
