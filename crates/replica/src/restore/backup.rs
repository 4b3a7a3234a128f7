//! The backup file: the whole state, sealed.
//!
//! ```text
//! "EVMBACK" version
//! length  data key, wrapped by the key-encryption key
//! length  sealed part 0 ─┐ the parts of a snapshot, as replicas send them to each other:
//! length  sealed part 1  │ records, and last a trailer with their number and the state's hash
//! …                     ─┘
//! the cluster's id
//! ```
//!
//! Lengths are `u32`, big endian. Each part is sealed with the backup's own data key, for its place
//! in the file. So a part that is damaged, missing, moved or from another file is noticed.
//!
//! The trailer also has the replicas' shared settings, and the cluster's id. The id is repeated in
//! the clear, so that a command without the key can tell the backups of two clusters apart. Releases
//! up to 0.1.11 wrote neither.

use std::io::{self, Read};
use std::iter::once;
use std::sync::Arc;

use evermint_core::encoding::{decode, encode};
use evermint_core::id::Position;
use evermint_core::record::BadRecord;
use evermint_core::secret::{DataKeyId, Sealed, Secret, WrappedKey};
use evermint_core::state::State;
use evermint_core::version::Newer;
use evermint_proto::replica::v1 as wire;
use evermint_seal::{Context, Keyring};
use prost::Message as _;
use wire::install_snapshot_request::Part;

use crate::storage::snapshot::{Assembly, Inspection, parts};

const MAGIC: &[u8; 7] = b"EVMBACK";
const VERSION: u8 = 1;

/// Id of the data key of a backup, which is used for nothing else.
const DATA_KEY: DataKeyId = DataKeyId(0);

/// Maximum length of a part, in bytes: more than a chunk with one record of the maximum length.
const PART_BYTES_MAX: u32 = 64 * 1024 * 1024;

/// Why a backup cannot be written or used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The backup was made with another key-encryption key, or the system has no random numbers.
    #[error(transparent)]
    Seal(#[from] evermint_seal::Error),
    /// A newer version wrote the backup; restore it with that version.
    #[error(transparent)]
    Newer(#[from] Newer),
    /// The backup is damaged or incomplete; use another one.
    #[error("the backup is damaged or incomplete: {0}")]
    Damaged(String),
    /// The file cannot be read.
    #[error("cannot read the backup: {0}")]
    Io(io::Error),
}

/// What a backup records about its cluster, besides the state.
#[derive(Clone, Debug, Default)]
pub struct BackupSource {
    /// The cluster's id.
    pub cluster: u128,
    /// The settings that the replicas share, as the text of a settings file.
    pub settings: String,
}

/// The bytes of a backup of `state`, in pieces of about a megabyte.
///
/// # Errors
/// [`BackupError::Seal`].
pub fn backup(
    state: Arc<State>,
    source: &BackupSource,
    keyring: &Keyring,
) -> Result<impl Iterator<Item = Result<Vec<u8>, BackupError>> + Send + use<>, BackupError> {
    let ring = keyring.without_data_keys();
    let wrapped = ring.first_data_key()?;
    ring.load([(DATA_KEY, &wrapped)])?;

    let mut head = [&MAGIC[..], &[VERSION]].concat();
    head.extend(framed(&encode(&wrapped)));

    let (cluster, mut settings) = (source.cluster.to_be_bytes(), Some(source.settings.clone()));
    let sealed = (0..).zip(parts(state)).map(move |(part, mut content)| {
        if let Part::Trailer(trailer) = &mut content {
            trailer.cluster = cluster.to_vec().into();
            trailer.settings = settings.take();
        }
        let message = wire::InstallSnapshotRequest {
            part: Some(content),
        };
        let clear = Secret::new(message.encode_to_vec());
        let sealed = ring.seal(&Context::Backup { part }, &clear)?;
        Ok(framed(&encode(&sealed)))
    });
    Ok(once(Ok(head))
        .chain(sealed)
        .chain(once(Ok(cluster.to_vec()))))
}

/// The state in a backup, and its [settings](BackupSource::settings) if it has any. Blocks.
pub fn read_backup(
    file: impl Read,
    keyring: &Keyring,
) -> Result<(State, Option<String>), BackupError> {
    let mut assembly = Assembly::default();
    let trailer = read_chunks(file, keyring, |chunk| assembly.add(chunk))?;
    let state = Arc::unwrap_or_clone(assembly.finish(&trailer)?.0);
    Ok((state, trailer.settings))
}

/// Checks that [`read_backup`] would accept a backup, with the memory for one part of it. Returns
/// the position of its state. Blocks.
pub fn check_backup(file: impl Read, keyring: &Keyring) -> Result<Position, BackupError> {
    let mut inspection = Inspection::default();
    let trailer = read_chunks(file, keyring, |chunk| inspection.add(chunk))?;
    Ok(inspection.finish(&trailer)?)
}

/// Decrypts the chunks of a backup, and passes each to `found`. Returns the trailer.
fn read_chunks(
    mut file: impl Read,
    keyring: &Keyring,
    mut found: impl FnMut(wire::SnapshotChunk) -> Result<(), BadRecord>,
) -> Result<wire::SnapshotTrailer, BackupError> {
    let damaged = |problem: &str| BackupError::Damaged(problem.to_owned());
    let mut head = [0; 8];
    file.read_exact(&mut head).map_err(ended)?;
    let [magic @ .., version] = head;
    if magic != *MAGIC {
        return Err(damaged("the file is not a backup"));
    }
    if version != VERSION {
        let (found, known) = (version.into(), VERSION.into());
        return Err(Newer { found, known }.into());
    }

    let wrapped: WrappedKey =
        decode(&frame(&mut file)?).map_err(|_| damaged("its key cannot be read"))?;
    let ring = keyring.without_data_keys();
    ring.load([(DATA_KEY, &wrapped)])?;

    for part in 0.. {
        let unreadable = || damaged(&format!("part {part} cannot be read"));
        let sealed: Sealed = decode(&frame(&mut file)?).map_err(|_| unreadable())?;
        let clear = ring
            .open(&Context::Backup { part }, &sealed)
            .map_err(|_| unreadable())?;
        let message = wire::InstallSnapshotRequest::decode(clear.expose());
        match message.ok().and_then(|message| message.part) {
            Some(Part::Chunk(chunk)) => found(chunk)?,
            Some(Part::Trailer(trailer)) => {
                let mut cluster = vec![0; trailer.cluster.len()];
                file.read_exact(&mut cluster).map_err(ended)?;
                return (cluster == trailer.cluster)
                    .then_some(trailer)
                    .ok_or_else(unreadable);
            }
            Some(Part::Header(_)) | None => return Err(unreadable()),
        }
    }
    Err(damaged("the file is truncated"))
}

impl From<BadRecord> for BackupError {
    fn from(error: BadRecord) -> Self {
        match error {
            BadRecord::Newer(newer) => newer.into(),
            BadRecord::Damaged(problem) => Self::Damaged(problem),
        }
    }
}

fn framed(bytes: &[u8]) -> Vec<u8> {
    let len = u32::try_from(bytes.len()).expect("a part holds about a megabyte");
    [&len.to_be_bytes(), bytes].concat()
}

fn frame(file: &mut impl Read) -> Result<Vec<u8>, BackupError> {
    let mut len = [0; 4];
    file.read_exact(&mut len).map_err(ended)?;
    let len = u32::from_be_bytes(len);
    if len > PART_BYTES_MAX {
        return Err(BackupError::Damaged(format!("a part of {len} bytes")));
    }
    let mut bytes = Vec::new();
    let mut frame = file.take(len.into());
    let read = frame.read_to_end(&mut bytes).map_err(BackupError::Io)?;
    if read == len as usize {
        Ok(bytes)
    } else {
        Err(BackupError::Damaged("the file ends too early".to_owned()))
    }
}

fn ended(error: io::Error) -> BackupError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => BackupError::Damaged("the file ends too early".to_owned()),
        _ => BackupError::Io(error),
    }
}

#[cfg(test)]
mod tests {
    use evermint_core::id::{InstallationId, ReplicaId};
    use evermint_core::state::Replica;
    use evermint_core::time::CalendarMs;
    use evermint_seal::Kek;

    use super::*;

    fn state() -> Arc<State> {
        let mut state = State::default();
        for id in 1..=2_000 {
            let replica = Replica {
                id: ReplicaId(id),
                installation: InstallationId(u128::from(id)),
                peer_address: "p".repeat(1_000),
                api_address: "PLAINTEXT".to_owned(),
                joined_at: CalendarMs(id),
            };
            state.replicas.insert(ReplicaId(id), Arc::new(replica));
        }
        Arc::new(state)
    }

    fn written(keyring: &Keyring) -> Vec<Vec<u8>> {
        let source = BackupSource {
            cluster: 7,
            settings: "leave = true".to_owned(),
        };
        let parts = backup(state(), &source, keyring).unwrap();
        parts.collect::<Result<_, _>>().unwrap()
    }

    #[test]
    fn a_backup_is_read_back_only_with_its_key() {
        let keyring = Keyring::new(Kek::generate().unwrap());
        let file = written(&keyring).concat();
        let (read, settings) = read_backup(&file[..], &keyring).unwrap();
        assert_eq!(
            (&read, settings.as_deref()),
            (&*state(), Some("leave = true"))
        );
        assert!(file.ends_with(&7_u128.to_be_bytes()));
        assert!(!file.windows(9).any(|bytes| bytes == b"PLAINTEXT"));
        let other = Keyring::new(Kek::generate().unwrap());
        let error = read_backup(&file[..], &other).unwrap_err();
        assert!(matches!(error, BackupError::Seal(_)), "{error}");
    }

    #[test]
    fn a_damaged_backup_is_refused() {
        let keyring = Keyring::new(Kek::generate().unwrap());
        let parts = written(&keyring);
        assert!(parts.len() > 3, "it has several parts");
        let whole = parts.concat();
        for at in (0..whole.len())
            .step_by(whole.len() / 12)
            .chain([whole.len() - 1])
        {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            assert!(read_backup(&flipped[..], &keyring).is_err(), "byte {at}");
            assert!(check_backup(&flipped[..], &keyring).is_err(), "byte {at}");
            assert!(check_backup(&whole[..at], &keyring).is_err(), "cut at {at}");
            assert!(read_backup(&whole[..at], &keyring).is_err(), "cut at {at}");
        }
        let mut swapped = parts.clone();
        swapped.swap(1, 2);
        assert!(read_backup(&swapped.concat()[..], &keyring).is_err());
        let last = parts.len() - 1;
        let mut missing = parts;
        missing.remove(last - 2);
        assert!(read_backup(&missing.concat()[..], &keyring).is_err());
    }

    #[test]
    fn a_backup_of_a_newer_version_is_called_so() {
        let keyring = Keyring::new(Kek::generate().unwrap());
        let mut file = written(&keyring).concat();
        file[MAGIC.len()] += 1;
        let error = read_backup(&file[..], &keyring).unwrap_err();
        assert!(matches!(error, BackupError::Newer(_)), "{error}");
    }
}
