//! Checks guarantee G2 against the issuers' own records: token requests for one credential never
//! overlap, and a refresh token that was replaced is never presented again. At a real issuer,
//! either could revoke the grant.
//!
//! Each request runs under a time-limited ticket. Some cases are allowed:
//! - A process that is paused cannot close its request when its ticket expires, so the next request
//!   may overlap with it.
//! - A refresh token may be presented again if its last mint ended in doubt.
//! - It may also be presented again if the issuer turned the request away without reading it (busy
//!   or down), and once for each mint that an operator requests after the issuer refused the token.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use super::seen::{Request, Seen, ms};
use crate::history::{AuditedMint, Call, Nanos};

/// How precisely the times of tickets agree with the harness's clock, in milliseconds.
const TICKET_TIME_ERROR: u64 = 1_000;

pub(super) fn check(seen: &Seen<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for ((_, client), requests) in &seen.requests {
        violations.extend(overlaps(seen, client, requests));
        violations.extend(repeats(seen, client, requests));
    }
    violations
}

/// Finds the requests of one OAuth client that arrived while an earlier one was still open.
fn overlaps(seen: &Seen<'_>, client: &str, requests: &[Request<'_>]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (n, second) in requests.iter().enumerate() {
        let before = &requests[..n];
        let open = before
            .iter()
            .filter(|first| first.ended.is_none_or(|ended| ended > second.arrived));
        let guilty = open.filter(|first| !may_have_been_paused(seen, first, second));
        violations.extend(guilty.map(|first| Violation {
            promise: "G2",
            at: second.arrived,
            what: format!(
                "{client}: request {} arrived while {} was open",
                second.record.seq, first.record.seq
            ),
        }));
    }
    violations
}

/// Whether the process behind `first` may have been paused, and so unable to close its connection
/// in time.
fn may_have_been_paused(seen: &Seen<'_>, first: &Request<'_>, second: &Request<'_>) -> bool {
    let deadline = first.arrived + ms(seen.run.ticket_ttl_ms);
    seen.faults.iter().any(|fault| {
        fault.name.contains("pause")
            && fault.begins <= deadline
            && fault.touches(deadline.min(second.arrived), second.arrived)
    })
}

/// Finds the requests of one OAuth client that presented a spent refresh token without an excuse.
/// Each mint in doubt in the audit trail excuses one.
fn repeats(seen: &Seen<'_>, client: &str, requests: &[Request<'_>]) -> Vec<Violation> {
    let mut spent: BTreeSet<&str> = BTreeSet::new();
    // The number of the request that presented each token last.
    let mut shown: BTreeMap<&str, usize> = BTreeMap::new();
    // When the issuer first refused a token, and how often it was presented since.
    let mut refused: BTreeMap<&str, (Nanos, usize)> = BTreeMap::new();

    // Each request with a spent token, and the index of the request that presented that token
    // before.
    let mut again = Vec::new();
    for (n, request) in requests.iter().enumerate() {
        let Some(token) = request.record.presented.as_deref() else {
            continue;
        };
        if spent.contains(token) && !request.was_refused_unread() {
            match refused.get_mut(token) {
                Some((since, tries))
                    if rotations(seen, client, *since, request.arrived) > *tries =>
                {
                    *tries += 1;
                }
                _ => again.push((request, shown.get(token).copied().unwrap_or(n))),
            }
        }
        if !request.was_refused_unread() {
            shown.insert(token, n);
        }
        if request.is_success() {
            spent.insert(token);
        }
        if request.record.error.as_deref() == Some("invalid_grant") {
            refused.entry(token).or_insert((request.arrived, 0));
        }
    }
    if !seen.trail_is_complete {
        return Vec::new();
    }
    let mut doubts = seen.doubts_of(client);
    let unexplained = again.into_iter().filter(|(request, before)| {
        // Find the mint in doubt that belongs to the earlier request. It must lie between the
        // commits of the requests around that one.
        let generations = |requests: &[Request<'_>]| {
            let known = requests.iter().filter_map(|r| seen.generation_of(r));
            known.collect::<BTreeSet<_>>()
        };
        let first = generations(&requests[..*before]).last().copied();
        let end = generations(&requests[*before..]).first().copied();
        let generations = first.unwrap_or(0)..end.unwrap_or(u64::MAX);
        // The audit trail has times of the cluster's clock, so they are compared only if no clock
        // was wrong so far.
        let clocks_agree = !seen.has_clock_fault(0, request.arrived);
        let date = seen.date_ms(requests[*before].arrived);
        let explains = |doubt: &&AuditedMint| {
            let from = doubt.granted_at_ms.saturating_sub(TICKET_TIME_ERROR);
            let to = doubt.at_ms + TICKET_TIME_ERROR;
            (generations.contains(&seen.generation_before(doubt))
                || seen.has_several_credentials(client))
                && (!clocks_agree || (from..=to).contains(&date))
        };
        let doubt = doubts.iter().position(explains);
        doubt.map(|n| doubts.remove(n)).is_none()
    });
    let said = |(request, _): (&Request<'_>, usize)| Violation {
        promise: "G2",
        at: request.arrived,
        what: format!(
            "{client}: request {} presented a rotated token again, and no mint in doubt explains it",
            request.record.seq
        ),
    };
    unexplained.map(said).collect()
}

/// How often an operator requested a mint of the client's credential between these times, or
/// shortly before.
fn rotations(seen: &Seen<'_>, client: &str, from: Nanos, to: Nanos) -> usize {
    let from = from.saturating_sub(ms(2 * seen.run.ticket_ttl_ms));
    let requested = seen.calls.iter().filter(|made| match made.what {
        Call::Rotate { provider, key } => {
            seen.credential_of(client) == Some((provider.as_str(), key.as_str()))
                && made.may_count()
                && (from..=to).contains(&made.invoked)
        }
        Call::RotateConnection { connector } => {
            connector == client && (from..=to).contains(&made.invoked)
        }
        _ => false,
    });
    requested.count()
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, served};
    use super::*;

    fn good() -> HistoryBuilder {
        HistoryBuilder::begin()
            .configured("p", "c")
            .mint((10, 20), "c", ("r0", "r1"))
            .mint((20, 30), "c", ("r1", "r2"))
            .mint((15, 25), "other", ("x0", "x1"))
            .with_complete_audit_trail()
    }

    #[test]
    fn consecutive_and_unrelated_requests_do_not_overlap() {
        good().is_good(check);
    }

    #[test]
    fn overlapping_requests_of_one_client_are_found() {
        let builder = good().mint((29, 40), "c", ("r2", "r3"));
        builder.is_bad(check, "arrived while 2 was open");
    }

    #[test]
    fn a_process_that_stands_still_cannot_hang_up() {
        let late = |builder: HistoryBuilder| {
            builder
                .mint((100, 9_000), "c", ("r2", "r3"))
                .mint((8_000, 8_100), "c", ("r3", "r4"))
        };
        let paused = good().fault((200, 8_500), "process", "pause", &[0]);
        late(paused).is_good(check);
        let over = good().fault((200, 300), "process", "pause", &[0]);
        late(over).is_bad(check, "arrived while");
        let after = good().fault((7_000, 8_500), "process", "pause", &[0]);
        late(after).is_bad(check, "arrived while");
    }

    #[test]
    fn a_rotated_token_that_is_shown_again_is_found() {
        let builder = good().mint((40, 50), "c", ("r1", "r3"));
        builder.is_bad(check, "presented a rotated token again");
    }

    #[test]
    fn each_doubt_allows_one_more_try() {
        let builder =
            good()
                .audited("p", "t", (20, 30), "in_doubt", 0)
                .mint((40, 50), "c", ("r1", "r3"));
        builder.is_good(check);
        let builder = builder.mint((60, 70), "c", ("r1", "r4"));
        builder.is_bad(check, "no mint in doubt explains it");
        let of_another_ticket = good()
            .audited("p", "t", (9_000, 9_010), "in_doubt", 0)
            .mint((10_000, 10_010), "c", ("r1", "r3"));
        of_another_ticket.is_bad(check, "no mint in doubt explains it");
    }

    #[test]
    fn a_doubt_belongs_to_one_generation_also_while_clocks_are_wrong() {
        let read = vec![served("p", 1, "access-r1"), served("p", 2, "access-r2")];
        let builder = good()
            .fault((5, 8), "clock", "step ahead", &[0])
            .read("a", (32, 33), 0, (0, 1), 0, read)
            .mint((10_000, 10_010), "c", ("r1", "r3"))
            .audited("p", "a", (10, 20), "committed", 1);
        let doubt =
            |builder: HistoryBuilder| builder.audited("p", "t", (70_000, 70_010), "in_doubt", 0);
        let second =
            |builder: HistoryBuilder| builder.audited("p", "b", (80_000, 80_010), "committed", 2);
        second(doubt(builder.clone())).is_good(check);
        doubt(second(builder)).is_bad(check, "no mint in doubt explains it");
    }

    #[test]
    fn a_doubt_of_a_provider_that_was_deleted_since_counts() {
        let builder =
            good()
                .audited("", "t", (20, 30), "in_doubt", 0)
                .mint((40, 50), "c", ("r1", "r3"));
        builder.is_good(check);
    }

    #[test]
    fn a_try_that_was_turned_away_unread_is_followed_by_another() {
        let busy = |builder: HistoryBuilder, at| {
            builder.request((at, at + 1), "c", |r| {
                r.presented = Some("r1".to_owned());
                r.status = Some(429);
                r.fault = Some("status".to_owned());
            })
        };
        let builder = good().audited("p", "t", (20, 30), "in_doubt", 0);
        let builder = busy(busy(builder, 40), 50).mint((60, 70), "c", ("r1", "r3"));
        builder.is_good(check);
        let builder = builder.mint((80, 90), "c", ("r1", "r4"));
        builder.is_bad(check, "no mint in doubt explains it");
    }

    #[test]
    fn a_revoked_grant_is_tried_once_more_for_each_request() {
        let invalid = |builder: HistoryBuilder, at| {
            builder.request((at, at + 1), "c", |r| {
                r.presented = Some("r1".to_owned());
                r.status = Some(400);
                r.error = Some("invalid_grant".to_owned());
            })
        };
        let rotate = Call::Rotate {
            provider: "p".to_owned(),
            key: "K".to_owned(),
        };
        let builder = good().audited("p", "t", (20, 30), "in_doubt", 0);
        let builder = invalid(builder, 40).ok((50, 51), rotate);
        invalid(builder.clone(), 60).is_good(check);
        invalid(invalid(builder, 60), 70).is_bad(check, "no mint in doubt explains it");
        let unasked = good().audited("p", "t", (20, 30), "in_doubt", 0);
        invalid(invalid(unasked, 40), 60).is_bad(check, "no mint in doubt explains it");
    }

    #[test]
    fn a_token_that_was_not_spent_may_be_shown_again() {
        let builder = good()
            .request((40, 50), "c", |r| r.presented = Some("r2".to_owned()))
            .mint((60, 70), "c", ("r2", "r3"));
        builder.is_good(check);
    }
}
