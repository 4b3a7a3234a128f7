//! `evermint provider refresh status`, and the list of all refreshes.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use evermint_core::labels::Labels;
use evermint_process::duration::Time;
use evermint_proto::v1;
use evermint_report::page::Style;

use crate::common::context::ClientContext;
use crate::common::prompt::ProgressLine;
use crate::common::value::unique;
use crate::common::{ListArgs, PAGE, ReadArgs, for_each_page, labels, queries};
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
            let key = args.credential_key.as_deref().unwrap_or_default();
            queries::statuses(client, provider, key, consistent).await?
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
    let request = |page_token| v1::ListRefreshesRequest {
        workspace: workspaces.workspace(client),
        all_workspaces: workspaces.all_workspaces,
        page_size: PAGE,
        page_token,
        consistent: query.consistent,
        problems: query.problems,
        labels: query.labels.clone(),
    };

    let mut all = v1::ListRefreshesResponse::default();
    let mut line = ProgressLine::default();
    for_each_page(client, request, |page| {
        all.refreshes.extend(page.refreshes);
        all.expired_static.extend(page.expired_static);
        all.refused_keys.extend(page.refused_keys);
        all.routes_without_key.extend(page.routes_without_key);
        all.position = page.position;
        all.staleness_ms = page.staleness_ms;
        all.server_time_ms = page.server_time_ms;
        if !page.next_page_token.is_empty() {
            line.show(&format!("{} refreshes read", all.refreshes.len()));
        }
        Ok(page.next_page_token)
    })
    .await?;

    all.refreshes
        .sort_by_cached_key(|refresh| refresh.provider_created_at_ms);
    Ok(all)
}
