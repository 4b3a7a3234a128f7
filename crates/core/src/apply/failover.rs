//! Applies the [failover rules](crate::failover) to the results of mints.
//!
//! A mint can fail for a reason that is local to the credential's owner, such as its DNS. The
//! handlers here wrap those for `CommitMint` and `FailMint`: they record which replica succeeded or
//! failed, and move the credential to another replica's shard if that may help. They also handle
//! `PassCredential`, which an owner proposes when its circuit breaker keeps a mint from starting.

use std::time::Duration;

use super::Tx;
use crate::command::{CommitMint, Done, FailMint, Outcome, PassCredential};
use crate::credential::{Credential, Phase, Refresh};
use crate::failover::{self, FailedAttempt};
use crate::id::{CredentialId, ReplicaId, TicketId};
use crate::mint::{Failure, FailureClass};
use crate::version::Feature;

/// If the current token expires within this time, the credential moves after a single failed
/// connection, because a second timeout could outlast the token.
const URGENT_TIME_LEFT: Duration = Duration::from_secs(30);

impl Tx<'_> {
    /// Commits a mint, and notes which replica succeeded if the credential has been failing over.
    pub(super) fn commit_and_end_failover(&mut self, command: &CommitMint) -> Outcome {
        let owner = self.owner_of_ticket(&command.credential, command.ticket);
        let done = self.commit_mint(command)?;

        if let Some(replica) = owner
            && let Some(stored) = self.state.credentials.get(&command.credential)
            && stored.failover.is_some()
        {
            let mut credential = stored.as_ref().clone();
            credential.note_success(self.state, replica, self.stamp.at);
            self.put_credential(credential);
        }
        Ok(done)
    }

    pub(super) fn fail_and_consider_failover(&mut self, command: &FailMint) -> Outcome {
        let owner = self.owner_of_ticket(&command.credential, command.ticket);
        let done = self.fail_mint(command)?;

        if let Some(replica) = owner
            && failover::is_possible(self.state, replica)
            && let Ok(credential) = self.credential(&command.credential)
            && self.may_be_local(&credential, command.failure.class)
            // A mint in doubt may have consumed the refresh token, and has its own rules.
            && credential.phase == Phase::Idle
        {
            self.fail_over(credential, replica, &command.failure);
        }
        Ok(done)
    }

    /// Moves a credential on without a failed mint. Ignores the command if there was another mint
    /// or another owner since.
    pub(super) fn pass_credential(&mut self, command: &PassCredential) -> Outcome {
        let mut credential = self.credential(&command.credential)?;
        let now = self.stamp.at;

        let is_current = credential.attempt == command.attempt
            && failover::owner_of(self.state, credential.shard) == Some(command.owner);

        // The owner keeps the pause between two rounds, unless it sees the issuer's mints resume.
        if self.state.has(Feature::EarlyRounds)
            && let Some(failover) = &mut credential.failover
        {
            failover.next_round_at = None;
        }
        if !is_current || now < credential.movable_from() {
            return Ok(Done::Changed(false));
        }

        // The error of a real request tells an operator more than the state of the circuit breaker
        // does.
        let earlier = credential
            .failover
            .as_ref()
            .and_then(|failover| failover.failed.get(&command.owner));
        let cause = earlier
            .map_or(&command.cause, |attempt| &attempt.cause)
            .clone();
        credential.note_failure(
            command.owner,
            FailedAttempt {
                cause,
                at: now,
                is_blocked: false,
            },
        );
        credential.pass_on(self.state, command.owner, now);
        self.put_credential(credential);
        Ok(Done::Changed(true))
    }

    /// The replica that was given `ticket`. `None` if that mint has already ended.
    fn owner_of_ticket(&self, id: &CredentialId, ticket: TicketId) -> Option<ReplicaId> {
        let open = self.state.credentials.get(id)?.open_ticket()?;
        (open.id == ticket).then_some(open.owner)
    }

    /// Records that `replica` failed to mint, moves the credential if the failure is repeated or a
    /// token is urgently needed, and adjusts the time of the retry.
    fn fail_over(&mut self, mut credential: Credential, replica: ReplicaId, failure: &Failure) {
        let now = self.stamp.at;
        let attempt = FailedAttempt {
            cause: failure.cause.clone(),
            at: now,
            is_blocked: self.is_blocked(&credential, replica, failure.class),
        };
        let is_repeated = credential.note_failure(replica, attempt);
        let must_move = is_repeated || self.is_one_failure_enough(&credential, failure.class);
        let is_pausing = now < credential.movable_from();
        let has_moved = must_move && credential.pass_on(self.state, replica, now);
        if is_pausing
            && failure.class == FailureClass::Unsent
            && self.state.has(Feature::EarlyRounds)
        {
            credential.retry_elsewhere(self.state, replica);
        }

        // In a *round*, each replica tries the credential once.
        let next_round_at = credential.failover.as_ref().and_then(|f| f.next_round_at);
        let is_untried = has_moved && next_round_at.is_none();
        if let Some(refresh) = &mut credential.refresh {
            let scheduler = self.scheduler(refresh);
            refresh.set_schedule(scheduler.after_failover(failure.class, is_untried));
        }
        self.put_credential(credential);
    }

    /// Whether the issuer refuses `replica` again, although another replica has minted in between.
    fn is_blocked(&self, credential: &Credential, replica: ReplicaId, class: FailureClass) -> bool {
        class.is_refusal()
            && self.retries_refusal(credential)
            && credential.failover.as_ref().is_some_and(|failover| {
                failover.substitute.is_some() && failover.failed.contains_key(&replica)
            })
    }

    /// Whether a credential moves after the first failure of this class on a replica.
    fn is_one_failure_enough(&self, credential: &Credential, class: FailureClass) -> bool {
        match class {
            // A refused grant is retried rarely, so none of its retries is spent on the same replica.
            FailureClass::GrantRefused => true,
            // There was no response, and somebody is waiting for the token.
            FailureClass::Unsent | FailureClass::Unclear => {
                credential.value.is_none()
                    || credential.trial().is_some()
                    || credential.needed_by().since(self.stamp.at) < URGENT_TIME_LEFT
            }
            _ => false,
        }
    }

    /// Whether the same request could succeed from another replica.
    fn may_be_local(&self, credential: &Credential, class: FailureClass) -> bool {
        match class {
            FailureClass::Unsent | FailureClass::Transient | FailureClass::Unclear => true,
            // A firewall, an IP allowlist, or a host that lacks the cloud role.
            FailureClass::UnknownRefusal | FailureClass::ConfigRefused => true,
            // An access policy, such as Conditional Access, refuses valid grants by address.
            FailureClass::GrantRefused => self.retries_refusal(credential),
            // Evermint does not work around a rate limit by changing its address.
            FailureClass::Throttled => false,
        }
    }

    /// Whether the credential's material is refused, and other replicas may safely try it.
    fn retries_refusal(&self, credential: &Credential) -> bool {
        let refused_since = credential.refresh.as_ref().and_then(Refresh::refused_since);
        refused_since.is_some() && self.state.has(Feature::PromptRefusals)
    }
}
