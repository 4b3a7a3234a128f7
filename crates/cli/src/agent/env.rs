//! `evermint agent env` and `evermint agent init`: the variables and files for a program that uses
//! a separately running agent, for example from a container.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf, absolute};
use std::time::Duration;

use anyhow::{Result, ensure};
use evermint_agent::{Config, prepare_state};
use evermint_client::{LoginRequired, Snapshot};
use evermint_core::hosts::AgentUrl;
use evermint_core::suggestion::quoted;
use evermint_environment::{RemoteAgent, write_program_files};
use evermint_process::input;
use evermint_process::stdio::{self, note};
use evermint_proto::v1;
use serde_json::json;

use super::options::{SANDBOX, explained};
use crate::common::context::ClientContext;
use crate::common::gateways::ClientArgs;
use crate::common::hints;

pub(super) const HELP: &str = "\
Prints placeholders, proxy settings and base URLs as NAME=VALUE. With \
                               --url they contain the sandbox's
secret, which works only at an agent, \
                               until the sandbox is deleted or you run `evermint sandbox revoke`.

Examples:
  evermint \
                               agent env --sandbox task-17 --url http://agent:7480 --files \
                               /etc/evermint-agent > task.env
      For docker run --env-file, or kubectl create secret generic --from-env-file.
  eval \"$(evermint agent env --sandbox agent-1 --shell)\"
      For a shell beside `evermint agent serve --sandbox agent-1`.";

/// The address of `agent serve` without --listen.
const SIDECAR_URL: &str = "http://127.0.0.1:7480";
/// Time to get the agent's CA certificates.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(clap::Args, Debug)]
pub struct AgentEnvArgs {
    /// The sandbox's name.
    #[arg(long, env = SANDBOX, value_name = "NAME")]
    sandbox: String,
    /// The agent's address as the program reaches it; a sidecar at http://127.0.0.1:7480 if not
    /// given.
    #[arg(long, value_parser = origin, value_name = "URL")]
    url: Option<String>,
    /// Leave out the secret, for a sidecar at --url. The sandbox's own token is then enough to
    /// authenticate.
    #[arg(long)]
    no_secret: bool,
    /// The path at which the program finds the `public` directory from `evermint agent init`.
    /// Without it, this command gets the agent's CA from --url, and writes these files to
    /// ./evermint-agent-files.
    #[arg(long, value_name = "DIR")]
    files: Option<PathBuf>,
    /// Print commands for a shell, with quotes.
    #[arg(long)]
    shell: bool,
}

#[derive(clap::Args, Debug)]
pub struct AgentInitArgs {
    /// The directory for ca.pem, which is kept if it exists, and for `public`.
    #[arg(long, default_value = "evermint-agent", value_name = "DIR")]
    state_dir: PathBuf,
    /// Additional certificate authorities in PEM that programs trust.
    #[arg(long, value_name = "FILE")]
    upstream_ca: Option<PathBuf>,
}

/// The URL with its port, since the default port of a proxy differs between programs.
fn origin(text: &str) -> Result<String> {
    let url: AgentUrl = text.parse().map_err(anyhow::Error::msg)?;
    Ok(url.as_str().to_owned())
}

impl AgentEnvArgs {
    pub(super) async fn run(self, client: &ClientArgs) -> Result<()> {
        let client = ClientContext::new(client)?;
        let url = self.url.as_deref().unwrap_or(SIDECAR_URL);
        let files = match &self.files {
            Some(dir) => Some(absolute(dir)?),
            None => fetch_files(url).await?,
        };
        let files = files.map(|dir| dir.display().to_string());

        let (variables, logins) = self.variables(&client, url, files).await?;
        for login in logins {
            hints::warn(&[LoginRequired::from(login).to_string()]);
        }

        if client.out.is_for_programs() {
            return client.out.show_as(&variables, |_| ());
        }
        stdio::write(&format_variables(&variables, self.shell)?)
    }

    /// Returns the variables, and the connectors that the sandbox's user still has to connect.
    async fn variables(
        &self,
        client: &ClientContext,
        url: &str,
        files: Option<String>,
    ) -> Result<(BTreeMap<String, String>, Vec<v1::LoginRequired>)> {
        if self.url.is_some() && !self.no_secret {
            let request = v1::IssueSandboxEnvironmentRequest {
                workspace: client.workspace.clone(),
                sandbox: self.sandbox.clone(),
                url: url.to_owned(),
                files: files.clone().unwrap_or_default(),
            };
            let issued = client.gateways.read(request).await?;
            return Ok((issued.variables, issued.logins));
        }

        // Derive the variables from the bundle instead. That is needed for a sidecar, whose caller
        // may have only the sandbox's own token.
        let request = v1::GetBundleRequest {
            workspace: client.workspace.clone(),
            sandbox: self.sandbox.clone(),
            ..Default::default()
        };
        let bundle = client
            .gateways
            .read(request)
            .await?
            .bundle
            .unwrap_or_default();
        let logins = bundle.logins.clone();
        let agent = RemoteAgent {
            url,
            secret: None,
            files: files.as_deref(),
        };
        Ok((agent.environment(&Snapshot::without_tokens(bundle)), logins))
    }
}

/// Downloads the agent's CA certificates, and writes the files that make programs trust them.
/// Returns their directory, or `None` if the agent cannot be reached from this machine.
async fn fetch_files(url: &str) -> Result<Option<PathBuf>> {
    let fetch = async {
        let http = evermint_net::http::client()
            .timeout(FETCH_TIMEOUT)
            .build()?;
        http.get(format!("{url}/ca-cert.pem"))
            .send()
            .await?
            .error_for_status()?
            .bytes()
            .await
    };
    let Ok(certificates) = fetch.await else {
        note(&format!(
            "warning: cannot get the agent's CA from {url}, so the program will not trust it for https; give --files"
        ));
        return Ok(None);
    };
    let dir = write_program_files(Path::new("evermint-agent-files"), &certificates)?;
    note(&format!(
        "the program needs the files in {} at this path",
        dir.display()
    ));
    Ok(Some(dir))
}

fn format_variables(variables: &BTreeMap<String, String>, is_for_shell: bool) -> Result<String> {
    let line = |(name, value): (&String, &String)| {
        if is_for_shell {
            return Ok(format!("export {name}={}\n", quoted(value)));
        }
        ensure!(
            !value.contains(char::is_control),
            "{name} has a line break or control character, which a file of variables cannot hold; use --shell or -o json"
        );
        if value.contains(|c| " \"$&'();<>\\`|".contains(c)) {
            note(&format!(
                "warning: a shell would interpret the value of {name}; use --shell for one"
            ));
        }
        Ok(format!("{name}={value}\n"))
    };
    variables.iter().map(line).collect()
}

impl AgentInitArgs {
    pub(super) fn run(self, client: &ClientArgs) -> Result<()> {
        let authorities = self.upstream_ca.as_deref().map(input::bundle).transpose()?;
        let config = Config {
            state_dir: self.state_dir,
            authorities: authorities.unwrap_or_default().into(),
            ..Config::default()
        };
        let (ca_file, files) = prepare_state(&config).map_err(explained)?;
        let (ca_file, files) = (ca_file.display().to_string(), files.display().to_string());
        client
            .output
            .show_as(&json!({"ca_file": ca_file, "files": files}), |page| {
                page.line(format!("for the agents only, as --ca-file: {ca_file}"));
                page.line(format!(
                    "for the programs, as --files of `agent env`: {files}"
                ));
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_cannot_add_a_variable_or_a_command() {
        let variables = BTreeMap::from([("A".to_owned(), "$(b)\nC=d".to_owned())]);
        assert!(format_variables(&variables, false).is_err());
        assert_eq!(
            format_variables(&variables, true).unwrap(),
            "export A='$(b)\nC=d'\n"
        );
    }
}
