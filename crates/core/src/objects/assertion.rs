//! Replay protection for the JWT assertions with which OAuth clients authenticate to Evermint.
//!
//! Each assertion is accepted only once
//! ([RFC 7523 §3](https://www.rfc-editor.org/rfc/rfc7523#section-3), item 7). The used ones are
//! part of the replicated state, so an assertion cannot be replayed at another replica either.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::time::CalendarMs;

/// Most assertions that are remembered for one client.
pub const REMEMBERED_MAX: usize = 1_024;

/// A token that a client signed with its own key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Assertion {
    /// The date from which it is refused as expired.
    pub end: CalendarMs,
    /// A hash of its `jti`, or of all its claims if it has none.
    pub id: u64,
}

/// The used assertions of one client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedAssertions {
    remembered: BTreeSet<Assertion>,
    /// The latest expiry among the assertions that were removed from `remembered`. Every assertion
    /// that expires by then counts as used, so neither a full list nor a wrong clock allows a
    /// replay.
    forgotten: CalendarMs,
}

impl UsedAssertions {
    /// Whether the assertion may have been used.
    pub fn contains(&self, assertion: Assertion) -> bool {
        assertion.end <= self.forgotten || self.remembered.iter().any(|a| a.id == assertion.id)
    }

    /// Records the use of an assertion at the date `now`. Returns whether this is its first use.
    pub fn insert(&mut self, assertion: Assertion, now: CalendarMs) -> bool {
        if self.contains(assertion) {
            return false;
        }

        self.remembered.insert(assertion);
        while let Some(first) = self.remembered.first().copied()
            && (first.end <= now || self.remembered.len() > REMEMBERED_MAX)
        {
            self.remembered.remove(&first);
            self.forgotten = first.end;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_assertion_works_once_also_after_it_was_forgotten() {
        let all = (1..=3 * REMEMBERED_MAX as u64).map(|id| Assertion {
            end: CalendarMs(60_000 + id),
            id,
        });
        let mut used = UsedAssertions::default();
        assert!(all.clone().all(|new| used.insert(new, CalendarMs(0))));
        assert_eq!(used.remembered.len(), REMEMBERED_MAX);
        assert!(all.clone().all(|old| used.contains(old)));

        let later = Assertion {
            end: CalendarMs(900_000),
            id: 0,
        };
        assert!(used.insert(later, CalendarMs(800_000)));
        assert_eq!(used.remembered.len(), 1);

        // The clock was ahead, and is right again.
        assert!(all.clone().all(|old| !used.insert(old, CalendarMs(0))));
    }
}
