//! The page with the API calls of a sandbox's program, as its Evermint agents have reported them.

use askama::Template;
use axum::response::Response;
use evermint_proto::v1;
use evermint_report::calls;
use evermint_report::page::Row;

use crate::html::{Class as _, Frame, html};
use crate::visit::{Refusal, Visit};

#[derive(Template)]
#[template(path = "calls.html")]
struct CallsPage {
    frame: Frame,
    notes: Vec<String>,
    /// Title and rows.
    tables: Vec<(&'static str, Vec<Row>)>,
}

pub(super) async fn show(visit: Visit) -> Result<Response, Refusal> {
    let request = v1::ListCallsRequest {
        workspace: visit.workspace.to_string(),
        sandbox: visit.param("sandbox").to_owned(),
        limit: 0,
    };
    let answer = visit.call(request).await?;
    let dates = visit.calendar();
    let totals = answer.totals.iter().map(|t| calls::totals_row(t, &dates));
    let newest = answer.calls.iter().rev().map(|c| calls::row(c, &dates));
    let mut notes = calls::notes(&answer);
    notes.extend(calls::incomplete_start(&answer));
    Ok(html(&CallsPage {
        frame: visit.live_frame(visit.param("sandbox")),
        notes,
        tables: vec![
            ("Totals", totals.collect()),
            ("Recent calls", newest.collect()),
        ],
    }))
}
