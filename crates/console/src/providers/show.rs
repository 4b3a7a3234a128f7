//! The list of providers, and the page of one.

use axum::response::Response;
use evermint_core::credential::{Credential, Refresh};
use evermint_core::provider::Provider;
use evermint_proto::v1;
use evermint_report::changes;
use evermint_report::page::{Cell, Tone};
use tonic::Status;

use crate::credentials::refused_keys;
use crate::html::sheet::{Button, Row, Sheet, Table};
use crate::html::{html, link_in};
use crate::objects::list::{self, Listed};
use crate::objects::{add_provider_button, history_link, login_button, pairs_line, state_of};
use crate::visit::{Refusal, Visit};

/// Fetches the provider that the URL names.
pub(super) async fn get(visit: &Visit) -> Result<v1::Provider, Status> {
    let request = v1::GetProviderRequest {
        workspace: visit.workspace.to_string(),
        name: visit.param("provider").to_owned(),
        consistent: false,
    };
    Ok(visit.call(request).await?.provider.unwrap_or_default())
}

/// The link to the page of a provider.
pub(super) fn page(visit: &Visit, name: &str) -> String {
    visit.link("/provider", &[("provider", name)])
}

pub(super) async fn list(visit: Visit) -> Result<Response, Refusal> {
    let page = |visit: &Visit| {
        let (state, now, dates) = (visit.view.state(), visit.view.now(), visit.calendar());
        let urgency = |state: &Cell| match state.tone() {
            Tone::Bad => 3,
            Tone::Warn => 2,
            Tone::Good => 1,
            Tone::Plain | Tone::Dim => 0,
        };
        let row = |p: &Provider| {
            let own = state.credentials_of(p).filter(|c| !c.is_derived());
            let worst = own.map(|c| state_of(c, now)).max_by_key(urgency);
            let link = link_in(&p.workspace, "/provider", &[("provider", p.name.as_str())]);
            let created = dates.when(p.created_at.0).into();
            let cells = vec![worst.unwrap_or_default(), p.kind.as_str().into(), created];
            Row::new(p.name.as_str(), link, cells)
        };

        let table = list::table::<v1::ListProvidersRequest, Provider>(
            visit,
            state.plain_providers().map(|p| &**p),
            |p| Listed {
                workspace: &p.workspace,
                name: &p.name,
                more: p.kind.as_str(),
                created_at: p.created_at,
            },
            row,
        );

        let mut page = Sheet::new(visit.live_frame("Providers"));
        page.buttons.extend(add_provider_button(visit));
        page.tables.push(Table {
            columns: &["Provider", "State", "Type", "Created"],
            empty: "No providers.",
            ..table
        });
        html(&page)
    };
    visit.scan(page).await
}

pub(super) async fn one(visit: Visit) -> Result<Response, Refusal> {
    let provider = get(&visit).await?;
    let name = provider.name.as_str();
    let link = |path| visit.link(path, &[("provider", name)]);
    let mut page = Sheet::new(visit.live_frame(name)).back("/providers", "All providers");
    let edit = Button::new("Settings and secrets", link("/provider/edit"));
    page.offer(visit.may::<v1::UpdateProviderRequest>(), edit);
    let delete = Button::danger("Delete …", link("/provider/delete"));
    page.offer(visit.may::<v1::DeleteProviderRequest>(), delete);

    page.field("workspace", provider.workspace.as_str());
    page.field("type", provider.r#type.as_str());
    page.field("created", visit.calendar().when(provider.created_at_ms));
    page.field("labels", pairs_line(&provider.labels));
    for (name, value) in &provider.config {
        page.field(name, value.as_str());
    }

    let (state, now, dates) = (visit.view.state(), visit.view.now(), visit.calendar());
    let row = |stored: &Provider, credential: &Credential| {
        let key = credential.id.key.as_str();
        let end = credential.value.as_ref().and_then(|value| value.expires_at);
        let end = end
            .map(|end| dates.when(state.date(end).0))
            .unwrap_or_default();
        let link = history_link(&visit.workspace, name, key);
        let cause = credential
            .refresh
            .as_ref()
            .map(|r| r.health().cause.clone());
        let listed = provider.credentials.iter().find(|listed| listed.key == key);
        let destinations = listed.map(destinations).unwrap_or_default();
        let mut row = Row::new(
            key,
            link,
            vec![state_of(credential, now), end.into(), destinations.into()],
        );
        row.buttons
            .extend(login_button(&visit.caller, stored, credential, now));
        row.detail(cause.unwrap_or_default())
    };

    let stored = provider.id.parse().ok();
    let stored = stored.and_then(|id: evermint_core::id::ProviderId| state.providers.get(&id));
    for refresh in stored
        .iter()
        .flat_map(|p| state.credentials_of(p))
        .flat_map(|c| &c.refresh)
    {
        if let Some(identity) = refresh.config.identity() {
            page.field("identity", identity.to_string());
        }
        if let Some(subject) = refresh.config.cluster_subject() {
            page.field("subject", subject.to_string());
        }
    }
    for credential in stored.iter().flat_map(|p| state.credentials_of(p)) {
        if let Some(text) = stored.and_then(|p| refused_keys::warning(&visit, p, credential)) {
            page.notices.push(Cell::new(text, Tone::Warn));
        }
        if let Some(untested) = credential.refresh.as_ref().and_then(Refresh::untested) {
            page.notices
                .push(changes::notice(credential.id.key.as_str(), untested));
        }
    }

    let rows = stored.map(|p| state.credentials_of(p).map(|c| row(p, c)).collect());
    page.tables.push(Table {
        title: "Credentials",
        columns: &["Credential", "State", "Expires", "May be sent to"],
        rows: rows.unwrap_or_default(),
        empty: "No credentials.",
        ..Table::default()
    });
    Ok(html(&page))
}

fn destinations(credential: &v1::Credential) -> String {
    let described = credential.destinations.iter().map(|address| {
        if credential.route_only_destinations.contains(address) {
            format!("{address} (only through routes)")
        } else {
            address.clone()
        }
    });
    Vec::from_iter(described).join(", ")
}
