//! Estimates the *cluster clock*, the time that the replicas agree on and against which tokens
//! expire. This machine's wall clock may be wrong, so the client uses only its monotonic boot time
//! and the times in the replicas' messages.
//!
//! A message carries the cluster time of a moment between sending the request and receiving the
//! message. At receipt, the cluster clock shows *at least* that time, and *at most* that time plus
//! the duration of the request. Expiry is checked against the latest possible time: the error is at
//! most one round trip, and values always expire early rather than late.

use std::time::Duration;

use evermint_core::time::{MonoMs, UnixMs};

/// No call takes longer than this unless the machine was suspended: call timeouts do not count
/// suspended time.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(60);

/// Replicas that are in contact with the leader agree on the cluster time to within this.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(5);

/// When a message arrived, on this machine's clock.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Arrival {
    /// The response to a request.
    Answer { sent: MonoMs, received: MonoMs },
    /// A later message of a stream.
    Message { received: MonoMs },
}

impl Arrival {
    /// Whether the machine was suspended while it waited, so that the time in the response is useless.
    pub(crate) fn was_suspended(self) -> bool {
        matches!(self, Self::Answer { sent, received } if received.since(sent) > RESPONSE_TIME_MAX)
    }
}

/// The cluster time in a message, and the staleness of its replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) time: UnixMs,
    pub(crate) staleness: Duration,
    pub(crate) arrival: Arrival,
}

/// An estimate of the cluster clock, as offsets from this machine's clock in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ServerClock {
    /// Lower bound. It does not decrease, so a replica whose clock is behind cannot make an expired
    /// value valid again.
    floor: i64,
    /// Upper bound.
    latest: i64,
}

/// Both clocks are read in whole milliseconds.
const ROUNDING_MS: i64 = 1;

impl ServerClock {
    /// The estimate after a message.
    pub(crate) fn after(before: Option<Self>, reading: Reading) -> Self {
        match (reading.arrival, before) {
            (Arrival::Message { received }, Some(clock)) => clock.observe(received, reading.time),
            // The estimate is too low by the message's travel time, until the next response.
            (Arrival::Message { received }, None) => {
                Self::from_response(None, received, received, reading.time)
            }
            (Arrival::Answer { sent, received }, before) => {
                Self::from_response(before, sent, received, reading.time)
            }
        }
    }

    /// Whether a message proves that this estimate is ahead. That happens if an earlier one came from
    /// a replica with a wrong clock, or if this machine's boot time has jumped. `previous` is the time
    /// in the message before it on the same stream.
    pub(crate) fn is_ahead_of(self, reading: Reading, previous: UnixMs) -> bool {
        let earliest_plausible = match reading.arrival {
            Arrival::Answer { sent, .. } => self.earliest_at(sent),
            // A message may have been delayed, but it cannot have overtaken the one before it.
            Arrival::Message { .. } => previous,
        };
        // Only a replica in contact with the leader knows the time better.
        reading.staleness <= CLOCK_TOLERANCE && reading.time + CLOCK_TOLERANCE < earliest_plausible
    }

    /// Updates the estimate from a response with the time `server`.
    pub(crate) fn from_response(
        before: Option<Self>,
        sent: MonoMs,
        received: MonoMs,
        server: UnixMs,
    ) -> Self {
        let proven = offset(server, received);
        let floor = before.map_or(proven, |b| b.floor.max(proven));
        let latest = offset(server, sent).saturating_add(ROUNDING_MS);
        Self {
            floor,
            latest: latest.max(floor),
        }
    }

    /// Updates the estimate from a later message of a stream. Its sending time is unknown, so it
    /// can only raise the estimate. If it does, the cluster clock was set ahead, and the estimate
    /// is too low by the message's travel time until the next response.
    pub(crate) fn observe(self, received: MonoMs, server: UnixMs) -> Self {
        let floor = self.floor.max(offset(server, received));
        Self {
            floor,
            latest: self.latest.max(floor),
        }
    }

    /// The earliest time that the cluster clock can show at `now`.
    pub(crate) fn earliest_at(self, now: MonoMs) -> UnixMs {
        let earliest = signed(now.0).saturating_add(self.floor);
        UnixMs(earliest.max(0).unsigned_abs())
    }

    /// The latest time that the cluster clock can show at `now`.
    pub(crate) fn at(self, now: MonoMs) -> UnixMs {
        let latest = signed(now.0).saturating_add(self.latest);
        UnixMs(latest.max(0).unsigned_abs())
    }
}

fn offset(server: UnixMs, here: MonoMs) -> i64 {
    signed(server.0).saturating_sub(signed(here.0))
}

pub(crate) fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_800_000_000_000;

    /// Checks the estimate at 100 s on this machine's clock, when the cluster clock shows `START` +
    /// 100 s.
    fn check(what: &str, steps: &[Step], expected_after_truth_ms: i64) {
        let mut clock = None;
        for step in steps {
            clock = Some(match *step {
                Answer(sent, received, server) => ServerClock::from_response(
                    clock,
                    MonoMs(sent),
                    MonoMs(received),
                    UnixMs(START + server),
                ),
                Message(received, server) => clock
                    .unwrap()
                    .observe(MonoMs(received), UnixMs(START + server)),
            });
        }
        let estimate = clock.unwrap().at(MonoMs(100_000)).0;
        let truth = START + 100_000;
        assert_eq!(
            signed(estimate) - signed(truth),
            expected_after_truth_ms + ROUNDING_MS,
            "{what}"
        );
    }

    enum Step {
        Answer(u64, u64, u64),
        Message(u64, u64),
    }
    use Step::{Answer, Message};

    #[test]
    fn the_estimate_is_never_early_and_late_by_a_round_trip_at_most() {
        check("stamped when sent", &[Answer(10, 10, 10)], 0);
        check("stamped on receipt", &[Answer(10, 60, 60)], 50);
        check("stamped between", &[Answer(10, 60, 30)], 20);
        check(
            "a quicker answer is better",
            &[Answer(10, 3_010, 3_010), Answer(4_000, 4_010, 4_010)],
            10,
        );
        check(
            "a message late by a minute changes nothing",
            &[Answer(10, 20, 15), Message(70_000, 10_000)],
            5,
        );
        check(
            "after a slower answer the estimate is later, and still true",
            &[Answer(10, 11, 10), Answer(20, 2_020, 2_020)],
            2_000,
        );
    }

    #[test]
    fn a_replica_whose_clock_is_behind_cannot_take_time_back() {
        check(
            "by an answer",
            &[Answer(10, 10, 10), Answer(20_000, 20_010, 5_000)],
            -ROUNDING_MS,
        );
        check(
            "by a message",
            &[Answer(10, 10, 10), Message(20_000, 5_000)],
            0,
        );
    }

    #[test]
    fn a_clock_that_was_set_ahead_is_followed_by_answer_and_message() {
        let hour = 3_600_000;
        check(
            "by an answer",
            &[Answer(10, 10, 10), Answer(20, 30, 25 + hour)],
            signed(hour) + 5,
        );
        check(
            "by a message",
            &[Answer(10, 10, 10), Message(30, 25 + hour)],
            signed(hour) - 5 - ROUNDING_MS,
        );
    }

    #[test]
    fn absurd_times_do_not_overflow() {
        let clock = ServerClock::from_response(None, MonoMs(0), MonoMs(u64::MAX), UnixMs(u64::MAX));
        let clock = clock.observe(MonoMs(0), UnixMs(u64::MAX));
        assert!(clock.at(MonoMs(u64::MAX)).0 >= START);
        let clock = ServerClock::from_response(None, MonoMs(u64::MAX), MonoMs(u64::MAX), UnixMs(0));
        assert_eq!(clock.at(MonoMs(0)), UnixMs(0));
    }
}
