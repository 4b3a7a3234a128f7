//! Snapshots: the whole state at one log entry.
//!
//! The state shares data with its later versions, so a snapshot needs memory only for later
//! changes. It is sent as the state's records or [packs](pack) of them, in chunks.

use std::sync::Arc;

use evermint_core::id::{Position, ProviderId};
use evermint_core::record::{BadRecord, Key};
use evermint_core::state::{State, StateHasher};
use evermint_proto::replica::v1 as wire;
use wire::install_snapshot_request::Part;

use crate::storage::pack::{self, Record, Sequence};

/// Maximum size of the records in one chunk in bytes, unless it has only one record.
pub(crate) const CHUNK_BYTES: usize = 1024 * 1024;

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
            ..Default::default()
        }))
    }
}

/// Assembles a snapshot from its chunks.
///
/// The size is not limited: a limit here would refuse a state that the cluster already has. Only
/// members and holders of the KEK can supply chunks.
#[derive(Default)]
pub(crate) struct Assembly {
    state: State,
    /// The state that the snapshot will replace. The two share the records that are equal.
    previous: Arc<State>,
    records: u64,
}

impl Assembly {
    /// Starts a snapshot that needs memory only for its indexes, and for what differs from
    /// `previous`.
    pub(crate) fn replacing(previous: Arc<State>) -> Self {
        Self {
            previous,
            ..Self::default()
        }
    }

    /// Adds the next chunk.
    pub(crate) fn add(&mut self, chunk: wire::SnapshotChunk) -> Result<(), BadRecord> {
        for record in chunk.records {
            pack::each_record(&record.key, &record.value, |key, value| {
                self.state.load_sharing(key, value, &self.previous)
            })?;
            self.records += 1;
        }
        Ok(())
    }

    /// Checks the trailer, and returns the snapshot.
    pub(crate) fn finish(self, trailer: &wire::SnapshotTrailer) -> Result<SnapshotData, BadRecord> {
        check_trailer(trailer, self.records, self.state.hash())?;
        Ok(SnapshotData(Arc::new(self.state)))
    }
}

/// Makes the checks of an [`Assembly`], without keeping the records.
#[derive(Default)]
pub(crate) struct Inspection {
    hasher: StateHasher,
    records: u64,
    position: Position,
}

impl Inspection {
    /// Checks the next chunk.
    pub(crate) fn add(&mut self, chunk: wire::SnapshotChunk) -> Result<(), BadRecord> {
        for record in chunk.records {
            let mut scratch = State::default();
            pack::each_record(&record.key, &record.value, |key, value| {
                // An assembly hashes what it has decoded, so a field that gets lost is noticed.
                scratch.load(key, value)?;
                let decoded = scratch.record(key).unwrap_or_default();
                self.hasher.add(&key.to_bytes(), &decoded);

                if *key == Key::Meta {
                    self.position = scratch.meta.position;
                }
                Ok(())
            })?;
            self.records += 1;
        }
        Ok(())
    }

    /// Checks the trailer, and returns the position of the snapshot's state.
    pub(crate) fn finish(self, trailer: &wire::SnapshotTrailer) -> Result<Position, BadRecord> {
        check_trailer(trailer, self.records, self.hasher.finish())?;
        Ok(self.position)
    }
}

fn check_trailer(
    trailer: &wire::SnapshotTrailer,
    records: u64,
    hash: u64,
) -> Result<(), BadRecord> {
    let damaged = |problem: &str| BadRecord::Damaged(problem.to_owned());
    if records != trailer.records {
        return Err(damaged("the snapshot is incomplete"));
    }
    if hash != trailer.state_hash {
        return Err(damaged("the snapshot's hash does not match"));
    }
    Ok(())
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
                    whole = Some(std::mem::take(&mut assembly).finish(&trailer).unwrap());
                }
                Part::Header(_) => panic!("no header here"),
            }
        }
        assert!(chunks > 1);
        assert_eq!(*whole.unwrap().0, *state);
    }

    #[test]
    fn records_of_more_than_4_gib_are_accepted() {
        const RECORD_BYTES: usize = 32 << 20;
        let replica = Replica {
            peer_address: "p".repeat(RECORD_BYTES),
            ..Replica::clone(&state(1).replicas[&ReplicaId(1)])
        };
        let record = wire::Record {
            key: Key::Replica(replica.id).to_bytes().into(),
            value: evermint_core::encoding::encode(&replica).into(),
        };

        // Each copy replaces the previous one, so the test needs little memory.
        let mut assembly = Assembly::default();
        for _ in 0..=(4 << 30) / RECORD_BYTES {
            let records = vec![record.clone()];
            assembly.add(wire::SnapshotChunk { records }).unwrap();
        }
    }

    #[test]
    fn an_inspection_refuses_what_an_assembly_refuses() {
        let [Part::Chunk(whole), Part::Trailer(trailer)] = &Vec::from_iter(parts(state(3)))[..]
        else {
            panic!("a small state has one chunk");
        };
        let edits: [fn(&mut Vec<wire::Record>); 4] = [
            |_| {},
            |records| drop(records.pop()),
            |records| records[1].value = records[2].value.clone(),
            |records| records[1].value = records[0].value.clone(),
        ];

        for (number, edit) in edits.into_iter().enumerate() {
            let mut chunk = whole.clone();
            edit(&mut chunk.records);

            let (mut assembly, mut inspection) = (Assembly::default(), Inspection::default());
            let assembled = assembly.add(chunk.clone());
            let assembled = assembled.and_then(|()| assembly.finish(trailer));
            let inspected = inspection.add(chunk);
            let inspected = inspected.and_then(|()| inspection.finish(trailer));

            assert_eq!(inspected.is_ok(), number == 0);
            assert_eq!(inspected.err(), assembled.err());
        }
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
                    assert!(std::mem::take(&mut assembly).finish(&trailer).is_err());
                }
                Part::Header(_) => panic!("no header here"),
            }
        }
    }
}
