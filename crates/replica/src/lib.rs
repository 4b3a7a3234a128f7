//! Consensus: the log, state machine and membership of one replica, and its messages to other replicas.
//!
//! Only this crate knows openraft and sled. [`Node`] implements the ports [`Proposer`](evermint_core::port::Proposer) and
//! [`StateView`](evermint_core::port::StateView), and owns everything here.
//!
//! | topic | files |
//! | --- | --- |
//! | disk | `durable` (sled and fsync), `guard`, `identity`, `disk` |
//! | Raft's storage | `log` and its `log_cache`, `machine` with its `recorder` and `layout`, `snapshot`, `stored` (the format of Raft's data) |
//! | messages | `peers` (connections), `network` (to others), `server` (from others), `join_limiter` (limits), `security` |
//! | writes | `propose` (local or forwarded), `batch` (group commit) |
//! | reads | `view` (published states), `heartbeat` (staleness, the cluster clock) |
//! | membership | `join` (start or join a cluster), `members` (voters and standbys), `elections` |
//! | leader | `leader_tasks` (tickets and placement), `correction` (of the cluster clock), `handover` (before it stops) |
//! | versions | `upgrade` (the feature level), `digests` (states that differ), `format` (of a data directory), `migration` (from release 44ad7b5) |
//! | recovery | `backup`, `restart` (a new cluster from a backup or a data directory), `inspect` |
//! | operators | `status`, `peer_status`, `log_purge` (of old entries and deleted secrets), `refused` (joins, for the audit trail) |

mod backup;
mod batch;
mod clock;
mod config;
mod correction;
mod digests;
mod disk;
mod drain;
mod durable;
mod elections;
mod error;
mod format;
mod forward;
#[cfg(test)]
mod fuzz;
mod guard;
mod handover;
mod heartbeat;
mod identity;
mod inspect;
mod join;
mod join_limiter;
mod layout;
mod leader_tasks;
mod local;
mod log;
mod log_cache;
mod log_purge;
mod machine;
mod members;
mod metrics;
mod migration;
mod mutex;
mod network;
mod node;
mod peer_status;
mod peers;
mod propose;
mod raft;
mod recorder;
mod refused;
mod restart;
mod security;
mod server;
mod snapshot;
mod stamp;
mod status;
mod stored;
#[cfg(test)]
mod suite;
mod synced;
#[cfg(feature = "test-faults")]
pub mod testing;
mod upgrade;
mod view;

pub use backup::{BackupError, backup, read_backup};
pub use clock::SystemClock;
pub use config::{BootstrapConfig, BuiltInTls, CACHE_BYTES, Config, PeerTlsFiles, RaftTiming, Tls};
pub use durable::{Damage, SyncPolicy};
pub use error::Error;
pub use evermint_protocol::voters::VoterHealth;
pub use format::check_format;
pub use inspect::{Inspection, inspect};
pub use metrics::Metrics;
pub use migration::{Migrated, migrate};
pub use node::Node;
pub use peer_status::{BackupStatus, ReplicaStatus};
pub use restart::{init, recover, restore};
pub use status::{LogStatus, RaftRole, Status};
