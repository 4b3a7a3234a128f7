//! Process faults: replicas are killed, paused, restarted in good order, or replaced by empty ones.
//!
//! Each fault has a *nemesis*, which injects and repairs it. A replica is identified by its
//! *place*, its number in the run. A nemesis first *claims* the places that it takes down, so that
//! concurrent faults do not interfere with it.
//!
//! The most frequent faults kill a replica in the middle of a mint. Its ticket has to be closed or
//! expire before another replica can take over. The *strict* issuer, Evermint's own test issuer,
//! holds the request so that the kill hits it.

use std::sync::Arc;
use std::time::Duration;

use evermint_issuer::{Fault as Script, Mode, Release};
use tokio::time::{Instant, sleep, timeout};

use super::{Breadth, Injected, Missed, Nemesis};
use crate::history::{Event, Failover, Issuer, Place};
use crate::rng::SeededRng;
use crate::settings::times;
use crate::world::{Credential, World};

/// How long a killed replica stays down.
pub(super) const DOWNTIME: std::ops::Range<Duration> = Duration::ZERO..Duration::from_secs(5);
/// How long a replica may take to be a working member again.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(90);
/// How long to wait for a requested mint to reach the issuer.
const IN_FLIGHT: Duration = Duration::from_secs(8);
/// How long a credential with an interrupted mint may take to be minted again: its ticket has to
/// expire, and a mint with an unknown outcome may be retried only when the current token is about
/// to expire.
const MINT_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the cluster may take to acknowledge a write again.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Every nemesis of this family.
pub fn all() -> Vec<Box<dyn Nemesis>> {
    vec![
        Box::new(KillLeaderInFlight),
        Box::new(KillOwnerInFlight),
        Box::new(Kill {
            victim: Victim::Leader,
        }),
        Box::new(Kill {
            victim: Victim::Any,
        }),
        Box::new(KillAll),
        Box::new(Pause { ticket_halves: 1 }),
        Box::new(Pause { ticket_halves: 4 }),
        Box::new(Pause { ticket_halves: 20 }),
        Box::new(Restart),
        Box::new(RollingRestart),
        Box::new(Replace),
    ]
}

/// The affected replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Leader,
    Any,
}

impl Victim {
    /// The candidates, in the order in which to try them.
    fn places(self, world: &World, rng: &mut SeededRng) -> Vec<Place> {
        match self {
            Self::Leader => world.leader().into_iter().collect(),
            Self::Any => {
                let mut places: Vec<_> = world.members().collect();
                rng.shuffle(&mut places);
                places
            }
        }
    }
}

/// Kills a replica, and starts it again after a while.
struct Kill {
    victim: Victim,
}

#[async_trait::async_trait]
impl Nemesis for Kill {
    fn family(&self) -> &'static str {
        "process"
    }

    fn name(&self) -> &'static str {
        match self.victim {
            Victim::Leader => "kill the leader",
            Victim::Any => "kill a replica",
        }
    }

    fn breadth(&self) -> Breadth {
        Breadth::One
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let Some(claim) = world.claim_one(&self.victim.places(world, rng)) else {
            return Ok(Injected::No);
        };
        let place = claim.places[0];
        let fault = world.fault(self.family(), self.name(), &claim.places, "");
        kill(world, place)?;
        fault.took_effect("the process is gone");
        sleep(rng.time(&DOWNTIME)).await;
        world.places[place].start(&world.net);
        wait_until_responding(world, place).await?;
        Ok(Injected::Yes)
    }
}

/// Kills every member at once.
struct KillAll;

#[async_trait::async_trait]
impl Nemesis for KillAll {
    fn family(&self) -> &'static str {
        "process"
    }

    fn name(&self) -> &'static str {
        "kill all at once"
    }

    fn weight(&self) -> u32 {
        4
    }

    fn breadth(&self) -> Breadth {
        Breadth::Majority
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let Some(claim) = world.claim_all(Duration::from_secs(20)).await else {
            return Ok(Injected::No);
        };
        let fault = world.fault(self.family(), self.name(), &claim.places, "");
        for place in &claim.places {
            world.places[*place].send_kill();
        }
        for place in &claim.places {
            world.places[*place].kill();
        }
        fault.took_effect("every process is gone");
        let mut order = claim.places.clone();
        rng.shuffle(&mut order);
        for place in order {
            sleep(rng.time(&(Duration::ZERO..Duration::from_secs(1)))).await;
            world.places[place].start(&world.net);
        }
        for place in &claim.places {
            wait_until_responding(world, *place).await?;
        }
        Ok(Injected::Yes)
    }
}

/// Pauses the leader or any replica; the duration is in halves of a ticket's lifetime.
struct Pause {
    ticket_halves: u32,
}

#[async_trait::async_trait]
impl Nemesis for Pause {
    fn family(&self) -> &'static str {
        "process"
    }

    fn name(&self) -> &'static str {
        match self.ticket_halves {
            1 => "pause for half a ticket",
            4 => "pause for two tickets",
            _ => "pause for ten tickets",
        }
    }

    fn weight(&self) -> u32 {
        if self.ticket_halves > 10 { 3 } else { 8 }
    }

    fn breadth(&self) -> Breadth {
        Breadth::One
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let victim = if rng.percent(60) {
            Victim::Leader
        } else {
            Victim::Any
        };
        let Some(claim) = world.claim_one(&victim.places(world, rng)) else {
            return Ok(Injected::No);
        };
        let place = claim.places[0];
        let length = times::TICKET_TTL * self.ticket_halves / 2;
        let detail = format!("{length:?}");
        let fault = world.fault(self.family(), self.name(), &claim.places, detail);
        if !world.places[place].pause() {
            return Err(Missed(format!("replica {place} does not run")));
        }
        fault.took_effect("every thread is stopped");
        sleep(length).await;
        world.places[place].resume();
        wait_until_responding(world, place).await?;
        Ok(Injected::Yes)
    }
}

/// Stops a replica with SIGTERM, and starts it again.
struct Restart;

#[async_trait::async_trait]
impl Nemesis for Restart {
    fn family(&self) -> &'static str {
        "process"
    }

    fn name(&self) -> &'static str {
        "restart in good order"
    }

    fn weight(&self) -> u32 {
        4
    }

    fn breadth(&self) -> Breadth {
        Breadth::One
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let Some(claim) = world.claim_one(&Victim::Any.places(world, rng)) else {
            return Ok(Injected::No);
        };
        let fault = world.fault(self.family(), self.name(), &claim.places, "");
        restart(world, claim.places[0]).await?;
        fault.took_effect("the process ended, and another one answers");
        Ok(Injected::Yes)
    }
}

/// Restarts all replicas one after the other, as an upgrade does.
struct RollingRestart;

#[async_trait::async_trait]
impl Nemesis for RollingRestart {
    fn family(&self) -> &'static str {
        "process"
    }

    fn name(&self) -> &'static str {
        "rolling restart"
    }

    fn weight(&self) -> u32 {
        2
    }

    async fn inject(&self, world: &Arc<World>, _rng: &mut SeededRng) -> Result<Injected, Missed> {
        let mut fault = None;
        for place in world.members() {
            let Some(claim) = world.claim(&[place]) else {
                continue;
            };
            let members: Vec<_> = world.members().collect();
            let fault =
                fault.get_or_insert_with(|| world.fault(self.family(), self.name(), &members, ""));
            restart(world, place).await?;
            fault.took_effect(format!(
                "replica {place} ended, and another process answers"
            ));
            drop(claim);
        }
        Ok(if fault.is_some() {
            Injected::Yes
        } else {
            Injected::No
        })
    }
}

/// Stops a replica with SIGTERM, starts it again, and waits until it answers.
async fn restart(world: &Arc<World>, place: Place) -> Result<(), Missed> {
    let ended = {
        let world = Arc::clone(world);
        let end = move || world.places[place].terminate(Duration::from_secs(30));
        tokio::task::spawn_blocking(end).await
    };
    if !ended.unwrap_or(false) {
        return Err(Missed(format!("replica {place} did not run")));
    }
    world.places[place].start(&world.net);
    wait_until_responding(world, place).await
}

/// Wipes a replica's disk; an empty replica with another id takes its place.
struct Replace;

#[async_trait::async_trait]
impl Nemesis for Replace {
    fn family(&self) -> &'static str {
        "process"
    }

    fn name(&self) -> &'static str {
        "replace by an empty replica"
    }

    fn weight(&self) -> u32 {
        3
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        // A committed refresh token may be on only two disks at first, so wiping one is safe only
        // while all other replicas are healthy.
        let Some(claim) = world.claim_all(Duration::from_secs(20)).await else {
            return Ok(Injected::No);
        };
        let members = claim.places.clone();
        if world
            .wait_until_healthy(&members, Duration::from_secs(20))
            .await
            .is_err()
        {
            return Ok(Injected::No);
        }
        let Some(place) = rng.pick(&members) else {
            return Ok(Injected::No);
        };
        let old = world.places[place].id();
        let fault = world.fault(self.family(), self.name(), &[place], format!("was {old:?}"));
        kill(world, place)?;
        world.places[place]
            .wipe()
            .map_err(|e| format!("the disk of replica {place}: {e}"))?;
        world.places[place].start(&world.net);
        world
            .until(
                "the empty replica is another one",
                REJOIN_TIMEOUT,
                || async {
                    let status = world.status(place).await.ok_or("it does not answer")?;
                    let votes = status
                        .replicas
                        .iter()
                        .any(|r| r.id == status.replica && r.voter);
                    if votes && Some(status.replica) != old {
                        Ok(())
                    } else {
                        Err(format!("id {}, votes: {votes}", status.replica))
                    }
                },
            )
            .await?;
        fault.took_effect("it is a voter with another id");
        world.wait_until_healthy(&members, REJOIN_TIMEOUT).await?;
        Ok(Injected::Yes)
    }
}

/// Kills the leader while the issuer holds one of its requests, unprocessed.
struct KillLeaderInFlight;

#[async_trait::async_trait]
impl Nemesis for KillLeaderInFlight {
    fn family(&self) -> &'static str {
        "process"
    }

    fn name(&self) -> &'static str {
        "kill the leader in mid-mint"
    }

    fn weight(&self) -> u32 {
        25
    }

    fn breadth(&self) -> Breadth {
        Breadth::One
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let Some(leader) = world.leader() else {
            return Ok(Injected::No);
        };
        kill_in_flight(self, world, rng, leader).await
    }
}

/// Kills any replica while the issuer holds one of its requests.
struct KillOwnerInFlight;

#[async_trait::async_trait]
impl Nemesis for KillOwnerInFlight {
    fn family(&self) -> &'static str {
        "process"
    }

    fn name(&self) -> &'static str {
        "kill an owner in mid-mint"
    }

    fn weight(&self) -> u32 {
        20
    }

    fn breadth(&self) -> Breadth {
        Breadth::One
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let mut places: Vec<_> = world.up();
        places.retain(|place| world.members().contains(place));
        let Some(place) = rng.pick(&places) else {
            return Ok(Injected::No);
        };
        kill_in_flight(self, world, rng, place).await
    }
}

/// Kills the replica at `place` during one of its mints, and restarts it. Records how long the
/// cluster took to accept a write again, and to mint that credential.
async fn kill_in_flight(
    nemesis: &dyn Nemesis,
    world: &Arc<World>,
    rng: &mut SeededRng,
    place: Place,
) -> Result<Injected, Missed> {
    let Some(claim) = world.claim(&[place]) else {
        return Ok(Injected::No);
    };
    let Some(flight) = HeldRequest::begin(world, rng, place).await else {
        return Ok(Injected::No);
    };
    let client = flight.credential.client.clone();
    let replicas = claim.places.clone();
    let fault = world.fault(nemesis.family(), nemesis.name(), &replicas, &client);
    let (id, failed_before) = (fault.id, failed_reads(world));
    let at = Instant::now();
    kill(world, place)?;
    fault.took_effect(format!(
        "the issuer holds a request of {client}, and its sender is gone"
    ));
    flight.release_request(world);

    let write = async {
        let written = acknowledged_write(world, &flight.credential.provider).await;
        written.then(|| at.elapsed())
    };
    let away = rng.time(&DOWNTIME);
    let again = async {
        sleep(away).await;
        world.places[place].start(&world.net);
        wait_until_responding(world, place).await
    };
    let (write, back) = tokio::join!(write, again);
    back?;
    drop((claim, fault));
    // Wait for the mint in the background, so that other faults can go on.
    let measured = Arc::clone(world);
    let measure = async move {
        let world = measured;
        let minted = minted_after(&world, &flight.credential, flight.generation).await;
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        world.recorder.note(Event::Failover(Failover {
            fault: id,
            replica: place,
            client,
            write_ms: write.map(ms),
            mint_ms: minted.then(|| ms(at.elapsed())),
            failed_reads: failed_reads(&world) - failed_before,
        }));
    };
    world.aftermath.lock().await.spawn(measure);
    Ok(Injected::Yes)
}

/// A request of a replica that the strict issuer holds back before it processes it.
struct HeldRequest {
    credential: Credential,
    /// The version number of the credential's token before this mint.
    generation: u64,
}

impl HeldRequest {
    /// Causes a mint by `place`, and waits until the issuer holds its request.
    async fn begin(world: &Arc<World>, rng: &mut SeededRng, place: Place) -> Option<Self> {
        let id = world.places[place].id()?;
        let mut strict: Vec<&Credential> = world
            .credentials
            .iter()
            .filter(|credential| credential.issuer == Issuer::Strict)
            .collect();
        rng.shuffle(&mut strict);
        for credential in strict {
            let Some(status) = world.refresh_status(credential).await else {
                continue;
            };
            let owned = status
                .owner
                .as_ref()
                .is_some_and(|owner| owner.replica == id);
            if !owned || status.ticket.is_some() || status.doubt.is_some() {
                continue;
            }
            let flight = Self {
                credential: credential.clone(),
                generation: status.generation,
            };
            let hold = Script::once(&credential.client, Mode::HoldBefore);
            world.strict.handle().fault(hold);
            let asked = world.rotate(credential).await;
            let held = asked && flight.is_held(world, id).await;
            if held {
                return Some(flight);
            }
            flight.release_request(world);
            return None;
        }
        None
    }

    /// Waits until the issuer holds the request. Returns whether it does, and the replica with this
    /// Raft id has the ticket.
    async fn is_held(&self, world: &Arc<World>, id: u64) -> bool {
        let held = world.strict.handle().held(&self.credential.client);
        let held = timeout(IN_FLIGHT, held).await;
        let status = world.refresh_status(&self.credential).await;
        let ticket = status.and_then(|status| status.ticket);
        held.is_ok() && ticket.is_some_and(|ticket| ticket.replica == id)
    }

    /// Releases the held request, unprocessed, and holds no others.
    fn release_request(&self, world: &World) {
        let (issuer, client) = (world.strict.handle(), &self.credential.client);
        issuer.clear_faults_of(Some(client));
        issuer.release(client, Release::Drop);
    }
}

/// Repeats an idempotent write at any replica until it is acknowledged. Returns whether that
/// happened in time.
pub(super) async fn acknowledged_write(world: &Arc<World>, provider: &str) -> bool {
    let written = world
        .until("a write is acknowledged", WRITE_TIMEOUT, || async {
            if world.touch(provider).await {
                Ok(())
            } else {
                Err("no replica accepted it".to_owned())
            }
        })
        .await;
    written.is_ok()
}

/// Waits until the credential has a newer token than `generation`. Returns whether that happened in
/// time.
pub(super) async fn minted_after(
    world: &Arc<World>,
    credential: &Credential,
    generation: u64,
) -> bool {
    let minted = world
        .until("it is minted", MINT_TIMEOUT, || async {
            let status = world.refresh_status(credential).await.ok_or("no status")?;
            if status.generation > generation {
                Ok(())
            } else {
                Err(format!("{status:?}"))
            }
        })
        .await;
    minted.is_ok()
}

pub(super) fn failed_reads(world: &World) -> u64 {
    world
        .failed_reads
        .load(std::sync::atomic::Ordering::Relaxed)
}

pub(crate) fn kill(world: &World, place: Place) -> Result<(), Missed> {
    if world.places[place].kill() {
        Ok(())
    } else {
        Err(Missed(format!("replica {place} did not run")))
    }
}

/// Waits until a replica answers a request for its status.
pub(crate) async fn wait_until_responding(world: &Arc<World>, place: Place) -> Result<(), Missed> {
    let answers = world
        .until("a replica is back", REJOIN_TIMEOUT, || async {
            if let Some(how) = world.places[place].reap() {
                return Err(format!("replica {place} ended by itself: {how}"));
            }
            match world.status(place).await {
                Some(_) => Ok(()),
                None => Err(format!("replica {place} does not answer")),
            }
        })
        .await;
    answers.map_err(Missed::from)
}
