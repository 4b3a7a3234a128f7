//! Wraps the minter and the proposer that the actors use, to record metrics and traces of mints
//! without changing the actors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use evermint_core::audit::Origin;
use evermint_core::command::{Answer, Command};
use evermint_core::losses::{GrantSource, Losses};
use evermint_core::mint::{
    Admission, Blocked, DueMint, Failure, MintOrder, Minted, Outage, RevokeOrder,
};
use evermint_core::port::{Minter, ProposeError, Proposer};
use evermint_core::time::UnixMs;
use evermint_runtime::lock;
use futures::future::BoxFuture;

use crate::telemetry::traces::{MintStep, Traces};

/// Maximum number of issuers with a name in metrics.
pub(crate) const ISSUERS_MAX: usize = 100;

/// The name of all further issuers.
const OTHERS: &str = "(others)";

evermint_metrics::metrics! {
    /// Metrics of the mints of this replica.
    pub(crate) struct Metrics {
        /// Mints by this replica. The outcome is `success` or the class of the failure.
        mints: IntCounterVec = "evermint_mints_total", "strategy", "outcome";
        /// Duration of a mint, by host of the token endpoint. Contains the wait for the limits of
        /// the issuer.
        mint_duration: HistogramVec = "evermint_mint_duration_seconds", "issuer";
        /// Time from the request for a ticket to the leader's answer.
        ticket_wait: Histogram = "evermint_ticket_wait_seconds";
    }
}

/// A `Minter` or a `Proposer` whose calls are measured and traced.
pub(crate) struct Metered<T> {
    port: Arc<T>,
    metrics: Metrics,
    traces: Option<Traces>,
    issuers: Mutex<BTreeSet<String>>,
}

impl<T> Metered<T> {
    pub(crate) fn new(port: Arc<T>, metrics: &Metrics, traces: &Option<Traces>) -> Self {
        Self {
            port,
            metrics: metrics.clone(),
            traces: traces.clone(),
            issuers: Mutex::default(),
        }
    }

    /// The metric label for an issuer, as in the metric of its circuit breaker. The number of
    /// distinct labels is limited.
    fn issuer(&self, token_url: &str) -> String {
        let url = reqwest::Url::parse(token_url).ok();
        let host = url
            .as_ref()
            .and_then(|url| Some((url.host_str()?, url.port())));
        let name = match host {
            Some((host, Some(port))) => format!("{host}:{port}"),
            Some((host, None)) => host.to_owned(),
            None => "(none)".to_owned(),
        };
        let mut known = lock(&self.issuers);
        if known.len() < ISSUERS_MAX {
            known.insert(name.clone());
        }
        if known.contains(&name) {
            name
        } else {
            OTHERS.to_owned()
        }
    }
}

#[async_trait]
impl<T: Minter> Minter for Metered<T> {
    fn admit(&self, mint: DueMint<'_>) -> BoxFuture<'static, Admission> {
        self.port.admit(mint)
    }

    fn place_for_reader(&self, mint: DueMint<'_>) -> Option<Admission> {
        self.port.place_for_reader(mint)
    }

    fn outage(&self, mint: DueMint<'_>) -> BoxFuture<'static, Outage> {
        self.port.outage(mint)
    }

    fn probe_now(&self, mint: DueMint<'_>) {
        self.port.probe_now(mint);
    }

    fn blocked(&self, mint: DueMint<'_>) -> Option<Blocked> {
        self.port.blocked(mint)
    }

    fn note_losses(&self, losses: BTreeMap<GrantSource, Losses>, now: UnixMs) {
        self.port.note_losses(losses, now);
    }

    async fn mint(&self, order: MintOrder) -> Result<Minted, Failure> {
        let strategy = order.config.strategy.as_str();
        let issuer = self.issuer(&order.config.token_url);
        let timer = self
            .metrics
            .mint_duration
            .with_label_values(&[&issuer])
            .start_timer();
        let step = MintStep::new("mint", &order.credential, order.ticket);

        let minted = self.port.mint(order).await;
        if let Some(traces) = &self.traces {
            let problem = minted.as_ref().err().map(|failure| failure.cause.clone());
            traces.add(step, problem);
        }

        timer.observe_duration();
        let outcome = minted
            .as_ref()
            .map_or_else(|failure| <&str>::from(failure.class), |_| "success");
        self.metrics
            .mints
            .with_label_values(&[strategy, outcome])
            .inc();
        minted
    }

    async fn revoke(&self, order: RevokeOrder) -> Result<(), Failure> {
        self.port.revoke(order).await
    }
}

#[async_trait]
impl<T: Proposer> Proposer for Metered<T> {
    async fn propose_for(
        &self,
        by: Option<Origin>,
        command: Command,
    ) -> Result<Answer, ProposeError> {
        let _timer = matches!(command, Command::GrantTicket(_))
            .then(|| self.metrics.ticket_wait.start_timer());
        let step = MintStep::from_command(&command);
        let answer = self.port.propose_for(by, command).await;
        if let (Some(traces), Some(step)) = (&self.traces, step) {
            let problem = match &answer {
                Ok(answer) => answer.outcome.as_ref().err().map(ToString::to_string),
                Err(error) => Some(error.to_string()),
            };
            traces.add(step, problem);
        }
        answer
    }
}
