//! `evermint cluster backup`: streams an encrypted backup from a replica to a file or to standard
//! output.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;
use evermint_process::exit::usage;
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_proto::v1::cluster_client::ClusterClient;
use serde_json::json;
use tonic::Streaming;

use crate::common::context::ClientContext;
use crate::common::output_file::{Content, OutputFile, is_backup};

#[derive(Args, Debug)]
pub struct BackupArgs {
    /// File to write, readable by its owner only. An existing file is replaced, unless it holds a
    /// key or settings. A backup of another cluster is renamed. Without it, the backup is written to standard output.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// Writes a backup of the running cluster.
pub async fn backup(args: BackupArgs, client: &ClientContext) -> Result<()> {
    if args.out.is_none() && io::stdout().is_terminal() {
        return Err(usage(
            "a backup is binary data: add --out FILE, or redirect standard output",
        ));
    }

    let file = args
        .out
        .map(|path| OutputFile::new(&path, Content::Backup, &client.inputs))
        .transpose()?;

    let chunks = client
        .gateways
        .open(async |connection| {
            ClusterClient::new(connection)
                .backup(v1::BackupRequest {})
                .await
        })
        .await?;
    let Some(file) = file else {
        copy(chunks, &mut io::stdout().lock()).await?;
        return Ok(());
    };

    let mut draft = file.begin()?;
    let bytes = copy(chunks, &mut draft)
        .await
        .with_context(|| file.failure())?;
    keep_backup_of_another_cluster(file.path(), draft.as_file()).with_context(|| file.failure())?;
    file.commit(draft)?;

    let path = file.path();
    let text = format!("backup of {bytes} bytes written to {}", path.display());
    let result = json!({ "file": path, "bytes": bytes });
    client.out.show_as(&result, |page| page.line(text))
}

/// Renames the file at `path` if `new` does not succeed it. It may be all that is left of a lost
/// cluster. A refusal would keep a nightly job from ever saving the new cluster.
fn keep_backup_of_another_cluster(path: &Path, new: &File) -> Result<()> {
    if !path.is_file() || !is_backup(path) || cluster_id(&File::open(path)?) == cluster_id(new) {
        return Ok(());
    }

    let mut names = (1..).map(|number| path.with_added_extension(format!("{number}")));
    let kept = names.find(|name| name.symlink_metadata().is_err());
    let kept = kept.context("no name is free")?;
    std::fs::rename(path, &kept)?;
    note(&format!(
        "the earlier backup is not known to be of this cluster, so it is kept as {}",
        kept.display()
    ));
    Ok(())
}

/// A backup ends with the id of its cluster. Those of 0.1.11 and earlier end with random bytes.
fn cluster_id(backup: &File) -> Option<[u8; 16]> {
    let mut id = [0; 16];
    let start = backup.metadata().ok()?.len().checked_sub(16)?;
    backup.read_exact_at(&mut id, start).ok()?;
    Some(id)
}

/// Writes the stream to `to`, and returns its length in bytes.
async fn copy(mut chunks: Streaming<v1::BackupResponse>, to: &mut impl Write) -> Result<u64> {
    let mut bytes = 0;
    while let Some(chunk) = chunks.message().await.context("the backup was cut off")? {
        to.write_all(&chunk.data)?;
        bytes += chunk.data.len() as u64;
    }
    to.flush()?;
    Ok(bytes)
}
