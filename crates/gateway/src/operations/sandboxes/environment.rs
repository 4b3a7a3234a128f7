//! The variables with which a program uses a shared agent.

use std::sync::Arc;

use evermint_core::command::Kind;
use evermint_core::hosts::AgentUrl;
use evermint_core::id::{Name, Workspace};
use evermint_proto::v1;
use prost::Message as _;

use crate::auth::caller::Call;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::ports::ProgramSetting;

impl Operations {
    /// Returns the environment variables that make a program use the shared agent at `url` as the
    /// sandbox `name`, and the logins that its user still needs. `files` is the directory in which
    /// the program has the agent's public files.
    pub(crate) async fn issue_sandbox_environment(
        self: &Arc<Self>,
        call: &Call,
        workspace: &Workspace,
        name: &Name,
        url: &AgentUrl,
        files: Option<&str>,
    ) -> Result<v1::IssueSandboxEnvironmentResponse, Error> {
        // This checks the role and writes the audit record. Afterwards, the replica also has all
        // earlier attachments.
        let secret = self.issue_sandbox_secret(call, workspace, name).await?;
        let (_, sandbox) = self.editable_sandbox(call, workspace, name).await?;

        // A placeholder has the shape of its token, and an idle user has no token yet.
        Box::pin(self.await_tokens(&sandbox)).await;
        let encoded = self.bundles.current(sandbox.id);
        let encoded = encoded.ok_or_else(|| error::not_found(Kind::Sandbox, name))?;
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
}
