//! `evermint provider refresh status`, and the list of all refreshes.

use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use evermint_core::labels::Labels;
use evermint_process::duration::Time;
use evermint_proto::v1;
use evermint_report::page::Style;

use crate::common::context::ClientContext;
use crate::common::prompt::ProgressLine;
use crate::common::value::unique;
use crate::common::{ListArgs, PAGE, ReadArgs, labels};
use crate::refresh::view::RefreshList;

#[derive(Args, Debug, Default)]
pub struct RefreshStatusArgs {
    /// Name of the provider; all providers of the workspace if not given.
    #[arg(conflicts_with = "all_workspaces")]
    provider: Option<String>,
    /// Key of one credential; all if not given.
    #[arg(long, value_name = "KEY", requires = "provider")]
    credential_key: Option<String>,
    /// Show only refreshes that fail or have a warning.
    #[arg(long)]
    problems: bool,
    /// Only providers with this label (repeatable).
    #[arg(long, short = 'l', value_parser = labels::label, conflicts_with = "provider", value_name = "NAME=VALUE")]
    label: Vec<(String, String)>,
    #[command(flatten)]
    workspaces: ListArgs,
    #[command(flatten)]
    read: ReadArgs,
    /// Repeat the output until interrupted.
    #[arg(
        long,
        value_name = "EVERY",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "2s"
    )]
    watch: Option<Time>,
}

pub async fn status(args: RefreshStatusArgs, client: &ClientContext) -> Result<()> {
    let Some(interval) = args.watch else {
        return client.out.show(&read_statuses(&args, client).await?);
    };
    let interval = interval.get().max(Duration::from_millis(100));
    loop {
        let all = read_statuses(&args, client).await?;
        if Style::of_stdout().width.is_some() && !client.out.is_for_programs() {
            // Move the cursor to the start, and clear the screen.
            evermint_process::stdio::write("\x1b[H\x1b[2J")?;
        }
        client.out.show_next(&all)?;
        tokio::time::sleep(interval).await;
    }
}

async fn read_statuses(args: &RefreshStatusArgs, client: &ClientContext) -> Result<RefreshList> {
    let consistent = args.read.consistent;
    let mut answer = match &args.provider {
        Some(provider) => {
            let request = v1::GetRefreshStatusRequest {
                workspace: client.workspace.clone(),
                provider: provider.clone(),
                credential_key: args.credential_key.clone().unwrap_or_default(),
                consistent,
            };
            client.gateways.read(request).await?
        }
        None => {
            let query = RefreshQuery {
                labels: unique(args.label.clone())?,
                problems: args.problems,
                consistent,
            };
            let all = list(&args.workspaces, query, client).await?;
            v1::GetRefreshStatusResponse {
                refreshes: all.refreshes,
                refused_keys: all.refused_keys,
                position: all.position,
                staleness_ms: all.staleness_ms,
                server_time_ms: all.server_time_ms,
            }
        }
    };
    answer
        .refreshes
        .retain(|refresh| !args.problems || refresh.has_problem());
    Ok(RefreshList {
        answer,
        with_workspaces: args.workspaces.all_workspaces,
        only_problems: args.problems,
    })
}

/// Which refreshes to list. By default, all that the replica knows of.
#[derive(Debug, Default)]
pub struct RefreshQuery {
    /// Only those of providers with these labels.
    pub labels: Labels,
    /// Only those that have a problem.
    pub problems: bool,
    /// The replica catches up with the leader first.
    pub consistent: bool,
}

/// Reads all pages of refreshes; those of the oldest provider come first.
pub async fn list(
    workspaces: &ListArgs,
    query: RefreshQuery,
    client: &ClientContext,
) -> Result<v1::ListRefreshesResponse> {
    let mut request = v1::ListRefreshesRequest {
        workspace: workspaces.workspace(client),
        all_workspaces: workspaces.all_workspaces,
        page_size: PAGE,
        page_token: String::new(),
        consistent: query.consistent,
        problems: query.problems,
        labels: query.labels.clone(),
    };

    let mut all = v1::ListRefreshesResponse::default();
    let mut line = ProgressLine::default();
    loop {
        let mut page = client.gateways.read(request.clone()).await?;

        all.refreshes.append(&mut page.refreshes);
        all.expired_static.append(&mut page.expired_static);
        all.refused_keys.append(&mut page.refused_keys);
        all.routes_without_key.append(&mut page.routes_without_key);
        if page.next_page_token.is_empty() {
            all.refreshes
                .sort_by_cached_key(|refresh| refresh.provider_created_at_ms);
            return Ok(v1::ListRefreshesResponse {
                position: page.position,
                staleness_ms: page.staleness_ms,
                server_time_ms: page.server_time_ms,
                ..all
            });
        }

        if page.next_page_token == request.page_token {
            bail!("the gateway repeats a page of the list");
        }
        request.page_token = page.next_page_token;
        line.show(&format!("{} refreshes read", all.refreshes.len()));
    }
}
