//! Keeps the context of a cluster that `evermint cluster prepare` has set up.
//!
//! A context belongs to such a cluster if its CA file is the one in the cluster's directory.

use std::path::{Path, PathBuf};

use anyhow::Result;
use evermint_core::id::Name;
use evermint_core::suggest;
use evermint_process::exit::advised;

use super::membership::lists;
use super::store::{Contexts, StoredContext};

/// The certificate of the API's CA, in a cluster's directory.
pub const CA_CERTIFICATE: &str = "ca.crt";
/// The private key of that CA.
pub const CA_KEY: &str = "ca.key";
/// The key-encryption key. The files of earlier ones have names that begin the same.
pub const KEK: &str = "kek";
/// The configuration of rclone, with the credentials of the storage for backups.
pub const RCLONE_CONFIG: &str = "rclone.conf";
/// The admin token.
pub const ADMIN_TOKEN: &str = "admin-token";
/// The script that makes a subdirectory the folder of a host.
pub const INSTALL_SCRIPT: &str = "install";

const DEFAULT_NAME: &str = "team";

/// The directory and the context of a cluster. Neither has to exist yet.
pub struct PreparedCluster {
    pub directory: PathBuf,
    pub context: String,
}

/// The state of a context after [`PreparedCluster::register`].
pub struct Registered {
    pub gateways: Vec<String>,
    pub is_current: bool,
}

impl PreparedCluster {
    /// Completes a directory and the name of a context from each other. Without either, the cluster
    /// is that of the current context, if it was prepared.
    ///
    /// # Errors
    /// If the context belongs to another cluster.
    pub fn find(directory: Option<&Path>, context: Option<&str>) -> Result<Self> {
        let all = Contexts::load()?;
        let directory_of = |name: &str| prepared_directory(all.contexts.get(name)?);

        let directory = match directory {
            Some(given) => std::path::absolute(given)?,
            None => match context.or(all.current.as_deref()).and_then(directory_of) {
                Some(known) => known,
                None => default_directory(context.unwrap_or(DEFAULT_NAME))?,
            },
        };
        let context = match context {
            Some(given) => given.to_owned(),
            None => name_for(&directory, &all),
        };

        let cluster = Self { directory, context };
        cluster.refuse_foreign_context(&all)?;
        Ok(cluster)
    }

    /// Creates the context with the URLs of `all` hosts, or adds the `prepared` ones to it. A
    /// context that lists none of the hosts is left as it is, since it points to a load balancer.
    pub fn register(&self, prepared: &[String], all: &[String]) -> Result<Registered> {
        let contexts = Contexts::change(|contexts| {
            self.refuse_foreign_context(contexts)?;
            if contexts.contexts.is_empty() {
                contexts.current = Some(self.context.clone());
            }

            let entry = contexts.contexts.entry(self.context.clone());
            let stored = entry.or_insert_with(|| StoredContext {
                gateway: all.to_vec(),
                workspace: Some("default".to_owned()),
                tls_ca: Some(self.directory.join(CA_CERTIFICATE)),
                admin_token_file: Some(self.directory.join(ADMIN_TOKEN)),
                client_cert: None,
                client_key: None,
            });
            if all.iter().any(|url| lists(&stored.gateway, url)) {
                for url in prepared {
                    if !lists(&stored.gateway, url) {
                        stored.gateway.push(url.clone());
                    }
                }
            }
            Ok(())
        })?;

        Ok(Registered {
            gateways: contexts.named(&self.context)?.gateway.clone(),
            is_current: contexts.current.as_ref() == Some(&self.context),
        })
    }

    /// For a directory without keys. If its context exists, the directory was moved or lost, and new
    /// keys would not fit the cluster.
    pub fn refuse_existing_context(&self) -> Result<()> {
        if !Contexts::load()?.contexts.contains_key(&self.context) {
            return Ok(());
        }
        Err(advised(
            format!(
                "the context {} uses the CA in {}, which is missing",
                self.context,
                self.directory.display()
            ),
            format!(
                "put the directory back; to start again with new keys, first run {}",
                suggest!("context delete {}", &self.context)
            ),
        ))
    }

    fn refuse_foreign_context(&self, all: &Contexts) -> Result<()> {
        match all.contexts.get(&self.context) {
            Some(stored) if !belongs_to(stored, &self.directory) => Err(advised(
                format!(
                    "the context {} exists, and does not use the CA in {}",
                    self.context,
                    self.directory.display()
                ),
                "for a new cluster, choose another name with --context NAME; for an existing one, give its directory with --out",
            )),
            Some(_) | None => Ok(()),
        }
    }
}

/// The folders of the hosts in a cluster's directory, sorted.
pub fn host_folders(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut folders = Vec::from_iter(entries.map(|entry| entry.path()));
    folders.retain(|folder| {
        folder.join(INSTALL_SCRIPT).is_file() && folder.join("evermint.toml").is_file()
    });
    folders.sort();
    folders
}

/// The keys and the hosts' folders of all prepared clusters.
pub(crate) fn secrets() -> Vec<PathBuf> {
    let all = Contexts::load().unwrap_or_default();
    let mut secrets = Vec::new();
    for directory in all.contexts.values().filter_map(prepared_directory) {
        secrets.extend(host_folders(&directory));
        secrets.extend([CA_KEY, KEK, RCLONE_CONFIG].map(|name| directory.join(name)));

        let entries = std::fs::read_dir(&directory)
            .into_iter()
            .flatten()
            .flatten();
        let earlier_keks =
            entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(KEK));
        secrets.extend(earlier_keks.map(|entry| entry.path()));
    }
    secrets
}

fn prepared_directory(context: &StoredContext) -> Option<PathBuf> {
    let directory = context.tls_ca.as_ref()?.parent()?;
    (!host_folders(directory).is_empty()).then(|| directory.to_owned())
}

fn belongs_to(context: &StoredContext, directory: &Path) -> bool {
    let resolved = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let ca = context.tls_ca.as_deref().map(resolved);
    ca == Some(resolved(&directory.join(CA_CERTIFICATE)))
}

/// Beside the contexts, which `agent run --isolate` hides.
fn default_directory(context: &str) -> Result<PathBuf> {
    let contexts = super::directory()
        .ok_or_else(|| advised("cannot find the home directory", "set HOME, or give --out"))?;
    Ok(contexts.join("clusters").join(context))
}

/// The context that uses `directory`, preferably the current one, or else the directory's name.
fn name_for(directory: &Path, all: &Contexts) -> String {
    let mut names = all.current.iter().chain(all.contexts.keys());
    let is_its = |name: &&String| all.named(name).is_ok_and(|c| belongs_to(c, directory));
    if let Some(known) = names.find(is_its) {
        return known.clone();
    }

    let name = directory.file_name().and_then(|name| name.to_str());
    let name = name.filter(|name| name.parse::<Name>().is_ok());
    name.unwrap_or(DEFAULT_NAME).to_owned()
}
