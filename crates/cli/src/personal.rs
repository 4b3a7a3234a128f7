//! The files of the personal replica that `evermint up` manages.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use evermint_core::network::is_loopback;
use evermint_process::exit::advised;
use tonic::transport::Uri;

/// The largest settings file, in bytes.
const SETTINGS_MAX: usize = 1 << 20;

/// A directory that holds a replica's files under their conventional names.
pub struct ReplicaDirectory {
    pub path: PathBuf,
}

impl ReplicaDirectory {
    /// `~/.evermint`, or `None` if the user has no home directory.
    pub fn personal() -> Option<Self> {
        let home = std::env::home_dir().filter(|home| home.is_absolute())?;
        Some(Self::at(&home.join(".evermint")))
    }

    pub(crate) fn at(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
        }
    }

    pub fn kek_file(&self) -> PathBuf {
        self.path.join("kek")
    }

    pub fn admin_token_file(&self) -> PathBuf {
        self.path.join("admin-token")
    }

    pub fn data_dir(&self) -> PathBuf {
        self.path.join("evermint-data")
    }

    pub fn backups_dir(&self) -> PathBuf {
        self.path.join("backups")
    }

    /// The commands that `--from-existing` has allowed.
    pub fn commands_dir(&self) -> PathBuf {
        self.path.join("commands")
    }

    pub fn settings_file(&self) -> PathBuf {
        self.path.join("evermint.toml")
    }

    /// A replica locks its data directory for as long as it runs, however it was started.
    pub fn is_running(&self) -> bool {
        is_locked(&self.data_dir())
    }

    /// Whether a client with this gateway and this admin token is meant for the replica.
    pub(crate) fn is_target(&self, gateway: &str, token_file: Option<&Path>) -> bool {
        let own = self.admin_token_file();
        let is_own = |file: &Path| {
            file == own
                || file
                    .canonicalize()
                    .is_ok_and(|real| own.canonicalize().ok() == Some(real))
        };
        is_local(gateway) && token_file.is_some_and(is_own)
    }

    /// The keys and the data, which need not exist.
    pub(crate) fn secrets(&self) -> Vec<PathBuf> {
        let mut secrets = secrets_named_in(&self.settings_file());
        secrets.extend([
            self.kek_file(),
            self.admin_token_file(),
            self.data_dir(),
            self.backups_dir(),
            self.commands_dir(),
        ]);
        secrets
    }
}

/// How to replace the running personal replica with the installed program.
pub const RESTART_REMEDY: &str = "restart it with `evermint down && evermint up`, or with \
    `systemctl --user restart evermint` if it runs as a service";

/// Names both versions, if that of the `running` personal replica is not this program's.
pub fn version_mismatch(running: &str) -> Option<String> {
    let installed = env!("CARGO_PKG_VERSION");
    (running != installed).then(|| {
        format!("the local replica runs version {running}, but this program is version {installed}")
    })
}

/// Whether a process holds an exclusive lock on a file or directory.
pub fn is_locked(path: &Path) -> bool {
    File::open(path)
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Whether a gateway's URL is plain HTTP on this machine.
pub(crate) fn is_local(gateway: &str) -> bool {
    gateway
        .parse::<Uri>()
        .is_ok_and(|url| url.scheme_str() == Some("http") && url.host().is_some_and(is_loopback))
}

/// If a gateway is the personal replica, keeps this process from sending anything to another user's
/// program that has taken its port.
pub fn reserve_port(gateways: &[String], token_file: Option<&Path>) {
    let Some(replica) = ReplicaDirectory::personal() else {
        return;
    };
    let own = gateways
        .iter()
        .find(|url| replica.is_target(url, token_file));
    if let Some(url) = own.and_then(|url| url.parse::<Uri>().ok()) {
        evermint_net::sockets::reserve_port(url.port_u16().unwrap_or(80));
    }
}

/// The error for an unreachable gateway, if it is the personal replica and that is not running.
pub(crate) fn stopped(gateway: &str, token_file: Option<&Path>) -> Option<anyhow::Error> {
    let replica = ReplicaDirectory::personal()?;
    let is_stopped = replica.is_target(gateway, token_file)
        && replica.data_dir().is_dir()
        && !replica.is_running();
    is_stopped.then(|| {
        advised(
            format!("the local replica at {gateway} is not running"),
            "start it with `evermint up`",
        )
    })
}

/// The keys, tokens and data directories that a replica's settings file names, and that file itself
/// if it names any.
pub(crate) fn secrets_named_in(file: &Path) -> Vec<PathBuf> {
    if !file.is_file() {
        return Vec::new();
    }
    let text = evermint_files::read_text(file, SETTINGS_MAX).unwrap_or_default();
    let mut tables = vec![text.parse::<toml::Table>().unwrap_or_default()];

    let mut secrets = Vec::new();
    while let Some(table) = tables.pop() {
        for (name, value) in table {
            let is_secret = ["file", "dir", "tls_key"]
                .iter()
                .any(|end| name.ends_with(end));
            match value {
                toml::Value::Table(section) => tables.push(section),
                toml::Value::String(path) if is_secret => {
                    secrets.push(file.with_file_name("").join(path))
                }
                _ => {}
            }
        }
    }

    if !secrets.is_empty() {
        secrets.push(file.to_owned());
    }
    secrets
}
