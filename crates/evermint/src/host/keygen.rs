//! `evermint keygen`: creates a key-encryption key (KEK), which protects the keys that encrypt a
//! cluster's secrets. `cluster init` creates its secret files with the same code.

use std::path::{Path, PathBuf};

use anyhow::Result;
use evermint_process::stdio;
pub use evermint_server::key_file::create;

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
        stdio::write(&format!("key {name} written to {}\n", self.out.display()))
    }
}

/// New files with 256 random bits each. They are deleted again unless they are kept, so that a
/// command that fails leaves no key that belongs to no cluster.
#[derive(Default)]
pub(crate) struct NewSecrets(Vec<PathBuf>);

impl NewSecrets {
    pub(crate) fn create(&mut self, path: &Path) -> Result<()> {
        create(path)?;
        self.0.push(path.to_owned());
        Ok(())
    }

    pub(crate) fn keep(mut self) {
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
