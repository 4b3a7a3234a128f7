//! The list of sandboxes, and the page of one.

use axum::response::Response;
use evermint_core::id::Name;
use evermint_core::provider::Sandbox;
use evermint_proto::v1;
use evermint_report::page::Cell;
use evermint_report::words::text_or;
use tonic::Status;

use crate::html::sheet::{Button, Row, Sheet, Table};
use crate::html::{html, link_in};
use crate::objects::list::{self, Listed};
use crate::objects::{identity, pairs_line};
use crate::visit::{Refusal, Visit};

/// Fetches the sandbox that the URL names.
pub(super) async fn get(visit: &Visit) -> Result<v1::Sandbox, Status> {
    let request = v1::GetSandboxRequest {
        workspace: visit.workspace.to_string(),
        name: visit.param("sandbox").to_owned(),
        consistent: false,
    };
    Ok(visit.call(request).await?.sandbox.unwrap_or_default())
}

/// The link to the page of a sandbox.
pub(super) fn page(visit: &Visit, name: &str) -> String {
    visit.link("/sandbox", &[("sandbox", name)])
}

fn user(sandbox: &Sandbox) -> &str {
    sandbox.user.as_ref().map_or("", |user| user.as_str())
}

pub(super) async fn list(visit: Visit) -> Result<Response, Refusal> {
    let page = |visit: &Visit| {
        let (state, dates) = (visit.view.state(), visit.calendar());
        let row = |s: &Sandbox| {
            let providers = s.providers.iter().filter_map(|id| state.providers.get(id));
            let providers: Vec<&str> = providers.map(|p| p.name.as_str()).collect();
            let link = link_in(&s.workspace, "/sandbox", &[("sandbox", s.name.as_str())]);
            let end = s.expires_at.map(|end| dates.when(state.date(end).0));
            let cells = [
                user(s).to_owned(),
                dates.when(s.created_at.0),
                end.unwrap_or_default(),
            ];
            Row::new(s.name.as_str(), link, cells.map(Cell::from).into())
                .detail(providers.join(", "))
        };

        let table = list::table::<v1::ListSandboxesRequest, Sandbox>(
            visit,
            state.sandboxes.values().map(|s| &**s),
            |s| Listed {
                workspace: &s.workspace,
                name: &s.name,
                more: user(s),
                created_at: s.created_at,
            },
            row,
        );
        let mut page = Sheet::new(visit.live_frame("Sandboxes"));

        // The calls of a deleted sandbox are kept, so a search for its name offers them.
        let asked = visit.param("q").trim();
        let (workspace, name) = asked.split_once('/').unwrap_or(("default", asked));
        if let (true, Ok(workspace), Ok(_)) = (
            table.rows.is_empty(),
            workspace.parse(),
            name.parse::<Name>(),
        ) {
            let calls = link_in(&workspace, "/calls", &[("sandbox", name)]);
            page.buttons.push(Button::new(
                "Calls of an earlier sandbox with this name",
                calls,
            ));
        }
        if let Some(workspace) = visit.workspace_for::<v1::CreateSandboxRequest>() {
            let new = link_in(&workspace, "/sandbox/new", &[]);
            page.buttons.push(Button::main("New sandbox", new));
        }
        page.tables.push(Table {
            columns: &["Sandbox", "User", "Created", "Expires"],
            empty: "No sandboxes.",
            ..table
        });
        html(&page)
    };
    visit.scan(page).await
}

pub(super) async fn one(visit: Visit) -> Result<Response, Refusal> {
    let sandbox = get(&visit).await?;
    let name = sandbox.name.as_str();
    let link = |path| visit.link(path, &[("sandbox", name)]);
    let mut page = Sheet::new(visit.live_frame(name)).back("/sandboxes", "All sandboxes");
    page.buttons.push(Button::new("Calls", link("/calls")));
    let may_edit = visit.may::<v1::SetAttachmentRequest>();
    page.offer(may_edit, Button::new("Attach", link("/sandbox/attach")));
    let token = Button::new("New token", link("/sandbox/token"));
    page.offer(visit.may::<v1::IssueSandboxTokenRequest>(), token);
    let revoke = Button::danger("Revoke tokens …", link("/sandbox/revoke"));
    page.offer(visit.may::<v1::RevokeSandboxTokensRequest>(), revoke);
    let delete = Button::danger("Delete …", link("/sandbox/delete"));
    page.offer(visit.may::<v1::DeleteSandboxRequest>(), delete);

    let dates = visit.calendar();
    page.field("workspace", sandbox.workspace.as_str());
    page.field("user", sandbox.user.as_str());
    page.field("backend", sandbox.backend.as_str());
    page.field("allowed hosts", sandbox.allowed_hosts.join(", "));
    page.field("created", dates.when(sandbox.created_at_ms));
    page.field("expires", dates.end(sandbox.expires_at_ms).text());
    let login = sandbox.identity.as_ref().map(identity::text);
    page.field("authentication", login.unwrap_or_default());

    let state = visit.view.state();
    let rows = sandbox.providers.iter().map(|provider| {
        let terms = sandbox.attachments.iter().find(|a| a.provider == *provider);
        let stored = provider.parse().ok();
        let stored = stored.and_then(|name| state.provider_named(&visit.workspace, &name));
        let target = if stored.is_none_or(|p| p.is_plain()) {
            visit.link("/provider", &[("provider", provider)])
        } else {
            visit.link("/connector", &[("connector", provider)])
        };
        let access = match terms {
            Some(terms) if terms.access.is_empty() && !terms.rules.is_empty() => "by rules",
            terms => text_or(terms.map_or("", |terms| &terms.access), "full"),
        };
        let mut row = Row::new(provider.as_str(), target, vec![access.into()]);
        let link = |path| visit.link(path, &[("sandbox", name), ("provider", provider)]);
        if may_edit {
            row.buttons
                .push(Button::new("Change", link("/sandbox/attach")));
            row.buttons
                .push(Button::danger("Detach …", link("/sandbox/detach")));
        }
        row.detail(terms.map(describe).unwrap_or_default())
    });
    page.tables.push(Table {
        title: "Providers",
        columns: &["Provider", "Access"],
        rows: rows.collect(),
        empty: "No providers are attached.",
        ..Table::default()
    });
    Ok(html(&page))
}

fn describe(terms: &v1::Attachment) -> String {
    let cause = terms.derived.as_ref().map(|status| status.cause.clone());
    let parts = [
        ("narrowed to", pairs_line(&terms.narrow)),
        ("renamed", pairs_line(&terms.variables)),
        ("allows", terms.rules.join(", ")),
        ("denies", terms.deny_rules.join(", ")),
        ("problem:", cause.unwrap_or_default()),
    ];
    let parts = parts.iter().filter(|(_, text)| !text.is_empty());
    let parts = parts.map(|(name, text)| format!("{name} {text}"));
    parts.collect::<Vec<_>>().join(" · ")
}
