//! A small value in a file that is overwritten in place, with one sync.
//!
//! The file has two numbered slots of one block, each with a checksum, which are written in turn.
//! After an incomplete write, the other slot has the previous value.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use evermint_core::encoding::{decode, encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::{Damage, StoreError};
use super::files::{sync_log_file, write_file};

/// Size of one block. Disks write it as a whole; the checksum detects an exception.
const SLOT: usize = 4_096;
const MAGIC: &[u8; 8] = b"evmguard";

/// A file of slots, open for writing.
pub(crate) struct SlotFile {
    file: File,
    number: u64,
}

impl SlotFile {
    /// Opens a file that [`create`] has made.
    pub(crate) fn open(path: &Path) -> Result<Self, StoreError> {
        let failed = || StoreError::io(format!("open {}", path.display()));
        let bytes = std::fs::read(path).map_err(failed())?;
        let number = newest(&bytes).map_or(0, |(number, _)| number);
        let file = File::options().write(true).open(path).map_err(failed())?;
        // A killed process may have left a value that is not on the disk.
        sync_log_file(&file).map_err(failed())?;
        Ok(Self { file, number })
    }

    /// Writes the next value, durably.
    pub(crate) fn write(&mut self, value: &impl Serialize) -> io::Result<()> {
        // Number 1 is in the first slot.
        let offset = self.number % 2 * SLOT as u64;
        self.file
            .write_all_at(&slot(self.number + 1, value), offset)?;
        sync_log_file(&self.file)?;
        self.number += 1;
        Ok(())
    }
}

/// Creates or replaces the file at `path` in one durable step.
pub(crate) fn create(path: &Path, value: &impl Serialize) -> Result<(), StoreError> {
    write_file(path, &[slot(1, value), slot(2, value)].concat())
}

/// The newest value in the file at `path`.
///
/// # Errors
/// [`Damage`] of the record `name` if the file is missing or has no value.
pub(crate) fn read<T: DeserializeOwned>(path: &Path, name: &str) -> Result<T, StoreError> {
    let bytes = std::fs::read(path).map_err(|e| match e.kind() {
        io::ErrorKind::NotFound => Damage::new(name, "missing").into(),
        _ => StoreError::io(format!("read {}", path.display()))(e),
    })?;
    let (_, value) =
        newest(&bytes).ok_or_else(|| Damage::new(name, "no slot has a valid checksum"))?;
    Ok(decode(value).map_err(|e| Damage::new(name, e.to_string()))?)
}

/// The newest value with a valid checksum in the file at `path`, in any format.
pub(crate) fn encoded(path: &Path) -> Option<Vec<u8>> {
    let bytes = std::fs::read(path).ok()?;
    newest(&bytes).map(|(_, value)| value.to_vec())
}

/// A slot: magic, number, length, value, zeros, checksum.
fn slot(number: u64, value: &impl Serialize) -> Vec<u8> {
    let value = encode(value);
    let len = u16::try_from(value.len()).expect("values are short");
    let mut bytes = Vec::with_capacity(SLOT);
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&number.to_be_bytes());
    bytes.extend_from_slice(&len.to_be_bytes());
    bytes.extend_from_slice(&value);
    bytes.resize(SLOT - 4, 0);
    let sum = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&sum.to_be_bytes());
    bytes
}

fn newest(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (slots, _) = bytes.as_chunks::<SLOT>();
    slots.iter().filter_map(|slot| content(slot)).max()
}

/// The number and the encoded value of a slot with a valid checksum.
fn content(slot: &[u8]) -> Option<(u64, &[u8])> {
    let (body, sum) = slot.split_at_checked(SLOT - 4)?;
    if u32::from_be_bytes(sum.try_into().ok()?) != crc32c::crc32c(body) {
        return None;
    }
    let rest = body.strip_prefix(MAGIC)?;
    let (number, rest) = rest.split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    let value = rest.get(..usize::from(u16::from_be_bytes(*len)))?;
    Some((u64::from_be_bytes(*number), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_slot_leaves_the_older_one_and_two_are_damage() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slots");
        let read = || read::<u64>(&path, "slots").map_err(|e| e.to_string());
        assert_eq!(read().unwrap_err(), "damaged: slots: missing");
        create(&path, &2_u64).unwrap();
        for value in 3..=5_u64 {
            let mut file = SlotFile::open(&path).unwrap();
            file.write(&value).unwrap();
            assert_eq!(read(), Ok(value));
        }
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[20] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        assert_eq!(read(), Ok(4));
        bytes[SLOT + 20] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        assert!(read().unwrap_err().contains("no slot"));
    }
}
