//! Checks guarantee G10: the cluster's audit trail explains every token request that an issuer has
//! seen.
//!
//! A replica needs a ticket for each mint, and the trail records how each ticket ended. For each
//! credential, the counts have to agree: each ticket allows one request, each committed token comes
//! from one successful request, and a successful request without a commit belongs to a ticket that
//! ended otherwise.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use super::seen::Seen;

pub(super) fn check(seen: &Seen<'_>) -> Vec<Violation> {
    if !seen.trail_is_complete {
        return Vec::new();
    }
    // For each credential: one of its OAuth clients, the number of requests, and the number of
    // successful ones. Several clients may be used for one credential, one after the other.
    let mut by_credential: BTreeMap<(&str, &str), (&str, usize, usize)> = BTreeMap::new();
    for ((_, client), requests) in &seen.requests {
        if let Some(credential) = seen.credential_of(client) {
            let (_, sent, minted) = by_credential.entry(credential).or_insert((client, 0, 0));
            *sent += requests.len();
            *minted += requests.iter().filter(|r| r.is_success()).count();
        }
    }
    let mut violations = Vec::new();
    for ((provider, key), (client, sent, minted)) in by_credential {
        let mints = seen.mints_of(client);
        // A deletion ends an open ticket without a record. Audit records have no names of deleted
        // providers.
        if mints.is_empty() || mints.iter().any(|mint| mint.provider.is_empty()) {
            continue;
        }
        let tickets: BTreeSet<_> = mints.iter().map(|mint| &mint.ticket).collect();
        let committed: BTreeSet<_> = mints
            .iter()
            .filter(|mint| mint.end == "committed")
            .map(|mint| &mint.ticket)
            .collect();

        // Repeated failures get no record of their own, but the next record counts them.
        let unrecorded: usize = mints.iter().map(|mint| mint.unrecorded as usize).sum();
        let tickets = tickets.len() + unrecorded;
        let otherwise = tickets - committed.len();
        let mut broken = |what: String| {
            violations.push(Violation {
                promise: "G10",
                at: seen.end(),
                what: format!("{provider}:{key}: {what}"),
            });
        };
        if sent > tickets {
            broken(format!("{sent} requests under {tickets} tickets"));
        }
        if minted < committed.len() {
            broken(format!("{} commits of {minted} mints", committed.len()));
        }
        if minted > committed.len() + otherwise {
            broken(format!(
                "{minted} mints, {} commits, and {otherwise} tickets that ended otherwise",
                committed.len()
            ));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::HistoryBuilder;
    use super::*;

    fn good() -> HistoryBuilder {
        HistoryBuilder::begin()
            .configured("p", "c")
            .mint((10, 20), "c", ("r0", "r1"))
            .mint((30, 40), "c", ("r1", "r2"))
            .audited("p", "a", (5, 20), "committed", 1)
            .audited("p", "b", (25, 50), "in_doubt", 0)
            .audited("p", "b", (25, 60), "committed", 2)
            .audited("p", "x", (65, 70), "abandoned", 0)
    }

    #[test]
    fn a_trail_that_explains_everything_is_fine() {
        good().with_complete_audit_trail().is_good(check);
    }

    #[test]
    fn a_request_without_a_ticket_is_found() {
        let refused = |r: &mut evermint_issuer::Record| r.status = Some(400);
        let builder = good()
            .request((70, 75), "c", refused)
            .request((80, 85), "c", refused)
            .with_complete_audit_trail();
        builder.is_bad(check, "4 requests under 3 tickets");
    }

    #[test]
    fn a_commit_without_a_mint_is_found() {
        let builder = good().audited("p", "d", (80, 90), "committed", 3);
        builder
            .with_complete_audit_trail()
            .is_bad(check, "3 commits of 2 mints");
    }

    #[test]
    fn a_trail_that_lacks_its_beginning_is_not_checked() {
        let builder = good().audited("p", "d", (80, 90), "committed", 3);
        builder.is_good(check);
    }
}
