//! `evermint support-bundle`: collects the status, settings, metrics and recent audit records of a
//! cluster in a tar archive that has no secrets. It works as far as it can when the cluster is
//! broken.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use evermint_cli::common::context::ClientContext;
use evermint_cli::common::gateways::ClientArgs;
use evermint_cli::common::queries;
use evermint_cli::context::GivenOptions;
use evermint_cli::keys;
use evermint_cli::refresh::refresh_status::{self, RefreshQuery};
use evermint_process::exit::usage;
use evermint_process::stdio;
use evermint_proto::v1;
use evermint_report::page::wall_ms;
use evermint_server::serve;
use evermint_server::settings::Settings;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;
use serde_json::{Value, json};

use super::doctor;

pub const EXAMPLES: &str = "\
The archive has the status of cluster and credentials, the newest audit records, metrics, the findings of
`evermint doctor`, and settings. It has no tokens, keys or material. Look at it before you send it: it names
hosts, providers and people.

Examples:
  evermint support-bundle --out evermint-support.tar.gz
  evermint support-bundle --out evermint-support.tar.gz --config /etc/evermint/evermint.toml
  kubectl exec evermint-0 -- evermint support-bundle --out - > evermint-support.tar.gz";

/// Number of audit records in the archive.
const AUDIT: u32 = 1_000;
/// Time for the metrics of the replica on this host.
const METRICS: Duration = Duration::from_secs(5);

#[derive(clap::Args, Debug)]
#[group(skip)]
pub struct SupportBundleArgs {
    /// The archive to write, which must not exist; - for standard output.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    #[command(flatten)]
    serve: serve::ServeArgs,
}

/// A tar archive. A part that cannot be read is replaced by its error.
struct Archive(tar::Builder<GzEncoder<Vec<u8>>>);

impl Archive {
    fn add(&mut self, name: &str, content: &[u8]) -> Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(wall_ms() / 1_000);
        let path = format!("evermint-support/{name}");
        let appended = self.0.append_data(&mut header, path, content);
        appended.context("cannot write the archive")
    }

    fn add_json(&mut self, name: &str, content: Result<impl Serialize>) -> Result<()> {
        let json = match content {
            Ok(content) => serde_json::to_vec_pretty(&content)?,
            Err(error) => serde_json::to_vec_pretty(&json!({ "error": format!("{error:#}") }))?,
        };
        self.add(name, &json)
    }
}

impl SupportBundleArgs {
    pub async fn run(self, client: &ClientArgs, given: &GivenOptions) -> Result<()> {
        let settings = evermint_personal::effective_settings(self.serve);
        let client = &doctor::client_for(&settings, client, given)?;

        let out = self.out;
        if out.as_os_str() == "-" {
            if io::stdout().is_terminal() {
                return Err(usage(
                    "the archive is binary data: redirect standard output, or give --out FILE",
                ));
            }
            let archive = Box::pin(Self::collect(settings, client)).await?;
            let mut stdout = io::stdout();
            let written = stdout.write_all(&archive).and_then(|()| stdout.flush());
            return written.context("cannot write the archive");
        }

        let cannot = || format!("cannot write {}", out.display());
        let mut file = File::create_new(&out).with_context(cannot)?;
        let archive = Box::pin(Self::collect(settings, client)).await?;
        let written = file.write_all(&archive).and_then(|()| file.sync_all());
        written.with_context(cannot)?;
        stdio::write(&format!("support bundle written to {}\n", out.display()))
    }

    /// Returns the compressed archive.
    async fn collect(settings: Result<Settings>, client: &ClientContext) -> Result<Vec<u8>> {
        let encoder = GzEncoder::new(Vec::new(), Compression::default());
        let mut archive = Archive(tar::Builder::new(encoder));
        let metrics = match &settings {
            Ok(settings) => metrics(settings).await,
            Err(_) => metrics(&Settings::default()).await,
        };
        let version = json!({ "version": env!("CARGO_PKG_VERSION"), "at_ms": wall_ms() });
        archive.add_json("version.json", Ok(version))?;
        let shown = settings
            .as_ref()
            .map_err(|error| anyhow::anyhow!("{error:#}"));
        archive.add_json("settings.json", shown.and_then(without_secrets))?;
        let workspaces = evermint_cli::doctor::workspaces(client).await;
        let findings = doctor::examine(settings, &workspaces, client).await;
        archive.add_json("doctor.json", Ok(findings))?;
        archive.add_json("cluster.json", queries::cluster(client).await)?;
        archive.add_json("keys.json", keys::status(client, false).await)?;
        let refreshes = refresh_status::list(&workspaces, RefreshQuery::default(), client).await;
        archive.add_json("refreshes.json", refreshes.map(|list| list.refreshes))?;
        archive.add_json("audit.json", audit(client).await)?;
        match metrics {
            Ok(text) => archive.add("metrics.txt", text.as_bytes())?,
            Err(error) => archive.add("metrics.txt", format!("# {error:#}\n").as_bytes())?,
        }
        let compressed = archive.0.into_inner().and_then(GzEncoder::finish);
        compressed.context("cannot write the archive")
    }
}

/// The settings without the arguments and variables of commands, which may contain secrets.
fn without_secrets(settings: &Settings) -> Result<Value> {
    let mut settings = serde_json::to_value(settings)?;
    for name in ["kek_command", "kek_former_command"] {
        if let Some(arguments) = settings[name].as_array_mut() {
            arguments.truncate(1);
        }
    }
    let commands = settings["exec_commands"].as_object();
    let names = commands.map_or_default(|commands| Vec::from_iter(commands.keys().cloned()));
    settings["exec_commands"] = json!(names);
    Ok(settings)
}

/// Fetches the metrics of the replica on this host.
async fn metrics(settings: &Settings) -> Result<String> {
    let http = evermint_net::http::client().timeout(METRICS).build()?;
    let url = format!("http://{}/metrics", settings.admin_listen);
    let answer = http.get(url).send().await?.error_for_status()?;
    Ok(answer.text().await?)
}

async fn audit(client: &ClientContext) -> Result<v1::ListAuditResponse> {
    let request = v1::ListAuditRequest {
        limit: AUDIT,
        newest: true,
        ..Default::default()
    };
    client.gateways.read(request).await
}
