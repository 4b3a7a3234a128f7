//! The gRPC service `evermint.v1.Logins`, with which an operator logs in to an issuer to give a
//! provider its grant.

use std::sync::Arc;

use evermint_core::provider::limit;
use evermint_proto::v1;
use evermint_proto::v1::logins_server::Logins;
use prost::Message as _;
use tonic::{Request, Response, Status};

use super::decode;
use crate::api::grpc::providers::values;
use crate::api::grpc::refreshes::refresh_request;
use crate::api::grpc::{Services, named, split_request};
use crate::api::local::InProcess;
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};
use crate::operations::login::address::{any_web_address, web_address};
use crate::operations::login::provider::ReturnTo;
use crate::operations::plan::change::{Mode, ProviderChange, Subject};
use crate::validate::RequestValidator;

#[tonic::async_trait]
impl Logins for Services {
    async fn get_login_settings(
        &self,
        request: Request<v1::GetLoginSettingsRequest>,
    ) -> Result<Response<v1::GetLoginSettingsResponse>, Status> {
        let (call, _) = split_request(request)?;
        call.require(Role::Reader, RoleTarget::Anywhere)?;
        Ok(Response::new(v1::GetLoginSettingsResponse {
            redirect_uri: self.operations.redirect_uri().unwrap_or_default(),
        }))
    }

    async fn create_provider_link(
        &self,
        request: Request<v1::CreateProviderLinkRequest>,
    ) -> Result<Response<v1::CreateProviderLinkResponse>, Status> {
        let is_own = request.extensions().get::<InProcess>().is_some();
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let parse = if is_own { any_web_address } else { web_address };
        let return_to = decode::return_to(&mut fields, &request.return_to, parse);
        let return_to = return_to.map(|url| ReturnTo { url, is_own });
        let ttl = decode::ttl(&mut fields, request.ttl_ms);
        let encoded = request.encode_to_vec();
        let asked = provider_login(fields, request)?;
        let link = self
            .operations
            .create_provider_link(&call, asked, encoded, return_to, ttl);
        let link = link.await?;

        Ok(Response::new(v1::CreateProviderLinkResponse {
            url: link.url,
            expires_at_ms: link.expires_at.0,
            redirect_uri: link.redirect_uri,
        }))
    }

    async fn confirm_provider_link(
        &self,
        request: Request<v1::ConfirmProviderLinkRequest>,
    ) -> Result<Response<v1::ConfirmProviderLinkResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (workspace, name) = named(&request.workspace, "provider", &request.provider)?;
        let operations = Arc::clone(&self.operations);
        let written = uninterrupted(async move {
            let text = &request.confirmation;
            operations
                .confirm_provider_link(&call, &workspace, &name, text, stored_request)
                .await
        });
        let written = written.await?;
        let pending = written.result.1;
        let written = written.map(|(planned, _), _| planned);
        let (provider, mut refreshes) = self.encode_changed(&written);

        Ok(Response::new(v1::ConfirmProviderLinkResponse {
            provider,
            position: written.position.0,
            status: refreshes.pop(),
            pending,
            created: written.result.is_new,
        }))
    }

    async fn log_in(
        &self,
        request: Request<v1::LogInRequest>,
    ) -> Result<Response<v1::LogInResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut login = request.login.unwrap_or_default();
        (login.workspace, login.provider) = (request.workspace, request.provider);
        let (subject, mut change) = provider_login(RequestValidator::default(), login)?;
        (change.is_hosted, change.is_on_device) = (false, request.device);
        if !request.dry_run {
            change.mode = Mode::Login;
        }
        let operations = Arc::clone(&self.operations);
        let written =
            uninterrupted(async move { operations.log_in(&call, &subject, change).await }).await?;
        let (provider, refreshes) = self.encode_changed(&written);
        let planned = &written.result;
        let refresh = written.result.login_refresh()?;

        Ok(Response::new(v1::LogInResponse {
            page: planned.login.page.clone(),
            token_url: refresh.plan.config.token_url.clone(),
            scopes: planned.login.scopes.clone(),
            config: planned.provider.config.clone(),
            material: refresh.plan.config.material.clone(),
            kept: refresh.kept.iter().cloned().collect(),
            provider,
            position: written.position.0,
            refreshes,
        }))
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
