//! Applies a *plan*: several commands that the API server prepared for one change, and that take
//! effect atomically (guarantee G13 in `docs/internals/invariants.md`).
//!
//! A plan's `refreshes` change how a credential gets its tokens. All of its other commands are
//! *edits*, which `ApplyPlan::deferrable` lists. Normally, all commands run at once. In two cases,
//! the edits *wait* in a credential, and are applied when its next mint is committed:
//!
//! - The mint has to test the changed refresh, and the edits must not take effect if it fails.
//! - The plan moves the credential to another server, which must not receive the current token.
//!
//! This module also maintains the index of [known refresh tokens](crate::spent). It holds their
//! *fingerprints* (keyed hashes), so that a spent token is recognized when somebody submits it
//! again.

use std::collections::BTreeSet;

use super::provider::check_count;
use super::refresh::change::Testing;
use super::{Tx, check_version};
use crate::command::{ApplyPlan, Command, Done, Kind, Outcome, Refusal, RenameProvider, Waiting};
use crate::credential::Credential;
use crate::id::{CredentialId, Position};
use crate::involved::Involved;
use crate::record::Key;
use crate::schedule::Obstacle;
use crate::spent::{Fingerprint, RETIRED_FOR, RETIRED_MAX, RetiredTokens};
use crate::version::Feature;

/// Maximum number of edits that wait for one mint.
const WAITING_MAX: usize = 64;

/// Maximum number of records of retired tokens that one deletion removes.
const EXPIRIES_MAX: usize = 16;

impl Tx<'_> {
    /// Runs the steps of a plan. If one is refused, `apply` rolls back the earlier ones.
    pub(super) fn apply_plan(&mut self, plan: &ApplyPlan) -> Outcome {
        let provider = plan.provider.map(|id| self.provider(id)).transpose()?;
        if let Some(provider) = &provider {
            check_version(Kind::Provider, provider.version, plan.version)?;
        }

        // The plan has decided the servers of keys from these providers, so they must be unchanged.
        for (id, touched) in &plan.based_on {
            let provider = self.provider(*id)?;
            if provider.touched != *touched {
                return Err(Refusal::VersionMismatch {
                    kind: Kind::Provider,
                    current: provider.version,
                });
            }
        }

        if let Some(checked) = plan.user_keys_checked
            && let Some(connector) = self.state.key_connector_changed_after(checked)
        {
            return Err(Refusal::VersionMismatch {
                kind: Kind::Connector,
                current: connector.version,
            });
        }

        // Whether a mint has to test the change is known only once its commands have run, so run
        // them on a copy of the state.
        let under_test = plan.awaits.iter().find(|id| {
            self.dry_run(|tx| {
                tx.run_steps(plan, &plan.refreshes).is_ok()
                    && tx
                        .credential(id)
                        .is_ok_and(|c| c.pending_change().is_some())
            })
        });

        // If the edits have to wait, only the refresh commands run now. The edits are checked on a
        // copy, so that an invalid one still refuses the whole plan.
        let done = if let Some(awaited) = plan.moved.as_ref().or(under_test) {
            let done = self.run_steps(plan, &plan.refreshes)?;
            self.dry_run(|tx| tx.run_steps(plan, plan.deferrable()))?;
            self.defer_edits(awaited, plan)?;
            done
        } else {
            let done = self.run_steps(plan, plan.steps())?;

            // If earlier edits are waiting for a mint, append these edits to them. Otherwise, an
            // earlier edit could undo them when it is finally applied.
            let with_edits: Vec<_> = provider
                .iter()
                .flat_map(|provider| self.state.credentials_of(provider))
                .filter(|credential| credential.waiting().is_some())
                .map(|credential| credential.id.clone())
                .collect();
            for awaited in with_edits {
                self.defer_edits(&awaited, plan)?;
            }
            done
        };

        for (id, token) in &plan.tokens {
            self.record_unused_token(id, *token)?;
        }

        // These credentials have no grant yet, so they stay stopped until somebody logs in.
        for id in &plan.without_login {
            self.put_scheduled(&self.credential(id)?, |s| {
                s.after_obstacle(Obstacle::NoLogin)
            })
            .ok_or(Refusal::NoRefresh)?;
        }
        Ok(done)
    }

    /// Runs the steps until one is refused. Returns the outcome of the last one that ran.
    fn run_steps<'c>(
        &mut self,
        plan: &ApplyPlan,
        steps: impl IntoIterator<Item = &'c Command>,
    ) -> Outcome {
        // A change is normally tested only if there is a working grant to protect.
        let testing = |id: &CredentialId| {
            if plan.tested.contains(id) {
                Testing::Always
            } else {
                Testing::IfWorking
            }
        };
        steps.into_iter().try_fold(Done::Ok, |_, step| match step {
            Command::ReplaceGrant(c) => self.replace_grant(c, testing(&c.configure.credential)),
            Command::AmendRefresh(c) => self.amend_refresh(c, testing(&c.credential)),
            step => self.execute(step),
        })
    }

    /// Stores the edits of a plan in `awaited` until the change that it is testing has minted, or
    /// without a test until its next mint. Drops the waiting edits of a replaced change.
    fn defer_edits(&mut self, awaited: &CredentialId, plan: &ApplyPlan) -> Result<(), Refusal> {
        let edits = Vec::from_iter(plan.deferrable().cloned());
        let mut credential = self.credential(awaited)?;
        let pending = credential.pending_change();
        let refresh = credential.refresh.as_mut().ok_or(Refusal::NoRefresh)?;

        // Waiting edits are no change of the refresh itself, so it keeps its revision.
        let changes = refresh.change_at(refresh.revision());

        // A change is identified by its position in the log. The edits wait for the change under
        // test. Without one, they join the earlier edits, or else wait for this plan's own change.
        let earlier = changes.waiting.take();
        let awaited_change = pending
            .or(earlier.as_ref().map(|w| w.asked))
            .unwrap_or(self.stamp.position);

        // Earlier edits that waited for another change are dropped, because that was replaced.
        let mut queued = earlier
            .filter(|w| w.asked == awaited_change)
            .map(|w| w.edits)
            .unwrap_or_default();
        queued.retain(|(_, edit)| !edits.contains(edit));

        // A later value for a credential replaces an earlier waiting one, so that applying the
        // edits changes each value at most once.
        for (_, earlier) in &mut queued {
            for later in &edits {
                if let (Command::UpdateProvider(earlier), Command::UpdateProvider(later)) =
                    (&mut *earlier, later)
                {
                    earlier
                        .credentials
                        .retain(|key, _| !later.credentials.contains_key(key));
                }
            }
        }

        queued.extend(edits.iter().map(|edit| (self.by.cloned(), edit.clone())));
        check_count("changes that wait for a mint", queued.len(), WAITING_MAX)?;
        changes.waiting = (!queued.is_empty()).then(|| {
            Box::new(Waiting {
                asked: awaited_change,
                edits: queued,
            })
        });
        self.put_credential(credential);
        Ok(())
    }

    /// Applies the edits that have waited for the mint that `awaited` has just committed. Returns
    /// an `Option` only to use `?`.
    pub(super) fn apply_waiting(&mut self, awaited: &CredentialId) -> Option<()> {
        let known = self.state.credentials.get(awaited)?;
        let mut waiting = known.untested_edits()?.clone();

        // A waiting route must not undo what somebody has done to that route meanwhile.
        if self.state.has(Feature::StoredServers) {
            let asked = waiting.asked;
            waiting
                .edits
                .retain(|(_, edit)| !self.is_route_newer(edit, asked));
        }

        let mut credential = Credential::clone(known);
        let refresh = credential.refresh.as_mut()?;
        refresh.changes.as_mut()?.waiting = None;
        for (_, edit) in &waiting.edits {
            // A connection stores its connector's new secrets only while it tests them, so remove
            // them again.
            if let Command::UpdateConnector(update) = edit
                && let Some(template) = &update.template
            {
                refresh
                    .material
                    .retain(|name, _| !template.material.contains_key(name));
            }
        }
        self.put_credential(credential);

        // Each edit runs in the name of its original author, for the audit trail.
        let mut unstored = BTreeSet::new();
        for (by, edit) in &mut waiting.edits {
            // An old value must not go to the server of a new one that could not be stored.
            if let Command::SetServers(set) = edit {
                set.servers.retain(|key, _| !unstored.contains(key));
            }
            let edit = &*edit;

            let outcome = self.run_deferred(by.as_ref(), |tx| tx.execute(edit));

            // The edit can fail because a sandbox has meanwhile used the name of one of its new
            // credentials. The new token still needs the provider's settings, so apply those alone.
            if let (Err(_), Command::UpdateProvider(update)) = (&outcome, edit) {
                let mut settings = update.clone();
                unstored.extend(std::mem::take(&mut settings.credentials).into_keys());
                settings.expires_at.clear();
                drop(self.run_deferred(by.as_ref(), |tx| tx.update_provider(&settings)));
            }

            if let Err(refusal) = outcome {
                let cause =
                    format!("the issuer accepted it, but another change came between: {refusal}");
                let mut credential = self.credential(awaited).ok()?;
                self.reject(credential.refresh.as_mut()?, waiting.asked, cause);
                self.put_credential(credential);
            }
        }
        Some(())
    }

    /// Whether `edit` sets a route that may have been set or deleted after `asked`.
    fn is_route_newer(&self, edit: &Command, asked: Position) -> bool {
        match edit {
            Command::CreateForSet(marked) => self.is_route_newer(&marked.command, asked),
            Command::SetRoute(set) => {
                let name = (set.workspace.clone(), set.name.clone());
                let stored = self.state.routes.get(&name).map(|route| route.touched);

                // A deleted route has no record, so the newest deletion in its workspace stands in
                // for it.
                let marks = self.state.workspaces.get(&set.workspace);
                stored.or(marks.map(|marks| marks.route_deleted)) > Some(asked)
            }
            _ => false,
        }
    }

    /// Records the fingerprint of a refresh token that this plan has stored and no mint has used
    /// yet. Refuses the plan if another credential has or had that token.
    fn record_unused_token(
        &mut self,
        id: &CredentialId,
        token: Fingerprint,
    ) -> Result<(), Refusal> {
        // The credential may not exist, because an import skips users who already have a
        // connection.
        let Ok(mut credential) = self.credential(id) else {
            return Ok(());
        };
        let refresh = credential.refresh.as_mut().ok_or(Refusal::NoRefresh)?;

        let config = refresh
            .trial()
            .map_or(&refresh.config, |t| &t.refresh.config);
        if self.state.find_known_token(&[token], config, id).is_some() {
            return Err(Refusal::TokenKnown);
        }

        // A trial, a new grant that is waiting for its test, stores the fingerprint of its token
        // itself.
        if refresh.trial().is_none() {
            refresh.spent.get_or_insert_default().unused = Some(token);
            self.put_credential(credential);
        }
        Ok(())
    }

    /// Remembers the refresh tokens of a deleted refresh, when a credential changes from `old` to
    /// `new`. `None` means that it does not exist.
    pub(super) fn retire_tokens(&mut self, old: Option<&Credential>, new: Option<&Credential>) {
        let Some(old) = old else { return };
        let Some(retired) = self.retired_tokens(old, new) else {
            return;
        };

        // Remove a few old records first. A jump of the clock does not count towards their age.
        let (index, now) = (&mut self.state.spent, self.stamp.at);
        let changes = &self.state.meta.clock_changes;
        for id in index.retired.clone().keys().take(EXPIRIES_MAX) {
            let (expires_at, credential) = id;
            let kept_until = *expires_at + changes.jumped_since(expires_at.minus(RETIRED_FOR));
            if kept_until <= now || index.retired.len() >= RETIRED_MAX {
                index.set_retired(id.clone(), None);
                self.touched
                    .insert(Key::RetiredTokens(*expires_at, credential.clone()));
            }
        }

        index.set_retired((now + RETIRED_FOR, old.id.clone()), Some(retired));
        self.touched
            .insert(Key::RetiredTokens(now + RETIRED_FOR, old.id.clone()));
    }

    /// The tokens that the cluster must still recognize after a change of a credential.
    fn retired_tokens(
        &self,
        before: &Credential,
        after: Option<&Credential>,
    ) -> Option<RetiredTokens> {
        let feature = if before.is_connection() {
            Feature::ConnectionCleanup
        } else {
            Feature::KnownTokens
        };
        if !self.state.has(feature) {
            return None;
        }

        let user = || self.state.providers.get(&before.id.provider)?.user();

        // Either the refresh was deleted, or a user's new login has replaced it.
        match after.and_then(|after| after.refresh.as_ref()) {
            None => RetiredTokens::from_credential(before, user()),
            Some(new) if new.epoch != before.refresh.as_ref()?.epoch => {
                RetiredTokens::from_replaced_login(before, user()?)
            }
            Some(_) => None,
        }
    }

    pub(super) fn rename_provider(
        &mut self,
        RenameProvider { id, name }: &RenameProvider,
    ) -> Outcome {
        let mut provider = self.provider(*id)?;
        let workspace = provider.workspace.clone();
        if self
            .state
            .provider_named(&workspace, name)
            .is_some_and(|other| other.id != *id)
        {
            return Err(Refusal::AlreadyExists(Kind::Provider));
        }

        let former = std::mem::replace(&mut provider.name, name.clone());
        self.audit_involving(
            Involved::from_provider(&provider),
            "rename-provider",
            format_args!("{workspace}/{former} to {name}"),
        );
        provider.version += 1;
        provider.touched = self.stamp.position;
        self.put_provider(provider);
        Ok(Done::Ok)
    }
}
