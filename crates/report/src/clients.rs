//! Describes OAuth clients.

use evermint_proto::v1;
use evermint_proto::v1::client::Login;

use crate::page::{Cell, Page, Row, absolute, span};
use crate::words::{pairs, text_cell};

/// The row in a list of clients.
pub fn row(client: &v1::Client, page: &Page) -> Row {
    vec![
        ("NAME", client.name.as_str().into()),
        ("WORKSPACE", client.workspace.as_str().into()),
        ("MAY READ", readable_cell(client, ",")),
        ("AUTH METHOD", auth_method_cell(client)),
        ("EXPIRES", page.end(client.expires_at_ms)),
        ("CLIENT ID", client.id.as_str().into()),
    ]
}

/// The details of a client, without its id.
pub fn fields(client: &v1::Client, page: &Page) -> Row {
    let min_lifetime = Some(client.min_lifetime_ms).filter(|ms| *ms > 0);
    let expires = match client.expires_at_ms {
        Some(at) => absolute(at).into(),
        None => page.detail("never"),
    };
    let networks = match client.networks.as_slice() {
        [] => page.detail("all"),
        networks => networks.join(", ").into(),
    };

    let mut fields = vec![
        ("name", page.detail(client.name.as_str())),
        ("workspace", page.detail(client.workspace.as_str())),
        ("may read", readable_cell(client, ", ")),
        ("auth method", auth_method_cell(client)),
        ("networks", networks),
        ("min lifetime", min_lifetime.map(span).into()),
        ("expires", expires),
        ("created", page.detail(absolute(client.created_at_ms))),
    ];
    for v1::ClientNarrowing { provider, narrow } in &client.narrowings {
        for (key, value) in narrow {
            fields.push(("narrowed", format!("{provider}: {key}={value}").into()));
        }
    }
    fields
}

/// Describes whose tokens the client may read.
fn readable_cell(client: &v1::Client, separator: &str) -> Cell {
    if client.agent {
        return "sandboxes, with their secrets".into();
    }
    if let Some(backend) = &client.backend {
        return format!("nothing; attaches {}", attachable(backend).join(separator)).into();
    }
    let labels = pairs(&client.labels);
    let labelled = (!labels.is_empty()).then(|| format!("providers with {labels}"));
    let connector = &client.connector;
    let users = (!connector.is_empty()).then(|| format!("users of connector {connector}"));
    let named = client.credentials.iter().cloned();
    let all: Vec<_> = named.chain(labelled).chain(users).collect();
    text_cell(&all.join(separator))
}

/// Describes what a backend may attach to its sandboxes.
fn attachable(backend: &v1::Backend) -> Vec<String> {
    let connectors = backend.connectors.iter().map(|c| format!("connector {c}"));
    let providers = backend.providers.iter().map(|p| format!("provider {p}"));
    let mut all = Vec::from_iter(connectors.chain(providers));

    let labels = pairs(&backend.labels);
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
    let claims = pairs(&login.claims);
    let condition = if login.require_workspace {
        "; requests have to name the workspace"
    } else {
        ""
    };
    format!("identity token of {}: {claims}{condition}", login.issuer)
}
