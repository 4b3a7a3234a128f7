//! The display of the demonstration `evermint dev`. It takes snapshots of the cluster, draws the
//! newest one on a terminal, and turns the differences between two into event lines.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use evermint_core::audit::{AuditEvent, MintEnd};
use evermint_core::id::{CredentialId, ReplicaId};
use evermint_core::port::StateView as _;
use evermint_core::state::State;
use evermint_report::page;
use evermint_report::page::{Cell, Page, Tone};
use evermint_report::words::verdict_cell;

use crate::cluster::{DemoCluster, DemoReplica};
use crate::model_calls::Counts;

/// Events that are kept for the screen.
const EVENTS_MAX: usize = 50;

/// Events with their time since the start, one line each.
pub(super) struct Events {
    started: Instant,
    lines: VecDeque<String>,
}

impl Events {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            lines: VecDeque::new(),
        }
    }

    pub(super) fn add(&mut self, event: &str) {
        let at = self.started.elapsed().as_secs_f64();
        let event = event.replace(char::is_control, " ");
        self.lines.push_back(format!("{at:6.1} s  {event}\n"));
        if self.lines.len() > EVENTS_MAX {
            self.lines.pop_front();
        }
    }

    /// Removes the events and returns them as text.
    pub(super) fn take(&mut self) -> String {
        self.lines.drain(..).collect()
    }

    /// The last events, at most `count`, each cut to `columns`.
    fn last(&self, count: usize, columns: usize) -> String {
        let skipped = self.lines.len().saturating_sub(count);
        let lines = self.lines.range(skipped..);
        lines
            .flat_map(|line| line.trim_end().chars().take(columns).chain(['\n']))
            .collect()
    }
}

/// Puts the snapshot, as many events as fit, and the commands on a screen of this size.
pub(super) fn fit(
    snapshot: &str,
    events: &Events,
    commands: &str,
    (columns, rows): (usize, usize),
) -> String {
    let fixed = format!("{snapshot}\n\n{commands}").lines().count();
    let events = events.last(rows.saturating_sub(fixed).max(3), columns);
    let text = format!("{snapshot}\n{events}\n{commands}");
    text.lines().take(rows).collect::<Vec<_>>().join("\n")
}

/// The demonstration at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DemoSnapshot {
    now_ms: u64,
    calls: Counts,
    leader: Option<ReplicaId>,
    term: u64,
    replicas: Vec<ReplicaLine>,
    credentials: BTreeMap<String, CredentialLine>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct ReplicaLine {
    id: ReplicaId,
    url: String,
    is_running: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct CredentialLine {
    status: &'static str,
    /// Why the last mint failed; empty if it did not.
    cause: String,
    generation: u64,
    minted_by: Option<ReplicaId>,
    expires_at_ms: Option<u64>,
    /// When the next mint is due.
    due_at_ms: Option<u64>,
    is_minting: bool,
}

impl DemoSnapshot {
    /// Reads the state of the replica that has the newest one.
    pub(super) fn take(cluster: &DemoCluster, calls: Counts) -> Self {
        let Some(replica) = cluster.newest() else {
            return Self::default();
        };
        let (status, state) = (replica.raft(), replica.node.state());
        let line = |member: &DemoReplica| ReplicaLine {
            id: member.id,
            url: member.url(),
            is_running: member.is_running(),
        };
        let replicas: Vec<_> = cluster.members.iter().map(line).collect();
        let is_running = |id: &ReplicaId| replicas.iter().any(|r| r.id == *id && r.is_running);
        let now_ms = replica.node.now().0;
        Self {
            now_ms,
            calls,
            leader: status.leader.filter(is_running),
            term: status.term,
            credentials: credentials(&state, now_ms),
            replicas,
        }
    }

    /// The changes since `before`, one line each.
    pub(super) fn changes_since(&self, before: &Self) -> Vec<String> {
        let mut lines = Vec::new();
        if self.leader != before.leader {
            lines.push(match self.leader {
                Some(id) => format!("replica {id} is the leader (term {})", self.term),
                None => "there is no leader".to_owned(),
            });
        }
        for (now, was) in self.replicas.iter().zip(&before.replicas) {
            if now.is_running && !was.is_running {
                lines.push(format!("replica {} is running again", now.id));
            }
        }
        for (name, row) in &self.credentials {
            lines.extend(row.change_since(name, before.credentials.get(name)));
        }
        if self.calls.succeeded > 0 && before.calls.succeeded == 0 {
            lines.push("the first model call succeeded".to_owned());
        }
        if self.calls.failed > before.calls.failed {
            lines.push(format!("a model call failed: {}", self.calls.failure));
        }
        lines
    }

    pub(super) fn render(&self, page: &mut Page) {
        page.set_now(self.now_ms);
        page.line("k: kill the leader   q: quit");
        page.line("");
        let failed = match self.calls.failed {
            0 => Tone::Good,
            _ => Tone::Bad,
        };
        page.table([&self.calls], "", |calls, _| {
            vec![
                ("MODEL CALLS", calls.succeeded.into()),
                ("FAILED", Cell::new(calls.failed.to_string(), failed)),
            ]
        });
        page.line("");
        page.table(&self.replicas, "no replica is running", |replica, _| {
            self.replica(replica)
        });
        page.line("");
        page.table(&self.credentials, "no credentials", |(name, row), page| {
            row.cells(name, page)
        });
    }

    fn replica(&self, replica: &ReplicaLine) -> page::Row {
        let role = match (replica.is_running, self.leader == Some(replica.id)) {
            (false, _) => Cell::new("killed", Tone::Bad),
            (true, true) => Cell::new("leader", Tone::Good),
            (true, false) => "follower".into(),
        };
        vec![
            ("REPLICA", replica.id.0.into()),
            ("ROLE", role),
            ("API", replica.url.as_str().into()),
        ]
    }
}

impl CredentialLine {
    /// The event line for a new token or, failing that, for a new status.
    fn change_since(&self, name: &str, before: Option<&Self>) -> Option<String> {
        if self.generation != before.map_or(0, |row| row.generation) {
            let by = self
                .minted_by
                .map_or_else(String::new, |id| format!(", minted by replica {id}"));
            return Some(format!("{name}: generation {}{by}", self.generation));
        }
        before.filter(|row| row.status != self.status)?;
        Some(match self.cause.as_str() {
            "" => format!("{name}: {}", self.status),
            cause => format!("{name}: {}: {cause}", self.status),
        })
    }

    fn cells(&self, name: &str, page: &Page) -> page::Row {
        let expires = self.expires_at_ms.map(|at| page.end(Some(at)));
        let minted_by = self.minted_by.map(|id| format!("replica {id}"));
        let next_mint = if self.is_minting {
            Cell::new("minting", Tone::Warn)
        } else {
            page.when_any(self.due_at_ms)
        };
        vec![
            ("CREDENTIAL", name.into()),
            ("STATUS", verdict_cell(self.status)),
            ("GENERATION", self.generation.into()),
            ("EXPIRES", expires.into()),
            ("NEXT MINT", next_mint),
            ("MINTED BY", minted_by.into()),
        ]
    }
}

fn credentials(state: &State, now_ms: u64) -> BTreeMap<String, CredentialLine> {
    let now = evermint_core::time::UnixMs(now_ms);
    let named = state.credentials.values().filter_map(|credential| {
        let provider = state.providers.get(&credential.id.provider)?;
        let (refresh, value) = (credential.refresh.as_ref(), credential.value.as_ref());
        let line = CredentialLine {
            status: credential.verdict(now).as_str(),
            cause: refresh.map_or_else(String::new, |r| r.health().cause.clone()),
            generation: credential.generation.0,
            minted_by: minted_by(state, &credential.id),
            expires_at_ms: value.and_then(|v| v.expires_at).map(|at| at.0),
            due_at_ms: credential.due().map(|(at, _)| at.0),
            is_minting: credential.ticket().is_some(),
        };
        Some((format!("{}/{}", provider.name, credential.id.key), line))
    });
    named.collect()
}

/// The replica that minted the current token, according to the audit trail.
fn minted_by(state: &State, id: &CredentialId) -> Option<ReplicaId> {
    let mut newest_first = state.audit.values().rev();
    newest_first.find_map(|record| match &record.event {
        AuditEvent::Mint {
            credential,
            replica,
            end: MintEnd::Committed(_),
            ..
        } if credential == id => Some(*replica),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use evermint_report::page::Style;

    use super::*;

    const NAME: &str = "model-api/MODEL_TOKEN";

    fn snapshot() -> DemoSnapshot {
        let replica = |id: u64| ReplicaLine {
            id: ReplicaId(id),
            url: format!("http://127.0.0.1:{}", 7433 + 10 * id),
            is_running: true,
        };
        let row = CredentialLine {
            status: "fresh",
            cause: String::new(),
            generation: 3,
            minted_by: Some(ReplicaId(2)),
            expires_at_ms: Some(1_012_000),
            due_at_ms: Some(1_006_000),
            is_minting: false,
        };
        DemoSnapshot {
            now_ms: 1_000_000,
            calls: Counts {
                succeeded: 52,
                ..Counts::default()
            },
            leader: Some(ReplicaId(1)),
            term: 1,
            replicas: [1, 2].map(replica).into(),
            credentials: [(NAME.to_owned(), row)].into(),
        }
    }

    fn changed(change: impl FnOnce(&mut DemoSnapshot)) -> Vec<String> {
        let before = snapshot();
        let mut after = snapshot();
        change(&mut after);
        after.changes_since(&before)
    }

    #[test]
    fn the_view_fits_eighty_columns() {
        let style = Style {
            width: Some(80),
            color: false,
        };
        let mut page = Page::new(style, 0);
        snapshot().render(&mut page);
        assert_eq!(
            page.text(),
            "k: kill the leader   q: quit\n\
             \n\
             MODEL CALLS  FAILED\n\
             52           0\n\
             \n\
             REPLICA  ROLE      API\n\
             1        leader    http://127.0.0.1:7443\n\
             2        follower  http://127.0.0.1:7453\n\
             \n\
             CREDENTIAL             STATUS  GENERATION  EXPIRES  NEXT MINT  MINTED BY\n\
             model-api/MODEL_TOKEN  fresh   3           in 12 s  in 6 s     replica 2\n"
        );
    }

    #[test]
    fn each_change_is_one_line() {
        assert_eq!(changed(|_| {}), Vec::<String>::new());
        let new_leader = changed(|after| {
            after.leader = Some(ReplicaId(2));
            after.term = 2;
        });
        assert_eq!(new_leader, ["replica 2 is the leader (term 2)"]);
        let minted = changed(|after| {
            after.credentials.get_mut(NAME).unwrap().generation = 4;
        });
        assert_eq!(
            minted,
            ["model-api/MODEL_TOKEN: generation 4, minted by replica 2"]
        );
        let in_doubt = changed(|after| {
            let row = after.credentials.get_mut(NAME).unwrap();
            row.status = "in-doubt";
            row.cause = "replica 2 was lost".into();
        });
        assert_eq!(
            in_doubt,
            ["model-api/MODEL_TOKEN: in-doubt: replica 2 was lost"]
        );
        let failed = changed(|after| {
            after.calls.failed = 1;
            after.calls.failure = "503: no token".into();
        });
        assert_eq!(failed, ["a model call failed: 503: no token"]);
    }

    #[test]
    fn the_screen_shows_the_last_events_that_fit() {
        let mut events = Events::new();
        for i in 0..100 {
            events.add(&format!("event {i}"));
        }
        let text = fit("state\n", &events, "commands\n", (15, 9));
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 9, "{text}");
        assert_eq!((lines[0], lines[8]), ("state", "commands"));
        assert!(lines[2].ends_with("  event") && lines[6].ends_with("  event"));
        let small = fit("state\n", &events, "commands\n", (80, 4));
        assert!(small.ends_with("event 98"), "{small}");
    }
}
