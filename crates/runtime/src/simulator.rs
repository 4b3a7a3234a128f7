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
