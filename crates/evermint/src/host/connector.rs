//! `evermint connector …`: adds `export`, which reads a backup, to the commands that call a
//! cluster.
//!
//! Each user's connection is stored as a provider with one credential, whose refresh token is the
//! user's grant. `export` decrypts these tokens and writes one JSON line for each user, so that
//! they can be moved to another cluster or product.

use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use evermint_cli::common::context::ClientContext;
use evermint_cli::common::gateways::ClientArgs;
use evermint_cli::connector::import::Line;
use evermint_core::credential::{Credential, Refresh};
use evermint_core::provider::Provider;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::state::State;
use evermint_files::{Placement, put_in_place};
use evermint_process::exit::{advised, usage};
use evermint_process::stdio::note;
use evermint_report::page::absolute;
use evermint_seal::{Context, Keyring};
use evermint_server::backups::search::Located;
use evermint_server::serve::ServeArgs;
use evermint_server::wire;
use serde::Serialize;

/// The settings in the help of `export`.
pub(crate) const EXPORT_SETTINGS: [(&str, &str); 2] = [
    (
        "kek_file",
        "File with the key-encryption key of the cluster",
    ),
    (
        "config",
        "The configuration file of a replica, for a key from another source",
    ),
];

#[derive(Debug, Subcommand)]
pub enum ConnectorCommand {
    #[command(flatten)]
    Running(evermint_cli::connector::ConnectorCommand),
    /// Export all users' grants from a backup, in the format of `import`. Needs the key-encryption
    /// key, but no running cluster.
    Export(Box<ExportArgs>),
}

#[derive(Args, Debug)]
pub struct ExportArgs {
    /// The connector's name.
    connector: String,
    /// A backup file from `evermint cluster backup`.
    #[arg(long, value_name = "FILE")]
    backup: PathBuf,
    /// File to write, readable by its owner only. An existing file is never replaced.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    #[command(flatten)]
    replica: ServeArgs,
}

#[derive(Default, Serialize)]
struct Exported {
    exported: u64,
    /// Users whose grant has ended, or whose login has not.
    skipped: u64,
    /// Exported users whose refresh token was in use when the backup was made.
    in_doubt: Vec<String>,
}

impl ConnectorCommand {
    pub async fn run(self, client: &ClientArgs) -> Result<ExitCode> {
        match self {
            Self::Running(command) => command.run(&ClientContext::new(client)?).await,
            Self::Export(args) => export(*args, client).await.map(|()| ExitCode::SUCCESS),
        }
    }
}

/// Decrypts the backup with the cluster's key, writes the connector's grants to a new file, and
/// warns of tokens that may be stale.
async fn export(args: ExportArgs, client: &ClientArgs) -> Result<()> {
    let out = args.out.display();
    if args.out.exists() || args.out.as_os_str() == "-" {
        return Err(usage(format!(
            "--out has to name a new file, and {out} does not"
        )));
    }
    let settings = args.replica.settings()?;
    let keyring = wire::keyring(&settings).await?;
    let (state, _) = Located::find(&settings, Some(&args.backup))
        .await?
        .read(&keyring)
        .await?;

    let name = |c: &Provider| format!("{}/{}", c.workspace, c.name);
    let wanted = format!("{}/{}", client.workspace, args.connector);
    let connector = state
        .connectors()
        .find(|c| name(c) == wanted)
        .ok_or_else(|| {
            let all: Vec<_> = state.connectors().map(|c| name(c)).collect();
            advised(
                format!("the backup has no connector {wanted}"),
                format!(
                    "choose the name and the --workspace among [{}]",
                    all.join(", ")
                ),
            )
        })?;
    anyhow::ensure!(
        !connector.takes_user_keys(),
        "connector {wanted} has its users' own API keys, which are not exported"
    );
    let done = write(&state, &keyring, connector, &args.out)
        .with_context(|| format!("cannot write {out}"))?;
    if !done.in_doubt.is_empty() {
        note(&format!(
            "warning: a mint was in progress for these users, so their refresh tokens may \
             be used up: {}",
            done.in_doubt.join(", ")
        ));
    }
    note(&format!(
        "the file has the tokens of {} in plain text; a single-use one that the cluster has used since is not valid",
        absolute(state.date(state.meta.clock).0)
    ));
    let text = format!(
        "{} written to {out}, {} skipped because they have no grant",
        done.exported, done.skipped
    );
    client.output.show_as(&done, |page| page.line(text))
}

/// Writes a line for each connection that has a working grant. The file appears only when it is
/// complete.
fn write(state: &State, keyring: &Keyring, connector: &Provider, out: &Path) -> Result<Exported> {
    let directory = out.parent().filter(|parent| !parent.as_os_str().is_empty());
    let file = tempfile::NamedTempFile::new_in(directory.unwrap_or(Path::new(".")))?;
    let (mut lines, mut done) = (BufWriter::new(file), Exported::default());
    for connection in state.connections_of(connector.id, "") {
        let credential = state
            .sole_credential(connection)
            .filter(|c| c.has_working_grant());
        let grant =
            credential.and_then(|c| Some((c, c.refresh.as_ref().filter(|r| !r.is_logging_in())?)));
        let Some((credential, refresh)) = grant else {
            done.skipped += 1;
            continue;
        };
        let line = line(state, keyring, connection, credential, refresh)?;
        serde_json::to_writer(&mut lines, &line)?;
        lines.write_all(b"\n")?;
        done.exported += 1;
        done.in_doubt
            .extend(credential.open_ticket().map(|_| line.user));
    }
    put_in_place(lines.into_inner()?, out, Placement::DurableNew)?;
    Ok(done)
}

/// Decrypts one user's refresh token, and returns it with the facts that an import needs.
fn line(
    state: &State,
    keyring: &Keyring,
    connection: &Provider,
    credential: &Credential,
    refresh: &Refresh,
) -> Result<Line> {
    let sealed = refresh
        .material
        .get(REFRESH_TOKEN)
        .context("a connection has no token")?;
    let material = keyring.open(&Context::material(&credential.id, REFRESH_TOKEN), sealed)?;
    let account = refresh
        .granted
        .as_ref()
        .and_then(|granted| granted.account.as_ref());
    // An imported grant that has never been used here has no time of its last mint. But its
    // keep-alive, the mint that stops an idle grant from expiring, is due a fixed time after its
    // last use.
    let connector = refresh
        .connector()
        .and_then(|id| state.providers.get(&id)?.connector.as_ref());
    let keep_alive = std::time::Duration::from_millis(connector.map_or(0, |c| c.keep_alive_ms));
    let used_at = refresh
        .last_mint_at
        .unwrap_or(refresh.due_at().minus(keep_alive));
    Ok(Line {
        user: connection
            .user()
            .map(ToString::to_string)
            .unwrap_or_default(),
        last_used_at: Some(absolute(state.date(used_at).0)),
        scope: refresh.granted_scopes().map(str::to_owned),
        account: account.map(|account| account.id.to_string()),
        account_name: account
            .map(|account| account.name.to_string())
            .filter(|name| !name.is_empty()),
        config: connection.user_settings(),
        ..Line::from_material(
            material
                .expose_str()
                .context("a token is not valid UTF-8")?,
        )
    })
}
