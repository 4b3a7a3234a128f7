//! Summarizes audit records for tables, in the command line and the console.

use evermint_proto::v1;
use evermint_proto::v1::audit_record::Event;
use evermint_proto::v1::mint_event::End;

use crate::page::{Cell, Form, Page, Row, Tone, absolute};
use crate::words::{name, text_or};

/// The name of a credential. If its provider was deleted, `provider` is empty, and the id is shown
/// instead.
fn credential(provider: &str, provider_id: &str, key: &str) -> String {
    format!("{}/{key}", text_or(provider, provider_id))
}

pub(crate) fn mint_result(mint: &v1::MintEvent) -> String {
    let end = name(mint.end());
    match (mint.generation, mint.cause.as_str()) {
        (0, "") => end,
        (0, cause) => format!("{end}: {cause}"),
        (generation, _) => format!("{end} generation {generation}"),
    }
}

/// The caller, with the name of the person if that is known. The short form omits the address.
pub fn caller(record: &v1::AuditRecord, form: Form) -> Cell {
    let Some(by) = &record.by else {
        return Cell::none();
    };

    let mut text = by.who.clone();
    if !by.name.is_empty() {
        text += &format!(" ({})", by.name);
    }
    if form == Form::Full && !by.from.is_empty() {
        text += &format!(" from {}", by.from);
    }
    text.into()
}

/// The period that the trail covers, in Unix milliseconds. `kept_since` has the times from which
/// the security and the routine records are complete, if older ones were dropped.
pub fn kept_period(oldest: u64, kept_since: [Option<u64>; 2]) -> String {
    if kept_since == [None, None] {
        return format!("all records since {}", absolute(oldest));
    }
    let [security, routine] = kept_since.map(|since| absolute(since.unwrap_or(oldest)));
    format!(
        "security records since {security} and routine records since {routine}; older ones were dropped"
    )
}

/// The row for one record. The short form leaves out what only matters in a cluster, so that the
/// names fit the terminal.
pub fn row(record: &v1::AuditRecord, page: &Page) -> Row {
    let is_short = page.form() == Form::Short;
    let (mut event, object, mut result) = summary(record);
    if is_short && let Some(Event::Mint(mint)) = &record.event {
        event = format!("mint ({})", name(mint.reason()));
        if mint.end() == End::Committed {
            result = Cell::new("minted", result.tone());
        }
    }

    let at = if is_short {
        page.when(record.at_ms)
    } else {
        absolute(record.at_ms)
    };
    vec![
        ("POSITION", page.detail(record.position)),
        ("AT", at.into()),
        ("CALLER", caller(record, page.form())),
        ("EVENT", event.into()),
        ("OBJECT", object.into()),
        ("RESULT", result),
    ]
}

/// The event, its object and its result.
pub fn summary(record: &v1::AuditRecord) -> (String, String, Cell) {
    match &record.event {
        Some(Event::Mint(mint)) => {
            let tone = match mint.end() {
                End::Committed => Tone::Good,
                End::Failed | End::InDoubt => Tone::Warn,
                End::Abandoned | End::Voided | End::Unspecified => Tone::Plain,
            };
            let result = match mint.unrecorded {
                0 => mint_result(mint),
                more => format!("{} (after {more} other failures)", mint_result(mint)),
            };
            (
                format!("mint ({}) on {}", name(mint.reason()), mint.replica),
                credential(&mint.provider, &mint.provider_id, &mint.credential_key),
                Cell::new(result, tone),
            )
        }
        Some(Event::Revocation(r)) => {
            let target = if r.grant { "grant" } else { "value" };
            let end = name(r.end());
            (
                format!("revocation ({target})"),
                credential(&r.provider, &r.provider_id, &r.credential_key),
                match r.cause.as_str() {
                    "" => Cell::new(end, Tone::Good),
                    cause => Cell::new(format!("{end}: {cause}"), Tone::Warn),
                },
            )
        }
        Some(Event::Change(change)) => {
            let mut object = change.object.clone();
            if let Some(user) = record.fields.get("user")
                && !object.contains(" user=")
            {
                object = format!("{object} user={user}");
            }

            // Where a route sends its key, or when a read that was recorded late took place.
            let destination = record
                .fields
                .get("destination")
                .map(|url| format!("to {url}"));
            let read_at = record
                .fields
                .get("read_at_ms")
                .and_then(|ms| ms.parse().ok());
            let read_at = read_at.map(|ms| format!("read at {}", absolute(ms)));
            (
                change.command.clone(),
                object,
                destination.or(read_at).into(),
            )
        }
        Some(Event::Refused(refused)) => {
            let result = match refused.count {
                1 => refused.reason.clone(),
                count => format!("{}, {count} times", refused.reason),
            };
            let result = Cell::new(result, Tone::Warn);
            ("refused".to_owned(), refused.method.clone(), result)
        }
        None => ("?".to_owned(), String::new(), Cell::none()),
    }
}
