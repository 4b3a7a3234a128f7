//! A scripted issuer that records its mints and their overlaps.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::id::{CredentialId, TicketId};
use evermint_core::mint::{
    Admission, DueMint, Failure, FailureClass, MintOrder, Minted, Outage, RevokeOrder,
};
use evermint_core::port::Minter;
use evermint_core::priority::Priority;
use evermint_core::secret::Secret;
use evermint_core::time::UnixMs;
use futures::future::BoxFuture;
use tokio::sync::watch;

/// Behaviour of the next mint.
#[derive(Clone, Debug)]
pub enum Script {
    /// Returns a token with this lifetime after this time, and rotates `refresh_token`.
    Mint {
        /// Time until the response.
        after: Duration,
        /// Lifetime of the token.
        lifetime: Duration,
    },
    /// Always returns the same token, or a second one for a narrowed request.
    Repeat {
        /// Time until the response.
        after: Duration,
        /// The lifetime that each response states.
        lifetime: Option<Duration>,
    },
    /// Fails with this error.
    Fail(Failure),
    /// Never answers; returns this error at the deadline.
    Hang(Failure),
    /// Panics.
    Panic,
}

/// Follows its scripts in order, then repeats the last one.
#[derive(Debug)]
pub struct FakeMinter {
    seen: Mutex<Seen>,
    admits: watch::Sender<bool>,
    is_breaker_open: watch::Sender<bool>,
}

/// A recorded try to revoke.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revoked {
    /// The credential of the tokens.
    pub credential: CredentialId,
    /// The refresh token, if the grant was to be revoked too.
    pub grant: Option<String>,
    /// The access tokens.
    pub tokens: Vec<String>,
}

#[derive(Debug)]
struct Seen {
    scripts: VecDeque<Script>,
    orders: Vec<(CredentialId, TicketId, Option<String>)>,
    client_secrets: Vec<String>,
    queued: Vec<UnixMs>,
    priorities: Vec<Priority>,
    probes: usize,
    refusals: VecDeque<Failure>,
    revoked: Vec<Revoked>,
    inside: BTreeMap<CredentialId, usize>,
    overlaps: usize,
}

impl FakeMinter {
    /// Creates an issuer with `scripts`; at least one.
    pub fn new(scripts: impl IntoIterator<Item = Script>) -> Self {
        Self {
            seen: Mutex::new(Seen {
                scripts: scripts.into_iter().collect(),
                orders: Vec::new(),
                client_secrets: Vec::new(),
                queued: Vec::new(),
                priorities: Vec::new(),
                probes: 0,
                refusals: VecDeque::new(),
                revoked: Vec::new(),
                inside: BTreeMap::new(),
                overlaps: 0,
            }),
            admits: watch::Sender::new(true),
            is_breaker_open: watch::Sender::new(false),
        }
    }

    /// Sets whether the issuer limiter admits mints.
    pub fn admit_mints(&self, admits: bool) {
        self.admits.send_replace(admits);
    }

    /// Sets whether the issuer limiter reports an outage.
    pub fn set_breaker_open(&self, is_open: bool) {
        self.is_breaker_open.send_replace(is_open);
    }

    /// The [`DueMint::needed_by`] of every mint that asked for admission, in order.
    pub fn queued(&self) -> Vec<UnixMs> {
        self.lock().queued.clone()
    }

    /// The [`DueMint::priority`] of every mint that asked for admission, in order.
    pub fn priorities(&self) -> Vec<Priority> {
        self.lock().priorities.clone()
    }

    /// How often [`Minter::probe_now`] was called.
    pub fn probes(&self) -> usize {
        self.lock().probes
    }

    /// Every mint so far, with the refresh token that it presented.
    pub fn orders(&self) -> Vec<(CredentialId, TicketId, Option<String>)> {
        self.lock().orders.clone()
    }

    /// The client secrets of the mints that had one.
    pub fn client_secrets(&self) -> Vec<String> {
        self.lock().client_secrets.clone()
    }

    /// Sets the errors of the next revocations, in order.
    pub fn refuse_revocations(&self, refusals: impl IntoIterator<Item = Failure>) {
        self.lock().refusals.extend(refusals);
    }

    /// Every try to revoke, including failed ones.
    pub fn revoked(&self) -> Vec<Revoked> {
        self.lock().revoked.clone()
    }

    /// How often a mint began while another one for the same credential was open.
    pub fn overlaps(&self) -> usize {
        self.lock().overlaps
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Seen> {
        self.seen
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Marks a mint as open until it is dropped.
struct Inside<'a>(&'a FakeMinter, CredentialId);

impl Drop for Inside<'_> {
    fn drop(&mut self) {
        if let Some(count) = self.0.lock().inside.get_mut(&self.1) {
            *count -= 1;
        }
    }
}

/// An output that scripted mints never return, even if it is declared.
pub const MISSING: &str = "missing";

/// A response that contains only a token and its lifetime.
fn bare_token(token: &str, lifetime: Option<Duration>) -> Minted {
    Minted {
        token: Secret::from(token),
        extra_outputs: BTreeMap::new(),
        lifetime,
        new_material: BTreeMap::new(),
        material_lifetimes: BTreeMap::new(),
        scopes: None,
        excess: None,
        settings: Default::default(),
        account: None,
    }
}

#[async_trait]
impl Minter for FakeMinter {
    fn admit(&self, due: DueMint<'_>) -> BoxFuture<'static, Admission> {
        self.lock().queued.push(due.needed_by);
        self.lock().priorities.push(due.priority);
        let mut admits = self.admits.subscribe();
        Box::pin(async move {
            // This fails only if the issuer was dropped.
            drop(admits.wait_for(|admits| *admits).await);
            Box::new(()) as Admission
        })
    }

    fn outage(&self, _due: DueMint<'_>) -> BoxFuture<'static, Outage> {
        let mut is_open = self.is_breaker_open.subscribe();
        Box::pin(async move {
            // This fails only if the issuer was dropped.
            drop(is_open.wait_for(|is_open| *is_open).await);
            Outage {
                cause: "the circuit breaker is open".to_owned(),
                is_of_one_app: false,
                is_lasting: true,
            }
        })
    }

    fn probe_now(&self, _due: DueMint<'_>) {
        self.lock().probes += 1;
    }

    async fn mint(&self, order: MintOrder) -> Result<Minted, Failure> {
        order.deadline.confirm().await.map_err(|error| Failure {
            class: FailureClass::Unsent,
            cause: error.to_string(),
            remedy: String::new(),
            kind: Default::default(),
            retry_after_ms: None,
        })?;
        let script = {
            let mut seen = self.lock();
            let presented = order.secrets.get("refresh_token");
            let presented = presented.and_then(|s| s.expose_str().map(str::to_owned));
            seen.orders
                .push((order.credential.clone(), order.ticket, presented));
            let secret = order.secrets.get("client_secret");
            let secret = secret.and_then(|s| s.expose_str().map(str::to_owned));
            seen.client_secrets.extend(secret);
            let count = seen.inside.entry(order.credential.clone()).or_default();
            *count += 1;
            if *count > 1 {
                seen.overlaps += 1;
            }
            let next = seen.scripts.front().cloned();
            if seen.scripts.len() > 1 {
                seen.scripts.pop_front();
            }
            next.expect("at least one script")
        };
        let _inside = Inside(self, order.credential.clone());
        match script {
            Script::Mint { after, lifetime } => {
                tokio::time::sleep(after).await;
                let n = self.lock().orders.len();
                Ok(Minted {
                    extra_outputs: order
                        .config
                        .outputs
                        .keys()
                        .filter(|output| *output != MISSING)
                        .map(|output| (output.clone(), Secret::from(format!("{output}-{n}"))))
                        .collect(),
                    new_material: BTreeMap::from([(
                        "refresh_token".to_owned(),
                        Secret::from(format!("rt-{n}")),
                    )]),
                    ..bare_token(&format!("token-{n}"), Some(lifetime))
                })
            }
            Script::Repeat { after, lifetime } => {
                tokio::time::sleep(after).await;
                Ok(match order.config.narrowing {
                    Some(_) => bare_token("narrowed", lifetime),
                    None => bare_token("whole", lifetime),
                })
            }
            Script::Fail(failure) => Err(failure),
            Script::Hang(failure) => {
                while !order.deadline.passed() {
                    tokio::time::sleep(order.deadline.remaining()).await;
                }
                Err(failure)
            }
            Script::Panic => panic!("a scripted panic"),
        }
    }

    async fn revoke(&self, order: RevokeOrder) -> Result<(), Failure> {
        let text = |secret: &Secret| secret.expose_str().unwrap_or_default().to_owned();
        let grant = order.secrets.get("refresh_token");
        let mut seen = self.lock();
        seen.revoked.push(Revoked {
            grant: grant.filter(|_| order.with_grant).map(text),
            tokens: order.tokens.iter().map(text).collect(),
            credential: order.credential,
        });
        seen.refusals.pop_front().map_or(Ok(()), Err)
    }
}
