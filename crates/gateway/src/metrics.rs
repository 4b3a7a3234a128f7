//! Metrics of the API.

use std::time::Instant;

use axum::http::StatusCode;
use tonic::Code;

evermint_metrics::metrics! {
    /// Metrics of the API.
    pub struct Metrics {
        /// Calls that were denied because of their caller or a limit, by the reason in their
        /// status.
        denied_calls: IntCounterVec = "evermint_denied_calls_total", "reason";
        /// Answered calls over gRPC, JSON, HTTP and OAuth. The outcome is `ok`, `refused` (the
        /// caller's fault), `limited` or `failed`.
        requests: IntCounterVec = "evermint_api_requests_total", "method", "outcome";
        /// Time until the answer begins. Contains the waits that a caller asks for.
        request_duration: HistogramVec = "evermint_api_request_duration_seconds", "method";
        /// Connections that were not served: because of a `limit`, an error of `accept`, or a
        /// failed `tls` handshake.
        dropped_connections: IntCounterVec = "evermint_api_dropped_connections_total", "reason";
        /// Open connections to the API.
        open_connections: IntGauge = "evermint_api_open_connections";
        /// Open streams of bundles: one for each sidecar, and one for each shared agent that uses this
        /// replica.
        watch_streams: IntGauge = "evermint_watch_streams";
        /// Sandboxes in the streams of shared agents.
        subscriptions: IntGauge = "evermint_subscribed_sandboxes";
    }
}

impl Metrics {
    /// Counts a gRPC call by its outcome, and records its duration.
    pub(crate) fn answered_grpc(&self, method: &'static str, code: Code, started: Instant) {
        let outcome = match code {
            Code::Ok => "ok",
            Code::ResourceExhausted => "limited",
            Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Internal
            | Code::Unknown
            | Code::DataLoss => "failed",
            _ => "refused",
        };
        self.answered(method, outcome, started);
    }

    /// Counts an HTTP request by its outcome, and records its duration.
    pub(crate) fn answered_http(&self, method: &'static str, status: StatusCode, started: Instant) {
        let outcome = match status.as_u16() {
            ..400 => "ok",
            429 => "limited",
            500.. => "failed",
            _ => "refused",
        };
        self.answered(method, outcome, started);
    }

    fn answered(&self, method: &str, outcome: &str, started: Instant) {
        self.requests.with_label_values(&[method, outcome]).inc();
        self.request_duration
            .with_label_values(&[method])
            .observe(started.elapsed().as_secs_f64());
    }
}
