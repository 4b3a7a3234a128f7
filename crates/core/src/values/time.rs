//! One type for each kind of time, so that the compiler rejects code that mixes them.
//!
//! - [`UnixMs`] is *cluster time*. It measures lifetimes and due times, and never runs backwards.
//! - [`CalendarMs`] is *calendar time*, also called a *date*: what wall clocks show, and what
//!   people, certificates and JWTs mean.
//! - [`MonoMs`] measures elapsed time within one process.
//!
//! Cluster time and calendar time are usually equal. After wall clocks were wrong, cluster time
//! stays ahead by an offset that the state records. [`State::date`](crate::state::State::date) and
//! [`State::time_at`](crate::state::State::time_at) convert with it.
//!
//! This crate reads no clocks; times are arguments.

use std::ops::{Add, Sub};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::Position;

/// Milliseconds since 1970-01-01T00:00:00Z on the *cluster clock*, which never runs backwards (see
/// `evermint_protocol::clock`). It can be ahead of the [date](CalendarMs).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct UnixMs(pub u64);

impl UnixMs {
    /// The time since `earlier`; zero if that is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Subtracts `d`; the minimum is zero.
    pub fn minus(self, d: Duration) -> Self {
        Self(self.0.saturating_sub(millis(d)))
    }

    /// The time of a cluster clock that agrees with `wall`.
    ///
    /// This is only for deriving the cluster clock from wall clocks, and for measuring its offset.
    /// All other code converts with [`State::time_at`](crate::state::State::time_at), which applies
    /// the recorded offset.
    pub fn from_wall_clock(wall: CalendarMs) -> Self {
        Self(wall.0)
    }

    /// The date at this time, if the cluster clock is `ahead` of real time by that much.
    pub fn to_date(self, ahead: Duration) -> CalendarMs {
        CalendarMs(self.0).minus(ahead)
    }
}

impl Add<Duration> for UnixMs {
    type Output = Self;
    fn add(self, d: Duration) -> Self {
        Self(self.0.saturating_add(millis(d)))
    }
}

/// A date: milliseconds since 1970-01-01T00:00:00Z in real time. Unlike [cluster time](UnixMs), it
/// can be set back.
///
/// Both types have the same serialized form.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct CalendarMs(pub u64);

impl CalendarMs {
    /// The time since `earlier`; zero if that is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Subtracts `d`; the minimum is zero.
    pub fn minus(self, d: Duration) -> Self {
        Self(self.0.saturating_sub(millis(d)))
    }

    /// The cluster time at this date, if the cluster clock is `ahead` of real time by that much.
    pub fn to_cluster_time(self, ahead: Duration) -> UnixMs {
        UnixMs(self.0) + ahead
    }
}

impl Add<Duration> for CalendarMs {
    type Output = Self;
    fn add(self, d: Duration) -> Self {
        Self(self.0.saturating_add(millis(d)))
    }
}

/// Milliseconds on the monotonic clock of one process. Not comparable between processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MonoMs(pub u64);

impl MonoMs {
    /// The time since `earlier`; zero if that is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for MonoMs {
    type Output = Self;
    fn add(self, d: Duration) -> Self {
        Self(self.0.saturating_add(millis(d)))
    }
}

impl Sub<Duration> for MonoMs {
    type Output = Self;
    fn sub(self, d: Duration) -> Self {
        Self(self.0.saturating_sub(millis(d)))
    }
}

/// Converts `d` to whole milliseconds, saturating.
pub fn millis(d: Duration) -> u64 {
    u64::try_from(d.as_millis()).unwrap_or(u64::MAX)
}

/// Position and time of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The position of the command in the log.
    pub position: Position,
    /// The leader's cluster clock, which never runs backwards.
    pub at: UnixMs,
}

/// All clocks of a process, read at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Clocks {
    /// Monotonic; stops while the machine is suspended.
    pub mono: MonoMs,
    /// Time since boot; continues while the machine is suspended.
    pub boot: MonoMs,
    /// The wall clock, which people and NTP can change. Read it with [`date`](Self::date).
    ///
    /// This is not cluster time. The field has that type because programs that give the client
    /// library their own [`Clock`](crate::port::Clock) set it, and have to keep compiling.
    pub wall: UnixMs,
}

impl Clocks {
    /// The date that the wall clock shows.
    pub fn date(&self) -> CalendarMs {
        CalendarMs(self.wall.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding;

    #[test]
    fn a_date_is_stored_like_cluster_time() {
        let ms = 1_800_000_000_000;

        assert_eq!(
            encoding::encode(&CalendarMs(ms)),
            encoding::encode(&UnixMs(ms))
        );
    }

    #[test]
    fn conversions_apply_the_offset_in_opposite_directions() {
        let ahead = Duration::from_secs(2);

        assert_eq!(UnixMs(5_000).to_date(ahead), CalendarMs(3_000));
        assert_eq!(CalendarMs(3_000).to_cluster_time(ahead), UnixMs(5_000));
    }
}
