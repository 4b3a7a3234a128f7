//! Plots of mints and failures from the audit trail, and of the time until tokens expire.

use askama::Template;
use axum::response::Response;
use evermint_core::audit::{AuditEvent, MintEnd, Trail};
use evermint_core::state::State;
use evermint_core::time::{UnixMs, millis};
use evermint_process::duration::Time;
use evermint_proto::v1;
use evermint_report::page::span;

use super::chart::{Bar, Chart, percent};
use crate::html::table::Group;
use crate::html::{Class as _, Frame, html};
use crate::visit::{Refusal, Visit, Workspaces};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// The periods of the plots: name, length and length of a bar in milliseconds.
const PERIODS: [(&str, u64, u64); 5] = [
    ("5 minutes", 5 * MINUTE, 10_000),
    ("1 hour", HOUR, MINUTE),
    ("6 hours", 6 * HOUR, 5 * MINUTE),
    ("24 hours", DAY, 30 * MINUTE),
    ("7 days", 7 * DAY, 3 * HOUR),
];
const DEFAULT_PERIOD: usize = 1;

/// The buckets for remaining lifetimes: the upper bound of each in milliseconds, and its label.
const CLASSES: [(u64, &str); 7] = [
    (0, "expired"),
    (5 * MINUTE, "5m"),
    (30 * MINUTE, "30m"),
    (HOUR, "1h"),
    (DAY, "1d"),
    (30 * DAY, "30d"),
    (u64::MAX, "later"),
];

#[derive(Template)]
#[template(path = "plots.html")]
struct PlotsPage {
    frame: Frame,
    /// Empty if the user may not read the audit trail.
    periods: Vec<Group>,
    charts: Vec<Chart>,
}

pub(crate) async fn show(visit: Visit) -> Result<Response, Refusal> {
    let page = |visit: &Visit| {
        let (state, now) = (visit.view.state(), visit.view.now());
        let chosen = PERIODS.iter().find(|p| p.0 == visit.param("period"));
        let chosen = *chosen.unwrap_or(&PERIODS[DEFAULT_PERIOD]);
        let mut page = PlotsPage {
            frame: visit.frame("Plots"),
            periods: Vec::new(),
            charts: Vec::new(),
        };
        if visit.may_audit() {
            for (name, ..) in PERIODS {
                let link = visit.with(&[("period", name)]);
                page.periods
                    .push(Group::variant(name.to_owned(), link, name == chosen.0));
            }
            page.charts.extend(mints(&state, now, chosen));
        }
        page.charts.push(expiry(visit, &state, now));
        html(&page)
    };
    Ok(visit.scan(page).await?)
}

/// The charts of mints that succeeded, and of those that failed.
fn mints(state: &State, now: UnixMs, (period, length, step): (&str, u64, u64)) -> [Chart; 2] {
    // From the newest bar to the oldest: committed and failed mints.
    let mut counts = vec![[0_u64; 2]; (length / step) as usize];
    let mut oldest = None;
    let date = state.date(now);
    for record in state.audit.values() {
        let age = millis(date.since(record.at));
        if record.trail == Trail::Routine {
            oldest.get_or_insert(age);
        }
        if let AuditEvent::Mint {
            end, unrecorded, ..
        } = &record.event
            && let Some([minted, failed]) = counts.get_mut((age / step) as usize)
        {
            *minted += u64::from(matches!(end, MintEnd::Committed(_)));
            *failed += u64::from(matches!(end, MintEnd::Failed(_) | MintEnd::InDoubt));
            *failed += u64::from(*unrecorded);
        }
    }

    // The trail keeps a limited number of records. If older ones were removed, the start of the
    // period has no data.
    let is_cut = state.meta.anchor(Trail::Routine).number > 0;
    let known = oldest.filter(|age| is_cut && *age < length);
    let ago = |ms: u64| match ms {
        0 => "now".to_owned(),
        ms => format!("{} ago", Time::millis(ms)),
    };

    let charts = [
        ("mints", "Mints", "good"),
        ("failures", "Failed mints", "bad"),
    ];
    std::array::from_fn(|column| {
        let (id, title, tone) = charts[column];
        let bars = (0..length / step).rev().map(|n| Bar {
            label: format!("{} to {}", ago((n + 1) * step), ago(n * step)),
            count: counts[n as usize][column],
            tone,
        });
        let total: u64 = counts.iter().map(|bar| bar[column]).sum();
        let time = known.map_or_else(
            || period.to_owned(),
            |age| format!("{}, as the audit trail has no older mints", span(age)),
        );
        let summary = format!(
            "{total} in the last {time}. A bar is {}.",
            Time::millis(step)
        );
        let ticks = [
            (0.0, "start", length),
            (0.5, "middle", length / 2),
            (1.0, "end", 0),
        ];
        Chart {
            ticks: ticks
                .map(|(x, side, ms)| (percent(x), side, ago(ms)))
                .into(),
            unknown: known.map(|age| percent(1.0 - age as f64 / length as f64)),
            id,
            title,
            summary,
            bars: bars.collect(),
        }
    })
}

/// The chart of the remaining lifetimes of the tokens that the user may see.
fn expiry(visit: &Visit, state: &State, now: UnixMs) -> Chart {
    let readable = Workspaces::for_method::<v1::ListRefreshesRequest>(&visit.caller);
    let mut counts = [0_u64; CLASSES.len()];
    let credentials = state
        .credentials_of_named_providers()
        .chain(state.connections_expiring(now..=UnixMs(u64::MAX)));
    for credential in credentials.filter(|c| readable.contains(&c.workspace)) {
        let Some(end) = credential.value.as_ref().and_then(|value| value.expires_at) else {
            continue;
        };
        let left = end.0.saturating_sub(now.0);

        // The token of an idle connection expires on purpose.
        let provider = || state.providers.get(&credential.id.provider);
        if left > 0 || provider().is_some_and(|provider| provider.is_plain()) {
            counts[CLASSES.partition_point(|(end, _)| *end < left)] += 1;
        }
    }

    let bars = CLASSES.iter().zip(counts).map(|((end, label), count)| Bar {
        label: match *end {
            0 | u64::MAX => (*label).to_owned(),
            _ => format!("within {label}"),
        },
        count,
        tone: if *end == 0 { "bad" } else { "good" },
    });
    let total: u64 = counts.iter().sum();
    let summary = format!(
        "{total} tokens have an expiry, and {} of them have expired. Idle connections are left out.",
        counts[0]
    );
    let middle = |n: usize| percent((n as f64 + 0.5) / CLASSES.len() as f64);
    let ticks = CLASSES.iter().enumerate();
    let ticks = ticks.map(|(n, (_, label))| (middle(n), "middle", (*label).to_owned()));
    Chart {
        ticks: ticks.collect(),
        unknown: None,
        id: "expiry",
        title: "Time to expiry",
        summary,
        bars: bars.collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evermint_core::audit::{AuditDigest, AuditRecord};
    use evermint_core::credential::Reason;
    use evermint_core::id::{CredentialId, Position, ProviderId, ReplicaId, TicketId};

    use super::*;

    #[test]
    fn a_recent_mint_is_plotted_while_the_cluster_clock_is_ahead() {
        let mut state = State::default();
        state.meta.clock_ahead_ms = DAY;
        let now = UnixMs(100 * DAY);
        let record = AuditRecord {
            number: 1,
            position: Position(1),
            at: state.date(now),
            by: None,
            event: AuditEvent::Mint {
                credential: CredentialId {
                    provider: ProviderId(1),
                    key: "TOKEN".parse().unwrap(),
                },
                ticket: TicketId(1),
                replica: ReplicaId(1),
                reason: Reason::Due,
                granted_at: state.date(now),
                end: MintEnd::InDoubt,
                unrecorded: 0,
            },
            previous: AuditDigest::default(),
            trail: Trail::Routine,
            involved: None,
        };
        state.audit.insert(1, Arc::new(record));

        let [_, failed] = mints(&state, now, PERIODS[DEFAULT_PERIOD]);

        assert!(
            failed.summary.starts_with("1 in the last 1 hour"),
            "{}",
            failed.summary
        );
    }
}
