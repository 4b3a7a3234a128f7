//! Maps the records of the state to the rows of its table in sled.
//!
//! Most commands add an audit record and an *answer* (their stored outcome), and remove an old one
//! of each. sled's CPU time depends on the number of changed rows, so consecutive audit records
//! share a row, and so do consecutive answers. Records from before
//! [`Meta::grouped_since`](evermint_core::state::Meta::grouped_since) keep their own rows until
//! they are removed.
//!
//! These rows depend only on the state, so replicas with equal states have equal
//! [digests](super::content).
//!
//! From feature level 11 on, the table contains these rows in [packs](pack), and only grows. Each
//! write adds packs with the rows that it changes, and the newest version of a row counts. An empty
//! one means that the row has been removed.

use std::collections::BTreeSet;

use evermint_core::encoding::{decode, encode_after};
use evermint_core::id::Position;
use evermint_core::record::{BadRecord, Key};
use evermint_core::state::State;
use evermint_core::version::Feature;
use serde_bytes::ByteBuf;

use crate::storage::durable::TableChange;
use crate::storage::pack::{self, Packer};

/// First byte of the key of a row with one record. Groups sort after these rows, so that the
/// feature level is read first.
pub(crate) const SINGLE: u8 = b'r';
const AUDIT: u8 = b's';
const ANSWERS: u8 = b't';
const PACK: u8 = b'v';

/// The number of consecutive audit numbers or positions in one group. That many audit records fill
/// about one chunk. This is part of the stored format.
const GROUP_LEN: u64 = 16;

/// Enough for most groups, so that their buffer does not have to grow.
const GROUP_BYTES: usize = 8 * 1024;

/// Identifies a row. A group is named by its first audit number or position.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TableRow {
    Single(Key),
    Audit(u64),
    Answers(u64),
}

impl TableRow {
    /// The row of a record; `None` for an audit record or an answer that is not in `state`.
    fn for_key(state: &State, key: &Key) -> Option<Self> {
        let first = |n: u64| n - n % GROUP_LEN;
        let (position, group) = match key {
            Key::Audit(n) => (state.audit.get(n)?.position, Self::Audit(first(*n))),
            Key::Answer(request) => {
                let position = state.answers.get(request)?.position;
                (position, Self::Answers(first(position.0)))
            }
            _ => return Some(Self::Single(key.clone())),
        };
        Some(match state.meta.grouped_since {
            Some(since) if position >= since => group,
            _ => Self::Single(key.clone()),
        })
    }

    pub(super) fn key(&self) -> Vec<u8> {
        match self {
            Self::Single(key) => [&[SINGLE], &key.to_bytes()[..]].concat(),
            Self::Audit(first) => [&[AUDIT], &first.to_be_bytes()[..]].concat(),
            Self::Answers(first) => [&[ANSWERS], &first.to_be_bytes()[..]].concat(),
        }
    }

    /// The content of the row in `state`; `None` if it has no records.
    pub(super) fn value(&self, state: &State) -> Option<Vec<u8>> {
        let keys: Vec<_> = match *self {
            Self::Single(ref key) => {
                let is_here = Self::for_key(state, key)? == *self;
                return is_here.then(|| state.record(key))?;
            }
            Self::Audit(first) => {
                let since = state.meta.grouped_since?;
                let records = state.audit.range(first..first + GROUP_LEN);
                let grouped = records.filter(|(_, record)| record.position >= since);
                grouped.map(|(number, _)| Key::Audit(*number)).collect()
            }
            Self::Answers(first) => {
                let end = Position(first + GROUP_LEN);
                let start = state.meta.grouped_since?.clamp(Position(first), end);
                state.answered_in(start..end).map(Key::Answer).collect()
            }
        };

        let records: Vec<(ByteBuf, ByteBuf)> = keys
            .iter()
            .filter_map(|key| Some((key.to_bytes().into(), state.record(key)?.into())))
            .collect();
        (!records.is_empty()).then(|| encode_after(Vec::with_capacity(GROUP_BYTES), &records))
    }
}

/// The rows in which `old` and `new` may differ. `keys` has to contain each record that differs.
pub(super) fn changed_rows(old: &State, new: &State, keys: &[Key]) -> BTreeSet<TableRow> {
    // The lineage is recorded outside of `apply`, which does not report that.
    keys.iter()
        .chain([&Key::Meta])
        .flat_map(|key| [old, new].map(|state| TableRow::for_key(state, key)))
        .flatten()
        .collect()
}

/// All rows of a state.
pub(super) fn rows(state: &State) -> impl Iterator<Item = TableRow> {
    let mut groups = BTreeSet::new();
    state
        .keys()
        .filter_map(|key| TableRow::for_key(state, &key))
        .filter(move |row| matches!(row, TableRow::Single(_)) || groups.insert(row.key()))
}

/// The changes of the table that give `rows` their content in `state`, the state after the log
/// entry at `index`.
pub(super) fn changes(
    state: &State,
    index: u64,
    rows: impl IntoIterator<Item = TableRow>,
) -> impl Iterator<Item = TableChange> {
    let mut rows = rows.into_iter().fuse();
    let mut packer = Packer::default();
    let mut packs = 0_u32;
    let mut store_pack = move |pack| {
        packs += 1;
        // The index is inverted, so that the newest packs are read first.
        let key = [&[PACK], &(!index).to_be_bytes()[..], &packs.to_be_bytes()].concat();
        (key, Some(pack))
    };

    std::iter::from_fn(move || {
        for row in &mut rows {
            let (key, value) = (row.key(), row.value(state));
            if !is_packed(state, &row) {
                return Some((key, value));
            }
            if let Some(pack) = packer.add(&key, &value.unwrap_or_default()) {
                return Some(store_pack(pack));
            }
        }
        packer.finish().map(&mut store_pack)
    })
}

/// The row with the feature level stays outside of the packs, where earlier releases can read it.
fn is_packed(state: &State, row: &TableRow) -> bool {
    state.has(Feature::PackedRecords) && *row != TableRow::Single(Key::Meta)
}

/// Builds a state from the content of a table, which has to come in the order of its keys.
#[derive(Default)]
pub(super) struct Loader {
    pub(super) state: State,
    /// The keys of the packed rows so far, except for providers and credentials that `state` has.
    /// There can be millions of those.
    seen: BTreeSet<Vec<u8>>,
}

impl Loader {
    /// Adds a pack, or a row outside of the packs.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        match key {
            [PACK, ..] => pack::unpack(value, |key, value| self.add_packed_row(key, value)),
            // It would hide its later versions.
            _ if self.state.has(Feature::PackedRecords) => Err(BadRecord::Damaged(
                "a row is outside of the packs".to_owned(),
            )),
            _ => self.add_row(key, value),
        }
    }

    /// Adds a row, unless a newer pack has had it.
    fn add_packed_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let record = match key {
            [SINGLE, record @ ..] => Some(Key::from_bytes(record)?),
            _ => None,
        };
        let is_in_state = match &record {
            Some(Key::Provider(id)) => Some(self.state.providers.contains_key(id)),
            Some(Key::Credential(id)) => Some(self.state.credentials.contains_key(id)),
            _ => None,
        };
        if is_in_state == Some(true) || self.seen.contains(key) {
            return Ok(());
        }

        let is_removed = value.is_empty();
        if is_removed || is_in_state.is_none() {
            self.seen.insert(key.to_vec());
        }
        match record {
            _ if is_removed => Ok(()),
            Some(record) => self.state.load(&record, value),
            None => self.add_row(key, value),
        }
    }

    fn add_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        if let [SINGLE, key @ ..] = key {
            return self.state.load(&Key::from_bytes(key)?, value);
        }

        let records: Vec<(ByteBuf, ByteBuf)> =
            decode(value).map_err(|e| BadRecord::Damaged(format!("a group of records {e}")))?;
        records
            .iter()
            .try_for_each(|(key, value)| self.state.load(&Key::from_bytes(key)?, value))
    }
}
