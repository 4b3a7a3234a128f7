//! Snapshots: the whole state at one log entry.
//!
//! The state shares data with its later versions, so a snapshot needs memory only for later
//! changes. It is sent as the state's records or [packs](pack) of them, in chunks.

use std::sync::Arc;

use evermint_core::id::ProviderId;
use evermint_core::record::{BadRecord, Key};
use evermint_core::state::{State, StateHasher};
use evermint_proto::replica::v1 as wire;
use wire::install_snapshot_request::Part;

use crate::storage::pack::{self, Record, Sequence};

/// Maximum size of the records in one chunk in bytes, unless it has only one record.
pub(crate) const CHUNK_BYTES: usize = 1024 * 1024;

/// Maximum size of all records in a snapshot, in bytes and without compression.
pub(crate) const SNAPSHOT_BYTES_MAX: usize = 4 * 1024 * 1024 * 1024;

/// The content of a snapshot.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotData(pub(crate) Arc<State>);

/// Splits a snapshot into chunks, followed by a trailer.
pub(crate) fn parts(state: Arc<State>) -> impl Iterator<Item = Part> {
    Parts {
        keys: owned_keys(&state).fuse(),
        sequence: Sequence::for_state(&state),
        hasher: StateHasher::default(),
        state,
        records: 0,
        has_ended: false,
    }
}

/// [`State::keys`] without a borrow, and without a list of millions of keys.
fn owned_keys(state: &State) -> impl Iterator<Item = Key> + use<> {
    let is_numerous = |key: &Key| matches!(key, Key::Provider(_) | Key::Credential(_));
    let (before, after): (Vec<_>, Vec<_>) = state
        .keys()
        .filter(|key| !is_numerous(key))
        .partition(|key| *key < Key::Provider(ProviderId(0)));

    let providers = state.providers.clone().into_iter();
    let credentials = state.credentials.clone().into_iter();
    before
        .into_iter()
        .chain(providers.map(|(id, _)| Key::Provider(id)))
        .chain(credentials.map(|(id, _)| Key::Credential(id)))
        .chain(after)
}

struct Parts<K> {
    state: Arc<State>,
    /// The keys of the records that are in no chunk yet.
    keys: K,
    sequence: Sequence,
    hasher: StateHasher,
    /// The number of records and packs in the chunks so far.
    records: u64,
    has_ended: bool,
}

impl<K: Iterator<Item = Key>> Parts<K> {
    fn next_record(&mut self) -> Option<Record> {
        for key in &mut self.keys {
            let Some(value) = self.state.record(&key) else {
                continue;
            };
            self.hasher.add(&key.to_bytes(), &value);
            if let Some(record) = self.sequence.add(&key, value) {
                return Some(record);
            }
        }
        self.sequence.finish()
    }
}

impl<K: Iterator<Item = Key>> Iterator for Parts<K> {
    type Item = Part;

    fn next(&mut self) -> Option<Part> {
        if self.has_ended {
            return None;
        }

        let mut chunk = wire::SnapshotChunk::default();
        let mut bytes = 0;
        while bytes < CHUNK_BYTES
            && let Some((key, value)) = self.next_record()
        {
            bytes += key.len() + value.len();
            chunk.records.push(wire::Record {
                key: key.into(),
                value: value.into(),
            });
        }
        if !chunk.records.is_empty() {
            self.records += chunk.records.len() as u64;
            return Some(Part::Chunk(chunk));
        }

        self.has_ended = true;
        Some(Part::Trailer(wire::SnapshotTrailer {
            records: self.records,
            state_hash: self.hasher.finish(),
        }))
    }
}

/// Assembles a snapshot from its chunks.
#[derive(Default)]
pub(crate) struct Assembly {
    state: State,
    records: u64,
    bytes: usize,
}

impl Assembly {
    /// Adds the next chunk.
    pub(crate) fn add(&mut self, chunk: wire::SnapshotChunk) -> Result<(), BadRecord> {
        for record in chunk.records {
            self.bytes += pack::load(&mut self.state, &record.key, &record.value)?;
            if self.bytes > SNAPSHOT_BYTES_MAX {
                return Err(damaged("the snapshot is too long"));
            }
            self.records += 1;
        }
        Ok(())
    }

    /// Checks the trailer, and returns the snapshot.
    pub(crate) fn finish(self, trailer: wire::SnapshotTrailer) -> Result<SnapshotData, BadRecord> {
        if self.records != trailer.records {
            return Err(damaged("the snapshot is incomplete"));
        }
        let state = self.state;
        if state.hash() != trailer.state_hash {
            return Err(damaged("the snapshot's hash does not match"));
        }
        Ok(SnapshotData(Arc::new(state)))
    }
}

fn damaged(problem: &str) -> BadRecord {
    BadRecord::Damaged(problem.to_owned())
}

#[cfg(test)]
mod tests {
    use evermint_core::id::{InstallationId, ReplicaId};
    use evermint_core::state::Replica;
    use evermint_core::time::CalendarMs;

    use super::*;

    fn state(replicas: u64) -> Arc<State> {
        let mut state = State::default();
        for id in 1..=replicas {
            let replica = Replica {
                id: ReplicaId(id),
                installation: InstallationId(u128::from(id)),
                peer_address: "p".repeat(1_000),
                api_address: String::new(),
                joined_at: CalendarMs(id),
            };
            state.replicas.insert(ReplicaId(id), Arc::new(replica));
        }
        Arc::new(state)
    }

    #[test]
    fn a_snapshot_is_put_together_from_its_parts() {
        use wire::install_snapshot_request::Part;
        let state = state(3_000);
        let mut assembly = Assembly::default();
        let mut chunks = 0;
        let mut whole = None;
        for part in parts(state.clone()) {
            match part {
                Part::Chunk(chunk) => {
                    chunks += 1;
                    assembly.add(chunk).unwrap();
                }
                Part::Trailer(trailer) => {
                    whole = Some(std::mem::take(&mut assembly).finish(trailer).unwrap());
                }
                Part::Header(_) => panic!("no header here"),
            }
        }
        assert!(chunks > 1);
        assert_eq!(*whole.unwrap().0, *state);
    }

    #[test]
    fn a_snapshot_that_lacks_a_record_is_refused() {
        use wire::install_snapshot_request::Part;
        let mut assembly = Assembly::default();
        for part in parts(state(3)) {
            match part {
                Part::Chunk(mut chunk) => {
                    chunk.records.pop();
                    assembly.add(chunk).unwrap();
                }
                Part::Trailer(trailer) => {
                    assert!(std::mem::take(&mut assembly).finish(trailer).is_err());
                }
                Part::Header(_) => panic!("no header here"),
            }
        }
    }
}
