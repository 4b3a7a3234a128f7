//! Turns the login of `gcloud`, `az` or `aws` into a command that the personal replica runs at each
//! refresh.
//!
//! The command names the account, subscription or profile that is in use now. A later switch in the
//! tool therefore does not change whose tokens the provider serves.

pub(super) mod command;
mod settings;
mod source;

use std::collections::BTreeMap;

use anyhow::Result;
use evermint_core::id::CredentialKey;
use evermint_core::strategy::Strategy;
use evermint_minter::{CloudTool, CommandLine};
use evermint_process::stdio::note;
use evermint_proto::v1;

pub(super) use self::settings::ToolSettings;
pub(super) use self::source::LoginSource;
use crate::personal::ReplicaDirectory;
use crate::provider::saved_command;

/// A login that has been tried, and has printed a token.
pub(super) struct CloudLogin {
    tool: CloudTool,
    line: CommandLine,
    /// The credential that the command mints.
    key: CredentialKey,
    /// The variables that get the command's other outputs, by output.
    outputs: BTreeMap<String, String>,
    /// The project, if gcloud has printed it with the token.
    pub(super) project: Option<String>,
}

impl CloudLogin {
    /// What was found, for messages.
    pub(super) fn description(&self) -> String {
        let owner = identity(&self.line).map(|identity| format!(" as {identity}"));
        format!(
            "a login{}; the replica will run `{}` with PATH={}",
            owner.unwrap_or_default(),
            self.line.command.join(" "),
            self.path()
        )
    }

    /// Warns if the saved command with the name `previous` was for somebody else.
    pub(super) fn warn_of_switch(&self, previous: &str, replica: &ReplicaDirectory) {
        if let Some(previous) = saved_command::load(replica, previous)
            && let (Some(old), Some(new)) = (identity(&previous), identity(&self.line))
            && old != new
        {
            note(&format!(
                "warning: the provider switches from {old} to {new}"
            ));
        }
    }

    /// The `PATH` with which the tool works.
    pub(super) fn path(&self) -> &str {
        self.line.env.get("PATH").map_or("", String::as_str)
    }

    /// Whether aws has printed a temporary session, and not a permanent key.
    pub(super) fn is_aws_session(&self) -> bool {
        self.outputs.contains_key("session_token")
    }

    /// Allows the command for `workspace` on the personal replica, and returns the refresh that
    /// uses it.
    pub(super) fn allow(
        &self,
        replica: &ReplicaDirectory,
        workspace: &str,
    ) -> Result<v1::ConfigureRefreshRequest> {
        let name = saved_command::save(self.tool.program(), &self.line, replica, workspace)?;

        Ok(v1::ConfigureRefreshRequest {
            credential_key: self.key.to_string(),
            strategy: Strategy::Exec.to_string(),
            material: BTreeMap::from([("command".to_owned(), name)]),
            outputs: self.outputs.clone(),
            ..Default::default()
        })
    }
}

/// The scope for which the saved command `name` asks az.
pub(super) fn saved_scope(replica: &ReplicaDirectory, name: &str) -> Option<String> {
    let line = saved_command::load(replica, name)?;
    let mut words = line.command.iter().skip_while(|word| *word != "--resource");
    words.nth(1).map(|resource| format!("{resource}/.default"))
}

/// Whose login a command uses, for messages.
fn identity(line: &CommandLine) -> Option<String> {
    let profile = line.aws_profile().map(|name| format!("the profile {name}"));
    profile.or_else(|| line.account.clone())
}
