//! Lists, checks, imports, updates and deletes provider profiles.
//!
//! An imported profile belongs to a *scope*: one workspace, or the platform, which stands for all
//! workspaces. Every write first *reviews* the YAML, which gives *findings*: errors and warnings.
//! The `Moves` of a write say how it changes the hosts to which existing credentials may be sent.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::command::{Command, ImportProfiles, UpdateProfile};
use evermint_core::id::ProfileId;
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::profile::refresh::{Plan, RefreshRequest};
use evermint_core::profile::{Profile, Scope};
use evermint_core::provider::Provider;
use evermint_core::secret::Secret;
use evermint_profiles::lint::refresh_specs;
use evermint_profiles::{Finding, Severity, read_and_check};
use evermint_proto::v1::{self, ProfileText};

use super::destinations::{Moves, ReplacedKeys};
use super::plan::broken_routes;
use super::{Operations, Written};
use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::connectors::user_keys::would_describe;

/// Maximum number of effects that are reported for one profile.
const EFFECTS_MAX: usize = 16;

/// The profiles in some texts.
pub(crate) struct ReviewedProfiles {
    /// The profiles, unless a finding is an error.
    pub(crate) profiles: Option<Vec<Profile>>,
    pub(crate) findings: Vec<ProfileFinding>,
}

/// A problem in a text.
pub(crate) struct ProfileFinding {
    pub(crate) source: String,
    /// The id of the profile; empty if it has none.
    pub(crate) profile: String,
    pub(crate) finding: Finding,
}

impl ProfileFinding {
    /// A finding about `texts` as a whole.
    fn general(texts: &[ProfileText], severity: Severity, message: &str) -> Self {
        Self {
            source: texts.first().map(|t| t.source.clone()).unwrap_or_default(),
            profile: String::new(),
            finding: Finding::new(severity, "", message),
        }
    }
}

/// The result of storing some texts.
pub(crate) struct Imported<T> {
    /// `None` if the texts had errors.
    pub(crate) written: Option<Written<T>>,
    pub(crate) findings: Vec<ProfileFinding>,
    pub(crate) destinations: Vec<v1::DestinationChange>,
}

impl<T> Imported<T> {
    fn refused(findings: Vec<ProfileFinding>) -> Self {
        Self {
            written: None,
            findings,
            destinations: Vec::new(),
        }
    }

    fn stored(
        written: Written<T>,
        texts: &[ProfileText],
        mut findings: Vec<ProfileFinding>,
        moves: Moves,
    ) -> Self {
        for warning in moves.warnings.iter().take(EFFECTS_MAX) {
            findings.push(ProfileFinding::general(texts, Severity::Warning, warning));
        }
        Self {
            written: Some(written),
            findings,
            destinations: moves.destinations,
        }
    }
}

impl Operations {
    /// The built-in profiles.
    pub(crate) fn catalog(&self) -> &evermint_core::profile::catalog::Catalog {
        &self.ports.catalog
    }

    pub(super) fn profile_of(&self, provider: &Provider) -> Option<CatalogEntry> {
        let catalog = &self.ports.catalog;
        catalog.for_type(&self.state(), &provider.workspace, &provider.kind)
    }

    /// Imports all profiles of some texts, or none.
    pub(crate) async fn store_profiles(
        &self,
        call: &Call,
        scope: Scope,
        texts: &[ProfileText],
        replaced: &ReplacedKeys,
    ) -> Result<Imported<Vec<CatalogEntry>>, Error> {
        let permit = call.require(Role::Editor, &scope)?;
        let reviewed = self.review(call, &scope, texts, true);
        let Some(profiles) = reviewed.profiles else {
            return Ok(Imported::refused(reviewed.findings));
        };
        let moves = self.moves_by_profiles(call, &scope, &profiles, replaced)?;

        let ids: Vec<ProfileId> = profiles.iter().map(|p| p.id.clone()).collect();
        let command = Command::ImportProfiles(ImportProfiles {
            scope: scope.clone(),
            profiles,
        });
        let written = self.commit_with(&permit, &moves, command).await?;
        let written = written.map(|_, state| {
            let imported = ids.into_iter().map(|id| (scope.clone(), id));
            let imported = imported.filter_map(|key| state.profiles.get(&key).cloned());
            imported.map(CatalogEntry::Custom).collect()
        });
        Ok(Imported::stored(written, texts, reviewed.findings, moves))
    }

    /// Replaces one profile.
    pub(crate) async fn replace_profile(
        &self,
        call: &Call,
        scope: Scope,
        texts: &[ProfileText],
        expected_version: Option<u64>,
        replaced: &ReplacedKeys,
    ) -> Result<Imported<Option<CatalogEntry>>, Error> {
        let permit = call.require(Role::Editor, &scope)?;
        let reviewed = self.review(call, &scope, texts, false);
        let Some(profiles) = reviewed.profiles else {
            return Ok(Imported::refused(reviewed.findings));
        };
        let Ok([profile]) = <[Profile; 1]>::try_from(profiles) else {
            return Err(error::invalid_field("text", "must hold one document"));
        };
        let moves =
            self.moves_by_profiles(call, &scope, std::slice::from_ref(&profile), replaced)?;

        let key = (scope.clone(), profile.id.clone());
        let command = Command::UpdateProfile(UpdateProfile {
            scope,
            profile,
            expected_version,
        });
        let written = self.commit_with(&permit, &moves, command).await?;
        let written =
            written.map(|_, state| state.profiles.get(&key).cloned().map(CatalogEntry::Custom));
        Ok(Imported::stored(written, texts, reviewed.findings, moves))
    }

    /// Checks the material of each strategy: its names and defaults. An unknown name is only a
    /// warning, because profiles of other products can have more material.
    fn check_material(&self, profile: &Profile) -> Vec<Finding> {
        let policy = &self.ports.policy;
        let mut findings = Vec::new();
        for (path, spec) in refresh_specs(profile) {
            // Plan a refresh with a dummy value for each item that a provider would have to give,
            // and let the strategy check it.
            let value = || "x".to_owned();
            let (secret, public): (Vec<_>, Vec<_>) = spec.material.iter().partition(|m| m.secret);
            let public = public.iter().filter(|m| m.default.is_none());
            let options = RefreshRequest {
                material: public.map(|m| (m.name.clone(), value())).collect(),
                ..RefreshRequest::default()
            };
            let secrets = secret
                .iter()
                .map(|m| (m.name.clone(), Secret::from(value())));
            let Plan { config, placed, .. } = profile.plan(spec, &BTreeMap::new(), options);
            let errors = policy.check(None, &config, &secrets.collect());
            for (i, material) in spec.material.iter().enumerate() {
                let has_default = material.default.is_some();
                let is_known = policy.takes(spec.strategy, &material.name);

                // Errors about a dummy value mean nothing. That leaves a bad default of material
                // that the strategy takes, and material that neither the strategy nor a URL
                // template uses.
                let is_checked = if is_known {
                    has_default
                } else {
                    !placed.contains(&material.name)
                };
                let severity = if is_known || has_default {
                    Severity::Error
                } else {
                    Severity::Warning
                };
                let error = errors.iter().find(|error| error.field == material.name);
                if is_checked && let Some(error) = error {
                    let field = format!("{path}.material[{i}].name");
                    findings.push(Finding::new(severity, field, &error.problem));
                }
            }
        }
        findings
    }

    /// Describes what stops working for existing providers if `new` becomes the profile of its id
    /// in `scope`. A broken route is an error, and anything else a warning.
    fn effects(&self, scope: &Scope, new: &Profile) -> Vec<(Severity, String)> {
        let state = self.state();
        let mut effects = Vec::new();
        for provider in state
            .named_providers()
            .filter(|p| p.kind.as_str() == new.id.as_str())
        {
            // Skip the providers that would not use `new`, and those whose profile stays the same.
            let found = self.profile_of(provider);
            let Some(old) = found.as_ref().map(CatalogEntry::profile) else {
                continue;
            };
            if old == new || !would_describe(&state, scope, new, provider) {
                continue;
            }

            for route in broken_routes(&state, (old, provider), (new, provider)) {
                let remedy = "use another id, or change or delete the route first";
                effects.push((Severity::Error, format!("{}; {remedy}", route.warning)));
            }

            let lost = state
                .credentials_of(provider)
                .filter(|c| old.spec_of(c).is_some() && new.spec_of(c).is_none());
            let lost = lost.map(|c| format!("the profile lacks the strategy of {}", c.id.key));
            let invalid = new.check_config(&provider.config);
            for problem in lost.chain(invalid.iter().map(ToString::to_string)) {
                let (workspace, name) = (&provider.workspace, &provider.name);
                let warning = format!("{workspace}/{name} does not fit: {problem}");
                effects.push((Severity::Warning, warning));
            }

            // If there are too many, keep the errors.
            if effects.len() >= EFFECTS_MAX {
                effects.sort_by_key(|(severity, _)| *severity != Severity::Error);
                effects.truncate(EFFECTS_MAX);
            }
        }
        effects
    }

    /// Parses and lints `texts`, and checks each profile against the stored profiles and providers
    /// of `scope`. With `is_import`, a profile that exists already is an error.
    pub(crate) fn review(
        &self,
        call: &Call,
        scope: &Scope,
        texts: &[ProfileText],
        is_import: bool,
    ) -> ReviewedProfiles {
        let state = self.state();
        let mut profiles = Vec::new();
        let mut findings = Vec::new();
        let mut ids = BTreeSet::new();

        // The effects name objects of the whole scope, so only its editors see them.
        let may_write = call.require(Role::Editor, scope).is_ok();
        for text in texts {
            for document in read_and_check(&text.yaml, |profile| self.check_material(profile)) {
                let mut found = document.findings;
                let mut report = |severity: Severity, message: &str| {
                    found.push(Finding {
                        line: Some(document.line),
                        ..Finding::new(severity, "id", message)
                    });
                };
                if let Some(profile) = &document.profile {
                    let key = (scope.clone(), profile.id.clone());
                    let exists = state.profiles.contains_key(&key);
                    for (severity, effect) in
                        self.effects(scope, profile).iter().filter(|_| may_write)
                    {
                        report(*severity, &format!("is in use, and {effect}"));
                    }
                    if !ids.insert(profile.id.clone()) {
                        report(Severity::Error, "is the id of another document");
                    } else if exists && is_import {
                        report(
                            Severity::Error,
                            "exists already; use `update` instead of `import`",
                        );
                    } else if !exists && self.ports.catalog.builtin_named(&profile.id).is_some() {
                        report(
                            Severity::Warning,
                            "replaces the built-in profile of this id",
                        );
                    }
                }
                profiles.extend(document.profile);
                findings.extend(found.into_iter().map(|finding| ProfileFinding {
                    source: text.source.clone(),
                    profile: document.id.clone(),
                    finding,
                }));
            }
        }

        let mut has_errors = findings
            .iter()
            .any(|found| found.finding.severity == Severity::Error);
        if !has_errors && profiles.is_empty() {
            has_errors = true;
            let finding =
                ProfileFinding::general(texts, Severity::Error, "there is no profile in it");
            findings.push(finding);
        }

        ReviewedProfiles {
            profiles: (!has_errors).then_some(profiles),
            findings,
        }
    }
}
