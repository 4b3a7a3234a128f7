//! Compares the keys in a cluster's directory with the running cluster, and replaces them.
//!
//! A replaced key-encryption key (KEK) stays in the directory as `kek-NAME`, for older backups.
//! While the cluster needs it, it is also `kek.former`, which the hosts get.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use evermint_cli::common::gateways::{ClientArgs, Gateways};
use evermint_cli::context::prepared::{ADMIN_TOKEN, CA_CERTIFICATE, KEK};
use evermint_process::exit::advised;
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_seal::{FileAccess, Kek, Keyring};
use evermint_server::backups::search::Located;
use evermint_server::key_file;
use tokio::time::timeout;
use tonic::Code;

use super::PROBE_TIMEOUT;
use super::directory::{ClusterDirectory, FORMER_KEK};

/// What the hosts say about the directory's keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyStatus {
    /// No replica responds.
    Unknown,
    /// They refuse the admin token.
    TokenRefused,
    /// They still need the former KEK.
    Replacing,
    /// They need no other KEK.
    Current,
}

impl ClusterDirectory<'_> {
    /// Fails if the cluster uses a KEK that is not in this directory.
    pub(super) async fn key_status(
        &self,
        gateway: Vec<String>,
        client: &ClientArgs,
    ) -> Result<KeyStatus> {
        let gateways = Gateways::new(&ClientArgs {
            gateway,
            tls_ca: Some(self.file(CA_CERTIFICATE)),
            admin_token_file: Some(self.file(ADMIN_TOKEN)),
            deadline: client.deadline,
            ..ClientArgs::default()
        })?;
        let kek = read_kek(&self.file(KEK))?.name();
        let call = gateways.read_unless(Code::Unauthenticated, v1::GetKeyStatusRequest::default());
        let mut others = match timeout(PROBE_TIMEOUT, call).await {
            Ok(Ok(Some(status))) => status.keks,
            Ok(Ok(None)) => return Ok(KeyStatus::TokenRefused),
            Ok(Err(_)) | Err(_) => return Ok(KeyStatus::Unknown),
        };
        others.retain(|key| key.name != kek);

        let former = read_kek(&self.file(FORMER_KEK)).ok().map(|kek| kek.name());
        let is_former = |key: &v1::KeyEncryptionKey| former.as_ref() == Some(&key.name);
        if let Some(used) = others
            .iter()
            .find(|key| key.data_keys > 0 && !is_former(key))
        {
            return Err(advised(
                format!(
                    "{} is the key {kek}, but the cluster uses the key {}",
                    self.file(KEK).display(),
                    used.name
                ),
                "use the newest copy of this directory; without one, move that file to a safe place for older backups, and copy the current key there from /etc/evermint/kek on a host",
            ));
        }
        let is_replacing = others
            .iter()
            .any(|key| is_former(key) && !key.needed_for.is_empty());
        Ok(if is_replacing {
            KeyStatus::Replacing
        } else {
            KeyStatus::Current
        })
    }

    /// Stops giving the hosts the former KEK.
    pub(super) fn retire_former_kek(&self) -> Result<()> {
        if self.file(FORMER_KEK).exists() {
            self.archive_kek(FORMER_KEK)?;
            fs::remove_file(self.file(FORMER_KEK))?;
        }
        Ok(())
    }

    pub(super) fn replace_kek(&self) -> Result<()> {
        self.archive_kek(KEK)?;
        self.copy(&self.file(KEK), FORMER_KEK)?;
        self.replace_secret(KEK)
    }

    /// Gives the file `name` a new random value.
    pub(super) fn replace_secret(&self, name: &str) -> Result<()> {
        let scratch = tempfile::tempdir_in(self.0)?;
        key_file::create(&scratch.path().join(name))?;
        self.copy(&scratch.path().join(name), name)
    }

    fn archive_kek(&self, name: &str) -> Result<()> {
        let path = self.file(name);
        self.copy(&path, &format!("{KEK}-{}", read_kek(&path)?.name()))
    }

    /// Reads a backup, and makes the earlier KEK that it needs the former one. Returns its settings.
    pub(super) async fn open_backup(&self, backup: &Located) -> Result<Option<String>> {
        let keyring = || anyhow::Ok(Keyring::new(read_kek(&self.file(KEK))?));
        let error = match backup.read(&Arc::new(keyring()?)).await {
            Ok((_, settings)) => return Ok(settings),
            Err(error) => error,
        };

        let files = fs::read_dir(self.0)?.flatten().map(|entry| entry.path());
        for path in files.filter(|path| is_earlier_kek(path)) {
            let keyring = keyring()?.with_former(read_kek(&path)?);
            if let Ok((_, settings)) = backup.read(&Arc::new(keyring)).await {
                self.retire_former_kek()?;
                self.copy(&path, FORMER_KEK)?;
                note(&format!(
                    "the backup needs the earlier key {}",
                    path.display()
                ));
                return Ok(settings);
            }
        }
        Err(error)
    }
}

fn is_earlier_kek(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.is_file() && name.starts_with(&format!("{KEK}-"))
}

fn read_kek(path: &Path) -> Result<Kek> {
    Kek::from_file(path, FileAccess::Any).with_context(|| format!("cannot use {}", path.display()))
}
