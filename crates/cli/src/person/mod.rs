//! `evermint person`: gives colleagues access with personal tokens, and ends it.

pub mod access;
mod view;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Result;
use clap::{ArgGroup, Args, Subcommand};
use evermint_core::secret::Secret;
use evermint_core::suggest;
use evermint_process::duration::Time;
use evermint_process::exit::{NO_OUTCOME, advised, usage};
use evermint_process::stdio::note;
use evermint_proto::v1;
use view::{Invitation, PersonView, RemovalView};

use crate::common::context::ClientContext;
use crate::common::gateways::ClientArgs;
use crate::common::hints::hint;
use crate::common::output_file::{Content, OutputFile};
use crate::context::replica_list;

pub const EXAMPLES: &str = "\
Only admins manage people. A role is admin, or ROLE@WORKSPACE with the role editor, maintainer,
runner or reader, and * for all workspaces. A runner runs programs with the workspace's providers.

Examples:
  evermint person add alice --role runner@team --out alice.token
  evermint person update alice --ttl 90d
  evermint person remove alice --suspend

`update` and `remove` exit with 3 if a replica has not confirmed that access has ended.";

#[derive(Debug, Subcommand)]
pub enum PersonCommand {
    /// Give a colleague access, and print the command with which they connect.
    Add(PersonAddArgs),
    /// List the people, with their roles and the expiry of their tokens.
    #[command(visible_alias = "ls")]
    List,
    /// Change a person's roles, extend or replace their token, or resume them after a restore.
    Update(PersonUpdateArgs),
    /// End a person's access, and that of the secrets that they hold. Nothing else is deleted.
    #[command(visible_alias = "rm")]
    Remove {
        /// Name of the person.
        name: String,
        #[command(flatten)]
        decision: DecisionArgs,
    },
}

/// One of these is needed if the person has the secret of an object without the role for it.
#[derive(Args, Debug)]
pub struct DecisionArgs {
    /// Suspend the clients, sandboxes, webhooks and people whose secrets the person may no longer use.
    #[arg(long, conflicts_with = "keep")]
    suspend: bool,
    /// Like --suspend, but let this object go on, such as client/team/ci, or `all` (repeatable). The
    /// person's copy of its secret keeps working.
    #[arg(long, value_name = "OBJECT")]
    keep: Vec<String>,
}

#[derive(Args, Debug)]
pub struct PersonAddArgs {
    /// Name of the person, which the audit trail shows as person:NAME.
    name: String,
    /// A role, such as runner@team, reader@* or admin (repeatable).
    #[arg(long = "role", value_name = "ROLE", required = true)]
    roles: Vec<String>,
    /// Write the personal token to this file, with mode 0600.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// How long the token is valid, at most 366d.
    #[arg(long, value_name = "TIME", default_value = "90d")]
    ttl: Time,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub struct PersonUpdateArgs {
    /// Name of the person.
    name: String,
    /// A role (repeatable), replacing all current ones.
    #[arg(long = "role", value_name = "ROLE", group = "change")]
    roles: Vec<String>,
    /// Replace the token, and write the new one to this file. The old one stops working.
    #[arg(long, value_name = "FILE", group = "change")]
    out: Option<PathBuf>,
    /// How long the token is valid from now on, at most 366d. Default: its expiry stays.
    #[arg(long, value_name = "TIME", group = "change")]
    ttl: Option<Time>,
    /// End the suspension that follows a restore or recovery of the cluster.
    #[arg(long, group = "change")]
    resume: bool,
    #[command(flatten)]
    decision: DecisionArgs,
}

impl PersonCommand {
    pub async fn run(self, options: &ClientArgs) -> Result<ExitCode> {
        let client = &ClientContext::new(options)?;
        match self {
            Self::Add(args) => Box::pin(add(args, options, client)).await?,
            Self::List => {
                let request = v1::ListPeopleRequest::default();
                client.out.show(&client.gateways.read(request).await?)?;
            }
            Self::Update(args) => return Box::pin(update(args, options, client)).await,
            Self::Remove { name, decision } => {
                let request = v1::RemovePersonRequest {
                    name: name.clone(),
                    suspend: decision.suspend,
                    keep: decision.keep,
                };
                let response = client.gateways.write_again(request).await?;
                let code = exit_code(&response.pending_replicas);
                client.out.show(&RemovalView { name, response })?;
                return Ok(code);
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Access has not certainly ended while a replica has not applied the change.
fn exit_code(pending_replicas: &[u64]) -> ExitCode {
    ExitCode::from(if pending_replicas.is_empty() {
        0
    } else {
        NO_OUTCOME
    })
}

async fn add(args: PersonAddArgs, options: &ClientArgs, client: &ClientContext) -> Result<()> {
    let file = token_file(&args.out, &args.name, client).await?;
    let request = v1::AddPersonRequest {
        name: args.name.clone(),
        roles: args.roles,
        ttl_ms: ttl_ms(args.ttl)?,
    };
    let response = client.gateways.write(request).await?;
    save_token(&file, response.token, &args.name)?;

    let person = response.person.unwrap_or_default();

    let view = PersonView {
        invitation: Some(invite(&person, file.path(), options, client).await),
        person,
        position: response.position,
        pending_replicas: Vec::new(),
        leftovers: Vec::new(),
        omitted: 0,
    };
    client
        .out
        .report(&format!("person {} added", args.name), &view)
}

async fn update(
    args: PersonUpdateArgs,
    options: &ClientArgs,
    client: &ClientContext,
) -> Result<ExitCode> {
    let file = match &args.out {
        Some(path) => Some(token_file(path, &args.name, client).await?),
        None => None,
    };
    let ends_access = !args.roles.is_empty() || file.is_some();
    let request = v1::UpdatePersonRequest {
        name: args.name.clone(),
        roles: args.roles,
        ttl_ms: args.ttl.map_or(Ok(0), ttl_ms)?,
        rotate_token: file.is_some(),
        resume: args.resume,
        suspend: args.decision.suspend,
        keep: args.decision.keep,
    };
    let response = client.gateways.write(request).await?;

    let mut view = PersonView {
        person: response.person.unwrap_or_default(),
        invitation: None,
        position: response.position,
        pending_replicas: response.pending_replicas,
        leftovers: response.leftovers,
        omitted: response.omitted,
    };
    if let Some(file) = file {
        save_token(&file, response.token, &args.name)?;
        view.invitation = Some(invite(&view.person, file.path(), options, client).await);
    }

    client
        .out
        .report(&format!("person {} updated", args.name), &view)?;
    Ok(if ends_access {
        exit_code(&view.pending_replicas)
    } else {
        ExitCode::SUCCESS
    })
}

/// The file for the token of the person `name`. An existing file that is named after somebody else
/// is not replaced, because it could then be sent to that colleague.
async fn token_file(path: &Path, name: &str, client: &ClientContext) -> Result<OutputFile> {
    let file = OutputFile::new(path, Content::Secret, &client.inputs)?;
    if !path.is_file() {
        return Ok(file);
    }

    let request = v1::ListPeopleRequest::default();
    let people = client.gateways.read(request).await?.people;
    let is_namesake = |other: &&v1::Person| {
        other.name != name
            && [path.file_name(), path.file_stem()].contains(&Some(other.name.as_ref()))
    };
    match people.iter().find(is_namesake) {
        Some(other) => Err(advised(
            format!(
                "{} looks like the token of {}, so it is not overwritten",
                path.display(),
                other.name
            ),
            "name another file, or remove this one first",
        )),
        None => Ok(file),
    }
}

/// The API would take 0 for "not given".
fn ttl_ms(ttl: Time) -> Result<u64> {
    match ttl.as_millis() {
        0 => Err(usage("--ttl must be longer than 0s")),
        ms => Ok(ms),
    }
}

fn save_token(file: &OutputFile, token: String, name: &str) -> Result<()> {
    file.write(Secret::from(token).expose()).map_err(|error| {
        let remedy = hint!("person update {} --out FILE", name);
        advised(
            format!("{error:#}"),
            format!("{remedy} makes another token"),
        )
    })
}

/// What a colleague needs to reach the cluster in the same way as this command.
async fn invite(
    person: &v1::Person,
    token_file: &Path,
    options: &ClientArgs,
    client: &ClientContext,
) -> Invitation {
    let gateways = replica_list::for_colleague(&options.gateway, &client.gateways).await;
    let is_local = gateways.iter().any(|url| replica_list::is_local(url));
    if is_local {
        note(
            "warning: you reach the cluster through a loopback address, which works only on this \
             machine; on another one, the colleague has to change --gateway",
        );
    }

    // The name of a local context may be that of the colleague's own personal replica.
    let context = match &options.context {
        Some(name) if !is_local && !name.is_empty() => name,
        Some(_) | None => "team",
    };
    let mut command = suggest!("context set {} --gateway {}", context, gateways.join(","));
    if let Some(ca) = &options.tls_ca {
        command = command.with("--tls-ca", file_name(ca));
    }
    let command = command
        .with("--admin-token-file", file_name(token_file))
        .in_workspace(first_workspace(&person.roles, &client.workspace));

    Invitation {
        token_file: token_file.to_owned(),
        tls_ca: options.tls_ca.clone(),
        command: command.line(),
        switch: suggest!("context use {}", context).to_string(),
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().display().to_string()
}

/// The workspace of the person's highest role. The admin's `own` one is preferred among equals, and
/// stands for a role in all workspaces.
fn first_workspace<'a>(roles: &'a [String], own: &'a str) -> &'a str {
    let ranked = roles.iter().map(|text| {
        let (role, workspace) = text.split_once('@').unwrap_or((text, "*"));
        let rank = ["reader", "runner", "maintainer", "editor", "admin"]
            .iter()
            .position(|known| *known == role);
        let workspace = if workspace == "*" { own } else { workspace };
        (rank, workspace == own, workspace)
    });
    ranked.max().map_or(own, |(_, _, workspace)| workspace)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_colleague_starts_in_the_workspace_of_their_highest_role() {
        for (roles, expected) in [
            ("editor@team", "team"),
            ("reader@* editor@team", "team"),
            ("editor@own editor@team", "own"),
            ("reader@*", "own"),
            ("admin reader@team", "own"),
        ] {
            let roles = Vec::from_iter(roles.split(' ').map(str::to_owned));
            assert_eq!(first_workspace(&roles, "own"), expected, "{roles:?}");
        }
    }
}
