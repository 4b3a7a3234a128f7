//! What a simulation provides to the replicas that run in it.

use std::io;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::io::DuplexStream;

/// The simulated machine of the replica whose code is running.
pub trait Simulator: Sync {
    /// Returns the connections that arrive at the replica's peer port.
    fn listen(&self) -> BoxStream<'static, DuplexStream>;

    /// Connects to the peer port at `address`.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<DuplexStream>>;

    /// Completes when the disk would have finished an operation that starts now.
    fn disk_latency(&self) -> BoxFuture<'static, ()>;

    /// Whether the replica should behave as if it had this defect.
    fn has_defect(&self, defect: Defect) -> bool;
}

/// A deliberate defect. Most of them disable a safeguard, to prove that the simulation finds the fault that it prevents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// A replica compares its history only with the members that its own disk lists.
    IgnoresConfiguredPeers,
    /// A replica follows a leader whose history conflicts with its own.
    FollowsAnyHistory,
    /// One replica with another history or state is enough to stop a replica.
    StopsWithoutMajority,
    /// A replica counts as healthy as long as it sends heartbeats.
    HeartbeatsAreHealth,
    /// A replica applies a log entry differently from the others.
    MisappliesEntry,
    /// The only voter spends single-use tokens immediately after a restart, and ignores replicas that it does not know.
    IgnoresCallers,
    /// A new leader gives each open ticket its whole lifetime again.
    RestartsTicketTimers,
    /// The leader does not record jumps of the cluster clock.
    TrustsClockJumps,
}

#[cfg(feature = "simulation")]
static SIMULATOR: std::sync::OnceLock<&'static dyn Simulator> = std::sync::OnceLock::new();

/// Puts all replicas of this process under `simulator`. Only the first call has an effect.
#[cfg(feature = "simulation")]
pub fn install(simulator: &'static dyn Simulator) {
    SIMULATOR.get_or_init(|| simulator);
}

/// The installed simulator. In a release, this is the constant `None`.
#[inline]
pub fn simulator() -> Option<&'static dyn Simulator> {
    #[cfg(feature = "simulation")]
    return SIMULATOR.get().copied();
    #[cfg(not(feature = "simulation"))]
    None
}

/// Whether a simulator has planted this defect.
#[inline]
pub fn has_defect(defect: Defect) -> bool {
    simulator().is_some_and(|simulator| simulator.has_defect(defect))
}
