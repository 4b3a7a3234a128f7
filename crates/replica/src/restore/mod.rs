//! Backups, and the creation of a new cluster: empty, from a backup, from a surviving replica, or
//! from the data of release 0.1.0.

pub(crate) mod backup;
pub(crate) mod migration;
pub(crate) mod new_cluster;
