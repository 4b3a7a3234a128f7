//! The output of `evermint explain`: for each credential its state, its upcoming events and its
//! last mints.

use evermint_proto::json::Date;
use evermint_proto::v1;
use evermint_report::explain::Explanation;
use evermint_report::page::{Cell, Page, Tone};
use evermint_report::refused_key;
use evermint_report::words::{name, verdict_cell};
use serde::Serialize;

use crate::common::hints;
use crate::common::out::Render;

/// The answer of `explain`.
#[derive(Debug, Serialize)]
pub struct Explanations {
    /// The cluster's time.
    pub server_time: Date,
    /// By key.
    pub credentials: Vec<Explanation>,
    pub static_credentials: Vec<v1::Credential>,
    /// The key of each static credential that has expired, with its remedy.
    #[serde(skip)]
    pub expired: Vec<(String, String)>,
    pub refused_keys: Vec<v1::RefusedKey>,
    pub stopped_routes: Vec<v1::StoppedRoute>,
}

impl Render for Explanation {
    fn render(&self, page: &mut Page) {
        let refresh = &self.refresh;
        let mut fields = vec![
            ("provider", refresh.provider.as_str().into()),
            ("credential", refresh.credential_key.as_str().into()),
            ("verdict", verdict_cell(&name(refresh.verdict()))),
        ];
        fields.extend(self.fields(page));
        let cause = evermint_report::changes::problem(refresh);
        if !cause.is_empty() {
            fields.push(("cause", cause.into()));
        }
        fields.push(("next step", self.remedy().into()));
        page.fields(&fields);
        page.line("");
        page.line("Next:");
        for (at, event) in self.next() {
            page.line(format!("  {:>12}  {event}", page.when(at)));
        }
        page.line("");
        page.line("Mints:");
        for (record, mint) in self.mints() {
            let at = page.when(record.at_ms);
            page.line(Cell::new(
                format!("  {at:>12}  {}", mint.text()),
                mint.tone(),
            ));
        }
        match self.mints_problem.as_str() {
            "" if self.mints.is_empty() => {
                page.line(Cell::new("  none in the audit trail", Tone::Dim));
            }
            "" => {}
            problem => page.line(Cell::new(
                format!("  cannot be read: {problem}"),
                Tone::Warn,
            )),
        }
    }
}

impl Render for Explanations {
    fn render(&self, page: &mut Page) {
        page.set_now(self.server_time.0);
        for (n, credential) in self.credentials.iter().enumerate() {
            if n > 0 {
                page.line("");
            }
            credential.render(page);
        }

        if !self.static_credentials.is_empty() {
            if !self.credentials.is_empty() {
                page.line("");
            }
            page.table(
                &self.static_credentials,
                "",
                evermint_report::providers::credential_row,
            );
            page.line(
                "A static credential is served as it is, until you replace it or it expires.",
            );
        }
        for (key, remedy) in &self.expired {
            page.line(Cell::new(
                format!("{key} has expired; {remedy}"),
                Tone::Warn,
            ));
        }
        refused_key::render(&self.refused_keys, &hints::target(), page);
        crate::provider::view::render_stopped_routes(&self.stopped_routes, page);
    }
}

#[cfg(test)]
mod tests {
    use evermint_proto::v1;
    use evermint_proto::v1::audit_record::Event;
    use evermint_proto::v1::mint_event::End;
    use evermint_report::explain::WaitsFor;

    use super::*;
    use crate::common::view::tests::{NOW, shown};

    fn cluster() -> v1::GetClusterStatusResponse {
        v1::GetClusterStatusResponse {
            leader: Some(1),
            tolerated_failures: Some(1),
            server_time_ms: NOW,
            ..Default::default()
        }
    }

    fn status() -> v1::RefreshStatus {
        v1::RefreshStatus {
            provider: "crm".into(),
            credential_key: "TOKEN".into(),
            verdict: v1::Verdict::Fresh as i32,
            since_ms: NOW - 60_000,
            generation: 7,
            issued_at_ms: Some(NOW - 60_000),
            expires_at_ms: Some(NOW + 3_600_000),
            due_at_ms: Some(NOW + 1_800_000),
            due_reason: v1::Reason::Due as i32,
            owner: Some(v1::Owner {
                replica: 2,
                shard: 17,
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    fn explain(status: v1::RefreshStatus) -> Explanation {
        let mint = v1::AuditRecord {
            at_ms: NOW - 60_000,
            event: Some(Event::Mint(v1::MintEvent {
                replica: 2,
                reason: v1::Reason::Retry as i32,
                end: End::Failed as i32,
                cause: "the issuer answered 503".into(),
                ..Default::default()
            })),
            ..Default::default()
        };
        Explanation::new(status, Ok(vec![mint]), &cluster(), &Default::default())
    }

    #[test]
    fn a_token_that_replaced_a_refused_one_is_not_called_free_of_problems() {
        let mut explanation = explain(status());
        explanation.mints[0].event = Some(Event::Mint(v1::MintEvent {
            reason: v1::Reason::Rejected as i32,
            end: End::Committed as i32,
            ..Default::default()
        }));

        let remedy = explanation.remedy();
        assert!(remedy.starts_with("an API refused the previous token"));
    }

    #[test]
    fn a_healthy_credential_waits_for_its_next_mint() {
        let answer = Explanations {
            server_time: Date(NOW),
            credentials: vec![explain(status())],
            expired: Vec::new(),
            refused_keys: Vec::new(),
            stopped_routes: Vec::new(),
            static_credentials: Vec::new(),
        };
        assert_eq!(
            shown(&answer),
            "provider    crm\n\
             credential  TOKEN\n\
             verdict     fresh\n\
             since       60 s ago\n\
             token       generation 7, minted 60 s ago\n\
             waits for   the time of its next mint\n\
             owner       replica 2: the leader gave it shard 17, which contains the credential\n\
             next step   no problem is known; to mint now, run `evermint provider rotate crm --credential-key TOKEN`\n\
             \n\
             Next:\n\
             \x20    in 30 min  the next mint (due)\n\
             \x20    in 60 min  the current token expires, if no mint succeeds\n\
             \n\
             Mints:\n\
             \x20     60 s ago  failed: the issuer answered 503 (replica 2, retry)\n"
        );
    }

    #[test]
    fn each_wait_is_told_apart() {
        let ticket = || v1::Ticket {
            replica: 3,
            granted_at_ms: NOW - 2_000,
            ttl_ms: 60_000,
            ..Default::default()
        };
        let doubt = v1::Doubt {
            ticket: Some(ticket()),
            since_ms: NOW,
            until_ms: NOW + 120_000,
            answer_lost: false,
        };
        for (status, expected) in [
            (status(), WaitsFor::DueTime),
            (
                v1::RefreshStatus {
                    doubt: Some(v1::Doubt {
                        answer_lost: true,
                        ..doubt.clone()
                    }),
                    ..status()
                },
                WaitsFor::DueTime,
            ),
            (
                v1::RefreshStatus {
                    due_at_ms: Some(NOW),
                    ..status()
                },
                WaitsFor::Ticket,
            ),
            (
                v1::RefreshStatus {
                    due_at_ms: None,
                    ..status()
                },
                WaitsFor::Operator,
            ),
            (
                v1::RefreshStatus {
                    owner: None,
                    ..status()
                },
                WaitsFor::Owner,
            ),
            (
                v1::RefreshStatus {
                    ticket: Some(ticket()),
                    ..status()
                },
                WaitsFor::Issuer,
            ),
            (
                v1::RefreshStatus {
                    doubt: Some(doubt),
                    ..status()
                },
                WaitsFor::LostReplica,
            ),
        ] {
            assert_eq!(explain(status).waits_for, expected);
        }
        let lost = v1::GetClusterStatusResponse {
            leader: None,
            ..cluster()
        };
        let waits =
            Explanation::new(status(), Ok(Vec::new()), &lost, &Default::default()).waits_for;
        assert_eq!(waits, WaitsFor::Quorum);
    }
}
