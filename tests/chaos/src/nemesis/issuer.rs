//! Faults of the OAuth issuers and of the connections to them: unreachable, silent, slow,
//! overloaded, wrong responses, and lost responses.
//!
//! Each replica reaches the issuers through proxies of the harness, which can block or delay it.
//! The *strict* issuer, Evermint's own test issuer, can also be scripted to misbehave. A fault
//! shows only when the cluster mints, so most *nemeses* (fault injectors) here trigger that by a
//! rotation.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use evermint_issuer::{Fault as Script, Handle, History, Mode, Record};
use tokio::time::{sleep, timeout};

use super::{Injected, Missed, Nemesis};
use crate::history::{Issuer, Place};
use crate::issuer_proxy::ProxyMode;
use crate::load;
use crate::operator::Operator;
use crate::rng::SeededRng;
use crate::settings::times;
use crate::start::client;
use crate::world::{Credential, World};

/// Duration of a fault.
const FAULT_DURATION: std::ops::Range<Duration> = Duration::from_secs(3)..Duration::from_secs(15);
/// How long it may take until a request meets the fault.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How often an operator tries to configure a credential.
const TRIES_MAX: u32 = 30;

/// Number of newest requests that are searched.
const NEWEST: usize = 100;

/// Every nemesis of this family.
pub fn all() -> Vec<Box<dyn Nemesis>> {
    vec![
        Box::new(IssuerProxies {
            way: ProxyMode::Shut,
            one: false,
        }),
        Box::new(IssuerProxies {
            way: ProxyMode::Shut,
            one: true,
        }),
        Box::new(IssuerProxies {
            way: ProxyMode::Silent,
            one: false,
        }),
        Box::new(IssuerProxies {
            way: ProxyMode::Silent,
            one: true,
        }),
        Box::new(IssuerProxies {
            way: ProxyMode::Slow(Duration::from_millis(1_500)),
            one: false,
        }),
        Box::new(RefuseAll { status: 429 }),
        Box::new(RefuseAll { status: 503 }),
        Box::new(LoseAnswer { torn: false }),
        Box::new(LoseAnswer { torn: true }),
        Box::new(HoldAnswer),
        Box::new(ChangeSecret),
    ]
}

/// Blocks or delays the connections to the issuers, for all replicas or for one.
struct IssuerProxies {
    way: ProxyMode,
    /// Whether only one replica is affected.
    one: bool,
}

#[async_trait::async_trait]
impl Nemesis for IssuerProxies {
    fn family(&self) -> &'static str {
        "issuer"
    }

    fn name(&self) -> &'static str {
        match (self.way, self.one) {
            (ProxyMode::Shut, false) => "hang up on everyone",
            (ProxyMode::Shut, true) => "hang up on one replica",
            (ProxyMode::Silent, false) => "fall silent",
            (ProxyMode::Silent, true) => "fall silent to one replica",
            (ProxyMode::Slow(_) | ProxyMode::Open | ProxyMode::Closed, _) => "answer slowly",
        }
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let mut places: Vec<Place> = (0..world.places.len()).collect();
        if self.one {
            places = rng.pick(&world.up()).into_iter().collect();
        }
        let issuer_proxies: Vec<_> = places
            .iter()
            .flat_map(|p| [Issuer::Strict, Issuer::Real].map(|i| world.issuer_proxies(i).at(*p)))
            .collect();
        let count = || {
            issuer_proxies
                .iter()
                .map(|issuer_proxy| issuer_proxy.turned_away())
                .sum::<u64>()
        };
        let before = count();
        let hit = if self.one { places.clone() } else { Vec::new() };
        let length = rng.time(&FAULT_DURATION);
        let fault = world.fault(self.family(), self.name(), &hit, format!("{length:?}"));
        issuer_proxies
            .iter()
            .for_each(|issuer_proxy| issuer_proxy.set(self.way));
        sleep(length).await;
        // A replica may own no credential that becomes due in this time, so request a mint.
        let mut met = count() > before;
        if !met {
            for credential in &world.credentials {
                world.rotate(credential).await;
            }
            let wait = world.until("a connection reaches the proxy", EFFECT_TIMEOUT, || async {
                (count() > before)
                    .then_some(())
                    .ok_or("no connection".to_owned())
            });
            met = wait.await.is_ok();
        }
        issuer_proxies
            .iter()
            .for_each(|issuer_proxy| issuer_proxy.set(ProxyMode::Open));
        match (met, self.one) {
            (true, _) => {
                fault.took_effect(format!("{} connections were affected", count() - before))
            }
            // A replica that owns no credential, or is down, needs no issuer.
            (false, true) => {
                fault.took_effect("the proxy was blocked; the replica sent no request")
            }
            (false, false) => {
                fault.missed("no connection reached the proxy");
                return Err(Missed("no connection reached the proxy".to_owned()));
            }
        }
        Ok(Injected::Yes)
    }
}

/// The strict issuer refuses all requests for a while.
struct RefuseAll {
    status: u16,
}

#[async_trait::async_trait]
impl Nemesis for RefuseAll {
    fn family(&self) -> &'static str {
        "issuer"
    }

    fn name(&self) -> &'static str {
        match self.status {
            429 => "ask everyone to slow down",
            _ => "be unavailable",
        }
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let mode = match self.status {
            429 => Mode::too_many_requests(1),
            status => Mode::status(status),
        };
        let fault = world.fault(self.family(), self.name(), &[], "");
        let issuer = world.strict.handle();
        let began = last_seq(issuer);
        issuer.fault(Script::everybody(mode));
        for credential in world.credentials.iter().take(3) {
            world.rotate(credential).await;
        }
        let refused = |r: &Record| r.seq > began && r.status == Some(self.status);
        let met = timeout(EFFECT_TIMEOUT, issuer.until(|h| newest(h, refused))).await;
        sleep(rng.time(&FAULT_DURATION)).await;
        // Faults for single clients stay.
        issuer.clear_faults_of(None);
        match met {
            Ok(()) => fault.took_effect("requests were refused"),
            Err(_) => {
                let why = "no request came";
                fault.missed(why);
                return Err(Missed(why.to_owned()));
            }
        }
        Ok(Injected::Yes)
    }
}

/// Returns the number of the newest request.
fn last_seq(issuer: &Handle) -> u64 {
    let history = issuer.history();
    history.records().next_back().map_or(0, |record| record.seq)
}

/// Whether one of the newest requests matches.
fn newest(history: &History, is_such: impl Fn(&Record) -> bool) -> Option<()> {
    history
        .records()
        .rev()
        .take(NEWEST)
        .any(is_such)
        .then_some(())
}

/// The strict issuer processes a request, and its response is lost: the single-use token is spent
/// without a successor. No client can prevent this loss; the cluster has to report it.
struct LoseAnswer {
    /// Whether a part of the response is sent before the connection closes.
    torn: bool,
}

#[async_trait::async_trait]
impl Nemesis for LoseAnswer {
    fn family(&self) -> &'static str {
        "issuer"
    }

    fn name(&self) -> &'static str {
        if self.torn {
            "tear an answer"
        } else {
            "lose an answer"
        }
    }

    fn weight(&self) -> u32 {
        3
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let mode = if self.torn {
            Mode::Torn
        } else {
            Mode::DropAfter
        };
        one_answer(self, world, rng, mode, EFFECT_TIMEOUT).await
    }
}

/// The strict issuer answers one request shortly before or after the replica's deadline for it.
struct HoldAnswer;

#[async_trait::async_trait]
impl Nemesis for HoldAnswer {
    fn family(&self) -> &'static str {
        "issuer"
    }

    fn name(&self) -> &'static str {
        "answer at the last moment"
    }

    fn weight(&self) -> u32 {
        4
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let budget = times::TICKET_TTL - times::TICKET_MARGIN;
        let ms = rng.time(&(budget * 6 / 10..budget * 12 / 10)).as_millis();
        let mode = Mode::DelayAfter {
            ms: u64::try_from(ms).unwrap_or(0),
        };
        one_answer(self, world, rng, mode, EFFECT_TIMEOUT + times::TICKET_TTL).await
    }
}

/// The strict issuer changes a client's secret: minting fails until an operator configures the new
/// one.
struct ChangeSecret;

#[async_trait::async_trait]
impl Nemesis for ChangeSecret {
    fn family(&self) -> &'static str {
        "issuer"
    }

    fn name(&self) -> &'static str {
        "change a client's secret"
    }

    fn weight(&self) -> u32 {
        4
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let of_strict = |c: &&Credential| c.issuer == Issuer::Strict;
        let strict: Vec<_> = world.credentials.iter().filter(of_strict).collect();
        let Some(credential) = rng.pick(&strict) else {
            return Ok(Injected::No);
        };
        let (issuer, name) = (world.strict.handle(), &credential.client);
        let secret = format!("{name}-secret-{}", world.recorder.number());
        let began = last_seq(issuer);
        world
            .client_secrets
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(name.clone(), secret.clone());
        world.strict.register(&client(credential, secret)).await;
        world.rotate(credential).await;
        let of_client = |r: &Record| r.client.as_ref() == Some(name);
        let refused = |r: &Record| r.seq > began && of_client(r) && r.status == Some(401);
        let met = timeout(EFFECT_TIMEOUT, issuer.until(|h| newest(h, refused))).await;
        let fault = met.is_ok().then(|| {
            let fault = world.fault(self.family(), self.name(), &[], name);
            fault.took_effect("a request with the old one was refused");
            fault
        });
        let mut operator = Operator::new(world, "keeper of secrets");
        let mut tries = 0;
        while !(load::configure(&mut operator, credential).await
            && is_adopted(world, credential).await)
        {
            tries += 1;
            if tries > TRIES_MAX {
                return Err(Missed(format!("{name}: no new secret could be configured")));
            }
        }
        // Another operator may have configured the new secret before the old one was used.
        Ok(if fault.is_some() {
            Injected::Yes
        } else {
            Injected::No
        })
    }
}

/// Waits until the cluster has tested the newly configured grant, which other faults can make fail.
/// Returns whether it accepted the grant.
async fn is_adopted(world: &World, credential: &Credential) -> bool {
    let ended = async {
        loop {
            sleep(Duration::from_millis(500)).await;
            let status = world.refresh_status(credential).await;
            if let Some(status) = status.filter(|status| !status.on_trial) {
                return status.rejected_change.is_none();
            }
        }
    };
    timeout(EFFECT_TIMEOUT, ended).await.unwrap_or(false)
}

/// Makes the strict issuer handle the next request of a random credential in `mode`, and triggers
/// that request.
async fn one_answer(
    nemesis: &dyn Nemesis,
    world: &Arc<World>,
    rng: &mut SeededRng,
    mode: Mode,
    bound: Duration,
) -> Result<Injected, Missed> {
    let strict = world
        .credentials
        .iter()
        .filter(|c| c.issuer == Issuer::Strict);
    let strict: Vec<_> = strict.collect();
    let Some(credential) = rng.pick(&strict) else {
        return Ok(Injected::No);
    };
    let (issuer, client) = (world.strict.handle(), &credential.client);
    let began = last_seq(issuer);
    issuer.fault(Script::once(client, mode));
    world.rotate(credential).await;
    let of_client = |r: &Record| r.client.as_ref() == Some(client);
    let hit = |r: &Record| r.seq > began && of_client(r) && r.fault.is_some();
    let met = timeout(bound, issuer.until(|h| newest(h, hit))).await;
    issuer.clear_faults_of(Some(client));
    // The client's mint may have been in doubt, or another fault affected its request.
    if met.is_err() {
        return Ok(Injected::No);
    }
    let fault = world.fault(nemesis.family(), nemesis.name(), &[], client);
    fault.took_effect(format!("a request of {client} was answered so"));
    Ok(Injected::Yes)
}
