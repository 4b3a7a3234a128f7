//! The data directory: the Raft log, the state machine and their files.
//!
//! A replica keeps its state in memory. Its data directory has:
//! - the Raft log with the vote (`log`), and a *guard* record that states what the log must at
//!   least contain;
//! - a *checkpoint* of the whole state, which together with the log is the source of truth
//!   (`state::checkpoint`);
//! - a more recent copy of the state in sled, the *store*, which is rebuilt after a crash
//!   (`state::recorder`);
//! - the directory's `identity`.
//!
//! Start reading at `disk`, which opens all of these. `docs/internals/storage.md` explains the
//! design.

pub(crate) mod activity;
pub(crate) mod disk;
pub(crate) mod durable;
pub(crate) mod format;
pub(crate) mod identity;
pub(crate) mod inspect;
pub(crate) mod legacy;
pub(crate) mod log;
pub(crate) mod log_purge;
pub(crate) mod machine;
mod pack;
pub(crate) mod probe;
pub(crate) mod salvage;
pub(crate) mod snapshot;
pub(crate) mod state;
#[cfg(test)]
mod suite;
pub(crate) mod trust;
pub(crate) mod view;
