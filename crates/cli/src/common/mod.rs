//! What the commands share: calls, options, values and output.

pub mod context;
pub mod deletion;
pub mod gateways;
pub mod hints;
pub mod labels;
mod lists;
pub mod out;
pub(crate) mod output_file;
pub(crate) mod prompt;
pub mod queries;
pub(crate) mod rotation;
pub mod value;
pub mod view;

use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use evermint_process::duration::Time;
use evermint_process::exit::{advised, usage};
use evermint_proto::Method;
use tokio::time::Instant;

use crate::common::context::ClientContext;
pub use crate::common::deletion::delete_all;
use crate::common::hints::hint;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The number of entries to request per page of a list.
pub const PAGE: u32 = 1000;

/// One object.
#[derive(Args, Debug)]
pub struct GetArgs {
    /// Name within the workspace.
    pub name: String,
    #[command(flatten)]
    pub read: ReadArgs,
}

#[derive(Args, Clone, Copy, Debug, Default)]
pub struct ReadArgs {
    /// Check with the leader first, so that the response includes all earlier writes.
    #[arg(long)]
    pub consistent: bool,
}

#[derive(Args, Debug, Default)]
pub struct ListArgs {
    /// List the objects of all workspaces.
    #[arg(long, short = 'A')]
    pub all_workspaces: bool,
}

impl ListArgs {
    /// The workspace of a request; empty for all.
    pub fn workspace(&self, client: &ClientContext) -> String {
        if self.all_workspaces {
            String::new()
        } else {
            client.workspace.clone()
        }
    }
}

#[derive(Args, Debug)]
pub struct DeleteArgs {
    /// Names within the workspace.
    #[arg(required = true, value_name = "NAME")]
    pub names: Vec<String>,
}

/// Reads a whole list. `request` takes a page token; `page` returns the entries of an answer and
/// the next token.
pub async fn all_pages<M: Method, T>(
    client: &ClientContext,
    request: impl Fn(String) -> M,
    page: impl Fn(M::Response) -> (Vec<T>, String),
) -> Result<Vec<T>> {
    let mut entries = Vec::new();
    for_each_page(client, request, |response| {
        let (found, next) = page(response);
        entries.extend(found);
        Ok(next)
    })
    .await?;
    Ok(entries)
}

/// Gives each page of a list to `take_page`, which returns the token of the next one.
pub async fn for_each_page<M: Method>(
    client: &ClientContext,
    request: impl Fn(String) -> M,
    mut take_page: impl FnMut(M::Response) -> Result<String>,
) -> Result<()> {
    let mut token = String::new();
    loop {
        let next = take_page(client.gateways.read(request(token.clone())).await?)?;
        if next.is_empty() {
            return Ok(());
        }
        if next == token {
            bail!("the gateway repeats a page of the list");
        }
        token = next;
    }
}

/// Polls `missing` until it returns `None`, for at most `time_limit`. After that, `timeout_error`
/// builds the error from what was still missing.
pub async fn wait_until_none<T>(
    time_limit: Time,
    missing: impl AsyncFn() -> Result<Option<T>>,
    timeout_error: impl FnOnce(T) -> anyhow::Error,
) -> Result<()> {
    let deadline = Instant::now() + time_limit.get();
    while let Some(missing) = missing().await? {
        if Instant::now() >= deadline {
            return Err(timeout_error(missing));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the key of the only credential. Otherwise, `--credential-key` has to choose one.
pub fn only_key(provider: &str, keys: impl IntoIterator<Item = String>) -> Result<String> {
    let mut keys: Vec<String> = keys.into_iter().collect();
    match keys.len() {
        0 => Err(no_credential(provider, "")),
        1 => Ok(keys.remove(0)),
        _ => Err(usage(format!(
            "provider {provider} has several credentials: choose one with --credential-key: {}",
            keys.join(", ")
        ))),
    }
}

/// The error for a provider without the credential `key`, or without any if that is empty.
pub(crate) fn no_credential(provider: &str, key: &str) -> anyhow::Error {
    advised(
        format!("provider {provider} has no credential {key}").trim_end(),
        format!(
            "{} shows how to add one that is minted, and {} adds a static one",
            hint!("provider refresh configure --help"),
            hint!("provider update {} --credential KEY=@FILE", provider)
        ),
    )
}
