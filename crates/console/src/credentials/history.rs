//! The page of one credential: its state, its recent mints and its next steps.

use axum::response::Response;
use evermint_proto::v1;
use evermint_report::explain::{Explanation, WaitsFor};
use evermint_report::page::Cell;
use evermint_report::{changes, refreshes, refused_key};
use tonic::Status;

use super::refresh::status;
use crate::html::html;
use crate::html::sheet::{Button, Sheet};
use crate::objects::{login_button, state_of, stored};
use crate::visit::{Refusal, Visit};

/// Maximum number of shown mints.
const MINTS: u32 = 50;

pub(super) async fn show(visit: Visit) -> Result<Response, Refusal> {
    // This API call also checks the user's role, so it comes before the state is read directly.
    let mut status = status(&visit).await?;
    let (name, key, state) = (
        visit.param("provider"),
        visit.param("key"),
        visit.view.state(),
    );
    let missing = || Status::not_found("this credential does not exist");
    let (provider, credential) = stored(&visit, &state, key).ok_or_else(missing)?;

    let mut page =
        Sheet::new(visit.live_frame(format!("{name}/{key}"))).back("/", "All credentials");
    page.state = Some(state_of(credential, visit.view.now()));
    page.buttons
        .extend(login_button(&visit, provider, credential));
    page.buttons
        .push(Button::new("Provider", visit.page_of("provider", name)));
    for refused in &status.refused_keys {
        page.notices
            .push(refused_key::finding(refused, &visit.target()).cell());
    }

    let Some(refresh) = status.refreshes.pop() else {
        let kind = "static: to change its value, edit the provider's settings";
        let end = credential.value.as_ref().and_then(|value| value.expires_at);
        let end = visit.calendar().when_any(end.map(|end| state.date(end).0));
        page.describe(vec![("kind", kind.into()), ("expires", end)]);
        return Ok(html(&page));
    };

    let settings = Button::new("Refresh settings", visit.related("/credential/refresh"));
    page.offer(
        visit.may::<v1::ConfigureRefreshRequest>() && !credential.is_derived(),
        settings,
    );
    let mint = Button::new("Mint now …", visit.related("/rotate"));
    page.offer(visit.may::<v1::RotateCredentialRequest>(), mint);

    let cluster = visit.call(v1::GetClusterStatusRequest::default()).await?;
    let explanation = Explanation::new(refresh, mints(&visit).await, &cluster, &visit.target());
    explain(&visit, &explanation, &mut page);
    Ok(html(&page))
}

async fn mints(visit: &Visit) -> anyhow::Result<Vec<v1::AuditRecord>> {
    // Check the role first. This page reloads on every change, and would otherwise fill the audit
    // trail with refused calls.
    anyhow::ensure!(
        visit.may_audit(),
        "they need the role reader in all workspaces"
    );

    let request = v1::ListAuditRequest {
        workspace: visit.workspace.to_string(),
        provider: visit.param("provider").to_owned(),
        credential_key: visit.param("key").to_owned(),
        kind: "mint".to_owned(),
        newest: true,
        limit: MINTS,
        ..Default::default()
    };
    let list = visit.call(request).await;
    Ok(list
        .map_err(|status| anyhow::anyhow!(status.message().to_owned()))?
        .records)
}

/// Fills the page of a minted credential with the explanation that `evermint explain` shows too.
fn explain(visit: &Visit, explanation: &Explanation, page: &mut Sheet) {
    let (refresh, dates) = (&explanation.refresh, visit.calendar());
    let tone = page.state.as_ref().map_or_default(Cell::tone);
    let problem = changes::problem(refresh);
    if !problem.is_empty() {
        page.notices.push(Cell::new(problem, tone));
    }

    let needs_help = matches!(
        explanation.waits_for,
        WaitsFor::Operator | WaitsFor::Quorum | WaitsFor::Owner | WaitsFor::LostReplica
    );
    let only_waits = problem.is_empty() && refresh.change_pending;
    if needs_help || !(refresh.remedy.is_empty() || only_waits) {
        let step = format!("Next step: {}", explanation.remedy());
        page.notices.push(Cell::new(step, tone));
    }

    page.describe(explanation.fields(&dates));
    page.describe(refreshes::setting_fields(refresh, &dates));

    let upcoming = explanation.next().into_iter().rev();
    let upcoming = upcoming.map(|(at, event)| (dates.when(at), event.into()));
    let mut past = Vec::from_iter(
        explanation
            .mints()
            .map(|(record, mint)| (dates.when(record.at_ms), mint)),
    );
    if !explanation.mints_problem.is_empty() {
        let text = format!("mints cannot be shown: {}", explanation.mints_problem);
        past.push(("earlier".to_owned(), text.into()));
    }
    page.timeline = Some([upcoming.collect(), past]);
}
