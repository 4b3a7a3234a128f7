//! Encodes connectors and their users' connections as messages of `evermint.v1`.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_core::connector::UserId;
use evermint_core::connector::problems::Summary;
use evermint_core::credential::{Refresh, Verdict};
use evermint_core::profile::login::setting;
use evermint_core::provider::Provider;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::state::State;
use evermint_core::suggestion::name_credential;
use evermint_core::time::{CalendarMs, UnixMs};
use evermint_core::{material_expiry, refused_key, suggest};
use evermint_proto::v1;

use crate::api::grpc::encode;
use crate::bundle::encode::verdict;
use crate::operations::Operations;
use crate::operations::connectors::tenants::tenancy;

/// How the users of a connector log in.
#[derive(Default)]
struct Login {
    page: String,
    scopes: Vec<String>,
    tenant_settings: Vec<v1::TenantSetting>,
}

impl Operations {
    /// Returns a function that encodes any connector of `state`, and counts their problems only once.
    pub(super) fn connector_encoder(
        &self,
        state: &State,
    ) -> impl Fn(&Provider) -> Option<v1::Connector> {
        let summaries = Summary::of_all(state);
        move |connector| {
            let without_users = Summary::default();
            let summary = summaries.get(&connector.id).unwrap_or(&without_users);
            self.connector(state, connector, summary)
        }
    }

    /// The login settings of a connector: those of its profile, unless the connector overrides
    /// them.
    fn login_settings(&self, state: &State, connector: &Provider) -> Login {
        let found = self
            .catalog()
            .for_type(state, &connector.workspace, &connector.kind);
        let login = found.and_then(|found| {
            let profile = found.profile();
            let template = state.sole_credential(connector)?;
            let tenancy = tenancy(state, profile, connector);
            let settings = tenancy.completed(&connector.config);
            let login = profile
                .plan_with(
                    profile.spec_of(template)?,
                    &template.refresh.as_ref()?.config,
                    &settings,
                )
                .login;
            let tenant_settings = tenancy.0.iter().map(|setting| v1::TenantSetting {
                name: setting.key.name.clone(),
                description: setting.key.description.clone(),
                required: setting.is_required,
            });
            Some(Login {
                page: tenancy.pattern(&login.authorization_endpoint),
                scopes: login.scopes,
                tenant_settings: tenant_settings.collect(),
            })
        });

        let login = login.unwrap_or_default();
        let overridden = |name| connector.config.get(name);
        Login {
            page: overridden(setting::PAGE).cloned().unwrap_or(login.page),
            scopes: overridden(setting::SCOPES).map_or(login.scopes, |text| words(text)),
            ..login
        }
    }

    fn connector(
        &self,
        state: &State,
        provider: &Provider,
        counts: &Summary<'_>,
    ) -> Option<v1::Connector> {
        let connector = provider.connector.as_ref()?;
        let template = state.sole_credential(provider)?;
        let refresh = template.refresh.as_ref()?;
        let config = &refresh.config;
        let login = self.login_settings(state, provider);
        let problems = counts.problems.iter().map(|problem| {
            let health = problem.refresh.health();
            let example = state.providers.get(&problem.example);
            v1::ConnectionProblem {
                verdict: verdict(health.verdict).into(),
                cause: health.cause.clone(),
                remedy: remedy(provider, problem.refresh),
                users: problem.users,
                example_user: encode::text(example.and_then(|c| c.user())),
                stopped_by_restore: problem.refresh.is_restored(),
                serious: counts.is_serious(problem),
            }
        });

        let redirect_uri = if provider.takes_user_keys() {
            None
        } else {
            self.redirect_uri()
        };

        Some(v1::Connector {
            id: provider.id.to_string(),
            workspace: provider.workspace.to_string(),
            name: provider.name.to_string(),
            r#type: provider.kind.to_string(),
            config: provider.config.clone(),
            credential_key: template.id.key.to_string(),
            scopes: login.scopes,
            authorization_endpoint: login.page,
            tenant_settings: login.tenant_settings,
            problems: problems.collect(),
            change_pending: refresh.pending().is_some(),
            rejected_change: last_rejection(refresh).unwrap_or_default(),
            token_url: config.token_url.clone(),
            revoke_url: config.revoke_url.clone(),
            public_material: config.material.clone(),
            secret_material: refresh.material.keys().cloned().collect(),
            redirect_uri: redirect_uri.unwrap_or_default(),
            refused_keys: counts.refused_keys,
            connections: counts.all,
            connections_to_reschedule: state.connections_to_reschedule(provider.id),
            needs_reauthorization: counts.ended,
            failing: counts.failing,
            version: provider.version,
            created_at_ms: provider.created_at.0,
            replay: Some(encode::replay(config.replay)),
            ..super::settings::encode(connector)
        })
    }

    pub(super) fn connection(&self, state: &State, provider: &Provider) -> Option<v1::Connection> {
        let connection = provider.connection.as_ref()?;
        let credential = state.sole_credential(provider)?;
        let refresh = credential.refresh.as_ref()?;
        let now = self.replica.now();
        let login_end = material_expiry::deadlines(refresh).remove(REFRESH_TOKEN);
        let account = refresh
            .granted
            .as_ref()
            .and_then(|granted| granted.account.as_ref());
        let connector = state.providers.get(&connection.connector)?;
        let wanted = match connector.config.get(setting::SCOPES) {
            Some(own) => words(own),
            None => self.login_settings(state, connector).scopes,
        };

        let (cause, remedy) = match credential.key_refusal() {
            Some(refusal) => (
                refusal.cause(credential),
                refused_key::remedy(provider, credential),
            ),
            None => (cause(refresh, state.date(now)), remedy(provider, refresh)),
        };

        Some(v1::Connection {
            connector: provider.name.to_string(),
            user: connection.user.to_string(),
            verdict: verdict(credential.verdict(now)).into(),
            cause,
            idle: credential.is_idle(now),
            connected_at_ms: connection.connected_at.0,
            last_mint_at_ms: refresh.last_mint_at.map(|at| state.date(at).0),
            due_at_ms: credential.due().map(|(at, _)| state.date(at).0),
            login_expires_at_ms: login_end.map(|end| end.0),
            config: provider.user_settings(),
            id: provider.id.to_string(),
            generation: credential.generation.0,
            scopes: words(refresh.granted_scopes().unwrap_or_default()),
            missing_scopes: refresh.missing_scopes(&wanted),
            account: account.map(|a| a.id.to_string()).unwrap_or_default(),
            account_name: account.map(|a| a.name.to_string()).unwrap_or_default(),
            remedy,
            user_key: credential.is_user_key(),
            stopped_by_restore: refresh.is_restored(),
        })
    }
}

/// Whether a connection fails or has a warning.
pub(super) fn has_problem(state: &State, connection: &Provider, now: UnixMs) -> bool {
    let Some(credential) = state.sole_credential(connection) else {
        return false;
    };
    credential.refresh.as_ref().is_some_and(|refresh| {
        credential.key_refusal().is_some()
            || !matches!(refresh.health().verdict, Verdict::Fresh | Verdict::Pending)
            || !cause(refresh, state.date(now)).is_empty()
    })
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

/// The remedy for a failing connection. Stored remedies name the commands for providers, so this
/// replaces them where a connector needs other ones.
fn remedy(connector: &Provider, refresh: &Refresh) -> String {
    let name = connector.name.as_str();
    let workspace = connector.workspace.as_str();
    match refresh.health().verdict {
        _ if refresh.is_restored() => format!(
            "if nothing has refreshed these grants since the state was saved, run {}",
            suggest!("connector update {} --resume", name).in_workspace(workspace)
        ),
        Verdict::NeedsReauthorization if !refresh.is_refused_by_api() => {
            "the user has to log in again, with a new link from the app".to_owned()
        }
        Verdict::Misconfigured => format!(
            "check the app's client and secret at the issuer, and correct them, for example with \
             {}",
            suggest!("connector update {} --credential client_secret=@FILE", name)
                .in_workspace(workspace)
        ),
        _ => name_credential(&refresh.health().remedy, workspace, name, "KEY"),
    }
}

/// Why a connection fails, or else the warning that its material expires soon. Empty if there is
/// neither.
fn cause(refresh: &Refresh, date: CalendarMs) -> String {
    if !refresh.health().cause.is_empty() {
        return refresh.health().cause.clone();
    }
    let warning = material_expiry::warning(&material_expiry::deadlines(refresh), date);
    warning.map(|(cause, _)| cause).unwrap_or_default()
}

pub(super) fn page_token(last: Option<&UserId>) -> String {
    last.map_or_default(|user| URL_SAFE_NO_PAD.encode(user.as_str()))
}

/// The cause of a connector's rejected change, unless a later one has been applied.
fn last_rejection(template: &Refresh) -> Option<String> {
    let rejected = template.rejected()?;
    let applied = template.last_amendment();
    applied
        .is_none_or(|(last, _)| last <= rejected.asked)
        .then(|| rejected.cause.clone())
}
