//! The digest by which replicas compare their states.
//!
//! It is the digest that the state's table would have with each [row](super::layout) written singly,
//! as in releases before 0.1.10. It is calculated from the states in memory, so it depends neither
//! on packs nor on when a replica writes to sled.

use evermint_core::state::State;

use super::layout::{self, TableRow};
use super::tables::TABLE_LABEL;
use crate::storage::durable::Digest;

/// The sums over all rows of a state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) digest: u64,
    /// The size of the rows without compression.
    pub(super) bytes: u64,
}

impl Content {
    /// Encodes the whole state.
    pub(super) fn of_state(state: &State) -> Self {
        let mut content = Self::default();
        for row in layout::rows(state) {
            content.replace(Self::default(), Self::of_row(&row, state));
        }
        content
    }

    /// Follows a change from `old` to `new`, which differ only in `rows`.
    pub(super) fn update<'a>(
        &mut self,
        old: &State,
        new: &State,
        rows: impl Iterator<Item = &'a TableRow>,
    ) {
        for row in rows {
            self.replace(Self::of_row(row, old), Self::of_row(row, new));
        }
    }

    fn of_row(row: &TableRow, state: &State) -> Self {
        let Some(value) = row.value(state) else {
            return Self::default();
        };
        Self {
            digest: Digest::of_record(TABLE_LABEL, &row.key(), &value).sum,
            bytes: value.len() as u64,
        }
    }

    fn replace(&mut self, old: Self, new: Self) {
        self.digest = self
            .digest
            .wrapping_sub(old.digest)
            .wrapping_add(new.digest);
        self.bytes = self.bytes.saturating_sub(old.bytes) + new.bytes;
    }
}
