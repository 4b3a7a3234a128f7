//! `evermint cluster …`: adds the commands that work on a data directory to those that call a
//! cluster.

use anyhow::Result;
use clap::Subcommand;
use evermint_cli::common::gateways::ClientArgs;
use evermint_cli::context::GivenOptions;

use super::prepare::merge::MergeArgs;
use super::prepare::{self, PrepareArgs};
use super::recovery::{self, InitArgs, RecoverArgs, RestoreArgs};

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Create the keys, certificates, settings and install scripts for the hosts of a cluster, and a
    /// context.
    #[command(after_help = prepare::EXAMPLES)]
    Prepare(Box<PrepareArgs>),
    /// Apply the settings of a prepared folder to those of a host. The install script runs this.
    #[command(hide = true)]
    MergeSettings(MergeArgs),
    /// Create a new cluster of one replica, in an empty data directory. Needed once, before the
    /// first `serve`.
    Init(Box<InitArgs>),
    #[command(flatten)]
    Running(evermint_cli::cluster::ClusterCommand),
    /// Create a new cluster of one replica from a backup, if the old cluster is lost.
    Restore(Box<RestoreArgs>),
    /// Create a new cluster of one replica from one data directory, if the majority of the replicas
    /// is lost permanently.
    Recover(Box<RecoverArgs>),
}

impl ClusterCommand {
    pub async fn run(self, client: &ClientArgs, given: &GivenOptions) -> Result<()> {
        match self {
            Self::Prepare(args) => Box::pin(args.run(client, given.is_flag("context"))).await,
            Self::MergeSettings(args) => args.run(),
            Self::Running(command) => command.run(client).await,
            Self::Init(args) => recovery::init(*args, client.output).await,
            Self::Restore(args) => recovery::restore(*args, client.output).await,
            Self::Recover(args) => Box::pin(recovery::recover(*args, client.output)).await,
        }
    }
}
