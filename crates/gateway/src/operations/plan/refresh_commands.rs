//! Chooses the command that stores a refresh without losing a working grant (guarantee G13 in
//! `docs/internals/invariants.md`).
//!
//! | the refresh token is | command |
//! | --- | --- |
//! | not given, the stored one, or a spent one | [`AmendRefresh`]: the stored token stays |
//! | another one | [`ReplaceGrant`]: it has to mint first |
//! | not used by the strategy | [`AmendRefresh`] if working material is replaced at the same issuer, so that the new one stays pending during an outage; otherwise [`ReplaceGrant`] |
//!
//! Here, `old` is the stored refresh and `new` the planned one, whose `plan` has its configuration
//! and secrets. It has the *same request* if a mint would send the same to the issuer, so that at
//! most the timing differs. It is *moved* if it sends its secrets to another endpoint. *Edits* are
//! the other commands of the same change, which wait if a mint has to test the refresh. A
//! *declaration* comes from a file of `evermint apply`, and a *patch* changes single fields.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::command::{
    AmendRefresh, ApplyPlan, Command, ConfigureRefresh, NewRefresh, ReplaceGrant,
};
use evermint_core::credential::{Credential, Refresh, RefreshConfig};
use evermint_core::id::Position;
use evermint_core::login_material::LoginMaterial;
use evermint_core::provider::Provider;
use evermint_core::secret::Secret;
use evermint_core::spent::{Fingerprint, REFRESH_TOKEN};
use evermint_proto::reason::Reason;
use evermint_seal::refresh_token::{self, USER_FILE};

use super::change::Mode;
use super::diff::Diff;
use super::grant::{is_accepted, known_elsewhere, moved};
use super::planner::Planner;
use super::stages::{PlannedRefresh, Token};
use crate::error::{self, Error};
use crate::operations::secrets::Secrets;

impl Planner<'_> {
    pub(super) fn new_refresh(&self, new: &PlannedRefresh) -> Result<NewRefresh, Error> {
        let material = self.sealer.seal_material(&new.id, &new.plan.secrets)?;
        Ok(NewRefresh {
            config: new.plan.config.clone(),
            material,
        })
    }

    /// Adds the fingerprint of the new refresh token to `command`, so that no other credential can
    /// have the same token, and returns that fingerprint. An OAuth app without a token is instead
    /// marked as waiting for its login.
    ///
    /// # Errors
    /// If another credential has or had the token.
    pub(super) fn claim_token(
        &self,
        provider: &Provider,
        new: &PlannedRefresh,
        command: &mut ApplyPlan,
    ) -> Result<Option<Fingerprint>, Error> {
        if new.lacks_login() && provider.is_plain() {
            command.without_login.push(new.id.clone());
        }

        let workspace = &provider.workspace;
        let config = &new.plan.config;
        let material = new
            .refresh_token()
            .map(|token| LoginMaterial::parse(&token));
        let Some(LoginMaterial::RefreshToken(token)) = material else {
            return Ok(None);
        };

        let fingerprints = self.sealer.fingerprints(self.state, config, &token)?;
        if let Some(problem) =
            known_elsewhere(self.state, workspace, &new.id, config, &fingerprints)
        {
            return Err(error::new(Reason::FailedPrecondition, problem));
        }
        command.tokens.push((new.id.clone(), fingerprints[0]));
        Ok(Some(fingerprints[0]))
    }

    /// Adds the command for one refresh of a stored provider, after all its edits. If the same
    /// change is being tested already, returns its position instead.
    ///
    /// The command either *replaces* the refresh, which starts anew, or *amends* it, which keeps
    /// its grant. For example, a new refresh token replaces it, and a new client secret amends it.
    /// `command.awaits` lists the credentials whose test the edits wait for.
    pub(super) fn store_refresh(
        &self,
        provider: &Provider,
        new: &mut PlannedRefresh,
        command: &mut ApplyPlan,
        changes: &mut Diff,
    ) -> Result<Option<Position>, Error> {
        let Some((credential, old)) = self.stored_refresh(&new.id) else {
            changes.add(format!("refresh.{}", new.id.key), "", "(minted)");
            self.replace(provider, None, new, command)?;
            return Ok(None);
        };

        // The same refresh is already on trial, so only wait for that test.
        if let Some(trial) = old.trial()
            && self.is_stored_in(&credential.with_trial(trial), new)?
        {
            new.token = Token::Kept;
            command.awaits.push(new.id.clone());
            return Ok(credential.pending_change());
        }

        new.token = self.classify_token(old, new)?;

        // A spent token stands for the stored one, which must not go to another endpoint.
        if new.is_moved && new.token == Token::Spent {
            return Err(moved(REFRESH_TOKEN));
        }
        let keeps_grant = new.token != Token::New && !new.is_moved;
        if keeps_grant {
            keep_grant(old, new);
        }

        // Record the differences. `is_same_request` means that the issuer would get the same
        // request as before, so that at most the timing changes.
        let earlier_fields = changes.fields.len();
        let changed_secrets = self.compare(old, new, changes);
        let config = &new.plan.config;
        let is_same_request =
            changed_secrets.is_empty() && old.config.with_timing_of(config) == *config;

        // Edits must not wait for somebody else's amendment, which may be rejected.
        if !is_same_request || old.pending().is_none() {
            command.awaits.push(new.id.clone());
        }
        if let Some(position) = self.repeated_amendment(credential, new)? {
            return Ok(Some(position));
        }

        // Asking for the stored configuration again can take back a pending amendment. Tell the
        // operator what becomes of that amendment.
        let withdraws = is_same_request && self.withdraws(credential, new, changes);
        if old.pending().is_some() {
            let fate = match (withdraws, is_same_request) {
                (true, _) => "was pending, and this request withdraws it",
                (false, true) => "is still pending, and applies if it mints",
                (false, false) => "is pending, and this change replaces it",
            };
            changes
                .warnings
                .push(format!("an earlier change of {} {fate}", new.id.key));
        }

        // A declaration that changes nothing about this refresh needs no command.
        if self.is_declaration() && changes.fields.len() == earlier_fields {
            new.token = Token::Kept;
            return Ok(None);
        }

        let is_tested = !is_same_request && self.is_tested(credential, old, new, command);
        if is_tested {
            command.tested.push(new.id.clone());
        }

        // The refresh is amended, and not replaced, if its grant stays or if only its timing
        // changes. The latter does not apply to a request that configures the refresh with all of
        // its secrets, which starts anew.
        let is_complete = self.change.mode == Mode::Configure
            && new.kept.is_empty()
            && !new.plan.secrets.is_empty();
        let changes_only_timing = is_same_request && *old.config != *config && !is_complete;

        // A refresh without a grant is also amended if the change needs a test, or withdraws a
        // pending one. Supplying its stored material again normally replaces it, so that it mints
        // anew, unless a mint is awaited anyway.
        let has_minted = credential.value.is_some();
        let awaits_mint = old.failures() > 0 || old.pending().is_some();
        let is_repeated = is_same_request && self.is_patch() && has_minted && awaits_mint;
        let keeps_client =
            self.is_amendable_without_grant(old, new) && (is_tested || is_repeated || withdraws);
        if !(keeps_grant || keeps_client || changes_only_timing) {
            self.replace(provider, Some(old), new, command)?;
            return Ok(None);
        }

        // Supplying the stored material again is a way to retry after the issuer has refused it.
        let mut amend = self.amend(old, new, changed_secrets)?;
        amend.withdraws = withdraws;
        amend.retries |= keeps_client && is_repeated && !withdraws && !is_accepted(old);

        // The refresh counts as unchanged if it sends the same request, and either only withdraws
        // an amendment or has no other reason to mint.
        let needs_mint = !has_minted
            || !is_accepted(old)
            || old.is_restored()
            || (amend.retries && old.failures() > 0);
        new.is_unchanged = is_same_request && (withdraws || !needs_mint);
        command
            .refreshes
            .push(Command::AmendRefresh(Box::new(amend)));
        Ok(None)
    }

    /// Whether a refresh without a refresh token keeps its issuer and its outputs, which an
    /// amendment cannot change.
    fn is_amendable_without_grant(&self, old: &Refresh, new: &PlannedRefresh) -> bool {
        let config = &new.plan.config;
        !(config.strategy.has_long_lived_grant() || config.strategy.is_pushed() || new.is_moved)
            && config.outputs == old.config.outputs
    }

    /// Whether a request for the stored material withdraws a pending amendment. If so, this adds
    /// the withdrawal to `changes`.
    ///
    /// It does if it names a secret that the amendment would replace, or if it is a declaration of
    /// another configuration.
    pub(super) fn withdraws(
        &self,
        credential: &Credential,
        new: &PlannedRefresh,
        changes: &mut Diff,
    ) -> bool {
        let config = &new.plan.config;
        let is_declared_otherwise = self.is_declaration()
            && credential
                .amendments()
                .iter()
                .any(|amendment| amendment.config.with_timing_of(config) != *config);

        let withdraws = is_declared_otherwise || !contested_secrets(credential, new).is_empty();
        if withdraws {
            changes.add(
                format!("refresh.{}.pending_change", new.id.key),
                "(pending)",
                "",
            );
        }
        withdraws
    }

    /// The position of the newest pending amendment, if it has the planned configuration and
    /// secrets.
    pub(super) fn repeated_amendment(
        &self,
        credential: &Credential,
        new: &PlannedRefresh,
    ) -> Result<Option<Position>, Error> {
        let position = credential
            .amendments()
            .last()
            .map(|amendment| amendment.asked);
        match position.and_then(|position| credential.amended(position)) {
            Some(amended) if self.is_stored_in(&amended, new)? => Ok(position),
            Some(_) | None => Ok(None),
        }
    }

    /// Whether `credential` has exactly the planned configuration and secrets.
    fn is_stored_in(&self, credential: &Credential, new: &PlannedRefresh) -> Result<bool, Error> {
        if credential
            .refresh
            .iter()
            .any(|refresh| *refresh.config != new.plan.config)
        {
            return Ok(false);
        }
        Ok(differing(&self.sealer.open_material(credential)?, &new.plan.secrets).is_empty())
    }

    /// Builds the command that keeps the grant. `changed` names the secrets that differ from the
    /// stored ones, including those that are removed. Only these are written, because a mint may
    /// replace the others meanwhile.
    fn amend(
        &self,
        old: &Refresh,
        new: &PlannedRefresh,
        mut changed: BTreeSet<String>,
    ) -> Result<AmendRefresh, Error> {
        let mut material = new.plan.secrets.clone();
        material.retain(|name, _| changed.contains(name));
        changed.retain(|name| !material.contains_key(name));

        let expires_at = match new.token {
            // An expiry that comes with a known token is that of a value from before the first
            // mint.
            Token::Stored | Token::Spent => None,
            Token::Kept | Token::New => new.plan.expires_at.map(Into::into),
        };
        Ok(AmendRefresh {
            credential: new.id.clone(),
            based_on: old.revision(),
            config: new.plan.config.clone(),
            material: self.sealer.seal_material(&new.id, &material)?,
            removed: changed,
            expires_at,
            retries: new.token == Token::Stored,
            withdraws: false,
        })
    }

    /// Adds the command that replaces the whole refresh, including its grant.
    fn replace(
        &self,
        provider: &Provider,
        old: Option<&Refresh>,
        new: &mut PlannedRefresh,
        command: &mut ApplyPlan,
    ) -> Result<(), Error> {
        let NewRefresh { config, material } = self.new_refresh(new)?;
        let credential = new.id.clone();
        let expires_at = new.plan.expires_at.map(Into::into);
        let replace = ReplaceGrant {
            configure: ConfigureRefresh {
                credential,
                config,
                material,
                expires_at,
            },
            based_on: old.map(Refresh::revision),
            token: self.claim_token(provider, new, command)?,
            is_stored_token: new.token == Token::Stored,
        };
        if replace.is_stored_token {
            new.token = Token::Kept;
        }
        command
            .refreshes
            .push(Command::ReplaceGrant(Box::new(replace)));
        Ok(())
    }

    /// Compares the refresh token of a plan with those that the credential has or had.
    fn classify_token(&self, old: &Refresh, new: &PlannedRefresh) -> Result<Token, Error> {
        let Some(given) = new.refresh_token() else {
            return Ok(Token::New);
        };

        // The token is an item of its own, or part of gcloud's credential file.
        let source = if new.plan.secrets.contains_key(REFRESH_TOKEN) {
            REFRESH_TOKEN
        } else {
            USER_FILE
        };
        let fingerprints = || self.sealer.fingerprints(self.state, &old.config, &given);

        Ok(if new.kept.contains(source) {
            Token::Kept
        } else if refresh_token::from_material(&new.stored)
            .is_some_and(|s| s.expose() == given.expose())
        {
            Token::Stored
        } else if fingerprints()?
            .into_iter()
            .any(|token| old.has_spent(token))
        {
            Token::Spent
        } else {
            Token::New
        })
    }

    /// Whether new material has to mint before it replaces the stored material, even if there is no
    /// grant to protect. That is so if the stored material works, or if the change has edits that
    /// would otherwise apply to the current token.
    fn is_tested(
        &self,
        credential: &Credential,
        old: &Refresh,
        new: &PlannedRefresh,
        command: &ApplyPlan,
    ) -> bool {
        let has_edits = !command.edits.is_empty();
        let config = &new.plan.config;

        // A test needs a mint that can replace the current value. An operator who gives an expiry
        // confirms that value instead, and a trial cannot add outputs.
        let can_be_tested =
            !(config.strategy.is_pushed() || old.config.strategy.is_pushed() || new.lacks_login())
                && new.plan.expires_at.is_none()
                && (config.outputs.is_empty() || config.outputs == old.config.outputs);

        // A value that is newer than the epoch was minted by the stored refresh.
        let is_at_stake = credential
            .value
            .iter()
            .any(|value| has_edits || (value.position.0 > old.epoch.0 && is_accepted(old)));

        // While edits wait for the first value of the stored refresh, that is no fallback.
        can_be_tested
            && is_at_stake
            && !self.change.skip_check
            && credential.untested_edits().is_none()
    }

    /// Adds the fields and secrets that differ from the stored refresh to `changes`. Returns the
    /// names of those secrets.
    pub(super) fn compare(
        &self,
        old: &Refresh,
        new: &PlannedRefresh,
        changes: &mut Diff,
    ) -> BTreeSet<String> {
        let field = format!("refresh.{}", new.id.key);
        let given = &new.plan.secrets;

        // Ignore the fields that only the profile decides. The strategy is compared separately, by
        // its name.
        let settings = |config: &RefreshConfig| RefreshConfig {
            fixed_urls: BTreeSet::new(),
            strategy: old.config.strategy,
            revocation: old.config.revocation,
            ..config.clone()
        };
        changes.compare(&field, &settings(&old.config), &settings(&new.plan.config));
        changes.compare(
            &format!("{field}.strategy"),
            &old.config.strategy.as_str(),
            &new.plan.config.strategy.as_str(),
        );

        let mut names = differing(&new.stored, given);
        // Mints store material of their own.
        names.retain(|name| {
            given.contains_key(name) || self.ports.policy.takes(old.config.strategy, name)
        });
        for name in &names {
            changes.secret(
                &format!("{field}.{name}"),
                new.stored.contains_key(name),
                given.contains_key(name),
            );
        }
        names
    }
}

/// Puts the stored refresh token into a plan that keeps its grant, in place of the token that the
/// caller has given.
fn keep_grant(old: &Refresh, new: &mut PlannedRefresh) {
    let (plan, stored, is_spent) = (&mut new.plan, &new.stored, new.token == Token::Spent);

    // gcloud's credential file contains the client as well as the token. If its token is spent, or
    // only one of the two refreshes has such a file, all of the stored material stays.
    let has_file = plan.secrets.contains_key(USER_FILE);
    if has_file != stored.contains_key(USER_FILE) || (has_file && is_spent) {
        plan.config.material.clone_from(&old.config.material);
        plan.secrets.clone_from(stored);
    }

    copy_refresh_token(stored, &mut plan.secrets);

    // An expiry that came with a spent token does not apply to the stored one.
    if is_spent {
        copy_refresh_token(&old.config.material_ends, &mut plan.config.material_ends);
    }
}

/// Gives `to` the entry that `from` has for the refresh token, or none.
fn copy_refresh_token<T: Clone>(from: &BTreeMap<String, T>, to: &mut BTreeMap<String, T>) {
    match from.get(REFRESH_TOKEN) {
        Some(entry) => to.insert(REFRESH_TOKEN.to_owned(), entry.clone()),
        None => to.remove(REFRESH_TOKEN),
    };
}

/// The names of the secrets that differ between `a` and `b`, or that only one of them has.
fn differing(a: &Secrets, b: &Secrets) -> BTreeSet<String> {
    let differs =
        |name: &&String| a.get(*name).map(Secret::expose) != b.get(*name).map(Secret::expose);
    a.keys().chain(b.keys()).filter(differs).cloned().collect()
}

/// The secrets that a request gives, and that a pending amendment would replace or remove.
pub(super) fn contested_secrets(credential: &Credential, new: &PlannedRefresh) -> BTreeSet<String> {
    credential
        .amendments()
        .iter()
        .flat_map(|amendment| amendment.material.keys().chain(&amendment.removed))
        .filter(|name| new.plan.secrets.contains_key(*name) && !new.kept.contains(*name))
        .cloned()
        .collect()
}
