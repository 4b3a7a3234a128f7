//! `evermint integrate`: the configuration with which another system gets its tokens from Evermint.
//!
//! Each system has a page in `docs/integrations`. The first code block of the page is the configuration, with names
//! of an example. This command prints it with the names of the caller.

use anyhow::{Context, Result};
use clap::ValueEnum;

use super::only_key;
use crate::cli::ClientContext;
use crate::exit::usage;
use crate::gateways::ClientArgs;
use crate::out;

const EXAMPLES: &str = "\
Examples:
  evermint client create prometheus --provider crm
      Prints the client_id for the next command, and the secret.
  evermint integrate prometheus --provider crm --client-id ID

docs/integrations has a page for each system.";

#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct IntegrateArgs {
    /// The other system.
    #[arg(value_enum)]
    system: System,
    /// Name of the provider.
    #[arg(long, value_name = "NAME")]
    provider: String,
    /// Key of the credential. Needed only if the provider has several.
    #[arg(long, value_name = "KEY")]
    credential_key: Option<String>,
    /// Id of the client with which the other system logs in: `evermint client create` prints it.
    #[arg(long, env = "EVERMINT_CLIENT_ID", value_name = "ID")]
    client_id: String,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum System {
    /// A gateway for sandboxes of AI agents.
    Openshell,
    /// A gateway for models and MCP servers.
    Litellm,
    /// A proxy, which adds the token to requests.
    Envoy,
    /// Monitoring: targets that need a token.
    Prometheus,
    /// An operator that writes tokens into Kubernetes secrets.
    ExternalSecrets,
    /// A collector whose exporters need a token.
    Opentelemetry,
}

/// The names in a configuration: address, host and port of the gateway, provider, key and client.
type TemplateValues<'a> = [&'a str; 6];

/// The names in the pages.
const EXAMPLE: TemplateValues<'static> = [
    "https://evermint.example.com:7443",
    "evermint.example.com",
    "7443",
    "my-crm",
    "CRM_TOKEN",
    "CLIENT_ID",
];

impl System {
    fn page(self) -> &'static str {
        match self {
            Self::Openshell => include_str!("../../../../docs/integrations/openshell.md"),
            Self::Litellm => include_str!("../../../../docs/integrations/litellm.md"),
            Self::Envoy => include_str!("../../../../docs/integrations/envoy.md"),
            Self::Prometheus => include_str!("../../../../docs/integrations/prometheus.md"),
            Self::ExternalSecrets => {
                include_str!("../../../../docs/integrations/external-secrets.md")
            }
            Self::Opentelemetry => include_str!("../../../../docs/integrations/opentelemetry.md"),
        }
    }

    /// Returns the first code block of the page, with other names.
    fn configuration(self, names: TemplateValues<'_>) -> String {
        let block = self.page().split("\n```").nth(1).unwrap_or_default();
        let (_, text) = block.split_once('\n').unwrap_or_default();
        // Replace in two steps, so that a new name may contain an example's name.
        let mark = |n: usize| format!("\0{n}\0");
        let marked = (0..EXAMPLE.len()).fold(text.to_owned(), |text, n| {
            text.replace(EXAMPLE[n], &mark(n))
        });
        let text = (0..EXAMPLE.len()).fold(marked, |text, n| text.replace(&mark(n), names[n]));
        text + "\n"
    }
}

impl IntegrateArgs {
    /// Prints the configuration.
    pub async fn run(self, client: &ClientArgs) -> Result<()> {
        let key = match self.credential_key {
            Some(key) => key,
            None => only_credential(&self.provider, client).await?,
        };
        let gateway = client.gateway.first().context("no gateway is given")?;
        let gateway = gateway.trim_end_matches('/');
        let url: reqwest::Url = gateway.parse().map_err(|_| {
            usage(format!(
                "{gateway:?} is not a gateway: write https://HOST:PORT"
            ))
        })?;
        let port = url.port_or_known_default().unwrap_or_default().to_string();
        let host = url.host_str().unwrap_or_default();
        let names = [gateway, host, &port, &self.provider, &key, &self.client_id];
        let mut text = self.system.configuration(names);
        // A replica on the same machine may have no TLS.
        if url.scheme() == "http"
            && let Some(tls) = text.find("    transport_socket:\n")
        {
            text.truncate(tls);
        }
        out::write(&text)
    }
}

/// The key of the only credential of a provider.
async fn only_credential(provider: &str, client: &ClientArgs) -> Result<String> {
    let found = super::provider::one(provider, false, &ClientContext::new(client)?).await?;
    let credentials = found.provider.unwrap_or_default().credentials;
    only_key(provider, credentials.into_iter().map(|c| c.key))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: TemplateValues<'static> =
        ["https://a.test:17443", "a.test", "17443", "p", "K", "c"];

    #[test]
    fn each_page_has_a_configuration_that_takes_other_names() {
        for system in System::value_variants() {
            let example = system.configuration(EXAMPLE);
            assert!(system.page().contains(&example), "{system:?}");
            let text = system.configuration(NAMES);
            for needed in ["https://a.test:17443/", "p/K", "c"] {
                assert!(text.contains(needed), "{system:?} has no {needed}: {text}");
            }
            for left in EXAMPLE[3..].iter().chain(&EXAMPLE[..2]) {
                assert!(!text.contains(left), "{system:?} still has {left}: {text}");
            }
        }
    }
}
