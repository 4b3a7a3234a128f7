//! `evermint cluster`: the status, members, settings and backups of a running cluster.

pub mod backup;
pub mod health;
pub mod identity;
pub mod settings;
pub(crate) mod survey;
pub mod view;
pub mod voters;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use backup::{BackupArgs, backup};
use clap::{Args, Subcommand};
use evermint_process::duration::Time;
use evermint_process::exit::advice;
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_report::page::{Cell, Tone};
use serde_json::json;
use survey::{Report, Survey};

use crate::common::ReadArgs;
use crate::common::context::ClientContext;
use crate::common::gateways::{AFTER_THE_MINT, ClientArgs};
use crate::common::out::Render as _;
use crate::common::output_file::OutputFile;
use crate::common::prompt::{ProgressLine, confirm};
use crate::sandbox::token::view::IssuedToken;

/// How often the removal of a replica is requested. The cluster waits 15 seconds for running mints
/// in each call, so all calls together outlast the longest ticket.
const REMOVE_CALLS_MAX: u32 = 42;

/// How long `cluster status` waits for the other gateways, if the first one reports a problem.
const SURVEY_WAIT: Duration = Duration::from_millis(1_500);

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show members, leader, shard owners and log positions, as the majority sees them.
    Status(ClusterStatusArgs),
    /// Remove a replica permanently, after it has finished its mints: its id and its data directory
    /// cannot be used again.
    Remove(RemoveArgs),
    /// Create a token that lets one new replica join, for `serve --join-token-file`.
    JoinToken(JoinTokenArgs),
    /// Show or change the settings of the cluster.
    #[command(subcommand)]
    Settings(settings::SettingsCommand),
    /// Choose the voting replicas manually, or return to automatic selection.
    #[command(subcommand)]
    Voters(voters::VotersCommand),
    /// Make the cluster an OpenID issuer, for providers with `--identity cluster`.
    #[command(subcommand)]
    Identity(identity::IdentityCommand),
    /// Write the state of the running cluster to an encrypted file.
    Backup(BackupArgs),
}

#[derive(Args, Debug)]
pub struct JoinTokenArgs {
    /// Lifetime of the token; at most a day.
    #[arg(long = "ttl", value_name = "TIME", default_value = "15m")]
    lifetime: Time,
    /// Write the token to this file, readable by its owner only, instead of standard output. An
    /// existing file is replaced, unless it holds a key, settings or a backup.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct ClusterStatusArgs {
    #[command(flatten)]
    read: ReadArgs,
    /// Show the hash of the replica's state, which is equal on all replicas at the same log
    /// position.
    #[arg(long)]
    state_hash: bool,
}

#[derive(Args, Debug)]
pub struct RemoveArgs {
    /// The replica's id.
    #[arg(value_parser = replica_id)]
    replica: u64,
    /// Remove it even if it has failed during a mint, so that its disk may have the only refresh
    /// token of a grant.
    #[arg(long)]
    give_up_grants: bool,
    /// Remove it even if only one of several voters remains.
    #[arg(long)]
    allow_single_voter: bool,
    /// Do not ask for confirmation.
    #[arg(long, short = 'y')]
    yes: bool,
}

fn replica_id(text: &str) -> Result<u64, &'static str> {
    text.parse()
        .map_err(|_| "expected the number in the column REPLICA of the cluster's status")
}

impl ClusterCommand {
    pub async fn run(self, client: &ClientArgs) -> Result<()> {
        let context = || ClientContext::new(client);
        match self {
            Self::Status(args) => status(args, &context()?).await,
            Self::Remove(args) => remove(args, &context()?).await,
            Self::JoinToken(args) => join_token(args, &context()?).await,
            Self::Identity(command) => command.run(&context()?).await,
            Self::Settings(command) => command.run(&context()?).await,
            Self::Voters(command) => command.run(&context()?).await,
            Self::Backup(args) => backup(args, &context()?).await,
        }
    }
}

async fn status(args: ClusterStatusArgs, client: &ClientContext) -> Result<()> {
    let request = v1::GetClusterStatusRequest {
        consistent: args.read.consistent,
        state_hash: args.state_hash,
        ..Default::default()
    };
    let mut report = Report::fetch(&client.gateways, request).await?;
    if !report.is_complete() {
        report = Survey::complete(report, &client.gateways, request, SURVEY_WAIT)
            .await
            .majority;
    }

    let status = report.status;
    let mut answer = serde_json::to_value(&status)?;
    answer["gateway"] = report.gateway.into();

    // The details are there to find a fault, or to compare replicas.
    if args.state_hash || status.leader.is_none() || status.tolerated_failures.is_none() {
        client.out.show_as(&answer, |page| status.render(page))
    } else {
        client
            .out
            .show_short_as(&answer, |page| status.render(page))
    }
}

/// Removes a replica, and repeats the request while the replica still has mints in flight.
async fn remove(args: RemoveArgs, client: &ClientContext) -> Result<()> {
    let replica = args.replica;
    if !args.yes {
        confirm(&format!("Remove replica {replica} permanently?"))?;
    }

    let request = v1::RemoveReplicaRequest {
        replica,
        give_up_grants: args.give_up_grants,
        allow_single_voter: args.allow_single_voter,
    };
    let mut calls = 1;
    let removed = loop {
        let mut line = ProgressLine::default();
        line.show(&format!("draining replica {replica}"));
        let answer = client.gateways.write(request).await;
        drop(line);
        match answer {
            Err(error) if advice(&error) == Some(AFTER_THE_MINT) && calls < REMOVE_CALLS_MAX => {
                note(&format!("waiting for the mints of replica {replica}"));
                calls += 1;
            }
            answer => break answer?.removed,
        }
    };

    let text = if removed {
        Cell::from(format!(
            "replica {replica} removed; its id and its data directory cannot be used again"
        ))
    } else {
        Cell::new(format!("there was no replica {replica}"), Tone::Dim)
    };
    let result = json!({ "replica": replica, "removed": removed });
    client.out.show_as(&result, |page| page.line(text))
}

async fn join_token(args: JoinTokenArgs, client: &ClientContext) -> Result<()> {
    let file = OutputFile::for_secret(args.out.as_deref(), &client.inputs)?;

    let request = v1::CreateJoinTokenRequest {
        lifetime_secs: args.lifetime.as_millis().div_ceil(1_000),
    };
    let answer = client.gateways.write(request).await?;
    let token = IssuedToken::new(None, answer.token, answer.expires_at_ms, file)?;
    client.out.show(&token)
}
