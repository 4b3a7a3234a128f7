//! Checks the requests that issuers have seen against the replicated state.

use evermint_core::credential::{Credential, TicketEnd};
use evermint_core::lineage::History;
use evermint_core::state::State;

use crate::checks::violated;
use crate::issuer::{Complaint, ComplaintKind, Grant, IssuerState, Request};
use crate::world::World;

impl World {
    /// G2 and G5: requests do not overlap, and a spent token is sent only by the retry of a mint in
    /// doubt.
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

    /// Records the commits in a new state, and checks that no owner has denied a request or a
    /// response that its journal had.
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

    /// Whether the working refresh token of a grant is in the intact journal of a member.
    pub fn is_recoverable(&self, issuers: &IssuerState, grant: &Grant) -> bool {
        let Some(request) = grant.rotated_by.map(|ticket| &issuers.requests[&ticket]) else {
            return false;
        };

        let newest = self.checks.newest();
        !grant.is_revoked
            && request.journalled_at.is_some()
            && self.is_journal_binding(request)
            && newest.replicas.contains_key(&request.replica)
            && !request
                .history
                .conflicts_with(&History::from_state(&newest))
    }

    /// Survival: once all replicas are back, no grant is stuck with a spent token whose successor
    /// is in a journal.
    pub fn check_grants_survived(&self) {
        let issuers = self.deployment.issuers.lock();
        for (id, grant) in &issuers.grants {
            if grant.has_refused_reuse && self.is_recoverable(&issuers, grant) {
                violated(
                    "survival",
                    format!(
                        "the refresh token of grant {} is in a journal, but is not used",
                        id.0
                    ),
                );
            }
        }
    }

    /// Survival: a machine that could reach the majority has exited, and has taken no refresh token
    /// with it.
    pub fn check_responses_delivered(&self, machine: usize) {
        for request in self.deployment.issuers.lock().requests.values() {
            if request.machine == machine && request.has_rotated && request.committed_in.is_none() {
                violated(
                    "survival",
                    format!(
                        "m{machine} has exited with the refresh token of grant {}",
                        request.grant.0
                    ),
                );
            }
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
        // The retry of a mint in doubt, whose response never reached the log.
        ComplaintKind::SpentToken if later.is_announced_retry && earlier.committed_in.is_none() => {
            None
        }
        // A server error is retried, because the token is usually unspent.
        ComplaintKind::SpentToken if earlier.is_error_untrue => None,
        ComplaintKind::SpentToken => {
            Some(("G5", format!("a spent token of grant {grant} was sent")))
        }
    }
}
