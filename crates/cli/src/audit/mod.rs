//! `evermint audit`: lists, exports and verifies the audit trail.
//!
//! The trail consists of two hash chains, one of security records and one of routine records. Each
//! record includes the digest of its predecessor, so verification detects a changed, removed or
//! inserted record.

mod coverage;
pub mod view;

use std::fmt::Display;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use clap::{Subcommand, ValueEnum};
use evermint_core::audit::RestorePoint;
use evermint_process::exit::advised;
use evermint_process::stdio;
use evermint_proto::v1;
use evermint_report::chain::{Chains, ExportedRecord, RecordChain};

use crate::common::PAGE;
use crate::common::context::ClientContext;
use crate::common::gateways::ClientArgs;

/// Interval between checks for new records.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum length of a line in an exported trail, in bytes.
const LINE_MAX: u64 = 64 * 1024;

const EXAMPLES: &str = "\
Examples:
  evermint audit --limit 20
      The newest 20 records.
  evermint audit --provider vertex --credential-key VERTEX_AI_TOKEN
  evermint audit --since 1200 -o json
      The records after position 1200, oldest first.
  evermint audit --kind refused --follow
      Follows new records of refused calls.
  evermint audit export --out audit.jsonl
  evermint audit verify audit.jsonl
      Checks that the file is unchanged; needs no cluster.";

#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub struct AuditArgs {
    #[command(subcommand)]
    command: Option<AuditCommand>,
    #[command(flatten)]
    list: AuditListArgs,
}

#[derive(Debug, Subcommand)]
enum AuditCommand {
    /// Check that no record was changed, removed or inserted: in the cluster, or in files that
    /// `export` wrote.
    Verify {
        /// Files to check, in order; the cluster's trail if none is given.
        files: Vec<PathBuf>,
    },
    /// Write the whole trail, one JSON object per line.
    Export {
        /// File to write, which must not exist; standard output if not given.
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// Export only records after this record number, such as the last one of an earlier export.
        /// This is not the log position that `audit --since` takes.
        #[arg(long, value_name = "NUMBER", default_value_t = 0)]
        after: u64,
    },
}

#[derive(clap::Args, Debug)]
struct AuditListArgs {
    /// Only records about this provider.
    #[arg(long, value_name = "NAME")]
    provider: Option<String>,
    /// Only records about this credential of the provider.
    #[arg(long, value_name = "KEY", requires = "provider")]
    credential_key: Option<String>,
    /// Only records about this user of the workspace's connectors.
    #[arg(long, value_name = "ID")]
    user: Option<String>,
    /// Only records of the workspace. By default, those of the whole cluster are shown.
    #[arg(long)]
    only_workspace: bool,
    /// Only events of this kind.
    #[arg(long, value_enum)]
    kind: Option<EventKindArg>,
    /// Only events of callers whose name starts with this text: admin-token, sandbox:ID, or an
    /// email address. person:NAME needs the whole name.
    #[arg(long, value_name = "NAME")]
    who: Option<String>,
    /// Show records after this log position, oldest first. By default, the newest records are
    /// shown.
    #[arg(long, value_name = "POSITION")]
    since: Option<u64>,
    /// Maximum number of records, up to 1000.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Keep printing new records as they are written.
    #[arg(long, short)]
    follow: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum EventKindArg {
    /// Finished mints.
    Mint,
    /// Changes of the configuration and of the members.
    Change,
    /// Finished revocations at issuers.
    Revocation,
    /// Refused calls.
    Refused,
}

impl AuditArgs {
    pub async fn run(self, client: &ClientArgs) -> Result<()> {
        let context = || ClientContext::new(client);
        match self.command {
            None => self.list.run(&context()?).await,
            Some(AuditCommand::Export { out, after }) => export(out, after, &context()?).await,
            Some(AuditCommand::Verify { files }) if files.is_empty() => verify(&context()?).await,
            Some(AuditCommand::Verify { files }) => {
                let mut chains = Chains::default();
                for file in &files {
                    verify_file(file, &mut chains).with_context(|| file.display().to_string())?;
                }
                chains.finish().map_err(tampering_error)?;
                if chains == Chains::default() {
                    return Err(advised(
                        "nothing was verified, because there is no record",
                        "check that the export has succeeded, and name the earlier exports too",
                    ));
                }
                client.output.show(&chains)
            }
        }
    }
}

impl AuditListArgs {
    async fn run(self, client: &ClientContext) -> Result<()> {
        let kind = self.kind.and_then(|kind| kind.to_possible_value());
        let kind = kind.map(|kind| kind.get_name().to_owned());
        let mut request = v1::ListAuditRequest {
            provider: self.provider.unwrap_or_default(),
            workspace: client.workspace.clone(),
            credential_key: self.credential_key.unwrap_or_default(),
            since_position: self.since.unwrap_or(0),
            limit: self.limit,
            newest: self.since.is_none(),
            kind: kind.unwrap_or_default(),
            who: self.who.unwrap_or_default(),
            since_number: 0,
            user: self.user.unwrap_or_default(),
            only_workspace: self.only_workspace,
            only_security: false,
        };
        let answer = client.gateways.read(request.clone()).await?;
        if !self.follow {
            if answer.records.is_empty() && !client.out.is_for_programs() {
                return client.out.say(&coverage::no_match(&request, &answer));
            }
            client.out.show_short(&answer)?;
            let last = answer.records.last().map_or(0, |r| r.position);
            if !answer.more {
                return Ok(());
            }
            let hint = if request.newest {
                "older records match: raise --limit, or start with --since 0"
            } else {
                &format!("more records match: continue with --since {last}, or raise --limit")
            };
            return client.out.say(hint);
        }

        let mut records = answer.records;
        request.newest = false;
        loop {
            for record in records {
                request.since_number = record.number;
                client.out.show_next(&record)?;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            records = client.gateways.read(request.clone()).await?.records;
        }
    }
}

/// Passes each record after number `after` to `take`. Returns the last page, which says where the
/// chains end.
async fn for_each_record(
    client: &ClientContext,
    after: u64,
    mut take: impl FnMut(ExportedRecord) -> Result<()>,
) -> Result<v1::ListAuditResponse> {
    let mut request = v1::ListAuditRequest {
        limit: PAGE,
        since_number: after,
        ..Default::default()
    };
    loop {
        let mut answer = client.gateways.read(request.clone()).await?;
        for record in std::mem::take(&mut answer.records) {
            request.since_number = record.number;
            let line = ExportedRecord::from(record);
            if after > 0 && RestorePoint::from_fields(&line.fields).is_some() {
                stdio::note(&format!(
                    "the cluster was restored: its records continue at number {}",
                    request.since_number
                ));
            }
            take(line)?;
        }
        if !answer.more {
            return Ok(answer);
        }
    }
}

async fn verify(client: &ClientContext) -> Result<()> {
    let mut chains = Chains::default();
    let end = for_each_record(client, 0, |line| chains.add(&line).map_err(tampering_error)).await?;
    chains.finish().map_err(tampering_error)?;
    check_end(&chains.security, end.head, end.anchor)?;
    check_end(&chains.routine, end.routine_head, end.routine_anchor)?;
    client.out.show(&chains)
}

/// Checks the last record against the cluster's own digest of it. `anchor` is the newest deleted
/// record.
fn check_end(
    chain: &RecordChain,
    head: Option<v1::AuditLink>,
    anchor: Option<v1::AuditLink>,
) -> Result<()> {
    let (head, anchor) = (head.unwrap_or_default(), anchor.unwrap_or_default());
    let is_whole = match chain.records {
        0 => head == anchor,
        // Another replica, which is behind or ahead, may have answered the last page.
        _ => chain.last < head.number || chain.head == hex::encode(&head.digest),
    };
    let problem = || tampering_error(format!("the trail does not end at record {}", head.number));
    is_whole.then_some(()).ok_or_else(problem)
}

fn tampering_error(problem: impl Display) -> anyhow::Error {
    advised(
        format!("the audit trail is not as it was written: {problem}"),
        "give files in the order of their export, without overlaps; \
         to find the original records, compare with an earlier export or with another \
         replica's trail (--gateway)",
    )
}

async fn export(path: Option<PathBuf>, after: u64, client: &ClientContext) -> Result<()> {
    coverage::check_continuation(after, client).await?;

    let Some(path) = &path else {
        let write =
            |line: ExportedRecord| stdio::write(&format!("{}\n", serde_json::to_string(&line)?));
        return for_each_record(client, after, write).await.map(drop);
    };
    let file =
        File::create_new(path).with_context(|| format!("cannot write {}", path.display()))?;
    let written = write_records(file, path, after, client).await;
    if written.is_err() {
        // The file would look like a complete export, and would block the next attempt.
        let _ = std::fs::remove_file(path);
    }
    written
}

async fn write_records(file: File, path: &Path, after: u64, client: &ClientContext) -> Result<()> {
    let write_failed = || format!("cannot write {}", path.display());
    let mut file = BufWriter::new(file);
    let write = |line: ExportedRecord| {
        serde_json::to_writer(&mut file, &line)?;
        file.write_all(b"\n").with_context(write_failed)
    };
    for_each_record(client, after, write).await?;
    let file = file
        .into_inner()
        .map_err(|e| anyhow!("{}: {e}", write_failed()))?;
    file.sync_all().with_context(write_failed)
}

fn verify_file(path: &Path, chains: &mut Chains) -> Result<()> {
    let mut file = BufReader::new(File::open(path)?);
    for number in 1_u64.. {
        let mut text = Vec::new();
        let mut line = std::io::Read::take(&mut file, LINE_MAX);
        if line.read_until(b'\n', &mut text)? == 0 {
            break;
        }
        if text.trim_ascii().is_empty() {
            continue;
        }

        let line: ExportedRecord = serde_json::from_slice(&text)
            .map_err(|error| tampering_error(format!("line {number} is not a record: {error}")))?;
        chains
            .add(&line)
            .map_err(|problem| tampering_error(format!("line {number}: {problem}")))?;
    }
    Ok(())
}
