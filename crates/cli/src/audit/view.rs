//! The output of `evermint audit`: a table row per record, and the result of a verification.

use evermint_proto::v1;
use evermint_report::audit::row;
use evermint_report::chain::{Chains, RecordChain, Restore};
use evermint_report::page::{Cell, Page, Tone};

use crate::common::out::Render;

/// For `audit --follow`.
impl Render for v1::AuditRecord {
    fn render(&self, page: &mut Page) {
        page.single_row(row(self, page));
    }
}

/// The answer of `audit verify`.
impl Render for Chains {
    fn render(&self, page: &mut Page) {
        render_chain(page, "security", &self.security);
        render_chain(page, "routine", &self.routine);
        for restore in &self.restores {
            render_restore(page, restore);
        }
    }
}

fn render_restore(page: &mut Page, restore: &Restore) {
    page.line(Cell::new(
        format!("the cluster was restored at record {}", restore.number),
        Tone::Warn,
    ));
    for (kind, end) in [
        ("security", &restore.security),
        ("routine", &restore.routine),
    ] {
        if let Some(end) = end {
            page.line(format!(
                "  it lacks the {kind} records after {}, up to {} with the digest {}",
                end.saved, end.last, end.head
            ));
        }
    }
}

fn render_chain(page: &mut Page, kind: &str, chain: &RecordChain) {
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
    use evermint_proto::v1::mint_event::End;

    use super::*;
    use crate::common::view::tests::{NOW, shown};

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
