//! Describes the state of a cluster in text and tables, so that the command line and the console
//! use the same words.
//!
//! Most functions take messages of the API, and return the cells and rows of `page`. `findings`
//! decides what is a problem, and `chain` verifies an exported audit trail.
//!
//! `docs/concepts/README.md` defines the product's terms.

pub mod audit;
pub mod calls;
pub mod chain;
pub mod changes;
pub mod clients;
pub mod cluster;
pub mod connectors;
pub mod destinations;
pub mod explain;
pub mod findings;
pub mod page;
pub mod providers;
pub mod refreshes;
pub mod refused_key;
pub mod sandboxes;
pub mod words;
