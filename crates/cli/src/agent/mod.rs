//! `evermint agent`: adds live tokens to the calls of the programs in a sandbox.

mod call_log;

mod env;
mod isolation;
mod login;
mod options;
mod retry;
mod run;
mod serve;
mod task_sandbox;
mod unattached;

use std::process::ExitCode;

use anyhow::Result;
use clap::Subcommand;
use evermint_process::memory;

use crate::common::gateways::ClientArgs;
use crate::context::GivenOptions;

/// Commands about the agent.
#[derive(Debug, Subcommand)]
pub enum AgentCommand {
    /// Run the Evermint agent until it is stopped.
    #[command(after_help = serve::HELP)]
    Serve(Box<serve::AgentServeArgs>),
    /// Run a command with its own Evermint agent.
    #[command(after_help = run::HELP)]
    Run(Box<run::AgentRunArgs>),
    /// Print the variables for a program that uses `agent serve`.
    #[command(after_help = env::HELP)]
    Env(env::AgentEnvArgs),
    /// Create the certificate authority for the instances of an agent, and the files for its
    /// programs.
    Init(env::AgentInitArgs),
    /// The first process of `agent run --isolate` in its namespaces.
    #[command(hide = true)]
    Enter(isolation::EnterArgs),
}

impl AgentCommand {
    /// Runs an agent, or a command with its own agent.
    pub async fn run(self, client: &ClientArgs, given: &GivenOptions) -> Result<ExitCode> {
        memory::protect()?;
        match self {
            Self::Serve(args) => return args.run(client).await,
            Self::Run(args) => return args.run(client, given).await,
            Self::Env(args) => args.run(client).await?,
            Self::Init(args) => args.run(client)?,
            Self::Enter(args) => args.run()?,
        }
        Ok(ExitCode::SUCCESS)
    }
}
