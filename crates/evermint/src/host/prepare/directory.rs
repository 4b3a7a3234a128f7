//! The operator's directory for one cluster: its keys, its shared settings, and a folder per host.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use evermint_cli::context::prepared::{
    ADMIN_TOKEN, CA_CERTIFICATE, CA_KEY, INSTALL_SCRIPT, KEK, RCLONE_CONFIG, host_folders,
};
use evermint_core::cluster_ca::sha256;
use evermint_files::{Placement, TEXT_MAX, write_atomically};
use evermint_process::exit::{advised, usage};
use evermint_process::input::read_file;
use evermint_server::key_file;

use super::certificates::{Authority, Issued};
use super::host::Host;
use super::settings::SharedSettings;

/// The earlier key-encryption key, while the hosts need it.
pub(super) const FORMER_KEK: &str = "kek.former";
/// The settings from `--config` and `--set`.
pub(super) const SETTINGS: &str = "settings.toml";
/// The names from `--name`, one per line.
pub(super) const NAMES: &str = "names";

/// The files that a host gets if the directory has them, and the settings that name them.
const OPTIONAL: [(&str, &str); 2] = [
    (FORMER_KEK, "kek_former_file"),
    (RCLONE_CONFIG, "backup_rclone_config"),
];

/// In a folder: the backup from which its host starts the cluster.
const BACKUP: &str = "restore.backup";

/// In a folder: a file for each earlier version of its files, named by the SHA-256 digest. The
/// install script replaces only what is listed there.
const EARLIER: &str = "earlier";

pub(super) struct ClusterDirectory<'a>(pub(super) &'a Path);

impl ClusterDirectory<'_> {
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// The hosts that have a folder.
    pub(super) fn hosts(&self) -> Vec<Host> {
        let folders = host_folders(self.0).into_iter();
        let hosts = folders.filter_map(|folder| folder.file_name()?.to_str()?.parse().ok());
        hosts.collect()
    }

    /// Whether no host or client can depend on this directory yet.
    pub(super) fn is_new(&self) -> bool {
        self.hosts().is_empty()
            && ![CA_KEY, CA_CERTIFICATE]
                .iter()
                .any(|name| self.file(name).exists())
    }

    /// The text of a file, which is empty if the file does not exist.
    pub(super) fn text(&self, name: &str) -> Result<String> {
        let path = self.file(name);
        match evermint_files::read_text(&path, TEXT_MAX) {
            Ok(text) => Ok(text.to_string()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            Err(error) => Err(error).context(format!("cannot read {}", path.display())),
        }
    }

    /// Refuses to write into folders that may hold another cluster's keys.
    pub(super) fn refuse_used_folders(&self, hosts: &[Host]) -> Result<()> {
        match hosts.iter().find(|host| self.file(host.as_str()).exists()) {
            Some(host) => Err(advised(
                format!(
                    "{} exists, but is not a folder of this cluster",
                    self.file(host.as_str()).display()
                ),
                "give a new directory with --out",
            )),
            None => Ok(()),
        }
    }

    /// Creates the CA of a new directory, and the secrets that the operator has not put there.
    pub(super) fn create_keys(&self) -> Result<()> {
        create_private_directory(self.0)?;
        for name in [KEK, ADMIN_TOKEN] {
            if !self.file(name).exists() {
                key_file::create(&self.file(name))?;
            }
        }

        let ca = Authority::generate()?;
        self.write(CA_KEY, &ca.key)?;
        self.write(CA_CERTIFICATE, &ca.certificate)
    }

    /// A missing key is never created again, because the new one would not fit the installed hosts.
    pub(super) fn require_keys(&self) -> Result<()> {
        for name in [KEK, ADMIN_TOKEN, CA_CERTIFICATE, CA_KEY] {
            if self.file(name).exists() {
                continue;
            }

            let remedy = match name {
                CA_KEY => "put it back; no host has a copy, and without it you need a new CA (docs/guides/run-a-cluster.md)".to_owned(),
                _ => format!("put it back; each installed host has a copy in /etc/evermint/{name}"),
            };
            let problem = format!("{} is missing", self.file(name).display());
            return Err(advised(problem, remedy));
        }
        Ok(())
    }

    pub(super) fn write(&self, name: &str, text: &str) -> Result<()> {
        write_private(&self.file(name), text.as_bytes())
    }

    /// Copies the file `source` to `name`, which can also be in a host's folder.
    pub(super) fn copy(&self, source: &Path, name: &str) -> Result<()> {
        let content = evermint_files::read(source, TEXT_MAX)
            .with_context(|| format!("cannot read {}", source.display()))?;
        write_private(&self.file(name), &content)
    }

    /// Refuses a remote that the hosts could not know. `given` replaces this directory's file.
    pub(super) fn check_remote(
        &self,
        settings: &SharedSettings,
        given: Option<&Path>,
    ) -> Result<()> {
        let config = given.map_or_else(|| self.text(RCLONE_CONFIG), read_file)?;
        let remote = settings.resolved.backup_remote.as_deref();
        match remote.and_then(|remote| remote.split([':', ',']).next()) {
            None if given.is_some() => Err(usage(
                "--rclone-config needs --set backup.remote=REMOTE:PATH",
            )),
            Some(name)
                if !name.is_empty()
                    && !config
                        .lines()
                        .any(|line| line.trim() == format!("[{name}]")) =>
            {
                Err(usage(format!(
                    "backup.remote needs an --rclone-config with the section [{name}]"
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The host whose folder has a backup.
    pub(super) fn pending_restore(&self) -> Option<Host> {
        let mut hosts = self.hosts().into_iter();
        hosts.find(|host| self.file(host.as_str()).join(BACKUP).exists())
    }

    pub(super) fn cancel_restore(&self) -> Result<()> {
        if let Some(host) = self.pending_restore() {
            fs::remove_file(self.file(host.as_str()).join(BACKUP))?;
        }
        Ok(())
    }

    /// Writes all that a host needs, and returns its folder. The CA's key is not part of it.
    pub(super) fn write_folder(
        &self,
        host: &Host,
        api: &Issued,
        settings: &SharedSettings,
        backup: Option<&Path>,
        script: &str,
    ) -> Result<PathBuf> {
        let folder = self.file(host.as_str());
        create_private_directory(&folder)?;
        record_earlier_files(&folder)?;

        for name in [FORMER_KEK, RCLONE_CONFIG] {
            if folder.join(name).exists() {
                fs::remove_file(folder.join(name))?;
            }
        }
        if let Some(backup) = backup {
            fs::copy(backup, folder.join(BACKUP)).context("cannot copy the backup")?;
        }

        let optional = Vec::from_iter(
            OPTIONAL
                .into_iter()
                .filter(|(name, _)| self.file(name).exists()),
        );
        for name in optional
            .iter()
            .map(|(name, _)| *name)
            .chain([KEK, ADMIN_TOKEN, CA_CERTIFICATE])
        {
            self.copy(&self.file(name), &format!("{host}/{name}"))?;
        }
        let of_files = optional.iter().map(|(name, setting)| {
            (
                (*setting).to_owned(),
                format!("/etc/evermint/{name}").into(),
            )
        });
        for (name, text) in [
            ("api.key", &api.key),
            ("api.crt", &api.certificate),
            (
                "evermint.toml",
                &settings.file_for(host, of_files.collect())?,
            ),
            ("evermint.service", &settings.needs.unit()),
        ] {
            write_private(&folder.join(name), text.as_bytes())?;
        }

        // The script comes last, so that a new folder is complete if it has one.
        let path = folder.join(INSTALL_SCRIPT);
        write_atomically(&path, script.as_bytes(), 0o700, Placement::Durable)
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(folder)
    }
}

/// Adds the present files of a folder to [`EARLIER`]. Only the settings keep their content.
fn record_earlier_files(folder: &Path) -> Result<()> {
    for name in [
        "evermint.toml",
        "evermint.service",
        ADMIN_TOKEN,
        RCLONE_CONFIG,
    ] {
        let Ok(content) = evermint_files::read(&folder.join(name), TEXT_MAX) else {
            continue;
        };
        let digest = String::from_iter(sha256(&content).map(|byte| format!("{byte:02x}")));
        let kept = if name == "evermint.toml" {
            &content[..]
        } else {
            &[]
        };
        create_private_directory(&folder.join(EARLIER))?;
        write_private(&folder.join(EARLIER).join(format!("{digest}.{name}")), kept)?;
    }
    Ok(())
}

fn create_private_directory(path: &Path) -> Result<()> {
    let is_empty = fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
    let created = if is_empty {
        fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o700))
    } else {
        DirBuilder::new().recursive(true).mode(0o700).create(path)
    };
    created.with_context(|| format!("cannot create {}", path.display()))
}

fn write_private(path: &Path, content: &[u8]) -> Result<()> {
    write_atomically(path, content, 0o600, Placement::Durable)
        .with_context(|| format!("cannot write {}", path.display()))
}
