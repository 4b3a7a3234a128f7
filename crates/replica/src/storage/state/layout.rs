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
//! A table that is written from scratch has its providers and credentials in [packs](pack) instead.
//! A pack is never changed: a record that changes later gets its own row, which takes precedence. If
//! it is removed, that row is empty.

use std::collections::BTreeSet;

use evermint_core::encoding::{decode, encode};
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
/// Packs sort last, so that the rows that override their records are read first.
const PACK: u8 = b'u';

/// The number of consecutive audit numbers or positions in one group. That many audit records fill
/// about one chunk. This is part of the stored format.
const GROUP_LEN: u64 = 16;

/// Writing a changed row costs about as much as writing this many records in packs or groups.
const RECORDS_PER_ROW_COST: usize = 8;

/// Identifies a row. A group is named by its first audit number or position.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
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
        let record = |key: &Key| {
            let is_here = Self::for_key(state, key)? == *self;
            is_here.then(|| state.record(key))?
        };
        let keys: Vec<_> = match *self {
            Self::Single(ref key) => return record(key),
            Self::Audit(first) => (first..first + GROUP_LEN).map(Key::Audit).collect(),
            Self::Answers(first) => {
                let requests = state.answered_in(Position(first)..Position(first + GROUP_LEN));
                requests.map(Key::Answer).collect()
            }
        };

        let records: Vec<(ByteBuf, ByteBuf)> = keys
            .iter()
            .filter_map(|key| record(key).map(|value| (key.to_bytes().into(), value.into())))
            .collect();
        (!records.is_empty()).then(|| encode(&records))
    }

    /// The change that gives the row its content in `state`.
    pub(super) fn change(&self, state: &State) -> TableChange {
        let empty = self.packed_key(state).map(|_| Vec::new());
        (self.key(), self.value(state).or(empty))
    }

    /// The key of the row's record, if a pack may contain it.
    fn packed_key(&self, state: &State) -> Option<&Key> {
        match self {
            Self::Single(key @ (Key::Provider(_) | Key::Credential(_)))
                if state.has(Feature::PackedRecords) =>
            {
                Some(key)
            }
            Self::Single(_) | Self::Audit(_) | Self::Answers(_) => None,
        }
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

/// Whether writing `state` into an empty table costs less than writing that many changed rows.
pub(super) fn is_cheaper_from_scratch(state: &State, changed_rows: usize) -> bool {
    let packed = state.providers.len() + state.credentials.len();
    let shared = packed + state.audit.len() + state.answers.len();
    let Some(rows_left) = changed_rows.checked_sub(shared / RECORDS_PER_ROW_COST) else {
        return false;
    };

    // Each other record, such as a sandbox, has its own row.
    state.has(Feature::PackedRecords) && state.keys().count() <= shared + rows_left
}

/// The changes that write `state` into an empty table.
pub(super) fn first_changes(state: &State) -> impl Iterator<Item = TableChange> {
    let mut rows = rows(state).fuse();
    let mut packer = Packer::default();
    let mut packs = 0_u64;
    let mut pack_row = move |pack| {
        packs += 1;
        ([&[PACK], &packs.to_be_bytes()[..]].concat(), Some(pack))
    };

    std::iter::from_fn(move || {
        for row in &mut rows {
            let Some(key) = row.packed_key(state) else {
                return Some(row.change(state));
            };
            if let Some(value) = state.record(key)
                && let Some(pack) = packer.add(&key.to_bytes(), &value)
            {
                return Some(pack_row(pack));
            }
        }
        packer.finish().map(&mut pack_row)
    })
}

/// Builds a state from the rows of a table, which have to come in the order of their keys.
#[derive(Default)]
pub(super) struct Loader {
    pub(super) state: State,
    /// The records that a pack may still contain, although they have been removed.
    removed: BTreeSet<Key>,
}

impl Loader {
    /// Adds the records of one row.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        match key {
            [SINGLE, key @ ..] if value.is_empty() => {
                self.removed.insert(Key::from_bytes(key)?);
                Ok(())
            }
            [SINGLE, key @ ..] => self.state.load(&Key::from_bytes(key)?, value),
            [PACK, ..] => pack::unpack(value, |key, value| {
                let key = Key::from_bytes(key)?;
                if self.has_own_row(&key) {
                    return Ok(());
                }
                self.state.load(&key, value)
            }),
            _ => {
                let records: Vec<(ByteBuf, ByteBuf)> = decode(value)
                    .map_err(|e| BadRecord::Damaged(format!("a group of records {e}")))?;
                records
                    .iter()
                    .try_for_each(|(key, value)| self.state.load(&Key::from_bytes(key)?, value))
            }
        }
    }

    fn has_own_row(&self, key: &Key) -> bool {
        self.removed.contains(key)
            || matches!(key, Key::Provider(id) if self.state.providers.contains_key(id))
            || matches!(key, Key::Credential(id) if self.state.credentials.contains_key(id))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use evermint_core::apply::apply_all;
    use evermint_core::audit::{Origin, RefusedCalls};
    use evermint_core::command::{Command, Proposal, RaiseFeatureLevel, RecordDeniedCalls};
    use evermint_core::id::{ReplicaId, RequestId};
    use evermint_core::settings::Settings;
    use evermint_core::state::ANSWERS_MAX;
    use evermint_core::time::UnixMs;
    use evermint_core::version::GROUPED_RECORDS;

    use super::*;

    const ANSWERS_KEPT: u128 = ANSWERS_MAX as u128;

    /// A state, and a table that follows it through [`changed_rows`].
    #[derive(Default)]
    struct Mirror {
        state: State,
        table: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    }

    impl Mirror {
        fn new() -> Self {
            let mut mirror = Self::default();
            mirror.state.meta.settings = Some(Settings {
                audit_retention: 100,
                ..Settings::default()
            });
            mirror
        }

        /// Applies `command` once for each request, checks the table, and returns the number of
        /// changed rows.
        fn apply(&mut self, requests: impl IntoIterator<Item = u128>, command: &Command) -> usize {
            let propose = |n| Proposal {
                request: RequestId(n),
                by: None,
                command: command.clone(),
            };
            let proposals: Vec<_> = requests.into_iter().map(propose).collect();
            let old = self.state.clone();
            let (_, keys) = apply_all(&mut self.state, &proposals, UnixMs(1));
            let rows = changed_rows(&old, &self.state, &keys);
            let count = rows.len();
            self.table
                .extend(rows.iter().map(|row| row.change(&self.state)));
            self.table.retain(|_, value| value.is_some());
            assert!(
                self.table == first_changes(&self.state).collect(),
                "a snapshot has other rows"
            );
            let mut loaded = Loader::default();
            for (key, value) in &self.table {
                loaded.add(key, value.as_ref().unwrap()).unwrap();
            }
            assert!(loaded.state == self.state, "a restart loads another state");
            count
        }

        /// Adds an audit record and an answer for each request.
        fn write(&mut self, requests: impl IntoIterator<Item = u128>) -> usize {
            let text = String::new;
            let by = Origin {
                who: text(),
                name: String::new(),
                from: text(),
                replica: ReplicaId(1),
            };
            let calls = RefusedCalls {
                method: text(),
                reason: text(),
                count: 1,
                since: UnixMs(1),
            };
            let calls = vec![(by, calls)];
            self.apply(
                requests,
                &Command::RecordDeniedCalls(RecordDeniedCalls { calls }),
            )
        }

        fn upgrade(&mut self) -> usize {
            let level = GROUPED_RECORDS;
            self.apply(
                [u128::MAX],
                &Command::RaiseFeatureLevel(RaiseFeatureLevel { level }),
            )
        }
    }

    #[test]
    fn each_record_has_its_own_row_until_the_feature_level_is_raised() {
        let mut mirror = Mirror::new();
        mirror.write(0..50);
        let single = |(key, value): (Key, _)| ([b"r", &key.to_bytes()[..]].concat(), Some(value));
        assert_eq!(mirror.table, mirror.state.records().map(single).collect());
        assert_eq!(
            mirror.upgrade(),
            2,
            "only the counters and one audit record change"
        );
    }

    #[test]
    fn groups_replace_single_rows_as_old_records_are_removed() {
        let mut mirror = Mirror::new();
        mirror.write(0..50);
        mirror.upgrade();
        for first in (50..260).step_by(7) {
            mirror.write(first..first + 7);
        }
        // Request 0 loses its answer, and then gets a new one in a group.
        mirror.write((260..260 + ANSWERS_KEPT).chain([0]));
        assert_eq!(
            mirror.table.keys().filter(|key| key[0] == SINGLE).count(),
            1
        );
        let rows = mirror.write(10_000..10_064);
        assert!(rows <= 21, "{rows} rows for 257 changed records");
    }
}
