//! Messages between replicas, and their security.

pub(crate) mod appends;
pub(crate) mod heartbeat;
pub(crate) mod leases;
pub(crate) mod peer_status;
pub(crate) mod peers;
pub(crate) mod quorum_read;
pub(crate) mod raft;
pub(crate) mod readers;
pub(crate) mod search;
pub(crate) mod security;
pub(crate) mod server;
pub(crate) mod share;
pub(crate) mod stable_position;
pub(crate) mod transport;
