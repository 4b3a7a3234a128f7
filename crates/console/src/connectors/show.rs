//! The list of connectors, and the page of one with its users.

use axum::response::Response;
use evermint_proto::v1;
use evermint_report::connectors;
use evermint_report::findings::connectors::of_connector;
use evermint_report::page::{Cell, Tone};
use tonic::Status;

use crate::html::field::Field;
use crate::html::sheet::{Button, Sheet};
use crate::html::table::{Group, Row, Table};
use crate::html::{html, link, link_in};
use crate::objects::profiles::redirect_advice;
use crate::visit::{LIST_PAGE, Refusal, Visit, Workspaces};

/// Users on one page.
const USERS: u32 = 50;
/// Maximum number of API calls for one page of users with problems. Each call examines only a
/// limited number of connections.
const CALLS_MAX: usize = 50;

/// Fetches the connector that the URL names.
pub(super) async fn get(visit: &Visit) -> Result<v1::Connector, Status> {
    let request = v1::GetConnectorRequest {
        workspace: visit.workspace.to_string(),
        name: visit.param("connector").to_owned(),
        consistent: false,
    };
    Ok(visit.call(request).await?.connector.unwrap_or_default())
}

/// The connectors of all workspaces that the user may read.
pub(crate) async fn all(visit: &Visit) -> Result<Vec<v1::Connector>, Status> {
    let mut connectors = Vec::new();
    for workspace in Workspaces::for_method::<v1::ListConnectorsRequest>(&visit.caller).names() {
        let request = |page_token| v1::ListConnectorsRequest {
            workspace: workspace.clone(),
            all_workspaces: workspace.is_empty(),
            page_size: LIST_PAGE,
            page_token,
        };
        let pages = visit.pages(request, |page| &page.next_page_token).await?;
        connectors.extend(pages.into_iter().flat_map(|page| page.connectors));
    }
    Ok(connectors)
}

pub(super) async fn list(visit: Visit) -> Result<Response, Refusal> {
    let mut found = all(&visit).await?;
    found.retain(|c| visit.finds(|| format!("{}/{} {}", c.workspace, c.name, c.r#type)));
    found.sort_by_key(|connector| connector.problems.is_empty());

    let mut page = Sheet::new(visit.live_frame("Connectors"));
    if let Some(new) = visit.link_for::<v1::CreateConnectorRequest>("/connector/catalogue") {
        page.buttons.push(Button::main("New connector", new));
    }

    let dates = visit.calendar();
    let mut table = Table::paged(&visit, &found, |c| {
        let link = link_in(&c.workspace, "/connector", &[("connector", &c.name)]);
        Row::new(connectors::row(c, &dates), link)
    });
    table.empty =
        "No connectors. With a connector, the users of your app connect their own accounts.";
    page.tables.push(table);
    Ok(html(&page))
}

pub(super) async fn one(visit: Visit) -> Result<Response, Refusal> {
    let connector = get(&visit).await?;
    let link = |path| visit.related(path);
    let mut page =
        Sheet::new(visit.live_frame(&connector.name)).back("/connectors", "All connectors");

    let has_logins = !connector.user_keys;
    let may_link = has_logins && visit.may::<v1::CreateLinkRequest>();
    page.offer(may_link, Button::main("New link", link("/connector/link")));
    let confirm = Button::new("Confirm a login", link("/connector/confirm"));
    page.offer(may_link && connector.return_to.is_empty(), confirm);
    let may_add_client = visit.may::<v1::CreateClientRequest>();
    let backend = Button::new("New backend", link("/client/new-backend"));
    page.offer(may_add_client, backend);
    let client = Button::new("New client", link("/client/new"));
    page.offer(may_add_client && has_logins, client);
    let edit = Button::new("Settings", link("/connector/edit"));
    page.offer(visit.may::<v1::UpdateConnectorRequest>(), edit);
    let delete = Button::danger("Delete …", link("/connector/delete"));
    page.offer(visit.may::<v1::DeleteConnectorRequest>(), delete);

    if has_logins && connector.redirect_uri.is_empty() {
        page.notices
            .push(Cell::new(redirect_advice(""), Tone::Warn));
    }
    for finding in of_connector(&connector, &visit.target()) {
        page.notices.push(finding.cell());
    }
    if !connector.rejected_change.is_empty() {
        let notice = format!(
            "The last change was rejected: {}",
            connector.rejected_change
        );
        page.notices.push(Cell::new(notice, Tone::Bad));
    }

    page.describe(connectors::fields(&connector));
    page.tables.push(users(&visit, &connector).await?);
    Ok(html(&page))
}

/// One page of users. Its cost does not grow with their number.
async fn users(visit: &Visit, connector: &v1::Connector) -> Result<Table, Status> {
    let show = visit.param("show");
    let mut request = v1::ListConnectionsRequest {
        workspace: connector.workspace.clone(),
        connector: connector.name.clone(),
        page_size: USERS,
        page_token: visit.param("after").to_owned(),
        user_prefix: visit.param("q").trim_start().to_owned(),
        problems: !show.is_empty(),
    };

    let (dates, mut rows) = (visit.calendar(), Vec::new());
    let base = visit.related("/connection");
    for _ in 0..CALLS_MAX {
        let page = visit.call(request.clone()).await?;
        for c in &page.connections {
            let link = link(&base, &[("user", &c.user)]);
            rows.push(Row::new(connectors::connection_row(c, &dates), link).below("CAUSE"));
            request.page_size = request.page_size.saturating_sub(1);
        }
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() || request.page_size == 0 {
            break;
        }
    }

    let problems = connector.needs_reauthorization + connector.failing + connector.refused_keys;
    let table = Table {
        title: "Users",
        filters: vec![
            Field::search(visit.param("q"), "The beginning of a user's id"),
            Field::hidden("workspace", &connector.workspace),
            Field::hidden("connector", &connector.name),
            Field::hidden("show", show),
        ],
        groups: vec![
            Group::new(visit, "All", "", connector.connections, Tone::Plain),
            Group::new(visit, "Problems", "problems", problems, Tone::Bad),
        ],
        rows,
        empty: match connector.connections {
            0 => "Nobody has connected yet.",
            _ => "No user matches.",
        },
        ..Table::default()
    };
    Ok(table.continued(visit, &request.page_token))
}
