//! Opens the [revocations](crate::revocation) for a connection when it is deleted. Also decides
//! when its grant has to stay valid at the issuer.
//!
//! A revocation is a stored record whose `Work` holds the secrets for the request to the issuer.
//! The connector's *template* has the app's current client. The exchange of a login's code counts
//! as a mint.

use std::sync::Arc;
use std::time::Duration;

use crate::apply::Tx;
use crate::command::{DeleteConnection, Refusal};
use crate::credential::{Credential, RefreshConfig};
use crate::profile::revocation::Reach;
use crate::revocation::{Revocation, Work};
use crate::version::Feature;

/// The reason that is reported when a grant cannot be revoked.
const NO_ENDPOINT: &str = "the connector has no revocation endpoint";

impl Tx<'_> {
    /// Opens the revocations of a connection that is about to be deleted. They cover its current
    /// grant, a login that is in progress, and the grants that earlier logins replaced.
    pub(super) fn revoke_connection(
        &mut self,
        credential: &Credential,
        template: &RefreshConfig,
        command: &DeleteConnection,
    ) -> Result<(), Refusal> {
        // Earlier releases revoked only the current grant, and recorded nothing if there was no
        // endpoint.
        let has_new_rules = self.state.has(Feature::RevocationRetries);

        let mut opened = Vec::new();
        if !command.keeps_grant {
            opened.extend(self.revocation_of(credential));
            opened.extend(
                self.running_login_revocation(credential)
                    .filter(|_| has_new_rules),
            );
        }

        // Use the connector's current client and endpoint. It may have got an endpoint only after
        // the user connected.
        for work in opened.iter_mut().filter_map(Revocation::work_mut) {
            work.config = work.config.following(template);
            let has_new_endpoint = has_new_rules
                && work.config.revoke_url.is_empty()
                && work.config.has_client_of(template);
            if let Some(endpoint) = command
                .endpoint
                .as_deref()
                .or(has_new_endpoint.then_some(template))
            {
                work.config.revoke_as(endpoint);
            }
        }

        // If a request can be sent, the grants that earlier logins replaced are revoked too.
        if opened
            .iter()
            .filter_map(Revocation::work)
            .any(Work::has_endpoint)
        {
            self.check_revocation_limit(&credential.id, 1)?;
            opened.extend(self.replaced_grant_revocations(credential));
        } else if !has_new_rules {
            return Ok(());
        }

        // The revocation of a replaced grant may be running with the connector's secrets.
        let known = self.state.revocations_of(&credential.id).map(Arc::as_ref);
        opened.extend(known.filter(|r| r.is_running()).cloned());

        for mut revocation in opened {
            // The command's secrets are sealed for this connection only. The list can also have
            // revocations of other credentials, which were waiting for this holder of their grant.
            if revocation.id.credential == credential.id
                && let Some(work) = revocation.work_mut()
            {
                work.material.extend(command.material.clone());
            }

            // It may instead be ended or deferred, for example if another user shares the grant.
            if !self.withhold_revocation(&revocation, Some(&credential.id))? {
                self.put_revocation(revocation);
            }
        }
        Ok(())
    }

    /// Builds the revocation for a new login whose code is being exchanged at this moment. It waits
    /// for the result of that mint.
    fn running_login_revocation(&self, credential: &Credential) -> Option<Revocation> {
        let trial = credential.trial()?;
        let ticket = credential.ticket().filter(|_| credential.is_on_trial())?;

        // The new login is stored beside the working grant, as a *trial*. Its revocation needs an
        // id of its own, so it uses the log position of that login.
        let mut revocation = self.revocation_of(&credential.with_trial(trial))?;
        revocation.id.asked = trial.refresh.revision();
        revocation.resumed = Some(self.stamp.position);

        // The current token belongs to the old grant. The tokens to revoke arrive with the result
        // of the mint, so the first attempt waits for at most the lifetime of its ticket.
        let work = revocation.work_mut()?;
        work.tokens.clear();
        (work.awaits, work.lacks_token, work.token_ends_at) = (Some(ticket.id), false, None);
        work.start_at(self.stamp.at + Duration::from_millis(ticket.ttl_ms));
        Some(revocation)
    }

    /// Returns the reason why a user's grant must not be revoked, if there is one. It is checked
    /// before each attempt, because the user may have connected again.
    pub(crate) fn why_kept(&self, revocation: &Revocation) -> Option<String> {
        let (user, work) = (revocation.user.as_ref()?, revocation.work()?);
        if !work.has_endpoint() {
            return Some(NO_ENDPOINT.to_owned());
        }

        // From feature level 5 on, `withhold_revocation` looks at all holders of the account
        // instead.
        if self.state.has(Feature::SharedGrants)
            || work.config.revocation.reach != Some(Reach::Account)
        {
            return None;
        }

        // The issuer revokes all of the account's grants for this app, so look for another
        // connection that would lose its grant.
        let names = self.state.provider_names.iter();
        let mut in_workspace =
            names.filter(|((workspace, _), _)| *workspace == revocation.workspace);
        in_workspace.find_map(|((_, name), connector)| {
            let other = self
                .state
                .sole_credential(self.state.connection(*connector, user)?)?;
            let refresh = other.refresh.as_ref()?;
            let is_shared = other.id != revocation.id.credential
                && refresh.config.has_app_of(&work.config)
                && refresh
                    .account()
                    .zip(work.account.as_deref())
                    .is_none_or(|(a, b)| a == b)
                && (other.has_working_grant() || !refresh.health().is_final);
            is_shared.then(|| {
                format!(
                    "the issuer would also end the user's connection to {name}; \
                     the grant is revoked with that one"
                )
            })
        })
    }
}
