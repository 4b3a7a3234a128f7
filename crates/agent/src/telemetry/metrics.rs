//! Metrics of the agent.

use evermint_runtime::incidents::Incident;

evermint_metrics::metrics! {
    /// Metrics since the agent was started.
    pub struct Metrics {
        /// Calls that were answered by an upstream, with any status.
        answered: IntCounter = "evermint_agent_answered_total";
        /// Calls that were answered with an error of the agent.
        refused: IntCounter = "evermint_agent_refused_total";
        /// Responses of upstreams that rejected a token.
        unauthorized: IntCounter = "evermint_agent_unauthorized_total";
        /// Retried calls.
        retried: IntCounter = "evermint_agent_retried_total";
        /// Rejected tokens that were reported to the cluster.
        reported: IntCounter = "evermint_agent_reported_total";
        /// Requests to bound endpoints with resolved placeholders.
        resolved: IntCounter = "evermint_agent_resolved_total";
        /// Responses that contained the live token of their request.
        echoed: IntCounter = "evermint_agent_echoed_total";
        /// Tunnels that were forwarded without inspection.
        tunnelled: IntCounter = "evermint_agent_tunnelled_total";
        /// Tokens served by metadata endpoints.
        metadata: IntCounter = "evermint_agent_metadata_total";
        /// Calls that are missing in the call log, because it was too slow.
        unlogged: IntCounter = "evermint_agent_unlogged_total";
        /// Calls that are missing in the cluster's record, because no replica accepted their
        /// report.
        unreported: IntCounter = "evermint_agent_unreported_total";
        /// 1 while a shared agent cannot admit new sandboxes, because it is cut off from the
        /// cluster or its credentials are refused.
        disconnected: IntGauge = "evermint_agent_disconnected";
        /// Requests that were refused because of their caller: another user, a wrong secret, or too
        /// many at once.
        turned_away: IntCounter = "evermint_agent_turned_away_total";
        /// Log lines that were dropped, because standard error was stalled, closed or full.
        dropped_log_lines: IntCounter = "evermint_agent_dropped_log_lines_total";
        /// Panics in this process. Each one is a bug.
        panics: IntCounter = "evermint_agent_panics_total";
        /// Sandboxes that a shared agent follows.
        sandboxes: IntGauge = "evermint_agent_sandboxes";
        /// The longest time since the cluster has confirmed one of these sandboxes. Heartbeats keep
        /// it below 20.
        staleness: IntGauge = "evermint_agent_staleness_seconds";
        /// Running calls.
        in_flight: IntGauge = "evermint_agent_in_flight";
    }
}

impl Metrics {
    /// All metrics in Prometheus's text format, with the current counts of the process.
    pub(crate) fn render(&self) -> String {
        let unused = Self::default();
        let scraped = Self {
            dropped_log_lines: unused.dropped_log_lines,
            panics: unused.panics,
            ..self.clone()
        };
        scraped
            .dropped_log_lines
            .inc_by(Incident::DroppedLogLine.count());
        scraped.panics.inc_by(Incident::Panic.count());
        evermint_metrics::render(scraped.collectors())
    }
}
