//! Timeouts and intervals of the client's requests to the cluster. An *endpoint* is an address of a
//! replica.

use std::time::Duration;

use crate::follow::endpoints::Backoff;

/// Timeouts and intervals; the defaults fit the defaults of the gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Timeout of a new connection, including TLS.
    pub connect: Duration,
    /// Timeout of one call, or of the beginning of a stream, before the next endpoint is tried.
    /// Must be longer than the time for which a gateway waits to catch up (2 s).
    pub attempt: Duration,
    /// A stream without a message for this long is closed. Three heartbeats of the gateway.
    pub silence: Duration,
    /// Interval of HTTP/2 pings, on idle connections too.
    pub keepalive: Duration,
    /// Timeout of a ping.
    pub keepalive_timeout: Duration,
    /// How long an endpoint is not used after its first failure; doubles with each failure in a
    /// row.
    pub backoff_base: Duration,
    /// Upper limit of that time.
    pub backoff_cap: Duration,
    /// A stream that ends earlier than this without a status may have been cut by a proxy. After
    /// three such streams in a row, at endpoints that answer calls, the client polls.
    pub stream_min_lifetime: Duration,
    /// Polling interval where streams are cut, ± 25 %. It is shorter when a token expires soon.
    pub poll: Duration,
    /// Longest interval of new attempts to stream where streams are cut, ± 25 %. The interval
    /// starts at one second, and doubles with each cut.
    pub rewatch: Duration,
    /// Interval of DNS lookups, ± 25 %.
    pub resolve: Duration,
    /// Interval of attempts to return to the preferred endpoint.
    pub failback: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(1),
            attempt: Duration::from_secs(3),
            silence: Duration::from_secs(45),
            keepalive: Duration::from_secs(2),
            keepalive_timeout: Duration::from_millis(2_500),
            backoff_base: Duration::from_millis(200),
            backoff_cap: Duration::from_secs(10),
            stream_min_lifetime: Duration::from_secs(10),
            poll: Duration::from_secs(30),
            rewatch: Duration::from_secs(300),
            resolve: Duration::from_secs(30),
            failback: Duration::from_secs(30),
        }
    }
}

impl Timing {
    pub(crate) fn backoff(&self) -> Backoff {
        Backoff {
            base: self.backoff_base,
            cap: self.backoff_cap,
        }
    }

    /// The first setting that is zero: none of them may be.
    pub(crate) fn zero(&self) -> Option<&'static str> {
        [
            ("connect", self.connect),
            ("attempt", self.attempt),
            ("silence", self.silence),
            ("keepalive", self.keepalive),
            ("keepalive_timeout", self.keepalive_timeout),
            ("backoff_base", self.backoff_base),
            ("backoff_cap", self.backoff_cap),
            ("stream_min_lifetime", self.stream_min_lifetime),
            ("poll", self.poll),
            ("rewatch", self.rewatch),
            ("resolve", self.resolve),
            ("failback", self.failback),
        ]
        .into_iter()
        .find(|(_, d)| d.is_zero())
        .map(|(name, _)| name)
    }
}
