//! `evermint up` and `evermint down`: start and stop the *personal replica*, a cluster of one
//! replica on loopback that keeps its key, data and settings in `~/.evermint`.
//!
//! `up` can be repeated at any time. It creates what is missing, saves changed options, and then
//! runs this program again as `up --prepared`, which is the replica itself.
//! `docs/concepts/README.md` defines the product's terms.

mod process;
mod settings;

use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use evermint_cli::common::gateways::ClientArgs;
use evermint_cli::common::out::OutputFormat;
use evermint_cli::context::{GivenOptions, personal as context};
use evermint_cli::personal::{RESTART_REMEDY, ReplicaDirectory, version_mismatch};
use evermint_core::suggest;
use evermint_process::exit::advised;
use evermint_process::stdio::note;
use evermint_replica::Node;
use evermint_server::backups::search::earlier_cluster;
use evermint_server::serve::ServeArgs;
use evermint_server::settings::Settings;
use evermint_server::{key_file, new_cluster};
use process::Addresses;
use serde_json::json;
use settings::SettingsChange;
pub use settings::{adjust_help, effective_settings};

/// The text after the options in the help of `up`.
pub const HELP: &str = "\
The replica keeps its key, admin token, data and log in ~/.evermint, listens on loopback, and requires the
admin token. `up` adds a context for it, which becomes the current one unless you already have one.
You can repeat the command at any time.

`up` also accepts the options of `evermint serve`. It saves them in ~/.evermint/evermint.toml for later
starts, and restarts the replica if they have changed.

Examples:
  evermint up
  evermint up --issuers-allow-endpoints login.example.com
  evermint up --api-listen 127.0.0.1:8443 --peer-listen 127.0.0.1:8444 --admin-listen 127.0.0.1:8445";

#[allow(
    missing_docs,
    reason = "clap would show the text in place of the command's own"
)]
#[derive(clap::Args, Debug)]
#[group(skip)]
pub struct UpArgs {
    /// Run in the foreground and log to standard error, for a service manager such as systemd.
    #[arg(long)]
    foreground: bool,
    /// Be the replica of another `up`, which has prepared everything.
    #[arg(long, hide = true)]
    prepared: bool,
    #[command(flatten)]
    serve: ServeArgs,
}

impl UpArgs {
    /// Starts the personal replica, and creates it if necessary. Restarts a running one if its
    /// settings have changed. `given` tells which options were on the command line.
    pub async fn run(self, client: &ClientArgs, given: &GivenOptions) -> Result<ExitCode> {
        let replica = directory()?;
        if self.prepared {
            if !self.foreground {
                rustix::process::setsid().context("cannot detach from the terminal")?;
            }
            return process::serve(&replica, settings::load(&replica, self.serve)?).await;
        }

        settings::refuse_fixed_options(given)?;
        let _lock = lock(&replica)?;
        let wanted = settings::load(&replica, self.serve)?;
        let change = SettingsChange::prepare(&replica, &wanted, given)?;
        create_missing(&replica, &wanted).await?;

        if self.foreground {
            // The service takes over from a replica that was started in a terminal.
            process::stop(&replica).await?;
            change.save()?;
            return Err(process::become_replica(&replica, &change.options));
        }

        if !change.has_new_options
            && let Some(addresses) = process::wait_for_running(&replica, &wanted).await?
        {
            report(&replica, "is already running", &addresses, client.output)?;
            if let Ok(version) = process::running_version(&replica, &addresses).await
                && let Some(mismatch) = version_mismatch(&version)
            {
                note(&format!("warning: {mismatch}; {RESTART_REMEDY}"));
            }
        } else {
            let outcome = if replica.is_running() {
                "restarted with the new settings"
            } else {
                "started"
            };
            let addresses = restart(&replica, &change).await?;
            report(&replica, outcome, &addresses, client.output)?;
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Stops the personal replica.
pub async fn down(out: OutputFormat) -> Result<()> {
    let replica = directory()?;
    let _lock = replica.path.is_dir().then(|| lock(&replica)).transpose()?;

    let was_running = replica.is_running();
    process::stop(&replica).await?;

    let line = if was_running {
        "local replica stopped; `evermint up` starts it again"
    } else {
        "local replica is not running"
    };
    out.show_as(&json!({ "stopped": was_running }), |page| page.line(line))
}

fn directory() -> Result<ReplicaDirectory> {
    ReplicaDirectory::personal().context("cannot find your home directory; set HOME")
}

/// Creates the directory, and waits until no other `up` or `down` is working in it. The lock lasts
/// as long as the returned file is open.
fn lock(replica: &ReplicaDirectory) -> Result<File> {
    let lock = || {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&replica.path)?;
        let dir = File::open(&replica.path)?;
        dir.lock().map(|()| dir)
    };
    lock().with_context(|| format!("cannot use {}", replica.path.display()))
}

/// Creates the key-encryption key, the admin token and an empty cluster, unless they exist. Refuses
/// to create a new key beside existing data, which that key could not decrypt.
async fn create_missing(replica: &ReplicaDirectory, settings: &Settings) -> Result<()> {
    let kek = replica.kek_file();
    let has_data = !Node::is_new(&settings.data_dir);

    if !has_data && let Some(found) = earlier_cluster(settings).await? {
        let (backups, data) = (settings.backup_path(), settings.data_dir.display());
        let restore = match replica.settings_file() {
            file if file.exists() => suggest!("cluster restore --config {}", file.display()),
            _ => suggest!(
                "cluster restore {} --kek-file {} --data-dir {}",
                backups.display(),
                kek.display(),
                data
            ),
        };
        return Err(advised(
            format!("the replica has no data, and {found}"),
            format!("restore it with {restore}, or move the backups away to start empty"),
        ));
    }
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(replica.backups_dir())?;

    match (kek.exists(), has_data) {
        (true, true) => {}
        (true, false) => note(&format!(
            "{} holds no data, so the replica starts empty",
            settings.data_dir.display()
        )),
        (false, true) => {
            return Err(advised(
                format!(
                    "the key {} is missing, and the replica's data cannot be decrypted without it",
                    kek.display()
                ),
                format!(
                    "restore the key from your copy, or move {} and {} away to start empty",
                    settings.data_dir.display(),
                    settings.backup_path().display()
                ),
            ));
        }
        (false, false) => {
            key_file::create(&kek)?;
            note(&format!(
                "keep a copy of {}: without it, the stored secrets cannot be decrypted",
                kek.display()
            ));
        }
    }

    if !replica.admin_token_file().exists() {
        key_file::create(&replica.admin_token_file())?;
    }
    if !has_data {
        // The key has to survive a power cut if the data does.
        File::open(&replica.path)?.sync_all()?;
        new_cluster::init(settings).await?;
    }
    Ok(())
}

/// Starts the replica with the changed settings. If those do not work, it goes back to the previous
/// ones.
async fn restart(replica: &ReplicaDirectory, change: &SettingsChange) -> Result<Addresses> {
    let was_running = replica.is_running();
    process::stop(replica).await?;
    change.save()?;

    let started = process::start(replica, &change.options).await;
    if started.is_err() && !replica.is_running() && change.has_new_options {
        change.revert()?;
        if was_running && process::start(replica, &[]).await.is_ok() {
            note("the local replica is running again with its previous settings");
        }
    }
    started
}

/// Registers the replica's context, shows how to reach the replica, and warns if other commands
/// would use another cluster.
fn report(
    replica: &ReplicaDirectory,
    outcome: &str,
    addresses: &Addresses,
    out: OutputFormat,
) -> Result<()> {
    let context::Registered {
        name,
        other_current,
    } = context::register(replica, &addresses.gateway)?;
    let result = json!({
        "gateway": addresses.gateway,
        "console": addresses.console,
        "context": name,
        "directory": replica.path.display().to_string(),
    });

    out.show_short_as(&result, |page| {
        page.line(format!("local replica {outcome}"));
        page.details(|page| {
            for field in ["gateway", "console", "context", "directory"] {
                if let Some(value) = result[field].as_str() {
                    page.line(format!("{field:<10} {value}"));
                }
            }
        });
        if let Some(console) = result["console"].as_str() {
            page.summary(format!("its console is at {console}"));
        }
    })?;

    if let Some(other) = other_current {
        note(&format!(
            "your current context is still {other}; switch with {}",
            suggest!("context use {}", name)
        ));
    }
    for variable in [
        "EVERMINT_GATEWAY",
        "EVERMINT_CONTEXT",
        "EVERMINT_ADMIN_TOKEN_FILE",
    ] {
        if std::env::var_os(variable).is_some() {
            note(&format!(
                "{variable} overrides the current context; unset it, or add --context {name} to your commands"
            ));
        }
    }
    Ok(())
}
