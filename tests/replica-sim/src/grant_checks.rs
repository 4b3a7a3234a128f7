//! Checks the requests that issuers have seen against the replicated state.

use evermint_core::credential::{Credential, TicketEnd};
use evermint_core::lineage::History;
use evermint_core::state::State;

use crate::checks::violated;
use crate::issuer::{Complaint, ComplaintKind, IssuerState, Request};
use crate::world::World;

impl World {
    /// G2 and G5: requests do not overlap, and a spent token is sent only by the retry of a mint in doubt.
    pub fn check_requests(&mut self) {
        let mut issuers = self.deployment.issuers.lock();

        for complaint in std::mem::take(&mut issuers.complaints) {
            let Some((promise, details)) = broken_promise(&issuers, &complaint) else {
                continue;
            };

            let earlier = &issuers.requests[&complaint.earlier];
            let later = &issuers.requests[&complaint.later];
            let mut earlier_histories = earlier.committed_in.iter().chain([&earlier.history]);
            let is_across_fork = earlier_histories.any(|h| h.conflicts_with(&later.history));
            if !(is_across_fork
                && self
                    .checks
                    .excuses
                    .excuse_mints_on_both_sides(later.grant, promise))
            {
                violated(promise, details);
            }
        }
    }

    /// Records the commits in a new state, and checks that no owner has denied a request or a response that its journal had.
    pub fn check_settled_tickets(&self, state: &State) {
        let mut issuers = self.deployment.issuers.lock();

        for credential in state.credentials.values() {
            self.check_doubt(&issuers, state, credential);

            let Some(settled) = &credential.settled else {
                continue;
            };
            let Some(request) = issuers.requests.get_mut(&settled.ticket) else {
                continue;
            };
            match settled.end {
                TicketEnd::Committed(_) if request.committed_in.is_none() => {
                    request.committed_in = Some(History::from_state(state));
                }
                TicketEnd::Abandoned if request.has_rotated && self.is_journal_binding(request) => {
                    let grant = request.grant.0;
                    violated(
                        "journal",
                        format!("a request of grant {grant} counts as unsent"),
                    );
                }
                _ => {}
            }
        }
    }

    fn check_doubt(&self, issuers: &IssuerState, state: &State, credential: &Credential) {
        let Some(doubt) = credential.doubt() else {
            return;
        };
        let Some(request) = issuers.requests.get(&doubt.ticket.id) else {
            return;
        };

        // The cluster also gives up on the journal of a replica that was removed.
        let is_denied = doubt.is_lost() && state.replicas.contains_key(&doubt.ticket.owner);
        if is_denied && request.journalled_at.is_some() && self.is_journal_binding(request) {
            let grant = request.grant.0;
            violated("journal", format!("a response for grant {grant} is lost"));
        }
    }

    /// Whether only the intact journal of the sender can have spoken for a request.
    fn is_journal_binding(&self, request: &Request) -> bool {
        let lost_data_at = self.machines[request.machine].evidence.lost_data_at;
        let has_clone = self
            .machines
            .iter()
            .any(|machine| machine.evidence.is_clone && machine.evidence.replica.is_some());

        // After a commit, the journal forgets the entry. A fork can then bring the ticket back.
        lost_data_at.is_none_or(|at| at < request.sent_at)
            && request.committed_in.is_none()
            && !has_clone
    }
}

fn broken_promise(issuers: &IssuerState, complaint: &Complaint) -> Option<(&'static str, String)> {
    let earlier = &issuers.requests[&complaint.earlier];
    let later = &issuers.requests[&complaint.later];
    let grant = later.grant.0;

    match complaint.kind {
        ComplaintKind::Overlap => Some(("G2", format!("two requests for grant {grant} overlap"))),
        // The one permitted case is the retry of a mint in doubt, whose response never reached the log.
        ComplaintKind::SpentToken if later.is_announced_retry && earlier.committed_in.is_none() => {
            None
        }
        ComplaintKind::SpentToken => {
            Some(("G5", format!("a spent token of grant {grant} was sent")))
        }
    }
}
