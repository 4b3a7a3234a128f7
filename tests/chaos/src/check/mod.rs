//! Checks of the recorded history of a chaos run, one file for each invariant. Each check is a
//! function from the history to its violations. None of them uses the system under test.
//!
//! G1, G2 and so on are the guarantees in `docs/guarantees.md`. `history.rs` defines the terms.
//!
//! | guarantee | file | what is compared |
//! | --- | --- | --- |
//! | G1, G3 | `tickets` | the audit trail: no overlapping tickets of a credential, no stale result |
//! | G2 | `requests` | the issuer's records: times of requests, and how often each refresh token was presented |
//! | G6 | `order` | each reader's generations, across replicas and reconnects |
//! | G4 | `survival` | acknowledged writes against the final state of every replica |
//! | G4 | `linear` | the calls of each register are linearizable |
//! | G7 | `expiry` | served values against their expiry at the issuer, and against revocations |
//! | G5 | `grants` | the issuer's token families against the replicated credentials, at the end |
//! | G8 | `availability` | failed reads against the replicas that were up |
//! | G7 | `isolation` | reads from an isolated replica |
//! | G15 | `convergence` | state hashes at equal log positions |
//! | G16 | `storms` | the number of mints at the issuer against the number that was due |
//! | G14 | `progress` | writes, tokens and shards while a partial failure lasts |
//! | G14 | `programs` | calls of users' programs and commands against the stated limits in `excuses` |
//! | | `recovery` | after the last fault: a leader, a write, a mint, every read |
//! | G9 | `secrets` | planted secrets, panics, and processes that ended without a fault |
//! | G10 | `audit` | the audit trail explains each successful request at the issuer |
//! | | `users` | the newest event about each user against the connection; grants of disconnected users |
//! | | `fault_effects` | every fault took effect |

mod audit;
mod availability;
mod convergence;
mod excuses;
mod expiry;
mod fault_effects;
mod grants;
#[cfg(test)]
mod history_builder;
mod isolation;
mod linear;
mod order;
mod programs;
mod progress;
mod recovery;
mod requests;
mod secrets;
mod seen;
mod storms;
mod survival;
mod tickets;
mod users;

use std::fmt;

pub use programs::Tally;
use seen::Seen;

use crate::history::{Line, Nanos};

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The guarantee, such as `G2`; the name of a check without one; or `run` for a run that proves
    /// nothing.
    pub promise: &'static str,
    /// When the violation was observed.
    pub at: Nanos,
    /// Description of the violation.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.at / 1_000_000_000;
        let millis = self.at / 1_000_000 % 1_000;
        let Self { promise, what, .. } = self;
        write!(f, "{promise} at {seconds}.{millis:03} s: {what}")
    }
}

type Check = fn(&Seen<'_>) -> Vec<Violation>;

/// All checks, in the order of the table above.
const CHECKS: [Check; 18] = [
    tickets::check,
    requests::check,
    order::check,
    survival::check,
    linear::check,
    expiry::check,
    grants::check,
    availability::check,
    isolation::check,
    convergence::check,
    storms::check,
    progress::check,
    programs::check,
    recovery::check,
    secrets::check,
    audit::check,
    users::check,
    fault_effects::check,
];

/// Returns all violations in this history, ordered by time.
pub fn check(history: &[Line]) -> Vec<Violation> {
    let seen = Seen::index(history);
    let mut violations: Vec<_> = CHECKS.iter().flat_map(|check| check(&seen)).collect();
    violations.sort_by_key(|violation| violation.at);
    violations
}

/// Counts how many calls of users' programs [`check`] judges, and why it excuses the others.
pub fn judge_calls(history: &[Line]) -> Tally {
    Tally::count(&Seen::index(history))
}
