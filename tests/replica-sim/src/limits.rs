//! Puts the real limiter of the `minter` crate in front of one issuer: its queues, rate limit, circuit
//! breakers and guards. The other issuers keep the simple breaker of [`IssuerClient`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::losses::{GrantSource, Losses};
use evermint_core::mint::{
    Admission, DueMint, Failure, FailureClass, MintOrder, Minted, Outage, RevokeOrder,
};
use evermint_core::port::Minter;
use evermint_core::priority::Priority;
use evermint_core::time::UnixMs;
use evermint_minter::{IssuerLimiter, IssuerLimiters, IssuerOutcome, IssuerPermit};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use crate::issuer::{IssuerClient, Issuers};
use crate::mutant::Mutant;

const HOST: &str = "limited.example";

/// The token endpoints of the issuer.
pub const TENANTS: [&str; 2] = [
    "https://limited.example/a/token",
    "https://limited.example/b/token",
];

/// The token endpoint of a user who has a host of their own at the issuer.
pub fn own_endpoint(user: usize) -> &'static str {
    format!("https://shop-{user}.{HOST}/token").leak()
}

pub struct LimitedClient {
    client: IssuerClient,
    issuers: Arc<Issuers>,
    limiters: OnceLock<IssuerLimiters>,
    /// The newest report, for limiters that are created later.
    losses: Mutex<(BTreeMap<GrantSource, Losses>, UnixMs, Instant)>,
    mutant: Option<Mutant>,
}

impl LimitedClient {
    pub fn new(client: IssuerClient, issuers: Arc<Issuers>, mutant: Option<Mutant>) -> Self {
        Self {
            client,
            issuers,
            limiters: OnceLock::new(),
            losses: Mutex::new((BTreeMap::new(), UnixMs(0), Instant::now())),
            mutant,
        }
    }

    fn limiter(&self, mint: DueMint<'_>) -> Option<Arc<IssuerLimiter>> {
        let host = mint.config.token_url.split('/').nth(2)?;
        if !host.ends_with(HOST) {
            return None;
        }
        let config = self.issuers.lock().limits.clone()?;
        let limiters = self.limiters.get_or_init(|| {
            let limiters = IssuerLimiters::new(&config);
            let (losses, time, at) = self.losses.lock().unwrap().clone();
            limiters.note_losses(losses, time + at.elapsed());
            limiters
        });
        Some(limiters.for_issuer(host))
    }

    /// The mint's place in the queue, which some mutants falsify.
    fn urgency(&self, mint: DueMint<'_>) -> (Priority, UnixMs) {
        match (self.mutant, mint.priority) {
            (Some(Mutant::ExpiringTokensWait), Priority::Scheduled) => (mint.priority, UnixMs(0)),
            (Some(Mutant::OldestReaderIsFirst), Priority::Awaited) => (
                Priority::Scheduled,
                mint.needed_by + Duration::from_secs(3_600),
            ),
            (Some(Mutant::SuspectsProbe), _) if mint.requester.is_suspect => {
                (Priority::Awaited, mint.needed_by)
            }
            _ => (mint.priority, mint.needed_by),
        }
    }

    /// Tells the limiter about a response, as the HTTP minter does.
    fn report(&self, permit: IssuerPermit, result: &Result<Minted, Failure>) {
        permit.report(match result.as_ref().map_err(|failure| failure.class) {
            Ok(_) => IssuerOutcome::Succeeded,
            Err(FailureClass::Unsent) => IssuerOutcome::Unreachable,
            Err(FailureClass::Transient | FailureClass::Unclear) => IssuerOutcome::Failed,
            Err(_) if self.mutant == Some(Mutant::RefusalsAreSuccesses) => IssuerOutcome::Succeeded,
            Err(_) => IssuerOutcome::Refused,
        });
    }
}

#[async_trait]
impl Minter for LimitedClient {
    fn admit(&self, mint: DueMint<'_>) -> BoxFuture<'static, Admission> {
        let Some(limiter) = self.limiter(mint) else {
            return self.client.admit(mint);
        };

        let mut requester = mint.requester.clone();
        requester.risks_grant &= self.mutant != Some(Mutant::GrantsAreNotGuarded);
        requester.is_suspect &= self.mutant != Some(Mutant::SuspectsProbe);
        let (priority, needed_by) = self.urgency(mint);
        let admission = limiter.admit_due(DueMint {
            requester: &requester,
            priority,
            needed_by,
            ..mint
        });

        let issuers = Arc::clone(&self.issuers);
        let limits_end = async move {
            while issuers.lock().limits.is_some() {
                sleep(Duration::from_secs(1)).await;
            }
        };
        Box::pin(async {
            tokio::select! {
                biased;
                admission = admission => admission,
                () = limits_end => Box::new(()),
            }
        })
    }

    fn place_for_reader(&self, mint: DueMint<'_>) -> Option<Admission> {
        match self.limiter(mint) {
            Some(_) if self.mutant == Some(Mutant::EveryReaderIsQueued) => Some(Box::new(())),
            Some(limiter) => limiter.place_for_reader(mint.requester),
            None => self.client.place_for_reader(mint),
        }
    }

    fn outage(&self, mint: DueMint<'_>) -> BoxFuture<'static, Outage> {
        let Some(limiter) = self.limiter(mint) else {
            return self.client.outage(mint);
        };
        let may_last = self.mutant != Some(Mutant::OutagesNeverLast);
        let outage = limiter.outage(mint);
        Box::pin(outage.map(move |outage| Outage {
            is_lasting: outage.is_lasting && may_last,
            ..outage
        }))
    }

    fn probe_now(&self, mint: DueMint<'_>) {
        match self.limiter(mint) {
            Some(limiter) => limiter.expedite(Some(mint.requester)),
            None => self.client.probe_now(mint),
        }
    }

    fn note_losses(&self, mut losses: BTreeMap<GrantSource, Losses>, now: UnixMs) {
        if self.mutant == Some(Mutant::RefusalsAreSuccesses) {
            for losses in losses.values_mut() {
                losses.proven.clear();
            }
        }
        *self.losses.lock().unwrap() = (losses.clone(), now, Instant::now());
        if let Some(limiters) = self.limiters.get() {
            limiters.note_losses(losses, now);
        }
    }

    async fn mint(&self, order: MintOrder) -> Result<Minted, Failure> {
        let admission = order.deadline.admission();
        let permit = admission.and_then(|admission| admission.downcast::<IssuerPermit>().ok());
        let result = self.client.mint(order).await;
        if let Some(permit) = permit {
            self.report(*permit, &result);
        }
        result
    }

    async fn revoke(&self, order: RevokeOrder) -> Result<(), Failure> {
        self.client.revoke(order).await
    }
}
