//! Fault injection for the chaos tests. A *nemesis* injects one kind of fault once, proves that it
//! took effect, and repairs the damage. Each *family* of faults has its own file. `World` is the
//! cluster under test, and a *place* is the address and the directory of one of its replicas.
//!
//! A fault that did not take effect fails the run: [`Missed`]. If the fault is impossible at the
//! moment (no place is free, no mint is open), the result is [`Injected::No`], and another one is
//! chosen.

pub mod clock;
pub mod issuer;
pub mod membership;
pub mod network;
pub mod partial;
pub mod power;
pub mod process;
pub mod programs;
pub mod step;
pub mod storage;

use std::sync::Arc;
use std::time::Duration;

use crate::error::Error;
use crate::net::Network;
use crate::rng::SeededRng;
use crate::world::World;

/// Maximum duration of one fault; then the run fails.
pub(crate) const INJECTION_MAX: Duration = Duration::from_secs(400);

/// Why a fault had no effect.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Missed(pub String);

impl From<String> for Missed {
    fn from(why: String) -> Self {
        Self(why)
    }
}

impl From<Error> for Missed {
    fn from(error: Error) -> Self {
        Self(error.to_string())
    }
}

/// Result of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Injected {
    /// The fault took effect, and is over.
    Yes,
    /// The fault was impossible at the moment.
    No,
}

/// How many replicas a fault takes out. The availability schedule combines faults by this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Breadth {
    /// One replica, and it works while another one is down.
    One,
    /// Two replicas.
    Two,
    /// At most a minority, provided that all replicas are healthy.
    Minority,
    /// A majority.
    Majority,
}

/// One kind of fault.
#[async_trait::async_trait]
pub trait Nemesis: Send + Sync {
    /// The family, such as `process`.
    fn family(&self) -> &'static str;

    /// Name of the fault, such as `kill the leader`.
    fn name(&self) -> &'static str;

    /// Relative frequency among the nemeses of its track.
    fn weight(&self) -> u32 {
        10
    }

    /// How many replicas it takes out.
    fn breadth(&self) -> Breadth {
        Breadth::Minority
    }

    /// Injects the fault once. All damage is repaired when this returns, also with an error;
    /// replicas may still be starting.
    ///
    /// # Errors
    /// If the fault was injected and did not take effect.
    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed>;
}

/// Nemeses that run one after the other; tracks run at the same time.
pub struct Track {
    /// Unique within a run.
    pub name: &'static str,
    /// The nemeses to choose from.
    pub nemeses: Vec<Box<dyn Nemesis>>,
    /// Pause between two faults.
    pub pause: std::ops::Range<Duration>,
}

/// Keeps the nemeses whose `family/name` contains one of `only`, or all if that is empty.
pub(crate) fn selected(
    mut nemeses: Vec<Box<dyn Nemesis>>,
    only: &[String],
) -> Vec<Box<dyn Nemesis>> {
    nemeses.retain(|nemesis| {
        let name = format!("{}/{}", nemesis.family(), nemesis.name());
        only.is_empty() || only.iter().any(|part| name.contains(part))
    });
    nemeses
}

/// Combines the nemeses of two families that must not run at the same time.
fn both(mut one: Vec<Box<dyn Nemesis>>, other: Vec<Box<dyn Nemesis>>) -> Vec<Box<dyn Nemesis>> {
    one.extend(other);
    one
}

/// Returns every track of the safety schedule. Add new families of faults here, and to the
/// availability schedule.
pub fn tracks(world: &World) -> Vec<Track> {
    let namespaces = matches!(world.net, Network::Namespaces(_));
    let track = |name, nemeses, pause: std::ops::Range<u64>| Track {
        name,
        nemeses,
        pause: Duration::from_secs(pause.start)..Duration::from_secs(pause.end),
    };
    vec![
        track("process", both(process::all(), membership::all()), 1..4),
        track("network", network::all(namespaces), 5..20),
        track("issuer", issuer::all(), 8..25),
        track("step", step::all(), 5..15),
        track("clock", clock::all(), 5..20),
    ]
}
