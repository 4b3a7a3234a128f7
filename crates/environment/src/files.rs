//! Writes the files that a program's environment variables point to, such as the CA certificates
//! with which it trusts the Evermint agent. By default every user can read them, since the program
//! may run as another one.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use evermint_files::{Placement, certificates_pem, write_atomically};

/// The name of the file with the CA certificates that the system does not trust: the agent's own,
/// and any configured ones.
pub const CERTIFICATES: &str = "ca-cert.pem";
/// The name of the file with those and the system's CA certificates.
pub const BUNDLE: &str = "ca-bundle.pem";

/// A file or directory cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", path.display())]
pub struct FileError {
    /// The file or directory.
    pub path: PathBuf,
    /// The cause, as text for the operator.
    pub problem: String,
}

impl FileError {
    /// The error for a `problem` with `path`.
    pub fn new(path: impl Into<PathBuf>, problem: impl ToString) -> Self {
        Self {
            path: path.into(),
            problem: problem.to_string(),
        }
    }
}

/// A directory with the files for programs.
pub struct PublicFiles {
    /// An absolute path.
    pub dir: PathBuf,
}

impl PublicFiles {
    /// Creates the directory with mode 0755. One that exists keeps its mode.
    pub fn create(dir: &Path) -> Result<Self, FileError> {
        let create = || {
            if !dir.is_dir() {
                fs::create_dir_all(dir)?;
                fs::set_permissions(dir, Permissions::from_mode(0o755))?;
            }
            fs::canonicalize(dir)
        };
        Ok(Self {
            dir: create().map_err(|error| FileError::new(dir, error))?,
        })
    }

    /// Writes the CA certificates `added`, alone and after those of the system.
    pub fn trust(&self, added: &str) -> Result<(), FileError> {
        let system = evermint_files::system_authorities();
        let bundle = certificates_pem(system) + added;
        self.write(CERTIFICATES, added.as_bytes())?;
        self.write(BUNDLE, bundle.as_bytes()).map(drop)
    }

    /// The path of [`CERTIFICATES`].
    pub fn certificate_file(&self) -> PathBuf {
        self.dir.join(CERTIFICATES)
    }

    /// The path of [`BUNDLE`].
    pub fn bundle_file(&self) -> PathBuf {
        self.dir.join(BUNDLE)
    }

    /// Reads the file with this name in the directory.
    pub fn read(&self, name: &str) -> Result<Vec<u8>, FileError> {
        let path = self.dir.join(name);
        fs::read(&path).map_err(|error| FileError::new(path, error))
    }

    /// Replaces a file as a whole, and returns its path.
    pub fn write(&self, name: &str, content: &[u8]) -> Result<String, FileError> {
        self.write_with_mode(name, content, 0o644)
    }

    /// Like [`Self::write`], with other permissions than 0644.
    pub fn write_with_mode(
        &self,
        name: &str,
        content: &[u8],
        mode: u32,
    ) -> Result<String, FileError> {
        let path = self.dir.join(name);
        write_atomically(&path, content, mode, Placement::Volatile)
            .map_err(|error| FileError::new(&path, error))?;
        Ok(path.display().to_string())
    }
}
