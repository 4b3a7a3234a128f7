//! Kills replicas at exact steps, which a kill at a random time would rarely hit.
//!
//! The test build of the program has *failpoints*: named places in the code at which the harness
//! can *arm* an action, here that the process kills itself. They are at the steps of a mint, in the
//! tasks of the leader, and around disk writes.
//!
//! A replica is identified by its *place*, its number in the run, and is *claimed* before it is
//! killed, so that concurrent faults do not interfere.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use evermint_failpoint::{FailpointAction, Point};
use evermint_proto::v1::Verdict;
use tokio::time::{Instant, sleep};

use super::process::{acknowledged_write, failed_reads, minted_after, wait_until_responding};
use super::{Breadth, Injected, Missed, Nemesis};
use crate::failpoint::{Armed, available};
use crate::history::{Event, Failover, Place};
use crate::rng::SeededRng;
use crate::world::{Claim, Credential, Fault, World};

/// How long a replica may take to reach an armed failpoint.
const FAILPOINT_TIMEOUT: Duration = Duration::from_secs(8);
/// How long the leader may take to notice that a replica is lost, or that a ticket has expired.
const LEADER_TASK: Duration = Duration::from_secs(15);
/// How long a process that killed itself may take to end.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a killed replica stays down.
const DOWNTIME: std::ops::Range<Duration> = Duration::ZERO..Duration::from_secs(2);
/// How often an armed failpoint is checked.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// How long to wait until all replicas can be made unavailable.
const ALL_REPLICAS_TIMEOUT: Duration = Duration::from_secs(20);

/// Every failpoint at which a replica is killed.
pub const POINTS: [Point; 14] = [
    Point::BeforeTicket,
    Point::AfterTicket,
    Point::BeforeSend,
    Point::AfterAnswer,
    Point::AfterJournal,
    Point::BeforeCommit,
    Point::AfterCommit,
    Point::BeforeSync,
    Point::AfterSync,
    Point::BeforeApply,
    Point::BeforeExpire,
    Point::AfterExpire,
    Point::BeforeAssign,
    Point::AfterAssign,
];

/// Every nemesis of this family.
pub fn all() -> Vec<Box<dyn Nemesis>> {
    let busy = Busy::default();
    let kill = |point| -> Box<dyn Nemesis> {
        let busy = busy.clone();
        Box::new(KillAt { point, busy })
    };
    POINTS.into_iter().map(kill).collect()
}

/// Credentials that are in use for a kill.
#[derive(Clone, Debug, Default)]
struct Busy(Arc<Mutex<BTreeSet<String>>>);

impl Busy {
    fn with<T>(&self, look: impl FnOnce(&mut BTreeSet<String>) -> T) -> T {
        look(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// A credential whose next mint is interrupted; released when dropped.
struct Target {
    credential: Credential,
    generation: u64,
    owner: Place,
    busy: Busy,
}

impl Drop for Target {
    fn drop(&mut self) {
        self.busy.with(|busy| busy.remove(&self.credential.key));
    }
}

/// Kills the replica that reaches `point`.
struct KillAt {
    point: Point,
    busy: Busy,
}

#[async_trait::async_trait]
impl Nemesis for KillAt {
    fn family(&self) -> &'static str {
        "step"
    }

    fn name(&self) -> &'static str {
        self.point.name()
    }

    fn weight(&self) -> u32 {
        2
    }

    fn breadth(&self) -> Breadth {
        if Point::LEADER_TASKS.contains(&self.point) {
            Breadth::Two
        } else {
            Breadth::One
        }
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        if !available(world) {
            return Ok(Injected::No);
        }
        if Point::MINT.contains(&self.point) {
            self.in_a_mint(world, rng).await
        } else if Point::LEADER_TASKS.contains(&self.point) {
            self.on_leader_task(world, rng).await
        } else {
            self.kill_leader_at_disk_write(world, rng).await
        }
    }
}

impl KillAt {
    /// Kills the owner of a credential when its mint reaches the failpoint.
    async fn in_a_mint(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let Some(target) = self.target(world, rng, |_| true).await else {
            return Ok(Injected::No);
        };
        let Some(claim) = world.claim(&[target.owner]) else {
            return Ok(Injected::No);
        };
        let armed = self.arm(world, target.owner, &target.credential.key)?;
        let failed_before = failed_reads(world);
        let asked = world.rotate(&target.credential).await;
        if !asked || !wait_until_triggered(&armed, FAILPOINT_TIMEOUT).await {
            return give_up_kill(world, &claim, [armed]).await;
        }
        let killed_at = Instant::now();
        let client = target.credential.client.clone();
        let fault = world.fault(self.family(), self.name(), &claim.places, client);
        wait_for_exit(world, target.owner, &fault).await?;
        drop(armed);
        let recovery = Recovery {
            replica: target.owner,
            killed_at,
            failed_before,
            target,
        };
        recovery.run(world, rng, claim, fault).await
    }

    /// Kills the leader at one of its tasks, which the crash of another replica causes.
    async fn on_leader_task(
        &self,
        world: &Arc<World>,
        rng: &mut SeededRng,
    ) -> Result<Injected, Missed> {
        let stays = |place: &Place| !world.spares().contains(place);
        let Some(leader) = world.leader().filter(stays) else {
            return Ok(Injected::No);
        };
        let other = |owner| owner != leader && stays(&owner);
        let Some(target) = self.target(world, rng, other).await else {
            return Ok(Injected::No);
        };
        let pair = [leader, target.owner];
        let claim = match world.claim(&pair) {
            Some(claim) => claim,
            None => match world.claim_all(ALL_REPLICAS_TIMEOUT).await {
                Some(claim) => claim,
                None => return Ok(Injected::No),
            },
        };
        let key = target.credential.key.clone();
        // The leader expires unsettled tickets by its own clock, and assigns the shards of a lost
        // owner to others.
        let subject = match self.point {
            Point::BeforeExpire | Point::AfterExpire => key.as_str(),
            _ => "",
        };
        let leader_task = self.arm(world, leader, subject)?;
        let armed = arm(world, target.owner, Point::BeforeSend, &key)?;
        let failed_before = failed_reads(world);
        let asked = world.rotate(&target.credential).await;
        if !asked || !wait_until_triggered(&armed, FAILPOINT_TIMEOUT).await {
            return give_up_kill(world, &claim, [armed, leader_task]).await;
        }
        let detail = target.credential.client.clone();
        let fault = world.fault(self.family(), self.name(), &pair, detail);
        ended(world, target.owner).await?;
        let acted = wait_until_triggered(&leader_task, LEADER_TASK).await;
        let killed_at = Instant::now();
        if acted {
            wait_for_exit(world, leader, &fault).await?;
        } else {
            // Another replica leads now: only the owner was killed, which counts as a kill too.
            fault.took_effect(format!("only replica {} was killed", target.owner));
        }
        drop((armed, leader_task));
        let recovery = Recovery {
            replica: leader,
            killed_at,
            failed_before,
            target,
        };
        let injected = recovery.run(world, rng, claim, fault).await?;
        Ok(if acted { injected } else { Injected::No })
    }

    /// Kills the leader at a failpoint around a write to its disk.
    async fn kill_leader_at_disk_write(
        &self,
        world: &Arc<World>,
        rng: &mut SeededRng,
    ) -> Result<Injected, Missed> {
        let Some(leader) = world.leader() else {
            return Ok(Injected::No);
        };
        let Some(target) = self.target(world, rng, |_| true).await else {
            return Ok(Injected::No);
        };
        let Some(claim) = world.claim(&[leader]) else {
            return Ok(Injected::No);
        };
        let failed_before = failed_reads(world);
        let armed = self.arm(world, leader, "")?;
        // The ticket of this mint is a write, if there is no other.
        world.rotate(&target.credential).await;
        if !wait_until_triggered(&armed, FAILPOINT_TIMEOUT).await {
            return Ok(Injected::No);
        }
        let killed_at = Instant::now();
        let fault = world.fault(self.family(), self.name(), &claim.places, "");
        wait_for_exit(world, leader, &fault).await?;
        drop(armed);
        let recovery = Recovery {
            replica: leader,
            killed_at,
            failed_before,
            target,
        };
        recovery.run(world, rng, claim, fault).await
    }

    fn arm(&self, world: &World, place: Place, subject: &str) -> Result<Armed, Missed> {
        arm(world, place, self.point, subject)
    }

    /// Chooses a healthy, idle credential whose owner `will_do`. Half of the time, it prefers one
    /// that the leader owns.
    async fn target(
        &self,
        world: &Arc<World>,
        rng: &mut SeededRng,
        will_do: impl Fn(Place) -> bool,
    ) -> Option<Target> {
        let mut credentials: Vec<&Credential> = world.credentials.iter().collect();
        rng.shuffle(&mut credentials);
        let leader = world.leader();
        // A kill after the issuer's response loses the grant, unless the issuer accepts a used
        // refresh token again. So mostly choose a credential where it does.
        let spare_grants = self.point == Point::AfterAnswer && rng.percent(75);
        credentials.sort_by_key(|credential| spare_grants && !credential.replay_safe);
        let wants_leader = rng.percent(50);
        let mut other = None;
        for credential in credentials {
            let free = self.busy.with(|busy| busy.insert(credential.key.clone()));
            if !free {
                continue;
            }
            let mut target = Target {
                credential: credential.clone(),
                generation: 0,
                owner: 0,
                busy: self.busy.clone(),
            };
            let Some(status) = world.refresh_status(credential).await else {
                continue;
            };
            let idle = status.ticket.is_none() && status.doubt.is_none();
            let owner = status.owner.as_ref().and_then(|o| world.with_id(o.replica));
            let Some(owner) = owner.filter(|owner| will_do(*owner)) else {
                continue;
            };
            if !idle || status.verdict() != Verdict::Fresh || !world.places[owner].is_up() {
                continue;
            }
            target.generation = status.generation;
            target.owner = owner;
            if !wants_leader || Some(owner) == leader {
                return Some(target);
            }
            other.get_or_insert(target);
        }
        other
    }
}

/// Makes the replica at `place` kill itself when it reaches `point`. `subject` limits that to the
/// credential with this key, unless it is empty.
fn arm(world: &World, place: Place, point: Point, subject: &str) -> Result<Armed, Missed> {
    world.places[place].may_end(true);
    Armed::arm(world, place, point, FailpointAction::Kill, subject)
        .map_err(|e| Missed(format!("{point} could not be armed: {e}")))
}

/// Waits until the failpoint has acted. Disarms it after `bound`.
async fn wait_until_triggered(armed: &Armed, bound: Duration) -> bool {
    let until = Instant::now() + bound;
    while !armed.has_acted() {
        if Instant::now() > until {
            return !armed.disarm() && armed.has_acted();
        }
        sleep(LOOK_EVERY).await;
    }
    true
}

/// Waits until the process at `place` has ended, and records that.
async fn wait_for_exit(world: &Arc<World>, place: Place, fault: &Fault) -> Result<(), Missed> {
    ended(world, place).await?;
    fault.took_effect(format!("replica {place} killed itself there"));
    Ok(())
}

async fn ended(world: &Arc<World>, place: Place) -> Result<(), Missed> {
    let ended = world
        .until("the process has ended", EXIT_TIMEOUT, || async {
            // The watcher may notice the exit first.
            let _ = world.places[place].reap();
            match world.places[place].pid() {
                None => Ok(()),
                Some(pid) => Err(format!("process {pid} still runs")),
            }
        })
        .await;
    ended.map_err(Missed::from)
}

/// Gives up the kill. Restarts replicas that reached a failpoint before it was disarmed.
async fn give_up_kill<const N: usize>(
    world: &Arc<World>,
    claim: &Claim,
    armed: [Armed; N],
) -> Result<Injected, Missed> {
    for armed in &armed {
        armed.disarm();
    }
    let acted = armed.iter().any(Armed::has_acted);
    for place in &claim.places {
        if acted {
            // Whether this replica was killed is known only now.
            let _ = ended(world, *place).await;
        }
        if world.places[*place].pid().is_none() {
            world.places[*place].start(&world.net);
            wait_until_responding(world, *place).await?;
        }
        world.places[*place].may_end(false);
    }
    Ok(Injected::No)
}

/// Recovery after a kill.
struct Recovery {
    /// The killed replica.
    replica: Place,
    killed_at: Instant,
    /// The number of failed reads in the run before the kill.
    failed_before: u64,
    /// The credential whose mint was interrupted.
    target: Target,
}

impl Recovery {
    /// Restarts the replicas and releases `claim`. Drop each [`Armed`] first: the next holder of
    /// the claim may arm the same failpoint, and a later drop would disarm it. Also records how
    /// long the cluster took to accept a write again, and to mint the credential.
    async fn run(
        self,
        world: &Arc<World>,
        rng: &mut SeededRng,
        claim: Claim,
        fault: Fault,
    ) -> Result<Injected, Missed> {
        let Self {
            killed_at,
            failed_before,
            target,
            replica,
        } = self;
        let id = fault.id;
        let write = async {
            let provider = &target.credential.provider;
            let written = acknowledged_write(world, provider).await;
            written.then(|| killed_at.elapsed())
        };
        let away = rng.time(&DOWNTIME);
        let again = async {
            sleep(away).await;
            for place in &claim.places {
                world.places[*place].start(&world.net);
            }
            for place in &claim.places {
                wait_until_responding(world, *place).await?;
                world.places[*place].may_end(false);
            }
            Ok::<_, Missed>(())
        };
        let (write, again) = tokio::join!(write, again);
        again?;
        drop((claim, fault));
        // Wait for the mint in the background, so that other faults can go on.
        let measured = Arc::clone(world);
        let measure = async move {
            let world = measured;
            let minted = minted_after(&world, &target.credential, target.generation).await;
            let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
            world.recorder.note(Event::Failover(Failover {
                fault: id,
                replica,
                client: target.credential.client.clone(),
                write_ms: write.map(ms),
                mint_ms: minted.then(|| ms(killed_at.elapsed())),
                failed_reads: failed_reads(&world) - failed_before,
            }));
        };
        world.aftermath.lock().await.spawn(measure);
        Ok(Injected::Yes)
    }
}
