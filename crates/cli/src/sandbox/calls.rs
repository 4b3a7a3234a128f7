//! `evermint sandbox calls`: lists the API calls that agents have reported for a sandbox.

use anyhow::Result;
use clap::Args;
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_report::calls;
use evermint_report::page::{Cell, Page, Tone};

use crate::common::context::ClientContext;
use crate::common::out::Render;

#[derive(Args, Debug)]
pub struct CallsArgs {
    /// The sandbox's name.
    sandbox: String,
    /// Show only this number of calls. The cluster keeps the newest 200;
    /// `evermint agent --call-log` writes all.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..), value_name = "N")]
    limit: Option<u32>,
}

pub(super) async fn list(args: CallsArgs, client: &ClientContext) -> Result<()> {
    let request = v1::ListCallsRequest {
        workspace: client.workspace.clone(),
        sandbox: args.sandbox,
        limit: args.limit.unwrap_or(0),
    };
    let answer = client.gateways.read(request).await?;
    client.out.show_short(&answer)?;

    // Scripts take the totals from the last lines of the standard output.
    if let Some(warning) = calls::incomplete_start(&answer) {
        note(&format!("note: {warning}"));
    }
    Ok(())
}

impl Render for v1::ListCallsResponse {
    fn render(&self, page: &mut Page) {
        page.table(&self.calls, "no calls through an agent", calls::row);
        if !self.totals.is_empty() {
            page.line("");
            page.table(&self.totals, "", calls::totals_row);
        }
        for note in calls::notes(self) {
            page.line(Cell::new(note, Tone::Warn));
        }
    }
}
