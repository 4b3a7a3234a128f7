//! Searches the audit trail, the newest record first.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Range;

use axum::response::Response;
use evermint_core::audit::{AuditRecord, EventKind, Trail};
use evermint_core::id::{CredentialId, CredentialKey, ProviderId};
use evermint_core::revocation::Revocation;
use evermint_core::state::State;
use evermint_gateway::encode_audit_record;
use evermint_proto::v1;
use evermint_report::audit::{caller, kept_period, summary};
use evermint_report::page::{Cell, Form, absolute};
use jiff::civil::DateTime;
use jiff::tz::Offset;
use tonic::Status;

use crate::html::field::{Field, Kind};
use crate::html::sheet::Sheet;
use crate::html::table::{PAGE, Row, Table};
use crate::html::{html, link_in};
use crate::objects::history_link;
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

    let table = visit.scan(move |visit| table(visit, since..until)).await?;
    let mut page = Sheet::new(visit.frame("Audit trail"));
    if table.rows.is_empty() {
        let state = visit.view.state();
        let kept_since = [Trail::Security, Trail::Routine].map(|trail| {
            let dropped = state.meta.anchor(trail).number;
            let (_, next) = state.audit.range(dropped + 1..).next()?;
            (dropped > 0).then_some(next.at.0)
        });
        let oldest = state.audit.get_min().map_or(0, |(_, record)| record.at.0);
        let kept = kept_period(oldest, kept_since);
        let text = format!("All workspaces were searched. The cluster has {kept}.");
        page.notices.push(text.into());
    }
    page.tables.push(table);
    Ok(html(&page))
}

fn table(visit: &Visit, period: Range<u64>) -> Table {
    let (state, kind) = (
        visit.view.state(),
        visit.param("kind").parse::<EventKind>().ok(),
    );
    let after = visit.param("after").parse().unwrap_or(u64::MAX);
    let newest = state.audit.range(..after).rev().map(|(_, record)| record);
    let mut found = newest.filter(|record| {
        period.contains(&record.at.0)
            && kind.is_none_or(|kind| kind == EventKind::from(&record.event))
            && visit.finds(|| text(&state, record))
    });
    let records: Vec<_> = found.by_ref().take(PAGE).collect();
    let next = found
        .next()
        .and(records.last())
        .map_or_default(|last| last.number.to_string());

    let time = |name, label| Field::new(Kind::Moment, name, label).value(visit.param(name));
    let table = Table {
        filters: vec![
            Field::search(visit.param("q"), "Object, caller or result"),
            Field::choice("kind", "Kind", &KINDS).value(visit.param("kind")),
            time("since", "From (UTC)"),
            time("until", "Before (UTC)"),
        ],
        rows: records.iter().map(|record| row(&state, record)).collect(),
        empty: "No record matches.",
        ..Table::default()
    };
    table.continued(visit, &next)
}

/// The text that a search is matched against: the fields of a record, and the name that the page
/// shows.
fn text(state: &State, record: &AuditRecord) -> String {
    let mut fields = record.fields();
    let name = subject(state, &fields).map(|(name, _)| name);

    // Leave out times and counters, whose digits would match almost any search for a number.
    fields.retain(|name, _| {
        !name.ends_with("_ms") && !["number", "position", "ticket"].contains(name)
    });
    Vec::from_iter(fields.into_values().chain(name)).join(" ")
}

fn row(state: &State, record: &AuditRecord) -> Row {
    let record = encode_audit_record(state, record);
    let (event, object, result) = summary(&record);
    let (object, link) = subject(state, &record.fields).unwrap_or((object, None));
    let cells = vec![
        ("OBJECT", object.into()),
        ("EVENT", Cell::new(event, result.tone())),
        ("CALLER", caller(&record, Form::Full)),
        ("AT", absolute(record.at_ms).into()),
        ("RESULT", result),
    ];
    Row::new(cells, link).below("RESULT")
}

/// The name of the credential whose id is in the fields of a record, and the link to its page.
pub(crate) fn subject(
    state: &State,
    fields: &BTreeMap<impl Borrow<str> + Ord, String>,
) -> Option<(String, Option<String>)> {
    let (id, key) = match fields.get("provider_id") {
        Some(id) => (id.as_str(), fields.get("credential_key")?.as_str()),
        None => fields.get("object")?.split_once(':')?,
    };
    let Some(provider) = state.providers.get(&id.parse::<ProviderId>().ok()?) else {
        // A revocation keeps the names of what was deleted.
        let id = CredentialId {
            provider: id.parse().ok()?,
            key: CredentialKey::or_derived(key).ok()?,
        };
        let revocation = state.revocations_of(&id).last()?;
        return Some((revoked_name(revocation), None));
    };

    let (workspace, name) = (provider.workspace.as_str(), provider.name.as_str());
    let (name, link) = match provider.user() {
        Some(user) => {
            let query = [("connector", name), ("user", user.as_str())];
            (
                format!("{name} of {user}"),
                link_in(workspace, "/connection", &query),
            )
        }
        None if provider.is_plain() => {
            (format!("{name}/{key}"), history_link(workspace, name, key))
        }
        None => (
            name.to_owned(),
            link_in(workspace, "/connector", &[("connector", name)]),
        ),
    };
    Some((name, Some(link)))
}

/// The name of the credential or the connection that a revocation is about.
pub(crate) fn revoked_name(revocation: &Revocation) -> String {
    let provider = &revocation.provider;
    match &revocation.user {
        Some(user) => format!("{provider} of {user}"),
        None => format!("{provider}/{}", revocation.id.credential.key),
    }
}
