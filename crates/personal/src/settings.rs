//! The settings of the personal replica, the single local replica that `evermint up` runs: a few
//! fixed ones, and the options that earlier `up` commands have saved in its settings file.
//!
//! `up` accepts the options of `evermint serve`. This file refuses those that would turn it into
//! another kind of replica, and saves the others, so that a plain `evermint up` starts the same
//! replica again.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use evermint_cli::context::{GivenOptions, personal as context};
use evermint_cli::personal::ReplicaDirectory;
use evermint_core::suggest;
use evermint_files::{Placement, write_atomically};
use evermint_process::exit::usage;
use evermint_server::serve::ServeArgs;
use evermint_server::settings::{Layer, NAMES, Settings, file as settings_file, is_path};
use toml::{Table, Value};

/// Options that would make it something other than the single local replica in `~/.evermint`.
#[rustfmt::skip]
const FIXED: [&str; 15] = [
    "admin_token_file", "api_tls_cert", "api_tls_key", "bootstrap_expect", "config", "context", "data_dir",
    "exec_commands_dir", "gateway", "insecure_network", "join_token_file", "kek_command", "kek_file", "leave", "peers",
];

/// The options of `serve` that the help of `up` lists.
const COMMON: [&str; 5] = [
    "api_listen",
    "peer_listen",
    "admin_listen",
    "issuers_allow_endpoints",
    "issuers_host_identity",
];

/// Shows the most common options of `serve` in the help of `up`.
pub fn adjust_help(arg: clap::Arg) -> clap::Arg {
    match arg.get_id().as_str() {
        "config" => arg.hide(true),
        name if COMMON.contains(&name) => arg.hide(false).help_heading(None),
        _ => arg,
    }
}

pub(super) fn refuse_fixed_options(given: &GivenOptions) -> Result<()> {
    match FIXED.iter().find(|name| given.is_flag(name)) {
        Some(name) => Err(usage(format!(
            "--{} does not apply to `up`, which runs the single replica in ~/.evermint; use `evermint serve` for any other",
            name.replace('_', "-")
        ))),
        None => Ok(()),
    }
}

/// Combines the flags, the environment and the saved settings, applies the fixed settings, and
/// checks the result.
pub(super) fn load(replica: &ReplicaDirectory, args: ServeArgs) -> Result<Settings> {
    let file = Some(replica.settings_file()).filter(|file| file.exists());
    refuse_other_replica(replica, &Settings::load(Layer::default(), file.as_deref())?)?;

    let settings = with_fixed(replica, args.settings_over(file.as_deref())?);
    if !settings.api_listen.ip().is_loopback() {
        return Err(usage(
            "the personal replica listens only on loopback; use `evermint serve` with TLS for other machines",
        ));
    }
    settings.check()?;
    Ok(settings)
}

/// The settings of the replica that `args` describe. The personal replica's file lacks those that
/// `up` fixes, such as the paths of its key and data.
pub fn effective_settings(args: ServeArgs) -> Result<Settings> {
    let file = args.config_file().and_then(|file| file.canonicalize().ok());
    let settings = args.settings()?;

    if let Some(replica) = ReplicaDirectory::personal()
        && (settings.data_dir == replica.data_dir()
            || replica
                .settings_file()
                .canonicalize()
                .is_ok_and(|own| Some(own) == file))
        && refuse_other_replica(&replica, &settings).is_ok()
    {
        return Ok(with_fixed(&replica, settings));
    }
    Ok(settings)
}

/// Overrides the settings that are fixed for a personal replica, because the environment may hold
/// them for another cluster.
fn with_fixed(replica: &ReplicaDirectory, settings: Settings) -> Settings {
    Settings {
        data_dir: replica.data_dir(),
        backup_directory: settings
            .backup_directory
            .or_else(|| Some(replica.backups_dir())),
        exec_commands_dir: Some(replica.commands_dir()),
        kek_file: Some(replica.kek_file()),
        kek_command: Vec::new(),
        admin_token_file: Some(replica.admin_token_file()),
        api_tls_cert: None,
        api_tls_key: None,
        peer_tls_required: true,
        insecure_loopback: true,
        insecure_network: false,
        peers: Vec::new(),
        bootstrap_expect: None,
        join_token_file: None,
        leave: false,
        ..settings
    }
}

/// Refuses a settings file that was written for `serve` and names other data, keys, peers or TLS.
/// Overriding those would start an empty cluster beside the user's data.
fn refuse_other_replica(replica: &ReplicaDirectory, saved: &Settings) -> Result<()> {
    let is_moved = |path: Option<&PathBuf>, expected: PathBuf| {
        path.is_some_and(|path| replica.path.join(path) != expected)
    };
    let is_other = is_moved(Some(&saved.data_dir), replica.data_dir())
        || is_moved(saved.kek_file.as_ref(), replica.kek_file())
        || is_moved(saved.admin_token_file.as_ref(), replica.admin_token_file())
        || !saved.kek_command.is_empty()
        || !saved.peers.is_empty()
        || saved.api_tls_cert.is_some();

    if is_other {
        return Err(usage(format!(
            "{} sets another data directory, key, admin token, TLS or peers; start that replica \
             with {}",
            replica.settings_file().display(),
            suggest!("serve --config {}", replica.settings_file().display())
        )));
    }
    Ok(())
}

/// What a command line changes in the settings file.
pub(super) struct SettingsChange {
    file: PathBuf,
    /// The text of the file now; empty if there is no file.
    before: String,
    /// Its text with the change.
    after: String,
    /// Whether a flag differs from its saved value, so that a running replica has to restart.
    /// Even without that, `save` may have to write its current address.
    pub(super) has_new_options: bool,
    /// The names of the settings on the command line.
    pub(super) options: Vec<String>,
}

impl SettingsChange {
    /// Works out the new text of the file, without writing it. Only flags are saved, not values
    /// from the environment.
    pub(super) fn prepare(
        replica: &ReplicaDirectory,
        wanted: &Settings,
        given: &GivenOptions,
    ) -> Result<Self> {
        let file = replica.settings_file();
        let before = match std::fs::read_to_string(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            read => read.with_context(|| format!("cannot read {}", file.display()))?,
        };
        let saved = Table::try_from(Settings::from_toml(&before)?)?;
        let mut changes = Table::new();

        let mut values = Table::try_from(wanted)?;
        let options: Vec<_> = NAMES
            .iter()
            .filter(|name| given.is_flag(name))
            .map(ToString::to_string)
            .collect();
        for name in &options {
            let Some(value) = values.get_mut(name) else {
                continue;
            };
            // The replica runs in another directory than `up`.
            if is_path(name) {
                make_absolute(value)?;
            }
            if saved.get(name) != Some(&*value) {
                changes.insert(name.clone(), value.clone());
            }
        }
        let has_new_options = !changes.is_empty();

        // A replica that used to be started with `serve` keeps its port, which other programs may
        // have stored.
        let has_no_address =
            !given.is_flag("api_listen") && wanted.api_listen == Settings::default().api_listen;
        if has_no_address
            && !file.exists()
            && let Some(gateway) = context::gateway(replica)?
        {
            let address = gateway
                .trim_start_matches("http://")
                .trim_end_matches('/')
                .replace("localhost", "127.0.0.1");
            if address
                .parse()
                .is_ok_and(|address| wanted.api_listen != address)
            {
                changes.insert("api_listen".to_owned(), Value::String(address));
            }
        }

        let changes = changes
            .iter()
            .map(|(name, value)| (name.as_str(), Some(value)));
        Ok(Self {
            file,
            after: settings_file::edited(&before, changes)?,
            before,
            has_new_options,
            options,
        })
    }

    pub(super) fn save(&self) -> Result<()> {
        if self.after == self.before {
            return Ok(());
        }
        replace(&self.file, &self.after)
    }

    pub(super) fn revert(&self) -> Result<()> {
        if self.before.is_empty() {
            return Ok(std::fs::remove_file(&self.file)?);
        }
        replace(&self.file, &self.before)
    }
}

fn make_absolute(value: &mut Value) -> Result<()> {
    match value {
        Value::String(path) => *path = std::path::absolute(&path)?.display().to_string(),
        Value::Array(paths) => paths.iter_mut().try_for_each(make_absolute)?,
        _ => {}
    }
    Ok(())
}

/// Writes the file atomically.
fn replace(file: &Path, text: &str) -> Result<()> {
    // A symbolic link stays one.
    let file = file.canonicalize().unwrap_or_else(|_| file.to_owned());
    write_atomically(&file, text.as_bytes(), 0o600, Placement::Durable)
        .with_context(|| format!("cannot write {}", file.display()))
}
