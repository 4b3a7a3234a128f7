//! The stored form of [`RefreshChanges`]: the changes of a refresh that a mint has yet to test, and
//! the results of earlier tests. `crate::change` explains them.
//!
//! In memory, `RefreshChanges` uses an enum for the state of its test. On disk, it keeps the flat
//! fields of earlier releases, so that replicas of different releases write the same bytes. serde
//! converts between the two.

use serde::{Deserialize, Serialize};

use crate::amendment::Pending;
use crate::change::{RefreshChanges, Rejected, Test, TestResults, Trial};
use crate::command::Waiting;
use crate::credential::{Health, Reason, RefreshConfig};
use crate::id::{Attempt, Position};
use crate::secret::Sealed;
use crate::small_map::SmallMap;
use crate::time::UnixMs;

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredChanges {
    position: Position,
    trial: Option<Box<Trial>>,
    undo: Option<Box<Undo>>,
    rejected: Option<Box<Rejected>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    waiting: Option<Box<Waiting>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pending: Option<Box<Pending>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    amended: Option<(Position, UnixMs)>,
}

/// A refresh as it was before a change. Below feature level 5, a new client secret or scope
/// overwrites the working one, and the refresh returns to this copy if the issuer refuses the
/// change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undo {
    /// The position of the change.
    pub asked: Position,
    /// The newest ticket before the change.
    pub attempt: Attempt,
    /// The configuration.
    pub config: RefreshConfig,
    /// The secret material, without the refresh token.
    pub material: SmallMap<String, Sealed>,
    /// The time and the reason of the next mint.
    pub due: (UnixMs, Reason),
    /// The status.
    pub health: Health,
}

impl From<StoredChanges> for RefreshChanges {
    fn from(stored: StoredChanges) -> Self {
        let StoredChanges {
            position,
            trial,
            undo,
            rejected,
            waiting,
            pending,
            amended,
        } = stored;
        Self {
            position,
            test: match (trial, pending) {
                (Some(trial), suspended) => Test::Trial { trial, suspended },
                (None, Some(pending)) => Test::Amendments(pending),
                (None, None) => Test::None,
            },
            waiting,
            results: TestResults { rejected, amended },
            legacy_undo: undo,
        }
    }
}

impl From<RefreshChanges> for StoredChanges {
    fn from(changes: RefreshChanges) -> Self {
        let RefreshChanges {
            position,
            test,
            waiting,
            results,
            legacy_undo,
        } = changes;
        let (trial, pending) = match test {
            Test::None => (None, None),
            Test::Trial { trial, suspended } => (Some(trial), suspended),
            Test::Amendments(pending) => (None, Some(pending)),
        };
        Self {
            position,
            trial,
            undo: legacy_undo,
            rejected: results.rejected,
            waiting,
            pending,
            amended: results.amended,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::amendment::Turn;
    use crate::encoding::{decode, encode};

    /// A MessagePack map with these keys and encoded values.
    fn map(entries: &[(&str, &[u8])]) -> Vec<u8> {
        let mut bytes = vec![0x80 + u8::try_from(entries.len()).unwrap()];
        for (key, value) in entries {
            bytes.extend(encode(key));
            bytes.extend(*value);
        }
        bytes
    }

    #[test]
    fn pending_amendments_keep_the_bytes_of_release_0_1_4() {
        const NIL: &[u8] = &[0xc0];
        const EMPTY: &[u8] = &[0x90];
        const FALSE: &[u8] = &[0xc2];

        for (attempts, turn) in [
            (0, Turn::Amendment { rounds: 0 }),
            (1, Turn::Stored { rounds: 0 }),
            (4, Turn::Amendment { rounds: 2 }),
            (5, Turn::Stored { rounds: 2 }),
        ] {
            let pending = map(&[
                ("queue", EMPTY),
                ("testers", EMPTY),
                ("attempts", &[attempts]),
                ("misses", &[0]),
                ("refusal", NIL),
                ("is_needed", FALSE),
                ("former_due", NIL),
            ]);
            let stored = map(&[
                ("position", &[7]),
                ("trial", NIL),
                ("undo", NIL),
                ("rejected", NIL),
                ("pending", &pending),
                ("amended", &[0x92, 3, 9]),
            ]);

            let changes: RefreshChanges = decode(&stored).unwrap();
            assert!(matches!(&changes.test, Test::Amendments(pending) if pending.turn == turn));
            assert_eq!(encode(&changes), stored);
        }
    }
}
