//! Commands that work on a replica's host. They use both the server and the command line.

pub mod cluster;
pub mod connector;
pub mod doctor;
pub mod keygen;
pub mod prepare;
pub mod recovery;
pub mod replica_options;
pub mod support_bundle;
