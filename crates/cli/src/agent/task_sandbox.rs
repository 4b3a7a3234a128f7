//! The sandbox that `evermint agent run --provider` creates for one command.

use std::hash::{BuildHasher as _, RandomState};

use anyhow::Result;
use evermint_process::duration::Time;
use evermint_process::exit::usage;
use evermint_process::stdio::note;
use evermint_proto::v1;

use crate::common::context::ClientContext;
use crate::common::gateways::ClientArgs;
use crate::common::hints::hint;
use crate::common::value::user_id;
use crate::sandbox::attach;
use crate::sandbox::terms::AttachmentArgs;

/// The lifetime without --ttl, in milliseconds.
const DEFAULT_TTL_MS: u64 = 24 * 3_600_000;

#[derive(clap::Args, Debug)]
pub(super) struct TaskSandboxArgs {
    /// Create a sandbox with this provider for COMMAND, and delete it when COMMAND exits
    /// (repeatable). --narrow, --variable, --access, --allow and --deny apply to each provider, or
    /// to one if their value begins with NAME and a colon.
    #[arg(
        long,
        conflicts_with_all = ["sandbox_token_file", "identity_token_file"],
        value_name = "NAME"
    )]
    provider: Vec<String>,
    /// The user whose tokens that sandbox gets from connectors, which are attached with --provider.
    #[arg(long, value_parser = user_id, value_name = "ID")]
    user: Option<String>,
    /// Lifetime of that sandbox (default 24h). It expires even if this process is killed.
    #[arg(long, value_name = "TIME")]
    ttl: Option<Time>,
    #[command(flatten)]
    terms: AttachmentArgs,
}

/// The plan for a temporary sandbox. Nothing exists in the cluster until [`create`](Self::create)
/// is called.
pub(super) struct TaskSandbox {
    pub(super) name: String,
    client: ClientContext,
    user: String,
    ttl_ms: u64,
    attachments: Vec<v1::Attachment>,
}

impl TaskSandboxArgs {
    /// Whether the options ask for a temporary sandbox.
    pub(super) fn is_requested(&self) -> bool {
        !self.provider.is_empty()
    }

    /// Checks the options, and changes nothing. `None` if they ask for no sandbox.
    pub(super) fn plan(&self, client: &ClientArgs) -> Result<Option<TaskSandbox>> {
        if self.provider.is_empty() {
            if self.user.is_some() {
                return Err(usage(
                    "--user needs --provider; an existing sandbox has the user that it was \
                     created with",
                ));
            }
            if self.ttl.is_some() || !self.terms.is_empty() {
                return Err(usage(format!(
                    "--ttl, --narrow, --variable, --access, --allow and --deny need \
                         --provider; {} changes an existing sandbox",
                    hint!("sandbox attach SANDBOX PROVIDER")
                )));
            }
            return Ok(None);
        }
        Ok(Some(TaskSandbox {
            name: format!("run-{:012x}", RandomState::new().hash_one(0) >> 16),
            client: ClientContext::new(client)?,
            user: self.user.clone().unwrap_or_default(),
            ttl_ms: self.ttl.map_or(DEFAULT_TTL_MS, |ttl| ttl.as_millis()),
            attachments: self.terms.messages(&self.provider)?,
        }))
    }
}

impl TaskSandbox {
    /// Creates the sandbox without providers, so that it never has a provider without the requested
    /// restrictions.
    pub(super) async fn create(&self) -> Result<()> {
        let request = v1::CreateSandboxRequest {
            workspace: self.client.workspace.clone(),
            name: self.name.clone(),
            ttl_ms: Some(self.ttl_ms),
            user: self.user.clone(),
            ..Default::default()
        };
        self.client.gateways.write(request).await.map(drop)
    }

    /// Attaches the providers to the created sandbox.
    pub(super) async fn attach(&self) -> Result<()> {
        for terms in &self.attachments {
            let attached = attach::set(&self.client, &self.name, terms.clone(), None).await;
            attached.map_err(|error| with_own_remedy(error, &terms.provider))?;
        }
        note(&format!("sandbox {} created for this command", self.name));
        Ok(())
    }

    /// Deletes the sandbox. A failure is only a warning, because the exit status has to be that of
    /// the command.
    pub(super) async fn delete(self) {
        let request = v1::DeleteSandboxRequest {
            workspace: self.client.workspace.clone(),
            name: self.name.clone(),
        };

        // The deletion is idempotent, so it is sent like a read, which is retried at other
        // replicas.
        if let Err(error) = self.client.gateways.read(request).await {
            let name = self.name;
            note(&format!(
                "warning: sandbox {name} was not deleted, and stays until its --ttl expires or \
                 you run {}: {error:#}",
                hint!("sandbox delete {}", name)
            ));
        }
    }
}

/// For two providers with the same variable, the gateway suggests a command for an existing sandbox.
/// This sandbox is about to be deleted, so its remedy is an option. Only the message names the
/// variable.
fn with_own_remedy(error: anyhow::Error, provider: &str) -> anyhow::Error {
    let message = error.to_string();
    let collision = message.split_once("; ").and_then(|(problem, _)| {
        let (variable, _) = problem.split_once(" already comes from provider ")?;
        Some((problem, variable.strip_prefix("credential ")?))
    });

    match collision {
        Some((problem, variable)) => anyhow::anyhow!(
            "{problem}; add --variable {provider}:{variable}=NAME to give it another name"
        ),
        None => error,
    }
}
