//! The storage in `backup.remote`, which the program rclone reaches.
//!
//! Nothing is ever deleted or replaced there, so a replica that has lost its disk cannot harm the
//! earlier backups.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, Result, bail};
use tokio::process::Command;

use super::name::Backup;
use crate::settings::Settings;

/// The caller repeats a failed run, so rclone gives up early.
const OPTIONS: [&str; 6] = [
    "--retries=1",
    "--low-level-retries=2",
    "--contimeout=10s",
    "--timeout=1m",
    "--ask-password=false",
    "--log-level=ERROR",
];

/// rclone's exit status for a directory that does not exist.
const NO_DIRECTORY: i32 = 3;

#[derive(Clone)]
pub(super) struct Remote {
    pub(super) place: String,
    program: PathBuf,
    config: Option<PathBuf>,
}

impl Remote {
    pub(super) fn new(settings: &Settings) -> Option<Self> {
        Some(Self {
            place: settings.backup_remote.clone()?,
            program: settings.backup_rclone.clone(),
            config: settings.backup_rclone_config.clone(),
        })
    }

    /// Copies the backups in `directory` that are not there yet.
    pub(super) async fn upload(&self, directory: &Path) -> Result<()> {
        let directory = std::path::absolute(directory)?;
        let copy = [
            "copy",
            "--include=/evermint-*.backup",
            "--ignore-existing",
            "--no-traverse",
        ];
        let copied = self
            .run(&copy, &[directory.as_ref(), self.place.as_ref()])
            .await;
        copied
            .map(drop)
            .with_context(|| format!("cannot copy the backups to {}", self.place))
    }

    pub(super) async fn list(&self) -> Result<Vec<Backup>> {
        let names = self
            .run(&["lsf", "--files-only"], &[self.place.as_ref()])
            .await;
        let names = names.with_context(|| format!("cannot list the backups in {}", self.place))?;
        Ok(names.lines().filter_map(Backup::parse).collect())
    }

    /// Copies the file `name` into the absolute path `directory`.
    pub(super) async fn download(&self, name: &str, directory: &Path) -> Result<()> {
        let only = format!("--include=/{name}");
        let copy = ["copy", &only, "--error-on-no-transfer"];
        let copied = self
            .run(&copy, &[self.place.as_ref(), directory.as_ref()])
            .await;
        copied
            .map(drop)
            .with_context(|| format!("cannot fetch {name} from {}", self.place))
    }

    /// Returns rclone's output.
    async fn run(&self, words: &[&str], places: &[&OsStr]) -> Result<String> {
        let mut rclone = Command::new(&self.program);
        rclone.args(words).args(OPTIONS);
        if let Some(config) = &self.config {
            rclone.arg("--config").arg(config);
        }

        // It needs the variables of a cloud's identity, but not the key-encryption key.
        let is_ours = |name: &OsStr| name.as_encoded_bytes().starts_with(b"EVERMINT_");
        rclone
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| !is_ours(name)));

        let output = rclone
            .arg("--")
            .args(places)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = output
            .await
            .with_context(|| format!("cannot run {}", self.program.display()))?;
        let is_empty_place = words[0] == "lsf" && output.status.code() == Some(NO_DIRECTORY);
        if !output.status.success() && !is_empty_place {
            let log = String::from_utf8_lossy(&output.stderr);
            bail!(
                "rclone has failed ({}): {}",
                output.status,
                log.lines().last().unwrap_or_default()
            );
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}
