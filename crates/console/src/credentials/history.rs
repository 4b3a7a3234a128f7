//! The page of one credential: its state, its recent mints, its next steps, and who uses it.

use axum::response::Response;
use evermint_core::id::{CredentialId, CredentialKey, Name};
use evermint_core::state::State as ClusterState;
use evermint_proto::v1;
use evermint_report::explain::{Explanation, WaitsFor};
use evermint_report::page::{Page, absolute};
use tonic::Status;

use super::pages::{CredentialPage, EventRow};
use super::refresh::status;
use crate::html::html;
use crate::html::sheet::Button;
use crate::objects::{login_button, state_of};
use crate::visit::{Refusal, Visit};

/// Maximum number of shown mints.
const MINTS: u32 = 50;
/// Maximum number of shown sandboxes, routes and clients.
const USERS: usize = 5;
/// Callers that may use this API method see the sandboxes of a workspace.
const SANDBOXES_OF: &str = "/evermint.v1.Sandboxes/ListSandboxes";
const ROUTES_OF: &str = "/evermint.v1.Inference/ListRoutes";
const CLIENTS_OF: &str = "/evermint.v1.Clients/ListClients";

pub(super) async fn show(visit: Visit) -> Result<Response, Refusal> {
    // This API call also checks the user's role, so it comes before the state is read directly.
    let refresh = status(&visit).await?;
    let (name, key) = (visit.param("provider"), visit.param("key"));
    let state = visit.view.state();
    let found = name.parse().ok().and_then(|name: Name| {
        let provider = state.provider_named(&visit.workspace, &name)?;
        let id = CredentialId {
            provider: provider.id,
            key: CredentialKey::or_derived(key).ok()?,
        };
        Some((provider, state.credentials.get(&id)?))
    });
    let missing = || Status::not_found("this credential does not exist");
    let (provider, credential) = found.ok_or_else(missing)?;

    let (now, times) = (visit.view.now(), visit.calendar());
    let link = |path| visit.link(path, &[("provider", name), ("key", key)]);
    let mut page = CredentialPage {
        frame: visit.live_frame(key),
        provider: name.to_owned(),
        key: key.to_owned(),
        state: state_of(credential, now),
        problems: Vec::from_iter(super::refused_keys::warning(&visit, provider, credential)),
        buttons: Vec::from_iter(login_button(&visit.caller, provider, credential, now)),
        rotate: None,
        fields: Vec::new(),
        next: Vec::new(),
        mints: Vec::new(),
        mints_problem: String::new(),
    };
    let of_provider = visit.link("/provider", &[("provider", name)]);
    page.buttons.push(Button::new("Provider", of_provider));

    match refresh {
        Some(refresh) => {
            let may_rotate = visit.may::<v1::RotateCredentialRequest>();
            page.rotate = may_rotate.then(|| link("/rotate"));
            if visit.may::<v1::ConfigureRefreshRequest>() && !credential.is_derived() {
                let settings = Button::new("Refresh settings", link("/credential/refresh"));
                page.buttons.push(settings);
            }
            explain(&visit, refresh, &times, &mut page).await?;
        }
        None => {
            let kind = "static: to change its value, edit the provider's settings";
            page.fields.push(("kind", kind.to_owned()));
            if let Some(end) = credential.value.as_ref().and_then(|value| value.expires_at) {
                page.next.push(step(
                    &times,
                    state.date(end).0,
                    "its value expires".to_owned(),
                ));
            }
        }
    }

    let may_list = |method: &str| visit.caller.may(method, Some(&visit.workspace));
    if let Some(users) = users(&state, &credential.id, may_list) {
        page.fields.push(("used by", users));
    }
    Ok(html(&page))
}

/// Fills the page of a minted credential with the explanation that `evermint explain` shows too.
async fn explain(
    visit: &Visit,
    refresh: v1::RefreshStatus,
    times: &Page,
    page: &mut CredentialPage,
) -> Result<(), Status> {
    let cluster = visit.call(v1::GetClusterStatusRequest::default()).await?;
    let request = v1::ListAuditRequest {
        workspace: visit.workspace.to_string(),
        provider: page.provider.clone(),
        credential_key: page.key.clone(),
        kind: "mint".to_owned(),
        newest: true,
        limit: MINTS,
        ..Default::default()
    };

    // Check the role first. This page reloads on every change, and would otherwise fill the audit
    // trail with refused calls.
    let mints = if visit.may_audit() {
        visit.call(request).await.map(|list| list.records)
    } else {
        Err(Status::permission_denied(
            "they need the role reader in all workspaces",
        ))
    };
    let mints = mints.map_err(|status| anyhow::anyhow!(status.message().to_owned()));
    let explanation = Explanation::new(refresh, mints, &cluster, &visit.target());
    let refresh = &explanation.refresh;

    let problem = evermint_report::changes::problem(refresh);
    if !problem.is_empty() {
        page.problems.push(problem.to_owned());
    }
    let needs_help = matches!(
        explanation.waits_for,
        WaitsFor::Operator | WaitsFor::Quorum | WaitsFor::Owner | WaitsFor::LostReplica
    );
    let only_waits = problem.is_empty() && refresh.change_pending;
    if needs_help || !(refresh.remedy.is_empty() || only_waits) {
        page.problems
            .push(format!("Next step: {}", explanation.remedy()));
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

/// The sandboxes, routes and clients that get a credential. `may_list` says whether the user may
/// call an API method.
fn users(
    state: &ClusterState,
    credential: &CredentialId,
    may_list: impl Fn(&str) -> bool,
) -> Option<String> {
    let is_bound = |provider, key: &Option<CredentialKey>| {
        credential.provider == provider && key.as_ref().is_none_or(|key| *key == credential.key)
    };

    let sandboxes = state.sandboxes.values();
    let derived = Some(&credential.key).filter(|key| key.is_derived());
    let sandboxes = sandboxes.filter(|s| {
        let narrowed = s.attachment(credential.provider).narrowed;
        s.providers.contains(&credential.provider) && narrowed.as_ref().map(|n| &n.key) == derived
    });

    let routes = state.routes.values();
    let routes = routes.filter(|r| is_bound(r.provider, &r.credential));
    let clients = state.clients.values();
    let clients = clients.filter(|client| {
        let provider = state
            .providers
            .get(&credential.provider)
            .filter(|p| p.workspace == client.workspace);
        let is_selected = provider.is_some_and(|p| client.selects(p.id, &p.labels));
        client.may_read(credential) || (is_selected && !credential.key.is_derived())
    });

    let kinds: [(&str, &str, Vec<&Name>); 3] = [
        (
            "sandbox",
            SANDBOXES_OF,
            sandboxes.map(|s| &s.name).collect(),
        ),
        ("route", ROUTES_OF, routes.map(|r| &r.name).collect()),
        ("client", CLIENTS_OF, clients.map(|c| &c.name).collect()),
    ];
    let (mut visible, mut users) = (Vec::new(), Vec::new());
    for (kind, _, names) in kinds.iter().filter(|(_, method, _)| may_list(method)) {
        visible.push(*kind);
        users.extend(names.iter().map(|name| format!("{kind} {name}")));
    }

    match users.len() {
        0 if visible.is_empty() => None,
        0 => Some(format!("no {}", visible.join(", no "))),
        n if n <= USERS => Some(users.join(", ")),
        n => Some(format!(
            "{} and {} more",
            users[..USERS].join(", "),
            n - USERS
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evermint_core::client::{ClientAuthMethod, ClientBinding, ClientConfig, OAuthClient};
    use evermint_core::id::{ClientId, ProviderId, Workspace};
    use evermint_core::time::UnixMs;

    use super::*;

    #[test]
    fn a_client_counts_as_a_user_of_the_credentials_that_it_may_read() {
        let id = |key: &str| CredentialId {
            provider: ProviderId(1),
            key: key.parse().unwrap(),
        };
        let client = OAuthClient {
            id: ClientId(7),
            workspace: Workspace::default_workspace(),
            name: "ci".parse().unwrap(),
            config: ClientConfig {
                agent: false,
                backend: None,
                credentials: vec![ClientBinding {
                    provider: ProviderId(1),
                    key: Some(id("READ").key),
                    narrowed: None,
                }],
                login: ClientAuthMethod::Secrets(Vec::new()),
                networks: Vec::new(),
                min_lifetime_ms: None,
                expires_at: None,
                labels: Default::default(),
            },
            created_at: UnixMs(0),
            expiry_changed_at: UnixMs(0),
            assertions: Default::default(),
            set: String::new(),
            custody: Default::default(),
        };
        let mut state = ClusterState::default();
        state.clients.insert(client.id, Arc::new(client));
        let shown = |key, may: fn(&str) -> bool| users(&state, &id(key), may);
        assert_eq!(shown("READ", |_| true).unwrap(), "client ci");
        let unused = shown("OTHER", |_| true).unwrap();
        assert_eq!(unused, "no sandbox, no route, no client");
        let hidden = shown("READ", |method| method != CLIENTS_OF).unwrap();
        assert_eq!(hidden, "no sandbox, no route");
        assert_eq!(shown("READ", |_| false), None);
    }
}
