//! Creates a new cluster: empty, from a backup, or from the data directory of one remaining
//! replica.
//!
//! These functions run offline, for `evermint cluster init`, `restore` and `recover`. They read the
//! settings and the keys, prepare the mint journal, and let the `replica` crate write the data
//! directory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use evermint_core::apply::Restarted;
use evermint_files::{Placement, write_atomically};
use evermint_process::exit::{advised, usage};
use evermint_process::stdio::note;
use evermint_replica::{Error, Migrated, Node, Recovered, Survivor};
use evermint_report::page::absolute;

use crate::backups::search::{Located, earlier_cluster};
use crate::settings::{Settings, file};
use crate::wire::{JOURNAL, config, explain, keys};

/// Creates the configured data directory as a new, empty cluster.
///
/// # Errors
/// Errors of the directory, and if the places for backups have any or cannot be read.
pub async fn init(settings: &Settings) -> Result<()> {
    if Node::is_new(&settings.data_dir) {
        // An empty cluster must not take the place of a lost one.
        let earlier = earlier_cluster(settings).await;
        if let Some(found) = earlier.context("no cluster was created")? {
            return Err(advised(
                format!("no cluster was created, because {found}"),
                "restore that cluster (docs/guides/operations.md); to start empty, move its backups away, or choose another place for backups",
            ));
        }
        evermint_actors::Journal::create(&settings.data_dir.join(JOURNAL))?;
    }
    evermint_replica::init(&settings.data_dir)
        .await
        .map_err(|error| explain(error, settings))
}

/// Creates the configured data directory as a new cluster with the state of a backup. Writes
/// nothing unless the backup is intact and the key is right.
///
/// # Errors
/// Errors of the backup, the key or the directory.
pub async fn restore(settings: &Settings, backup: &Located) -> Result<Restarted> {
    let keyring = keys::keyring(settings).await?;
    let node = config::node(settings, &keyring, settings.api_listen)?;
    let (state, shared) = backup.read(&keyring).await?;

    let written_at = absolute(state.date(state.meta.clock).0);

    create_journal(settings)?;
    let restored = evermint_replica::restore(&node, state).await;
    let restarted = restored.map_err(|error| explain(error, settings))?;
    note(&format!(
        "restored {}, whose last write is from {written_at}",
        backup.origin
    ));
    if let Some(shared) = shared {
        report_missing_settings(settings, &shared)?;
    }
    Ok(restarted)
}

/// Saves the settings of a backup in the data directory, if the given `settings` differ from them.
/// Their values may be secret.
fn report_missing_settings(settings: &Settings, shared: &str) -> Result<()> {
    let (given, mut missing) = (file::flat(&settings.shared_text()?)?, file::flat(shared)?);
    missing.retain(|name, value| given.get(name) != Some(value));
    if !missing.is_empty() {
        let path = settings.data_dir.join("settings-of-backup.toml");
        write_atomically(&path, shared.as_bytes(), 0o600, Placement::Durable)?;
        note(&format!(
            "the replicas had other settings ({}); copy them from {}",
            Vec::from_iter(missing.keys().map(String::as_str)).join(", "),
            path.display()
        ));
    }
    Ok(())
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
