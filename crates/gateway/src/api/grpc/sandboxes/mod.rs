//! The gRPC service `evermint.v1.Sandboxes`: sandboxes, the providers that are attached to them,
//! and their secrets for a shared agent.

pub(crate) mod attachment;
pub(crate) mod calls;
pub(crate) mod tokens;

use std::time::Duration;

use evermint_core::command::CreateSandbox;
use evermint_core::hosts::{ALLOWED_HOSTS_MAX, AgentUrl, NO_HOST};
use evermint_core::id::SandboxId;
use evermint_core::provider::{Sandbox, limit};
use evermint_core::state::State;
use evermint_proto::v1;
use evermint_proto::v1::sandboxes_server::Sandboxes;
use tonic::{Request, Response, Status};
use uuid::Uuid;

use super::clients::identity;
use super::{Services, encode, named, page, split_request, workspace_or_own};
use crate::error::Error;
use crate::operations::sandboxes::Attachment;
use crate::validate::RequestValidator;

/// Maximum length of a directory's path, in bytes.
const PATH_MAX: usize = 4096;

/// The allowed lifetimes of a sandbox, in milliseconds.
const TTL_MS: std::ops::RangeInclusive<u64> = 1_000..=365 * 86_400_000;

#[tonic::async_trait]
impl Sandboxes for Services {
    async fn create_sandbox(
        &self,
        request: Request<v1::CreateSandboxRequest>,
    ) -> Result<Response<v1::CreateSandboxResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(workspace_or_own(&call, &request.workspace));
        let name = fields.parse("name", &request.name);
        let providers = fields.list("providers", &request.providers, limit::ATTACHED);
        let identity = request.identity.map(|given| identity(&mut fields, given));
        if request.ttl_ms.is_some_and(|ms| !TTL_MS.contains(&ms)) {
            fields.problem("ttl_ms", "must be between one second and 365 days");
        }
        let allowed_hosts = fields.list("allowed_hosts", &request.allowed_hosts, ALLOWED_HOSTS_MAX);
        if allowed_hosts.len() > 1 && request.allowed_hosts.iter().any(|host| host == NO_HOST) {
            fields.problem("allowed_hosts", "cannot combine none with other hosts");
        }
        let user = fields.optional("user", &request.user);
        let (workspace, name, user) = fields.finish(|| Some((workspace?, name?, user?)))?;

        let new = CreateSandbox {
            id: SandboxId(Uuid::new_v4().as_u128()),
            workspace,
            name,
            providers: Vec::new(),
            identity,
            ttl_ms: request.ttl_ms,
            allowed_hosts,
            user,
            backend: None,
        };
        let written = self
            .operations
            .create_sandbox(&call, new, &providers)
            .await?;
        let sandbox = written.result.as_ref();

        Ok(Response::new(v1::CreateSandboxResponse {
            sandbox: sandbox.map(|s| self.encode_sandbox(&written.state, s)),
            position: written.position.0,
        }))
    }

    async fn get_sandbox(
        &self,
        request: Request<v1::GetSandboxRequest>,
    ) -> Result<Response<v1::GetSandboxResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (workspace, name) = named(
            workspace_or_own(&call, &request.workspace),
            "name",
            &request.name,
        )?;
        let found = self
            .operations
            .get_sandbox(&call, &workspace, &name, request.consistent);
        let (state, sandbox) = found.await?;
        Ok(Response::new(v1::GetSandboxResponse {
            sandbox: Some(self.encode_sandbox(&state, &sandbox)),
            position: state.meta.position.0,
        }))
    }

    async fn list_sandboxes(
        &self,
        request: Request<v1::ListSandboxesRequest>,
    ) -> Result<Response<v1::ListSandboxesResponse>, Status> {
        let (call, request) = split_request(request)?;
        let token = &request.page_token;
        let size = request.page_size;
        let workspace = if request.all_workspaces {
            &request.workspace
        } else {
            workspace_or_own(&call, &request.workspace)
        };
        let (workspace, page) = page::request(workspace, request.all_workspaces, token, size)?;

        // A script that stops one user's tasks must not get everybody's if its variable is empty.
        if request.user.as_deref() == Some("") {
            return Err(crate::error::invalid_field("user", "must not be empty").into());
        }
        let user = request.user.as_deref();
        let list = self
            .operations
            .list_sandboxes(&call, workspace.as_ref(), user, page)?;
        let (sandboxes, next_page_token) = page::fill_by_age(&list, |sandbox| {
            Some(self.encode_sandbox(&list.state, sandbox))
        });

        Ok(Response::new(v1::ListSandboxesResponse {
            sandboxes,
            next_page_token,
        }))
    }

    async fn delete_sandbox(
        &self,
        request: Request<v1::DeleteSandboxRequest>,
    ) -> Result<Response<v1::DeleteSandboxResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (workspace, name) = named(
            workspace_or_own(&call, &request.workspace),
            "name",
            &request.name,
        )?;
        let written = self.operations.delete_sandbox(&call, &workspace, &name);
        let written = written.await?;
        Ok(Response::new(v1::DeleteSandboxResponse {
            deleted: written.result,
            position: written.position.0,
        }))
    }

    async fn attach_provider(
        &self,
        request: Request<v1::AttachProviderRequest>,
    ) -> Result<Response<v1::AttachProviderResponse>, Status> {
        let (call, request) = split_request(request)?;
        let pair = decode_names(
            workspace_or_own(&call, &request.workspace),
            &request.sandbox,
            &request.provider,
        )?;
        let version = request.expected_version;
        let written = self.operations.attach_provider(&call, &pair, version);
        let written = written.await?;
        let (sandbox, attached) = &written.result;

        Ok(Response::new(v1::AttachProviderResponse {
            sandbox: sandbox
                .as_ref()
                .map(|s| self.encode_sandbox(&written.state, s)),
            attached: *attached,
            position: written.position.0,
        }))
    }

    async fn set_attachment(
        &self,
        request: Request<v1::SetAttachmentRequest>,
    ) -> Result<Response<v1::SetAttachmentResponse>, Status> {
        let (call, request) = split_request(request)?;
        let given = request.attachment.unwrap_or_default();
        let pair = decode_names(
            workspace_or_own(&call, &request.workspace),
            &request.sandbox,
            &given.provider,
        )?;
        let mut fields = RequestValidator::default();
        let terms = attachment::decode(&mut fields, given);
        let terms = fields.finish(|| Some(terms))?;

        let version = request.expected_version;
        let wait = Duration::from_millis(request.wait_ms);
        let written = self
            .operations
            .set_attachment(&call, &pair, terms, version, wait);
        let written = written.await?;
        let sandbox = written.result.sandbox.as_ref();

        Ok(Response::new(v1::SetAttachmentResponse {
            sandbox: sandbox.map(|s| self.encode_sandbox(&written.state, s)),
            changed: written.result.is_changed,
            position: written.position.0,
            attached: written.result.is_new,
            warnings: Vec::new(),
        }))
    }

    async fn issue_sandbox_secret(
        &self,
        request: Request<v1::IssueSandboxSecretRequest>,
    ) -> Result<Response<v1::IssueSandboxSecretResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (workspace, name) = named(
            workspace_or_own(&call, &request.workspace),
            "sandbox",
            &request.sandbox,
        )?;
        let secret = self
            .operations
            .issue_sandbox_secret(&call, &workspace, &name)
            .await?;
        let secret = secret.expose_str().unwrap_or_default().to_owned();
        Ok(Response::new(v1::IssueSandboxSecretResponse { secret }))
    }

    async fn issue_sandbox_environment(
        &self,
        request: Request<v1::IssueSandboxEnvironmentRequest>,
    ) -> Result<Response<v1::IssueSandboxEnvironmentResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(workspace_or_own(&call, &request.workspace));
        let name = fields.parse("sandbox", &request.sandbox);
        let url = fields.parse::<AgentUrl>("url", &request.url);
        let files = (!request.files.is_empty()).then_some(request.files.as_str());
        match files {
            Some(dir) if dir.starts_with('/') => fields.text("files", dir, PATH_MAX),
            Some(_) => fields.problem("files", "must be an absolute path, as the program sees it"),
            None => {}
        }
        let (workspace, name, url) = fields.finish(|| Some((workspace?, name?, url?)))?;

        let issuing = self
            .operations
            .issue_sandbox_environment(&call, &workspace, &name, &url, files);
        Ok(Response::new(issuing.await?))
    }

    async fn detach_provider(
        &self,
        request: Request<v1::DetachProviderRequest>,
    ) -> Result<Response<v1::DetachProviderResponse>, Status> {
        let (call, request) = split_request(request)?;
        let pair = decode_names(
            workspace_or_own(&call, &request.workspace),
            &request.sandbox,
            &request.provider,
        )?;
        let version = request.expected_version;
        let written = self.operations.detach_provider(&call, &pair, version);
        let written = written.await?;
        let (sandbox, detached) = &written.result;

        Ok(Response::new(v1::DetachProviderResponse {
            sandbox: sandbox
                .as_ref()
                .map(|s| self.encode_sandbox(&written.state, s)),
            detached: *detached,
            position: written.position.0,
        }))
    }
}

impl Services {
    fn encode_sandbox(&self, state: &State, sandbox: &Sandbox) -> v1::Sandbox {
        let operations = &self.operations;
        encode::sandbox(
            state,
            operations.catalog(),
            sandbox,
            operations.replica.now(),
        )
    }
}

/// Decodes the names of a sandbox and a provider.
fn decode_names(workspace: &str, sandbox: &str, provider: &str) -> Result<Attachment, Error> {
    let mut fields = RequestValidator::default();
    let workspace = fields.workspace(workspace);
    let sandbox = fields.parse("sandbox", sandbox);
    let provider = fields.parse("provider", provider);
    fields.finish(|| {
        Some(Attachment {
            workspace: workspace?,
            sandbox: sandbox?,
            provider: provider?,
        })
    })
}
