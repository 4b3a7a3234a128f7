//! `evermint.v1.Refreshes/ListRefreshes`, whose pages are limited both in entries and in bytes.

use std::sync::Arc;

use evermint_core::credential::{Credential, Verdict};
use evermint_core::id::{CredentialId, CredentialKey, ProviderId, Workspace};
use evermint_core::labels::has_all;
use evermint_core::provider::Route;
use evermint_core::state::State;
use evermint_core::time::millis;
use evermint_proto::v1;
use prost::Message as _;

use crate::api::grpc::{encode, page};
use crate::auth::caller::Call;
use crate::auth::roles::{Role, RoleTarget};
use crate::error::Error;
use crate::operations::Operations;
use crate::operations::page::PageRequest;
use crate::operations::route_plan::missing_key;
use crate::validate::RequestValidator;

/// A page ends at this size in bytes, well below the 4 MiB that gRPC clients accept by default.
const PAGE_BYTES_MAX: usize = 2 << 20;

impl Operations {
    pub(crate) async fn list_refreshes(
        &self,
        call: &Call,
        request: v1::ListRefreshesRequest,
    ) -> Result<v1::ListRefreshesResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = page::workspaces(&mut fields, &request.workspace, request.all_workspaces);
        let after = fields.page_token(&request.page_token, decode_page_token);
        let workspace = fields.finish(|| workspace)?;

        let is_first_page = after.is_none();
        let page_request = PageRequest::new(after, request.page_size);
        let target = workspace
            .as_ref()
            .map_or(RoleTarget::Everywhere, RoleTarget::from);
        call.require(Role::Reader, target)?;
        let state = &self.replica.read(request.consistent).await?;
        let rest = state
            .credentials_of_named_providers_after(page_request.after.clone())
            .filter(|credential| workspace.iter().all(|w| *w == credential.workspace))
            // Connectors have their own list.
            .filter(|credential| !credential.is_template());
        let (items, has_more) = page_request.take(rest.cloned());
        let mut next = items.last().filter(|_| has_more).map(|c| c.id.clone());

        let now = self.replica.now();
        let mut response = v1::ListRefreshesResponse {
            position: state.meta.position.0,
            staleness_ms: self.replica.view.staleness().map(millis),
            server_time_ms: state.date(now).0,
            ..Default::default()
        };
        if is_first_page && request.labels.is_empty() {
            response.routes_without_key = routes_without_key(state, workspace.as_ref());
        }

        let mut bytes = 0;
        let is_selected = |credential: &&Arc<Credential>| {
            let provider = || state.providers.get(&credential.id.provider);
            request.labels.is_empty()
                || provider().is_some_and(|provider| has_all(&provider.labels, &request.labels))
        };
        for credential in items.iter().filter(is_selected) {
            if let Some(refused) = encode::refused_key(state, credential) {
                bytes += refused.encoded_len();
                response.refused_keys.push(refused);
            }
            match encode::refresh(state, self.catalog(), credential, now) {
                Some(status) if request.problems && !status.has_problem() => {}
                Some(status) => {
                    bytes += status.encoded_len();
                    response.refreshes.push(status);
                }
                None if credential.verdict(now) == Verdict::Expired => {
                    response.expired_static.push(full_name(state, credential));
                }
                None => {}
            }
            if bytes >= PAGE_BYTES_MAX {
                next = Some(credential.id.clone());
                break;
            }
        }

        let token = |last: CredentialId| format!("{:x}.{}", last.provider.0, last.key);
        response.next_page_token = next.map(token).unwrap_or_default();
        Ok(response)
    }
}

fn routes_without_key(state: &State, workspace: Option<&Workspace>) -> Vec<String> {
    const LISTED_MAX: usize = 100;
    let lacks_key = |route: &Route| {
        let provider = state.providers.get(&route.provider);
        provider.is_some_and(|provider| {
            route.token(provider).is_none() || missing_key(route, provider).is_some()
        })
    };
    state
        .routes
        .values()
        .filter(|route| workspace.is_none_or(|own| *own == route.workspace) && lacks_key(route))
        .take(LISTED_MAX)
        .map(|route| format!("{}/{}", route.workspace, route.name))
        .collect()
}

/// `workspace/provider/key`.
fn full_name(state: &State, credential: &Credential) -> String {
    let provider = state.providers.get(&credential.id.provider);
    let provider = encode::text(provider.map(|provider| &provider.name));
    format!("{}/{provider}/{}", credential.workspace, credential.id.key)
}

/// Decodes the last credential of the previous page.
fn decode_page_token(token: &str) -> Option<CredentialId> {
    let (provider, key) = token.split_once('.')?;
    Some(CredentialId {
        provider: ProviderId(u128::from_str_radix(provider, 16).ok()?),
        key: CredentialKey::or_derived(key).ok()?,
    })
}
