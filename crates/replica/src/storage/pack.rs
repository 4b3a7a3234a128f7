//! A *pack* is a group of records that is compressed as a whole.
//!
//! Each record of a connection repeats the names of its fields and the configuration of its OAuth
//! app, which are most of its bytes. From feature level 11 on, checkpoints, snapshots, backups and the
//! store therefore contain packs.
//!
//! A pack is its uncompressed length (`u32`, little endian) and an LZ4 block. The block contains
//! keys and values in turn, each after its length (`u32`, little endian).

use evermint_core::record::{BadRecord, Key};
use evermint_core::state::State;
use evermint_core::version::Feature;

/// An encoded key and its value.
pub(crate) type Record = (Vec<u8>, Vec<u8>);

/// The key of a pack in a sequence of records. No [`Key`] has this encoding.
const PACK_KEY: &[u8] = &[0xff];

/// A pack is closed at this uncompressed size. LZ4 finds no repetition across a longer distance.
const PACK_BYTES: usize = 64 * 1024;

/// LZ4 cannot expand a block by more than this factor, so a larger length is damaged.
const EXPANSION_MAX: usize = 255;

/// Collects records into packs.
#[derive(Default)]
pub(crate) struct Packer(Vec<u8>);

impl Packer {
    /// Adds a record, and returns the pack if it is full.
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        for part in [key, value] {
            let length =
                u32::try_from(part.len()).expect("records are bounded where they are made");
            self.0.extend_from_slice(&length.to_le_bytes());
            self.0.extend_from_slice(part);
        }
        if self.0.len() < PACK_BYTES {
            return None;
        }
        self.finish()
    }

    /// Returns the records since the last pack, if there are any.
    pub(crate) fn finish(&mut self) -> Option<Vec<u8>> {
        if self.0.is_empty() {
            return None;
        }
        let pack = lz4_flex::block::compress_prepend_size(&self.0);
        self.0.clear();
        Some(pack)
    }
}

/// Calls `found` with the key and the value of each record in a pack.
pub(crate) fn unpack(
    pack: &[u8],
    mut found: impl FnMut(&[u8], &[u8]) -> Result<(), BadRecord>,
) -> Result<(), BadRecord> {
    let damaged = || BadRecord::Damaged("a pack of records cannot be read".to_owned());
    let (length, block) = pack.split_first_chunk().ok_or_else(damaged)?;
    let length = u32::from_le_bytes(*length) as usize;
    if length > block.len() * EXPANSION_MAX {
        return Err(damaged());
    }
    let bytes = lz4_flex::block::decompress(block, length).map_err(|_| damaged())?;

    let mut rest = bytes.as_slice();
    while !rest.is_empty() {
        let key = take_part(&mut rest).ok_or_else(damaged)?;
        let value = take_part(&mut rest).ok_or_else(damaged)?;
        found(key, value)?;
    }
    Ok(())
}

fn take_part<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, after_length) = rest.split_first_chunk()?;
    let (part, after_part) = after_length.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *rest = after_part;
    Some(part)
}

/// Turns the records of a state into the sequence that a checkpoint or a snapshot contains.
pub(crate) struct Sequence(Option<Packer>);

impl Sequence {
    pub(crate) fn for_state(state: &State) -> Self {
        Self(state.has(Feature::PackedRecords).then(Packer::default))
    }

    /// Adds the next record, and returns what has to be written now.
    pub(crate) fn add(&mut self, key: &Key, value: Vec<u8>) -> Option<Record> {
        match &mut self.0 {
            // An earlier release reads the feature level from the first record, and so reports newer
            // data instead of damage.
            Some(packer) if *key != Key::Meta => {
                let pack = packer.add(&key.to_bytes(), &value)?;
                Some((PACK_KEY.to_vec(), pack))
            }
            Some(_) | None => Some((key.to_bytes(), value)),
        }
    }

    /// Returns what has to be written after the last record.
    pub(crate) fn finish(&mut self) -> Option<Record> {
        Some((PACK_KEY.to_vec(), self.0.as_mut()?.finish()?))
    }
}

/// Calls `found` with each record in one element of a [`Sequence`].
pub(crate) fn each_record(
    key: &[u8],
    value: &[u8],
    mut found: impl FnMut(&Key, &[u8]) -> Result<(), BadRecord>,
) -> Result<(), BadRecord> {
    let mut decoded = |key: &[u8], value: &[u8]| found(&Key::from_bytes(key)?, value);
    if key == PACK_KEY {
        unpack(value, decoded)
    } else {
        decoded(key, value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_pack_is_an_error() {
        assert!(Key::from_bytes(PACK_KEY).is_err());

        let mut packer = Packer::default();
        assert_eq!(packer.add(b"key", &[7; 100]), None);
        let pack = packer.finish().unwrap();
        let count = |pack: &[u8]| {
            let mut count = 0;
            let counted = unpack(pack, |_, _| {
                count += 1;
                Ok(())
            });
            counted.map(|()| count)
        };

        assert_eq!(count(&pack), Ok(1));
        for length in 0..pack.len() {
            assert_ne!(count(&pack[..length]), Ok(1), "{length} bytes");
        }
        assert!(count(&[&[0xff; 4], &pack[4..]].concat()).is_err());
    }
}
