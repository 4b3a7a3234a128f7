//! `evermint cluster init`, `restore` and `recover`: each prepares the data directory of a new
//! cluster of one replica, which is empty, or filled from a backup, or filled from a surviving
//! replica's directory.
//!
//! These commands work on files and start no server. `new_cluster` does the work; this file has the
//! options and the messages.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use evermint_cli::common::out::OutputFormat;
use evermint_cli::doctor::connect;
use evermint_cli::personal::ReplicaDirectory;
use evermint_core::apply::Restarted;
use evermint_process::exit::{advised, usage};
use evermint_process::stdio::note;
use evermint_report::page::{Cell, Tone, absolute};
use evermint_report::words::counted;
use evermint_server::backups::search::Located;
use evermint_server::serve::ServeArgs;
use evermint_server::settings::Settings;
use evermint_server::{new_cluster, wire};
use serde_json::json;

use super::keygen::NewSecrets;

/// The settings in the help of `init`.
pub(crate) const INIT_SETTINGS: [(&str, &str); 2] = [
    ("config", "The configuration file of the replica"),
    ("data_dir", "Its data directory, which must be new or empty"),
];

/// The settings in the help of `restore` and `recover`.
pub(crate) const RESTORE_SETTINGS: [(&str, &str); 3] = [
    (
        "config",
        "The configuration file of the replica. All other options and variables of `serve` apply too",
    ),
    ("data_dir", "Its new data directory"),
    (
        "kek_file",
        "File with the key-encryption key of the cluster",
    ),
];

#[derive(Args, Debug)]
pub struct InitArgs {
    /// Also create a key-encryption key in this new file, as `evermint keygen` does.
    #[arg(long, value_name = "FILE")]
    kek_out: Option<PathBuf>,
    /// Also create an admin token in this new file, for --admin-token-file.
    #[arg(long, value_name = "FILE")]
    admin_token_out: Option<PathBuf>,
    /// Refuse if one of the other peers in the settings accepts a connection, since it may belong
    /// to a cluster.
    #[arg(long)]
    check_peers: bool,
    #[command(flatten)]
    replica: ServeArgs,
}

#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// A backup file, a directory of scheduled backups, or the name of one. Default: the newest in
    /// the settings' `backup.directory` and `backup.remote`.
    backup: Option<PathBuf>,
    /// Only check that the backup is intact and that the key decrypts it. Writes nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    replica: ServeArgs,
}

#[derive(Args, Debug)]
pub struct RecoverArgs {
    /// The remaining data directory. Its replica must not run. The directory is not changed.
    survivor: PathBuf,
    /// For a migration from release 0.1.0: the data directories of the other replicas. With all of
    /// them, no refresh is stopped.
    #[arg(value_name = "OTHER")]
    others: Vec<PathBuf>,
    #[command(flatten)]
    replica: ServeArgs,
}

/// Creates a new, empty cluster, and on request its key and admin token.
pub(crate) async fn init(args: InitArgs, out: OutputFormat) -> Result<()> {
    let settings = args.replica.settings()?;
    if args.check_peers {
        refuse_running_peers(&settings).await?;
    }

    let mut secrets = NewSecrets::default();
    for path in args.kek_out.iter().chain(&args.admin_token_out) {
        secrets.create(path)?;
    }
    new_cluster::init(&settings).await?;
    secrets.keep();
    if let Some(kek) = &args.kek_out {
        note(&format!(
            "keep a copy of {}: without it, no secret in the cluster can be decrypted",
            kek.display()
        ));
    }
    let dir = &settings.data_dir;
    let text = format!(
        "new cluster of one replica in {}: start it with `evermint serve`, using this directory as its --data-dir",
        dir.display()
    );
    out.show_as(&json!({ "data_dir": dir }), |page| page.line(text))
}

/// A connection is enough evidence: a replica that is frozen, or has another key or an expired
/// certificate, gives no other response.
async fn refuse_running_peers(settings: &Settings) -> Result<()> {
    for peer in &settings.peers {
        if Some(peer) != settings.peer_advertise.as_ref() && connect(peer).await.is_ok() {
            return Err(advised(
                format!("no cluster was created, because a server is already running at {peer}"),
                "let this host join that cluster; if the cluster is no longer needed, stop its replicas first",
            ));
        }
    }
    Ok(())
}

/// Creates a new cluster from a backup, or with `--dry-run` only checks the backup.
pub(crate) async fn restore(args: RestoreArgs, out: OutputFormat) -> Result<()> {
    let settings = evermint_personal::effective_settings(args.replica)?;
    let backup = Located::find(&settings, args.backup.as_deref()).await?;
    if args.dry_run {
        return verify(&settings, &backup, out).await;
    }

    let restarted = new_cluster::restore(&settings, &backup).await?;
    show(&settings, &restarted, out)
}

/// Reads a backup as a restore would, and says what it contains.
async fn verify(settings: &Settings, backup: &Located, out: OutputFormat) -> Result<()> {
    let keyring = wire::keyring(settings).await?;
    let (state, _) = backup.read(&keyring).await?;

    let written_at = state.date(state.meta.clock).0;
    let credentials = state.credentials.len();
    let text = format!(
        "{} can be restored: it has {}, and its last write is from {}",
        backup.origin,
        counted(credentials, "credential", "credentials"),
        absolute(written_at)
    );
    let result =
        json!({ "file": backup.origin, "credentials": credentials, "last_write_ms": written_at });
    out.show_as(&result, |page| page.line(text))
}

/// Creates a new cluster from one data directory. Data in the format of release 0.1.0 are migrated
/// instead.
pub(crate) async fn recover(args: RecoverArgs, out: OutputFormat) -> Result<()> {
    let settings = args.replica.settings()?;
    let format = evermint_replica::check_format(&args.survivor);
    if matches!(format, Err(evermint_replica::Error::NeedsMigration(_))) {
        return migrate(&settings, &[vec![args.survivor], args.others].concat(), out).await;
    }
    if !args.others.is_empty() {
        return Err(usage(
            "only a migration from release 0.1.0 takes several data directories: give the \
             newest one",
        ));
    }
    let recovered = new_cluster::recover(&settings, &args.survivor).await?;
    for missing in &recovered.missing {
        note(&format!("warning: {missing}"));
    }
    show(&settings, &recovered.restarted, out)
}

/// Creates a new cluster from data directories of release 0.1.0.
async fn migrate(settings: &Settings, directories: &[PathBuf], out: OutputFormat) -> Result<()> {
    note("migrating from the format of release 0.1.0 …");
    let migrated = new_cluster::migrate(settings, directories).await?;
    note(&format!("log entries applied: {}", migrated.replayed));
    for warning in &migrated.warnings {
        note(&format!("warning: {warning}"));
    }
    show(settings, &migrated.restarted, out)
}

/// Shows the new cluster, and the number of credentials whose refresh waits for an operator. Their
/// single-use refresh tokens may have been spent since the data were written, and presenting one
/// again could revoke its grant. Also warns if the new cluster can sign identity tokens in the name
/// of the old one.
fn show(settings: &Settings, restarted: &Restarted, out: OutputFormat) -> Result<()> {
    let (dir, replica) = (&settings.data_dir, restarted.replica.0);
    if let Some(issuer) = &restarted.issuer {
        note(&format!(
            "warning: this cluster has the signing keys of the identity {issuer}, so it can mint \
             as the original cluster (keyless credentials: {}); if it is only a copy, keep it \
             off the network until you have run `evermint cluster identity rotate --revoke \
             --gateway NEW_URL` on it",
            restarted.keyless
        ));
    }

    let stopped = restarted.stopped.len();
    let suspended = restarted.suspended;
    let result = json!({
        "data_dir": dir, "replica": replica, "stopped": stopped, "suspended": suspended,
        "suspended_people": restarted.suspended_people,
    });
    out.show_as(&result, |page| {
        let is_personal = ReplicaDirectory::personal().is_some_and(|own| own.data_dir() == *dir);
        let start = if is_personal {
            "`evermint up`"
        } else {
            "`evermint serve`, using this directory as its --data-dir"
        };
        page.line(format!(
            "new cluster of one replica (replica {replica}) in {}: start it with {start}",
            dir.display()
        ));
        page.line(
            "the old and the new cluster must never both reach the issuers: keep the old one \
             stopped, or for a drill, run the new one without a network",
        );
        if stopped > 0 {
            let subject = counted(stopped, "credential has", "credentials have");
            let text = format!(
                "{subject} a single-use refresh token that may have been used since, so refresh \
                 is stopped. List such credentials with `evermint provider refresh status \
                 --problems --all-workspaces --gateway NEW_URL`. The safe remedy is to authorize \
                 them again. If you are sure that their tokens were not used, resume them with \
                 `evermint provider rotate --restored --all-workspaces --gateway NEW_URL`. For \
                 the users of a connector, run `evermint connector update NAME --resume \
                 --workspace WORKSPACE --gateway NEW_URL`."
            );
            page.line(Cell::new(text, Tone::Warn));
        }
        if suspended > 0 {
            let text = format!(
                "all people, clients, sandboxes and webhooks ({suspended}) are suspended, because \
                 the old cluster may have ended their access since. With the admin token, review \
                 them with `evermint access list --gateway NEW_URL`, and resume them with \
                 `evermint access resume --all --gateway NEW_URL`."
            );
            page.line(Cell::new(text, Tone::Warn));
        }
    })
}
