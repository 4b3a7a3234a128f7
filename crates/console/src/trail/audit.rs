//! Searches the audit trail, the newest record first.

use axum::response::Response;
use evermint_core::audit::{AuditEvent, AuditRecord, EventKind, MintEnd, Trail};
use evermint_core::id::CredentialId;
use evermint_core::state::State;
use evermint_proto::v1;
use evermint_report::audit::{change_detail, kept_period};
use evermint_report::page::{Cell, Tone, absolute};
use jiff::civil::DateTime;
use jiff::tz::Offset;
use tonic::Status;

use crate::html::field::{Field, Kind};
use crate::html::html;
use crate::html::sheet::{Pages, Row, Sheet, Table};
use crate::objects::list::{PAGE, Words};
use crate::objects::subject;
use crate::visit::{Refusal, Visit};

const KINDS: [(&str, &str); 5] = [
    ("", "All events"),
    ("change", "Changes and reads"),
    ("mint", "Mints"),
    ("revocation", "Revocations"),
    ("refused", "Refused calls"),
];

/// A parameter with a time in UTC, in Unix milliseconds.
fn moment(visit: &Visit, name: &str) -> Result<Option<u64>, Status> {
    if visit.param(name).is_empty() {
        return Ok(None);
    }
    let time = visit.param(name).parse::<DateTime>();
    let time = time.and_then(|time| Offset::UTC.to_timestamp(time));
    let wrong = |_| Status::invalid_argument(format!("{name} is not a time like 2030-01-31T12:00"));
    Ok(Some(
        u64::try_from(time.map_err(wrong)?.as_millisecond()).unwrap_or(0),
    ))
}

pub(crate) async fn search(visit: Visit) -> Result<Response, Refusal> {
    // This call lets the API check the user's role, and record a refusal. The search itself then
    // reads the state directly.
    let first = v1::ListAuditRequest {
        limit: 1,
        ..Default::default()
    };
    visit.call(first).await?;
    let since = moment(&visit, "since")?.unwrap_or(0);
    let until = moment(&visit, "until")?.unwrap_or(u64::MAX);

    let page = move |visit: &Visit| {
        let (state, words) = (visit.view.state(), Words::from_query(visit));
        let kind = visit.param("kind").parse::<EventKind>().ok();
        let before = visit.param("before").parse().unwrap_or(u64::MAX);
        let newest = state.audit.range(..before).rev().map(|(_, record)| record);
        let mut found = newest.filter(|record| {
            (since..until).contains(&record.at.0)
                && kind.is_none_or(|kind| kind == EventKind::from(&record.event))
                && words.are_in(|| text(&state, record))
        });
        let records: Vec<_> = found.by_ref().take(PAGE).collect();
        let last = records.last().filter(|_| found.next().is_some());

        let to = |name, number: &str| (name, visit.with(&[("before", number)]));
        let newest = (before < u64::MAX).then(|| to("Newest", ""));
        let older = last.map(|record| to("Older", &record.number.to_string()));

        let time = |name, label| Field::new(Kind::Moment, name, label).value(visit.param(name));
        let mut page = Sheet::new(visit.frame("Audit trail"));
        if records.is_empty() {
            let kept_since = [Trail::Security, Trail::Routine].map(|trail| {
                let dropped = state.meta.anchor(trail).number;
                let (_, next) = state.audit.range(dropped + 1..).next()?;
                (dropped > 0).then_some(next.at.0)
            });
            let oldest = state.audit.get_min().map_or(0, |(_, record)| record.at.0);
            let text = format!(
                "All workspaces were searched. The cluster has {}.",
                kept_period(oldest, kept_since)
            );
            page.notices.push(Cell::new(text, Tone::Plain));
        }
        page.tables.push(Table {
            filters: vec![
                Field::search(visit.param("q"), "Object, caller or result"),
                Field::choice("kind", "Kind", &KINDS).value(visit.param("kind")),
                time("since", "From (UTC)"),
                time("until", "Before (UTC)"),
            ],
            columns: &["Object", "Event", "Caller", "Time (UTC)"],
            rows: records.iter().map(|record| row(&state, record)).collect(),
            empty: "No record matches.",
            pages: Pages {
                position: String::new(),
                links: newest.into_iter().chain(older).collect(),
            },
            ..Table::default()
        });
        html(&page)
    };
    visit.scan(page).await
}

/// The text that a search is matched against: the fields of a record, and the names that the page
/// shows.
fn text(state: &State, record: &AuditRecord) -> String {
    let (shown, mut fields) = (row(state, record), record.fields());

    // Leave out times and counters, whose digits would match almost any search for a number.
    fields.retain(|name, _| {
        !name.ends_with("_ms") && !["number", "position", "ticket"].contains(name)
    });
    let cells = shown
        .cells
        .iter()
        .take(1)
        .map(|cell| cell.text().to_owned());
    let words = fields.into_values().chain(cells).chain([shown.name]);
    words.collect::<Vec<_>>().join(" ")
}

fn row(state: &State, record: &AuditRecord) -> Row {
    let credential = |id: &CredentialId| match subject(state, id.provider, id.key.as_str()) {
        Some((name, link)) => (name, Some(link)),
        None => (format!("{}/{}", id.provider, id.key), None),
    };
    let ((name, link), event, detail) = match &record.event {
        AuditEvent::Mint {
            credential: id,
            replica,
            reason,
            end,
            unrecorded,
            ..
        } => {
            let (tone, result) = match end {
                MintEnd::Committed(generation) => {
                    (Tone::Plain, format!("generation {generation}, "))
                }
                MintEnd::Failed(cause) => (Tone::Warn, format!("{cause}; ")),
                MintEnd::InDoubt => (Tone::Warn, String::new()),
                MintEnd::Abandoned | MintEnd::Voided => (Tone::Plain, String::new()),
            };
            let more = (*unrecorded > 0).then(|| format!(", after {unrecorded} other failures"));
            let (reason, more) = (reason.as_str(), more.unwrap_or_default());
            let detail = format!("{result}{reason} on replica {replica}{more}");
            let event = Cell::new(format!("mint {}", <&str>::from(end)), tone);
            (credential(id), event, detail)
        }
        AuditEvent::Revocation {
            credential: id,
            end,
            ..
        } => {
            let tone = if end.cause().is_empty() {
                Tone::Plain
            } else {
                Tone::Warn
            };
            let event = Cell::new(format!("revocation {}", end.as_str()), tone);
            (credential(id), event, end.cause().to_owned())
        }
        AuditEvent::Change { command, object } if object.contains(" user=") => {
            let (head, user) = object.split_once(" user=").unwrap_or_default();
            let (connector, rest) = head.split_once(' ').unwrap_or((head, ""));
            let name = format!("{connector} of {user}");
            ((name, None), command.as_str().into(), rest.to_owned())
        }
        AuditEvent::Change { command, object } => {
            let id = object.split_once(':');
            let known = id.and_then(|(id, key)| subject(state, id.parse().ok()?, key));
            let object = known.map_or((object.clone(), None), |(name, link)| (name, Some(link)));
            let detail = record.involved.as_ref().and_then(|involved| {
                change_detail(
                    involved.destination.as_deref(),
                    involved.read_at.map(|at| at.0),
                )
            });
            (object, command.as_str().into(), detail.unwrap_or_default())
        }
        AuditEvent::Refused(calls) => {
            let detail = format!("{} × {}", calls.count, calls.reason);
            (
                (calls.method.clone(), None),
                Cell::new("refused", Tone::Bad),
                detail,
            )
        }
    };

    let caller = record.by.as_ref().map(|by| {
        format!(
            "{} {}",
            evermint_report::audit::caller(&by.who, &by.name),
            by.from
        )
    });
    let time = absolute(record.at.0).replace('T', " ").replace('Z', "");
    Row {
        link,
        name,
        detail,
        cells: vec![event, caller.unwrap_or_default().into(), time.into()],
        ..Row::default()
    }
}
