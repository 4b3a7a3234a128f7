//! The explanation of a credential, for `evermint explain` and the console: its state, its recent
//! mints, and what it is waiting for.

use evermint_core::key_command;
use evermint_core::strategy::Strategy;
use evermint_core::suggest;
use evermint_core::suggestion::{Suggestion, Target};
use evermint_proto::v1;
use evermint_proto::v1::audit_record::Event;
use evermint_proto::v1::mint_event::End;
use serde::Serialize;

use crate::audit::mint_result;
use crate::changes;
use crate::page::{Cell, Page, Row, Tone, span};
use crate::words::name;

/// The explanation of one credential.
#[derive(Debug, Serialize)]
pub struct Explanation {
    /// The event that the credential waits for.
    pub waits_for: WaitsFor,
    /// The replica that mints it, with the reason; or the reason why there is none.
    pub owner: String,
    /// Its status.
    pub refresh: v1::RefreshStatus,
    /// The newest mints, oldest first.
    pub mints: Vec<v1::AuditRecord>,
    /// The reason why mints cannot be shown; empty if they can.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub mints_problem: String,
    #[serde(skip)]
    target: Target,
}

/// Events that a credential can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum WaitsFor {
    /// An operator has to act.
    Operator,
    /// The cluster has no leader with a majority.
    Quorum,
    /// Its shard has no owner that can mint.
    Owner,
    /// The issuer has to answer.
    Issuer,
    /// The replica that ran a mint in doubt has to return.
    LostReplica,
    /// The leader has to grant a ticket.
    Ticket,
    /// The next mint is not due yet.
    DueTime,
    /// Its command runs only at a rotation, or when an API refuses the key.
    Request,
}

/// The remedy in a status, with commands that the reader can paste. Empty if there is none.
pub fn remedy(refresh: &v1::RefreshStatus, target: &Target) -> String {
    const SEPARATOR: &str = "; also: ";
    let target = target.in_workspace(&refresh.workspace);

    let parts = refresh
        .remedy
        .split(SEPARATOR)
        .map(|part| match Suggestion::parse(part) {
            Some(command) => target.aim(command).line(),
            None => target.complete(part),
        });
    Vec::from_iter(parts).join(SEPARATOR)
}

/// Says why `owner` mints a credential, and which replicas could not.
fn ownership_reason(owner: &v1::Owner, failover: Option<&v1::Failover>) -> String {
    let Some(failover) = failover.filter(|failover| !failover.failed.is_empty()) else {
        return format!(
            "the leader gave it shard {}, which contains the credential",
            owner.shard
        );
    };

    let mut parts = vec![match failover.substitute {
        Some(substitute) if substitute == owner.replica => {
            "it took over this credential".to_owned()
        }
        Some(substitute) => {
            format!("it makes the next attempt; replica {substitute} minted the last token")
        }
        None => "it makes the next attempt".to_owned(),
    }];
    for attempt in &failover.failed {
        parts.push(format!(
            "replica {} could not mint it ({})",
            attempt.replica, attempt.cause
        ));
    }
    parts.join("; ")
}

impl Explanation {
    /// Builds the explanation. `mints` are the newest audit records of mints, oldest first, or the
    /// reason why the caller cannot read them.
    pub fn new(
        refresh: v1::RefreshStatus,
        mints: anyhow::Result<Vec<v1::AuditRecord>>,
        cluster: &v1::GetClusterStatusResponse,
        target: &Target,
    ) -> Self {
        let due = refresh.due_at_ms;
        let replica = |id| cluster.replicas.iter().find(|replica| replica.id == id);
        let owning = refresh.owner.as_ref().and_then(|o| replica(o.replica));
        let is_impaired = owning.is_some_and(|r| {
            !r.problem.is_empty() && matches!(r.health(), v1::Health::Silent | v1::Health::Lost)
        });
        let minter = refresh.ticket.as_ref().and_then(|t| replica(t.replica));
        let is_minter_lost = minter.is_some_and(|r| r.health() == v1::Health::Lost);

        let is_key_command = refresh.strategy == Strategy::Exec.as_str()
            && refresh.public_material.contains_key(key_command::FORMAT);

        // The first condition that holds decides.
        let waits_for = match () {
            () if is_impaired && due.is_some() => WaitsFor::Owner,
            () if is_minter_lost => WaitsFor::LostReplica,
            () if refresh.ticket.is_some() => WaitsFor::Issuer,
            () if due.is_none() && is_key_command => WaitsFor::Request,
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
                let address = owning.map_or_default(|r| format!(" ({})", r.api_address));
                let reason = ownership_reason(owner, refresh.failover.as_ref());
                format!("replica {}{address}: {reason}", owner.replica)
            }
            None => "none yet: the leader will assign the shard to a reachable replica".to_owned(),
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
            target: target.in_workspace(&refresh.workspace),
            refresh,
        }
    }

    fn waits(&self, page: &Page) -> String {
        let refresh = &self.refresh;
        match self.waits_for {
            WaitsFor::Operator => {
                "an operator: no mint is attempted until the cause is fixed".to_owned()
            }
            WaitsFor::Quorum => "a leader with a majority of the voters".to_owned(),
            WaitsFor::Owner => "a healthy replica to take over minting".to_owned(),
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
                    .and_then(|doubt| doubt.ticket.as_ref())
                    .or(refresh.ticket.as_ref());
                let replica = ticket.map_or_else(String::new, |ticket| ticket.replica.to_string());
                format!("replica {replica}, whose disk may hold the issuer's response")
            }
            WaitsFor::Ticket => {
                let url = url::Url::parse(&refresh.token_url).ok();
                let issuer = url.as_ref().and_then(url::Url::host_str);
                let issuer = issuer.unwrap_or("the issuer");
                match &refresh.blocked_by {
                    Some(reason) => format!("its turn at {issuer}: {reason}"),
                    None => format!("its turn at {issuer}"),
                }
            }
            WaitsFor::Request => "a rotation or a refusal, because its interval is off".to_owned(),
            WaitsFor::DueTime => "the time of its next mint".to_owned(),
        }
    }

    /// The coming events with their times, in order.
    pub fn next(&self) -> Vec<(u64, String)> {
        let refresh = &self.refresh;
        let mut next = Vec::new();
        if let Some(doubt) = &refresh.doubt {
            let retry = if doubt.answer_lost {
                "the old refresh token is tried again"
            } else {
                "the old refresh token is tried again, unless the replica is back by then"
            };
            next.push((doubt.until_ms, retry.to_owned()));
        } else if let Some(due) = refresh.due_at_ms {
            let reason = name(refresh.due_reason());
            next.push((due, format!("the next mint ({reason})")));
        }
        if let Some(ticket) = &refresh.ticket {
            let end = ticket.granted_at_ms + ticket.ttl_ms;
            next.push((end, "the running mint times out".to_owned()));
        }
        if let Some(end) = refresh.expires_at_ms {
            next.push((
                end,
                "the current token expires, if no mint succeeds".to_owned(),
            ));
        }
        for (name, end) in &refresh.material_expires_at_ms {
            next.push((*end, format!("{name} expires; replace it before then")));
        }
        next.sort();
        next
    }

    /// What an operator can do: the remedy in the status, or else one for what the credential is
    /// waiting for.
    pub fn remedy(&self) -> String {
        let Self {
            refresh, target, ..
        } = self;
        if !refresh.remedy.is_empty() {
            return remedy(refresh, target);
        }

        let rotate = target.aim(suggest!(
            "provider rotate {} --credential-key {}",
            refresh.provider,
            refresh.credential_key
        ));
        match self.waits_for {
            WaitsFor::Quorum => format!(
                "start the missing replicas; {} shows them",
                target.aim(suggest!("cluster status"))
            ),
            WaitsFor::Owner => format!("{} checks the replicas", target.aim(suggest!("doctor"))),
            WaitsFor::LostReplica => "start that replica again, with its disk".to_owned(),
            _ if !changes::problem(refresh).is_empty() => {
                format!("remove the cause, and the mint is retried; to retry now, run {rotate}")
            }
            WaitsFor::Issuer | WaitsFor::Ticket if refresh.verdict() == v1::Verdict::Expired => {
                format!(
                    "{} checks the replicas and the issuer; start a failed replica again with its disk",
                    target.aim(suggest!("doctor"))
                )
            }
            _ => match changes::untested(refresh) {
                Some(change) => change.remedy().to_owned(),
                None if self.follows_refusal() => {
                    "an API refused the previous token; if it refuses this one too, check the \
                     account's roles, and the token's scopes and audience"
                        .to_owned()
                }
                None => format!("no problem is known; to mint now, run {rotate}"),
            },
        }
    }

    /// Whether the newest mint has replaced a token that an API refused.
    fn follows_refusal(&self) -> bool {
        let newest = self.mints.last().and_then(|record| record.event.as_ref());
        matches!(newest, Some(Event::Mint(mint))
            if mint.reason() == v1::Reason::Rejected && mint.end() == End::Committed)
    }

    /// The state without its cause. Times are relative to that of `page`.
    pub fn fields(&self, page: &Page) -> Row {
        let refresh = &self.refresh;
        let token = match refresh.issued_at_ms {
            Some(at) => format!(
                "generation {}, minted {}",
                refresh.generation,
                page.when(at)
            ),
            None => "none yet".to_owned(),
        };
        let mut fields = vec![
            ("since", page.when(refresh.since_ms).into()),
            ("token", token.into()),
            ("waits for", self.waits(page).into()),
            ("owner", self.owner.as_str().into()),
        ];
        if let Some(state) = changes::untested(refresh) {
            fields.push(("change", state.description().into()));
        }
        fields
    }

    /// The time and the result of each mint, the newest first.
    pub fn mints(&self) -> impl Iterator<Item = (&v1::AuditRecord, Cell)> {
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
}
