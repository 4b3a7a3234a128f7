//! Chooses the commands that store a connector.
//!
//! A connector's one credential, its *template*, holds the OAuth client and is never minted. A
//! changed client is therefore stored as a pending *amendment*, which the connection of one user, a
//! *canary*, tests while all others keep the stored client.

use std::collections::BTreeSet;
use std::sync::Arc;

use evermint_core::command::{AmendConnector, Command, Rollout, UpdateConnector};
use evermint_core::credential::{Credential, Refresh};
use evermint_core::id::ProviderId;
use evermint_core::provider::Provider;
use evermint_core::time::UnixMs;

use super::grant::{has_refresh_token, is_accepted};
use super::planner::Planner;
use super::refresh_commands::contested_secrets;
use super::stages::Steps;
use crate::error::{self, Error};
use crate::operations::connectors::user_keys::check_server_stays;

/// Maximum number of users whose connections test one change of a connector.
const CANARIES_MAX: usize = 3;

/// The number of first users, and of recently minted ones, among whom the canaries are chosen.
const CANDIDATES_MAX: usize = 1_000;

impl Planner<'_> {
    /// Adds the commands that change a stored connector. A new client is first tested by the
    /// connections of a few users.
    pub(super) fn update_connector(
        &self,
        stored: &Provider,
        provider: &Provider,
        steps: &mut Steps,
    ) -> Result<(), Error> {
        let Steps {
            refreshes,
            command,
            changes,
            repeats,
        } = steps;
        let (Some(change), Some(connector)) =
            (&self.change.connector, provider.connector.as_deref())
        else {
            return Err(error::internal("a connector has the settings of one"));
        };

        let before_and_after = [(self.profile, stored), (self.profile, provider)];
        check_server_stays(self.state, &self.ports.catalog, before_and_after)?;

        // Find out whether the OAuth client changes. Giving the stored client again also counts if
        // that *withdraws* a pending amendment.
        let mut new_client = None;
        let mut withdraws = false;
        if let Some(new) = refreshes.first() {
            let Some((template, old)) = self.stored_refresh(&new.id) else {
                return Err(error::invalid_field(
                    "credential_key",
                    "cannot be changed; use another name",
                ));
            };

            let mut changed = self.compare(old, new, changes);
            let has_same_material = old.config.has_client_of(&new.plan.config)
                && old.config.following(&new.plan.config).material == old.config.material;
            let is_stored_client = has_same_material && changed.is_empty();
            withdraws = is_stored_client && self.withdraws(template, new, changes);
            if withdraws || !is_stored_client {
                changed.extend(contested_secrets(template, new));
                new_client = Some((template, new, changed));
            }
        }

        // A declaration that changes nothing needs no command.
        if self.is_declaration() && changes.fields.is_empty() {
            return Ok(());
        }

        let update = UpdateConnector {
            id: stored.id,
            expected_version: stored.version,
            config: provider.config.clone(),
            connector: connector.clone(),
            template: refreshes
                .first()
                .map(|new| self.new_refresh(new))
                .transpose()?,
            resume: change.resume,
        };
        // The client stays, so there is nothing to test.
        let Some((template, new, changed)) = new_client else {
            command
                .edits
                .push(Command::UpdateConnector(Box::new(update)));
            return Ok(());
        };

        // The canaries are the connections that test the new client.
        let canaries = self.canaries(stored)?;

        // There is no test if Evermint has registered the client itself, if the stored client only
        // returns, or if no connection could test it.
        let rollout = if change.is_registration {
            Rollout::Registered
        } else if withdraws || canaries.is_empty() {
            Rollout::Untested
        } else {
            Rollout::TestedBy(canaries)
        };
        if matches!(rollout, Rollout::TestedBy(_)) {
            command.awaits.push(template.id.clone());
            if self.is_being_tested(template, &update) {
                *repeats = self.repeated_amendment(template, new)?;
            }
        }

        // If the same amendment is being tested already, the caller only waits for that test.
        if repeats.is_none() {
            command
                .refreshes
                .push(Command::AmendConnector(Box::new(AmendConnector {
                    update,
                    changed,
                    rollout,
                })));
        }
        Ok(())
    }

    /// Whether the newest pending amendment has the settings of `update`, and still has a user to
    /// test it.
    fn is_being_tested(&self, template: &Credential, update: &UpdateConnector) -> bool {
        let settings = template
            .amendments()
            .last()
            .and_then(|amendment| amendment.settings.as_ref());
        settings.is_some_and(|(config, connector)| {
            (config, connector) == (&update.config, &update.connector)
        }) && !update.resume
            && self.state.canary_of(&template.id).is_some()
    }

    /// The connections that should test a changed client: those most likely to mint, best first. If
    /// there are none, the change applies without a test.
    fn canaries(&self, connector: &Provider) -> Result<Vec<ProviderId>, Error> {
        if self.change.skip_check {
            return Ok(Vec::new());
        }

        let is_fit = |credential: &&Arc<Credential>| {
            credential.connector() == Some(connector.id)
                && credential
                    .refresh
                    .iter()
                    .any(|r| is_accepted(r) && !r.is_logging_in())
                && !self.state.has_former_client(credential)
        };

        // Of a million users, look only at the first ones and at those who minted last.
        let first = self
            .state
            .connections_of(connector.id, "")
            .filter_map(|user| self.state.sole_credential(user));
        let recent = self
            .state
            .connections_expiring(UnixMs(0)..=UnixMs(u64::MAX))
            .rev();
        let mut seen = BTreeSet::new();
        let mut candidates: Vec<_> = first
            .filter(is_fit)
            .take(CANDIDATES_MAX)
            .chain(recent.filter(is_fit).take(CANDIDATES_MAX))
            .filter(|credential| seen.insert(credential.id.provider))
            .filter_map(|credential| Some((&**credential, credential.refresh.as_ref()?)))
            .collect();

        // The best candidate is sorted last.
        candidates.sort_by_key(|(credential, refresh)| {
            (
                is_ready(credential, refresh),
                refresh.failures() == 0,
                refresh.last_mint_at,
            )
        });

        let mut canaries = Vec::new();
        while canaries.len() < CANARIES_MAX
            && let Some((credential, _)) = candidates.pop()
        {
            if has_refresh_token(&self.sealer.open_material(credential)?) {
                canaries.push(credential.id.provider);
            }
        }
        Ok(canaries)
    }
}

/// Whether a connection can mint right now.
fn is_ready(credential: &Credential, refresh: &Refresh) -> bool {
    credential.doubt().is_none() && refresh.trial().is_none() && !refresh.is_restored()
}
