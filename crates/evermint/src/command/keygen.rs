//! `evermint keygen`

use std::fs::OpenOptions;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use evermint_seal::Kek;

use crate::exit::advised;
use crate::out;

const EXAMPLES: &str = "\
Examples:
  evermint keygen --out kek
  evermint cluster init
  evermint serve --kek-file kek

All replicas of a cluster need the same key. Keep a copy: without it, no secret in the cluster can
be decrypted.";

/// Arguments of `keygen`.
#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct KeygenArgs {
    /// File to write, readable by its owner only. An existing file is never replaced.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

impl KeygenArgs {
    /// Creates the key.
    ///
    /// # Errors
    /// If the file exists, or cannot be written.
    pub fn run(self) -> Result<()> {
        let kek = create(&self.out)?;
        let name = kek.name();
        out::write(&format!("key {name} written to {}\n", self.out.display()))
    }
}

/// Creates a key in a new file.
///
/// # Errors
/// If the file exists, or cannot be written.
pub fn create(path: &Path) -> Result<Kek> {
    let kek = Kek::generate()?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => advised(
                format!("{} is there already", path.display()),
                "choose another file: an overwritten key cannot be recovered",
            ),
            _ => anyhow::Error::new(error).context(format!("cannot create {}", path.display())),
        })?;
    let text = kek.to_base64();
    file.write_all(text.expose())
        .and_then(|()| file.write_all(b"\n"))
        .and_then(|()| file.sync_all())
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(kek)
}

/// New files with 256 random bits each. They are deleted again unless they are kept, so that a command that fails
/// leaves no key that belongs to no cluster.
#[derive(Default)]
pub(super) struct NewSecrets(Vec<PathBuf>);

impl NewSecrets {
    pub(super) fn create(&mut self, path: &Path) -> Result<()> {
        create(path)?;
        self.0.push(path.to_owned());
        Ok(())
    }

    pub(super) fn keep(mut self) {
        self.0.clear();
    }
}

impl Drop for NewSecrets {
    fn drop(&mut self) {
        for path in &self.0 {
            // The command reports the error that led here.
            let _ = std::fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evermint_seal::FileAccess;

    #[test]
    fn a_key_is_made_once_and_can_be_read_by_serve() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("kek");
        KeygenArgs { out: out.clone() }.run().unwrap();
        Kek::from_file(&out, FileAccess::OwnerOnly).unwrap();
        let error = KeygenArgs { out }.run().unwrap_err().to_string();
        assert!(error.contains("there already"), "{error}");
    }
}
