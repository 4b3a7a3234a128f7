//! Applies the commands that configure, rotate and delete a refresh.
//!
//! The submodules handle what else can happen to a refresh, such as changes that need a test, mints
//! in doubt and revocation.

mod amendment;
pub(crate) mod change;
pub(crate) mod derived;
pub(crate) mod doubt;
mod earlier_releases;
mod key;
mod replaced;
mod replaced_tokens;
pub(crate) mod revocation;
mod shared_grant;
mod shrinking;
mod superseded;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::mint::settle;
use super::provider::{check_count, insert_key, unique_variables};
use super::{Tx, changed};
use crate::command::{
    ConfigureRefresh, DeleteRefresh, Done, Kind, MintEarly, Outcome, Refusal, ReplaceMaterial,
    RotateCredential, ValueEnd,
};
use crate::credential::{Credential, Early, Phase, Refresh, RefreshConfig, TicketEnd};
use crate::provider::limit;
use crate::spent::REFRESH_TOKEN;
use crate::version::Feature;

impl Tx<'_> {
    /// Sets or replaces the refresh of a credential without a test, and creates the credential if
    /// necessary.
    ///
    /// The new refresh has a new *epoch*, so the results of earlier mints are discarded. The
    /// current value stays, and so does a current ticket: its request may still be running, and the
    /// next one must not overlap with it.
    pub(super) fn configure_refresh(&mut self, command: &ConfigureRefresh) -> Outcome {
        let (id, config, material) = (&command.credential, &command.config, &command.material);
        let expires_at = command.expires_at.map(ValueEnd::time);

        let mut provider = self.provider(id.provider)?;
        check_material_count(config, material.len())?;

        let mut credential = match self.state.credentials.get(id) {
            Some(known) => known.as_ref().clone(),
            None => {
                insert_key(&mut provider.credentials, &id.key);
                provider.touched = self.stamp.position;
                self.blank_credential(&provider, &id.key)
            }
        };

        // Older log entries still contain the replaced material.
        if credential.refresh.is_some() {
            self.require_log_purge();
        }
        drop_doubt(&mut credential);

        // Placeholders of the old configuration become invalid.
        credential.touched = self.stamp.position;
        if let (Some(value), Some(end)) = (&mut credential.value, expires_at) {
            self.expire_by_date(value, end);
        }

        // Test a new configuration with an immediate mint, unless the operator has confirmed the
        // current value by giving its expiry.
        let mut refresh = Refresh::new(config.clone(), material.clone(), self.stamp);
        refresh.inherit(credential.refresh.as_ref());
        if let (Some(_), Some(Some(end))) = (&credential.value, expires_at) {
            let (scheduler, left) = (self.scheduler(&refresh), end.since(self.date()));
            refresh.set_schedule(scheduler.after_given_expiry(&credential, left));
        }
        let epoch = refresh.epoch;

        // Edits that move the credential to another server may be waiting for its next value. They
        // still apply if that value comes from the same issuer or command.
        if self.state.has(Feature::StoredServers)
            && let Some(waiting) = credential.untested_edits()
            && let Some(old) = &credential.refresh
            && old.config.has_source_of(config)
        {
            refresh.change_at(self.stamp.position).waiting = Some(Box::new(waiting.clone()));
        }
        credential.refresh = Some(refresh);

        // The credential and its additional outputs each need a variable name that nothing else
        // uses.
        let mut distinct = BTreeSet::from([&id.key]);
        if let Some(key) = config.outputs.values().find(|key| !distinct.insert(key)) {
            return Err(Refusal::OutputOf {
                key: key.clone(),
                credential: id.key.clone(),
            });
        }
        for name in credential.names() {
            self.check_collision(&provider, name)?;
        }
        let others = self.state.credentials_of(&provider).map(Arc::as_ref);
        let others = others.filter(|c| c.id != *id);
        let names = unique_variables(others.chain([&credential]))?;
        check_count("credentials", names.len(), limit::CREDENTIALS)?;

        self.audit_change("configure-refresh", id);
        self.put_credential(credential);
        provider.version += 1;
        self.put_provider(provider);
        Ok(Done::Configured(epoch))
    }

    /// Replaces the named entries of the secret material, keeps the others, and makes the next mint
    /// due.
    pub(super) fn replace_material(&mut self, command: &ReplaceMaterial) -> Outcome {
        let (id, material) = (&command.credential, &command.material);
        let mut credential = self.credential(id)?;
        if credential.ticket().is_some() {
            return Err(Refusal::TicketOutstanding);
        }

        let refresh = credential.refresh.as_mut().ok_or(Refusal::NoRefresh)?;
        refresh.material.extend(material.clone());
        if material.contains_key(REFRESH_TOKEN) {
            refresh.superseded = None;
        }
        Arc::make_mut(&mut refresh.config)
            .material_ends
            .clone_from(&command.material_ends);
        refresh
            .learned_expiries
            .retain(|name, _| !material.contains_key(name));
        check_material_count(&refresh.config, refresh.material.len())?;

        refresh.set_schedule(self.scheduler(refresh).after_change());
        self.require_log_purge();
        self.audit_change("replace-material", id);
        self.put_credential(credential);
        Ok(Done::Ok)
    }

    /// Makes the next mint due immediately, and drops the unused restricted tokens that are derived
    /// from this credential. A stopped refresh is tried once more. A mint in doubt waits out
    /// `doubt_wait` for the replica that may have the issuer's response on its disk.
    pub(super) fn rotate_credential(&mut self, command: &RotateCredential) -> Outcome {
        let id = &command.credential;
        let mut credential = self.credential(id)?;
        let refresh = credential.refresh.as_mut().ok_or(Refusal::NoRefresh)?;
        if refresh.config.strategy.is_pushed() {
            return Err(Refusal::Pushed);
        }

        refresh.set_schedule(self.scheduler(refresh).after_rotation());
        if let Some(pending) = refresh.pending_mut() {
            // The operator wants a token even if the amendment is rejected.
            pending.former_due = None;
        }

        self.audit_change("rotate-credential", id);
        self.put_credential(credential);
        self.bring_retry_forward(id);
        self.force_retry(id);
        self.drop_unused(&id.with_key(id.key.base()), 0);
        Ok(Done::Ok)
    }

    /// Makes the next mint due immediately at the request of a sandbox. The frequency is limited,
    /// and the sandbox must have the newest value.
    pub(super) fn mint_early(&mut self, command: &MintEarly) -> Outcome {
        let (id, generation, early) = (&command.credential, command.generation, command.early);
        let mut credential = self.credential(id)?;
        let now = self.stamp.at;
        if credential.check_early_mint(generation, early, now).is_err() {
            // No new mint is allowed. But if an API rejects the current token, the retry of a mint
            // in doubt should not wait for that token to expire.
            let is_useless = early == Early::Rejected && generation == credential.generation;
            return changed(is_useless && self.bring_retry_forward(id));
        }

        let object = format_args!("{id} generation {generation}");
        // No mint can replace this token, so the API's refusal is only recorded.
        if early == Early::Irreplaceable {
            credential.count_refusal(self.state, self.stamp);
            self.audit_routine_change("report-refusal", object);
            self.put_credential(credential);
            return changed(true);
        }

        self.audit_change("mint-early", object);
        self.put_scheduled(&credential, |s| s.after_early_request(&credential, early));
        changed(true)
    }

    /// Deletes the material. The value stays until its expiry.
    pub(super) fn delete_refresh(&mut self, command: &DeleteRefresh) -> Outcome {
        let id = &command.credential;
        if !self.state.providers.contains_key(&id.provider) {
            return Err(Refusal::NotFound(Kind::Provider));
        }
        let Ok(mut credential) = self.credential(id) else {
            return changed(false);
        };
        if credential.refresh.take().is_none() {
            return changed(false);
        }

        self.require_log_purge();
        drop_doubt(&mut credential);
        credential.touched = self.stamp.position;
        self.audit_change("delete-refresh", id);
        self.put_credential(credential);
        changed(true)
    }
}

/// Refuses a refresh whose public material and `secrets` together exceed the limit.
fn check_material_count(config: &RefreshConfig, secrets: usize) -> Result<(), Refusal> {
    let entries = config.material.len() + secrets;
    check_count("material entries", entries, limit::MATERIAL)
}

/// Gives up a mint in doubt when its refresh is replaced or deleted. The request is over, because
/// its ticket has expired, and nothing depends on the outcome any more.
pub(super) fn drop_doubt(credential: &mut Credential) {
    if let Phase::InDoubt(doubt) = &credential.phase {
        settle(credential, doubt.ticket.id, TicketEnd::Voided);
    }
}
