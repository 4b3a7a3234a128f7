//! `evermint cluster prepare`: creates the keys, certificates and settings of a cluster's hosts, and
//! a context.
//!
//! The command only writes files on this machine. `install.sh`, which each host gets in its folder,
//! does the rest there.

mod certificates;
mod directory;
mod host;
mod settings;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use certificates::Authority;
use directory::{ClusterDirectory, KEK, NAMES, SETTINGS};
use evermint_cli::common::gateways::{ClientArgs, Gateways};
use evermint_cli::common::out::Render;
use evermint_cli::context::prepared::{ADMIN_TOKEN, CA_CERTIFICATE, CA_KEY, PreparedCluster};
use evermint_core::id::Name;
use evermint_core::suggest;
use evermint_core::suggestion::{Suggestion, quoted};
use evermint_core::time::millis;
use evermint_process::exit::{advised, usage};
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_report::page::{Page, absolute};
use evermint_seal::{FileAccess, Kek};
use futures::future::join_all;
use host::Host;
use serde::Serialize;
use settings::SharedSettings;
use tokio::time::timeout;
use tonic::Code;

pub(crate) const EXAMPLES: &str = "\
Examples:
  evermint cluster prepare a b c
      A new cluster. Copy each folder and the program to its host, and run the folder's script there.
  evermint cluster prepare --add d
      Adds a host to the cluster of the current context.
  evermint cluster prepare b
      Renews the certificate of a host, or prepares its replacement.

--context names the context, which is `team` by default. Existing keys are never replaced.";

const SCRIPT: &str = include_str!("install.sh");

/// How long to wait for hosts that may not be running yet.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Args, Debug)]
pub struct PrepareArgs {
    /// Names or IP addresses at which both the clients and the other hosts reach each host.
    #[arg(required = true, value_name = "HOST")]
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
}

/// The result of the command.
#[derive(Serialize)]
struct Prepared {
    directory: PathBuf,
    context: String,
    gateways: Vec<String>,
    hosts: Vec<PreparedHost>,
    #[serde(skip)]
    is_current: bool,
    /// Whether the keys were created by this run.
    #[serde(skip)]
    is_new: bool,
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
        let named = self.distinct_hosts()?;
        let all = BTreeSet::from_iter(directory.hosts().into_iter().chain(named.clone()));
        let all = Vec::from_iter(all);
        let (settings_text, settings) = self.settings(&directory, &all)?;
        let names = self.names(&directory)?;
        let urls = |hosts: &[Host]| Vec::from_iter(hosts.iter().map(|host| settings.url(host)));

        let is_new = directory.is_new();
        if self.add && is_new {
            return Err(usage(format!(
                "--add needs an existing cluster, and {} has none; name it with --context or --out",
                cluster.directory.display()
            )));
        }
        let is_chosen = self.add || self.out.is_some() || is_context_given;
        if !is_new && !is_chosen && !directory.hosts().iter().any(|host| named.contains(host)) {
            return Err(unknown_hosts(&cluster.context, &named));
        }

        let mut is_running = false;
        if is_new {
            directory.refuse_used_folders(&named)?;
            cluster.refuse_existing_context()?;
            warn_of_running_hosts(&named, &settings).await;
            directory.create_keys()?;
        } else {
            directory.require_keys()?;
            is_running = check_keys(&directory, urls(&all), client).await?;
        }
        let ca = Authority::read(&directory.file(CA_CERTIFICATE), &directory.file(CA_KEY))?;

        if self.config.is_some() {
            directory.write(SETTINGS, &settings_text)?;
            if is_running {
                note(
                    "hosts that are already installed keep their settings; edit /etc/evermint/evermint.toml there",
                );
            }
        }
        if !self.names.is_empty() {
            let lines = String::from_iter(names.iter().map(|name| format!("{name}\n")));
            directory.write(NAMES, &lines)?;
        }

        let mut hosts = Vec::new();
        for (rank, host) in (0..).zip(&all).filter(|(_, host)| named.contains(host)) {
            let others = Vec::from_iter(all.iter().filter(|other| *other != host).cloned());
            let script = SCRIPT
                .replace("@OWN@", &settings.url(host))
                .replace("@OTHERS@", &urls(&others).join(","))
                .replace("@CLUSTER_EXISTS@", &is_running.to_string());
            let api = ca.issue(host, &names, rank)?;
            hosts.push(PreparedHost {
                host: host.to_string(),
                folder: directory.write_folder(host, &api, &settings.file_for(host), &script)?,
                certificate_expires_at_ms: millis(api.expires_at.duration_since(UNIX_EPOCH)?),
            });
        }

        let registered = cluster.register(&urls(&named), &urls(&all))?;
        client.output.show(&Prepared {
            directory: cluster.directory.clone(),
            context: cluster.context.clone(),
            gateways: registered.gateways,
            hosts,
            is_current: registered.is_current,
            is_new,
        })
    }

    fn distinct_hosts(&self) -> Result<Vec<Host>> {
        let mut seen = BTreeSet::new();
        match self.hosts.iter().find(|host| !seen.insert(*host)) {
            Some(host) => Err(usage(format!("the host {host} is given twice"))),
            None => Ok(self.hosts.clone()),
        }
    }

    /// The settings from `--config` or from an earlier run, as text and checked.
    fn settings(
        &self,
        directory: &ClusterDirectory<'_>,
        hosts: &[Host],
    ) -> Result<(String, SharedSettings)> {
        let (path, text) = match &self.config {
            Some(path) => {
                let text = evermint_files::read_text(path, evermint_files::TEXT_MAX)
                    .map_err(|error| usage(format!("cannot read {}: {error}", path.display())))?;
                (path.clone(), text.to_string())
            }
            None => (directory.file(SETTINGS), directory.text(SETTINGS)?),
        };
        let settings = SharedSettings::parse(&text, hosts);
        let settings = settings.with_context(|| format!("in {}", path.display()))?;
        Ok((text, settings))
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
            "the cluster of context {context} has none of these hosts, so it is unclear whether they should get its keys"
        ),
        format!(
            "to add them to it, run {}; for a new cluster, run {}",
            with("--add"),
            with("--context NAME")
        ),
    )
}

/// New keys do not fit a cluster that is already running on these hosts.
async fn warn_of_running_hosts(hosts: &[Host], settings: &SharedSettings) {
    let probes = hosts.iter().map(async |host| {
        let address = settings.api_address(host);
        let connected = timeout(PROBE_TIMEOUT, evermint_cli::doctor::connect(&address)).await;
        matches!(connected, Ok(Ok(()))).then_some(address)
    });
    if let Some(address) = join_all(probes).await.into_iter().flatten().next() {
        note(&format!(
            "warning: a server is already running at {address}, but these folders are for a new \
             cluster with new keys; to prepare a host of an existing cluster, give that cluster's \
             directory with --out"
        ));
    }
}

/// Compares the directory's KEK and admin token with those of the cluster, which may have replaced
/// them. Returns whether the cluster has responded.
async fn check_keys(
    directory: &ClusterDirectory<'_>,
    gateway: Vec<String>,
    client: &ClientArgs,
) -> Result<bool> {
    let (kek_file, token_file) = (directory.file(KEK), directory.file(ADMIN_TOKEN));
    let kek = Kek::from_file(&kek_file, FileAccess::Any)
        .with_context(|| format!("cannot use {}", kek_file.display()))?;
    let gateways = Gateways::new(&ClientArgs {
        gateway,
        tls_ca: Some(directory.file(CA_CERTIFICATE)),
        admin_token_file: Some(token_file.clone()),
        deadline: client.deadline,
        ..ClientArgs::default()
    })?;

    let call = gateways.read_unless(Code::Unauthenticated, v1::GetKeyStatusRequest::default());
    let keks = match timeout(PROBE_TIMEOUT, call).await {
        Ok(Ok(Some(status))) => status.keks,
        Ok(Ok(None)) => {
            note(&format!(
                "warning: the cluster refuses {}, so a new host cannot join with it; copy the \
                 current token there from /etc/evermint/admin-token on a host, and run this \
                 command again",
                token_file.display()
            ));
            return Ok(true);
        }
        Ok(Err(_)) | Err(_) => {
            note("no replica has responded, so the keys were not compared with the cluster's");
            return Ok(false);
        }
    };

    match keks
        .iter()
        .find(|key| key.data_keys > 0 && key.name != kek.name())
    {
        Some(needed) => Err(advised(
            format!(
                "{} is the key {}, but the cluster uses the key {}",
                kek_file.display(),
                kek.name(),
                needed.name
            ),
            "move that file to a safe place for older backups, and copy the current key there from /etc/evermint/kek on a host; if the key is being replaced, finish that first",
        )),
        None => Ok(true),
    }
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
        if self.is_new {
            page.line(format!(
                "keep a copy of {} in a safe place: without its kek, no backup can be restored",
                self.directory.display()
            ));
        }

        page.line("");
        page.line("next, copy the program and each folder to its host, and run the script there:");
        for (index, PreparedHost { host, folder, .. }) in self.hosts.iter().enumerate() {
            let folder = folder.display().to_string();
            let target = if host.contains(':') {
                format!("'[{host}]:'")
            } else {
                format!("{host}:")
            };
            let flag = if self.is_new && index == 0 {
                " --new-cluster"
            } else {
                ""
            };
            page.line(format!(
                "  scp -r \"$(command -v evermint)\" {} {target} && ssh -t {host} sudo sh {host}/install{flag}",
                quoted(&folder)
            ));
        }
    }
}
