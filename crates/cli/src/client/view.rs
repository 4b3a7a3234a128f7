//! The output of `evermint client`: a table row per OAuth client, and the details of one.

use std::path::PathBuf;

use evermint_proto::v1;
use evermint_proto::v1::client::Login;
use evermint_report::page::{Cell, Page, Row, absolute, span};
use serde::Serialize;

use crate::common::out::Render;
use crate::common::view::text_cell;

pub(crate) fn row(client: &v1::Client, page: &Page) -> Row {
    vec![
        ("NAME", client.name.as_str().into()),
        ("WORKSPACE", client.workspace.as_str().into()),
        ("MAY READ", readable_cell(client, ",")),
        ("AUTH METHOD", auth_method_cell(client)),
        ("EXPIRES", page.end(client.expires_at_ms)),
        ("CLIENT ID", client.id.as_str().into()),
    ]
}

/// Describes whose tokens the client may read.
fn readable_cell(client: &v1::Client, separator: &str) -> Cell {
    if client.agent {
        return "sandboxes, with their secrets".into();
    }
    if let Some(backend) = &client.backend {
        return format!("nothing; attaches {}", attachable(backend).join(separator)).into();
    }
    let labels = crate::common::labels::shown(&client.labels);
    let labelled = (!labels.is_empty()).then(|| format!("providers with {labels}"));
    let connector = &client.connector;
    let users = (!connector.is_empty()).then(|| format!("users of connector {connector}"));
    let named = client.credentials.iter().cloned();
    let all: Vec<_> = named.chain(labelled).chain(users).collect();
    text_cell(&all.join(separator))
}

/// Describes what a backend may attach to its sandboxes.
fn attachable(backend: &v1::Backend) -> Vec<String> {
    let connectors = backend.connectors.iter();
    let mut all = Vec::from_iter(connectors.map(|name| format!("connector {name}")));
    all.extend(
        backend
            .providers
            .iter()
            .map(|name| format!("provider {name}")),
    );

    let labels = crate::common::labels::shown(&backend.labels);
    if !labels.is_empty() {
        all.push(format!("providers with {labels}"));
    }
    if all.is_empty() {
        all.push("nothing".to_owned());
    }
    all
}

fn auth_method_cell(client: &v1::Client) -> Cell {
    match &client.login {
        None => Cell::none(),
        Some(Login::Secret(v1::SecretLogin { secrets: 1 })) => "a secret".into(),
        Some(Login::Secret(login)) => format!("{} secrets", login.secrets).into(),
        Some(Login::PublicKey(_)) => "its own key".into(),
        Some(Login::Certificate(login)) => format!("certificate {}", login.name).into(),
        Some(Login::Identity(login)) => identity(login).into(),
    }
}

/// The identity tokens that a client or a sandbox logs in with.
pub(crate) fn identity(login: &v1::IdentityLogin) -> String {
    let claims = login.claims.iter();
    let claims = claims.map(|(claim, value)| format!("{claim}={value}"));
    let claims = claims.collect::<Vec<_>>().join(", ");
    let condition = if login.require_workspace {
        "; requests have to name the workspace"
    } else {
        ""
    };
    format!("identity token of {}: {claims}{condition}", login.issuer)
}

/// The answer of `client create`, `get` and `rotate`. It is not `Debug`, because it may contain the
/// secret.
#[derive(Serialize)]
pub struct ClientView {
    client_id: String,
    /// Only the answer that creates it has the secret.
    #[serde(skip_serializing_if = "String::is_empty")]
    client_secret: String,
    /// The file with the secret, if it was written to one.
    #[serde(skip_serializing_if = "Option::is_none")]
    client_secret_file: Option<PathBuf>,
    client: v1::Client,
    position: u64,
}

impl ClientView {
    /// `secret` is empty if there is no new one.
    pub fn new(client: Option<v1::Client>, secret: String, position: u64) -> Self {
        let client = client.unwrap_or_default();
        Self {
            client_id: client.id.clone(),
            client_secret: secret,
            client_secret_file: None,
            client,
            position,
        }
    }

    /// Names the file with the secret.
    pub fn with_file(self, path: PathBuf) -> Self {
        Self {
            client_secret_file: Some(path),
            ..self
        }
    }
}

impl Render for ClientView {
    fn render(&self, page: &mut Page) {
        let client = &self.client;
        let mut fields: Vec<(&str, Cell)> = vec![("client_id", self.client_id.as_str().into())];
        if !self.client_secret.is_empty() {
            fields.push(("client_secret", self.client_secret.as_str().into()));
        }
        if let Some(path) = &self.client_secret_file {
            fields.push(("client_secret", format!("in {}", path.display()).into()));
        }
        let min_lifetime = Some(client.min_lifetime_ms).filter(|ms| *ms > 0);
        let expires = match client.expires_at_ms {
            Some(at) => absolute(at).into(),
            None => page.detail("never"),
        };
        let networks = match client.networks.as_slice() {
            [] => page.detail("all"),
            networks => networks.join(", ").into(),
        };
        let auth_method = if self.client_secret.is_empty() {
            auth_method_cell(client)
        } else {
            page.detail(auth_method_cell(client))
        };
        fields.extend([
            ("name", page.detail(client.name.as_str())),
            ("workspace", page.detail(client.workspace.as_str())),
            ("may read", readable_cell(client, ", ")),
            ("auth method", auth_method),
            ("networks", networks),
            ("min lifetime", min_lifetime.map(span).into()),
            ("expires", expires),
            ("created", page.detail(absolute(client.created_at_ms))),
        ]);
        for narrowing in &client.narrowings {
            let line = |(key, value)| format!("{}: {key}={value}", narrowing.provider);
            let lines = narrowing.narrow.iter().map(line);
            fields.extend(lines.map(|line| ("narrowed", Cell::from(line))));
        }
        page.filled_fields(fields);
        if !self.client_secret.is_empty() {
            page.line("store the secret now: it is not shown again");
        }
    }
}
