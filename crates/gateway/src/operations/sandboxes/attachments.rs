//! Attaches a provider to a sandbox on certain *terms*: with a narrowed token, renamed variables or
//! access rules.
//!
//! A narrowed token is minted for a derived credential, the *child* of the provider's own
//! credential, its *parent*. Clients can have narrowed tokens too, and use the same checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use evermint_core::access::AccessRules;
use evermint_core::attachment::{
    ACCESS_BOUNDARY, Attachment, GrantEffect, NarrowBy, NarrowSpec, Narrowed, Narrowing, SCOPE,
    SHRINKS, SHRINKS_REMEDY,
};
use evermint_core::command::{Command, DetachProvider, SetAttachment};
use evermint_core::credential::{Credential, Verdict};
use evermint_core::derived;
use evermint_core::id::{CredentialKey, Name, ProviderId, SandboxId};
use evermint_core::provider::{Provider, Sandbox};
use evermint_core::state::State;
use evermint_core::suggestion::inert;
use evermint_proto::reason::Reason;
use tokio::time::Instant;

use super::Attachment as Pair;
use super::grant_risk::check_grant_risk;
use crate::auth::caller::{Call, Permit};
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::{Operations, Written};
use crate::validate::entry;

/// The key of `--narrow` that selects the method of narrowing, among those that the profile allows.
pub(crate) const BY: &str = "by";

/// Maximum wait for the first mint of a narrowed token.
const WAIT_MAX: Duration = Duration::from_secs(25);

/// Describes a refused narrowing that is not rolled back.
const WITHOUT_TOKEN: &str = "is attached without a token";

/// The terms that an operator asks for.
pub(crate) struct Terms {
    /// The terms except for the narrowing, which is not validated yet.
    pub(crate) attachment: Attachment,
    /// The narrowing as it was given; empty for none.
    pub(crate) narrow: BTreeMap<String, String>,
}

/// The effect of new terms.
pub(crate) struct Attached {
    pub(crate) sandbox: Option<Arc<Sandbox>>,
    pub(crate) is_changed: bool,
    /// Whether the provider was not attached before.
    pub(crate) is_new: bool,
}

impl Operations {
    /// Attaches a provider on these terms, and waits at most `wait` for the first mint of a
    /// narrowed token.
    ///
    /// If the issuer refuses that mint, the change is rolled back, unless that would give the
    /// sandbox the unrestricted token again (guarantee G17 in `docs/internals/invariants.md`).
    pub(crate) async fn attach_on_terms(
        &self,
        call: &Call,
        pair: &Pair,
        terms: Terms,
        expected_version: Option<u64>,
        wait: Duration,
    ) -> Result<Written<Attached>, Error> {
        let workspace = &pair.workspace;
        call.require_backend_or(Role::Runner, workspace)?;

        // Catch up with the leader, because the checks compare with the current terms and refresh.
        let state = self.replica.read(true).await?;
        let (permit, sandbox) = self
            .editable_sandbox(call, workspace, &pair.sandbox)
            .await?;
        let provider = self.find_source(workspace, &pair.provider).await?;

        // The errors below describe the provider, so a backend gets them only for its own, and for
        // those that its sandbox has. The state machine decides whether it may change the latter.
        if !sandbox.providers.contains(&provider.id) {
            state.check_backend_may_attach(&sandbox, &provider)?;
        }
        drop(state);

        let mut attachment = terms.attachment;
        self.check_variables(&provider, &attachment)?;
        attachment.narrowed = self.narrowed(&provider, None, terms.narrow, &sandbox.name)?;

        // A restriction is never removed just because the request leaves it out.
        if attachment.narrowed.is_none() && sandbox.attachment(provider.id).narrowed.is_some() {
            let message = format!(
                "provider {} is narrowed for this sandbox, and attaching it without --narrow \
                 would give the sandbox the unrestricted token; repeat the --narrow options, or \
                 detach the provider first",
                provider.name
            );
            return Err(error::new(Reason::FailedPrecondition, message));
        }
        if attachment.rules == AccessRules::default()
            && sandbox.attachment(provider.id).rules.restrict()
        {
            let message = format!(
                "provider {} has rules for this sandbox, and attaching it without rules would \
                 remove them; repeat the rules, or use --access full to remove them",
                provider.name
            );
            return Err(error::new(Reason::FailedPrecondition, message));
        }

        let narrowed = attachment.narrowed.clone();
        let command = Command::SetAttachment(Box::new(SetAttachment {
            sandbox: sandbox.id,
            provider: provider.id,
            attachment,
            expected_version,
        }));
        let mut written = self.propose(&permit, command).await?;

        // A caller that waits for the mint learns of a refusal, also if it repeats its request. But
        // only a change that this call has made is rolled back. `sandbox` is still the version from
        // before the change.
        let until = Instant::now() + wait.min(WAIT_MAX);
        let refusal = self.refused_narrowing(sandbox.id, provider.id, until).await;
        let is_changed = written.result;
        if let Some(cause) = refusal
            && !wait.is_zero()
        {
            let version = written.state.sandboxes.get(&sandbox.id).map(|s| s.version);
            let outcome = if is_changed {
                self.roll_back_attachment(&permit, &sandbox, provider.id, version)
                    .await
            } else {
                WITHOUT_TOKEN
            };
            let name = &provider.name;
            let message = format!(
                "the issuer did not narrow the token, so provider {name} {outcome}: {cause}"
            );
            return Err(error::new(Reason::FailedPrecondition, message));
        }

        self.check_grant_is_whole(&provider, narrowed.as_ref(), until)
            .await?;
        written.state = self.state();
        Ok(written.map(|is_changed, state| Attached {
            sandbox: state.sandboxes.get(&sandbox.id).cloned(),
            is_changed,
            is_new: !sandbox.providers.contains(&provider.id),
        }))
    }

    /// Returns the attachment of `provider` to its state in `before`, unless the sandbox no longer
    /// has `expected_version`. Returns the words that describe the result in an error.
    async fn roll_back_attachment(
        &self,
        permit: &Permit,
        before: &Sandbox,
        provider: ProviderId,
        expected_version: Option<u64>,
    ) -> &'static str {
        // The caller wanted to restrict the sandbox, so it does not get the whole token back.
        let was_attached = before.providers.contains(&provider);
        if was_attached && before.attachment(provider).narrowed.is_none() {
            return WITHOUT_TOKEN;
        }

        let (rollback, outcome) = if was_attached {
            let former = SetAttachment {
                sandbox: before.id,
                provider,
                attachment: before.attachment(provider),
                expected_version,
            };
            let command = Command::SetAttachment(Box::new(former));
            (command, "stays attached with its previous settings")
        } else {
            let detach = DetachProvider {
                sandbox: before.id,
                provider,
                expected_version,
            };
            (Command::DetachProvider(detach), "is not attached")
        };
        match self.propose(permit, rollback).await {
            Ok(_) => outcome,
            Err(_) => WITHOUT_TOKEN,
        }
    }

    /// Waits for the first mint of an attachment's narrowed token. Returns the cause if the issuer
    /// refuses it.
    pub(crate) async fn refused_narrowing(
        &self,
        sandbox: SandboxId,
        provider: ProviderId,
        until: Instant,
    ) -> Option<String> {
        // The health and the number of failures of the narrowed credential, as long as it waits for
        // its first token.
        let first_mint = |state: &State| {
            let attachment = state.sandboxes.get(&sandbox)?.attachments.get(&provider)?;
            let child = derived::used(state, provider, attachment.narrowed.as_ref()?)?;
            if child.value.is_some() || derived::blocking_parent(state, child).is_some() {
                return None;
            }
            let refresh = child.refresh.as_ref()?;
            Some((refresh.health().clone(), refresh.failures()))
        };

        // `None` keeps waiting. `Some(None)` ends the wait without a refusal.
        let ended = self.wait_for(until, |state| match first_mint(state) {
            Some((health, _)) if health.verdict == Verdict::Pending => None,
            Some((health, 1..)) if health.verdict == Verdict::Misconfigured => {
                Some(Some(inert(&health.cause).into_owned()))
            }
            Some(_) | None => Some(None),
        });
        ended.await?
    }

    /// Checks that the provider has each variable that gets another name.
    fn check_variables(&self, provider: &Provider, attachment: &Attachment) -> Result<(), Error> {
        let state = self.state();
        let mut names: BTreeSet<_> = state.names_of(provider).cloned().collect();
        if let Some(known) = self.profile_of(provider) {
            names.extend(known.profile().environment(&provider.config).into_keys());
        }
        let Some(unknown) = attachment.variables.keys().find(|k| !names.contains(*k)) else {
            return Ok(());
        };

        let names: Vec<_> = names.iter().map(CredentialKey::as_str).collect();
        let problem = format!(
            "is not a variable of provider {}; it has {}",
            provider.name,
            names.join(", ")
        );

        Err(error::invalid_field(
            &entry("variables", unknown.as_str()),
            &problem,
        ))
    }

    /// Checks the narrowing `given` against the profile and the refresh of the provider's
    /// credential `key`, or of the only one that can be narrowed. `user` is the name of the sandbox
    /// or client that gets the token. `None` if nothing is given.
    pub(crate) fn narrowed(
        &self,
        provider: &Provider,
        key: Option<&CredentialKey>,
        given: BTreeMap<String, String>,
        user: &Name,
    ) -> Result<Option<Narrowed>, Error> {
        if given.is_empty() {
            return Ok(None);
        }
        if provider.is_connector() {
            let problem =
                "is not possible for a connector; restrict a sandbox with --access instead";
            return Err(error::invalid_field("narrow", problem));
        }

        let (parent, spec) = self.narrowable(provider, key)?;
        let Some(refresh) = &parent.refresh else {
            return Err(error::internal("a narrowable credential has a refresh"));
        };

        let is_chosen = given.contains_key(BY);
        let (by, values) = parse_narrowing(&spec, given)?;
        let shrinks = spec.grant == Some(GrantEffect::Shrinks) && values.contains_key(SCOPE);
        if by == NarrowBy::Grant && (shrinks || refresh.shrinks()) {
            return Err(error::invalid_field(
                "narrow",
                &format!("is not possible: {SHRINKS}; {SHRINKS_REMEDY}"),
            ));
        }

        let secrets = self.sealer().open_material(&parent)?;

        let strategy = refresh.config.strategy;
        let wanted = Narrowing {
            strategy,
            by,
            values,
        };
        let policy = &self.ports.policy;
        let narrowing = policy.narrow(&refresh.config, &secrets, wanted, user);
        let narrowing =
            narrowing.map_err(|e| error::invalid_field(&entry("narrow", &e.field), &e.problem))?;
        if narrowing.by == NarrowBy::Grant && self.ends_old_token(&self.state(), &parent) {
            let problem =
                "is not possible: this issuer invalidates a token when it mints the next one";
            return Err(error::invalid_field("narrow", problem));
        }
        if narrowing.by == NarrowBy::Grant && !is_chosen {
            check_grant_risk(&self.state(), &parent, &spec)?;
        }
        let key = parent.id.key.clone();
        Ok(Some(Narrowed { key, narrowing }))
    }

    /// Finds the credential to narrow and what its profile allows: the credential `key`, or the
    /// only one that can be.
    fn narrowable(
        &self,
        provider: &Provider,
        key: Option<&CredentialKey>,
    ) -> Result<(Arc<Credential>, NarrowSpec), Error> {
        let state = self.state();
        let known = self.profile_of(provider);
        let with_spec = |credential: &Arc<Credential>| {
            let strategy = credential.refresh.as_ref()?.config.strategy;
            let spec = known
                .as_ref()?
                .profile()
                .refresh_spec(Some(&credential.id.key), strategy)?;
            let can_narrow = !spec.narrow.keys.is_empty();
            can_narrow.then(|| (Arc::clone(credential), spec.narrow.clone()))
        };
        let named = state.credentials_of(provider);
        let named = named.filter(|c| key.is_none_or(|key| c.id.key == *key));
        let mut found = named.filter_map(with_spec);
        let name = &provider.name;
        let kind = &provider.kind;
        let problem = match (found.next(), found.next()) {
            (Some(only), None) => return Ok(only),
            (None, _) => format!(
                "is not possible: provider {name} has no minted credential that the profile {kind} can narrow; restrict a sandbox with --access instead"
            ),
            (Some(_), Some(_)) => format!(
                "is ambiguous: provider {name} has several credentials that can be narrowed; give each one a provider of its own"
            ),
        };
        Err(error::invalid_field("narrow", &problem))
    }
}

/// Checks a narrowing against what the profile allows. Returns its method, and its values under
/// their canonical keys.
fn parse_narrowing(
    spec: &NarrowSpec,
    mut given: BTreeMap<String, String>,
) -> Result<(NarrowBy, BTreeMap<String, String>), Error> {
    let invalid = |key: &str, problem: &str| error::invalid_field(&entry("narrow", key), problem);

    // The default is the profile's first method that does not shrink the grant.
    let is_harmless =
        |by: &&NarrowBy| **by != NarrowBy::Grant || spec.grant != Some(GrantEffect::Shrinks);
    let default_method = spec
        .by
        .iter()
        .find(is_harmless)
        .copied()
        .unwrap_or_default();
    let by = given
        .remove(BY)
        .map_or(Ok(default_method), |text| text.parse());
    let by: NarrowBy = by.map_err(|problem: &str| invalid(BY, problem))?;
    if by != default_method && !spec.by.contains(&by) {
        let problem = format!("must be {default_method} for this provider");
        return Err(invalid(BY, &problem));
    }

    let keys = spec.keys.join(", ");
    if given.is_empty() {
        let problem = format!("does not narrow the token by itself; add one of {keys}");
        return Err(invalid(BY, &problem));
    }

    let mut values = BTreeMap::new();
    for (written, value) in given {
        let key = match written.as_str() {
            "scopes" => SCOPE,
            "boundary" => ACCESS_BOUNDARY,
            key => key,
        };
        if !spec.keys.iter().any(|known| known == key) {
            let problem = format!(
                "is not a key by which this provider can be narrowed; it can narrow {keys}"
            );
            return Err(invalid(&written, &problem));
        }
        if values.insert(key.to_owned(), value).is_some() {
            let problem = format!("is the same as {key}; give one of them");
            return Err(invalid(&written, &problem));
        }
    }
    Ok((by, values))
}
