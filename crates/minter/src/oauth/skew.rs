//! Remembers clock differences to issuers that rejected an assertion because of its timestamps.
//!
//! The difference is measured with the `Date` header of the refusal, and the next assertion for
//! this issuer uses its clock. There is no correction before a refusal: a cached `Date` header
//! would make valid assertions invalid.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use evermint_runtime::lock;
use url::Url;

use crate::http::transport::IssuerResponse;

/// Minimum difference that may cause a refusal.
const SKEW_MIN: Duration = Duration::from_secs(60);

/// Maximum difference that is corrected. Assertions with timestamps further in the future would be
/// valid for too long.
const SKEW_MAX: Duration = Duration::from_secs(3_600);

/// Maximum number of remembered issuers.
const ISSUERS_MAX: usize = 1024;

/// The difference between two clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Skew {
    /// This replica's clock is ahead of the issuer's.
    #[display("this replica's clock is {} s ahead of the issuer's", _0.as_secs())]
    Ahead(Duration),
    /// This replica's clock is behind the issuer's.
    #[display("this replica's clock is {} s behind the issuer's", _0.as_secs())]
    Behind(Duration),
}

impl Skew {
    /// The difference according to the `Date` header, if it is large enough to matter.
    pub fn from_response(answer: &IssuerResponse) -> Option<Self> {
        let (ours, theirs) = (answer.received_at, answer.date()?);
        let skew = match ours.duration_since(theirs) {
            Ok(ahead) => Self::Ahead(ahead),
            Err(error) => Self::Behind(error.duration()),
        };
        (skew.size() > SKEW_MIN).then_some(skew)
    }

    fn size(self) -> Duration {
        match self {
            Self::Ahead(by) | Self::Behind(by) => by,
        }
    }
}

/// Known clock differences by issuer.
#[derive(Debug, Default)]
pub struct Skews(Mutex<HashMap<String, Skew>>);

impl Skews {
    /// Stores a difference; `None` removes it.
    pub fn learn(&self, url: &str, skew: Option<Skew>) {
        let mut skews = lock(&self.0);
        let issuer = issuer(url);
        match skew.filter(|skew| skew.size() <= SKEW_MAX) {
            Some(skew) if skews.len() < ISSUERS_MAX || skews.contains_key(&issuer) => {
                skews.insert(issuer, skew);
            }
            Some(_) => {}
            None => {
                skews.remove(&issuer);
            }
        }
    }

    /// The current time on the clock of the issuer at `url`, as far as it is known.
    pub fn now(&self, url: &str) -> SystemTime {
        let now = SystemTime::now();
        let skews = lock(&self.0);
        let corrected = match skews.get(&issuer(url)) {
            Some(Skew::Ahead(by)) => now.checked_sub(*by),
            Some(Skew::Behind(by)) => now.checked_add(*by),
            None => Some(now),
        };
        corrected.unwrap_or(now)
    }
}

/// The origin of a URL, by which skews are stored.
fn issuer(url: &str) -> String {
    Url::parse(url).map_or_else(|_| String::new(), |url| url.origin().ascii_serialization())
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "https://idp.example/token";

    fn off(skews: &Skews, url: &str) -> i64 {
        let now = SystemTime::now();
        match skews.now(url).duration_since(now) {
            Ok(later) => i64::try_from(later.as_secs()).unwrap(),
            Err(earlier) => -i64::try_from(earlier.duration().as_secs()).unwrap(),
        }
    }

    #[test]
    fn a_refusal_teaches_the_issuers_clock_and_nobody_elses() {
        let skews = Skews::default();
        skews.learn(URL, Some(Skew::Ahead(Duration::from_secs(300))));
        assert!((-300..=-298).contains(&off(&skews, "https://idp.example/other")));
        assert!((0..=2).contains(&off(&skews, "https://idp.example:8443/token")));
        skews.learn(URL, Some(Skew::Behind(Duration::from_secs(300))));
        assert!((299..=302).contains(&off(&skews, URL)));
        skews.learn(URL, None);
        assert!((0..=2).contains(&off(&skews, URL)));
    }

    #[test]
    fn a_clock_that_is_far_off_is_not_corrected_for() {
        let skews = Skews::default();
        skews.learn(URL, Some(Skew::Behind(Duration::from_secs(3_601))));
        assert!((0..=2).contains(&off(&skews, URL)));
    }
}
