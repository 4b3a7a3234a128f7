//! `evermint credential docker`: the protocol of `docker-credential-helpers`. Docker reads errors
//! from standard output and compares some of them with fixed texts.

use std::process::ExitCode;

use anyhow::{Result, anyhow};
use evermint_process::{exit, stdio};
use serde_json::json;

use super::source::{CredentialSource, host_of, read_request, username};
use crate::common::gateways::ClientArgs;

/// The text by which docker knows that a registry has no credentials here.
const NOT_FOUND: &str = "credentials not found in native keychain";
/// The text for a request without a registry.
const NO_SERVER: &str = "no credentials server URL";

/// The name of Docker Hub in images, and in the configuration of podman.
pub(super) const HUB: &str = "docker.io";
/// The name by which docker looks up and asks for Docker Hub (`getAuthConfigKey` in docker/cli).
const HUB_KEY: &str = "https://index.docker.io/v1/";

#[derive(clap::Args, Debug)]
pub struct DockerArgs {
    #[command(flatten)]
    source: CredentialSource,
    /// The registry that gets the token, with its port if it has one. Other registries get nothing.
    #[arg(long, value_name = "HOST")]
    host: String,
    /// User name for the token. The default fits the registry.
    #[arg(long, value_name = "NAME")]
    username: Option<String>,
    /// The operation that docker asks for.
    #[arg(value_name = "get|store|erase|list|version")]
    operation: String,
}

impl DockerArgs {
    pub async fn run(self, client: &ClientArgs) -> Result<ExitCode> {
        match self.answer(client).await {
            Ok(answer) => {
                stdio::write(&answer)?;
                Ok(ExitCode::SUCCESS)
            }
            Err(error) => {
                stdio::write(&format!("{}\n", exit::in_one_line(&error)))?;
                Ok(ExitCode::FAILURE)
            }
        }
    }

    /// Carries out docker's operation, and returns what to write to standard output.
    async fn answer(&self, client: &ClientArgs) -> Result<String> {
        let name = self.username.as_deref();
        let name = name.unwrap_or_else(|| username(&registry(&self.host)));
        match self.operation.as_str() {
            "get" => {
                let server = read_server()?;
                if registry(&server) != registry(&self.host) {
                    return Err(anyhow!(NOT_FOUND));
                }
                let token = self.source.token(client).await?;
                let answer =
                    json!({ "ServerURL": server, "Username": name, "Secret": token.value() });
                Ok(format!("{answer}\n"))
            }
            // `docker login` stores the password that `get` gave it, `docker logout` erases it.
            // Evermint keeps the credential itself.
            "store" | "erase" => read_server().map(|_| String::new()),
            "list" => Ok(format!(
                "{}\n",
                json!({ keys(&registry(&self.host))[0]: name })
            )),
            "version" => Ok(format!("evermint {}\n", env!("CARGO_PKG_VERSION"))),
            other => Err(anyhow!("Unknown credential action `{other}`")),
        }
    }
}

/// The request: the address of a registry, or a JSON object for `store`.
fn read_server() -> Result<String> {
    match read_request("docker")?.trim() {
        "" => Err(anyhow!(NO_SERVER)),
        server => Ok(server.to_owned()),
    }
}

/// The host of a registry, which docker names with or without scheme and path.
pub(super) fn registry(server: &str) -> String {
    match host_of(server).as_str() {
        "index.docker.io"
        | "registry-1.docker.io"
        | "registry.hub.docker.com"
        | "hub.docker.com" => HUB.to_owned(),
        host => host.to_owned(),
    }
}

/// The names of a [`registry`] in `credHelpers`; docker's own is first.
pub(super) fn keys(registry: &str) -> Vec<&str> {
    match registry {
        HUB => vec![HUB_KEY, HUB],
        other => vec![other],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_is_known_by_its_host() {
        for server in ["ghcr.io", "https://ghcr.io", "https://ghcr.io/v1/"] {
            assert_eq!(registry(server), "ghcr.io");
        }
        for server in [HUB_KEY, "Docker.io", "registry-1.docker.io"] {
            assert_eq!(registry(server), HUB);
        }
        assert_eq!(registry("127.0.0.1:5000"), "127.0.0.1:5000");
    }
}
