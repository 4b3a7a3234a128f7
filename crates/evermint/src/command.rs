//! The operator's commands: one file for each group.

pub mod agent;
pub mod audit;
pub mod client;
pub mod cluster;
pub mod completions;
pub mod credential;
pub mod doctor;
pub mod dry_run;
pub mod erasure;
pub mod explain;
pub mod health;
pub mod inference;
pub mod integrate;
pub mod keygen;
pub mod keys;
pub mod login;
pub mod man;
mod mint_outcome;
pub mod profile;
pub mod provider;
pub mod recovery;
pub mod refresh;
pub mod refresh_status;
pub mod revocation;
mod rotate_many;
mod route_check;
pub mod sandbox;
pub mod settings;
pub mod support_bundle;
pub mod token;
pub mod voters;

use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use evermint_proto::Method;
use tokio::time::Instant;

use crate::cli::ClientContext;
use crate::duration::Time;
use crate::exit::{advised, usage};
use crate::view::{Deletion, Deletions};

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Entries of a page.
const PAGE: u32 = 1000;

/// One object.
#[derive(Args, Debug)]
pub struct GetArgs {
    /// Name within the workspace.
    name: String,
    #[command(flatten)]
    read: ReadArgs,
}

#[derive(Args, Clone, Copy, Debug, Default)]
pub struct ReadArgs {
    /// Ask the leader first, so that the answer contains all earlier writes.
    #[arg(long)]
    consistent: bool,
}

#[derive(Args, Debug, Default)]
pub struct ListArgs {
    /// List the objects of all workspaces.
    #[arg(long, short = 'A')]
    all_workspaces: bool,
}

impl ListArgs {
    /// The workspace of a request; empty for all.
    fn workspace(&self, client: &ClientContext) -> String {
        match self.all_workspaces {
            true => String::new(),
            false => client.workspace.clone(),
        }
    }
}

#[derive(Args, Debug)]
pub struct DeleteArgs {
    /// Names within the workspace.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

/// Reads a whole list. `request` takes a page token; `page` returns the entries of an answer and the next token.
async fn all_pages<M: Method, T>(
    client: &ClientContext,
    request: impl Fn(String) -> M,
    page: impl Fn(M::Response) -> (Vec<T>, String),
) -> Result<Vec<T>> {
    let mut entries = Vec::new();
    let mut token = String::new();
    loop {
        let (found, next) = page(client.gateways.read(request(token.clone())).await?);
        entries.extend(found);
        if next.is_empty() {
            return Ok(entries);
        }
        if next == token {
            bail!("the gateway repeats a page of the list");
        }
        token = next;
    }
}

/// Waits until `missing` returns `None`, at most for `bound`. `late` makes the error from the last thing that was
/// missing.
async fn wait_until_none<T>(
    bound: Time,
    missing: impl AsyncFn() -> Result<Option<T>>,
    late: impl FnOnce(T) -> anyhow::Error,
) -> Result<()> {
    let deadline = Instant::now() + bound.get();
    while let Some(missing) = missing().await? {
        if Instant::now() >= deadline {
            return Err(late(missing));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the key of the only credential. Otherwise, `--credential-key` has to choose one.
fn only_key(provider: &str, keys: impl IntoIterator<Item = String>) -> Result<String> {
    let mut keys: Vec<String> = keys.into_iter().collect();
    match keys.len() {
        0 => Err(advised(
            format!("provider {provider} has no such credential"),
            "`evermint provider refresh configure` adds one",
        )),
        1 => Ok(keys.remove(0)),
        _ => Err(usage(format!(
            "provider {provider} has several credentials: choose one with --credential-key: {}",
            keys.join(", ")
        ))),
    }
}

/// Deletes objects one after the other. `result` returns whether an object existed, and the position of the write.
async fn delete_all<M: Method>(
    client: &ClientContext,
    kind: &'static str,
    names: Vec<String>,
    request: impl Fn(String) -> M,
    result: impl Fn(M::Response) -> (bool, u64),
) -> Result<Deletions> {
    let mut deletions = Vec::new();
    for name in names {
        let (deleted, position) = result(client.gateways.write(request(name.clone())).await?);
        deletions.push(Deletion {
            name,
            deleted,
            position,
            revocations: Vec::new(),
        });
    }
    Ok(Deletions { kind, deletions })
}
