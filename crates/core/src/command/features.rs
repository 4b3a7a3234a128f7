//! The [feature level](crate::version) that each command needs.
//!
//! During a rolling upgrade, older replicas cannot apply commands or fields that they do not know.
//! So a command may be proposed only once the cluster has reached its level. A new command or field
//! needs an arm here; the suite `replay` fails without it.

use super::Command;
use crate::version::{Feature, LEVEL_MIN};

impl Command {
    /// The [feature level](crate::version) that the cluster has to have before this is proposed.
    pub fn feature_level(&self) -> u32 {
        match self {
            // A cluster needs these to reach `LEVEL_MIN`.
            Self::Bootstrap(_) | Self::RegisterReplica(_) | Self::RaiseFeatureLevel(_) => 1,
            Self::ChangeCustody(_) | Self::RecordBackup(_) => Feature::Custody.level(),
            Self::RemoveReplica(c) if c.keeps_grants || c.keeps_voters => Feature::Custody.level(),
            #[cfg(feature = "next-version")]
            Self::SetNext(_) => crate::version::FEATURE_LEVEL,
            _ => LEVEL_MIN,
        }
    }
}
