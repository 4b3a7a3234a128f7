//! The admin token: read from its file, and again whenever the file changes.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, anyhow};
use evermint_core::secret::Secret;
use evermint_gateway::AdminToken;
use evermint_process::exit::{advised, usage};
use evermint_runtime::external_file;
use evermint_runtime::incidents::Incident;
use tokio::time::Instant;

/// The shortest admin token, in characters.
const TOKEN_MIN: usize = 16;

/// Interval between checks of the file.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How long the file may be missing, as while a volume is mounted again.
const MISSING_MAX: Duration = Duration::from_secs(60);

/// Changes when a file is replaced, is written, or gets another owner or mode: its inode, and
/// the time of its last change.
type FileVersion = (u64, i64, i64);

fn file_version(path: &Path) -> std::io::Result<FileVersion> {
    let file = std::fs::metadata(path)?;
    Ok((file.ino(), file.ctime(), file.ctime_nsec()))
}

#[derive(Clone)]
pub(super) struct AdminTokenFile {
    path: PathBuf,
    /// The token's text, to notice when it changes.
    text: Secret,
    /// The file that the token is from.
    version: Option<FileVersion>,
    token: AdminToken,
}

impl AdminTokenFile {
    /// Reads the file.
    ///
    /// # Errors
    /// If there is no token in it, or if others can write to it.
    pub(super) fn open(path: &Path) -> Result<Self> {
        let version = file_version(path).ok();
        let text = read(path)?;

        // Warn only if everybody can read the file. Kubernetes makes mounted secrets readable by
        // the group.
        if std::fs::metadata(path).is_ok_and(|file| file.mode() & 0o004 != 0) {
            tracing::warn!(file = %path.display(), "all users can read the admin token: use `chmod 600`");
        }
        Ok(Self {
            path: path.to_owned(),
            token: AdminToken::new(&text),
            text,
            version,
        })
    }

    /// The token, which is updated while [`follow`](Self::follow) runs.
    pub(super) fn token(&self) -> AdminToken {
        self.token.clone()
    }

    /// Reads a changed token from the file.
    ///
    /// A file is replaced because its token has leaked, so the old token ends even if the new file
    /// is unusable. It stays valid while the same file fails or hangs, or is briefly missing.
    pub(super) async fn follow(mut self) {
        let mut problem = String::new();
        let mut seen_at = Instant::now();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let path = self.path.clone();
            let look = move || (file_version(&path), read(&path));
            let (version, text) = match external_file::access(&self.path, look).await {
                Ok(found) => found,
                Err(error) => {
                    let text = Err(anyhow!("cannot read {}: {error}", self.path.display()));
                    (Err(error), text)
                }
            };

            let is_replaced = match &version {
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::NotFound | ErrorKind::PermissionDenied
                    ) =>
                {
                    seen_at.elapsed() > MISSING_MAX
                }
                Err(_) => false,
                Ok(version) => {
                    seen_at = Instant::now();
                    Some(*version) != self.version
                }
            };

            match text {
                Ok(text) => {
                    problem.clear();
                    self.version = version.ok();
                    self.token.replace(&text);
                    if text.expose() != self.text.expose() {
                        self.text = text;
                        tracing::info!("the admin token was replaced");
                    }
                }
                Err(error) => {
                    let mut error = format!("{error:#}");
                    if is_replaced {
                        self.token.end();
                        error += "; no admin token works until the file is corrected";
                    }
                    Incident::File.record(&error);
                    if error != problem {
                        tracing::warn!(error, "cannot load the admin token");
                    }
                    problem = error;
                }
            }
        }
    }
}

fn read(path: &Path) -> Result<Secret> {
    let name = evermint_files::shown(path);
    let advice = "make one with `openssl rand -hex 32`, in a file that only its owner may read";
    let cannot = |error| {
        advised(
            format!("cannot read the admin token from {name}: {error}"),
            advice,
        )
    };

    let mode = std::fs::metadata(path).map_err(cannot)?.mode();
    if mode & 0o022 != 0 {
        return Err(advised(
            format!("others can write to {name}, and so replace the admin token"),
            format!("`chmod 600 {name}`"),
        ));
    }

    let token = evermint_files::read_token(path).map_err(cannot)?;
    if token.len() < TOKEN_MIN {
        return Err(usage(format!(
            "the admin token in {name} is shorter than {TOKEN_MIN} characters"
        )));
    }
    Ok(Secret::from(token.as_str()))
}
