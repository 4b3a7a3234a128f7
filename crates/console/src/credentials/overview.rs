//! The console's start page: the cluster, its credentials and the newest events.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use axum::extract::Query;
use axum::response::Response;
use evermint_core::state::State as ClusterState;
use evermint_proto::v1;
use evermint_proto::v1::audit_record::Event;
use evermint_report::page::{Cell, Page, Tone, absolute, span};
use evermint_report::words::name;
use evermint_report::{audit, cluster};

use super::pages::{self, Overview};
use super::search::Filter;
use crate::connectors::problems;
use crate::html::html;
use crate::objects::{add_provider_button, subject};
use crate::visit::{Refusal, Visit};

/// Number of audit records to read.
const RECORDS: u32 = 200;
/// Maximum number of shown audit records.
const EVENTS: usize = 12;
const SECURITY_EVENTS: u32 = 6;
/// A replica without a heartbeat for longer is shown as silent, in milliseconds.
const SILENT: u64 = 3_000;

pub(super) async fn show(Query(filter): Query<Filter>, visit: Visit) -> Result<Response, Refusal> {
    let cluster = visit.call(v1::GetClusterStatusRequest::default()).await?;
    let records = if visit.may_audit() {
        Some(recent_records(&visit).await?)
    } else {
        None
    };
    let mut notices = problems::all(&visit).await?;

    let page = move |visit: &Visit| {
        let state = visit.view.state();
        let found = filter.find(&state, visit.view.now(), &visit.caller);
        let events = records.map(|records| {
            let times = visit.calendar();
            Vec::from_iter(records.iter().map(|record| event(record, &state, &times)))
        });
        // The page shows five, and its link to the others leads to the connectors.
        notices.splice(..0, super::refused_keys::notices(visit));
        let problems = found.problems + notices.len();
        let title = match problems {
            0 => "Credentials".to_owned(),
            n => format!("({n}) Credentials"),
        };
        let replicas = cluster.replicas.iter().map(|r| replica(r, &cluster));
        html(&Overview {
            frame: visit.live_frame(title),
            cluster: headline(&cluster, problems),
            warnings: cluster::warnings(&cluster, &visit.target()),
            notices,
            replicas: replicas.collect(),
            buttons: Vec::from_iter(add_provider_button(visit)),
            query: filter.q,
            group: filter.show,
            groups: found.groups,
            credentials: found.rows,
            first: found.first,
            total: found.total,
            previous: found.previous,
            next: found.next,
            events,
        })
    };
    visit.scan(page).await
}

/// The records to show, the newest first. Half of them are kept for security events, which routine
/// ones would bury. A credential's failed mints appear once.
async fn recent_records(visit: &Visit) -> Result<Vec<v1::AuditRecord>, Refusal> {
    let newest = |limit, only_security| v1::ListAuditRequest {
        newest: true,
        limit,
        only_security,
        ..Default::default()
    };
    let mut shown = visit.call(newest(SECURITY_EVENTS, true)).await?.records;

    let mut failed = BTreeSet::new();
    for record in visit
        .call(newest(RECORDS, false))
        .await?
        .records
        .into_iter()
        .rev()
    {
        let is_new = match &record.event {
            Some(Event::Mint(mint)) if mint.generation == 0 => {
                failed.insert((mint.provider_id.clone(), mint.credential_key.clone()))
            }
            _ => true,
        };
        if is_new && shown.len() < EVENTS && shown.iter().all(|r| r.number != record.number) {
            shown.push(record);
        }
    }
    shown.sort_by_key(|record| Reverse(record.number));
    Ok(shown)
}

/// The state of the cluster, after the number of `problems` with credentials if there are any.
fn headline(cluster: &v1::GetClusterStatusResponse, problems: usize) -> Cell {
    let of_cluster = cluster_state(cluster);
    let count = match problems {
        _ if of_cluster.tone() == Tone::Bad => return of_cluster,
        0 => return of_cluster,
        1 => "1 problem needs".to_owned(),
        n => format!("{n} problems need"),
    };
    let text = format!("{count} attention. {}", of_cluster.text());
    Cell::new(text, Tone::Warn)
}

fn cluster_state(cluster: &v1::GetClusterStatusResponse) -> Cell {
    let voters = cluster.replicas.iter().filter(|r| r.voter).count();
    match (cluster.leader, cluster.tolerated_failures) {
        (None, _) => Cell::new("No leader: tokens are served, but not renewed.", Tone::Bad),
        (Some(_), None) => Cell::new(
            "No majority: tokens are served, but not renewed.",
            Tone::Bad,
        ),
        (Some(_), Some(_)) if voters == 1 => "Single replica: no failover.".into(),
        (Some(id), Some(0)) => {
            let text = format!("Replica {id} leads. No other voter may fail.");
            Cell::new(text, Tone::Warn)
        }
        (Some(id), Some(n)) => {
            let text = format!(
                "Replica {id} leads. The cluster survives the loss of {n} of {voters} voters."
            );
            Cell::new(text, Tone::Good)
        }
    }
}

fn replica(replica: &v1::Replica, cluster: &v1::GetClusterStatusResponse) -> pages::ReplicaRow {
    let mut details = vec![format!("{} shards", replica.shards)];
    if let Some(lag) = replica.lag.filter(|lag| *lag > 0) {
        details.push(format!("{lag} entries behind"));
    }
    if let Some(ms) = replica.last_heard_ms.filter(|ms| *ms > SILENT) {
        details.push(format!("silent for {}", span(ms)));
    }
    details.push(replica.api_address.clone());
    pages::ReplicaRow {
        id: replica.id,
        role: if cluster.leader == Some(replica.id) {
            "leader"
        } else if replica.voter {
            "voter"
        } else {
            "standby"
        },
        health: match name(replica.health()).as_str() {
            // The health is unknown until a leader has reported it.
            "unspecified" => Cell::default(),
            "stable" => Cell::new("stable", Tone::Good),
            health => Cell::new(health, Tone::Warn),
        },
        details: details.join(" · "),
    }
}

fn event(record: &v1::AuditRecord, state: &ClusterState, times: &Page) -> pages::EventRow {
    let (event, object, result) = audit::summary(record);
    let credential = match &record.event {
        Some(Event::Mint(m)) => Some((m.provider_id.as_str(), m.credential_key.as_str())),
        Some(Event::Revocation(r)) => Some((r.provider_id.as_str(), r.credential_key.as_str())),
        Some(Event::Change(change)) => change.object.split_once(':'),
        Some(Event::Refused(_)) | None => None,
    };
    let known = credential.and_then(|(provider, key)| subject(state, provider.parse().ok()?, key));
    let (object, event, link) = match known {
        Some((name, link)) => (name, event, Some(link)),
        None if matches!(record.event, Some(Event::Mint(_))) => (object, event, None),
        // Without a credential, the event takes the object's column, so that the row reads
        // "create-sandbox default/demo".
        None => (event, object, None),
    };

    let text = match (&record.event, &record.by) {
        (Some(Event::Change(_)), Some(by)) => {
            format!("{event} by {}", audit::caller(&by.who, &by.name))
        }
        (Some(Event::Change(_)), None) => event,
        (Some(Event::Mint(mint)), _) => {
            let reason = name(mint.reason());
            format!("{} (replica {}, {reason})", result.text(), mint.replica)
        }
        _ => format!("{event}: {}", result.text()),
    };
    let tone = match result.tone() {
        Tone::Good => Tone::Plain,
        tone => tone,
    };
    pages::EventRow {
        id: format!("event-{}", record.number),
        when: times.when(record.at_ms),
        at: absolute(record.at_ms),
        object,
        link,
        text: Cell::new(text, tone),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_headline_is_green_only_while_nothing_is_broken() {
        let voter = v1::Replica {
            voter: true,
            ..Default::default()
        };
        let mut cluster = v1::GetClusterStatusResponse {
            leader: Some(1),
            tolerated_failures: Some(1),
            replicas: vec![voter; 3],
            ..Default::default()
        };
        assert_eq!(headline(&cluster, 0).tone(), Tone::Good);

        let broken = headline(&cluster, 2);
        assert_eq!(broken.tone(), Tone::Warn);
        assert!(broken.text().starts_with("2 problems need attention."));

        cluster.leader = None;
        assert_eq!(headline(&cluster, 2).tone(), Tone::Bad);
    }
}
