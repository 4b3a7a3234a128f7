//! The options that all client commands share, and the TLS files that they name.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use clap::Args;
use evermint_process::duration::Time;
use evermint_process::exit::usage;
use evermint_tls::{ClientConfigs, ClientFiles, Files};
use rustls::sign::CertifiedKey;

use crate::common::out::OutputFormat;

/// Connection, workspace and output format of client commands.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Client options")]
pub struct ClientArgs {
    /// Context that supplies the gateway, CA, credentials and workspace; empty for none. The flag
    /// takes precedence over EVERMINT_GATEWAY. Default: EVERMINT_CONTEXT, or the current context if
    /// no gateway is given.
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// URLs of the replicas' API, separated by commas. If one cannot be reached, the next one is
    /// tried.
    #[arg(
        long,
        global = true,
        value_delimiter = ',',
        default_value = "http://127.0.0.1:7443",
        value_name = "URL,…"
    )]
    pub gateway: Vec<String>,
    /// The workspace to operate in.
    #[arg(long, global = true, default_value = "default", value_name = "NAME")]
    pub workspace: String,
    /// Format of the output.
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        default_value_t,
        value_name = "FORMAT"
    )]
    pub output: OutputFormat,
    /// File with your personal token, the admin token, or a token from your OpenID provider; it is
    /// read for each call. For `serve`, this sets the admin token that the replica accepts.
    #[arg(long, global = true, value_name = "FILE")]
    pub admin_token_file: Option<PathBuf>,
    /// Certificate authority of the gateways in PEM; the system's authorities if not given.
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Client certificate of the operator in PEM, for gateways that ask for one.
    #[arg(long, global = true, requires = "client_key", value_name = "FILE")]
    pub client_cert: Option<PathBuf>,
    /// Private key of the client certificate, in PEM.
    #[arg(long, global = true, requires = "client_cert", value_name = "FILE")]
    pub client_key: Option<PathBuf>,
    /// Timeout for each call to the cluster.
    #[arg(long, global = true, default_value = "30s", value_name = "TIME")]
    pub deadline: Time,
    /// Whether destructive calls report their cluster on standard error.
    #[arg(skip)]
    pub reports_cluster: bool,
    /// With any of these, the command must not change anything.
    #[arg(skip)]
    pub conflicts: Vec<Conflict>,
}

/// Two sources disagree about the workspace or the identity of a command, and either could be
/// meant.
#[derive(Clone, Debug)]
pub struct Conflict {
    /// Names both sources and their values.
    pub(crate) values: String,
    /// The flag that settles it.
    pub(crate) flag: &'static str,
}

/// Fails if a command that is about to change something has conflicts.
pub(super) fn refuse_conflicts(conflicts: &[Conflict]) -> Result<()> {
    if conflicts.is_empty() {
        return Ok(());
    }

    let described = conflicts
        .iter()
        .map(|Conflict { values, flag }| format!("{values}; choose one with {flag}"));
    Err(usage(format!(
        "nothing was changed: {}",
        Vec::from_iter(described).join("; also, ")
    )))
}

impl ClientArgs {
    /// The options with which a command in a configuration file reaches the same gateways. Paths
    /// are absolute, because other programs run the command in any directory.
    ///
    /// # Errors
    /// If the options have conflicts, or the current directory is unknown.
    pub fn options(&self) -> Result<Vec<String>> {
        refuse_conflicts(&self.conflicts)?;

        let gateways = self.gateway.iter().flat_map(|url| ["--gateway", url]);
        let mut options: Vec<String> = gateways.map(str::to_owned).collect();
        options.extend(["--workspace".to_owned(), self.workspace.clone()]);
        for (name, path) in [
            ("--tls-ca", &self.tls_ca),
            ("--client-cert", &self.client_cert),
            ("--client-key", &self.client_key),
            ("--admin-token-file", &self.admin_token_file),
        ] {
            if let Some(path) = path {
                options.extend([name.to_owned(), absolute(path)?]);
            }
        }
        Ok(options)
    }

    /// Reads the certificate that a client of the gateways presents, and its key.
    ///
    /// # Errors
    /// If a file cannot be read, or the key belongs to another certificate.
    pub fn identity(&self) -> Result<Option<Arc<CertifiedKey>>> {
        let Some(files) = self.identity_files() else {
            return Ok(None);
        };
        let material = files.read().context("cannot use the client certificate")?;
        if let Some(problem) = material.client_problem() {
            evermint_process::stdio::note(&format!("warning: the client certificate {problem}"));
        }
        Ok(Some(material.identity))
    }

    fn identity_files(&self) -> Option<Files> {
        Some(Files {
            certificate: self.client_cert.clone()?,
            key: self.client_key.clone()?,
            ca: None,
        })
    }

    /// Reads the certificate authority of the gateways, in PEM.
    pub fn authority(&self) -> Result<Option<Vec<u8>>> {
        let pem = self
            .tls_ca
            .as_deref()
            .map(evermint_process::input::bundle)
            .transpose();
        // The exit code is that of a failure, as for the other files of a login.
        let failed = |error| anyhow::anyhow!("cannot use the certificate authority: {error}");
        Ok(pem.map_err(failed)?.map(String::into_bytes))
    }

    /// Returns the TLS configuration for calls to gateways: the trusted authorities, and the client
    /// certificate.
    pub fn tls(&self) -> Result<ClientConfigs> {
        let files = ClientFiles {
            ca: self.tls_ca.clone(),
            identity: self.identity_files(),
        };
        evermint_tls::following(self.authority()?.as_deref(), self.identity()?, &files)
            .context("cannot set up TLS")
    }
}

/// A path as text that is valid in any directory.
///
/// # Errors
/// If the current directory is unknown.
pub fn absolute(path: &Path) -> Result<String> {
    let path = std::path::absolute(path).context("cannot find the current directory")?;
    Ok(path.display().to_string())
}
