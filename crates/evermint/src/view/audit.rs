//! The audit trail.

use evermint_proto::v1;
use evermint_proto::v1::audit_record::Event;
use evermint_proto::v1::mint_event::End;

use super::{name, text_or};
use crate::chain::{Chains, RecordChain};
use crate::out::Render;
use crate::page::{Cell, Page, Row, Tone, absolute};

/// The name of a credential. The provider's name is empty if the provider was deleted.
fn credential(provider: &str, provider_id: &str, key: &str) -> String {
    format!("{}/{key}", text_or(provider, provider_id))
}

pub(super) fn mint_result(mint: &v1::MintEvent) -> String {
    let end = name(mint.end());
    match (mint.generation, mint.cause.as_str()) {
        (0, "") => end,
        (0, cause) => format!("{end}: {cause}"),
        (generation, _) => format!("{end} generation {generation}"),
    }
}

/// The event, its object and its result.
pub(crate) fn summary(record: &v1::AuditRecord) -> (String, String, Cell) {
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
            (change.command.clone(), change.object.clone(), Cell::none())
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

pub(super) fn row(record: &v1::AuditRecord, _: &Page) -> Row {
    let (event, object, result) = summary(record);
    let caller = match &record.by {
        Some(by) if by.from.is_empty() => by.who.as_str().into(),
        Some(by) => format!("{} from {}", by.who, by.from).into(),
        None => Cell::none(),
    };
    vec![
        ("POSITION", record.position.into()),
        ("AT", absolute(record.at_ms).into()),
        ("CALLER", caller),
        ("EVENT", event.into()),
        ("OBJECT", object.into()),
        ("RESULT", result),
    ]
}

/// For `audit --follow`.
impl Render for v1::AuditRecord {
    fn render(&self, page: &mut Page) {
        page.single_row(row(self, page));
    }
}

/// The answer of `audit verify`.
impl Render for Chains {
    fn render(&self, page: &mut Page) {
        show(page, "security", &self.security);
        show(page, "routine", &self.routine);
    }
}

fn show(page: &mut Page, kind: &str, chain: &RecordChain) {
    if chain.records == 0 {
        return page.line(Cell::new(format!("there are no {kind} records"), Tone::Dim));
    }
    let result = format!(
        "{} {kind} records, {} to {}, are unchanged",
        chain.records, chain.first, chain.last
    );
    page.line(Cell::new(result, Tone::Good));
    page.line(format!("digest of the last record: {}", chain.head));
    page.line(format!("digest before the first record: {}", chain.anchor));
}

#[cfg(test)]
mod tests {
    use super::super::tests::{NOW, shown};
    use super::*;

    #[test]
    fn mints_and_changes_are_told() {
        use v1::audit_record::Event as KeyValue;
        let mint = v1::MintEvent {
            provider: "idp".into(),
            credential_key: "TOKEN".into(),
            replica: 2,
            reason: v1::Reason::Due as i32,
            end: End::Committed as i32,
            generation: 7,
            ..Default::default()
        };
        let failed = v1::MintEvent {
            end: End::Failed as i32,
            generation: 0,
            cause: "the issuer answered 503".into(),
            ..mint.clone()
        };
        let change = v1::ChangeEvent {
            command: "create-provider".into(),
            object: "default/idp".into(),
        };
        let record = |position, event| v1::AuditRecord {
            position,
            at_ms: NOW,
            event: Some(event),
            ..Default::default()
        };
        let answer = v1::ListAuditResponse {
            records: vec![
                record(3, KeyValue::Change(change)),
                record(9, KeyValue::Mint(mint)),
                record(12, KeyValue::Mint(failed)),
            ],
            position: 12,
            ..Default::default()
        };
        let text = shown(&answer);
        assert!(text.contains("create-provider"), "{text}");
        assert!(text.contains("mint (due) on 2"), "{text}");
        let json = serde_json::to_value(&answer).unwrap();
        assert_eq!(json["records"][1]["event"], "mint");
        assert_eq!(json["records"][1]["generation"], 7);
        assert_eq!(json["records"][2]["cause"], "the issuer answered 503");
        assert_eq!(json["records"][0]["command"], "create-provider");
    }
}
