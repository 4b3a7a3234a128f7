//! Reads a token from a file, and replaces that file atomically.

use std::io;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use evermint_core::secret::Secret;
use evermint_files::{Placement, write_atomically};

use crate::login::token_source::{BoxError, TokenSource};

/// A token in a file. As a [`TokenSource`], it reads the file before every call, so another
/// process, such as a sidecar, must renew the token. With
/// [`Builder::sandbox_token_file`](crate::Builder::sandbox_token_file) the client renews the token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenFile(PathBuf);

impl TokenFile {
    /// Maximum length of a token in bytes.
    pub const MAX_LEN: usize = evermint_files::SECRET_MAX;

    /// White space around the token and a byte order mark are ignored.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    /// The path of the file.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Reads the token.
    ///
    /// # Errors
    /// If the file cannot be read or contains no token.
    pub fn read(&self) -> io::Result<Secret> {
        Ok(Secret::from(evermint_files::read_token(&self.0)?.as_str()))
    }

    /// Replaces the content atomically, with mode 0600, and syncs it to disk. The directory must be
    /// writable.
    ///
    /// # Errors
    /// If the file cannot be written; its content is unchanged.
    pub fn replace(&self, token: &Secret) -> io::Result<()> {
        write_atomically(&self.0, token.expose(), 0o600, Placement::Durable)
    }
}

#[async_trait]
impl TokenSource for TokenFile {
    async fn token(&self) -> Result<Secret, BoxError> {
        let file = self.clone();
        let read = evermint_runtime::external_file::access(&self.0, move || file.read())
            .await
            .flatten();
        read.map_err(|error| format!("{}: {error}", evermint_files::shown(&self.0)).into())
    }

    fn may_be_polled(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[tokio::test]
    async fn a_token_file_is_read_anew_and_must_hold_a_token() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        let source = TokenFile::new(&path);
        assert!(source.token().await.is_err());
        for (content, token) in [
            (&b"one\n"[..], Some("one")),
            (b" two ", Some("two")),
            (b"\xef\xbb\xbfthree\r\n", Some("three")),
            (b"\n", None),
            (b"\xff\xfe", None),
        ] {
            fs::write(&path, content).unwrap();
            let found = source.token().await.ok();
            assert_eq!(found.as_ref().and_then(Secret::expose_str), token);
        }
    }

    #[test]
    fn a_token_file_is_replaced_as_a_whole_and_is_its_owners_alone() {
        let dir = tempfile::tempdir().unwrap();
        let file = TokenFile::new(dir.path().join("token"));
        for text in ["the first one", "2nd"] {
            file.replace(&Secret::from(text)).unwrap();
            assert_eq!(fs::read_to_string(file.path()).unwrap(), text);
            let mode = fs::metadata(file.path()).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        let nowhere = TokenFile::new(dir.path().join("nowhere/token"));
        assert!(nowhere.replace(&Secret::from("x")).is_err());
    }
}
