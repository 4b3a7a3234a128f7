//! Rate limits, with one token bucket per caller.

use std::num::NonZeroU32;
use std::time::Duration;

use evermint_core::id::{ClientId, SandboxId};
use governor::clock::Clock as _;
use governor::{DefaultKeyedRateLimiter, Quota};

use crate::auth::caller::{AuthMethod, Caller};
use crate::error::{self, Error};
use crate::limits::bounds::Bounds;

/// How often the buckets of idle callers are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Calls with the same identity share a bucket.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum BucketKey {
    Sandbox(SandboxId),
    Client(ClientId),
    Operator(AuthMethod, String),
}

/// The token buckets of one replica.
pub(crate) struct RateLimiter {
    buckets: DefaultKeyedRateLimiter<BucketKey>,
}

impl RateLimiter {
    pub(crate) fn new(bounds: &Bounds) -> Self {
        let at_least_one = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let quota = Quota::per_second(at_least_one(bounds.calls_per_second));
        let quota = quota.allow_burst(at_least_one(bounds.calls_burst));
        Self {
            buckets: DefaultKeyedRateLimiter::keyed(quota),
        }
    }

    /// Counts a call. Unauthenticated callers are not counted.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED` with the time to wait, if the caller exceeded its limit.
    pub(crate) fn count(&self, caller: &Caller) -> Result<(), Error> {
        let identity = match caller {
            Caller::Anyone => return Ok(()),
            Caller::Sandbox(claims) => BucketKey::Sandbox(claims.sandbox),
            Caller::Client(client) => BucketKey::Client(client.id),
            Caller::Operator(operator) => {
                BucketKey::Operator(operator.method, operator.subject.clone())
            }
        };
        let counted = self.buckets.check_key(&identity);
        counted.map_err(|denied| {
            error::rate_limited(denied.wait_time_from(self.buckets.clock().now()))
        })
    }

    /// Removes full buckets regularly. Never returns.
    pub(crate) async fn sweep(&self) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            self.buckets.retain_recent();
        }
    }
}
