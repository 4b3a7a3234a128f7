//! Consensus: the log, state machine and membership of one replica, and its messages to other
//! replicas.
//!
//! `docs/concepts/README.md` defines the product's terms.
//!
//! Only this crate knows openraft and sled. [`Node`] implements the ports
//! [`Proposer`](evermint_core::port::Proposer) and [`StateView`](evermint_core::port::StateView),
//! and owns everything here.
//!
//! | folder | topic |
//! | --- | --- |
//! | `storage` | the data directory: the log, the state machine, snapshots, and the published states |
//! | `raft` | the Raft instance, the formats of its data, proposals, and the tasks of the leader |
//! | `network` | messages between replicas, and their security |
//! | `membership` | joins, voters and standbys, certificates, and the feature level |
//! | `restore` | backups, and new clusters from a backup or from data directories |
//! | `time` | the cluster clock |

mod config;
mod error;
#[cfg(test)]
mod fuzz;
mod local;
mod membership;
mod metrics;
mod network;
mod node;
mod raft;
mod restore;
mod status;
mod storage;
#[cfg(feature = "testing")]
pub mod testing;
mod time;

pub use config::{BootstrapConfig, BuiltInTls, Config, PeerTlsFiles, RaftTiming, Tls};
pub use error::{Error, replica_list};
pub use evermint_protocol::progress::Impairment;
pub use evermint_protocol::status::{MemberRole, MemberStatus};
pub use evermint_protocol::voters::VoterHealth;
pub use metrics::Metrics;
pub use network::peer_status::BackupStatus;
pub use node::Node;
pub use restore::backup::{BackupError, BackupSource, backup, check_backup, read_backup};
pub use restore::migration::{Migrated, migrate};
pub use restore::new_cluster::{Recovered, Survivor, init, restore};
pub use status::{LogStatus, Status};
pub use storage::durable::Damage;
pub use storage::format::check_format;
pub use storage::inspect::{Inspection, inspect};
pub use storage::probe::DiskSpace;
pub use time::clock::SystemClock;
