//! `evermint cluster backup`: streams an encrypted backup from a replica to a file or to standard
//! output.

use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use evermint_process::exit::usage;
use evermint_proto::v1;
use evermint_proto::v1::cluster_client::ClusterClient;
use serde_json::json;
use tonic::Streaming;

use crate::common::context::ClientContext;
use crate::common::output_file::{Content, OutputFile};

#[derive(Args, Debug)]
pub struct BackupArgs {
    /// File to write, readable by its owner only. An existing file is replaced, unless it holds a
    /// key or settings. Without it, the backup is written to standard output.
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
    file.commit(draft)?;

    let path = file.path();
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
