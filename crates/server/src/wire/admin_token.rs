//! The admin token: read from its file, and again whenever the file changes.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use evermint_core::secret::Secret;
use evermint_gateway::AdminToken;
use evermint_process::exit::{advised, usage};
use tokio_util::sync::CancellationToken;

/// The shortest admin token, in characters.
const TOKEN_MIN: usize = 16;

/// Interval between checks of the file.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct AdminTokenFile {
    path: PathBuf,
    /// The token's text, to notice when it changes.
    text: Secret,
    token: AdminToken,
}

impl AdminTokenFile {
    /// Reads the file.
    ///
    /// # Errors
    /// If there is no token in it, or if others can write to it.
    pub(super) fn open(path: &Path) -> Result<Self> {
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
        })
    }

    /// The token, which is updated while [`follow`](Self::follow) runs.
    pub(super) fn token(&self) -> AdminToken {
        self.token.clone()
    }

    /// Reads a changed token from the file, until `stop`. The old one stays valid while the file
    /// has no valid one.
    pub(super) async fn follow(mut self, stop: CancellationToken) {
        let mut problem = String::new();
        let pause = || stop.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL));
        while pause().await.is_some() {
            match read(&self.path) {
                Ok(text) => {
                    problem.clear();
                    if text.expose() != self.text.expose() {
                        self.token.replace(&text);
                        self.text = text;
                        tracing::info!("the admin token was replaced");
                    }
                }
                Err(error) => {
                    let error = format!("{error:#}");
                    if error != problem {
                        tracing::warn!(error, "keeping the old admin token");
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
