//! Errors of the disk.

use std::io;
use std::path::PathBuf;

use evermint_core::version::Newer;

/// A damaged or missing record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{record}: {problem}")]
pub struct Damage {
    /// Names the damaged record for the operator.
    pub record: String,
    /// The check that failed.
    pub problem: String,
}

impl Damage {
    pub(crate) fn new(record: impl Into<String>, problem: impl Into<String>) -> Self {
        Self {
            record: record.into(),
            problem: problem.into(),
        }
    }
}

/// Errors of the store.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "as in the error of the crate")]
pub enum StoreError {
    #[error("{} is in use by another process", .0.display())]
    InUse(PathBuf),
    #[error(transparent)]
    Newer(#[from] Newer),
    #[error("damaged: {0}")]
    Damaged(Damage),
    #[error("{what}: {cause}")]
    Io { what: String, cause: io::Error },
}

impl StoreError {
    pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |cause| Self::Io { what, cause }
    }

    pub(super) fn sled(record: impl Into<String>) -> impl FnOnce(sled::Error) -> Self {
        let record = record.into();
        move |error| match error {
            sled::Error::Io(cause) => Self::Io {
                what: record,
                cause,
            },
            other => Self::Damaged(Damage::new(record, other.to_string())),
        }
    }
}

impl From<Damage> for StoreError {
    fn from(damage: Damage) -> Self {
        Self::Damaged(damage)
    }
}

impl From<StoreError> for io::Error {
    fn from(error: StoreError) -> Self {
        Self::other(error)
    }
}
