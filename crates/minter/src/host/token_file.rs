//! Reads token files that another process keeps up to date, such as Kubernetes service account
//! tokens. The file is read for each mint, on the replica that runs it. Only the directories in the
//! configuration are allowed, so that material cannot make a replica read other files.

use std::path::{Path, PathBuf};

use evermint_core::id::Workspace;
use evermint_core::mint::{Failure, FailureClass, MintDeadline};
use evermint_core::secret::Secret;
use evermint_runtime::external_file;

use crate::failure;
use crate::host::allowed_workspaces::TokenDirectory;
use crate::http::deadline::within_deadline;
use crate::material::bad_material;

/// Reads token files.
#[derive(Clone, Debug, Default)]
pub struct TokenFiles {
    directories: Vec<TokenDirectory>,
}

/// Why a path may not be used as a token file. The text completes a sentence that begins with the
/// material's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathRefused {
    /// The workspace may not use any token files.
    #[error("is not allowed: this workspace has no directories in issuers.token_file_dirs")]
    NoDirectories,
    /// The path is in none of these allowed directories.
    #[error("must be below {} (issuers.token_file_dirs)", alternatives(.0))]
    Outside(Vec<PathBuf>),
    /// The path is allowed, but a symbolic link in it points elsewhere.
    #[error("leads out of the directories in issuers.token_file_dirs")]
    LinkLeadsOutside,
}

fn alternatives(directories: &[PathBuf]) -> String {
    let names: Vec<_> = directories
        .iter()
        .map(|dir| dir.to_string_lossy())
        .collect();
    names.join(" or ")
}

impl TokenFiles {
    /// Allows files in these directories and below.
    pub fn new(directories: Vec<TokenDirectory>) -> Self {
        Self { directories }
    }

    /// Checks whether editors of `workspace` may name this path; `None` is an editor of all
    /// workspaces. Does not read the file, which may exist only on other replicas or later.
    ///
    /// # Errors
    /// If the path is not in a directory that the workspace may use.
    pub fn check(&self, path: &str, workspace: Option<&Workspace>) -> Result<(), PathRefused> {
        let path = Path::new(path);
        let is_plain = path.is_absolute() && !path.components().any(|c| c.as_os_str() == "..");
        let allowed = self.directories.iter();
        let allowed = allowed.filter(|dir| dir.workspace.allows(workspace));
        let allowed: Vec<&Path> = allowed.map(|dir| &*dir.path).collect();
        if is_plain && allowed.iter().any(|dir| path.starts_with(dir)) {
            return Ok(());
        }

        if allowed.is_empty() {
            return Err(PathRefused::NoDirectories);
        }
        Err(PathRefused::Outside(
            allowed.into_iter().map(Path::to_owned).collect(),
        ))
    }

    /// Reads a file, without surrounding white space. Symbolic links must not leave the allowed
    /// directories.
    ///
    /// # Errors
    /// [`FailureClass::ConfigRefused`] for a path that is not allowed, and [`FailureClass::Unsent`]
    /// for a file that cannot be read now. Both name the material `field`.
    pub async fn read(
        &self,
        deadline: &dyn MintDeadline,
        field: &'static str,
        path: &str,
    ) -> Result<Secret, Failure> {
        let (files, file) = (self.clone(), path.to_owned());
        let reading =
            external_file::access(Path::new(path), move || files.read_blocking(field, &file));
        match within_deadline(deadline, reading).await {
            Some(Ok(read)) => read,
            Some(Err(error)) => Err(unreadable_file(field, &format!("cannot be read: {error}"))),
            None => Err(unreadable_file(field, "was not read before the deadline")),
        }
    }

    fn read_blocking(&self, field: &str, path: &str) -> Result<Secret, Failure> {
        let refused = |problem: PathRefused| Failure {
            remedy: "correct the path, or allow its directory in \
                     issuers.token_file_dirs on every replica"
                .to_owned(),
            ..bad_material(field, problem)
        };
        let unreadable = |problem: &str| unreadable_file(field, problem);

        // Check the path as it was given, and again with symbolic links resolved.
        self.check(path, None).map_err(refused)?;
        let resolved =
            std::fs::canonicalize(path).map_err(|e| unreadable(describe_io_error(&e)))?;
        let below = |dir: &TokenDirectory| {
            std::fs::canonicalize(&dir.path).is_ok_and(|dir| resolved.starts_with(dir))
        };
        if !self.directories.iter().any(below) {
            return Err(refused(PathRefused::LinkLeadsOutside));
        }

        // Reading a pipe or a device could block forever.
        if !resolved.metadata().is_ok_and(|meta| meta.is_file()) {
            return Err(unreadable("is not a regular file"));
        }

        match evermint_files::read_secret(&resolved) {
            Ok(token) => Ok(Secret::from(token.as_str())),
            Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                Err(unreadable(&format!("cannot be used: {error}")))
            }
            Err(error) => Err(unreadable(describe_io_error(&error))),
        }
    }
}

/// The failure of a mint because its token file cannot be used now.
pub(crate) fn unreadable_file(field: &str, problem: &str) -> Failure {
    failure::new(
        FailureClass::Unsent,
        format!("the file in material {field} {problem}"),
        "check the process that writes this file on every replica",
    )
}

fn describe_io_error(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::NotFound => "does not exist on this replica",
        std::io::ErrorKind::PermissionDenied => "is not readable by this replica",
        _ => "cannot be read",
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_file_is_read_below_its_directory_alone() {
        let home = tempfile::tempdir().unwrap();
        let (allowed, other) = (home.path().join("allowed"), home.path().join("other"));
        for dir in [&allowed, &other] {
            std::fs::create_dir(dir).unwrap();
            std::fs::write(dir.join("token"), " t.o.k\n").unwrap();
        }
        std::fs::write(allowed.join("empty"), "\n").unwrap();
        std::fs::write(
            allowed.join("long"),
            "x".repeat(evermint_files::SECRET_MAX + 1),
        )
        .unwrap();
        // The directory layout of Kubernetes.
        symlink(allowed.join("token"), allowed.join("link")).unwrap();
        symlink(other.join("token"), allowed.join("out")).unwrap();
        let files = TokenFiles::new(vec![allowed.clone().into()]);
        let read = |path: PathBuf| files.read_blocking("f", path.to_str().unwrap());
        for name in ["token", "link"] {
            assert_eq!(read(allowed.join(name)).unwrap().expose(), b"t.o.k");
        }
        for (path, class, word) in [
            (other.join("token"), FailureClass::ConfigRefused, "below"),
            (
                allowed.join("out"),
                FailureClass::ConfigRefused,
                "leads out",
            ),
            (
                allowed.join("../other/token"),
                FailureClass::ConfigRefused,
                "below",
            ),
            (
                allowed.join("none"),
                FailureClass::Unsent,
                "does not exist on this replica",
            ),
            (allowed.join("empty"), FailureClass::Unsent, "empty"),
            (allowed.join("long"), FailureClass::Unsent, "too long"),
            (allowed.clone(), FailureClass::Unsent, "not a regular file"),
        ] {
            let failure = read(path).unwrap_err();
            assert_eq!(failure.class, class, "{}", failure.cause);
            assert!(failure.cause.contains(word), "{}", failure.cause);
        }
    }

    #[test]
    fn without_directories_no_file_is_read() {
        let problem = TokenFiles::default()
            .check("/etc/passwd", None)
            .unwrap_err();
        assert!(
            problem.to_string().contains("issuers.token_file_dirs"),
            "{problem}"
        );
        let beside = TokenFiles::new(vec![PathBuf::from("/run/tokens").into()]);
        assert!(beside.check("/run/tokens-of-others/a", None).is_err());
        assert!(beside.check("run/tokens/a", None).is_err());
        assert_eq!(beside.check("/run/tokens/a", None), Ok(()));
    }
}
