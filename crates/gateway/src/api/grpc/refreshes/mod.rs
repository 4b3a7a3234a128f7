//! The gRPC service `evermint.v1.Refreshes`. A refresh is the configuration with which a credential
//! is minted; the service configures, shows, rotates, tests and deletes it.

pub(crate) mod list;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use evermint_core::id::{CredentialKey, Name, Position, ReplicaId};
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::provider::limit;
use evermint_core::secret::Secret;
use evermint_core::state::State;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_core::time::{CalendarMs, millis};
use evermint_core::timing::RefreshTiming;
use evermint_proto::v1;
use evermint_proto::v1::refreshes_server::Refreshes;
use evermint_proto::v1::replay_policy::Kind as ReplayKind;
use evermint_proto::v1::{rotate_credential_response, test_step};
use tonic::{Request, Response, Status};

use super::{Services, duration, encode, expiry, split_request};
use crate::error::Error;
use crate::operations::commit::{Probe, Verification, Wait};
use crate::operations::plan::change::{Mode, ProviderChange, Subject};
use crate::operations::refresh::dry_run::{DryRun, DryRunOutcome, DryRunStep};
use crate::operations::refresh::namesakes;
use crate::operations::refresh::refreshes::{CredentialName, RotateRequest, RotationOutcome};
use crate::validate::{RequestValidator, entry};

/// Maximum number of scopes of a refresh.
const SCOPES_MAX: usize = 64;
/// Maximum length of a URL, in bytes.
const URL_MAX: usize = 2048;
/// Maximum value of a duration in the configuration: ten years.
const TIME_MAX_MS: u64 = 10 * 366 * 86_400_000;

#[tonic::async_trait]
impl Refreshes for Services {
    async fn configure_refresh(
        &self,
        request: Request<v1::ConfigureRefreshRequest>,
    ) -> Result<Response<v1::ConfigureRefreshResponse>, Status> {
        let (call, request) = split_request(request)?;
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
        let written = self
            .operations
            .change(
                &call,
                &subject,
                change,
                Verification::new(Probe::Never, Wait::ForEdits),
            )
            .await?;

        Ok(Response::new(v1::ConfigureRefreshResponse {
            status: self.encode_changed(&written).1.pop(),
            position: written.position.0,
            known_refresh_token: written.result.is_token_known(),
            unchanged_material: written.result.is_material_unchanged(),
            warnings: written.result.changes.warnings,
            destinations: written.result.changes.destinations,
        }))
    }

    async fn get_refresh_status(
        &self,
        request: Request<v1::GetRefreshStatusRequest>,
    ) -> Result<Response<v1::GetRefreshStatusResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let provider = fields.parse::<Name>("provider", &request.provider);
        let key = fields.optional::<AnyKey>("credential_key", &request.credential_key);
        let (workspace, provider, key) = fields.finish(|| Some((workspace?, provider?, key?)))?;

        let key = key.map(|key| key.0);
        let consistent = request.consistent;
        let refreshes =
            self.operations
                .refreshes(&call, &workspace, &provider, key.as_ref(), consistent);
        let (state, refreshes) = refreshes.await?;
        let now = self.operations.replica.now();

        let mut waits = Vec::new();
        for credential in &refreshes {
            waits.push(self.operations.why_waiting(credential));
        }
        let waits = futures::future::join_all(waits).await;

        Ok(Response::new(v1::GetRefreshStatusResponse {
            refused_keys: refreshes
                .iter()
                .filter_map(|c| encode::refused_key(&state, c))
                .collect(),
            refreshes: refreshes
                .iter()
                .zip(waits)
                .filter_map(|(credential, blocked_by)| {
                    let catalog = self.operations.catalog();
                    let status = encode::refresh(&state, catalog, credential, now)?;
                    Some(v1::RefreshStatus {
                        blocked_by,
                        ..status
                    })
                })
                .collect(),
            position: state.meta.position.0,
            staleness_ms: self.operations.replica.view.staleness().map(millis),
            server_time_ms: state.date(now).0,
        }))
    }

    async fn list_refreshes(
        &self,
        request: Request<v1::ListRefreshesRequest>,
    ) -> Result<Response<v1::ListRefreshesResponse>, Status> {
        let (call, request) = split_request(request)?;
        Ok(Response::new(self.refresh_page(&call, &request).await?))
    }

    async fn rotate_credential(
        &self,
        request: Request<v1::RotateCredentialRequest>,
    ) -> Result<Response<v1::RotateCredentialResponse>, Status> {
        let (call, request) = split_request(request)?;
        let workspace = &request.workspace;
        let key = &request.credential_key;

        // A narrowed token has a derived key. It is looked up by the key of its parent.
        let derived = CredentialKey::or_derived(key)
            .ok()
            .filter(CredentialKey::is_derived);
        let key = derived
            .as_ref()
            .map_or(key.as_str(), CredentialKey::base_str);
        let name = self.credential_or_only(&call, workspace, &request.provider, key);
        let mut name = name.await?;
        name.key = derived.unwrap_or(name.key);
        let options = RotateRequest {
            revoke_after: request.revoke_after_ms.map(Duration::from_millis),
            wait: Duration::from_millis(request.wait_ms),
        };
        let rotated = self
            .operations
            .rotate_credential(&call, name, options)
            .await?;
        let (rotation, credential) = rotated.result;
        let credential = rotated.state.credentials.get(&credential);
        let now = self.operations.replica.now();
        Ok(Response::new(v1::RotateCredentialResponse {
            outcome: match rotation {
                RotationOutcome::Minted => rotate_credential_response::Outcome::Minted,
                RotationOutcome::Failed => rotate_credential_response::Outcome::Failed,
                RotationOutcome::Due => rotate_credential_response::Outcome::Due,
            }
            .into(),
            status: credential
                .and_then(|c| encode::refresh(&rotated.state, self.operations.catalog(), c, now)),
            position: rotated.position.0,
        }))
    }

    async fn delete_refresh(
        &self,
        request: Request<v1::DeleteRefreshRequest>,
    ) -> Result<Response<v1::DeleteRefreshResponse>, Status> {
        let (call, request) = split_request(request)?;
        let name = credential(
            &request.workspace,
            &request.provider,
            &request.credential_key,
        )?;
        let written = self.operations.delete_refresh(&call, name, request.revoke);
        let written = written.await?;
        Ok(Response::new(v1::DeleteRefreshResponse {
            deleted: written.result,
            position: written.position.0,
        }))
    }

    async fn list_revocations(
        &self,
        request: Request<v1::ListRevocationsRequest>,
    ) -> Result<Response<v1::ListRevocationsResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let provider = fields.optional::<Name>("provider", &request.provider);
        let (workspace, provider) = fields.finish(|| Some((workspace?, provider?)))?;

        let position = (request.position != 0).then_some(Position(request.position));
        let (state, revocations) =
            self.operations
                .revocations(&call, &workspace, provider.as_ref(), position)?;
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

        Ok(Response::new(v1::ListRevocationsResponse {
            revocations,
            next_page_token,
            applied: state.meta.position.0,
            server_time_ms: self.operations.replica.date().0,
        }))
    }

    async fn test_credential(
        &self,
        request: Request<v1::TestCredentialRequest>,
    ) -> Result<Response<v1::TestCredentialResponse>, Status> {
        let (call, request) = split_request(request)?;
        let workspace = &request.workspace;
        let key = &request.credential_key;
        let name = self.credential_or_only(&call, workspace, &request.provider, key);
        let name = name.await?;
        let timeout = duration(request.timeout_ms);
        let run = self
            .operations
            .test_credential(&call, name, timeout, request.explain);
        let replica = self.operations.replica.id();
        Ok(Response::new(encode_dry_run(
            run.await?,
            &self.operations.replica.latest(),
            replica,
        )))
    }

    async fn get_unread_response(
        &self,
        request: Request<v1::GetUnreadResponseRequest>,
    ) -> Result<Response<v1::GetUnreadResponseResponse>, Status> {
        let (call, request) = split_request(request)?;
        let name = credential(
            &request.workspace,
            &request.provider,
            &request.credential_key,
        )?;
        let responses = self.operations.unread_responses(&call, name).await?;

        let mut responses = responses
            .into_iter()
            .map(|(ticket, body)| v1::UnreadResponse {
                ticket: ticket.to_string(),
                body: body.expose().to_vec().into(),
            });
        let first = responses.next().unwrap_or_default();
        Ok(Response::new(v1::GetUnreadResponseResponse {
            ticket: first.ticket,
            body: first.body,
            later: responses.collect(),
        }))
    }
}

fn encode_dry_run(run: DryRun, state: &State, replica: ReplicaId) -> v1::TestCredentialResponse {
    let step = |step: DryRunStep| v1::TestStep {
        name: step.name.to_owned(),
        outcome: match step.outcome {
            DryRunOutcome::Passed => test_step::Outcome::Passed,
            DryRunOutcome::Failed => test_step::Outcome::Failed,
            DryRunOutcome::Skipped => test_step::Outcome::Skipped,
        }
        .into(),
        detail: step.detail,
        remedy: step.remedy,
    };

    v1::TestCredentialResponse {
        steps: run.steps.into_iter().map(step).collect(),
        strategy: encode::text(run.strategy),
        replica: replica.0,
        request: run.request,
        refusal: run
            .credential
            .and_then(|id| encode::refused_key(state, state.credentials.get(&id)?)),
        mint: run.minted.map(|minted| v1::TestMint {
            lifetime_ms: minted.lifetime.map(millis),
            scopes: minted.scopes,
        }),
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

impl Services {
    /// Decodes the name of a credential. Without a key, it is the only one of its provider.
    async fn credential_or_only(
        &self,
        call: &crate::auth::caller::Call,
        workspace: &str,
        provider: &str,
        key: &str,
    ) -> Result<CredentialName, Error> {
        if !key.is_empty() {
            return credential(workspace, provider, key);
        }
        let (workspace, provider) = super::named(workspace, "provider", provider)?;
        let only = self.operations.only_credential(call, workspace, provider);
        only.await
    }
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
