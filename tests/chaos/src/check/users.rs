//! Checks users' connections. At the end of a run, the newest webhook event about each user has to
//! agree with the status of their connection, and the grants of disconnected users have to be
//! revoked at the issuer.
//!
//! Each connector in a run has one user, so the connector's name identifies both.

use std::collections::BTreeMap;

use super::Violation;
use super::seen::Seen;
use crate::history::{Call, Event, Issuer};

pub(super) fn check(seen: &Seen<'_>) -> Vec<Violation> {
    let mut violations = unrevoked(seen);
    let mut newest: BTreeMap<&str, (u64, &str)> = BTreeMap::new();
    for line in seen.lines {
        match &line.event {
            Event::Told {
                connector,
                kind,
                date_ms,
            } => {
                let known = newest.entry(connector).or_default();

                // Events about the expiry of a grant say nothing about its status.
                let is_of_state = !["ends_soon", "extended"]
                    .iter()
                    .any(|end| kind.ends_with(end));
                if is_of_state && *date_ms >= known.0 {
                    *known = (*date_ms, kind.trim_start_matches("credential."));
                }
            }
            Event::FinalConnection { connector, verdict } => {
                let told = newest.get(connector.as_str()).map(|(_, kind)| *kind);
                if !agrees(verdict.as_deref(), told) {
                    violations.push(Violation {
                        promise: "events",
                        at: line.at,
                        what: format!(
                            "{connector}: the user is {verdict:?}, but the newest event is {told:?}"
                        ),
                    });
                }
            }
            _ => {}
        }
    }
    violations
}

/// Whether the kind of the newest event, `told`, fits the connection's final status. `verdict` is
/// `None` without a connection.
fn agrees(verdict: Option<&str>, told: Option<&str>) -> bool {
    match verdict {
        None => matches!(told, None | Some("deleted")),
        Some("fresh") => matches!(told, Some("connected" | "recovered")),
        Some("needs-reauthorization") => told == Some("needs_reauthorization"),
        // A failure has an event only after three attempts.
        Some(_) => matches!(told, Some("connected" | "recovered" | "failing")),
    }
}

/// Finds grants that work, although an acknowledged disconnect has followed their acknowledged
/// login.
fn unrevoked(seen: &Seen<'_>) -> Vec<Violation> {
    let mut grants = BTreeMap::new();
    let mut violations = Vec::new();
    for made in seen.calls.iter().filter(|made| made.may_count()) {
        match (made.what, made.acknowledged()) {
            (Call::Connect { connector, .. }, at) => {
                let requests = seen.requests.get(&(Issuer::Real, connector.as_str()));
                let login = requests
                    .into_iter()
                    .flatten()
                    .rfind(|r| r.is_success() && Some(r.arrived) <= at);
                grants.insert(connector, login.and_then(|r| r.record.grant_id.as_ref()));
            }
            (Call::Disconnect { connector }, Some(at)) => {
                let ended = grants.remove(connector).flatten();
                let works = seen.lines.iter().any(|line| {
                    matches!(&line.event, Event::FinalFamily { grant, alive: true, .. } if Some(grant) == ended)
                });
                violations.extend(works.then(|| Violation {
                    promise: "revocation",
                    at,
                    what: format!("{connector}: the grant of a disconnected user still works"),
                }));
            }
            _ => {}
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::HistoryBuilder;
    use super::*;

    fn told(kind: &str, date_ms: u64) -> Event {
        Event::Told {
            connector: "c".to_owned(),
            kind: format!("credential.{kind}"),
            date_ms,
        }
    }

    #[test]
    fn the_newest_event_counts_in_any_order_of_arrival() {
        let ends = |verdict: Option<&str>| {
            let end = Event::FinalConnection {
                connector: "c".to_owned(),
                verdict: verdict.map(str::to_owned),
            };
            HistoryBuilder::begin()
                .note(10, told("connected", 2))
                .note(11, told("deleted", 1))
                .note(12, end)
        };
        ends(Some("fresh")).is_good(check);
        ends(None).is_bad(check, "newest event");
        ends(Some("needs-reauthorization")).is_bad(check, "newest event");
    }

    #[test]
    fn a_grant_that_outlives_its_connection_is_found() {
        let name = || "c".to_owned();
        let ends = |alive| {
            let record = Box::new(evermint_issuer::Record {
                client: Some(name()),
                grant_id: Some(name()),
                access: Some(name()),
                status: Some(200),
                ..Default::default()
            });
            let issuer = Issuer::Real;
            HistoryBuilder::begin()
                .ok(
                    (1, 2),
                    Call::Connect {
                        connector: name(),
                        key: name(),
                    },
                )
                .ok((3, 4), Call::Disconnect { connector: name() })
                .note(
                    5,
                    Event::Mint {
                        issuer,
                        arrived: 1,
                        served: None,
                        ended: None,
                        record,
                    },
                )
                .note(
                    6,
                    Event::FinalFamily {
                        issuer,
                        client: name(),
                        grant: name(),
                        generation: 0,
                        forks: 0,
                        reuse_detected: 0,
                        alive,
                    },
                )
        };
        ends(false).is_good(check);
        ends(true).is_bad(check, "still works");
    }
}
