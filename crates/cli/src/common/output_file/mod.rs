//! Writes the output files of commands, and refuses to replace a file that the user cannot get
//! back: a key, the settings, a backup, or an input of the same command.
//!
//! A command creates its [`OutputFile`] before it changes the cluster, because the cluster returns
//! a new secret only once.

mod protected;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use evermint_files::{Placement, put_in_place};
use evermint_process::exit::advised;
use tempfile::NamedTempFile;

pub(crate) use self::protected::{Content, is_backup, kek_name};
use crate::common::gateways::ClientArgs;

/// A path that a command may replace.
pub(crate) struct OutputFile(PathBuf);

/// The files that a command reads.
#[derive(Clone, Default)]
pub(crate) struct Inputs(BTreeSet<FileId>);

/// Equal for all paths and links that lead to one file.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum FileId {
    Existing { device: u64, inode: u64 },
    Missing(PathBuf),
}

impl OutputFile {
    /// Checks that `content` may replace what is at `path`, and that the directory takes new files.
    pub(crate) fn new(path: &Path, content: Content<'_>, inputs: &Inputs) -> Result<Self> {
        check(path, content, inputs)?;

        let file = Self(path.to_owned());
        if !file.is_stream() {
            file.begin()?;
        }
        Ok(file)
    }

    /// For the option `--out` of a command that gets a new token or secret from the cluster.
    pub(crate) fn for_secret(path: Option<&Path>, inputs: &Inputs) -> Result<Option<Self>> {
        path.map(|path| Self::new(path, Content::Secret, inputs))
            .transpose()
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Replaces the file atomically, with mode 0600. A symbolic link is replaced, not its target.
    pub(crate) fn write(&self, content: &[u8]) -> Result<()> {
        if self.is_stream() {
            return self.write_to_stream(content);
        }

        let mut draft = self.begin()?;
        draft.write_all(content).with_context(|| self.failure())?;
        self.commit(draft)
    }

    /// A temporary file for [`commit`](Self::commit), so that a failure leaves the old file alone.
    pub(crate) fn begin(&self) -> Result<NamedTempFile> {
        let is_directory = self.0.symlink_metadata().is_ok_and(|found| found.is_dir())
            || self.0.as_os_str().as_encoded_bytes().ends_with(b"/");
        let draft = if is_directory {
            Err(io::ErrorKind::IsADirectory.into())
        } else if self.is_stream() {
            NamedTempFile::new()
        } else {
            NamedTempFile::new_in(directory(&self.0))
        };
        draft.with_context(|| self.failure())
    }

    /// Puts a complete draft in the place of the file, and syncs both to disk.
    pub(crate) fn commit(&self, draft: NamedTempFile) -> Result<()> {
        if self.is_stream() {
            return self.write_to_stream(draft.reopen()?);
        }

        put_in_place(draft, &self.0, Placement::Durable).with_context(|| self.failure())
    }

    /// Whether it is a pipe or a device, which is written to instead of being replaced.
    fn is_stream(&self) -> bool {
        self.0
            .metadata()
            .is_ok_and(|found| found.file_type().is_fifo() || found.file_type().is_char_device())
    }

    fn write_to_stream(&self, mut content: impl io::Read) -> Result<()> {
        let mut stream = File::options()
            .write(true)
            .open(&self.0)
            .with_context(|| self.failure())?;
        io::copy(&mut content, &mut stream)
            .map(drop)
            .with_context(|| self.failure())
    }

    pub(crate) fn failure(&self) -> String {
        format!("cannot write {}", self.0.display())
    }
}

/// Fails if writing `content` to `path` would destroy a file that has to be kept.
pub(crate) fn check(path: &Path, content: Content<'_>, inputs: &Inputs) -> Result<()> {
    // A terminal or a pipe can be both input and output, and must not be read here.
    if path.exists() && !path.is_file() {
        return Ok(());
    }

    let path_text = path.display();
    if inputs.0.contains(&FileId::from_path(path)) {
        return Err(advised(
            format!("{path_text} is an input of this command, so it is not overwritten"),
            "name another file",
        ));
    }
    match protected::find(path, content) {
        Some(kind) => Err(advised(
            format!("{path_text} looks like {kind}, so it is not overwritten"),
            "name another file, or move this one away first",
        )),
        None => Ok(()),
    }
}

impl Inputs {
    /// The files with which the command connects and logs in.
    pub(crate) fn from_options(client: &ClientArgs) -> Self {
        Self::for_tls(client).with(&client.admin_token_file)
    }

    /// For a command that may have a login of its own.
    pub(crate) fn for_tls(client: &ClientArgs) -> Self {
        Self::default()
            .with(&client.tls_ca)
            .with(&client.client_cert)
            .with(&client.client_key)
    }

    pub(crate) fn with(mut self, paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Self {
        for path in paths {
            self.0.insert(FileId::from_path(path.as_ref()));
        }
        self
    }
}

impl FileId {
    fn from_path(path: &Path) -> Self {
        match path.metadata() {
            Ok(found) => Self::Existing {
                device: found.dev(),
                inode: found.ino(),
            },
            Err(_) => Self::Missing(comparable_path(path)),
        }
    }
}

/// Resolves the directory of a file, neither of which has to exist yet, so that two spellings of a
/// path compare equal.
pub(crate) fn comparable_path(path: &Path) -> PathBuf {
    let Some(name) = path.file_name() else {
        return path.to_owned();
    };
    let dir = directory(path);
    dir.canonicalize()
        .unwrap_or_else(|_| comparable_path(dir))
        .join(name)
}

pub(crate) fn directory(path: &Path) -> &Path {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    dir.unwrap_or(Path::new("."))
}
