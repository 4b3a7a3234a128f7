//! Converts the settings of a connector between API messages and the planner. A new setting touches
//! each function here.

use std::ops::RangeInclusive;

use evermint_core::connector::{Connector, LOGIN_SCOPE};
use evermint_core::profile::login::setting;
use evermint_core::provider::limit;
use evermint_proto::v1;

use super::decode;
use crate::api::grpc::providers::{new_provider, values};
use crate::error::Error;
use crate::operations::login::address::web_address;
use crate::operations::plan::change::{ConnectorChange, ProviderChange, Subject};
use crate::validate::RequestValidator;

/// Maximum length of the name of an app, in bytes.
const APP_NAME_MAX: usize = 100;

/// The shortest and the longest keep-alive, in milliseconds.
const KEEP_ALIVE_MS: RangeInclusive<u64> = 1_000..=365 * 86_400_000;

pub(crate) fn new_connector(
    mut request: v1::CreateConnectorRequest,
) -> Result<(Subject, ProviderChange), Error> {
    let mut fields = RequestValidator::default();
    decode::scopes(&mut fields, &request.scopes, &mut request.config);
    let connector = Some(ConnectorChange {
        add_return_to: decode::addresses(&mut fields, "return_to", &request.return_to),
        connect_url: Some(connect_url(&mut fields, request.connect_url)),
        app_name: Some(app_name(&mut fields, &request.app_name)),
        keep_alive_ms: Some(keep_alive_ms(&mut fields, request.keep_alive_ms)),
        ..ConnectorChange::default()
    });

    let provider = v1::CreateProviderRequest {
        workspace: request.workspace,
        name: request.name,
        r#type: request.r#type,
        config: request.config,
        credentials: request.credentials,
        refresh: request.refresh.map(|refresh| v1::ConfigureRefreshRequest {
            scopes: Vec::new(),
            ..refresh
        }),
        ..Default::default()
    };

    let new = new_provider(&mut fields, provider);
    let (subject, mut change) = fields.finish(|| new)?;
    change.connector = connector;
    Ok((subject, change))
}

pub(super) fn update(
    mut request: v1::UpdateConnectorRequest,
) -> Result<(Subject, ProviderChange), Error> {
    let mut fields = RequestValidator::default();
    let workspace = fields.workspace(&request.workspace);
    let name = fields.parse("name", &request.name);
    decode::scopes(&mut fields, &request.scopes, &mut request.config);
    fields.map("config", &request.config, limit::CONFIG);
    fields.count("delete_config", request.delete_config.len(), limit::CONFIG);
    fields.count(
        "delete_credentials",
        request.delete_credentials.len(),
        limit::MATERIAL,
    );

    let connector = ConnectorChange {
        add_return_to: decode::addresses(&mut fields, "add_return_to", &request.add_return_to),
        remove_return_to: decode::addresses(
            &mut fields,
            "remove_return_to",
            &request.remove_return_to,
        ),
        connect_url: request.connect_url.map(|url| connect_url(&mut fields, url)),
        keep_alive_ms: request
            .keep_alive_ms
            .map(|ms| keep_alive_ms(&mut fields, ms)),
        resume: request.resume,
        app_name: request.app_name.map(|name| app_name(&mut fields, &name)),
        ..ConnectorChange::default()
    };

    let change = ProviderChange {
        expected_version: request.expected_version,
        config: request.config,
        credentials: values(&mut fields, request.credentials),
        delete_config: request.delete_config,
        delete_credentials: request.delete_credentials,
        connector: Some(connector),
        skip_check: request.skip_check,
        ..ProviderChange::default()
    };

    let subject = fields.finish(|| Some(Subject::new(workspace?, name?)))?;
    Ok((subject, change))
}

/// A message with only the settings filled in.
pub(super) fn encode(settings: &Connector) -> v1::Connector {
    v1::Connector {
        return_to: settings.return_to.clone(),
        app_name: settings.app_name.clone(),
        connect_url: settings.connect_url.clone(),
        keep_alive_ms: settings.keep_alive_ms,
        user_keys: settings.user_key.is_some(),
        ..Default::default()
    }
}

/// The request that creates a stored connector again.
pub(crate) fn exported(
    mut provider: v1::DeclaredProvider,
    settings: &Connector,
) -> v1::CreateConnectorRequest {
    let scopes = provider.config.remove(setting::SCOPES).unwrap_or_default();
    let mut refresh = provider.refreshes.pop().unwrap_or_default();
    refresh.material.remove(LOGIN_SCOPE);
    refresh.scopes.clear();
    if let Some(key) = &settings.user_key {
        refresh = v1::ConfigureRefreshRequest {
            credential_key: key.to_string(),
            ..Default::default()
        };
    }

    // The profile makes these from the tenant of each user.
    for url in [&mut refresh.token_url, &mut refresh.revoke_url] {
        if url.contains('{') {
            url.clear();
        }
    }

    v1::CreateConnectorRequest {
        name: provider.name,
        r#type: provider.r#type,
        config: provider.config,
        refresh: Some(refresh),
        scopes: scopes.split_whitespace().map(str::to_owned).collect(),
        return_to: settings.return_to.clone(),
        app_name: settings.app_name.clone(),
        connect_url: settings.connect_url.clone(),
        keep_alive_ms: settings.keep_alive_ms,
        ..Default::default()
    }
}

fn app_name(fields: &mut RequestValidator, name: &str) -> String {
    if name.len() > APP_NAME_MAX || name.contains(char::is_control) {
        fields.problem(
            "app_name",
            format_args!("must be one line of at most {APP_NAME_MAX} bytes"),
        );
    }
    name.trim().to_owned()
}

fn connect_url(fields: &mut RequestValidator, text: String) -> String {
    match web_address(&text) {
        _ if text.is_empty() => text,
        Ok(url) => url.into(),
        Err(problem) => {
            fields.problem("connect_url", problem);
            text
        }
    }
}

fn keep_alive_ms(fields: &mut RequestValidator, ms: u64) -> u64 {
    if ms != 0 && !KEEP_ALIVE_MS.contains(&ms) {
        fields.problem("keep_alive_ms", "must be between one second and 365 days");
    }
    ms
}
