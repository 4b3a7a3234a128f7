//! Fakes of the traits between the crates: a cluster in memory, a clock in virtual time and a
//! scripted issuer. They run the real `apply`, so they accept the same commands as a real cluster.

mod clock;
mod cluster;
mod minter;
mod mints;

pub use clock::{START, TokioClock};
pub use cluster::FakeCluster;
use evermint_core::secret::DataKeyId;
pub use minter::{FakeMinter, MISSING, Revoked, Script};

/// Id of the first data key of every fake cluster.
pub const DATA_KEY: DataKeyId = DataKeyId(1);
