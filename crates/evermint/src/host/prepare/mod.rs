//! `evermint cluster prepare`: creates the keys, certificates and settings of a cluster's hosts, and
//! a context.
//!
//! The command only writes files on this machine. `install.sh`, which each host gets in its folder,
//! does the rest there.

mod certificates;
mod directory;
mod host;
mod keys;
pub(crate) mod merge;
mod settings;
mod unit;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use certificates::Authority;
use directory::{ClusterDirectory, NAMES, SETTINGS};
use evermint_cli::common::gateways::ClientArgs;
use evermint_cli::common::out::Render;
use evermint_cli::context::prepared::{
    ADMIN_TOKEN, CA_CERTIFICATE, CA_KEY, KEK, PreparedCluster, RCLONE_CONFIG,
};
use evermint_core::id::Name;
use evermint_core::suggest;
use evermint_core::suggestion::{Suggestion, quoted};
use evermint_core::time::millis;
use evermint_core::version::FEATURE_LEVEL;
use evermint_process::exit::{advised, usage};
use evermint_process::input::read_file;
use evermint_process::stdio::note;
use evermint_report::page::{Page, absolute};
use evermint_server::backups::search::Located;
use evermint_server::settings::{Settings, file, is_of_host};
use futures::future::join_all;
use host::Host;
use keys::KeyStatus;
use serde::Serialize;
use settings::SharedSettings;
use tokio::time::timeout;

pub(crate) const EXAMPLES: &str = "\
Examples:
  evermint cluster prepare a b c
      A new cluster. Copy each folder and the program to its host, and run the folder's script there.
  evermint cluster prepare --add d
      Adds a host to the cluster of the current context.
  evermint cluster prepare b
      Renews the certificate of a host, or prepares its replacement.
  evermint cluster prepare --set limit.users=5000000
      Changes a setting of all hosts. Their scripts also install a newer program.
  evermint cluster prepare --restore
      After all hosts were lost, prepares new ones from the newest backup in `backup.remote`.

--context names the context, which is `team` by default.";

const SCRIPT: &str = include_str!("install.sh");

/// How long to wait for hosts that may not be running yet.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Args, Debug)]
pub struct PrepareArgs {
    /// Names or IP addresses at which both the clients and the other hosts reach each host.
    /// Default: all hosts of the cluster.
    #[arg(value_name = "HOST")]
    hosts: Vec<Host>,
    /// Add these new hosts to the cluster of the current context, and give them its keys.
    #[arg(long)]
    add: bool,
    /// The cluster's directory, for its keys and a folder per host. Default: that of the context,
    /// or ~/.config/evermint/clusters/team.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Another name for the certificates, such as that of a load balancer (repeatable). Hosts that
    /// you prepare later get it too.
    #[arg(long = "name", value_name = "HOST")]
    names: Vec<Host>,
    /// Settings for all hosts, in the format of evermint.toml. Hosts that you prepare later get
    /// them too.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Change one of those settings, such as issuers.allow_networks=10.20.0.0/16 (repeatable).
    /// Without a value, it gets its default.
    #[arg(long = "set", value_name = "NAME=VALUE")]
    assignments: Vec<String>,
    /// The configuration file of rclone for all hosts, which defines the remote in `backup.remote`.
    #[arg(long, value_name = "FILE")]
    rclone_config: Option<PathBuf>,
    /// Replace the key-encryption key. The directory keeps the old one, for older backups.
    #[arg(long, conflicts_with_all = ["hosts", "restore"])]
    new_kek: bool,
    /// Replace the admin token.
    #[arg(long, conflicts_with = "hosts")]
    new_admin_token: bool,
    /// Let the first host start from this backup, with its settings and a new admin token. Default:
    /// the newest one in `backup.remote`.
    #[arg(long, value_name = "BACKUP")]
    #[expect(clippy::option_option, reason = "clap's form of an optional value")]
    restore: Option<Option<PathBuf>>,
}

/// The result of the command.
#[derive(Serialize)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each selects a line of the output"
)]
struct Prepared {
    directory: PathBuf,
    context: String,
    gateways: Vec<String>,
    hosts: Vec<PreparedHost>,
    #[serde(skip)]
    is_current: bool,
    #[serde(skip)]
    is_new: bool,
    /// Whether the cluster is known to run, or is being restored.
    #[serde(skip)]
    exists: bool,
    #[serde(skip)]
    has_new_keys: bool,
}

#[derive(Serialize)]
struct PreparedHost {
    host: String,
    folder: PathBuf,
    certificate_expires_at_ms: u64,
}

impl PrepareArgs {
    /// Uses only the context's name and the output format of `client`.
    pub(crate) async fn run(self, client: &ClientArgs, is_context_given: bool) -> Result<()> {
        let context = client.context.as_deref().filter(|name| !name.is_empty());
        if let Some(Err(problem)) = context.map(str::parse::<Name>) {
            return Err(usage(format!("--context {problem}")));
        }
        let cluster = PreparedCluster::find(self.out.as_deref(), context)?;
        let directory = ClusterDirectory(&cluster.directory);

        // Read and check everything before the first file is written.
        let named = self.named_hosts(&directory)?;
        let all = BTreeSet::from_iter(directory.hosts().into_iter().chain(named.clone()));
        let all = Vec::from_iter(all);
        let stored_text = directory.text(SETTINGS)?;
        let (mut text, mut settings) = self.settings(&stored_text, &directory, &all).await?;
        let names = self.names(&directory)?;
        let urls = |settings: &SharedSettings, hosts: &[Host]| {
            Vec::from_iter(hosts.iter().map(|host| settings.url(host)))
        };

        let (is_new, has_kek) = (directory.is_new(), directory.file(KEK).exists());
        if self.add && is_new {
            return Err(usage(format!(
                "--add needs an existing cluster, and {} has none; name it with --context or --out",
                cluster.directory.display()
            )));
        }
        let is_chosen =
            self.add || self.restore.is_some() || self.out.is_some() || is_context_given;
        if !is_new && !is_chosen && all.len() > directory.hosts().len() {
            return Err(unknown_hosts(&cluster.context, &named));
        }

        let (status, is_running) = if is_new {
            directory.refuse_used_folders(&named)?;
            cluster.refuse_existing_context()?;
            (
                KeyStatus::Unknown,
                finds_cluster(&named, &settings, has_kek).await,
            )
        } else {
            directory.require_keys()?;
            let status = directory.key_status(urls(&settings, &all), client).await?;
            (status, status != KeyStatus::Unknown)
        };
        self.check_status(status, is_new, &directory)?;

        directory.check_remote(&settings, self.rclone_config.as_deref())?;

        let mut backup = None;
        if let Some(wanted) = &self.restore {
            let found = self
                .find_backup(wanted.as_deref(), &settings, &directory)
                .await?;
            if let Some(shared) = directory.open_backup(&found).await? {
                let of_host = file::flat(&text)?
                    .into_iter()
                    .filter(|(name, _)| is_of_host(name));
                let restored =
                    file::text(&file::flat(&shared)?.into_iter().chain(of_host).collect())?;
                (text, settings) = self.settings(&restored, &directory, &all).await?;
            }
            note(&format!("{} will start from {}", named[0], found.origin));
            backup = Some(found);
        }

        if is_new {
            directory.create_keys()?;
        }
        let ca = Authority::read(&directory.file(CA_CERTIFICATE), &directory.file(CA_KEY))?;
        self.store(&directory, status, &names)?;
        if text != stored_text {
            directory.write(SETTINGS, &text)?;
        }

        // A restore stays pending until the cluster runs.
        if is_running || backup.is_some() {
            directory.cancel_restore()?;
        }
        let pending = directory.pending_restore();
        if let Some(host) = &pending {
            note(&format!(
                "{host} will start from the backup of an earlier --restore"
            ));
        }

        let exists = is_running || backup.is_some() || pending.is_some();
        let mut hosts = Vec::new();
        for host in &named {
            let others = Vec::from_iter(all.iter().filter(|other| *other != host).cloned());
            let script = SCRIPT
                .replace("@OWN@", &settings.url(host))
                .replace("@OTHERS@", &urls(&settings, &others).join(","))
                .replace("@CLUSTER_EXISTS@", &exists.to_string())
                .replace("@VERSION@", env!("CARGO_PKG_VERSION"))
                .replace("@LEVEL@", &FEATURE_LEVEL.to_string())
                .replace(": @CHECKS@", &settings.needs.checks());
            let rank = all.iter().take_while(|other| *other != host).count();
            let api = ca.issue(host, &names, u32::try_from(rank)?)?;
            let backup = backup
                .as_ref()
                .filter(|_| hosts.is_empty())
                .map(|found| found.path.as_path());
            hosts.push(PreparedHost {
                host: host.to_string(),
                folder: directory.write_folder(host, &api, &settings, backup, &script)?,
                certificate_expires_at_ms: millis(api.expires_at.duration_since(UNIX_EPOCH)?),
            });
        }

        let registered = cluster.register(&urls(&settings, &named), &urls(&settings, &all))?;
        client.output.show(&Prepared {
            directory: cluster.directory.clone(),
            context: cluster.context.clone(),
            gateways: registered.gateways,
            hosts,
            is_current: registered.is_current,
            is_new,
            exists,
            has_new_keys: is_new || self.new_kek || self.new_admin_token || backup.is_some(),
        })
    }

    /// The hosts to prepare, sorted. There is at least one.
    fn named_hosts(&self, directory: &ClusterDirectory<'_>) -> Result<Vec<Host>> {
        let mut named = BTreeSet::new();
        if let Some(host) = self
            .hosts
            .iter()
            .find(|host| !named.insert((*host).clone()))
        {
            return Err(usage(format!("the host {host} is given twice")));
        }
        if named.is_empty() {
            named.extend(directory.hosts());
        }
        if named.is_empty() {
            let problem = format!(
                "{} has no hosts yet; name them, as in {}",
                directory.0.display(),
                suggest!("cluster prepare a b c")
            );
            return Err(usage(problem));
        }
        Ok(Vec::from_iter(named))
    }

    /// The settings in `--config`, or else the `earlier` ones, after `--set`: as text, and checked.
    async fn settings(
        &self,
        earlier: &str,
        directory: &ClusterDirectory<'_>,
        hosts: &[Host],
    ) -> Result<(String, SharedSettings)> {
        let (path, mut text) = match &self.config {
            Some(path) => (path.clone(), read_file(path)?),
            None => (directory.file(SETTINGS), earlier.to_owned()),
        };
        let place = || format!("in {}", path.display());
        file::flat(&text).with_context(place)?;
        for assignment in &self.assignments {
            text = settings::assign(&text, assignment)?;
        }
        let families = timeout(PROBE_TIMEOUT, join_all(hosts.iter().map(Host::needs_ipv6))).await;
        if hosts.iter().any(Host::is_ipv6) || families.is_ok_and(|needs| needs.contains(&true)) {
            text = settings::with_ipv6(&text)?;
        }

        let settings = SharedSettings::parse(&text, hosts);
        let settings = match (&self.restore, &self.assignments[..]) {
            (None, []) => settings.with_context(place)?,
            _ => settings.map_err(|error| {
                error.context("in the hosts' new settings, which --set changes")
            })?,
        };
        Ok((text, settings))
    }

    /// Refuses options that do not fit the state of the cluster.
    fn check_status(
        &self,
        status: KeyStatus,
        is_new: bool,
        directory: &ClusterDirectory<'_>,
    ) -> Result<()> {
        if self.restore.is_some() && status != KeyStatus::Unknown {
            return Err(advised(
                "a replica of this cluster is running, and a restore would create a second cluster",
                "replace the lost hosts instead; to return to a backup, stop all replicas first",
            ));
        }
        if self.new_kek && status != KeyStatus::Current {
            return Err(advised(
                "a new key needs a running cluster that has the present keys of this directory",
                format!(
                    "install all hosts, and wait until {} shows no other key as needed",
                    suggest!("keys status")
                ),
            ));
        }
        match status {
            KeyStatus::TokenRefused => note(&format!(
                "warning: the cluster refuses {}; install all hosts if that token is new, or else \
                 copy the current one there from /etc/evermint/admin-token on a host",
                directory.file(ADMIN_TOKEN).display()
            )),
            KeyStatus::Unknown if !is_new && self.restore.is_none() => {
                note("no replica has responded, so the keys were not compared with the cluster's");
            }
            KeyStatus::Unknown | KeyStatus::Replacing | KeyStatus::Current => {}
        }
        Ok(())
    }

    async fn find_backup(
        &self,
        wanted: Option<&Path>,
        shared: &SharedSettings,
        directory: &ClusterDirectory<'_>,
    ) -> Result<Located> {
        let stored = Some(directory.file(RCLONE_CONFIG)).filter(|file| file.exists());
        let places = Settings {
            backup_directory: Some(directory.0.to_owned()),
            backup_remote: shared.resolved.backup_remote.clone(),
            backup_rclone_config: self.rclone_config.clone().or(stored),
            ..Settings::default()
        };
        Located::find(&places, wanted).await
    }

    /// Writes the files and the keys that the options ask for.
    fn store(
        &self,
        directory: &ClusterDirectory<'_>,
        status: KeyStatus,
        names: &[Host],
    ) -> Result<()> {
        if let Some(path) = &self.rclone_config {
            directory.copy(path, RCLONE_CONFIG)?;
        }
        if !self.names.is_empty() {
            directory.write(
                NAMES,
                &String::from_iter(names.iter().map(|name| format!("{name}\n"))),
            )?;
        }
        if status == KeyStatus::Current {
            directory.retire_former_kek()?;
        }
        if self.new_kek {
            directory.replace_kek()?;
        }

        // The saved directory may have a token that was replaced since, because it had leaked.
        if self.new_admin_token || self.restore.is_some() {
            directory.replace_secret(ADMIN_TOKEN)?;
        }
        Ok(())
    }

    /// The names from `--name` and from earlier runs.
    fn names(&self, directory: &ClusterDirectory<'_>) -> Result<Vec<Host>> {
        let mut names = BTreeSet::from_iter(self.names.iter().cloned());
        for name in directory.text(NAMES)?.split_whitespace() {
            let path = directory.file(NAMES);
            let wrong = |problem| usage(format!("{name:?} in {}: {problem}", path.display()));
            names.insert(name.parse().map_err(wrong)?);
        }
        Ok(Vec::from_iter(names))
    }
}

/// The error for hosts that may be meant for a second cluster, which must not get this one's keys.
fn unknown_hosts(context: &str, hosts: &[Host]) -> anyhow::Error {
    let hosts = Vec::from_iter(hosts.iter().map(Host::to_string)).join(" ");
    let with = |option: &str| Suggestion::new(format!("cluster prepare {hosts} {option}"));
    advised(
        format!(
            "the cluster of context {context} does not have all of these hosts, so it is unclear whether they should get its keys"
        ),
        format!(
            "to add them to it, run {}; for a new cluster, run {}",
            with("--add"),
            with("--context NAME")
        ),
    )
}

/// Whether a directory that has only the KEK is made again for a cluster that runs on these hosts.
/// Without the KEK, it warns that the new one will not fit that cluster.
async fn finds_cluster(hosts: &[Host], settings: &SharedSettings, has_kek: bool) -> bool {
    let probes = hosts.iter().map(async |host| {
        let address = settings.api_address(host);
        let connected = timeout(PROBE_TIMEOUT, evermint_cli::doctor::connect(&address)).await;
        matches!(connected, Ok(Ok(()))).then_some(address)
    });
    let running = join_all(probes).await.into_iter().flatten().next();
    if let Some(address) = running.as_ref().filter(|_| !has_kek) {
        note(&format!(
            "warning: a server is already running at {address}, but these folders are for a new \
             cluster with new keys; to prepare a host of an existing cluster, give that cluster's \
             directory with --out"
        ));
    }
    running.is_some() && has_kek
}

impl Render for Prepared {
    fn render(&self, page: &mut Page) {
        page.table(&self.hosts, "", |host, _| {
            let expiry = absolute(host.certificate_expires_at_ms);
            vec![
                ("HOST", host.host.as_str().into()),
                ("FOLDER", host.folder.display().to_string().into()),
                ("CERTIFICATE EXPIRES", expiry.into()),
            ]
        });
        page.line("");
        page.line(format!(
            "context {}: {}",
            self.context,
            self.gateways.join(",")
        ));
        if !self.is_current {
            let command = suggest!("context use {}", &self.context);
            page.line(format!(
                "it is not the current context; {command} makes it so"
            ));
        }
        if self.has_new_keys {
            page.line(format!(
                "keep a copy of {} in a safe place: without its kek, no backup can be restored",
                self.directory.display()
            ));
        }

        page.line("");
        if !self.is_new && !self.exists {
            page.line("if no host is installed yet, give the first script --new-cluster");
        }
        page.line("next, copy the program and each folder to its host, and run the script there:");
        for (index, PreparedHost { host, folder, .. }) in self.hosts.iter().enumerate() {
            let folder = folder.display().to_string();
            let target = if host.contains(':') {
                format!("'[{host}]:'")
            } else {
                format!("{host}:")
            };
            let flag = if self.is_new && !self.exists && index == 0 {
                " --new-cluster"
            } else {
                ""
            };
            // A host that fails must keep the next one from restarting.
            let then = if index + 1 < self.hosts.len() {
                " &&"
            } else {
                ""
            };
            page.line(format!(
                "  scp -r \"$(command -v evermint)\" {} {target} && ssh -t {host} sudo sh {host}/install{flag}{then}",
                quoted(&folder)
            ));
        }
    }
}
