//! The names of the files in a data directory, and the check of its format.
//!
//! The format's number is stored in the `guard` file, together with the *claims* about what the log
//! must contain.

use std::path::Path;

use evermint_core::encoding::decode;
use evermint_core::version::Newer;
use serde::Deserialize;

use crate::error::Error;
use crate::storage::durable::slots;

pub(crate) const IDENTITY: &str = "identity";
pub(crate) const GUARD: &str = "guard";
pub(crate) const LOG: &str = "log";
/// A damaged log that repair has replaced. It stays until the other replicas have supplied the
/// missing entries.
pub(crate) const DAMAGED_LOG: &str = "log.damaged";
pub(crate) const CHECKPOINT: &str = "checkpoint";
/// A copy of the identity, with a checksum.
pub(crate) const MEMBER: &str = "member";
/// Stores the position up to which deleted secrets have been erased from all files.
pub(crate) const ERASED: &str = "erased";
/// Exists while the log may lack something that the replica has acknowledged.
pub(crate) const LOST_DATA: &str = "lost-data";
/// Exists if the replica has stopped for another cluster, and says why.
pub(crate) const STOPPED: &str = "stopped";
/// The directory of sled.
pub(crate) const STORE: &str = "raft";

/// The format of a data directory, as its guard record names it.
pub(crate) const FORMAT: u32 = 2;

/// The format with the log in sled, up to release 0.1.1.
pub(crate) const LOG_IN_SLED: u32 = 1;

/// The first byte of the claims that release 0.1.0 wrote: the number 1 in postcard. In MessagePack,
/// they begin with a map.
const POSTCARD: u8 = 1;

/// The part of the claims that every later format has to keep.
#[derive(Deserialize)]
struct Head {
    format: u32,
}

/// Checks that this version can open the data directory in place. A new or damaged directory
/// passes: opening it finds the damage.
///
/// # Errors
/// [`Error::NeedsMigration`], [`Error::Newer`] or [`Error::UnknownFormat`].
pub fn check_format(data_dir: &Path) -> Result<(), Error> {
    let Some(claims) = slots::encoded(&data_dir.join(GUARD)) else {
        return Ok(());
    };
    match decode::<Head>(&claims) {
        Ok(Head {
            format: FORMAT | LOG_IN_SLED,
        }) => Ok(()),
        Ok(Head { format: found }) if found > FORMAT => {
            let known = FORMAT;
            Err(Newer { found, known }.into())
        }
        Err(_) if claims.first() == Some(&POSTCARD) => Err(Error::NeedsMigration(data_dir.into())),
        Ok(_) | Err(_) => Err(Error::UnknownFormat(data_dir.into())),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_directory_of_another_format_is_not_called_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let check = |field: &str, format: u32| {
            slots::create(&dir.path().join(GUARD), &BTreeMap::from([(field, format)])).unwrap();
            check_format(dir.path())
        };
        check("format", FORMAT).unwrap();
        check("format", LOG_IN_SLED).unwrap();
        assert!(matches!(check("format", FORMAT + 1), Err(Error::Newer(_))));
        assert!(matches!(check("layout", 1), Err(Error::UnknownFormat(_))));
        std::fs::write(dir.path().join(GUARD), [7; 8_192]).unwrap();
        check_format(dir.path()).expect("opening the log reports the wrong checksum");
    }
}
