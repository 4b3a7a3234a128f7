//! Renders the Prometheus metrics of a replica and its cluster.
//!
//! The gauges of `Snapshot` are computed from the current state at each scrape. They are served
//! together with the counters that the mints, the gateway and the store keep. The doc comments of
//! the metrics are their help texts.

use std::collections::BTreeMap;

use evermint_core::credential::{Credential, Verdict};
use evermint_core::id::ProviderId;
use evermint_core::port::StateView as _;
use evermint_core::refresh::due_after_ms;
use evermint_core::state::State;
use evermint_core::time::{UnixMs, millis};
use evermint_core::webhook::{expires_soon, fixed_expiry};
use evermint_gateway::{MemberRole, RaftStatus};
use evermint_metrics::Collectors;
use evermint_runtime::incidents::Incident;

use super::metered::{self, ISSUERS_MAX};
use crate::monitor::Monitor;

/// Maximum number of providers with metrics of their own: those whose tokens expire first.
const PROVIDERS_MAX: usize = 1_000;

const VERDICTS: [Verdict; 8] = [
    Verdict::Pending,
    Verdict::Fresh,
    Verdict::Retrying,
    Verdict::Throttled,
    Verdict::InDoubt,
    Verdict::Misconfigured,
    Verdict::NeedsReauthorization,
    Verdict::Expired,
];

evermint_metrics::metrics! {
    /// The state at the time of a scrape.
    struct Snapshot {
        /// Always 1.
        build_info: IntGaugeVec = "evermint_build_info", "version";
        /// 1 if this replica serves tokens, as `/readyz`.
        ready: IntGauge = "evermint_ready";
        /// 1 if this replica is the leader.
        is_leader: IntGauge = "evermint_is_leader";
        /// 1 if this replica knows a leader that has a majority.
        has_leader: IntGauge = "evermint_has_leader";
        /// The Raft term, which grows with each election.
        term: IntGauge = "evermint_raft_term";
        /// Replicas that vote.
        voters: IntGauge = "evermint_voters";
        /// Voters that can fail before writes stop; -1 if there is no majority.
        tolerated_failures: IntGauge = "evermint_tolerated_failures";
        /// Time since this replica was up to date with the leader; `+Inf` if it never was.
        staleness: Gauge = "evermint_staleness_seconds";
        /// 1 for a replica that runs and makes too little progress, or cannot mint.
        impaired: IntGaugeVec = "evermint_replica_impaired", "replica", "problem";
        /// Log entries that a replica lacks. Only the leader knows them.
        lag: IntGaugeVec = "evermint_replication_lag_entries", "replica";
        /// Difference between the clock of a replica and the cluster's time; negative if it is
        /// behind.
        clock_ahead: GaugeVec = "evermint_clock_ahead_seconds", "replica";
        /// Size of the store on disk.
        store_size: IntGauge = "evermint_store_size_bytes";
        /// Free space on the disk of the data directory.
        disk_free: IntGauge = "evermint_disk_free_bytes";
        /// A check of background work or expiry, as in `evermint doctor`: 0 if it passes, 1 for a
        /// warning, 2 for a failure.
        check_status: IntGaugeVec = "evermint_check_status", "check";
        /// Time until a certificate or its chain expires: `api`, `console`, `peer`, `peer-ca` or
        /// `client-ca`. `api-ca` is the rest of the API's chain, with `ca.crt` beside it.
        certificate_remaining: IntGaugeVec = "evermint_certificate_remaining_seconds", "certificate";
        /// When this replica made its newest scheduled backup; 0 if it has none.
        last_backup: IntGauge = "evermint_last_backup_timestamp_seconds";
        /// Events of all webhooks that are not delivered yet.
        webhook_events: IntGauge = "evermint_webhook_events_waiting";
        /// Time until a static credential, key or grant expires. Reported during its last week, for
        /// at most 1,000 providers.
        material_remaining: GaugeVec = "evermint_material_remaining_seconds", "workspace", "provider";
        /// How long an API has been refusing a key. At most 1,000 keys.
        key_refused: GaugeVec = "evermint_key_refused_seconds", "workspace", "provider", "credential", "host";
        /// Running mints of the cluster.
        tickets: IntGauge = "evermint_tickets";
        /// Credentials with a refresh, by verdict. `in-doubt` are mints with an unknown outcome.
        credentials: IntGaugeVec = "evermint_credentials", "verdict";
        /// The connections of a connector's users, by status. An idle one is `fresh`, or `pending`
        /// after an import.
        connections: IntGaugeVec = "evermint_connections", "workspace", "connector", "verdict";
        /// Time until the first token of a provider expires; negative if it has. At most 1,000
        /// providers.
        token_remaining: GaugeVec = "evermint_token_remaining_seconds", "workspace", "provider";
        /// Tokens of a provider that should have been replaced: less than half of the planned time
        /// is left.
        late_tokens: IntGaugeVec = "evermint_late_tokens", "workspace", "provider";
        /// Log lines that were dropped, because standard error was stalled, closed or full.
        dropped_log_lines: IntCounter = "evermint_dropped_log_lines_total";
        /// Panics in this process. Each one is a bug.
        panics: IntCounter = "evermint_panics_total";
        /// 1 if this replica pauses requests to the issuer, because it does not answer.
        breaker_open: IntGaugeVec = "evermint_issuer_breaker_open", "issuer";
        /// 1 while the check `lost-grants` reports this issuer. All replicas have the same value.
        losing_grants: IntGaugeVec = "evermint_issuer_losing_grants", "issuer";
    }
}

/// The reference of all metrics of a replica, as a table in Markdown.
pub fn reference() -> String {
    evermint_metrics::reference(&all(
        &Snapshot::default(),
        &metered::Metrics::default(),
        &evermint_gateway::Metrics::default(),
        &evermint_replica::Metrics::default(),
    ))
}

fn all(
    snapshot: &Snapshot,
    mints: &metered::Metrics,
    gateway: &evermint_gateway::Metrics,
    store: &evermint_replica::Metrics,
) -> Collectors {
    let parts = [
        snapshot.collectors(),
        mints.collectors(),
        gateway.collectors(),
        store.collectors(),
    ];
    parts.into_iter().flatten().collect()
}

impl Monitor {
    /// All metrics in Prometheus's text format.
    pub(crate) fn metrics(&self) -> String {
        let snapshot = Snapshot::default();
        let version = snapshot
            .build_info
            .with_label_values(&[env!("CARGO_PKG_VERSION")]);
        version.set(1);
        snapshot.ready.set(self.serves().is_ok().into());
        snapshot.staleness.set(match self.node.staleness() {
            Some(staleness) => staleness.as_secs_f64(),
            None => f64::INFINITY,
        });
        snapshot.store_size.set(count(self.node.disk_bytes()));

        snapshot
            .dropped_log_lines
            .inc_by(Incident::DroppedLogLine.count());
        snapshot.panics.inc_by(Incident::Panic.count());

        let raft = self.raft.borrow().clone();
        snapshot.raft(&raft);
        snapshot.credentials(&self.node.state(), self.node.now());
        snapshot.background(self);
        snapshot.material(&self.node.state(), self.node.now());
        snapshot.refused_keys(&self.node.state(), self.node.now());

        let mut breakers = self.minter.breakers();
        breakers.sort_by(|(a, a_open), (b, b_open)| b_open.cmp(a_open).then(a.cmp(b)));
        for (issuer, is_open) in breakers.iter().take(ISSUERS_MAX) {
            snapshot.losing_grants.with_label_values(&[issuer]).set(0);
            snapshot
                .breaker_open
                .with_label_values(&[issuer])
                .set((*is_open).into());
        }
        let state = self.node.state();
        for lost in state.lost_grants(self.node.now()).iter().take(ISSUERS_MAX) {
            let issuer = crate::monitor::lost_grants::issuer(lost);
            snapshot.losing_grants.with_label_values(&[&issuer]).set(1);
        }

        evermint_metrics::render(all(&snapshot, &self.mints, &self.api, self.node.metrics()))
    }
}

impl Snapshot {
    fn background(&self, monitor: &Monitor) {
        let node = &monitor.node;
        for check in monitor.checks() {
            let status = i64::from(!check.finding.is_empty()) + i64::from(check.critical);
            self.check_status
                .with_label_values(&[&check.name])
                .set(status);
        }
        self.last_backup
            .set(node.backups().newest.map_or(0, |at| count(at.0 / 1_000)));
        self.webhook_events
            .set(count(node.state().webhooks.events.len()));
        let samples = monitor.samples();
        self.disk_free
            .set(samples.space.map_or(0, |space| count(space.free)));
        for (name, left) in samples.certificates.remaining(node.wall()) {
            self.certificate_remaining
                .with_label_values(&[name])
                .set(left);
        }
    }

    fn material(&self, state: &State, now: UnixMs) {
        let ahead = state.clock_ahead();
        let ending = state
            .credentials_of_named_providers()
            .filter(|c| expires_soon(c, now, ahead));
        let mut ends: Vec<_> = ending
            .filter_map(|c| {
                Some((
                    fixed_expiry(c, ahead)?,
                    state.providers.get(&c.id.provider)?,
                ))
            })
            .collect();
        ends.sort_by_key(|(end, _)| *end);

        // Go in reverse, so that a provider's earliest expiry is set last and remains.
        for (end, provider) in ends.into_iter().take(PROVIDERS_MAX).rev() {
            let labels = [provider.workspace.as_str(), provider.name.as_str()];
            self.material_remaining
                .with_label_values(&labels)
                .set(end.since(now).as_secs_f64() - now.since(end).as_secs_f64());
        }
    }

    fn refused_keys(&self, state: &State, now: UnixMs) {
        let refused = state
            .credentials_of_named_providers()
            .filter(|c| c.has_key_warning())
            .filter_map(|c| Some((c, c.key_refusal()?, state.providers.get(&c.id.provider)?)));
        for (credential, refusal, provider) in refused.take(PROVIDERS_MAX) {
            let labels = [
                provider.workspace.as_str(),
                provider.name.as_str(),
                credential.id.key.as_str(),
                &refusal.host,
            ];
            self.key_refused
                .with_label_values(&labels)
                .set(now.since(refusal.since).as_secs_f64());
        }
    }

    fn raft(&self, raft: &RaftStatus) {
        self.is_leader.set((raft.role == MemberRole::Leader).into());
        self.has_leader.set(raft.leader.is_some().into());
        self.term.set(count(raft.term));
        self.voters.set(count(raft.voters.len()));
        self.tolerated_failures
            .set(raft.tolerated_failures.map_or(-1, count));
        for (replica, peer) in &raft.peers {
            let id = replica.0.to_string();
            if let Some(problem) = peer.impairment {
                let labels = [id.as_str(), problem.as_str()];
                self.impaired.with_label_values(&labels).set(1);
            }
            if let Some(lag) = peer.lag {
                self.lag.with_label_values(&[&id]).set(count(lag));
            }
            if let Some(ahead) = peer.clock_ahead_ms {
                // The conversion loses nothing for any realistic difference.
                self.clock_ahead
                    .with_label_values(&[&id])
                    .set(ahead as f64 / 1_000.0);
            }
        }
    }

    fn credentials(&self, state: &State, now: UnixMs) {
        self.tickets.set(count(state.ticketed().count()));
        let verdicts = VERDICTS.map(|v| (v, self.credentials.with_label_values(&[v.as_str()])));

        // For each provider: the earliest expiry of its tokens, and the number of late ones.
        let mut providers: BTreeMap<ProviderId, (UnixMs, u32)> = BTreeMap::new();
        for credential in state.credentials_of_named_providers() {
            if credential.refresh.is_none() || credential.is_unused() || credential.is_template() {
                continue;
            }
            let verdict = credential.verdict(now);
            if let Some((_, gauge)) = verdicts.iter().find(|(known, _)| *known == verdict) {
                gauge.inc();
            }
            if let Some(end) = credential.value.as_ref().and_then(|value| value.expires_at) {
                let first = providers.entry(credential.id.provider).or_insert((end, 0));
                first.0 = first.0.min(end);
                first.1 += u32::from(is_late(credential, now));
            }
        }

        for (id, verdict, number) in state.connection_verdicts().take(PROVIDERS_MAX) {
            if let Some(connector) = state.providers.get(&id) {
                let labels = [
                    connector.workspace.as_str(),
                    connector.name.as_str(),
                    verdict.as_str(),
                ];
                self.connections
                    .with_label_values(&labels)
                    .set(count(number));
            }
        }

        let mut by_expiry: Vec<_> = providers.into_iter().collect();
        by_expiry.sort_by_key(|(_, (end, _))| *end);
        for (id, (end, late)) in by_expiry.into_iter().take(PROVIDERS_MAX) {
            if let Some(provider) = state.providers.get(&id) {
                let labels = [provider.workspace.as_str(), provider.name.as_str()];
                let remaining = end.since(now).as_secs_f64() - now.since(end).as_secs_f64();
                self.token_remaining
                    .with_label_values(&labels)
                    .set(remaining);
                self.late_tokens.with_label_values(&labels).set(late.into());
            }
        }
    }
}

/// Whether less than half of the time is left that was planned between the replacement of a token
/// and its expiry.
fn is_late(credential: &Credential, now: UnixMs) -> bool {
    let (Some(value), Some(refresh)) = (&credential.value, &credential.refresh) else {
        return false;
    };
    value.expires_at.is_some_and(|end| {
        let lifetime = end.since(value.issued_at);
        let planned = due_after_ms(
            &refresh.config,
            &credential.id,
            value.generation,
            millis(lifetime),
        );
        let window = millis(lifetime).saturating_sub(planned);
        millis(end.since(now)) < window / 2
    })
}

fn count(n: impl TryInto<i64>) -> i64 {
    n.try_into().unwrap_or(i64::MAX)
}
