//! Creates a new cluster: empty, from a backup, or from the data directory of one remaining
//! replica.
//!
//! These functions run offline, for `evermint cluster init`, `restore` and `recover`. They read the
//! settings and the keys, prepare the mint journal, and let the `replica` crate write the data
//! directory.

use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use evermint_core::apply::Restarted;
use evermint_core::state::State;
use evermint_process::exit::{advised, usage};
use evermint_replica::{Error, Migrated, Node, Recovered, Survivor};
use evermint_seal::Keyring;

use crate::settings::Settings;
use crate::wire::{JOURNAL, config, explain, keys};

/// Creates the configured data directory as a new, empty cluster.
///
/// # Errors
/// Errors of the directory.
pub async fn init(settings: &Settings) -> Result<()> {
    if Node::is_new(&settings.data_dir) {
        evermint_actors::Journal::create(&settings.data_dir.join(JOURNAL))?;
    }
    evermint_replica::init(&settings.data_dir)
        .await
        .map_err(|error| explain(error, settings))
}

/// Reads a whole backup, and loads its data keys into `keyring`. Writes nothing.
///
/// # Errors
/// If the backup is damaged, or if a key-encryption key is missing for the file or for the secrets
/// in it.
pub async fn read_backup(path: &Path, keyring: &Arc<Keyring>) -> Result<State> {
    let file = File::open(path).with_context(|| format!("cannot open {}", path.display()))?;
    let keyring = Arc::clone(keyring);
    let reading = tokio::task::spawn_blocking(move || -> Result<State> {
        let state = evermint_replica::read_backup(BufReader::new(file), &keyring)?;

        // While the key-encryption key is being replaced, the secrets can need a different one than
        // the file itself.
        keyring.follow(&state)?;
        Ok(state)
    });
    let read = reading.await?;
    read.with_context(|| format!("cannot read {}", path.display()))
}

/// Creates the configured data directory as a new cluster with the state of a backup. Writes
/// nothing unless the backup is intact and the key is right.
///
/// # Errors
/// Errors of the backup, the key or the directory.
pub async fn restore(settings: &Settings, backup: &Path) -> Result<Restarted> {
    let keyring = keys::keyring(settings).await?;
    let node = config::node(settings, &keyring, settings.api_listen)?;
    let state = read_backup(backup, &keyring).await?;

    create_journal(settings)?;
    evermint_replica::restore(&node, state)
        .await
        .map_err(|error| explain(error, settings))
}

/// Creates the configured data directory as a new cluster from that of a remaining replica. Leaves
/// nothing behind unless that directory is readable and the key is right.
///
/// # Errors
/// Errors of the key or of either directory.
pub async fn recover(settings: &Settings, survivor: &Path) -> Result<Recovered> {
    let keyring = keys::keyring(settings).await?;
    let node = config::node(settings, &keyring, settings.api_listen)?;
    let explained = |error| explain_recovery(error, settings, survivor);
    require_new(&settings.data_dir)?;
    let intact = Survivor::read(&node, survivor).await.map_err(explained)?;

    copy_journal(survivor, settings)?;
    intact.recover(&node).await.map_err(explained)
}

/// Gives the new data directory the mint journal of the remaining replica.
fn copy_journal(survivor: &Path, settings: &Settings) -> Result<()> {
    let from = survivor.join(JOURNAL);
    let context = || format!("cannot copy the mint journal {}", from.display());
    let files = from
        .exists()
        .then(|| fs::read_dir(&from))
        .transpose()
        .with_context(context)?;
    let to = create_journal(settings)?;
    for file in files.into_iter().flatten() {
        let file = file.with_context(context)?;
        let copy = to.join(file.file_name());
        fs::copy(file.path(), &copy)
            .and_then(|_| File::open(&copy)?.sync_all())
            .with_context(context)?;
    }
    File::open(&to)
        .and_then(|dir| dir.sync_all())
        .with_context(context)
}

/// Adds a remedy to an error of `recover`, which uses two directories.
fn explain_recovery(error: Error, settings: &Settings, survivor: &Path) -> anyhow::Error {
    let dir = survivor.display();
    match error {
        Error::InUse(_) => advised(
            format!("{dir} is in use by a running replica"),
            format!("stop the replica that uses {dir}, and run the command again"),
        ),
        Error::Config(_) | Error::WrongKek { .. } => explain(error, settings),
        other => anyhow::Error::new(other).context(format!("cannot recover a cluster from {dir}")),
    }
}

/// Creates the configured data directory as a new cluster from data directories of release 0.1.0.
///
/// # Errors
/// Errors of the key or of any directory.
pub async fn migrate(settings: &Settings, directories: &[PathBuf]) -> Result<Migrated> {
    let keyring = keys::keyring(settings).await?;
    let node = config::node(settings, &keyring, settings.api_listen)?;
    create_journal(settings)?;
    let migrated = evermint_replica::migrate(&node, directories).await;
    migrated.map_err(|error| match error {
        Error::InUse(_) => advised(error.to_string(), "stop all replicas of the cluster first"),
        Error::Config(problem) => usage(problem),
        error => anyhow::Error::new(error).context("cannot migrate"),
    })
}

/// Creates an empty mint journal in a new data directory. Another replica's journal is never
/// changed.
fn create_journal(settings: &Settings) -> Result<PathBuf> {
    require_new(&settings.data_dir)?;
    let journal = settings.data_dir.join(JOURNAL);
    evermint_actors::Journal::create(&journal)?;
    Ok(journal)
}

fn require_new(data_dir: &Path) -> Result<()> {
    if Node::is_new(data_dir) {
        return Ok(());
    }
    let dir = data_dir.display();
    Err(usage(format!(
        "{dir} was used before: give a new directory"
    )))
}
