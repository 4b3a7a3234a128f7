//! The list of sandboxes, and the page of one.

use std::sync::Arc;

use axum::response::Response;
use evermint_core::id::{Name, SandboxId, Workspace};
use evermint_core::provider::Sandbox;
use evermint_core::sandbox_index::SandboxGroup;
use evermint_core::state::State;
use evermint_core::time::CalendarMs;
use evermint_proto::v1;
use evermint_report::sandboxes;
use evermint_report::words::text_cell;
use tonic::Status;

use crate::html::field::Field;
use crate::html::sheet::{Button, Sheet};
use crate::html::table::{PAGE, Row, Table};
use crate::html::{html, link, link_in};
use crate::visit::{Refusal, Visit, Workspaces};

/// Maximum number of sandboxes that one page of a search examines.
const EXAMINED_MAX: usize = 2_000;

/// Fetches the sandbox that the URL names.
pub(super) async fn get(visit: &Visit) -> Result<v1::Sandbox, Status> {
    let request = v1::GetSandboxRequest {
        workspace: visit.workspace.to_string(),
        name: visit.param("sandbox").to_owned(),
        consistent: false,
    };
    Ok(visit.call(request).await?.sandbox.unwrap_or_default())
}

/// The sandbox that the search names, as `NAME` or `WORKSPACE/NAME`.
fn searched_name(visit: &Visit) -> Option<(Workspace, Name)> {
    let asked = visit.param("q").trim();
    let (workspace, name) = asked.split_once('/').unwrap_or(("default", asked));
    Some((workspace.parse().ok()?, name.parse().ok()?))
}

/// The readable sandboxes from which the page takes its rows, the oldest first: those that the
/// search names by their name or user, or else the next `max`.
fn candidates<'s>(visit: &Visit, state: &'s State, max: usize) -> Vec<&'s Arc<Sandbox>> {
    let readable = Workspaces::for_method::<v1::ListSandboxesRequest>(&visit.caller);
    let after = visit.param("after").split_once('.');
    let after = after
        .and_then(|(at, id)| Some((CalendarMs(at.parse().ok()?), SandboxId(id.parse().ok()?))));

    let named = searched_name(visit).and_then(|(w, name)| state.sandbox_named(&w, &name));
    let mut found = Vec::from_iter(named);
    if let Ok(user) = visit.param("q").trim().parse() {
        found.extend(state.sandboxes_of(&user));
    }
    found.retain(|sandbox| readable.contains(&sandbox.workspace));
    if found.is_empty() {
        for workspace in &readable.0 {
            let group = workspace
                .as_ref()
                .map_or(SandboxGroup::All, SandboxGroup::Workspace);
            found.extend(state.sandboxes_by_age(group, after).take(max));
        }
    }

    found.retain(|sandbox| Some((sandbox.created_at, sandbox.id)) > after);
    found.sort_by_key(|sandbox| (sandbox.created_at, sandbox.id));
    found.dedup_by_key(|sandbox| sandbox.id);
    found
}

/// One page of sandboxes. Its cost does not grow with their number.
fn table(visit: &Visit) -> Table {
    let (state, dates) = (visit.view.state(), visit.calendar());
    let mut table = Table {
        filters: vec![Field::search(visit.param("q"), "Name or user")],
        empty: "No sandboxes.",
        ..Table::default()
    };

    let max = if visit.param("q").is_empty() {
        PAGE
    } else {
        EXAMINED_MAX
    };
    let mut last = String::new();
    for (examined, s) in candidates(visit, &state, max + 1).into_iter().enumerate() {
        if table.rows.len() == PAGE {
            return table.continued(visit, &last);
        }
        if examined == max {
            table.position = format!(
                "Only {max} sandboxes were searched. A whole name or user is found at once."
            );
            return table.continued(visit, &last);
        }
        last = format!("{}.{}", s.created_at.0, s.id.0);

        let (workspace, name) = (s.workspace.as_str(), s.name.as_str());
        let user = s.user.as_ref().map_or("", |user| user.as_str());
        if visit.finds(|| format!("{workspace}/{name} {user}")) {
            let cells = vec![
                ("NAME", name.into()),
                ("WORKSPACE", workspace.into()),
                ("USER", text_cell(user)),
                ("CREATED", dates.when(s.created_at.0).into()),
                (
                    "EXPIRES",
                    dates.end(s.expires_at.map(|end| state.date(end).0)),
                ),
            ];
            let providers = s.providers.iter().filter_map(|id| state.providers.get(id));
            let providers = Vec::from_iter(providers.map(|p| p.name.as_str())).join(", ");
            let link = link_in(workspace, "/sandbox", &[("sandbox", name)]);
            table.rows.push(Row::new(cells, link).detail(providers));
        }
    }
    table.continued(visit, "")
}

pub(super) async fn list(visit: Visit) -> Result<Response, Refusal> {
    let mut page = Sheet::new(visit.live_frame("Sandboxes"));
    let table = table(&visit);

    // The calls of a deleted sandbox are kept, so a search for its name offers them.
    if table.rows.is_empty()
        && let Some((workspace, name)) = searched_name(&visit)
    {
        let calls = link_in(workspace.as_str(), "/calls", &[("sandbox", name.as_str())]);
        let label = "Calls of an earlier sandbox with this name";
        page.buttons.push(Button::new(label, calls));
    }
    if let Some(new) = visit.link_for::<v1::CreateSandboxRequest>("/sandbox/new") {
        page.buttons.push(Button::main("New sandbox", new));
    }
    page.tables.push(table);
    Ok(html(&page))
}

pub(super) async fn one(visit: Visit) -> Result<Response, Refusal> {
    let sandbox = get(&visit).await?;
    let mut page = Sheet::new(visit.live_frame(&sandbox.name)).back("/sandboxes", "All sandboxes");
    page.buttons
        .push(Button::new("Calls", visit.related("/calls")));
    let may_edit = visit.may::<v1::SetAttachmentRequest>();
    let attach = Button::new("Attach", visit.related("/sandbox/attach"));
    page.offer(may_edit, attach);
    let token = Button::new("New token", visit.related("/sandbox/token"));
    page.offer(visit.may::<v1::IssueSandboxTokenRequest>(), token);
    let revoke = Button::danger("Revoke tokens …", visit.related("/sandbox/revoke"));
    page.offer(visit.may::<v1::RevokeSandboxTokensRequest>(), revoke);
    let delete = Button::danger("Delete …", visit.related("/sandbox/delete"));
    page.offer(visit.may::<v1::DeleteSandboxRequest>(), delete);
    page.describe(sandboxes::fields(&sandbox));

    let state = visit.view.state();
    let rows = sandbox.providers.iter().map(|name| {
        let stored = name.parse().ok();
        let stored = stored.and_then(|name| state.provider_named(&visit.workspace, &name));
        let is_connector = stored.is_some_and(|provider| provider.is_connector());
        let kind = if is_connector {
            "connector"
        } else {
            "provider"
        };

        let mut row = Row::new(
            vec![("NAME", name.as_str().into())],
            visit.page_of(kind, name),
        );
        if may_edit {
            let link = |path| link(&visit.related(path), &[("provider", name)]);
            row.buttons = vec![
                Button::new("Change", link("/sandbox/attach")),
                Button::danger("Detach …", link("/sandbox/detach")),
            ];
        }
        row
    });
    page.tables.push(Table {
        title: "Providers",
        rows: rows.collect(),
        empty: "No providers are attached.",
        ..Table::default()
    });
    Ok(html(&page))
}
