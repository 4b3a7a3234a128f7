//! The explanation of a credential: its state, its history and its next steps.

use evermint_proto::json::Date;
use evermint_proto::v1;
use evermint_proto::v1::audit_record::Event;
use evermint_proto::v1::mint_event::End;
use serde::Serialize;

use super::audit::mint_result;
use super::{name, verdict_cell};
use crate::out::Render;
use crate::page::{Cell, Page, Tone, span};

/// The answer of `explain`.
#[derive(Debug, Serialize)]
pub struct Explanations {
    /// The cluster's time.
    pub server_time: Date,
    /// By key.
    pub credentials: Vec<Explanation>,
}

/// The explanation of one credential.
#[derive(Debug, Serialize)]
pub struct Explanation {
    /// The event that the credential waits for.
    pub waits_for: WaitsFor,
    /// The replica that mints it, with the reason; or the reason why there is none.
    pub owner: String,
    pub refresh: v1::RefreshStatus,
    /// The newest mints, oldest first.
    pub mints: Vec<v1::AuditRecord>,
    /// The reason why mints cannot be shown; empty if they can.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub mints_problem: String,
}

/// Events that a credential can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum WaitsFor {
    /// An operator has to act.
    Operator,
    /// The cluster has no leader with a majority.
    Quorum,
    /// Its shard has no owner.
    Owner,
    /// The issuer has to answer.
    Issuer,
    /// The replica that ran a mint in doubt has to return.
    LostReplica,
    /// The leader has to grant a ticket.
    Ticket,
    /// The next mint is not due yet.
    DueTime,
}

impl Explanation {
    /// `mints` are the newest audit records, oldest first. Readers of a single workspace get none.
    pub fn new(
        refresh: v1::RefreshStatus,
        mints: anyhow::Result<Vec<v1::AuditRecord>>,
        cluster: &v1::GetClusterStatusResponse,
    ) -> Self {
        let due = refresh.due_at_ms;
        let waits_for = match () {
            () if refresh.ticket.is_some() => WaitsFor::Issuer,
            () if refresh.doubt.is_none() && due.is_none() => WaitsFor::Operator,
            () if cluster.leader.is_none() || cluster.tolerated_failures.is_none() => {
                WaitsFor::Quorum
            }
            () if refresh.owner.is_none() => WaitsFor::Owner,
            () if refresh.doubt.as_ref().is_some_and(|d| !d.answer_lost) => WaitsFor::LostReplica,
            () if due <= Some(cluster.server_time_ms) => WaitsFor::Ticket,
            () => WaitsFor::DueTime,
        };
        let owner = match &refresh.owner {
            Some(owner) => {
                let replica = cluster.replicas.iter().find(|r| r.id == owner.replica);
                let address = replica.map(|r| format!(" ({})", r.api_address));
                format!(
                    "replica {}{}: the leader gave it shard {}, which contains the credential",
                    owner.replica,
                    address.unwrap_or_default(),
                    owner.shard
                )
            }
            None => "none: the leader gives the shard to a replica that answers".to_owned(),
        };
        let (mints, mints_problem) = match mints {
            Ok(mints) => (mints, String::new()),
            Err(error) => (Vec::new(), error.to_string()),
        };
        Self {
            waits_for,
            owner,
            mints,
            mints_problem,
            refresh,
        }
    }

    fn waits(&self, page: &Page) -> String {
        let refresh = &self.refresh;
        match self.waits_for {
            WaitsFor::Operator => "an operator: no mint is attempted before".to_owned(),
            WaitsFor::Quorum => "a leader with a majority of the voters".to_owned(),
            WaitsFor::Owner => "a replica that mints it".to_owned(),
            WaitsFor::Issuer => match &refresh.ticket {
                Some(ticket) => format!(
                    "the issuer: replica {} has been minting for {}",
                    ticket.replica,
                    span(page.age(ticket.granted_at_ms))
                ),
                None => "the issuer".to_owned(),
            },
            WaitsFor::LostReplica => {
                let ticket = refresh
                    .doubt
                    .as_ref()
                    .and_then(|doubt| doubt.ticket.as_ref());
                let replica = ticket.map_or_else(String::new, |ticket| ticket.replica.to_string());
                format!("replica {replica}, whose disk may have the answer of the issuer")
            }
            WaitsFor::Ticket => {
                let url = reqwest::Url::parse(&refresh.token_url).ok();
                let issuer = url.as_ref().and_then(reqwest::Url::host_str);
                format!(
                    "its turn at {}. While an issuer does not answer, one mint after the other tests it: \
                     `evermint provider refresh status` shows their errors",
                    issuer.unwrap_or("the issuer")
                )
            }
            WaitsFor::DueTime => "the time of its next mint".to_owned(),
        }
    }

    /// The coming events with their times, in order.
    pub(crate) fn next(&self) -> Vec<(u64, String)> {
        let refresh = &self.refresh;
        let mut next = Vec::new();
        if let Some(doubt) = &refresh.doubt {
            let retry = match doubt.answer_lost {
                true => "the old refresh token is tried again",
                false => "the old refresh token is tried again, unless the replica returned",
            };
            next.push((doubt.until_ms, retry.to_owned()));
        } else if let Some(due) = refresh.due_at_ms {
            let reason = name(refresh.due_reason());
            next.push((due, format!("the next mint ({reason})")));
        }
        if let Some(ticket) = &refresh.ticket {
            let end = ticket.granted_at_ms + ticket.ttl_ms;
            next.push((end, "the running mint ends at the latest".to_owned()));
        }
        if let Some(end) = refresh.expires_at_ms {
            next.push((
                end,
                "the current token expires, if no mint succeeds".to_owned(),
            ));
        }
        for (name, end) in &refresh.material_expires_at_ms {
            next.push((*end, format!("{name} expires; replace it before")));
        }
        next.sort();
        next
    }

    /// Everything that a person can do.
    pub(crate) fn remedy(&self) -> &str {
        match (self.refresh.remedy.as_str(), self.waits_for) {
            ("", WaitsFor::Quorum) => {
                "start the missing replicas; `evermint cluster status` shows them"
            }
            ("", WaitsFor::Owner) => "`evermint doctor` checks the replicas",
            ("", WaitsFor::LostReplica) => "start that replica again, with its disk",
            ("", _) => "nothing; `evermint provider refresh rotate` mints at once",
            (remedy, _) => remedy,
        }
    }

    /// The state without its cause. Times are relative to that of `page`.
    pub(crate) fn fields(&self, page: &Page) -> Vec<(&'static str, String)> {
        let refresh = &self.refresh;
        let token = match refresh.issued_at_ms {
            Some(at) => format!(
                "generation {}, minted {}",
                refresh.generation,
                page.when(at)
            ),
            None => "none yet".to_owned(),
        };
        vec![
            ("since", page.when(refresh.since_ms)),
            ("token", token),
            ("waits for", self.waits(page)),
            ("owner", self.owner.clone()),
        ]
    }

    /// The time and the result of each mint, the newest first.
    pub(crate) fn mints(&self) -> impl Iterator<Item = (&v1::AuditRecord, Cell)> {
        self.mints.iter().rev().filter_map(|record| {
            let Some(Event::Mint(mint)) = &record.event else {
                return None;
            };
            let tone = match mint.end() {
                End::Failed | End::InDoubt => Tone::Warn,
                _ => Tone::Plain,
            };
            let (result, reason) = (mint_result(mint), name(mint.reason()));
            let text = format!("{result} (replica {}, {reason})", mint.replica);
            Some((record, Cell::new(text, tone)))
        })
    }

    fn render(&self, page: &mut Page) {
        let refresh = &self.refresh;
        let mut fields = vec![
            ("provider", refresh.provider.as_str().into()),
            ("credential", refresh.credential_key.as_str().into()),
            ("verdict", verdict_cell(&name(refresh.verdict()))),
        ];
        let state = self.fields(page).into_iter();
        fields.extend(state.map(|(name, value)| (name, value.into())));
        if !refresh.cause.is_empty() {
            fields.push(("cause", refresh.cause.as_str().into()));
        }
        fields.push(("you can do", self.remedy().into()));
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
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{NOW, shown};
    use super::*;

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
        Explanation::new(status, Ok(vec![mint]), &cluster())
    }

    #[test]
    fn a_healthy_credential_waits_for_its_next_mint() {
        let answer = Explanations {
            server_time: Date(NOW),
            credentials: vec![explain(status())],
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
             you can do  nothing; `evermint provider refresh rotate` mints at once\n\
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
        let waits = Explanation::new(status(), Ok(Vec::new()), &lost).waits_for;
        assert_eq!(waits, WaitsFor::Quorum);
    }
}
