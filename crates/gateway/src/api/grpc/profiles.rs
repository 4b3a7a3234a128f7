//! The gRPC service `evermint.v1.Profiles`, which lists, lints, imports, updates and deletes
//! provider profiles.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::command::{Command, DeleteProfile, Kind};
use evermint_core::id::{ProfileId, ProviderType};
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::profile::{Scope, limit};
use evermint_profiles::{Severity, write};
use evermint_proto::reason::Reason;
use evermint_proto::v1;

use super::workspace;
use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::destinations::ReplacedKeys;
use crate::operations::profiles::ProfileFinding;
use crate::validate::RequestValidator;

/// Maximum total length of the profiles in one request, in bytes. An import is a single log entry.
const TEXT_MAX: usize = 1 << 20;

impl Operations {
    pub(crate) async fn list_profiles(
        &self,
        call: &Call,
        request: v1::ListProfilesRequest,
    ) -> Result<v1::ListProfilesResponse, Error> {
        let workspace = workspace(&request.workspace)?;
        call.require(Role::Reader, &workspace)?;
        let own = (!request.platform).then_some(&workspace);
        let profiles = self.catalog().list(&self.state(), own);

        // Of several profiles with the same id, the first one shadows the others.
        let mut seen = BTreeMap::new();
        let all = profiles.iter().map(|found| {
            let id = &found.profile().id;
            let rank: &mut u8 = seen.entry(id.clone()).or_default();
            *rank += 1;
            let profile = v1::Profile {
                shadowed: *rank > 1,
                ..encode_without_yaml(found)
            };
            (format!("{id} {rank}"), profile)
        });
        let (profiles, next_page_token) =
            super::page::by_key(all, &request.page_token, request.page_size)?;
        Ok(v1::ListProfilesResponse {
            profiles,
            next_page_token,
        })
    }

    /// The profile with this id or alias.
    pub(crate) async fn get_profile(
        &self,
        call: &Call,
        request: v1::GetProfileRequest,
    ) -> Result<v1::GetProfileResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let id = fields.parse::<ProfileId>("id", &request.id);
        let (workspace, id) = fields.finish(|| Some((workspace?, id?)))?;

        call.require(Role::Reader, &workspace)?;
        let catalog = &self.ports.catalog;
        let found = self.replica.find(|state| {
            let written = ProviderType::from(id.clone());
            let kind = catalog.canonical(state, &workspace, &written);
            catalog.for_type(state, &workspace, &kind)
        });
        let found = found
            .await?
            .ok_or_else(|| error::not_found(Kind::Profile, &id))?;
        Ok(v1::GetProfileResponse {
            profile: Some(encode(&found)),
        })
    }

    pub(crate) async fn import_profiles(
        &self,
        call: &Call,
        request: v1::ImportProfilesRequest,
    ) -> Result<v1::ImportProfilesResponse, Error> {
        let scope = scope(&request.workspace, request.platform)?;
        let texts = texts(request.texts)?;
        let imported = self
            .store_profiles(call, scope, &texts, &ReplacedKeys::default())
            .await?;
        let written = imported.written;
        let profiles = written.iter().flat_map(|written| &written.result);

        Ok(v1::ImportProfilesResponse {
            imported: written.is_some(),
            findings: imported.findings.into_iter().map(encode_finding).collect(),
            profiles: profiles.map(encode).collect(),
            position: written.map_or(0, |written| written.position.0),
            destinations: imported.destinations,
        })
    }

    pub(crate) async fn update_profile(
        &self,
        call: &Call,
        request: v1::UpdateProfileRequest,
    ) -> Result<v1::UpdateProfileResponse, Error> {
        let scope = scope(&request.workspace, request.platform)?;
        let texts = texts(request.text.into_iter().collect())?;
        let version = request.expected_version;
        let imported = self
            .replace_profile(call, scope, &texts, version, &ReplacedKeys::default())
            .await?;

        let written = imported.written;
        Ok(v1::UpdateProfileResponse {
            updated: written.is_some(),
            findings: imported.findings.into_iter().map(encode_finding).collect(),
            profile: written.as_ref().and_then(|w| w.result.as_ref()).map(encode),
            position: written.map_or(0, |written| written.position.0),
            destinations: imported.destinations,
        })
    }

    pub(crate) async fn delete_profile(
        &self,
        call: &Call,
        request: v1::DeleteProfileRequest,
    ) -> Result<v1::DeleteProfileResponse, Error> {
        let scope = scope(&request.workspace, request.platform)?;
        let mut fields = RequestValidator::default();
        let id = fields.parse::<ProfileId>("id", &request.id);
        let id = fields.finish(|| id)?;

        let permit = call.require(Role::Editor, &scope)?;
        let command = Command::DeleteProfile(DeleteProfile {
            scope,
            id: id.clone(),
        });
        let written = self.propose(&permit, command).await?;
        if !written.result && self.ports.catalog.builtin_named(&id).is_some() {
            let message = format!("profile {id} is built in and cannot be deleted");
            return Err(error::new(Reason::BuiltIn, message));
        }
        Ok(v1::DeleteProfileResponse {
            deleted: written.result,
            position: written.position.0,
        })
    }

    /// Checks texts without importing them.
    pub(crate) async fn lint_profiles(
        &self,
        call: &Call,
        request: v1::LintProfilesRequest,
    ) -> Result<v1::LintProfilesResponse, Error> {
        let workspace = workspace(&request.workspace)?;
        let texts = texts(request.texts)?;

        call.require(Role::Reader, &workspace)?;
        let scope = scope(&request.workspace, request.platform)?;
        let reviewed = self.review(call, &scope, &texts, false);
        Ok(v1::LintProfilesResponse {
            valid: reviewed.profiles.is_some(),
            findings: reviewed.findings.into_iter().map(encode_finding).collect(),
        })
    }
}

fn scope(name: &str, platform: bool) -> Result<Scope, Error> {
    let workspace = workspace(name)?;
    Ok(if platform {
        Scope::Platform
    } else {
        Scope::Workspace(workspace)
    })
}

fn texts(texts: Vec<v1::ProfileText>) -> Result<Vec<v1::ProfileText>, Error> {
    let mut fields = RequestValidator::default();
    let bytes: usize = texts.iter().map(|text| text.yaml.len()).sum();
    if bytes > TEXT_MAX {
        fields.too_long("texts".to_owned(), bytes, TEXT_MAX);
    }
    fields.count("texts", texts.len(), limit::IMPORT);
    for (i, text) in texts.iter().enumerate() {
        if text.source.len() > limit::TEXT {
            let field = format!("texts[{i}].source");
            fields.too_long(field, text.source.len(), limit::TEXT);
        }
    }

    fields.finish(|| Some(texts))
}

fn encode_finding(found: ProfileFinding) -> v1::ProfileFinding {
    let line = found.finding.line.and_then(|l| u32::try_from(l).ok());
    v1::ProfileFinding {
        source: found.source,
        line: line.unwrap_or(0),
        profile: found.profile,
        field: found.finding.error.field,
        message: found.finding.error.problem,
        warning: found.finding.severity == Severity::Warning,
    }
}

fn encode(found: &CatalogEntry) -> v1::Profile {
    v1::Profile {
        yaml: write(found.profile()),
        ..encode_without_yaml(found)
    }
}

/// An entry of a list.
fn encode_without_yaml(found: &CatalogEntry) -> v1::Profile {
    let profile = found.profile();
    let source = match found {
        CatalogEntry::Builtin(_) => v1::ProfileSource::BuiltIn,
        CatalogEntry::Custom(custom) => match custom.scope {
            Scope::Platform => v1::ProfileSource::Platform,
            Scope::Workspace(_) => v1::ProfileSource::Workspace,
        },
    };
    let keys = profile.credentials.iter().flat_map(|c| &c.env_vars);
    let refreshes = profile.credentials.iter().flat_map(|c| &c.refresh);
    let strategies: BTreeSet<_> = refreshes.map(|spec| spec.strategy.as_str()).collect();

    // An imported profile can claim anything, so only built-in ones show how they were tested.
    let note = |name: &str| match found {
        CatalogEntry::Builtin(_) => profile.annotations.get(name).map_or("", String::as_str),
        CatalogEntry::Custom(_) => "",
    };

    v1::Profile {
        id: profile.id.to_string(),
        source: source.into(),
        version: found.version(),
        display_name: profile.display_name.clone(),
        description: profile.description.clone(),
        category: profile.category.as_str().to_owned(),
        aliases: profile.aliases.iter().map(ToString::to_string).collect(),
        keys: keys.map(ToString::to_string).collect(),
        strategies: strategies.into_iter().map(str::to_owned).collect(),
        shadowed: false,
        yaml: String::new(),
        tested: note("tested").to_owned(),
        verified: note("verified").to_owned(),
        sources: note("sources").lines().map(str::to_owned).collect(),
    }
}
