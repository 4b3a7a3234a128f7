//! The list of clients, and the page of one.

use std::cmp::Reverse;

use axum::response::Response;
use evermint_core::secret::Secret;
use evermint_core::suggest;
use evermint_proto::v1;
use evermint_proto::v1::client::Login;
use evermint_report::clients;
use tonic::Status;

use crate::form::{Done, NewSecret};
use crate::html::sheet::{Button, Sheet};
use crate::html::table::{Row, Table};
use crate::html::{html, link_in};
use crate::visit::{LIST_PAGE, Refusal, Visit, Workspaces};

/// Fetches the client that the URL names.
pub(super) async fn get(visit: &Visit) -> Result<v1::Client, Status> {
    let request = v1::GetClientRequest {
        workspace: visit.workspace.to_string(),
        name: visit.param("client").to_owned(),
        consistent: false,
    };
    Ok(visit.call(request).await?.client.unwrap_or_default())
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
        next: visit.page_of("client", &client.name),
        fields: vec![("client id", client.id)],
        label: "Client secret",
        secret: Secret::from(secret),
    })
}

pub(super) async fn list(visit: Visit) -> Result<Response, Refusal> {
    let mut found = Vec::new();
    for workspace in Workspaces::for_method::<v1::ListClientsRequest>(&visit.caller).names() {
        let request = |page_token| v1::ListClientsRequest {
            workspace: workspace.clone(),
            all_workspaces: workspace.is_empty(),
            page_size: LIST_PAGE,
            page_token,
        };
        let pages = visit.pages(request, |page| &page.next_page_token).await?;
        found.extend(pages.into_iter().flat_map(|page| page.clients));
    }
    found.retain(|c| visit.finds(|| format!("{}/{} {}", c.workspace, c.name, c.id)));
    found.sort_by_key(|client| Reverse(client.created_at_ms));

    let mut page = Sheet::new(visit.live_frame("Clients"));
    let new = |path| visit.link_for::<v1::CreateClientRequest>(path);
    if let (Some(client), Some(backend)) = (new("/client/new"), new("/client/new-backend")) {
        page.buttons.push(Button::main("New client", client));
        page.buttons.push(Button::new("New backend", backend));
    }

    let dates = visit.calendar();
    let mut table = Table::paged(&visit, &found, |client| {
        let link = link_in(&client.workspace, "/client", &[("client", &client.name)]);
        Row::new(clients::row(client, &dates), link).below("MAY READ")
    });
    table.empty = "No clients. A client reads tokens over HTTP, without a sandbox.";
    page.tables.push(table);
    Ok(html(&page))
}

pub(super) async fn one(visit: Visit) -> Result<Response, Refusal> {
    let client = get(&visit).await?;
    let mut page = Sheet::new(visit.live_frame(&client.name)).back("/clients", "All clients");

    let edit = Button::new("Change", visit.related("/client/edit"));
    page.offer(visit.may::<v1::UpdateClientRequest>(), edit);
    if let Some(Login::Secret(_)) = client.login {
        let rotate = Button::new("New secret …", visit.related("/client/rotate"));
        page.offer(visit.may::<v1::RotateClientSecretRequest>(), rotate);
    }
    let delete = Button::danger("Delete …", visit.related("/client/delete"));
    page.offer(visit.may::<v1::DeleteClientRequest>(), delete);

    page.describe(vec![("client id", client.id.as_str().into())]);
    page.describe(clients::fields(&client, &visit.calendar()));
    Ok(html(&page))
}
