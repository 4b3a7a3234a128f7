//! The availability schedule: every kind of fault in the failure model, on a minority of the
//! replicas at a time. A majority is thus always healthy, and the programs' calls have to succeed.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use evermint_harness::say;
use tokio::time::{Instant, sleep, timeout};

use crate::error::Error;
use crate::history::{Event, Place};
use crate::nemesis::power::PowerDisks;
use crate::nemesis::process::{kill, wait_until_responding};
use crate::nemesis::{self, Breadth, INJECTION_MAX, Injected, Missed, Nemesis, selected};
use crate::net::Network;
use crate::programs::Programs;
use crate::rng::SeededRng;
use crate::settings::times;
use crate::world::World;

/// Pause between the cluster's recovery and the next fault.
const PAUSE: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(4);
/// How often a fault is tried if it is impossible at the moment.
const ATTEMPTS: usize = 3;

type Family = Vec<Box<dyn Nemesis>>;

/// Injects one fault after the other until the time is over. No kind is repeated before all others
/// have had their turn.
pub(crate) async fn inject(
    world: &Arc<World>,
    grid: &Arc<PowerDisks>,
    programs: &Programs,
) -> Result<(), Error> {
    let mut rng = SeededRng::new(world.settings.seed, "availability");
    let kinds = interleave(families(world, grid, programs), &mut rng);

    let mut is_covered = vec![false; kinds.len()];
    let until = Instant::now() + world.settings.length;
    for (turn, (index, nemesis)) in kinds.iter().enumerate().cycle().enumerate() {
        if Instant::now() >= until {
            break;
        }
        // The timing of one fault must not change the choices of the next.
        let mut rng = SeededRng::new(world.settings.seed, &format!("turn {turn}"));
        let injected = timeout(INJECTION_MAX, take_turn(world, &**nemesis, &mut rng)).await;
        let injected =
            injected.unwrap_or_else(|_| Err(Missed("it did not come to an end".to_owned())));
        is_covered[index] |=
            injected.map_err(|missed| Error::context(nemesis.name(), missed))? == Injected::Yes;
    }

    let covered = is_covered.iter().filter(|is_covered| **is_covered).count();
    world.recorder.note(Event::KindsCovered {
        injected: covered,
        all: kinds.len(),
    });
    if covered == 0 {
        return Err("no fault was injected; check SECONDS and --only".into());
    }
    Ok(())
}

fn families(world: &World, grid: &Arc<PowerDisks>, programs: &Programs) -> Vec<Family> {
    let all = [
        nemesis::programs::kills(),
        nemesis::programs::cuts(programs),
        nemesis::process::all(),
        nemesis::step::all(),
        nemesis::membership::all(),
        nemesis::network::all(matches!(world.net, Network::Namespaces(_))),
        nemesis::partial::all(),
        nemesis::power::all(grid),
        nemesis::storage::all(grid),
        nemesis::clock::all(),
        nemesis::issuer::all(),
    ];

    let mut families = Vec::from(all.map(|family| selected(family, &world.settings.only)));
    for family in &mut families {
        family.retain(|nemesis| match nemesis.breadth() {
            Breadth::One | Breadth::Minority => true,
            Breadth::Two => tolerates_two(world),
            Breadth::Majority => false,
        });
    }
    families
}

/// Takes a random fault from each family in turn, so that a short run has all families too.
fn interleave(mut families: Vec<Family>, rng: &mut SeededRng) -> Vec<Box<dyn Nemesis>> {
    for family in &mut families {
        rng.shuffle(family);
    }

    let mut order = Vec::new();
    while !families.is_empty() {
        rng.shuffle(&mut families);
        order.extend(families.iter_mut().filter_map(Vec::pop));
        families.retain(|family| !family.is_empty());
    }
    order
}

fn tolerates_two(world: &World) -> bool {
    world.settings.replicas >= 5
}

/// Injects a fault, and waits until the cluster has recovered from it.
async fn take_turn(
    world: &Arc<World>,
    nemesis: &dyn Nemesis,
    rng: &mut SeededRng,
) -> Result<Injected, Missed> {
    let members: Vec<Place> = world.members().collect();
    for _ in 0..ATTEMPTS {
        sleep(rng.time(&PAUSE)).await;
        let injected =
            if nemesis.breadth() == Breadth::One && tolerates_two(world) && rng.percent(60) {
                inject_while_one_is_down(world, nemesis, rng).await?
            } else {
                nemesis.inject(world, rng).await?
            };

        world.wait_until_healthy(&members, times::RECOVERY).await?;
        if injected == Injected::Yes {
            return Ok(injected);
        }
    }
    say(&format!(
        "no occasion for {}: {}",
        nemesis.family(),
        nemesis.name()
    ));
    Ok(Injected::No)
}

async fn inject_while_one_is_down(
    world: &Arc<World>,
    nemesis: &dyn Nemesis,
    rng: &mut SeededRng,
) -> Result<Injected, Missed> {
    let mut followers: Vec<Place> = world
        .members()
        .filter(|place| Some(*place) != world.leader())
        .collect();
    rng.shuffle(&mut followers);
    let Some(claim) = world.claim_one(&followers) else {
        return Ok(Injected::No);
    };

    let place = claim.places[0];
    let fault = world.fault("process", "kill a second replica", &claim.places, "");
    kill(world, place)?;
    fault.took_effect("the process is gone");

    let injected = nemesis.inject(world, rng).await;
    world.places[place].start(&world.net);
    wait_until_responding(world, place).await?;
    injected
}
