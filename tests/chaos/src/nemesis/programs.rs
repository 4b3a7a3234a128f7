//! Faults that are aimed at the users' programs: kills in the middle of the mints that they depend
//! on, and broken connections of their agents.

use std::sync::Arc;
use std::time::Duration;

use evermint_failpoint::{FailpointAction, Point};
use tokio::time::{Instant, sleep};

use super::process::{DOWNTIME, kill, wait_until_responding};
use super::{Breadth, Injected, Missed, Nemesis};
use crate::failpoint::Armed;
use crate::history::{Place, Source};
use crate::programs::{Cutter, Programs, grants};
use crate::rng::SeededRng;
use crate::settings::times;
use crate::world::World;

/// The family of the kills. The detail of each is the name of its [`Source`].
pub const MINT: &str = "mint";
/// The only one of the kills that may lose its grant.
pub const RESPONSE_IN_MEMORY: &str = "kill the owner before it journals";

/// How often armed failpoints are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A replica marks its failpoint first, and has stopped itself this much later.
const STOP_DELAY: Duration = Duration::from_millis(100);

/// Enough cuts in a row to make an agent suspect a proxy, and the pause after each.
const CUTS: usize = 5;
const CUT_INTERVAL: Duration = Duration::from_millis(1_500);

/// Each kind of kill for each single-use grant.
pub fn kills() -> Vec<Box<dyn Nemesis>> {
    let kinds = [
        (
            "kill the owner before it sends",
            Point::BeforeSend,
            Victim::Owner,
        ),
        (RESPONSE_IN_MEMORY, Point::AfterAnswer, Victim::Owner),
        (
            "kill the owner before it commits",
            Point::BeforeCommit,
            Victim::Owner,
        ),
        (
            "kill the leader before the commit",
            Point::BeforeCommit,
            Victim::Leader,
        ),
    ];
    let mut all: Vec<Box<dyn Nemesis>> = Vec::new();
    for source in Source::SINGLE_USE {
        for (name, point, victim) in kinds {
            all.push(Box::new(KillInMint {
                name,
                source,
                point,
                victim,
            }));
        }
    }
    all
}

/// The faults between the agents and the cluster.
pub fn cuts(programs: &Programs) -> Vec<Box<dyn Nemesis>> {
    vec![Box::new(CutStreams(programs.cutter()))]
}

#[derive(Clone, Copy)]
enum Victim {
    Owner,
    Leader,
}

/// Waits for a mint that is due. A requested one would leave the current token more time.
struct KillInMint {
    name: &'static str,
    source: Source,
    point: Point,
    victim: Victim,
}

#[async_trait::async_trait]
impl Nemesis for KillInMint {
    fn family(&self) -> &'static str {
        MINT
    }

    fn name(&self) -> &'static str {
        self.name
    }

    fn breadth(&self) -> Breadth {
        Breadth::One
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        if self.source == Source::Narrowing {
            // The family's next mint is then the narrowed one.
            grants::rotate(world, self.source).await;
        }
        let Some(owner) = self.stop_owner(world).await? else {
            return Ok(Injected::No);
        };
        let victim = match self.victim {
            Victim::Owner => Some(owner),
            Victim::Leader => world.leader(),
        };
        let Some(claim) = world.claim_one(victim.as_slice()) else {
            world.places[owner].resume();
            return Ok(Injected::No);
        };

        let victim = claim.places[0];
        let fault = world.fault(MINT, self.name, &claim.places, self.source.name());
        kill(world, victim)?;
        world.places[owner].resume();
        fault.took_effect(format!(
            "replica {owner} was at {} for {}",
            self.point,
            self.source.name()
        ));

        sleep(rng.time(&DOWNTIME)).await;
        world.places[victim].start(&world.net);
        wait_until_responding(world, victim).await?;
        Ok(Injected::Yes)
    }
}

impl KillInMint {
    /// Lets the replica that runs the next mint stop itself at the failpoint, and returns it.
    async fn stop_owner(&self, world: &World) -> Result<Option<Place>, Missed> {
        let armed = world
            .members()
            .map(|place| {
                Armed::arm(
                    world,
                    place,
                    self.point,
                    FailpointAction::Stop,
                    &self.source.key(),
                )
            })
            .collect::<Result<Vec<_>, _>>()
            .map_err(|e| format!("{} could not be armed: {e}", self.point))?;

        let stopped = || armed.iter().position(Armed::has_acted);
        let deadline = Instant::now() + times::ACCESS_TTL;
        while stopped().is_none() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        for point in &armed {
            point.disarm();
        }

        sleep(STOP_DELAY).await;
        Ok(stopped())
    }
}

/// Breaks the agents' connections several times in a row, as replicas or load balancers do that
/// restart one after the other.
struct CutStreams(Arc<Cutter>);

#[async_trait::async_trait]
impl Nemesis for CutStreams {
    fn family(&self) -> &'static str {
        "client"
    }

    fn name(&self) -> &'static str {
        "cut the agents' streams"
    }

    async fn inject(&self, world: &Arc<World>, _rng: &mut SeededRng) -> Result<Injected, Missed> {
        let fault = world.fault(self.family(), self.name(), &[], "");
        let mut connections = 0;
        for _ in 0..CUTS {
            connections += self.0.cut();
            sleep(CUT_INTERVAL).await;
        }
        if connections == 0 {
            return Err(Missed("no agent was connected".to_owned()));
        }
        fault.took_effect(format!("{connections} connections were closed"));
        drop(fault);

        // The next fault could make an agent that has fallen behind reconnect, and hide that.
        sleep(2 * times::CHANGE_MAX).await;
        Ok(Injected::Yes)
    }
}
