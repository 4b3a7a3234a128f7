//! Strict OAuth issuers, and the client with which a replica calls them in place of the HTTP minter.
//!
//! An issuer accepts each refresh token once, and revokes the grant when it sees a used one (RFC 9700, section 4.14.2).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::id::{ProviderId, TicketId};
use evermint_core::mint::{
    Admission, DueMint, Failure, FailureClass, MintOrder, Minted, RevokeOrder,
};
use evermint_core::port::{Minter, StateView as _};
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_replica::Node;
use futures::future::BoxFuture;
use tokio::time::sleep;

use crate::host::{Host, note, now};

pub const ISSUERS: [&str; 2] = ["https://a.example/token", "https://b.example/token"];
pub const TOKEN_LIFETIME_MS: u64 = 24_000;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const BREAKER_PAUSE_MS: u64 = 15_000;

pub struct Issuers {
    /// The number of failures in a row that open a replica's circuit breaker.
    breaker_failures: u32,
    state: Mutex<IssuerState>,
}

#[derive(Default)]
pub struct IssuerState {
    /// Until when a machine cannot reach an issuer.
    pub blocked: BTreeMap<(usize, &'static str), u64>,
    /// The mints that some replica has seen committed.
    pub committed: BTreeSet<TicketId>,
    /// The guarantees that requests have broken, with the details.
    pub complaints: Vec<(&'static str, String)>,
    pub grants: BTreeMap<ProviderId, Grant>,
}

#[derive(Default)]
pub struct Grant {
    /// The refresh tokens are 0, 1, 2 and so on. This lists the mint that used each.
    spent_by: Vec<TicketId>,
    busy_until: u64,
    pub is_revoked: bool,
}

impl Issuers {
    pub fn new(breaker_failures: u32) -> Self {
        Self {
            breaker_failures,
            state: Mutex::default(),
        }
    }

    pub fn lock(&self) -> MutexGuard<'_, IssuerState> {
        self.state.lock().unwrap()
    }
}

impl IssuerState {
    /// Handles a request that takes `duration_ms`. `is_announced` says whether the cluster knows that a mint was lost.
    fn handle(
        &mut self,
        order: &MintOrder,
        duration_ms: u64,
        is_announced: bool,
    ) -> Result<Minted, Failure> {
        let provider = order.credential.provider;
        let grant = self.grants.entry(provider).or_default();
        if now() < grant.busy_until {
            self.complaints.push((
                "G2",
                format!("two requests for grant {} overlap", provider.0),
            ));
        }

        // The first tokens have different lifetimes, so that the credentials do not always become due together.
        let is_first = grant.busy_until == 0;
        let offset_ms = if is_first {
            rand::random_range(0..TOKEN_LIFETIME_MS / 3)
        } else {
            0
        };
        grant.busy_until = now() + duration_ms;

        let lifetime = Duration::from_millis(TOKEN_LIFETIME_MS + offset_ms);
        let mut minted = Minted::new(Secret::new(order.ticket.to_string()), Some(lifetime));
        let Some(token) = order.secrets.get(REFRESH_TOKEN) else {
            return Ok(minted);
        };

        let token: usize = token.expose_str().unwrap().parse().unwrap();
        if let Some(earlier) = grant.spent_by.get(token) {
            note(format!(
                "grant {} is revoked, because token {token} was sent twice",
                provider.0
            ));
            // The one permitted case is the retry of a mint in doubt, whose response never reached the log.
            if self.committed.contains(earlier) || !(is_announced || grant.is_revoked) {
                self.complaints.push((
                    "G5",
                    format!("the spent token {token} of grant {} was sent", provider.0),
                ));
            }
            grant.is_revoked = true;
        }
        if grant.is_revoked {
            return Err(failure(FailureClass::GrantRefused, "invalid_grant"));
        }

        grant.spent_by.push(order.ticket);
        minted.new_material.insert(
            REFRESH_TOKEN.to_owned(),
            Secret::new((token + 1).to_string()),
        );
        Ok(minted)
    }
}

#[derive(Clone)]
pub struct IssuerClient {
    issuers: Arc<Issuers>,
    host: &'static Host,
    node: Node,
    breakers: Arc<Mutex<BTreeMap<String, Breaker>>>,
}

#[derive(Clone, Copy, Default)]
struct Breaker {
    failures: u32,
    next_probe_at: u64,
}

impl IssuerClient {
    pub fn new(issuers: Arc<Issuers>, host: &'static Host, node: Node) -> Self {
        Self {
            issuers,
            host,
            node,
            breakers: Arc::default(),
        }
    }

    fn with_breaker<T>(&self, url: &str, action: impl FnOnce(&mut Breaker) -> T) -> T {
        action(
            self.breakers
                .lock()
                .unwrap()
                .entry(url.to_owned())
                .or_default(),
        )
    }

    fn is_down(&self, url: &str) -> bool {
        self.with_breaker(url, |breaker| {
            breaker.failures >= self.issuers.breaker_failures
        })
    }

    async fn connect(&self, url: &str) -> Result<(), Failure> {
        let blocked_until = self
            .issuers
            .lock()
            .blocked
            .get(&(self.host.index, url))
            .copied();
        if blocked_until.is_none_or(|until| until <= now()) {
            self.with_breaker(url, |breaker| breaker.failures = 0);
            return Ok(());
        }

        sleep(CONNECT_TIMEOUT).await;
        self.with_breaker(url, |breaker| {
            breaker.failures += 1;
            breaker.next_probe_at = now() + BREAKER_PAUSE_MS;
        });
        Err(failure(FailureClass::Unsent, "the connection timed out"))
    }
}

#[async_trait]
impl Minter for IssuerClient {
    fn admit(&self, mint: DueMint<'_>) -> BoxFuture<'static, Admission> {
        let (client, url) = (self.clone(), mint.config.token_url.clone());
        Box::pin(async move {
            while client.is_down(&url)
                && client.with_breaker(&url, |breaker| now() < breaker.next_probe_at)
            {
                sleep(POLL_INTERVAL).await;
            }
            Box::new(()) as Admission
        })
    }

    fn outage(&self, mint: DueMint<'_>) -> BoxFuture<'static, String> {
        let (client, url) = (self.clone(), mint.config.token_url.clone());
        Box::pin(async move {
            while !client.is_down(&url) {
                sleep(POLL_INTERVAL).await;
            }
            "the circuit breaker is open".to_owned()
        })
    }

    async fn mint(&self, order: MintOrder) -> Result<Minted, Failure> {
        self.connect(&order.config.token_url).await?;

        // The HTTP minter makes the same two checks directly before it writes the request.
        let is_confirmed = order.deadline.confirm().await.is_ok();
        if !is_confirmed || order.deadline.passed() || self.host.has_crashed() {
            return Err(failure(FailureClass::Unsent, "the ticket is not valid"));
        }

        let duration_ms = rand::random_range(20..600);
        let is_announced = self.node.state().credentials[&order.credential]
            .refresh
            .iter()
            .any(|refresh| refresh.lost.is_some());
        let response = self
            .issuers
            .lock()
            .handle(&order, duration_ms, is_announced);
        sleep(Duration::from_millis(duration_ms)).await;
        response
    }

    async fn revoke(&self, order: RevokeOrder) -> Result<(), Failure> {
        panic!("nobody has asked to revoke {}", order.credential);
    }
}

fn failure(class: FailureClass, cause: &str) -> Failure {
    Failure {
        class,
        ..Failure::of_excess(cause)
    }
}
