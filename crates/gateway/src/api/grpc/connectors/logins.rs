//! The gRPC service `evermint.v1.Logins`, with which an operator logs in to an issuer to give a
//! provider its grant.

use std::collections::BTreeMap;
use std::sync::Arc;

use evermint_core::provider::limit;
use evermint_proto::v1;
use prost::Message as _;
use url::Url;

use super::decode;
use crate::api::grpc::named;
use crate::api::grpc::providers::values;
use crate::api::grpc::refreshes::refresh_request;
use crate::auth::caller::Call;
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::login::address::{any_web_address, is_loopback, web_address, without_query};
use crate::operations::login::steps::Target;
use crate::operations::plan::change::{Mode, ProviderChange, Subject};
use crate::validate::RequestValidator;

impl Operations {
    pub(crate) async fn get_login_settings(
        &self,
        call: &Call,
        _: v1::GetLoginSettingsRequest,
    ) -> Result<v1::GetLoginSettingsResponse, Error> {
        call.require(Role::Reader, RoleTarget::Anywhere)?;
        Ok(v1::GetLoginSettingsResponse {
            redirect_uri: self.redirect_uri().unwrap_or_default(),
        })
    }

    /// The login keeps the request until its end. The address of this process's console need not be
    /// listed in the settings.
    pub(crate) async fn create_provider_link(
        &self,
        call: &Call,
        request: v1::CreateProviderLinkRequest,
        is_console: bool,
    ) -> Result<v1::CreateProviderLinkResponse, Error> {
        let mut fields = RequestValidator::default();
        let parse = if is_console {
            any_web_address
        } else {
            web_address
        };
        let return_to = decode::return_to(&mut fields, &request.return_to, parse);

        let ttl = decode::ttl(&mut fields, request.ttl_ms);
        let encoded = request.encode_to_vec();
        let (subject, change) = provider_login(fields, request)?;

        let permit = call.require(Role::Maintainer, &subject.workspace)?;
        if let Some(url) = &return_to
            && !is_console
        {
            let mut listed = self
                .login
                .return_to
                .iter()
                .filter_map(|text| Url::parse(text).ok());
            if !is_loopback(url)
                && !listed.any(|allowed| without_query(&allowed) == without_query(url))
            {
                let problem = "must be on loopback, or one of the replica's login.return_to";
                return Err(error::invalid_field("return_to", problem));
            }
        }

        self.replica.catch_up().await?;
        let login = self.plan(call, &subject, &change)?;
        let target = Target::Provider {
            id: (!login.is_new).then_some(login.provider.id),
            operator: call.caller.to_string(),
            request: encoded,
        };
        let mut pending = self.pending(&login, target, BTreeMap::new())?;
        pending.return_to = return_to.map(Into::into);
        let link = self
            .store_link(&permit, &login.provider, &pending, ttl)
            .await?;
        Ok(v1::CreateProviderLinkResponse {
            url: link.url,
            expires_at_ms: link.expires_at.0,
            redirect_uri: link.redirect_uri,
        })
    }

    pub(crate) async fn confirm_provider_link(
        self: &Arc<Self>,
        call: &Call,
        request: v1::ConfirmProviderLinkRequest,
    ) -> Result<v1::ConfirmProviderLinkResponse, Error> {
        let (workspace, name) = named(&request.workspace, "provider", &request.provider)?;
        let (operations, call) = (Arc::clone(self), call.clone());
        let written = uninterrupted(async move {
            let text = &request.confirmation;
            operations
                .complete_hosted_login(&call, &workspace, &name, text, stored_request)
                .await
        });
        let written = written.await?;
        let pending = written.result.1;
        let written = written.map(|(planned, _), _| planned);
        let (provider, mut refreshes) = self.encode_changed(&written);

        Ok(v1::ConfirmProviderLinkResponse {
            provider,
            position: written.position.0,
            status: refreshes.pop(),
            pending,
            created: written.result.is_new,
        })
    }

    pub(crate) async fn log_in(
        self: &Arc<Self>,
        call: &Call,
        request: v1::LogInRequest,
    ) -> Result<v1::LogInResponse, Error> {
        let mut login = request.login.unwrap_or_default();
        (login.workspace, login.provider) = (request.workspace, request.provider);
        let (subject, mut change) = provider_login(RequestValidator::default(), login)?;
        (change.is_hosted, change.is_on_device) = (false, request.device);
        if !request.dry_run {
            change.mode = Mode::Login;
        }
        let (operations, call) = (Arc::clone(self), call.clone());
        let written =
            uninterrupted(async move { operations.log_in_locally(&call, &subject, change).await })
                .await?;
        let (provider, refreshes) = self.encode_changed(&written);
        let planned = &written.result;
        let refresh = written.result.login_refresh()?;

        Ok(v1::LogInResponse {
            page: planned.login.page.clone(),
            token_url: refresh.plan.config.token_url.clone(),
            scopes: planned.login.scopes.clone(),
            config: planned.provider.config.clone(),
            material: refresh.plan.config.material.clone(),
            kept: refresh.kept.iter().cloned().collect(),
            provider,
            position: written.position.0,
            refreshes,
        })
    }
}

/// Runs a confirmation to its end even if the caller disconnects. Its first write consumes the
/// login, so it cannot be repeated.
pub(super) async fn uninterrupted<T: Send + 'static>(
    confirmation: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    let ended = tokio::spawn(confirmation).await;
    ended.unwrap_or_else(|_| Err(error::internal("the call has failed")))
}

/// Decodes the request that was stored with a login, when the login is confirmed.
fn stored_request(encoded: &[u8]) -> Result<(Subject, ProviderChange), Error> {
    let request = v1::CreateProviderLinkRequest::decode(encoded);
    let request =
        request.map_err(|_| error::internal("the request of a stored login cannot be read"))?;
    provider_login(RequestValidator::default(), request)
}

/// Decodes the change of a provider that a login makes.
fn provider_login(
    mut fields: RequestValidator,
    mut request: v1::CreateProviderLinkRequest,
) -> Result<(Subject, ProviderChange), Error> {
    let workspace = fields.workspace(&request.workspace);
    let name = fields.parse("provider", &request.provider);
    let kind = fields.optional("type", &request.r#type);
    let mut refresh = request.refresh.unwrap_or_default();

    // The scopes of a login belong to its grant.
    let scopes = std::mem::take(&mut refresh.scopes);
    decode::scopes(&mut fields, &scopes, &mut request.config);
    fields.map("config", &request.config, limit::CONFIG);
    let credentials = values(&mut fields, request.credentials);
    let refresh = refresh_request(&mut fields, refresh);
    fields.count("delete_config", request.delete_config.len(), limit::CONFIG);
    let change = ProviderChange {
        mode: Mode::BeginLogin,
        is_hosted: true,
        kind: kind.flatten(),
        config: request.config,
        delete_config: request.delete_config,
        credentials,
        refreshes: vec![refresh],
        ..ProviderChange::default()
    };
    fields.finish(|| Some((Subject::new(workspace?, name?), change)))
}
