//! The declaration of a connector, and its conversion to and from the API.

use std::collections::BTreeMap;
use std::path::Path;

use evermint_core::encoding::is_default;
use evermint_proto::v1;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::export::{Variables, refresh, time};
use super::format::{Map, Provider, Refresh, Refreshes, SecretRef};
use super::request::{ConversionError, Converted, millis, provider};
use super::schema_types::{Name, Scalar};
use super::secrets::Secrets;

/// A connector, as for `connector create`. Its users are not declared.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "connector", extend("required" = ["name", "type"]))]
pub(super) struct Connector {
    /// Name within the workspace.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Name")]
    pub(super) name: String,
    /// The id or an alias of a profile.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) r#type: String,
    /// Settings that are not secret.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) config: Map,
    /// The secrets of the app.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) credentials: BTreeMap<String, SecretRef>,
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Box<Refresh>")]
    pub(super) refresh: Option<Box<Refresh>>,
    /// The scopes that each user grants.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("minItems" = 1))]
    pub(super) scopes: Vec<String>,
    /// The addresses to which a login may return.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) return_to: Vec<String>,
    /// The page of your app where a user connects.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) connect_url: String,
    /// The name of your app on the hosted pages.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) app_name: String,
    /// Refreshes a connection that nobody reads after this time.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) keep_alive: String,
}

/// Converts a declared connector to the API's message. `dir` is the directory of the declaring file.
pub(super) fn request(
    given: Connector,
    secrets: &mut Secrets,
    dir: &Path,
) -> Converted<v1::Resource> {
    // The credentials and the refresh have the same form as those of a provider, so reuse that
    // conversion.
    let app = Provider {
        credentials: given.credentials,
        refresh: given.refresh.map(Refreshes::One),
        ..Default::default()
    };
    let mut app = provider(app, secrets, dir)?.provider.unwrap_or_default();
    if app
        .refreshes
        .iter()
        .any(|refresh| !refresh.scopes.is_empty())
    {
        return Err(ConversionError::new(
            "refresh.scopes",
            "scopes belong to the connector, not to its refresh",
        ));
    }

    let connector = Some(v1::CreateConnectorRequest {
        name: given.name,
        r#type: given.r#type,
        config: given.config,
        credentials: app.credentials,
        refresh: app.refreshes.pop(),
        scopes: given.scopes,
        return_to: given.return_to,
        app_name: given.app_name,
        connect_url: given.connect_url,
        keep_alive_ms: millis("keep_alive", &given.keep_alive)?.unwrap_or(0),
        ..Default::default()
    });
    Ok(v1::Resource {
        connector,
        ..Default::default()
    })
}

/// Converts a stored connector to its declaration, with references in place of its secrets.
pub(super) fn exported(
    stored: v1::CreateConnectorRequest,
    workspace: &str,
    variables: &mut Variables,
) -> Connector {
    let mut reference = |name: &str| variables.reference([workspace, &stored.name, name]);
    Connector {
        refresh: stored
            .refresh
            .map(|stored| Box::new(refresh(stored, &mut reference))),
        name: stored.name,
        r#type: stored.r#type,
        config: stored.config,
        credentials: BTreeMap::new(),
        scopes: stored.scopes,
        return_to: stored.return_to,
        app_name: stored.app_name,
        connect_url: stored.connect_url,
        keep_alive: time(stored.keep_alive_ms),
    }
}
