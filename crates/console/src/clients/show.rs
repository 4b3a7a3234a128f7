//! The list of clients, and the page of one.

use axum::response::Response;
use evermint_core::client::{ClientAuthMethod, OAuthClient};
use evermint_core::secret::Secret;
use evermint_core::suggest;
use evermint_proto::v1;
use evermint_proto::v1::client::Login;
use evermint_report::page::span;
use tonic::Status;

use crate::form::{Done, NewSecret};
use crate::html::sheet::{Button, Row, Sheet, Table};
use crate::html::{html, link_in};
use crate::objects::list::{self, Listed};
use crate::objects::{identity, pairs_line};
use crate::visit::{Refusal, Visit};

/// Fetches the client that the URL names.
pub(super) async fn get(visit: &Visit) -> Result<v1::Client, Status> {
    let request = v1::GetClientRequest {
        workspace: visit.workspace.to_string(),
        name: visit.param("client").to_owned(),
        consistent: false,
    };
    Ok(visit.call(request).await?.client.unwrap_or_default())
}

/// The link to the page of a client.
pub(super) fn page(visit: &Visit, name: &str) -> String {
    visit.link("/client", &[("client", name)])
}

/// The result of a form that shows a client's new secret once.
pub(super) fn new_secret(visit: &Visit, client: v1::Client, secret: String) -> Done {
    let path = match (client.connector.as_str(), client.credentials.first()) {
        ("", first) => first.map_or("PROVIDER", String::as_str).to_owned(),
        (connector, _) => format!("{connector}?user=USER"),
    };
    Done::Secret(NewSecret {
        title: format!("Secret of client {}", client.name),
        advice: if client.agent {
            format!(
                "Save the secret in a file, and run {}.",
                visit.target().aim(suggest!(
                    "agent serve --all-sandboxes --client-id {} --client-secret-file FILE",
                    client.id
                ))
            )
        } else if client.backend.is_some() {
            "Give both to your app, as EVERMINT_CLIENT_ID and EVERMINT_CLIENT_SECRET.".to_owned()
        } else {
            format!("Use it as in `curl -u \"$ID:$SECRET\" \"$EVERMINT_GATEWAY/v1/token/{path}\"`.")
        },
        next: page(visit, &client.name),
        fields: vec![("client id", client.id)],
        label: "Client secret",
        secret: Secret::from(secret),
    })
}

pub(super) async fn list(visit: Visit) -> Result<Response, Refusal> {
    let page = |visit: &Visit| {
        let (state, dates) = (visit.view.state(), visit.calendar());
        let row = |c: &OAuthClient| {
            let providers = c.config.named_providers();
            let providers = providers.filter_map(|id| state.providers.get(&id));
            let mut reads: Vec<String> = providers.map(|p| p.name.to_string()).collect();
            reads.dedup();
            reads.extend(c.config.selector().iter().map(|(k, v)| format!("{k}={v}")));
            let detail = match c.config.backend {
                Some(_) => format!("backend for {}", reads.join(", ")),
                None => reads.join(", "),
            };
            let login = match c.config.login {
                ClientAuthMethod::Secrets(_) => "secret",
                ClientAuthMethod::PublicKeys { .. } => "own key",
                ClientAuthMethod::Certificate(_) => "certificate",
                ClientAuthMethod::Identity(_) => "identity token",
            };
            let link = link_in(&c.workspace, "/client", &[("client", c.name.as_str())]);
            let end = dates.end(c.config.expires_at.map(|end| state.date(end).0));
            let cells = vec![
                login.into(),
                dates.when(state.date(c.created_at).0).into(),
                end,
            ];
            Row::new(c.name.as_str(), link, cells).detail(detail)
        };

        let table = list::table::<v1::ListClientsRequest, OAuthClient>(
            visit,
            state.clients.values().map(|c| &**c),
            |c| Listed {
                workspace: &c.workspace,
                name: &c.name,
                more: "",
                created_at: state.date(c.created_at),
            },
            row,
        );

        let mut page = Sheet::new(visit.live_frame("Clients"));
        if let Some(workspace) = visit.workspace_for::<v1::CreateClientRequest>() {
            let new = link_in(&workspace, "/client/new", &[]);
            page.buttons.push(Button::main("New client", new));
            let new = link_in(&workspace, "/client/new-backend", &[]);
            page.buttons.push(Button::new("New backend", new));
        }
        page.tables.push(Table {
            columns: &["Client", "Authentication", "Created", "Expires"],
            empty: "No clients. A client reads tokens over HTTP, without a sandbox.",
            ..table
        });
        html(&page)
    };
    visit.scan(page).await
}

pub(super) async fn one(visit: Visit) -> Result<Response, Refusal> {
    let client = get(&visit).await?;
    let name = client.name.as_str();
    let link = |path| visit.link(path, &[("client", name)]);
    let mut page = Sheet::new(visit.live_frame(name)).back("/clients", "All clients");

    let edit = Button::new("Change", link("/client/edit"));
    page.offer(visit.may::<v1::UpdateClientRequest>(), edit);
    let has_secret = matches!(client.login, Some(Login::Secret(_)));
    let rotate = Button::new("New secret …", link("/client/rotate"));
    page.offer(
        has_secret && visit.may::<v1::RotateClientSecretRequest>(),
        rotate,
    );
    let delete = Button::danger("Delete …", link("/client/delete"));
    page.offer(visit.may::<v1::DeleteClientRequest>(), delete);

    let login = match &client.login {
        None => String::new(),
        Some(Login::Secret(v1::SecretLogin { secrets: 1 })) => "a secret".to_owned(),
        Some(Login::Secret(login)) => format!("one of {} secrets", login.secrets),
        Some(Login::PublicKey(_)) => "its own key".to_owned(),
        Some(Login::Certificate(login)) => format!("certificate {}", login.name),
        Some(Login::Identity(login)) => identity::text(login),
    };

    let dates = visit.calendar();
    page.field("client id", client.id.as_str());
    page.field("workspace", client.workspace.as_str());
    page.field("authentication", login);
    if client.agent {
        page.field("shared agent", "reads sandboxes, with their secrets");
    }
    if let Some(backend) = &client.backend {
        page.field("backend", "starts tasks, and reads no token");
        page.field("connectors", backend.connectors.join(", "));
        page.field("may attach", backend.providers.join(", "));
        page.field("may attach providers with", pairs_line(&backend.labels));
    }
    page.field("connector", client.connector.as_str());
    page.field("may read", client.credentials.join(", "));
    page.field("providers with", pairs_line(&client.labels));
    for narrowing in &client.narrowings {
        let terms = pairs_line(&narrowing.narrow);
        page.field("narrowed", format!("{}: {terms}", narrowing.provider));
    }
    page.field("networks", client.networks.join(", "));
    if client.min_lifetime_ms > 0 {
        page.field("minimum token lifetime", span(client.min_lifetime_ms));
    }
    page.field("created", dates.when(client.created_at_ms));
    page.field("expires", dates.end(client.expires_at_ms).text());
    Ok(html(&page))
}
