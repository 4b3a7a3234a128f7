//! The gRPC service `evermint.v1.Refreshes`. A refresh is the configuration with which a credential
//! is minted; the service configures, shows, rotates, tests and deletes it.

pub(crate) mod list;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{
    Command, DeleteRefresh, Kind, RecordTokenRead, RevokeRefresh, RotateCredential,
};
use evermint_core::derived;
use evermint_core::id::{CredentialId, CredentialKey, Name, Position, Workspace};
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::provider::{Provider, limit};
use evermint_core::secret::Secret;
use evermint_core::state::State;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_core::time::{CalendarMs, millis};
use evermint_core::timing::RefreshTiming;
use evermint_proto::v1::replay_policy::Kind as ReplayKind;
use evermint_proto::v1::{self, rotate_credential_response};
use evermint_seal::Context;

use super::{duration, encode, expiry};
use crate::auth::caller::{Call, Permit};
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::commit::{Probe, Verification, Wait};
use crate::operations::plan::change::{Mode, ProviderChange, Subject};
use crate::operations::refresh::namesakes;
use crate::operations::refresh::refreshes::{RotateRequest, RotationOutcome};
use crate::validate::{RequestValidator, entry};

/// Maximum number of scopes of a refresh.
const SCOPES_MAX: usize = 64;
/// Maximum length of a URL, in bytes.
const URL_MAX: usize = 2048;
/// Maximum value of a duration in the configuration: ten years.
const TIME_MAX_MS: u64 = 10 * 366 * 86_400_000;

/// The credential that a request names.
struct CredentialName {
    workspace: Workspace,
    provider: Name,
    key: CredentialKey,
}

impl Operations {
    pub(crate) async fn configure_refresh(
        &self,
        call: &Call,
        request: v1::ConfigureRefreshRequest,
    ) -> Result<v1::ConfigureRefreshResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let provider = fields.parse::<Name>("provider", &request.provider);
        if request.credential_key.is_empty() {
            fields.problem("credential_key", "must not be empty");
        }
        let refresh = refresh_request(&mut fields, request);
        let ((workspace, provider), problems) = fields.hand_over(workspace.zip(provider))?;

        let subject = Subject::new(workspace, provider);
        let change = ProviderChange {
            mode: Mode::Configure,
            refreshes: vec![refresh],
            problems,
            ..ProviderChange::default()
        };
        let verification = Verification::new(Probe::Never, Wait::ForEdits);
        let written = self.change(call, &subject, change, verification).await?;

        Ok(v1::ConfigureRefreshResponse {
            status: self.encode_changed(&written).1.pop(),
            position: written.position.0,
            known_refresh_token: written.result.is_token_known(),
            unchanged_material: written.result.is_material_unchanged(),
            warnings: written.result.changes.warnings,
            destinations: written.result.changes.destinations,
        })
    }

    /// The credentials of a provider that have a refresh or a warning; with `key`, only this one.
    pub(crate) async fn get_refresh_status(
        &self,
        call: &Call,
        request: v1::GetRefreshStatusRequest,
    ) -> Result<v1::GetRefreshStatusResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let provider = fields.parse::<Name>("provider", &request.provider);
        let key = fields.optional::<AnyKey>("credential_key", &request.credential_key);
        let (workspace, provider, key) = fields.finish(|| Some((workspace?, provider?, key?)))?;

        let key = key.map(|key| key.0);

        let found = self.get::<Provider>(call, &workspace, &provider, request.consistent);
        let (state, provider) = found.await?;

        // A provider does not list its derived credentials, so they are returned only by their key.
        let derived = key.as_ref().filter(|key| key.is_derived()).and_then(|key| {
            let provider = provider.id;
            let key = key.clone();
            state.credentials.get(&CredentialId { provider, key })
        });
        let refreshes: Vec<_> = state
            .credentials_of(&provider)
            .chain(derived)
            .filter(|c| key.as_ref().is_none_or(|key| c.id.key == *key))
            .filter(|c| c.refresh.is_some() || c.key_refusal().is_some())
            .cloned()
            .collect();

        let now = self.replica.now();
        let waits = futures::future::join_all(refreshes.iter().map(|c| self.why_waiting(c))).await;
        let statuses = refreshes
            .iter()
            .zip(waits)
            .filter_map(|(credential, blocked_by)| {
                let status = encode::refresh(&state, self.catalog(), credential, now)?;
                Some(v1::RefreshStatus {
                    blocked_by,
                    ..status
                })
            });
        let refused_keys = refreshes
            .iter()
            .filter_map(|c| encode::refused_key(&state, c));
        Ok(v1::GetRefreshStatusResponse {
            refused_keys: refused_keys.collect(),
            refreshes: statuses.collect(),
            position: state.meta.position.0,
            staleness_ms: self.replica.view.staleness().map(millis),
            server_time_ms: state.date(now).0,
        })
    }

    /// Makes the next mint due now, and waits for its outcome. Its narrowed tokens are replaced
    /// too.
    pub(crate) async fn rotate_credential(
        &self,
        call: &Call,
        request: v1::RotateCredentialRequest,
    ) -> Result<v1::RotateCredentialResponse, Error> {
        let workspace = &request.workspace;
        let key = &request.credential_key;

        // A narrowed token has a derived key. It is looked up by the key of its parent.
        let derived = CredentialKey::or_derived(key)
            .ok()
            .filter(CredentialKey::is_derived);
        let key = derived
            .as_ref()
            .map_or(key.as_str(), CredentialKey::base_str);
        let name = self.credential_or_only(call, workspace, &request.provider, key);
        let mut name = name.await?;
        name.key = derived.unwrap_or(name.key);
        let options = RotateRequest {
            revoke_after: request.revoke_after_ms.map(Duration::from_millis),
            wait: Duration::from_millis(request.wait_ms),
        };

        let permit = call.require(Role::Maintainer, &name.workspace)?;
        let credential = self.credential_id(name).await?;
        let rotated = self.rotate(call, &permit, credential, options).await?;
        self.rotate_narrowed(&permit, &rotated.result.1).await?;

        let (rotation, credential) = rotated.result;
        let credential = rotated.state.credentials.get(&credential);
        let now = self.replica.now();
        let outcome = match rotation {
            RotationOutcome::Minted => rotate_credential_response::Outcome::Minted,
            RotationOutcome::Failed => rotate_credential_response::Outcome::Failed,
            RotationOutcome::Due => rotate_credential_response::Outcome::Due,
        };
        Ok(v1::RotateCredentialResponse {
            outcome: outcome.into(),
            status: credential
                .and_then(|c| encode::refresh(&rotated.state, self.catalog(), c, now)),
            position: rotated.position.0,
        })
    }

    pub(crate) async fn delete_refresh(
        &self,
        call: &Call,
        request: v1::DeleteRefreshRequest,
    ) -> Result<v1::DeleteRefreshResponse, Error> {
        let name = credential(
            &request.workspace,
            &request.provider,
            &request.credential_key,
        )?;

        let permit = call.require(Role::Maintainer, &name.workspace)?;
        let credential = self.credential_id(name).await?;
        let command = if request.revoke {
            Command::RevokeRefresh(RevokeRefresh { credential })
        } else {
            Command::DeleteRefresh(DeleteRefresh { credential })
        };
        let written = self.propose(&permit, command).await?;
        Ok(v1::DeleteRefreshResponse {
            deleted: written.result,
            position: written.position.0,
        })
    }

    /// The revocations of a workspace, sorted by provider, credential and position. Those that are
    /// on hold are listed only for a named `provider`.
    pub(crate) async fn list_revocations(
        &self,
        call: &Call,
        request: v1::ListRevocationsRequest,
    ) -> Result<v1::ListRevocationsResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let provider = fields.optional::<Name>("provider", &request.provider);
        let (workspace, provider) = fields.finish(|| Some((workspace?, provider?)))?;

        let position = (request.position != 0).then_some(Position(request.position));

        call.require(Role::Reader, &workspace)?;
        let state = self.state();
        let matching = state.revocations.values().filter(|r| {
            r.workspace == workspace
                && provider.as_ref().is_none_or(|name| r.provider == *name)
                && position.is_none_or(|position| r.position() == position)
                && (provider.is_some() || r.work().is_none_or(|work| work.hold().is_none()))
        });
        let mut revocations: Vec<_> = matching.cloned().collect();
        revocations.sort_by_key(|r| (r.provider.clone(), r.id.credential.key.clone(), r.id.asked));

        let all = revocations.iter().map(|r| {
            let credential = &r.id.credential;
            let asked = r.id.asked.0;
            (
                format!(
                    "{} {} {asked:020} {}",
                    r.provider, credential.key, credential.provider
                ),
                v1::Revocation {
                    outdated: provider.is_some() && namesakes::is_outdated(&state, r),
                    ..encode::revocation(&state, r)
                },
            )
        });
        let (revocations, next_page_token) =
            super::page::by_key(all, &request.page_token, request.page_size)?;

        Ok(v1::ListRevocationsResponse {
            revocations,
            next_page_token,
            applied: state.meta.position.0,
            server_time_ms: self.replica.date().0,
        })
    }

    /// Tests a credential without changing anything.
    pub(crate) async fn test_credential(
        &self,
        call: &Call,
        request: v1::TestCredentialRequest,
    ) -> Result<v1::TestCredentialResponse, Error> {
        let workspace = &request.workspace;
        let key = &request.credential_key;
        let name = self.credential_or_only(call, workspace, &request.provider, key);
        let name = name.await?;

        call.require(Role::Maintainer, &name.workspace)?;
        let id = self.credential_id(name).await?;
        let look_up = |state: &State| state.credentials.get(&id).cloned();
        let found = self.replica.find(look_up).await?;
        let credential = found.ok_or_else(|| error::not_found(Kind::Credential, &id.key))?;
        let mut response = tokio::select! {
            run = self.dry_run(&credential, duration(request.timeout_ms), request.explain) => run?,
            ended = call.caller.ended(&*self.replica.view) => return Err(ended),
        };

        let state = self.state();
        let current = state.credentials.get(&id);
        response.refusal = current.and_then(|current| encode::refused_key(&state, current));
        response.replica = self.replica.id().0;
        Ok(response)
    }

    /// The responses of the issuer that this replica could not read, the oldest first.
    pub(crate) async fn get_unread_response(
        self: &Arc<Self>,
        call: &Call,
        request: v1::GetUnreadResponseRequest,
    ) -> Result<v1::GetUnreadResponseResponse, Error> {
        let name = credential(
            &request.workspace,
            &request.provider,
            &request.credential_key,
        )?;

        let permit = call.require(Role::Admin, &name.workspace)?;
        let id = self.credential_id(name).await?;

        let mut responses = Vec::new();
        for (ticket, sealed) in self.ports.responses.responses(&id) {
            let body = self.open(&Context::journal(ticket), &sealed)?;
            responses.push(v1::UnreadResponse {
                ticket: ticket.to_string(),
                body: body.expose().to_vec().into(),
            });
        }
        if responses.is_empty() {
            return Err(error::no_response(&id.key));
        }

        let command = Command::RecordTokenRead(RecordTokenRead {
            credential: id,
            is_response: true,
        });
        self.record_access(&permit, command).await?;
        let first = responses.remove(0);
        Ok(v1::GetUnreadResponseResponse {
            ticket: first.ticket,
            body: first.body,
            later: responses,
        })
    }

    /// Decodes the name of a credential. Without a key, it is the only one of its provider.
    async fn credential_or_only(
        &self,
        call: &Call,
        workspace: &str,
        provider: &str,
        key: &str,
    ) -> Result<CredentialName, Error> {
        if !key.is_empty() {
            return credential(workspace, provider, key);
        }
        let (workspace, provider) = super::named(workspace, "provider", provider)?;

        call.require(Role::Maintainer, &workspace)?;
        let found = self.find::<Provider>(&workspace, &provider).await?;
        let state = self.state();
        let credentials: Vec<_> = state.credentials_of(&found).collect();
        let minted: Vec<_> = credentials.iter().filter(|c| c.refresh.is_some()).collect();
        let key = match (&minted[..], &credentials[..]) {
            ([only], _) => only.id.key.clone(),
            ([], [only]) => only.id.key.clone(),
            _ => {
                let keys: Vec<_> = credentials.iter().map(|c| c.id.key.as_str()).collect();
                let problem = format!("must name one of the credentials [{}]", keys.join(", "));
                return Err(error::invalid_field("credential_key", &problem));
            }
        };

        Ok(CredentialName {
            workspace,
            provider,
            key,
        })
    }

    /// Looks up the provider. The credential need not exist.
    async fn credential_id(&self, name: CredentialName) -> Result<CredentialId, Error> {
        let provider = self.find::<Provider>(&name.workspace, &name.provider);
        let provider = provider.await?.id;
        let key = name.key;
        Ok(CredentialId { provider, key })
    }

    /// Makes the narrowed tokens of `parent` due that are in use. No task reuses the others after a
    /// rotation.
    async fn rotate_narrowed(&self, permit: &Permit, parent: &CredentialId) -> Result<(), Error> {
        let narrowed: Vec<CredentialId> = derived::children(&self.state(), parent)
            .filter(|child| !child.is_unused())
            .map(|child| child.id.clone())
            .collect();
        for credential in narrowed {
            // The state refuses it if its last sandbox has ended meanwhile.
            let command = Command::RotateCredential(RotateCredential { credential });
            self.try_propose(permit, command).await?;
        }
        Ok(())
    }
}

/// Decodes the full name of a credential.
fn credential(workspace: &str, provider: &str, key: &str) -> Result<CredentialName, Error> {
    let mut fields = RequestValidator::default();
    let workspace = fields.workspace(workspace);
    let provider = fields.parse("provider", provider);
    let key = fields.parse("credential_key", key);
    fields.finish(|| {
        Some(CredentialName {
            workspace: workspace?,
            provider: provider?,
            key: key?,
        })
    })
}

/// The key of a credential, which may be a derived one.
struct AnyKey(CredentialKey);

impl std::str::FromStr for AnyKey {
    type Err = evermint_core::id::NameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        CredentialKey::or_derived(text).map(Self)
    }
}

/// Decodes the settings of a refresh, without the provider.
pub(super) fn refresh_request(
    fields: &mut RequestValidator,
    request: v1::ConfigureRefreshRequest,
) -> RefreshRequest {
    let key = fields.optional("credential_key", &request.credential_key);
    let key = key.flatten();
    let strategy = strategy(fields, &request.strategy);
    for (field, url) in [
        ("token_url", &request.token_url),
        ("revoke_url", &request.revoke_url),
    ] {
        if !url.is_empty() {
            fields.text(field, url, URL_MAX);
        }
    }

    fields.count("scopes", request.scopes.len(), SCOPES_MAX);
    for (i, scope) in request.scopes.iter().enumerate() {
        fields.text(format!("scopes[{i}]"), scope, limit::MAP_KEY);
    }

    for (field, ms) in [
        ("refresh_before_ms", request.refresh_before_ms),
        ("not_before_ms", request.not_before_ms),
        ("max_lifetime_ms", request.max_lifetime_ms),
    ] {
        if ms.is_some_and(|ms| ms == 0 || ms > TIME_MAX_MS) {
            fields.problem(
                field,
                format_args!("must be 1 to {TIME_MAX_MS} if it is given"),
            );
        }
    }

    let given = request.material.len() + request.secret_material.len();
    fields.count("material", given, limit::MATERIAL);
    fields.map("material", &request.material, usize::MAX);
    let secrets = secrets(fields, request.secret_material, &request.material);
    let expiries = request.material_expires_at_ms;
    fields.count("material_expires_at_ms", expiries.len(), limit::MATERIAL);
    for name in expiries.keys() {
        if !request.material.contains_key(name) && !secrets.contains_key(name) {
            let field = entry("material_expires_at_ms", name);
            fields.problem(field, "is the expiry of material that is not given");
        }
    }

    let expiries = expiries
        .into_iter()
        .map(|(name, end)| (name, CalendarMs(end)));
    RefreshRequest {
        kept: Default::default(),
        outputs: outputs(fields, key.as_ref(), &request.outputs),
        token_url: request.token_url,
        revoke_url: request.revoke_url,
        scopes: request.scopes,
        material: request.material,
        material_ends: expiries.collect(),
        replay: replay(fields, request.replay.as_ref()),
        timing: RefreshTiming {
            refresh_before_ms: request.refresh_before_ms,
            not_before_ms: request.not_before_ms,
            max_lifetime_ms: request.max_lifetime_ms,
        },
        ignores_profile_timing: request.ignore_profile_timing,
        key,
        strategy,
        secrets,
        expires_at: request.expires_at_ms.map(expiry),
    }
}

/// Decodes the strategy. An empty text leaves the choice to the profile.
fn strategy(fields: &mut RequestValidator, text: &str) -> Option<Strategy> {
    if text == "static" {
        let problem = "static needs no refresh: set the value and its expiry with UpdateProvider";
        fields.problem("strategy", problem);
        return None;
    }
    // The parser's error repeats the text, so a long text is refused first.
    if text.len() > limit::MAP_KEY {
        fields.text("strategy", text, limit::MAP_KEY);
        return None;
    }
    fields.optional("strategy", text).flatten()
}

/// Decodes the secret material, whose names must differ from those of the public `material`.
fn secrets(
    fields: &mut RequestValidator,
    secret_material: BTreeMap<String, String>,
    material: &BTreeMap<String, String>,
) -> BTreeMap<String, Secret> {
    let mut secrets = BTreeMap::new();
    for (name, value) in secret_material {
        let field = entry("secret_material", &name);
        fields.text(field.clone(), &name, limit::MAP_KEY);
        if material.contains_key(&name) {
            fields.problem(field, "is in material as well");
        }
        secrets.insert(name, Secret::from(value));
    }
    secrets
}

/// Decodes the additional outputs of a mint, each with its own variable.
fn outputs(
    fields: &mut RequestValidator,
    primary: Option<&CredentialKey>,
    requested: &BTreeMap<String, String>,
) -> BTreeMap<String, CredentialKey> {
    fields.count("outputs", requested.len(), limit::CREDENTIALS);
    let mut taken: BTreeSet<CredentialKey> = primary.cloned().into_iter().collect();
    let mut outputs = BTreeMap::new();
    for (output, name) in requested {
        let field = entry("outputs", output);
        fields.text(field.clone(), output, limit::MAP_KEY);
        let Some(key) = fields.parse::<CredentialKey>(field.clone(), name) else {
            continue;
        };
        if !taken.insert(key.clone()) {
            fields.problem(field, format_args!("has the name of another output, {key}"));
        }
        outputs.insert(output.clone(), key);
    }
    outputs
}

/// Decodes the replay policy. `None` leaves the choice to the profile.
fn replay(
    fields: &mut RequestValidator,
    policy: Option<&v1::ReplayPolicy>,
) -> Option<ReplayPolicy> {
    let policy = policy?;
    let grace_ms = policy.grace_ms;
    let (field, problem) = match ReplayKind::try_from(policy.kind) {
        Ok(ReplayKind::Grace) if (1..=TIME_MAX_MS).contains(&grace_ms) => {
            return Some(ReplayPolicy::Grace(grace_ms));
        }
        Ok(ReplayKind::Grace) => ("replay.grace_ms", format!("must be 1 to {TIME_MAX_MS}")),
        Ok(_) if grace_ms != 0 => ("replay.grace_ms", "is only for KIND_GRACE".to_owned()),
        Ok(ReplayKind::Safe) => return Some(ReplayPolicy::Safe),
        Ok(ReplayKind::Strict) => return Some(ReplayPolicy::Strict),
        Ok(ReplayKind::Unspecified) => return None,
        Err(_) => ("replay.kind", "is not known".to_owned()),
    };
    fields.problem(field, problem);
    None
}
