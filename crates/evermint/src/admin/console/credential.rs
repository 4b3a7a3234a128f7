//! The history of one credential, and its rotation.

use axum::Form;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Redirect, Response};
use evermint_core::id::{CredentialId, CredentialKey, Name, Workspace};
use evermint_core::port::StateView as _;
use evermint_core::provider::Provider;
use evermint_core::state::State as ClusterState;
use evermint_proto::v1;
use evermint_proto::v1::audit_client::AuditClient;
use evermint_proto::v1::refreshes_client::RefreshesClient;
use serde::Deserialize;
use tonic::Status;

use super::credentials::{history_link, state_of};
use super::pages::{self, EventRow};
use super::{ApiRefusal, Console, ConsoleUser, clock, html};
use crate::page::{Page, absolute};
use crate::view::explain::{Explanation, WaitsFor};

/// Maximum number of shown mints.
const MINTS: u32 = 50;
/// Maximum number of shown sandboxes.
const SANDBOXES: usize = 5;
/// The API method that starts a mint.
const ROTATE: &str = "/evermint.v1.Refreshes/RotateCredential";
/// Callers that may use this API method see the sandboxes of a workspace.
const SANDBOXES_OF: &str = "/evermint.v1.Sandboxes/ListSandboxes";

/// The name of a credential.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Id {
    workspace: Workspace,
    provider: Name,
    key: CredentialKey,
}

pub(super) async fn show(
    State(console): State<Console>,
    Query(id): Query<Id>,
    reader: ConsoleUser,
) -> Result<Response, ApiRefusal> {
    // Checks the role of the reader, too.
    let refresh = reader.refresh(&id).await?;
    let node = &console.replica()?.node;
    let state = node.state();
    let missing = || Status::not_found("this credential does not exist");
    let provider = state
        .provider_named(&id.workspace, &id.provider)
        .ok_or_else(missing)?;
    let credential = CredentialId {
        provider: provider.id,
        key: id.key.clone(),
    };
    let credential = state.credentials.get(&credential).ok_or_else(missing)?;
    let now = node.now();
    let times = clock(now.0);
    let mut page = pages::CredentialPage {
        frame: reader.frame(id.key.to_string()),
        workspace: id.workspace.to_string(),
        provider: id.provider.to_string(),
        key: id.key.to_string(),
        state: state_of(credential, now),
        problems: Vec::new(),
        may_rotate: false,
        fields: Vec::new(),
        next: Vec::new(),
        mints: Vec::new(),
        mints_problem: String::new(),
    };
    match refresh {
        Some(refresh) => {
            page.may_rotate = reader.caller.may(ROTATE, Some(&id.workspace));
            reader.explain(&id, refresh, &times, &mut page).await?;
        }
        None => {
            let kind = "static: `evermint provider update` changes its value";
            page.fields.push(("kind", kind.to_owned()));
            if let Some(end) = credential.value.as_ref().and_then(|value| value.expires_at) {
                page.next
                    .push(step(&times, end.0, "its value expires".to_owned()));
            }
        }
    }
    if reader.caller.may(SANDBOXES_OF, Some(&id.workspace)) {
        page.fields.push(("used by", users(&state, provider)));
    }
    Ok(html(&page))
}

/// Mints now. The page then shows the mint.
pub(super) async fn rotate(
    reader: ConsoleUser,
    Form(id): Form<Id>,
) -> Result<Response, ApiRefusal> {
    let request = v1::RotateCredentialRequest {
        workspace: id.workspace.to_string(),
        provider: id.provider.to_string(),
        credential_key: id.key.to_string(),
        ..Default::default()
    };
    let mut refreshes = RefreshesClient::new(reader.api);
    refreshes.rotate_credential(request).await?;
    let link = history_link(&id.workspace, id.provider.as_str(), id.key.as_str());
    Ok(Redirect::to(&link).into_response())
}

impl ConsoleUser {
    /// The status of a refresh; `None` for a static credential.
    async fn refresh(&self, id: &Id) -> Result<Option<v1::RefreshStatus>, Status> {
        let request = v1::GetRefreshStatusRequest {
            workspace: id.workspace.to_string(),
            provider: id.provider.to_string(),
            credential_key: id.key.to_string(),
            consistent: false,
        };
        let mut refreshes = RefreshesClient::new(self.api.clone());
        let status = refreshes.get_refresh_status(request).await?.into_inner();
        Ok(status.refreshes.into_iter().next())
    }

    async fn explain(
        &self,
        id: &Id,
        refresh: v1::RefreshStatus,
        times: &Page,
        page: &mut pages::CredentialPage,
    ) -> Result<(), Status> {
        let cluster = self.cluster().await?;
        let request = v1::ListAuditRequest {
            workspace: id.workspace.to_string(),
            provider: id.provider.to_string(),
            credential_key: id.key.to_string(),
            kind: "mint".to_owned(),
            newest: true,
            limit: MINTS,
            ..Default::default()
        };
        let mints = AuditClient::new(self.api.clone()).list_audit(request).await;
        let mints = mints.map(|list| list.into_inner().records);
        let mints = mints.map_err(|status| anyhow::anyhow!(status.message().to_owned()));
        let explanation = Explanation::new(refresh, mints, &cluster);
        let refresh = &explanation.refresh;
        if !refresh.cause.is_empty() {
            page.problems.push(refresh.cause.clone());
        }
        let needs_help = matches!(
            explanation.waits_for,
            WaitsFor::Operator | WaitsFor::Quorum | WaitsFor::Owner | WaitsFor::LostReplica
        );
        if needs_help || !refresh.remedy.is_empty() {
            page.problems
                .push(format!("You can do: {}", explanation.remedy()));
        }
        page.fields = explanation.fields(times);
        page.fields.push(("strategy", refresh.strategy.clone()));
        if !refresh.token_url.is_empty() {
            page.fields.push(("issuer", refresh.token_url.clone()));
        }
        let next = explanation.next().into_iter().rev();
        page.next = next.map(|(at, text)| step(times, at, text)).collect();
        let mints = explanation.mints().map(|(record, mint)| EventRow {
            id: format!("event-{}", record.number),
            text: mint,
            ..step(times, record.at_ms, String::new())
        });
        page.mints = mints.collect();
        page.mints_problem.clone_from(&explanation.mints_problem);
        Ok(())
    }
}

fn step(times: &Page, at: u64, text: String) -> EventRow {
    EventRow {
        id: String::new(),
        when: times.when(at),
        at: absolute(at),
        object: String::new(),
        link: None,
        text: text.into(),
    }
}

/// The sandboxes that get the credentials of a provider.
fn users(state: &ClusterState, provider: &Provider) -> String {
    let sandboxes = state.sandboxes.values();
    let using = sandboxes.filter(|sandbox| sandbox.providers.contains(&provider.id));
    let names: Vec<&str> = using.map(|sandbox| sandbox.name.as_str()).collect();
    match names.len() {
        0 => "no sandbox".to_owned(),
        n if n <= SANDBOXES => names.join(", "),
        n => format!(
            "{} and {} other sandboxes",
            names[..SANDBOXES].join(", "),
            n - SANDBOXES
        ),
    }
}
