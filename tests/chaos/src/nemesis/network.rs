//! Faults of the network between replicas: partitions (complete, one-way, partial, long), delay,
//! packet loss and low bandwidth. The workload reaches every replica, except one whose cable is
//! pulled.
//!
//! Each fault has a *nemesis*, which injects and repairs it. A replica is identified by its
//! *place*, its number in the run, and a *way* is one direction between two places. Partitions work
//! everywhere, but the other faults need the replicas to run in network namespaces.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::{Breadth, Injected, Missed, Nemesis};
use crate::error::Error;
use crate::history::{Place, Schedule};
use crate::net::netem::Netem;
use crate::net::{LinkFault, Network, Rule};
use crate::rng::SeededRng;
use crate::settings::times;
use crate::world::World;

/// Duration of a partition. The range covers times both shorter and longer than the cluster's
/// timeouts.
const PARTITION_DURATION: std::ops::Range<Duration> =
    Duration::from_secs(2)..Duration::from_secs(25);
/// Duration of faults that affect all replicas.
const FAULT_DURATION: std::ops::Range<Duration> = Duration::from_secs(5)..Duration::from_secs(20);
/// How long a fault may take to affect its first packet: heartbeats are sent every 100 ms, and
/// reconnects wait for a second at most.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Bandwidth of a narrow link in kbit/s: sometimes less than the load needs.
const NARROW_KBIT: u32 = 400;

/// Returns every nemesis of this family that the network supports.
pub fn all(namespaces: bool) -> Vec<Box<dyn Nemesis>> {
    let mut all: Vec<Box<dyn Nemesis>> = vec![
        Box::new(Cut {
            shape: Shape::Leader,
        }),
        Box::new(Cut {
            shape: Shape::Halves,
        }),
        Box::new(Cut {
            shape: Shape::OneWay,
        }),
        Box::new(Cut {
            shape: Shape::Bridge,
        }),
        Box::new(Cut { shape: Shape::Long }),
        Box::new(Cut {
            shape: Shape::Reset,
        }),
    ];
    if namespaces {
        all.push(Box::new(Unplug));
        all.push(Box::new(Loss));
        all.push(Box::new(Narrow));
        all.push(Box::new(Delay { reorder: false }));
        all.push(Box::new(Delay { reorder: true }));
    }
    all
}

/// Which connections a partition blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    /// The leader is isolated from all others.
    Leader,
    /// A minority is separated from the majority.
    Halves,
    /// Packets from the leader to one follower are dropped, or those from the follower; the other
    /// direction works.
    OneWay,
    /// Two halves are separated, and only one follower reaches both.
    Bridge,
    /// One direction is blocked for longer than any timeout.
    Long,
    /// As [`Halves`](Self::Halves), with reset connections instead of dropped packets.
    Reset,
}

/// Blocks connections between replicas.
struct Cut {
    shape: Shape,
}

impl Cut {
    /// Returns the directed pairs of places to block; `None` if that is impossible now.
    fn ways(&self, world: &World, rng: &mut SeededRng) -> Option<Vec<(Place, Place)>> {
        let mut members: Vec<Place> = world.members().collect();
        rng.shuffle(&mut members);
        // Followers do not communicate with each other, so the leader has to be on one side of
        // every partition.
        let leader = world.leader()?;
        match self.shape {
            Shape::Leader | Shape::OneWay | Shape::Long => {
                members.sort_by_key(|place| *place != leader);
            }
            Shape::Bridge => members.sort_by_key(|place| *place == leader),
            Shape::Halves | Shape::Reset => {}
        }
        let leads = members.contains(&leader);
        let minority = (members.len() - 1) / 2;
        // Replicas that have joined meanwhile are part of the partition.
        let spares: Vec<Place> = world.spares().collect();
        let from_all = |some: &[Place], others: &[Place]| both(some, &[others, &spares].concat());
        match self.shape {
            Shape::Leader => leads.then(|| from_all(&members[..1], &members[1..])),
            Shape::Halves | Shape::Reset => {
                Some(from_all(&members[..minority], &members[minority..]))
            }
            Shape::OneWay | Shape::Long => {
                let mut ends = [members[0], members[1]];
                rng.shuffle(&mut ends);
                leads.then(|| vec![(ends[0], ends[1])])
            }
            Shape::Bridge => {
                let rest = &members[1..];
                let (a, b) = rest.split_at(rest.len() / 2);
                let (c, d) = spares.split_at(spares.len() / 2);
                Some(both(&[a, c].concat(), &[b, d].concat()))
            }
        }
    }
}

/// The places that send on these ways.
fn senders(ways: &[(Place, Place)]) -> Vec<Place> {
    let mut places: Vec<Place> = ways.iter().map(|(from, _)| *from).collect();
    places.sort_unstable();
    places.dedup();
    places
}

/// Returns both directions between two groups. The first way leads from the first place of `a`.
fn both(a: &[Place], b: &[Place]) -> Vec<(Place, Place)> {
    let mut ways = Vec::new();
    for a in a {
        for b in b {
            ways.extend([(*a, *b), (*b, *a)]);
        }
    }
    ways
}

#[async_trait::async_trait]
impl Nemesis for Cut {
    fn family(&self) -> &'static str {
        "network"
    }

    fn name(&self) -> &'static str {
        match self.shape {
            Shape::Leader => "isolate the leader",
            Shape::Halves => "cut a minority off",
            Shape::OneWay => "cut one way",
            Shape::Bridge => "leave a bridge",
            Shape::Long => "cut one way for long",
            Shape::Reset => "reset a minority's connections",
        }
    }

    fn weight(&self) -> u32 {
        if self.shape == Shape::Long { 4 } else { 10 }
    }

    fn breadth(&self) -> Breadth {
        if self.shape == Shape::Leader {
            Breadth::One
        } else {
            Breadth::Minority
        }
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let Some(ways) = self.ways(world, rng) else {
            return Ok(Injected::No);
        };
        let harm = match self.shape {
            Shape::Reset => LinkFault::Reset,
            _ => LinkFault::Drop,
        };
        let length = match self.shape {
            Shape::Long => times::MAX_STALENESS * 2,
            _ => rng.time(&PARTITION_DURATION),
        };
        // The checks require that the majority goes on, so only the other side counts as affected.
        // Every second way starts there.
        let affected = senders(&Vec::from_iter(ways.iter().copied().step_by(2)));
        inject_link_fault(self, world, &ways, &affected, harm, length).await
    }
}

/// Drops a part of all packets. The availability schedule limits this to those of one replica.
struct Loss;

#[async_trait::async_trait]
impl Nemesis for Loss {
    fn family(&self) -> &'static str {
        "network"
    }

    fn name(&self) -> &'static str {
        "lose packets"
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let percent = u32::try_from(rng.number(5..35)).unwrap_or(5);
        let members: Vec<Place> = world.members().collect();
        let affected = match world.settings.schedule {
            Schedule::Safety => members.clone(),
            Schedule::Availability => Vec::from_iter(rng.pick(&members)),
        };
        let mut ways = both(&affected, &members);
        ways.retain(|(from, to)| from != to);
        ways.sort_unstable();
        ways.dedup();
        let length = rng.time(&FAULT_DURATION);
        inject_link_fault(
            self,
            world,
            &ways,
            &affected,
            LinkFault::Lose(percent),
            length,
        )
        .await
    }
}

/// Applies `harm` to the ways, waits until it has affected a packet, keeps it for `length`, and
/// removes it. The fault is recorded for the `affected` replicas.
async fn inject_link_fault(
    nemesis: &dyn Nemesis,
    world: &Arc<World>,
    ways: &[(Place, Place)],
    affected: &[Place],
    harm: LinkFault,
    length: Duration,
) -> Result<Injected, Missed> {
    let fault = world.fault(
        nemesis.family(),
        nemesis.name(),
        affected,
        format!("{ways:?} {length:?}"),
    );
    let mut rules = Vec::new();
    let mut result = Ok(());
    for (from, to) in ways {
        match world.net.harm(*from, *to, harm).await {
            Ok(rule) => rules.push(rule),
            Err(why) => result = Err(why),
        }
    }
    if result.is_ok() {
        result = wait_for_hits(world, &rules)
            .await
            .map(|hits| fault.took_effect(format!("{hits} packets hit")));
        sleep(length).await;
    }
    for rule in &rules {
        if let Err(why) = world.net.remove_rule(rule).await {
            result = Err(why);
        }
    }
    if let Err(why) = &result {
        fault.missed(why);
    }
    result.map(|()| Injected::Yes).map_err(Missed::from)
}

/// Waits until a rule has affected a packet. Replicas that are down send none.
pub(super) async fn wait_for_hits(world: &Arc<World>, rules: &[Rule]) -> Result<u64, Error> {
    world
        .until("a rule hits", EFFECT_TIMEOUT, || async {
            let mut hits = 0;
            for rule in rules {
                hits += world
                    .net
                    .hits(rule)
                    .await
                    .map_err(|error| error.to_string())?;
            }
            match hits {
                0 => Err(format!("{rules:?}")),
                hits => Ok(hits),
            }
        })
        .await
}

/// Pulls the cable of a replica: neither clients nor other replicas reach it. The issuer can still
/// be reached.
struct Unplug;

#[async_trait::async_trait]
impl Nemesis for Unplug {
    fn family(&self) -> &'static str {
        "network"
    }

    fn name(&self) -> &'static str {
        "pull a cable"
    }

    fn breadth(&self) -> Breadth {
        Breadth::One
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let Network::Namespaces(net) = &world.net else {
            return Ok(Injected::No);
        };
        // For the workload, this replica is as unavailable as a killed one. So it is *claimed*,
        // which keeps other faults from taking it, or too many others, down at the same time.
        let members: Vec<Place> = world.members().collect();
        let Some(claim) = rng.pick(&members).and_then(|place| world.claim(&[place])) else {
            return Ok(Injected::No);
        };
        let place = claim.places[0];
        let length = rng.time(&PARTITION_DURATION);
        let fault = world.fault(
            self.family(),
            self.name(),
            &claim.places,
            format!("{length:?}"),
        );
        net.cable(place, false).await?;
        let seen = world
            .until("it cannot be reached", EFFECT_TIMEOUT, || async {
                match world.status(place).await {
                    None => Ok(()),
                    Some(_) => Err(format!("replica {place} answers")),
                }
            })
            .await;
        match &seen {
            Ok(()) => fault.took_effect("it answers no client"),
            Err(why) => fault.missed(why),
        }
        sleep(length).await;
        net.cable(place, true).await?;
        seen?;
        Ok(Injected::Yes)
    }
}

/// Limits the bandwidth of a replica.
struct Narrow;

#[async_trait::async_trait]
impl Nemesis for Narrow {
    fn family(&self) -> &'static str {
        "network"
    }

    fn name(&self) -> &'static str {
        "limit the rate of a replica"
    }

    fn weight(&self) -> u32 {
        6
    }

    fn breadth(&self) -> Breadth {
        Breadth::One
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let Network::Namespaces(net) = &world.net else {
            return Ok(Injected::No);
        };
        let members: Vec<Place> = world.members().collect();
        let Some(place) = world.leading_member().or_else(|| rng.pick(&members)) else {
            return Ok(Injected::No);
        };
        let detail = format!("{NARROW_KBIT} kbit/s");
        let fault = world.fault(self.family(), self.name(), &[place], detail);
        net.rate(place, Some(NARROW_KBIT)).await?;
        sleep(rng.time(&FAULT_DURATION)).await;
        let limited = net.limited(place).await;
        net.rate(place, None).await?;
        match limited? {
            // An idle replica sends little, and its packets passed the limit without a delay.
            0 => fault.took_effect("the limit was set, and no packet had to wait"),
            n => fault.took_effect(format!("{n} packets had to wait, or were dropped")),
        }
        Ok(Injected::Yes)
    }
}

/// Delays the packets that a replica receives.
struct Delay {
    reorder: bool,
}

#[async_trait::async_trait]
impl Nemesis for Delay {
    fn family(&self) -> &'static str {
        "network"
    }

    fn name(&self) -> &'static str {
        if self.reorder {
            "delay and reorder"
        } else {
            "delay"
        }
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let members: Vec<Place> = world.members().collect();
        let Some(place) = rng.pick(&members) else {
            return Ok(Injected::No);
        };
        // Up to the limit that elections tolerate, and beyond.
        let delay = rng.time(&(Duration::from_millis(20)..Duration::from_millis(400)));
        let netem = Netem {
            delay,
            jitter: delay / 2,
            loss_percent: 1,
            reorder: self.reorder,
            seed: rng.number(0..u64::MAX),
        };
        let fault = world.fault(self.family(), self.name(), &[place], format!("{netem:?}"));
        let length = rng.time(&FAULT_DURATION);
        let passed = netem.run(world, place, length).await;
        match passed {
            Ok(0) => {
                let why = "no packet was delayed".to_owned();
                fault.missed(&why);
                Err(Missed(why))
            }
            Ok(packets) => {
                fault.took_effect(format!("{packets} packets delayed"));
                Ok(Injected::Yes)
            }
            Err(why) => {
                fault.missed(&why);
                Err(why.into())
            }
        }
    }
}
