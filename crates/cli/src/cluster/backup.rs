//! `evermint cluster backup`: streams an encrypted backup from a replica to a file or to standard
//! output.

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;
use evermint_process::exit::usage;
use evermint_proto::v1;
use evermint_proto::v1::cluster_client::ClusterClient;
use serde_json::json;
use tempfile::NamedTempFile;
use tonic::Streaming;

use crate::common::context::ClientContext;

#[derive(Args, Debug)]
pub struct BackupArgs {
    /// File to write, readable by its owner only. An existing file is replaced. Without it, the
    /// backup is written to standard output.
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

    let chunks = client
        .gateways
        .open(async |connection| {
            ClusterClient::new(connection)
                .backup(v1::BackupRequest {})
                .await
        })
        .await?;
    let Some(path) = args.out else {
        copy(chunks, &mut io::stdout().lock()).await?;
        return Ok(());
    };

    // Write to a temporary file first, so that a failed backup does not replace a good one.
    let write_failed = || format!("cannot write {}", path.display());
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let file = NamedTempFile::new_in(dir.unwrap_or(Path::new(".")));
    let mut file = file.with_context(write_failed)?;
    let bytes = copy(chunks, &mut file).await.with_context(write_failed)?;
    file.as_file().sync_all().with_context(write_failed)?;
    file.persist(&path).with_context(write_failed)?;

    let text = format!("backup of {bytes} bytes written to {}", path.display());
    let result = json!({ "file": path, "bytes": bytes });
    client.out.show_as(&result, |page| page.line(text))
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
