//! Checks guarantee G16: the cluster does not flood an issuer with mints. Within any one token
//! lifetime, a credential is minted successfully only as often as it is due or an operator asks for
//! it, and once more for each fault.

use super::Violation;
use super::seen::{Seen, ms};
use crate::history::{Call, NEMESIS, Nanos};

/// How often a credential can be due in one token lifetime: tokens are replaced in the second half
/// of it.
const DUE_MAX: usize = 3;

/// Allowed additional mints of a credential for each fault.
const EACH_FAULT: usize = 1;

pub(super) fn check(seen: &Seen<'_>) -> Vec<Violation> {
    let window = ms(seen.run.access_ttl_ms);
    let mut violations = Vec::new();
    for ((_, client), requests) in &seen.requests {
        let minted: Vec<Nanos> = requests
            .iter()
            .filter(|request| request.is_success())
            .map(|request| request.arrived)
            .collect();
        for (n, end) in minted.iter().enumerate() {
            let begin = end.saturating_sub(window);
            let count = minted[..=n].iter().filter(|at| **at >= begin).count();
            let allowed =
                DUE_MAX + requested_mints(seen, client, begin, *end) + faults(seen, begin, *end);
            if count > allowed {
                violations.push(Violation {
                    promise: "G16",
                    at: *end,
                    what: format!(
                        "{client} was minted {count} times in one token lifetime; at most {allowed} are allowed"
                    ),
                });
                break;
            }
        }
    }
    violations
}

/// How often an operator requested a mint of the client's credential in this interval or shortly
/// before.
fn requested_mints(seen: &Seen<'_>, client: &str, begin: Nanos, end: Nanos) -> usize {
    let Some(credential) = seen.credential_of(client) else {
        return 0;
    };
    // `EACH_FAULT` already allows for the mints that a fault requests.
    let calls = seen.calls.iter().filter(|made| made.caller != NEMESIS);
    let rotations = calls.filter(|made| {
        let of = match made.what {
            Call::Rotate { provider, key } => (provider.as_str(), key.as_str()),
            Call::ConfigureRefresh { provider, key, .. } => (provider.as_str(), key.as_str()),
            Call::Narrow { provider: name, .. }
            | Call::Connect {
                connector: name, ..
            }
            | Call::RotateConnection { connector: name } => (name.as_str(), credential.1),
            _ => return false,
        };
        // A request stays pending until the credential is minted.
        let stands = begin.saturating_sub(ms(2 * seen.run.ticket_ttl_ms));
        of == credential && made.may_count() && (stands..=end).contains(&made.invoked)
    });
    rotations.count()
}

/// The number of additional mints that the faults in this interval excuse.
fn faults(seen: &Seen<'_>, begin: Nanos, end: Nanos) -> usize {
    let near = seen.faults.iter().filter(|fault| fault.touches(begin, end));
    near.count() * EACH_FAULT
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::HistoryBuilder;
    use super::*;

    /// Adds `count` mints, a second apart.
    fn mints(builder: HistoryBuilder, count: u64) -> HistoryBuilder {
        (0..count).fold(builder, |builder, n| {
            let (shown, given) = (format!("r{n}"), format!("r{}", n + 1));
            let at = 1_000 + n * 1_000;
            builder.mint((at, at + 10), "c", (&shown, &given))
        })
    }

    fn rotate() -> Call {
        Call::Rotate {
            provider: "p".to_owned(),
            key: "K".to_owned(),
        }
    }

    #[test]
    fn due_and_requested_mints_are_not_a_storm() {
        let builder = HistoryBuilder::begin()
            .configured("p", "c")
            .ok((3, 4), rotate());
        mints(builder, 5).is_good(check);
    }

    #[test]
    fn mints_that_nobody_asked_for_are_found() {
        mints(HistoryBuilder::begin(), 4).is_bad(
            check,
            "minted 4 times in one token lifetime; at most 3 are allowed",
        );
    }

    #[test]
    fn a_fault_explains_one_more() {
        let fault = || HistoryBuilder::begin().fault((500, 1_500), "process", "kill", &[0]);
        mints(fault(), 4).is_good(check);
        mints(fault(), 5).is_bad(check, "at most 4 are allowed");
    }

    #[test]
    fn mints_a_lifetime_apart_are_no_storm() {
        let builder = (0..9_u64).fold(HistoryBuilder::begin(), |builder, n| {
            let at = n * 30_000;
            let (shown, given) = (format!("r{n}"), format!("r{}", n + 1));
            builder.mint((at, at + 10), "c", (&shown, &given))
        });
        builder.is_good(check);
    }
}
