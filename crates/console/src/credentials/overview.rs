//! The console's start page: the problems, the replicas, the credentials and the newest events.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use askama::Template;
use axum::response::Response;
use evermint_proto::v1;
use evermint_proto::v1::audit_record::Event;
use evermint_report::findings::{Finding, Level};
use evermint_report::page::{self, Cell, Form, Tone};
use evermint_report::words::counted;
use evermint_report::{audit, cluster};
use tonic::Status;

use super::{problems, search};
use crate::html::field::Kind;
use crate::html::sheet::Button;
use crate::html::table::Table;
use crate::html::{Class as _, Frame, html, link_in};
use crate::objects::{add_provider_button, history_link};
use crate::trail::audit::subject;
use crate::visit::{Refusal, Visit};

/// Number of audit records to read.
const RECORDS: u32 = 200;
/// Maximum number of shown audit records.
const EVENTS: usize = 12;

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview {
    frame: Frame,
    headline: Cell,
    findings: Vec<Finding>,
    /// Each begins with the id and the role.
    replicas: Vec<page::Row>,
    add_provider: Option<Button>,
    credentials: Table,
    events: Vec<RecentEvent>,
}

impl Overview {
    /// Maximum number of shown findings.
    const FINDINGS_MAX: usize = 8;
}

struct RecentEvent {
    number: u64,
    when: String,
    object: String,
    link: Option<String>,
    text: Cell,
}

pub(super) async fn show(visit: Visit) -> Result<Response, Refusal> {
    let request = v1::GetClusterStatusRequest {
        checks: true,
        ..Default::default()
    };
    let mut status = visit.call(request).await?;
    let findings = problems::all(&visit, &mut status).await?;
    let records = recent_records(&visit).await?;

    let problems = findings
        .iter()
        .filter(|f| f.level == Level::Problem)
        .count();
    let title = match problems {
        0 => "Credentials".to_owned(),
        n => format!("({n}) Credentials"),
    };
    let dates = visit.calendar();
    let replica = |replica| cluster::replica_row(&status, replica, &dates);
    let mut page = Overview {
        frame: visit.live_frame(title),
        headline: headline(&status, problems, findings.len() - problems),
        findings,
        replicas: status.replicas.iter().map(replica).collect(),
        add_provider: add_provider_button(&visit),
        credentials: Table::default(),
        events: records.iter().map(|record| event(&visit, record)).collect(),
    };
    page.credentials = visit.scan(search::table).await?;
    Ok(html(&page))
}

fn headline(status: &v1::GetClusterStatusResponse, problems: usize, warnings: usize) -> Cell {
    let (summary, tone) = match (problems, warnings) {
        (0, 0) => ("No problem was found".to_owned(), Tone::Good),
        (0, n) => (counted(n, "warning", "warnings"), Tone::Warn),
        (n, _) => (
            counted(n, "problem needs attention", "problems need attention"),
            Tone::Bad,
        ),
    };
    let text = match status.replicas.len() {
        1 => format!("{summary}. Single replica: no failover."),
        _ => format!("{summary}; {}.", cluster::tolerance(status).text()),
    };
    Cell::new(text, tone)
}

/// The name and the target of the link to what a finding is about.
fn subject_link(finding: &Finding) -> Option<(&'static str, String)> {
    let [workspace, provider, key] = finding.subject.as_ref()?;
    Some(if key.is_empty() {
        let query = [("connector", provider.as_str()), ("show", "problems")];
        ("Show the users", link_in(workspace, "/connector", &query))
    } else {
        (
            "Show the credential",
            history_link(workspace, provider, key),
        )
    })
}

/// The records to show, the newest first. Half of them are kept for security events, which routine
/// ones would bury. A credential's failed mints appear once, and so do refusals for one reason.
async fn recent_records(visit: &Visit) -> Result<Vec<v1::AuditRecord>, Status> {
    if !visit.may_audit() {
        return Ok(Vec::new());
    }

    let (mut shown, mut seen) = (Vec::new(), BTreeSet::new());
    for (only_security, max) in [(true, EVENTS / 2), (false, EVENTS)] {
        let request = v1::ListAuditRequest {
            newest: true,
            limit: RECORDS,
            only_security,
            ..Default::default()
        };
        for record in visit.call(request).await?.records.into_iter().rev() {
            let topic = match &record.event {
                Some(Event::Mint(mint)) if mint.generation == 0 => {
                    format!("{}/{}", mint.provider_id, mint.credential_key)
                }
                Some(Event::Refused(refused)) => refused.reason.clone(),
                _ => record.number.to_string(),
            };
            if shown.len() < max && seen.insert(topic) {
                shown.push(record);
            }
        }
    }
    shown.sort_by_key(|record| Reverse(record.number));
    Ok(shown)
}

fn event(visit: &Visit, record: &v1::AuditRecord) -> RecentEvent {
    let (mut text, object, result) = audit::summary(record);
    if record.by.is_some() {
        text += &format!(" by {}", audit::caller(record, Form::Short).text());
    }
    if result != Cell::none() {
        text += &format!(": {}", result.text());
    }

    let (object, link) = subject(&visit.view.state(), &record.fields).unwrap_or((object, None));
    RecentEvent {
        number: record.number,
        when: visit.calendar().when(record.at_ms),
        object,
        link,
        text: Cell::new(text, result.tone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_headline_is_green_only_while_nothing_is_broken() {
        let status = v1::GetClusterStatusResponse::default();
        assert_eq!(headline(&status, 0, 0).tone(), Tone::Good);
        assert_eq!(headline(&status, 0, 1).tone(), Tone::Warn);

        let broken = headline(&status, 2, 1);
        assert_eq!(broken.tone(), Tone::Bad);
        assert!(broken.text().starts_with("2 problems need attention"));
    }
}
