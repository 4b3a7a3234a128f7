//! Errors that stop a replica, or prevent its start.

use std::path::PathBuf;

use evermint_core::command::Refusal;
use evermint_core::id::ReplicaId;
use evermint_core::port::ProposeError;
use evermint_core::version::Newer;

use crate::storage::durable::{Damage, StoreError};

/// An error of a replica. The comment of each variant is its remedy.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Correct the configuration.
    #[error("configuration: {0}")]
    Config(String),
    /// Stop the other process, or use another data directory.
    #[error("{} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// Start it with the key-encryption key of the cluster.
    #[error(
        "the cluster uses KEK {}, of which this replica has none (it has {})",
        .lacking.join(" and "),
        if .given.is_empty() { "no KEK".to_owned() } else { format!("KEK {}", .given.join(" and ")) }
    )]
    WrongKek {
        /// The names of the KEKs that this replica lacks.
        lacking: Vec<String>,
        /// The names of the KEKs that this replica has.
        given: Vec<String>,
    },
    /// Start the version that wrote the data, or a later one.
    #[error(transparent)]
    Newer(#[from] Newer),
    /// Upgrade all replicas at once.
    #[error(
        "the cluster has or had a replica before 0.1.11, so it cannot be upgraded one replica at a time: \
         stop all replicas, and start this version on all of them (docs/guides/upgrade.md)"
    )]
    NeedsFullStop,
    /// Create a new data directory from it, with [`migrate`](crate::migrate).
    #[error("{} has the format of release 0.1.0: it is intact, and has to be migrated", .0.display())]
    NeedsMigration(PathBuf),
    /// Start the version that wrote the data.
    #[error(
        "{} has a format that this version does not know; its checksum is valid, so keep it, and start the version that wrote it",
        .0.display()
    )]
    UnknownFormat(PathBuf),
    /// The store is damaged, so the replica must not vote. While a majority of the others runs, it
    /// can join again with an empty data directory.
    #[error(
        "the store is damaged: {0}; keep the data directory. If a majority of the replicas runs, \
         start this one with an empty directory; if not, `evermint cluster recover DATA_DIR \
         --data-dir NEW_DIR` saves what is intact (\"A damaged replica\" in \
         docs/guides/troubleshooting.md)"
    )]
    Damaged(Damage),
    /// Check the disk, the network or the permissions.
    #[error("{what}: {cause}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The error of the system.
        cause: std::io::Error,
    },
    /// Run the same version on all replicas, and let this one join again with an empty data
    /// directory.
    #[error(
        "the state of this replica differs from that of the majority, so it does not serve; see \"A replica that differs\" in docs/guides/troubleshooting.md"
    )]
    Differs,
    /// Start it with an empty data directory.
    #[error(
        "this replica is also running at {0}, so one of the two data directories is a copy; start this one with an empty data directory, and it joins as a new replica"
    )]
    Cloned(String),
    /// Decide which history to keep.
    #[error(
        "the history of this replica conflicts with that of {others}, probably because a disk \
         was restored from an older snapshot. This replica has stopped and kept its files. \
         {comparison}. To continue with the others, move this data directory away and start the \
         replica with an empty one. To continue with this copy instead, stop all replicas and \
         run `evermint cluster recover DATA_DIR --data-dir NEW_DIR` on this data directory. See \
         \"Conflicting histories\" in docs/guides/troubleshooting.md"
    )]
    Forked {
        /// The replicas with the other history.
        others: String,
        /// Which copy is newer, and what each one has.
        comparison: String,
    },
    /// Let the host join the other cluster.
    #[error(
        "{cause}. Both clusters have the same grants, so this replica has stopped and kept its \
         files. To let this host join the other cluster, move this data directory away. To use \
         this data instead, stop all replicas of the other cluster for good, and then delete {}",
        .mark.display()
    )]
    Superseded {
        /// Which cluster it has met.
        cause: String,
        /// The file that keeps it from starting.
        mark: PathBuf,
    },
    /// Create a new cluster from a standby.
    #[error(
        "the only voter lacks committed changes that a standby has, so its disk was restored \
         from an older snapshot; stop the standby, and run `evermint cluster recover DATA_DIR \
         --data-dir NEW_DIR` on the standby's data directory"
    )]
    SetBack,
    /// The replica was removed from its cluster: wipe its data directory to let it join again.
    #[error("this replica was removed from the cluster")]
    Removed,
    /// Bring the missing replicas back, or remove one of them instead.
    #[error("removing replica {replica} would leave the cluster without a majority: {missing}")]
    NoMajority {
        /// The replica that was to be removed.
        replica: ReplicaId,
        /// The replicas that a majority would need, each with its problem.
        missing: String,
    },
    /// Keep the replica running until another one has its vote.
    #[error(
        "replica {replica} was removed, but still has its vote: keep it running, and repeat the command until it succeeds"
    )]
    StillVotes {
        /// The replica that was removed.
        replica: ReplicaId,
    },
    /// Repeat the command.
    #[error(
        "replica {replica} was not removed: it waits for the issuer in {mints} mints, whose answers would be lost; a replica that is stopped is removed without them"
    )]
    StillMints {
        /// The replica that was to be removed.
        replica: ReplicaId,
        /// The number of its open mints.
        mints: usize,
    },
    /// Choose other voters, or bring the missing replicas back.
    #[error("these voters have no majority: {0}")]
    VotersMissing(String),
    /// The command was refused: nothing was changed.
    #[error("refused: {0}")]
    Refused(Refusal),
    /// Try again later.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The replica has stopped; start it again.
    #[error("the replica has stopped: {0}")]
    Stopped(String),
}

impl Error {
    pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        let what = what.into();
        move |cause| Self::Io { what, cause }
    }
}

/// Names replicas in a message, as in "replica 1" or "replicas 2, 3".
pub fn replica_list(replicas: impl IntoIterator<Item = ReplicaId>) -> String {
    let ids: Vec<String> = replicas.into_iter().map(|id| id.to_string()).collect();
    let noun = if ids.len() == 1 {
        "replica"
    } else {
        "replicas"
    };
    format!("{noun} {}", ids.join(", "))
}

impl From<evermint_tls::Error> for Error {
    fn from(error: evermint_tls::Error) -> Self {
        Self::Config(format!("tls: {error}"))
    }
}

impl From<evermint_seal::Error> for Error {
    fn from(error: evermint_seal::Error) -> Self {
        Self::Config(error.to_string())
    }
}

impl From<Damage> for Error {
    fn from(damage: Damage) -> Self {
        Self::Damaged(damage)
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::InUse(path) => Self::InUse(path),
            StoreError::Newer(newer) => Self::Newer(newer),
            StoreError::Damaged(damage) => Self::Damaged(damage),
            StoreError::Io { what, cause } => Self::Io { what, cause },
        }
    }
}
