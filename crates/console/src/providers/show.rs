//! The list of providers, and the page of one.

use std::cmp::Reverse;

use axum::response::Response;
use evermint_proto::v1;
use evermint_report::page::{Cell, Tone};
use evermint_report::{changes, providers, refreshes, refused_key};
use tonic::Status;

use crate::html::sheet::{Button, Sheet};
use crate::html::table::{Row, Table};
use crate::html::{html, link_in};
use crate::objects::{add_provider_button, history_link, login_button, state_of, stored, urgency};
use crate::visit::{Refusal, Visit, Workspaces};

/// Fetches the provider that the URL names.
pub(super) async fn get(visit: &Visit) -> Result<v1::Provider, Status> {
    let request = v1::GetProviderRequest {
        workspace: visit.workspace.to_string(),
        name: visit.param("provider").to_owned(),
        consistent: false,
    };
    Ok(visit.call(request).await?.provider.unwrap_or_default())
}

/// Fetches the refreshes of the provider that the URL names.
pub(super) async fn statuses(visit: &Visit) -> Result<Vec<v1::RefreshStatus>, Status> {
    let request = v1::GetRefreshStatusRequest {
        workspace: visit.workspace.to_string(),
        provider: visit.param("provider").to_owned(),
        ..Default::default()
    };
    Ok(visit.call(request).await?.refreshes)
}

pub(super) async fn list(visit: Visit) -> Result<Response, Refusal> {
    let mut page = Sheet::new(visit.live_frame("Providers"));
    page.buttons.extend(add_provider_button(&visit));
    page.tables.push(visit.scan(table).await?);
    Ok(html(&page))
}

/// The providers that match the search: those with problems first, and then the newest.
fn table(visit: &Visit) -> Table {
    let (state, now, dates) = (visit.view.state(), visit.view.now(), visit.calendar());
    let readable = Workspaces::for_method::<v1::ListProvidersRequest>(&visit.caller);
    let mut found = Vec::new();
    for p in state.plain_providers() {
        if readable.contains(&p.workspace)
            && visit.finds(|| format!("{}/{} {}", p.workspace, p.name, p.kind))
        {
            let states = state.credentials_of(p).map(|c| state_of(c, now));
            found.push((p, states.min_by_key(urgency).unwrap_or_else(Cell::none)));
        }
    }
    found.sort_by_key(|(p, state)| {
        let is_troubled = |tone| state.tone() == tone;
        Reverse((
            is_troubled(Tone::Bad),
            is_troubled(Tone::Warn),
            p.created_at,
        ))
    });

    let mut table = Table::paged(visit, &found, |(p, state)| {
        let (workspace, name) = (p.workspace.as_str(), p.name.as_str());
        let cells = vec![
            ("NAME", name.into()),
            ("STATE", state.clone()),
            ("WORKSPACE", workspace.into()),
            ("TYPE", p.kind.as_str().into()),
            ("CREATED", dates.when(p.created_at.0).into()),
        ];
        Row::new(
            cells,
            link_in(workspace, "/provider", &[("provider", name)]),
        )
    });
    table.empty = "No providers.";
    table
}

pub(super) async fn one(visit: Visit) -> Result<Response, Refusal> {
    let (provider, statuses) = (get(&visit).await?, statuses(&visit).await?);
    let mut page = Sheet::new(visit.live_frame(&provider.name)).back("/providers", "All providers");
    let edit = Button::new("Settings and secrets", visit.related("/provider/edit"));
    page.offer(visit.may::<v1::UpdateProviderRequest>(), edit);
    let delete = Button::danger("Delete …", visit.related("/provider/delete"));
    page.offer(visit.may::<v1::DeleteProviderRequest>(), delete);
    page.describe(providers::fields(&provider));

    let (state, dates, mut rows) = (visit.view.state(), visit.calendar(), Vec::new());
    for credential in &provider.credentials {
        let key = credential.key.as_str();
        let mut details = providers::destinations(credential);
        if let Some(refused) = &credential.refusal {
            page.notices
                .push(refused_key::finding(refused, &visit.target()).cell());
        }
        if let Some(status) = statuses.iter().find(|s| s.credential_key == key) {
            page.describe(refreshes::identity_fields(status));
            page.notices
                .extend(changes::untested(status).map(|change| changes::notice(key, change)));
            details.insert(0, changes::problem(status).to_owned());
        }
        details.retain(|text| !text.is_empty());

        let link = history_link(&provider.workspace, &provider.name, key);
        let mut row = Row::new(providers::credential_row(credential, &dates), link);
        if let Some((provider, credential)) = stored(&visit, &state, key) {
            row.buttons
                .extend(login_button(&visit, provider, credential));
        }
        rows.push(row.detail(details.join(" · ")));
    }
    page.tables.push(Table {
        title: "Credentials",
        rows,
        empty: "No credentials.",
        ..Table::default()
    });
    Ok(html(&page))
}
