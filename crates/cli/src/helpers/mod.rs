//! `evermint credential`: live tokens for unmodified programs, by each program's own protocol.
//!
//! A *credential helper* is a command that a program such as git or docker runs whenever it needs a
//! password. Each module implements the protocol of one program. `source` has the options that they
//! share, `tokens` fetches the token from a replica, and `install` writes the helper into the
//! program's configuration.

mod aws;
mod aws_config;
mod contact;
mod docker;
mod env;
mod file;
mod gcloud;
mod git;
mod install;
mod kubectl;
mod program;
pub(crate) mod source;
pub mod tokens;

use std::process::ExitCode;

use anyhow::Result;
use clap::Subcommand;
use evermint_process::memory;

use self::source::CredentialSource;
use crate::common::gateways::ClientArgs;

pub const EXAMPLES: &str = "\
Examples:
  export EVERMINT_CLIENT_ID=ID EVERMINT_CLIENT_SECRET_FILE=~/.evermint-secret
  evermint credential install git --provider github
      From now on, git clone https://github.com/… uses the live token.
  evermint credential install aws --provider prod && aws --profile prod s3 ls
  evermint credential env --provider crm > crm.env
  evermint credential file --provider crm --out /run/crm/token --signal HUP --pid-file /run/crm/pid

`evermint client create` prints the id and the secret of a client that may read a provider.";

/// Credential helpers.
#[derive(Debug, Subcommand)]
pub enum CredentialCommand {
    /// Configure a program to call its helper.
    #[command(subcommand)]
    Install(install::InstallCommand),
    /// Credential helper for git.
    Git(git::GitArgs),
    /// Credential helper for docker.
    Docker(docker::DockerArgs),
    /// `credential_process` for AWS tools and SDKs.
    Aws(CredentialSource),
    /// Exec credential plugin for kubectl and other Kubernetes clients.
    Kubectl(CredentialSource),
    /// Executable of an external account for Google's libraries and gcloud.
    Gcloud(CredentialSource),
    /// Print the token as environment variables.
    Env(env::EnvArgs),
    /// Keep a file up to date with the live token, until SIGTERM.
    File(file::FileArgs),
}

impl CredentialCommand {
    /// Answers a program, or writes its configuration.
    pub async fn run(self, client: &ClientArgs) -> Result<ExitCode> {
        memory::protect()?;
        match self {
            Self::Install(command) => command.run(client).await?,
            Self::Git(args) => args.run(client).await?,
            Self::Docker(args) => return args.run(client).await,
            Self::Aws(source) => aws::run(&source, client).await?,
            Self::Kubectl(source) => kubectl::run(&source, client).await?,
            Self::Gcloud(source) => gcloud::run(&source, client).await?,
            Self::Env(args) => args.run(client).await?,
            Self::File(args) => args.run(client).await?,
        }
        Ok(ExitCode::SUCCESS)
    }
}
