//! The digest by which replicas compare their states.
//!
//! It is the digest that the state's table would have with each [row](super::layout) written singly,
//! as in releases before 0.1.10. It is calculated from the states in memory, so it depends neither
//! on packs nor on when a replica writes to sled.

use std::collections::BTreeMap;

use evermint_core::state::State;

use super::layout::{self, TableRow};
use super::tables::TABLE_LABEL;
use crate::storage::durable::Digest;

/// The sums over all rows of a state.
#[derive(Default)]
pub(super) struct Content {
    pub(super) total: Sums,
    /// The share of each group in `total`. Nearly every command changes four groups, and this saves
    /// encoding their old versions.
    groups: BTreeMap<TableRow, Sums>,
}

/// The sums over some rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sums {
    pub(super) digest: u64,
    /// The size of the rows without compression.
    pub(super) bytes: u64,
}

impl Content {
    /// Encodes the whole state.
    pub(super) fn of_state(state: &State) -> Self {
        let mut content = Self::default();
        for row in layout::rows(state) {
            content.add(&row, state);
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
            let known = self.groups.remove(row);
            if let Some(share) = known.or_else(|| Sums::of_row(row, old)) {
                self.total.digest = self.total.digest.wrapping_sub(share.digest);
                self.total.bytes = self.total.bytes.saturating_sub(share.bytes);
            }
            self.add(row, new);
        }
    }

    fn add(&mut self, row: &TableRow, state: &State) {
        let Some(share) = Sums::of_row(row, state) else {
            return;
        };
        self.total.digest = self.total.digest.wrapping_add(share.digest);
        self.total.bytes += share.bytes;
        if !matches!(row, TableRow::Single(_)) {
            self.groups.insert(row.clone(), share);
        }
    }
}

impl Sums {
    /// `None` if the row has no records in `state`.
    fn of_row(row: &TableRow, state: &State) -> Option<Self> {
        let value = row.value(state)?;
        Some(Self {
            digest: Digest::of_record(TABLE_LABEL, &row.key(), &value).sum,
            bytes: value.len() as u64,
        })
    }
}
