//! The gRPC service `evermint.v1.Sandboxes`: sandboxes, the providers that are attached to them,
//! and their secrets for a shared agent.

pub(crate) mod attachment;
pub(crate) mod calls;
pub(crate) mod tokens;

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{
    AttachProvider, Command, CreateSandbox, DeleteSandbox, DetachProvider, Kind,
};
use evermint_core::connector::UserId;
use evermint_core::hosts::{ALLOWED_HOSTS_MAX, AgentUrl, NO_HOST};
use evermint_core::id::SandboxId;
use evermint_core::provider::{Sandbox, limit};
use evermint_core::sandbox_index::SandboxGroup;
use evermint_core::state::State;
use evermint_core::time::CalendarMs;
use evermint_core::version::Feature;
use evermint_proto::v1;
use prost::Message as _;
use uuid::Uuid;

use super::clients::identity;
use super::{encode, named, page, workspace_or_own};
use crate::auth::caller::Call;
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::objects::Object as _;
use crate::operations::page::{by_age, of_sorted};
use crate::operations::sandboxes::Attachment;
use crate::operations::sandboxes::ownership::{check_may_use, check_owner};
use crate::ports::ProgramSetting;
use crate::validate::RequestValidator;

/// Maximum length of a directory's path, in bytes.
const PATH_MAX: usize = 4096;

/// The allowed lifetimes of a sandbox, in milliseconds.
const TTL_MS: std::ops::RangeInclusive<u64> = 1_000..=365 * 86_400_000;

impl Operations {
    pub(crate) async fn create_sandbox(
        &self,
        call: &Call,
        request: v1::CreateSandboxRequest,
    ) -> Result<v1::CreateSandboxResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(workspace_or_own(call, &request.workspace));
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

        let mut new = CreateSandbox {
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

        let (id, workspace) = (new.id, &new.workspace);
        let permit = call.require_backend_or(Role::Runner, workspace)?;
        if let Some(backend) = call.caller.backend() {
            check_sandbox_of_backend(&new)?;
            new.backend = Some(backend.id);
        } else if new.user.is_some() || new.identity.is_some() {
            // These lead to the tokens of the workspace's users, and to logins of other programs.
            call.require(Role::Editor, workspace)?;
        } else if call.require(Role::Editor, workspace).is_err() {
            self.require_feature(Feature::Custody)?;
        }

        self.check_identity_rule(call, workspace, new.identity.as_ref())
            .await?;
        let rule = new.identity.clone().map(|rule| (workspace.clone(), rule));
        for provider in &providers {
            new.providers
                .push(self.find_source(workspace, provider).await?.id);
        }
        let written = self.propose(&permit, Command::CreateSandbox(new)).await?;

        // Another replica may have stored a conflicting identity rule at the same time.
        let undo = Command::DeleteSandbox(DeleteSandbox { id });
        self.confirm_identity_rule(call, &permit, rule, undo)
            .await?;
        Ok(v1::CreateSandboxResponse {
            sandbox: self.encode_stored(&written.state, id),
            position: written.position.0,
        })
    }

    pub(crate) async fn get_sandbox(
        &self,
        call: &Call,
        request: v1::GetSandboxRequest,
    ) -> Result<v1::GetSandboxResponse, Error> {
        let workspace = workspace_or_own(call, &request.workspace);
        let (workspace, name) = named(workspace, "name", &request.name)?;

        call.require_backend_or(Role::Reader, &workspace)?;
        let (state, sandbox) = self
            .read_named(&workspace, &name, request.consistent)
            .await?;
        check_owner(call, &sandbox)?;
        Ok(v1::GetSandboxResponse {
            sandbox: Some(self.encode_sandbox(&state, &sandbox)),
            position: state.meta.position.0,
        })
    }

    /// A backend gets only its own.
    pub(crate) async fn list_sandboxes(
        &self,
        call: &Call,
        request: v1::ListSandboxesRequest,
    ) -> Result<v1::ListSandboxesResponse, Error> {
        let token = &request.page_token;
        let size = request.page_size;
        let workspace = if request.all_workspaces {
            &request.workspace
        } else {
            workspace_or_own(call, &request.workspace)
        };
        let (workspace, page) = page::request(workspace, request.all_workspaces, token, size)?;

        // A script that stops one user's tasks must not get everybody's if its variable is empty.
        if request.user.as_deref() == Some("") {
            return Err(error::invalid_field("user", "must not be empty"));
        }

        let workspace = workspace.as_ref();
        let group = if let Some((backend, workspace)) = call.caller.backend().zip(workspace) {
            call.require_backend_or(Role::Reader, workspace)?;
            SandboxGroup::Backend(backend.id)
        } else {
            let target = workspace.map_or(RoleTarget::Everywhere, RoleTarget::from);
            call.require(Role::Reader, target)?;
            workspace.map_or(SandboxGroup::All, SandboxGroup::Workspace)
        };

        let state = self.state();
        let with_age = |sandbox: &Arc<Sandbox>| (sandbox.age(), Arc::clone(sandbox));
        let listed = if let Some(user) = &request.user {
            let user = user.parse::<UserId>().ok();
            let sandboxes = user.iter().flat_map(|user| state.sandboxes_of(user));
            let sandboxes = sandboxes.filter(|sandbox| group.contains(sandbox));
            by_age(sandboxes.map(with_age), page)
        } else {
            let after = page.after.map(|(at, id)| (CalendarMs(at), SandboxId(id)));
            of_sorted(state.sandboxes_by_age(group, after).map(with_age), page)
        };

        let (sandboxes, next_page_token) =
            page::fill_by_age(listed, |s| Some(self.encode_sandbox(&state, s)));
        Ok(v1::ListSandboxesResponse {
            sandboxes,
            next_page_token,
        })
    }

    pub(crate) async fn delete_sandbox(
        &self,
        call: &Call,
        request: v1::DeleteSandboxRequest,
    ) -> Result<v1::DeleteSandboxResponse, Error> {
        let workspace = workspace_or_own(call, &request.workspace);
        let (workspace, name) = named(workspace, "name", &request.name)?;

        let permit = call.require_backend_or(Role::Runner, &workspace)?;
        let command = |sandbox: &Sandbox| {
            check_may_use(call, sandbox)?;
            Ok(Command::DeleteSandbox(DeleteSandbox { id: sandbox.id }))
        };
        let written = self.delete(&permit, &workspace, &name, command).await?;
        Ok(v1::DeleteSandboxResponse {
            deleted: written.result,
            position: written.position.0,
        })
    }

    pub(crate) async fn attach_provider(
        &self,
        call: &Call,
        request: v1::AttachProviderRequest,
    ) -> Result<v1::AttachProviderResponse, Error> {
        let workspace = workspace_or_own(call, &request.workspace);
        let pair = decode_names(workspace, &request.sandbox, &request.provider)?;

        let workspace = &pair.workspace;
        let (permit, sandbox) = self
            .editable_sandbox(call, workspace, &pair.sandbox)
            .await?;
        let sandbox = sandbox.id;
        let command = Command::AttachProvider(AttachProvider {
            sandbox,
            provider: self.find_source(workspace, &pair.provider).await?.id,
            expected_version: request.expected_version,
        });
        let written = self.propose(&permit, command).await?;
        Ok(v1::AttachProviderResponse {
            sandbox: self.encode_stored(&written.state, sandbox),
            attached: written.result,
            position: written.position.0,
        })
    }

    pub(crate) async fn set_attachment(
        &self,
        call: &Call,
        request: v1::SetAttachmentRequest,
    ) -> Result<v1::SetAttachmentResponse, Error> {
        let given = request.attachment.unwrap_or_default();
        let workspace = workspace_or_own(call, &request.workspace);
        let pair = decode_names(workspace, &request.sandbox, &given.provider)?;
        let mut fields = RequestValidator::default();
        let terms = attachment::decode(&mut fields, given);
        let terms = fields.finish(|| Some(terms))?;

        let version = request.expected_version;
        let wait = Duration::from_millis(request.wait_ms);
        let written = self.attach_on_terms(call, &pair, terms, version, wait);
        let written = written.await?;
        let sandbox = written.result.sandbox.as_ref();

        Ok(v1::SetAttachmentResponse {
            sandbox: sandbox.map(|s| self.encode_sandbox(&written.state, s)),
            changed: written.result.is_changed,
            position: written.position.0,
            attached: written.result.is_new,
            warnings: Vec::new(),
        })
    }

    pub(crate) async fn issue_sandbox_secret(
        &self,
        call: &Call,
        request: v1::IssueSandboxSecretRequest,
    ) -> Result<v1::IssueSandboxSecretResponse, Error> {
        let workspace = workspace_or_own(call, &request.workspace);
        let (workspace, name) = named(workspace, "sandbox", &request.sandbox)?;
        let secret = self.sandbox_secret(call, &workspace, &name).await?;
        let secret = secret.expose_str().unwrap_or_default().to_owned();
        Ok(v1::IssueSandboxSecretResponse { secret })
    }

    /// The variables that make a program use a shared agent, and the logins that its user still
    /// needs.
    pub(crate) async fn issue_sandbox_environment(
        self: &Arc<Self>,
        call: &Call,
        request: v1::IssueSandboxEnvironmentRequest,
    ) -> Result<v1::IssueSandboxEnvironmentResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(workspace_or_own(call, &request.workspace));
        let name = fields.parse("sandbox", &request.sandbox);
        let url = fields.parse::<AgentUrl>("url", &request.url);
        let files = (!request.files.is_empty()).then_some(request.files.as_str());
        match files {
            Some(dir) if dir.starts_with('/') => fields.text("files", dir, PATH_MAX),
            Some(_) => fields.problem("files", "must be an absolute path, as the program sees it"),
            None => {}
        }
        let (workspace, name, url) = fields.finish(|| Some((workspace?, name?, url?)))?;

        // This checks the role and writes the audit record. Afterwards, the replica also has all
        // earlier attachments.
        let secret = self.sandbox_secret(call, &workspace, &name).await?;
        let (_, sandbox) = self.editable_sandbox(call, &workspace, &name).await?;

        // A placeholder has the shape of its token, and an idle user has no token yet.
        Box::pin(self.await_tokens(&sandbox)).await;
        let encoded = self.bundles.current(sandbox.id);
        let encoded = encoded.ok_or_else(|| error::not_found(Kind::Sandbox, &name))?;
        let bundle = v1::Bundle::decode(&*encoded.bytes).expect("this replica has encoded it");

        let logins = bundle.logins.clone();
        let variables = (self.ports.program_environment)(ProgramSetting {
            bundle,
            url: url.as_str(),
            secret: secret.expose_str().unwrap_or_default(),
            files,
        });
        Ok(v1::IssueSandboxEnvironmentResponse { variables, logins })
    }

    pub(crate) async fn detach_provider(
        &self,
        call: &Call,
        request: v1::DetachProviderRequest,
    ) -> Result<v1::DetachProviderResponse, Error> {
        let workspace = workspace_or_own(call, &request.workspace);
        let pair = decode_names(workspace, &request.sandbox, &request.provider)?;

        let workspace = &pair.workspace;
        let (permit, sandbox) = self
            .editable_sandbox(call, workspace, &pair.sandbox)
            .await?;
        let sandbox = sandbox.id;
        let command = Command::DetachProvider(DetachProvider {
            sandbox,
            provider: self.find_source(workspace, &pair.provider).await?.id,
            expected_version: request.expected_version,
        });
        let written = self.propose(&permit, command).await?;
        Ok(v1::DetachProviderResponse {
            sandbox: self.encode_stored(&written.state, sandbox),
            detached: written.result,
            position: written.position.0,
        })
    }

    fn encode_sandbox(&self, state: &State, sandbox: &Sandbox) -> v1::Sandbox {
        encode::sandbox(state, self.catalog(), sandbox, self.replica.now())
    }

    /// `None` if it was deleted meanwhile.
    fn encode_stored(&self, state: &State, id: SandboxId) -> Option<v1::Sandbox> {
        Some(self.encode_sandbox(state, state.sandboxes.get(&id)?))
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

/// Refuses the settings that a backend's sandbox cannot have.
fn check_sandbox_of_backend(new: &CreateSandbox) -> Result<(), Error> {
    // The backend could name an issuer of its own, and then read the sandbox's bundle.
    if new.identity.is_some() {
        return Err(error::denied(
            "a backend cannot give a sandbox an identity rule; use a shared agent",
        ));
    }
    if new.ttl_ms.is_none() {
        let problem = "is missing; the sandbox of a backend needs a limited lifetime";
        return Err(error::invalid_field("ttl_ms", problem));
    }
    Ok(())
}
