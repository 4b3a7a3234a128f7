//! Strict OAuth issuers, and the client with which a replica calls them in place of the HTTP
//! minter.
//!
//! An issuer follows the replay policy of each grant. When it sees a used refresh token that the
//! policy does not allow, it revokes the grant (RFC 9700, section 4.14.2). In some runs it only
//! refuses that token.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::id::{CredentialId, ProviderId, ReplicaId, TicketId};
use evermint_core::lineage::History;
use evermint_core::mint::{
    Admission, DueMint, Failure, FailureClass, MintOrder, Minted, Outage, RevokeOrder,
};
use evermint_core::port::{Minter, StateView as _};
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::strategy::ReplayPolicy;
use evermint_replica::Node;
use futures::future::BoxFuture;
use tokio::time::sleep;

use crate::host::{Host, note, now};
use crate::narrowing::CACHED_SCOPE;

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
    /// Whether a grant stays valid when one of its spent tokens is refused.
    pub keeps_grants: bool,
    /// Until when a machine cannot reach an issuer.
    pub blocked: BTreeMap<(usize, &'static str), u64>,
    /// How the issuer refuses the valid material of a grant, and until when.
    pub refusals: BTreeMap<ProviderId, (FailureClass, u64)>,
    /// What is wrong with each token endpoint.
    pub troubles: BTreeMap<&'static str, Trouble>,
    /// The settings of each replica's [limiter](crate::limits); `None` while there is no limit.
    pub limits: Option<evermint_minter::Config>,
    /// All requests that have arrived.
    pub requests: BTreeMap<TicketId, Request>,
    /// The requests that may have broken a guarantee, and have not been judged yet.
    pub complaints: Vec<Complaint>,
    pub grants: BTreeMap<ProviderId, Grant>,
    /// The newest request under the tickets of each credential, and the time of its response.
    newest: BTreeMap<CredentialId, (TicketId, u64)>,
    /// The request whose token is returned once more for [`CACHED_SCOPE`].
    cached: BTreeMap<ProviderId, TicketId>,
}

#[derive(Clone, Copy, Debug)]
pub enum Trouble {
    /// It responds with 503, and uses up nothing.
    Unavailable,
    /// It issues tokens, but this percentage of them is replaced by a failure of this class.
    LosesResponses(u32, FailureClass),
}

/// One request to an issuer, and what became of it.
pub struct Request {
    pub grant: ProviderId,
    /// The scope of a narrowed token.
    pub scope: Option<String>,
    pub machine: usize,
    pub replica: ReplicaId,
    pub sent_at: u64,
    /// The history that its sender had applied.
    pub history: History,
    /// Whether the sender knew that an earlier mint of the grant was lost.
    pub is_announced_retry: bool,
    /// Whether the issuer has returned a new refresh token.
    pub has_rotated: bool,
    /// Whether the sender has got a server error in place of the issuer's token.
    pub is_error_untrue: bool,
    /// Whether the sender has got any failure in place of it.
    pub is_response_lost: bool,
    /// When the sender first proposed to commit the response, if its disk was healthy until then.
    pub journalled_at: Option<u64>,
    /// The history in which the response was first seen committed.
    pub committed_in: Option<History>,
}

/// Two requests for one grant that do not go together.
pub struct Complaint {
    pub kind: ComplaintKind,
    pub earlier: TicketId,
    pub later: TicketId,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ComplaintKind {
    Overlap,
    /// Both have sent the same refresh token.
    SpentToken,
}

#[derive(Default)]
pub struct Grant {
    /// The refresh tokens are 0, 1, 2 and so on. This lists the uses of each.
    uses: Vec<TokenUse>,
    pub is_revoked: bool,
    /// Whether a spent token was refused since the newest one was issued.
    pub has_refused_reuse: bool,
    /// The first request whose response had the newest refresh token.
    pub rotated_by: Option<TicketId>,
}

struct TokenUse {
    first_at: u64,
    last_by: TicketId,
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
    /// Handles a request that takes `duration_ms`.
    fn handle(
        &mut self,
        order: &MintOrder,
        mut request: Request,
        duration_ms: u64,
    ) -> Result<Minted, Failure> {
        self.grants.entry(request.grant).or_default();
        let previous = self
            .newest
            .insert(ticket_holder(order), (order.ticket, now() + duration_ms));
        if let Some((earlier, busy_until)) = previous
            && now() < busy_until
        {
            self.complain(ComplaintKind::Overlap, earlier, order.ticket);
        }

        // The first tokens have different lifetimes, so that the credentials do not always become
        // due together.
        let extra_ms = match previous {
            None => rand::random_range(0..TOKEN_LIFETIME_MS / 3),
            Some(_) => 0,
        };
        let lifetime = Duration::from_millis(TOKEN_LIFETIME_MS + extra_ms);

        let trouble = self.troubles.get(order.config.token_url.as_str()).copied();
        let checked = match trouble {
            Some(Trouble::Unavailable) => Err(failure(FailureClass::Transient, "503")),
            Some(Trouble::LosesResponses(..)) | None => self.check_material(order),
        };
        let mut response = checked.map(|next_token| {
            let token = self.access_token(order.ticket, &request);
            let mut minted = Minted::new(Secret::new(token.to_string()), Some(lifetime));
            if let Some(token) = next_token {
                request.has_rotated = true;
                let token = Secret::new(token.to_string());
                minted.new_material.insert(REFRESH_TOKEN.to_owned(), token);
            }
            minted
        });

        if let Some(Trouble::LosesResponses(percent, class)) = trouble
            && response.is_ok()
            && rand::random_ratio(percent, 100)
        {
            request.is_response_lost = true;
            request.is_error_untrue = class == FailureClass::Transient;
            response = Err(failure(class, "the response is lost"));
        }
        self.requests.insert(order.ticket, request);
        response
    }

    /// Ends a request whose sender has its response. [`now`] advances in ticks, so it may not have
    /// reached the planned end yet.
    fn note_response(&mut self, order: &MintOrder) {
        if let Some((ticket, busy_until)) = self.newest.get_mut(&ticket_holder(order))
            && *ticket == order.ticket
        {
            *busy_until = now().min(*busy_until);
        }
    }

    /// An access token is the ticket of the request for which it was first issued.
    fn access_token(&mut self, ticket: TicketId, request: &Request) -> TicketId {
        if request.scope.as_deref() != Some(CACHED_SCOPE) {
            return ticket;
        }
        if let Some(first) = self.cached.remove(&request.grant)
            && now() < self.requests[&first].sent_at + TOKEN_LIFETIME_MS
        {
            return first;
        }
        self.cached.insert(request.grant, ticket);
        ticket
    }

    /// Returns the next refresh token, if the issuer rotates it.
    fn check_material(&mut self, order: &MintOrder) -> Result<Option<usize>, Failure> {
        let provider = order.credential.provider;
        if let Some(&(class, until)) = self.refusals.get(&provider)
            && now() < until
        {
            return Err(failure(class, "the issuer refuses valid material"));
        }

        let grace_ms = match order.config.replay {
            ReplayPolicy::Safe => return Ok(None),
            ReplayPolicy::Strict => 0,
            ReplayPolicy::Grace(grace_ms) => grace_ms,
        };
        let Some(token) = order.secrets.get(REFRESH_TOKEN) else {
            return Ok(None);
        };
        let token = token.expose_str().unwrap().parse().unwrap();
        self.spend(order, token, grace_ms)?;
        Ok(Some(token + 1))
    }

    fn spend(&mut self, order: &MintOrder, token: usize, grace_ms: u64) -> Result<(), Failure> {
        let provider = order.credential.provider;
        let grant = self.grants.get_mut(&provider).unwrap();
        let refusal = failure(FailureClass::GrantRefused, "invalid_grant");
        if grant.is_revoked {
            return Err(refusal);
        }

        let is_newest_spent = token + 1 == grant.uses.len();
        let Some(used) = grant.uses.get_mut(token) else {
            grant.has_refused_reuse = false;
            grant.rotated_by = Some(order.ticket);
            grant.uses.push(TokenUse {
                first_at: now(),
                last_by: order.ticket,
            });
            return Ok(());
        };

        let (earlier, scopes) = (used.last_by, order.config.requested_scopes());
        let is_in_grace = is_newest_spent && now() < used.first_at + grace_ms;
        // The refusal of a narrowed mint may be about its scope, so the parent tries the token
        // next. That request is judged against the one that has spent the token.
        if is_in_grace || scopes.is_empty() {
            used.last_by = order.ticket;
        }

        grant.has_refused_reuse = !is_in_grace;
        grant.is_revoked = !is_in_grace && !self.keeps_grants;
        self.complain(ComplaintKind::SpentToken, earlier, order.ticket);
        if is_in_grace {
            return Ok(());
        }

        note(format!(
            "grant {} is refused for the scopes {scopes:?}, because token {token} was sent twice",
            provider.0
        ));
        Err(refusal)
    }

    fn complain(&mut self, kind: ComplaintKind, earlier: TicketId, later: TicketId) {
        self.complaints.push(Complaint {
            kind,
            earlier,
            later,
        });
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

    fn outage(&self, mint: DueMint<'_>) -> BoxFuture<'static, Outage> {
        let (client, url) = (self.clone(), mint.config.token_url.clone());
        Box::pin(async move {
            while !client.is_down(&url) {
                sleep(POLL_INTERVAL).await;
            }
            Outage {
                cause: "the circuit breaker is open".to_owned(),
                is_of_one_app: false,
                is_lasting: false,
            }
        })
    }

    fn probe_now(&self, mint: DueMint<'_>) {
        self.with_breaker(&mint.config.token_url, |breaker| {
            breaker.next_probe_at = now()
        });
    }

    async fn mint(&self, order: MintOrder) -> Result<Minted, Failure> {
        self.connect(&order.config.token_url).await?;

        // The HTTP minter makes the same two checks directly before it writes the request.
        let is_confirmed = order.deadline.confirm().await.is_ok();
        if !is_confirmed || order.deadline.passed() || self.host.has_crashed() {
            return Err(failure(FailureClass::Unsent, "the ticket is not valid"));
        }

        let state = self.node.state();
        let holder = state.credentials.get(&ticket_holder(&order));
        let refresh = holder.and_then(|holder| holder.refresh.as_ref());
        let request = Request {
            grant: order.credential.provider,
            scope: order.config.requested_scopes().pop(),
            machine: self.host.index,
            replica: self.node.identity().0,
            sent_at: now(),
            history: History::from_state(&state),
            is_announced_retry: refresh.is_some_and(|refresh| refresh.lost.is_some()),
            has_rotated: false,
            is_error_untrue: false,
            is_response_lost: false,
            journalled_at: None,
            committed_in: None,
        };

        // Even the slowest response arrives within the margin of its ticket, as G2 requires.
        let slowest_ms = if rand::random_ratio(1, 5) { 1_900 } else { 600 };
        let duration_ms = rand::random_range(20..slowest_ms);
        let response = self.issuers.lock().handle(&order, request, duration_ms);
        sleep(Duration::from_millis(duration_ms)).await;
        self.issuers.lock().note_response(&order);
        response
    }

    async fn revoke(&self, order: RevokeOrder) -> Result<(), Failure> {
        panic!("nobody has asked to revoke {}", order.credential);
    }
}

/// Requests that send the same refresh token share the tickets of one credential.
fn ticket_holder(order: &MintOrder) -> CredentialId {
    match order.credential.parent() {
        Some(parent) if order.secrets.contains_key(REFRESH_TOKEN) => parent,
        _ => order.credential.clone(),
    }
}

fn failure(class: FailureClass, cause: &str) -> Failure {
    Failure {
        class,
        ..Failure::of_excess(cause)
    }
}
