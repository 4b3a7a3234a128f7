//! The output of `evermint cluster status` and `evermint cluster settings`.

use std::collections::BTreeMap;

use evermint_proto::v1;
use evermint_report::cluster::{replica_row, tolerance, warnings};
use evermint_report::page::{Cell, Form, Page, Tone, span};
use evermint_report::words::name;

use crate::common::hints;
use crate::common::out::Render;
use crate::common::view::text_cell;

/// Lists each version with the replicas that run it.
fn versions(replicas: &[v1::Replica]) -> String {
    let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for replica in replicas {
        groups
            .entry(evermint_report::words::text_or(&replica.version, "unknown").to_owned())
            .or_default()
            .push(replica.id.to_string());
    }

    let parts: Vec<String> = groups
        .iter()
        .map(|(version, ids)| format!("{version} on {}", ids.join(", ")))
        .collect();
    parts.join("; ")
}

fn render_fields(status: &v1::GetClusterStatusResponse, page: &mut Page) {
    let leader = match status.leader {
        Some(id) => Cell::from(format!("replica {id}, term {}", status.term)),
        None => Cell::new("none", Tone::Bad),
    };
    let staleness = match status.staleness_ms {
        Some(ms) => page.detail(span(ms)),
        None => Cell::new("unknown; no leader was reached yet", Tone::Bad),
    };
    let counts = status.counts.unwrap_or_default();

    let answered_by = format!(
        "replica {} ({}), evermint {}",
        status.replica,
        name(status.role()),
        status.version
    );
    let log = format!(
        "applied {} of {}, snapshot at {}",
        status.applied_index, status.last_log_index, status.snapshot_index
    );
    let objects = format!(
        "providers {}, credentials {} ({} minting), routes {}, sandboxes {}",
        counts.providers, counts.credentials, counts.tickets, counts.routes, counts.sandboxes
    );
    page.filled_fields(vec![
        ("answered by", page.detail(answered_by)),
        ("leader", page.detail(leader)),
        ("tolerance", tolerance(status)),
        ("staleness", staleness),
        ("position", page.detail(status.position)),
        ("log", page.detail(log)),
        ("objects", page.detail(objects)),
        ("versions", text_cell(&versions(&status.replicas))),
    ]);
    if status.feature_level > 0 {
        page.fields(&[("feature level", u64::from(status.feature_level).into())]);
    }
    if !status.state_hash.is_empty() {
        page.fields(&[("state hash", status.state_hash.as_str().into())]);
    }
}

impl Render for v1::GetClusterStatusResponse {
    fn render(&self, page: &mut Page) {
        page.set_now(self.server_time_ms);
        let is_one_line = page.form() == Form::Short && self.replicas.len() == 1;
        if is_one_line {
            page.line(format!(
                "replica {} (evermint {}) runs alone, without failover",
                self.replica, self.version
            ));
        } else {
            render_fields(self, page);
        }

        let backups = self
            .replicas
            .iter()
            .filter_map(|replica| replica.last_backup_ms);
        if let Some(newest) = backups.max().filter(|_| !is_one_line) {
            page.fields(&[("last backup", page.when(newest).into())]);
        }
        for warning in warnings(self, &hints::target()) {
            page.line(warning);
        }

        if !is_one_line {
            page.line("");
            page.table(
                &self.replicas,
                "no members; this replica is not in a cluster",
                |replica, page| replica_row(self, replica, page),
            );
        }
    }
}

impl Render for v1::Settings {
    /// In the spelling of `cluster settings set` and of the configuration file.
    fn render(&self, page: &mut Page) {
        page.fields(&[
            ("shards", u64::from(self.shards).into()),
            ("ticket_ttl", span(self.ticket_ttl_ms).into()),
            ("ticket_margin", span(self.ticket_margin_ms).into()),
            ("doubt_wait", span(self.doubt_wait_ms).into()),
            ("backoff_base", span(self.backoff_base_ms).into()),
            ("backoff_cap", span(self.backoff_cap_ms).into()),
            ("default_lifetime", span(self.default_lifetime_ms).into()),
            ("audit_retention", u64::from(self.audit_retention).into()),
            (
                "audit_routine_retention",
                u64::from(self.audit_routine_retention).into(),
            ),
            ("audit_max_age", span(self.audit_max_age_ms).into()),
        ]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::view::tests::{NOW, shown};

    #[test]
    fn the_cluster_is_told_with_its_members() {
        let replica = |id: u64, lag| v1::Replica {
            id,
            peer_address: format!("10.0.0.{id}:7444"),
            api_address: format!("https://10.0.0.{id}:7443"),
            voter: id != 3,
            shards: 85,
            version: if id == 3 { "" } else { "0.1.6" }.to_owned(),
            feature_level: if id == 3 { 6 } else { 7 },
            lag: Some(lag),
            last_heard_ms: Some(120),
            clock_ahead_ms: (id == 3).then_some(-7_200_000),
            last_backup_ms: (id < 3).then_some(NOW - id * 3_600_000),
            backup_problem: if id == 2 {
                "No space left on device".to_owned()
            } else {
                String::new()
            },
            standby_reason: if id == 3 {
                "it has just joined".to_owned()
            } else {
                String::new()
            },
            ..Default::default()
        };
        let status = v1::GetClusterStatusResponse {
            replica: 1,
            role: v1::Role::Leader as i32,
            term: 4,
            leader: Some(1),
            tolerated_failures: Some(1),
            replicas: vec![replica(1, 0), replica(2, 0), replica(3, 7)],
            position: 210,
            last_log_index: 42,
            applied_index: 42,
            staleness_ms: Some(3),
            server_time_ms: NOW,
            unowned_shards: 1,
            chosen_voters: vec![1, 2],
            version: "0.1.0".into(),
            ..Default::default()
        };
        assert_eq!(
            shown(&status),
            "answered by  replica 1 (leader), evermint 0.1.0\n\
             leader       replica 1, term 4\n\
             tolerance    1 of 2 voters can fail\n\
             staleness    3 ms\n\
             position     210\n\
             log          applied 42 of 42, snapshot at 0\n\
             objects      providers 0, credentials 0 (0 minting), routes 0, sandboxes 0\n\
             versions     0.1.6 on 1, 2; unknown on 3\n\
             last backup  60 min ago\n\
             replica 2 cannot make its scheduled backups: No space left on device\n\
             shards without an owner: 1; their credentials are not minted\n\
             the wall clock of replica 3 is 2 h behind the cluster clock\n\
             an operator chose the voters: 1, 2; no standby replaces a lost one until you run \
             `evermint cluster voters auto`\n\
             replica 3 is a standby: it has just joined\n\
             \n\
             REPLICA  ROLE     SHARDS  LAG  HEARTBEAT   API                    PEER\n\
             1        leader   85      0    120 ms ago  https://10.0.0.1:7443  10.0.0.1:7444\n\
             2        voter    85      0    120 ms ago  https://10.0.0.2:7443  10.0.0.2:7444\n\
             3        standby  85      7    120 ms ago  https://10.0.0.3:7443  10.0.0.3:7444\n"
        );

        let style = evermint_report::page::Style {
            width: None,
            color: false,
        };
        let mut page = Page::new(style, NOW).in_form(Form::Short);
        status.render(&mut page);
        let short = page.text();
        assert!(
            short.starts_with("tolerance  1 of 2 voters can fail\nversions "),
            "{short}"
        );
        assert!(
            short.contains("No space left") && short.contains("REPLICA  ROLE     LAG"),
            "{short}"
        );
    }
}
