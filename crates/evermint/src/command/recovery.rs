//! `evermint cluster init`, `backup`, `restore` and `recover`.

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;
use evermint_core::apply::Restarted;
use evermint_proto::v1;
use evermint_proto::v1::cluster_client::ClusterClient;
use serde_json::json;
use tempfile::NamedTempFile;
use tonic::Streaming;

use super::keygen::NewSecrets;
use crate::cli::ClientContext;
use crate::exit::usage;
use crate::out::{OutputFormat, note};
use crate::page::{Cell, Tone};
use crate::settings::{Layer, Settings};
use crate::wire;

#[derive(Args, Debug)]
pub struct BackupArgs {
    /// File to write, readable by its owner only. An existing file is replaced. Without it, the backup is
    /// written to standard output.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct InitArgs {
    /// The configuration file of the replica.
    #[arg(long, env = "EVERMINT_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Its data directory, which must be new or empty.
    #[arg(long, env = "EVERMINT_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Also create a key-encryption key in this new file, as `evermint keygen` does.
    #[arg(long, value_name = "FILE")]
    kek_out: Option<PathBuf>,
    /// Also create an admin token in this new file, for --admin-token-file.
    #[arg(long, value_name = "FILE")]
    admin_token_out: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// The backup file.
    backup: PathBuf,
    #[command(flatten)]
    replica: ReplicaArgs,
}

#[derive(Args, Debug)]
pub struct RecoverArgs {
    /// The remaining data directory. Its replica must not run. The directory is not changed.
    survivor: PathBuf,
    /// For a migration from release 44ad7b5: the data directories of the other replicas. With all of them, no refresh is
    /// stopped.
    #[arg(value_name = "OTHER")]
    others: Vec<PathBuf>,
    #[command(flatten)]
    replica: ReplicaArgs,
}

/// The first replica of the new cluster, with the options of `serve`.
#[derive(Args, Debug)]
struct ReplicaArgs {
    /// The configuration file of the replica.
    #[arg(long, env = "EVERMINT_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Its new data directory.
    #[arg(long, env = "EVERMINT_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// File with the key-encryption key of the cluster.
    #[arg(long, env = "EVERMINT_KEK_FILE", value_name = "FILE")]
    kek_file: Option<PathBuf>,
}

/// Reads the settings of a replica, with another data directory.
fn settings(config: Option<&Path>, data_dir: Option<PathBuf>) -> Result<Settings> {
    let mut settings = Settings::load(Layer::default(), config)?;
    if let Some(data_dir) = data_dir {
        settings.data_dir = data_dir;
    }
    Ok(settings)
}

impl ReplicaArgs {
    fn settings(self) -> Result<Settings> {
        let mut settings = settings(self.config.as_deref(), self.data_dir)?;
        settings.kek_file = self.kek_file.or(settings.kek_file);
        Ok(settings)
    }
}

/// Writes a backup of the running cluster.
pub(super) async fn backup(args: BackupArgs, client: &ClientContext) -> Result<()> {
    if args.out.is_none() && io::stdout().is_terminal() {
        return Err(usage(
            "a backup is binary data: add --out FILE, or redirect standard output",
        ));
    }
    let pieces = client
        .gateways
        .open(async |wire| ClusterClient::new(wire).backup(v1::BackupRequest {}).await)
        .await?;
    let Some(path) = args.out else {
        copy(pieces, &mut io::stdout().lock()).await?;
        return Ok(());
    };
    let cannot = || format!("cannot write {}", path.display());
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let file = NamedTempFile::new_in(dir.unwrap_or(Path::new(".")));
    let mut file = file.with_context(cannot)?;
    let bytes = copy(pieces, &mut file).await.with_context(cannot)?;
    file.as_file().sync_all().with_context(cannot)?;
    file.persist(&path).with_context(cannot)?;
    let text = format!("backup of {bytes} bytes written to {}", path.display());
    let result = json!({ "file": path, "bytes": bytes });
    client.out.show_as(&result, |page| page.line(text))
}

async fn copy(mut pieces: Streaming<v1::BackupResponse>, to: &mut impl Write) -> Result<u64> {
    let mut bytes = 0;
    while let Some(piece) = pieces.message().await.context("the backup was cut off")? {
        to.write_all(&piece.data)?;
        bytes += piece.data.len() as u64;
    }
    to.flush()?;
    Ok(bytes)
}

/// Creates a new, empty cluster.
pub(super) async fn init(args: InitArgs, out: OutputFormat) -> Result<()> {
    let settings = settings(args.config.as_deref(), args.data_dir)?;
    let mut secrets = NewSecrets::default();
    for path in args.kek_out.iter().chain(&args.admin_token_out) {
        secrets.create(path)?;
    }
    wire::restart::init(&settings).await?;
    secrets.keep();
    if let Some(kek) = &args.kek_out {
        note(&format!(
            "keep a copy of {}: without it, no secret in the cluster can be decrypted",
            kek.display()
        ));
    }
    let dir = &settings.data_dir;
    let text = format!(
        "new cluster of one replica in {}: start it with `evermint serve`",
        dir.display()
    );
    out.show_as(&json!({ "data_dir": dir }), |page| page.line(text))
}

/// Creates a new cluster from a backup.
pub(super) async fn restore(args: RestoreArgs, out: OutputFormat) -> Result<()> {
    let settings = args.replica.settings()?;
    let restarted = wire::restart::restore(&settings, &args.backup).await?;
    show(&settings, &restarted, out)
}

/// Creates a new cluster from one data directory.
pub(super) async fn recover(args: RecoverArgs, out: OutputFormat) -> Result<()> {
    let settings = args.replica.settings()?;
    let format = evermint_replica::check_format(&args.survivor);
    if matches!(format, Err(evermint_replica::Error::NeedsMigration(_))) {
        return migrate(&settings, &[vec![args.survivor], args.others].concat(), out).await;
    }
    if !args.others.is_empty() {
        return Err(usage(
            "only a migration from release 44ad7b5 takes several data directories: give the newest one",
        ));
    }
    let restarted = wire::restart::recover(&settings, &args.survivor).await?;
    show(&settings, &restarted, out)
}

/// Creates a new cluster from data directories of release 44ad7b5.
async fn migrate(settings: &Settings, directories: &[PathBuf], out: OutputFormat) -> Result<()> {
    note("migrating from the format of release 44ad7b5 …");
    let migrated = wire::restart::migrate(settings, directories).await?;
    note(&format!("log entries applied: {}", migrated.replayed));
    for warning in &migrated.warnings {
        note(&format!("warning: {warning}"));
    }
    show(settings, &migrated.restarted, out)
}

/// Shows the new cluster, and the number of credentials whose refresh waits for an operator.
fn show(settings: &Settings, restarted: &Restarted, out: OutputFormat) -> Result<()> {
    let (dir, replica) = (&settings.data_dir, restarted.replica.0);
    let stopped = restarted.stopped.len();
    let result = json!({ "data_dir": dir, "replica": replica, "stopped": stopped });
    out.show_as(&result, |page| {
        page.line(format!(
            "new cluster of one replica (replica {replica}) in {}: start it with `evermint serve`",
            dir.display()
        ));
        page.line("never start a replica of the old cluster again");
        if stopped > 0 {
            let text = format!(
                "{stopped} credentials have a single-use refresh token that may have been used since; \
                 their refresh is stopped: `evermint provider refresh status --problems --all-workspaces` lists them, and \
                 `evermint provider rotate --restored --all-workspaces` uses them"
            );
            page.line(Cell::new(text, Tone::Warn));
        }
    })
}
