//! Keeps a revocation from cutting off other credentials that
//! [depend on the same grant](crate::shared_grant).
//!
//! For example, two users can connect the same account, and revoking the grant of one may
//! disconnect the other. Such a credential is another *holder* of the grant. If the last holder's
//! revocation is known to cover this grant, this one ends without a request. Otherwise it is
//! *deferred*: stored until the last holder is deleted.

use crate::apply::Tx;
use crate::command::Refusal;
use crate::credential::Credential;
use crate::id::{CredentialId, ProviderId};
use crate::profile::revocation::Reach;
use crate::revocation::{End, Hold, RUNNING_MAX, Revocation};
use crate::version::Feature;

impl Tx<'_> {
    /// Ends or defers a revocation that must not be sent now, and returns whether it did. `leaving`
    /// is the credential that this command deletes.
    pub(crate) fn withhold_revocation(
        &mut self,
        revocation: &Revocation,
        leaving: Option<&CredentialId>,
    ) -> Result<bool, Refusal> {
        let Some(work) = revocation.work() else {
            return Ok(false);
        };
        if let Some(cause) = self.why_kept(revocation) {
            self.end_revocation(revocation.clone(), work, End::Kept(cause))?;
            return Ok(true);
        }
        let Some(other) = self.dependent_credential(revocation, leaving) else {
            return Ok(false);
        };

        let holder = self.describe_holder(other, revocation);
        let cause = format!(
            "{holder} uses the same account or token; the grant is revoked when its last holder leaves"
        );

        // If the last holder's revocation is known to cover this grant, its tokens need not be
        // stored.
        let is_same_token = work.token.is_some() && work.token == other.non_rotating_token();
        let is_in_workspace = |other: &&Revocation| other.workspace == revocation.workspace;
        if is_same_token || work.config.revocation.reach == Some(Reach::Account) {
            self.end_revocation(revocation.clone(), work, End::Kept(cause))?;
        } else if self.deferred().filter(is_in_workspace).count() >= RUNNING_MAX {
            let cause = format!(
                "{holder} uses the same account, and too many revocations are waiting already"
            );
            self.end_revocation(revocation.clone(), work, End::Kept(cause))?;
        } else {
            let mut deferred = revocation.clone();
            if let Some(work) = deferred.work_mut() {
                work.set_hold(Some(Hold::SharedAccount));
                work.claim = None;
                work.cause = cause;
            }
            self.put_revocation(deferred);
        }
        Ok(true)
    }

    /// Returns the deferred revocations that were waiting only for `holder`, changed so that they
    /// are due immediately.
    pub(super) fn released_by(
        &self,
        holder: &Credential,
        leaving: Option<&CredentialId>,
    ) -> Vec<Revocation> {
        let free = self.deferred().filter(|revocation| {
            self.state.depends_on(holder, revocation)
                && self.dependent_credential(revocation, leaving).is_none()
        });

        let mut released = Vec::from_iter(free.cloned());
        for revocation in &mut released {
            revocation.resumed = Some(self.stamp.position);
            if let Some(work) = revocation.work_mut() {
                work.set_hold(None);
                work.cause.clear();
                work.start_at(self.stamp.at);
            }
        }
        released
    }

    /// Cuts the backoff of a connector's failing revocations short, because its client may have
    /// been corrected.
    pub(crate) fn retry_revocations(&mut self, connector: ProviderId) {
        if !self.state.has(Feature::SharedGrants) {
            return;
        }

        for known in self.state.revocations.clone().values() {
            let is_failing = known
                .work()
                .is_some_and(|work| work.connector == Some(connector) && work.tries > 0);
            if !is_failing || !known.is_running() {
                continue;
            }

            let mut revocation = Revocation::clone(known);
            if let Some(work) = revocation.work_mut() {
                work.due_at = work.due_at.min(self.stamp.at);
            }
            self.put_revocation(revocation);
        }
    }

    /// Returns a credential, other than `leaving`, that would lose its grant through this
    /// revocation.
    pub(super) fn dependent_credential(
        &self,
        revocation: &Revocation,
        leaving: Option<&CredentialId>,
    ) -> Option<&Credential> {
        if !self.state.has(Feature::SharedGrants) {
            return None;
        }
        self.state.dependent_of(revocation, leaving)
    }

    fn deferred(&self) -> impl Iterator<Item = &Revocation> {
        let all = self.state.revocations.values().map(|r| &**r);
        all.filter(|revocation| revocation.hold() == Some(Hold::SharedAccount))
    }

    /// Describes the credential that shares a grant, without revealing other users or the objects
    /// of other workspaces.
    fn describe_holder(&self, holder: &Credential, revocation: &Revocation) -> String {
        let provider = self.state.providers.get(&holder.id.provider);
        match provider.filter(|provider| provider.workspace == revocation.workspace) {
            Some(provider) if provider.is_plain() => format!("provider {}", provider.name),
            Some(provider) => format!("another connection to {}", provider.name),
            None => "another workspace".to_owned(),
        }
    }
}
