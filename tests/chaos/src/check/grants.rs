//! Checks guarantee G5: the cluster loses an OAuth grant only if the response with its newest
//! refresh token was lost, and it reports that.
//!
//! Such a token request is a *mint in doubt*. At the end of a run, each credential either works and
//! has a grant that is alive at the issuer, or needs a new authorization. In the second case, its
//! status has to name the lost mint, and the audit trail has to contain a mint in doubt. Grants
//! that the harness has revoked itself are exempt.

use std::collections::BTreeMap;

use super::Violation;
use super::seen::{OperatorCall, Seen};
use crate::history::{Call, Event};

/// The operator that creates new grants for credentials that have lost theirs.
const REAUTHORIZER: &str = "reauthorizer";

pub(super) fn check(seen: &Seen<'_>) -> Vec<Violation> {
    let mut violations = replaced(seen);
    for line in seen.lines {
        let Event::FinalCredential {
            provider,
            key,
            client,
            verdict,
            cause,
            lost,
            ..
        } = &line.event
        else {
            continue;
        };
        let mut broken = |what: String| {
            violations.push(Violation {
                promise: "G5",
                at: line.at,
                what: format!("{provider}:{key}: {what}"),
            });
        };
        let revoked = seen
            .lines
            .iter()
            .any(|line| matches!(&line.event, Event::Revoked { client: c, .. } if c == client));
        let doubts = seen.doubts_of(client).len();
        // A credential that lost its grant may have a new one since.
        let mut families = seen.lines.iter().filter_map(|line| match &line.event {
            Event::FinalFamily {
                client: c, alive, ..
            } if c == client => Some(*alive),
            _ => None,
        });
        let is_alive = families.any(|alive| alive);
        match verdict.as_str() {
            "fresh" if !is_alive && !revoked => {
                broken("its status is fresh, but its grant is invalid".to_owned());
            }
            // Temporary errors are retried, and the value is served meanwhile.
            "fresh" | "retrying" | "throttled" => {}
            _ if revoked => {}
            "needs-reauthorization" if doubts == 0 && seen.trail_is_complete => {
                broken(format!(
                    "its grant is lost, but no mint was in doubt: {cause}"
                ));
            }
            "needs-reauthorization" if !lost => {
                broken(format!(
                    "its grant is lost, but the status names no lost mint: {cause}"
                ));
            }
            "needs-reauthorization" => {}
            other => broken(format!("its final status is {other}: {cause}")),
        }
    }
    violations
}

/// Finds OAuth clients whose grant had to be replaced during the run more often than mints in doubt
/// and revocations explain.
fn replaced(seen: &Seen<'_>) -> Vec<Violation> {
    let mut by_client: BTreeMap<&str, Vec<&OperatorCall<'_>>> = BTreeMap::new();
    for made in seen
        .calls
        .iter()
        .filter(|made| made.caller.contains(REAUTHORIZER))
    {
        if let Call::ConfigureRefresh { client, .. } = made.what
            && made.acknowledged().is_some()
        {
            by_client.entry(client).or_default().push(made);
        }
    }
    if !seen.trail_is_complete {
        return Vec::new();
    }
    let lost = by_client.iter().filter_map(|(client, replaced)| {
        let revoked = seen
            .lines
            .iter()
            .filter(|line| matches!(&line.event, Event::Revoked { client: c, .. } if c == client));
        let explained = seen.doubts_of(client).len() + revoked.count();
        let (last, count) = (replaced.last()?, replaced.len());
        (count > explained).then(|| Violation {
            promise: "G5",
            at: last.invoked,
            what: format!(
                "{client}: {count} grants had to be replaced, but only {explained} mints were in doubt"
            ),
        })
    });
    lost.collect()
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::HistoryBuilder;
    use super::*;
    use crate::history::Issuer;

    fn ends(builder: HistoryBuilder, verdict: &str, lost: bool, alive: bool) -> HistoryBuilder {
        builder
            .note(
                100,
                Event::FinalCredential {
                    provider: "p".to_owned(),
                    key: "K".to_owned(),
                    client: "c".to_owned(),
                    generation: 3,
                    attempt: 4,
                    verdict: verdict.to_owned(),
                    cause: "why".to_owned(),
                    lost,
                },
            )
            .note(
                100,
                Event::FinalFamily {
                    issuer: Issuer::Strict,
                    client: "c".to_owned(),
                    grant: "g".to_owned(),
                    generation: 3,
                    forks: 0,
                    reuse_detected: 0,
                    alive,
                },
            )
    }

    fn calm() -> HistoryBuilder {
        let builder = HistoryBuilder::begin().configured("p", "c");
        builder
            .audited("p", "t", (1, 2), "committed", 1)
            .with_complete_audit_trail()
    }

    fn doubtful() -> HistoryBuilder {
        calm().audited("p", "u", (3, 4), "in_doubt", 0)
    }

    #[test]
    fn a_credential_that_works_is_fine() {
        ends(calm(), "fresh", false, true).is_good(check);
        ends(calm(), "fresh", false, false).is_bad(check, "its grant is invalid");
        ends(calm(), "retrying", false, true).is_good(check);
        ends(calm(), "expired", false, true).is_bad(check, "its final status is expired");
    }

    #[test]
    fn a_grant_may_be_lost_only_in_doubt_and_by_name() {
        ends(doubtful(), "needs-reauthorization", true, false).is_good(check);
        let unnamed = ends(doubtful(), "needs-reauthorization", false, false);
        unnamed.is_bad(check, "names no lost mint");
        let undoubted = ends(calm(), "needs-reauthorization", true, false);
        undoubted.is_bad(check, "no mint was in doubt");
    }

    #[test]
    fn a_grant_that_was_replaced_was_in_doubt_before() {
        let replace = || Call::ConfigureRefresh {
            provider: "p".to_owned(),
            key: "K".to_owned(),
            client: "c".to_owned(),
        };
        let cared = |builder: HistoryBuilder| builder.ok_by("reauthorizer", (50, 51), replace());
        cared(doubtful()).is_good(check);
        cared(calm()).is_bad(check, "1 grants had to be replaced");
        calm().ok((50, 51), replace()).is_good(check);
    }

    #[test]
    fn a_grant_that_was_withdrawn_is_not_lost() {
        let revoked = calm().note(
            5,
            Event::Revoked {
                issuer: Issuer::Strict,
                client: "c".to_owned(),
            },
        );
        ends(revoked, "needs-reauthorization", false, false).is_good(check);
    }
}
