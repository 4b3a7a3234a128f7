//! The time limits of one call through the agent: a deadline for the whole call, and a limit on the
//! time without data. There are none unless the agent's settings or the call's model route set one.

use std::future::pending;
use std::time::Duration;

use http::StatusCode;
use tokio::time::{Instant, sleep, sleep_until};

use crate::error_response::ErrorResponse;
use crate::telemetry::names;
use crate::upstream::UpstreamLimits;

/// The limit that ended a call, with the option that changes it.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Exceeded {
    #[error("no data for {0:?}; change this limit with the agent's --idle-timeout")]
    Idle(Duration),
    #[error("the call took {0:?}; change this limit with the agent's --call-timeout")]
    Call(Duration),
    #[error(
        "the call took {0:?}; change this limit with the route's --timeout (see `evermint \
         inference set --help`)"
    )]
    Route(Duration),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeLimits {
    idle: Option<Duration>,
    /// The deadline of the whole call, and the error to report at that time.
    end: Option<(Instant, Exceeded)>,
}

impl TimeLimits {
    /// The limits of a call that begins now. The timeout of its route takes precedence.
    pub(crate) fn begin(limits: &UpstreamLimits, route_timeout: Option<Duration>) -> Self {
        let unless_zero = |time: Duration| Some(time).filter(|time| !time.is_zero());
        let call = match route_timeout {
            Some(time) => Some((time, Exceeded::Route(time))),
            None => unless_zero(limits.call).map(|time| (time, Exceeded::Call(time))),
        };
        Self {
            idle: unless_zero(limits.idle),
            end: call.and_then(|(time, why)| Some((Instant::now().checked_add(time)?, why))),
        }
    }

    pub(crate) fn deadline(self) -> Option<Instant> {
        self.end.map(|(at, _)| at)
    }

    pub(crate) fn has_idle(self) -> bool {
        self.idle.is_some()
    }

    /// Completes at the call's deadline; never if there is none.
    pub(crate) async fn over(self) -> Exceeded {
        let Some((at, why)) = self.end else {
            return pending().await;
        };
        sleep_until(at).await;
        why
    }

    /// Completes after the time for which a stream may be silent.
    pub(crate) async fn silence(self) -> Exceeded {
        let Some(idle) = self.idle else {
            return pending().await;
        };
        sleep(idle).await;
        Exceeded::Idle(idle)
    }

    /// Reads the program's body within the time of the call.
    pub(crate) async fn read_body<T>(
        self,
        reading: impl Future<Output = T>,
    ) -> Result<T, ErrorResponse> {
        self.within(reading).await.map_err(|why| {
            let text = format!("the body did not arrive in time: {why}");
            ErrorResponse::new(StatusCode::REQUEST_TIMEOUT, "slow-body", text)
        })
    }

    /// Runs `work` within the time of the call.
    pub(crate) async fn within<T>(self, work: impl Future<Output = T>) -> Result<T, Exceeded> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            why = self.over() => Err(why),
        }
    }
}

/// Logs that a response or an upgraded connection ended before the upstream had finished it.
pub(crate) fn log_cut(host: &str, cause: impl std::fmt::Display) {
    tracing::warn!(
        { names::HOST } = host,
        { names::CAUSE } = cause.to_string(),
        "a stream was cut"
    );
}
