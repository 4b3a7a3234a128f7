//! Partial failures that last: a disk that hangs or crawls, connections that fail in one direction,
//! and distance between the replicas.
//!
//! The replica still runs, so the cluster has to notice the problem by other means than a missing
//! process. No other fault is injected at the same time, so a majority is healthy. The *nemesis*
//! (fault injector) measures that majority's progress meanwhile, for `check/progress.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::refreshes_client::RefreshesClient;
use evermint_proto::v1::{GetRefreshStatusRequest, UpdateProviderRequest};
use futures::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};

use super::{Injected, Missed, Nemesis, network, storage};
use crate::error::Error;
use crate::history::{Event, Place, Progress, Schedule};
use crate::net::netem::Netem;
use crate::net::{LinkFault, Network};
use crate::rng::SeededRng;
use crate::settings::times;
use crate::world::World;

/// Half of the largest round-trip time that the default settings allow.
const ONE_WAY_DELAY: Duration = Duration::from_millis(150);
/// The time of a sync on a disk that crawls, in milliseconds.
const CRAWL_MS: std::ops::Range<u64> = 400..2_800;
/// Pause between two measurements.
const MEASUREMENT_INTERVAL: Duration = Duration::from_millis(250);
/// Duration of a fault in the availability schedule: longer than `max_staleness`.
const SHORT_DURATION: Duration = Duration::from_secs(25);

/// Every nemesis of this family.
pub fn all() -> Vec<Box<dyn Nemesis>> {
    use Kind::{Crawls, Distance, Hangs, NoneIn, NoneOut};
    let of_one = [Hangs, Crawls, NoneIn, NoneOut].into_iter();
    let all = of_one.flat_map(|kind| [true, false].map(|of_leader| Partial { kind, of_leader }));
    let distance = Partial {
        kind: Distance,
        of_leader: false,
    };
    all.chain([distance])
        .map(|nemesis| -> Box<dyn Nemesis> { Box::new(nemesis) })
        .collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Syncs of one replica's disk do not return.
    Hangs,
    /// They are very slow.
    Crawls,
    /// Connections to one replica are refused.
    NoneIn,
    /// Connections from one replica are refused.
    NoneOut,
    /// All traffic between replicas is delayed.
    Distance,
}

struct Partial {
    kind: Kind,
    /// Whether the affected replica is the leader or a follower.
    of_leader: bool,
}

#[async_trait::async_trait]
impl Nemesis for Partial {
    fn family(&self) -> &'static str {
        "partial"
    }

    fn name(&self) -> &'static str {
        match (self.kind, self.of_leader) {
            (Kind::Hangs, true) => "the leader's disk hangs",
            (Kind::Hangs, false) => "a follower's disk hangs",
            (Kind::Crawls, true) => "the leader's disk crawls",
            (Kind::Crawls, false) => "a follower's disk crawls",
            (Kind::NoneIn, true) => "no connections to the leader",
            (Kind::NoneIn, false) => "no connections to a follower",
            (Kind::NoneOut, true) => "no connections from the leader",
            (Kind::NoneOut, false) => "no connections from a follower",
            (Kind::Distance, _) => "all replicas are far apart",
        }
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let members: Vec<Place> = world.members().collect();
        world.wait_until_healthy(&members, times::RECOVERY).await?;
        let leader = world.leader();
        let mut fitting = members.clone();
        fitting.retain(|place| (Some(*place) == leader) == self.of_leader);
        let Some(place) = rng.pick(&fitting) else {
            return Ok(Injected::No);
        };
        let impaired = (self.kind != Kind::Distance).then_some(place);
        let length = duration(world);
        let detail = format!("{length:?}");
        let fault = world.fault(self.family(), self.name(), impaired.as_slice(), detail);
        let pairs = members
            .iter()
            .flat_map(|a| members.iter().map(|b| (*a, *b)));
        let mut ways: Vec<_> = pairs.filter(|(from, to)| from != to).collect();
        ways.retain(|(from, to)| match self.kind {
            Kind::NoneIn => *to == place,
            Kind::NoneOut => *from == place,
            Kind::Hangs | Kind::Crawls | Kind::Distance => true,
        });
        let crawl = format!("sync-slow {}", rng.number(CRAWL_MS));
        let harm = async {
            match (self.kind, &world.net) {
                (Kind::Hangs, _) => inject_disk_fault(world, place, "sync-hangs").await,
                (Kind::Crawls, _) => inject_disk_fault(world, place, &crawl).await,
                (Kind::NoneIn | Kind::NoneOut, _) => {
                    inject_link_fault(world, &ways, LinkFault::Refuse).await
                }
                (Kind::Distance, Network::Namespaces(_)) => delay_packets(world).await,
                (Kind::Distance, Network::Proxies(_)) => {
                    inject_link_fault(world, &ways, LinkFault::Delay(ONE_WAY_DELAY)).await
                }
            }
        };
        let (evidence, progress) = tokio::join!(harm, self.measure(world, impaired));
        evermint_harness::say(&format!("{progress:?}"));
        world.recorder.note(Event::Progress(progress));
        fault.took_effect(evidence?);
        world.wait_until_healthy(&members, times::RECOVERY).await?;
        Ok(Injected::Yes)
    }
}

impl Partial {
    /// Watches the healthy replicas for the length of the fault.
    async fn measure(&self, world: &World, impaired: Option<Place>) -> Progress {
        let began = Instant::now();
        let healthy: Vec<Place> = world.members().filter(|p| Some(*p) != impaired).collect();
        let writes = join_all(healthy.iter().map(|at| slowest_write(world, *at, began)));
        let mut progress = Progress {
            name: self.name().to_owned(),
            ..Progress::default()
        };
        let look = async {
            let mut held = BTreeSet::new();
            let id = impaired.and_then(|place| world.places[place].id());
            while began.elapsed() < duration(world) {
                let asked = began.elapsed();
                let status = world.status(healthy[0]).await;
                let mut replicas = status.into_iter().flat_map(|status| status.replicas);
                if replicas.any(|r| Some(r.id) == id && r.shards > 0) {
                    progress.owned_shards_ms = millis(asked);
                }
                // In the availability schedule, earlier faults have lost some of these grants. The
                // programs' calls judge the tokens there.
                if world.settings.schedule != Schedule::Availability {
                    progress
                        .expired
                        .extend(self.expired(world, healthy[0], &mut held).await);
                }
                sleep(MEASUREMENT_INTERVAL).await;
            }
        };
        let (slowest, ()) = tokio::join!(writes, look);
        progress.slowest_write_ms = slowest.into_iter().map(millis).max().unwrap_or(0);
        progress
    }

    /// The providers whose tokens have expired, by the state of one replica.
    ///
    /// A token is excused if the response with its successor is stuck on a replica that cannot
    /// connect to the leader. `held` remembers these tokens, by provider and generation, because
    /// the status does not keep showing that.
    async fn expired(
        &self,
        world: &World,
        place: Place,
        held: &mut BTreeSet<(String, u64)>,
    ) -> Vec<String> {
        let mut expired = Vec::new();
        for credential in &world.credentials {
            let request = GetRefreshStatusRequest {
                provider: credential.provider.clone(),
                ..GetRefreshStatusRequest::default()
            };
            let mut client = RefreshesClient::new(world.channel(place));
            let answer = client.get_refresh_status(request).await;
            let statuses = answer.map_or_else(|_| Vec::new(), |a| a.into_inner().refreshes);
            let now = evermint_harness::unix_ms();
            for status in statuses {
                // A replica that cannot connect to the leader keeps the answer of a running mint,
                // as a killed one does.
                let token = (credential.provider.clone(), status.generation);
                if self.kind == Kind::NoneOut && status.lost.is_some() {
                    held.insert(token.clone());
                }
                if !held.contains(&token) && status.expires_at_ms.is_some_and(|end| end < now) {
                    expired.push(credential.provider.clone());
                }
            }
        }
        expired
    }
}

/// The longest time without an acknowledged write at one replica.
async fn slowest_write(world: &World, place: Place, began: Instant) -> Duration {
    let (mut last, mut slowest) = (began, Duration::ZERO);
    while began.elapsed() < duration(world) {
        let request = UpdateProviderRequest {
            name: world.credentials[0].provider.clone(),
            config: [("x-touched".to_owned(), world.recorder.now().to_string())].into(),
            ..UpdateProviderRequest::default()
        };
        let mut client = ProvidersClient::new(world.channel(place));
        let written = client.update_provider(request).await;
        slowest = slowest.max(last.elapsed());
        sleep(MEASUREMENT_INTERVAL).await;
        if written.is_ok() {
            last = Instant::now();
        }
    }
    slowest
}

/// Applies a disk fault for the [`duration`]. Returns the evidence that it took effect, as the
/// next two functions do.
async fn inject_disk_fault(world: &World, place: Place, fault: &str) -> Result<String, Error> {
    let script = storage::script(world, place);
    let io = |e: std::io::Error| Error::context(script.display(), e);
    std::fs::write(&script, fault).map_err(io)?;
    sleep(duration(world)).await;
    std::fs::remove_file(&script).map_err(io)?;
    let hit = std::fs::remove_file(script.with_extension("hit"));
    hit.map_err(|e| Error::context("no sync met the fault", e))?;
    Ok(format!("a sync met {fault}"))
}

async fn inject_link_fault(
    world: &Arc<World>,
    ways: &[(Place, Place)],
    harm: LinkFault,
) -> Result<String, Error> {
    let rules = ways
        .iter()
        .map(|(from, to)| world.net.harm(*from, *to, harm));
    let rules = try_join_all(rules).await?;
    sleep(duration(world)).await;
    let hits = network::wait_for_hits(world, &rules).await;
    try_join_all(rules.iter().map(|rule| world.net.remove_rule(rule))).await?;
    Ok(format!("{} packets hit", hits?))
}

async fn delay_packets(world: &Arc<World>) -> Result<String, Error> {
    let netem = Netem {
        delay: ONE_WAY_DELAY,
        jitter: Duration::ZERO,
        loss_percent: 0,
        reorder: false,
        seed: world.settings.seed,
    };
    let delayed = world
        .members()
        .map(|place| netem.run(world, place, duration(world)));
    match try_join_all(delayed).await?.into_iter().min() {
        Some(packets @ 1..) => Ok(format!(
            "at least {packets} packets delayed at each replica"
        )),
        Some(0) | None => Err("no packet was delayed".into()),
    }
}

fn duration(world: &World) -> Duration {
    match world.settings.schedule {
        Schedule::Safety => world.settings.length,
        Schedule::Availability => SHORT_DURATION,
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
