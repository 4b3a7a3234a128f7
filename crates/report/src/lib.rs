//! The state of a cluster in words, for the command line and the console, and the exported audit trail.

pub mod audit;
pub mod calls;
pub mod chain;
pub mod changes;
pub mod cluster;
pub mod connectors;
pub mod explain;
pub mod page;
pub mod words;
