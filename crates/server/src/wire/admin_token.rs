//! The admin token: read from its file, and again whenever the file changes.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use evermint_core::secret::Secret;
use evermint_gateway::AdminToken;
use evermint_process::exit::{advised, usage};
use evermint_runtime::external_file;
use evermint_runtime::incidents::Incident;

/// The shortest admin token, in characters.
const TOKEN_MIN: usize = 16;

/// Interval between checks of the file.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone)]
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

    /// Reads a changed token from the file. The old one stays valid while the file
    /// has no valid one.
    pub(super) async fn follow(mut self) {
        let mut problem = String::new();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let path = self.path.clone();
            let reading = external_file::access(&self.path, move || read(&path)).await;
            match reading
                .with_context(|| format!("cannot read {}", self.path.display()))
                .flatten()
            {
                Ok(text) => {
                    problem.clear();
                    self.token.replace(&text);
                    if text.expose() != self.text.expose() {
                        self.text = text;
                        tracing::info!("the admin token was replaced");
                    }
                }
                Err(error) => {
                    let error = format!("{error:#}");
                    Incident::File.record(&error);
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
