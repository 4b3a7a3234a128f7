//! Evermint's protocol as state machines without IO: input is events and time, output is actions.
//!
//! `docs/concepts/README.md` defines the product's terms.
//!
//! Nothing here does IO, reads a clock, draws random numbers or uses tokio. The production code and
//! the simulation in `tests/sim` run the same state machines.
//!
//! | state machine | task |
//! | --- | --- |
//! | [`owner::Owner`] | mints new values for one credential |
//! | [`recovery`] | settles tickets from earlier sessions of this replica |
//! | [`leader::Leader`] | expires tickets and assigns shards |
//! | [`membership`] | changes Raft's membership step by step |
//! | [`voters`] | selects the voters; the other replicas are standbys |
//! | [`revoker::Revoker`] | revokes the tokens of one credential at the issuer |
//! | [`denied_calls::DeniedCallGroups`] | counts refused calls for the audit trail |
//! | [`reader`] | decides whether this replica may answer a read |
//! | [`leases::Leases`] | tracks the replicas that may answer reads by themselves |
//! | [`progress`] | finds replicas that run, but make no progress |
//! | [`clock::ClusterClock`] | computes the cluster time |
//! | [`deadline::Deadline`] | measures the time limit of a ticket on all clocks |

pub mod clock;
pub mod deadline;
pub mod denied_calls;
mod identity;
pub mod journal;
pub mod leader;
pub mod leases;
pub mod membership;
pub mod owner;
pub mod progress;
pub mod reader;
pub mod recovery;
pub mod revoker;
pub mod status;
mod ticket_timers;
pub mod voters;
