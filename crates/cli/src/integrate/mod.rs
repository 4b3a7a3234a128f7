//! `evermint integrate`: the configuration with which another system gets its tokens from Evermint.
//!
//! Each service has a page in `docs/guides/integrations`. The first code block of the page is the
//! configuration, with names of an example. This command prints it with the names of the caller.
//! OpenShell's is generated from the provider's profile instead.
//!
//! Coding agents get their tokens from `evermint agent run`; their pages are in
//! `docs/guides/agents`.

mod agents;
mod api;
mod openshell;
mod template;
mod trust;
mod variables;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use agents::{CodingAgent, McpServer};
use anyhow::{Context, Result};
use api::ProviderApi;
use clap::ValueEnum;
use evermint_core::profile::binding::Binding;
use evermint_process::exit::usage;
use evermint_process::stdio;
use evermint_proto::v1;
use trust::Verifier;

use crate::common::context::ClientContext;
use crate::common::gateways::ClientArgs;
use crate::common::{hints, only_key};

const EXAMPLES: &str = "\
Examples:
  evermint client create prometheus --provider crm
      Prints the client_id for the next command, and the secret.
  evermint integrate prometheus --provider crm --client-id ID
  evermint integrate aws --provider my-aws
      Prints the commands that make AWS trust a provider with --identity cluster.
  evermint integrate codex
      Sends the model calls of Codex to the routes of `evermint agent run`.
  evermint integrate claude-code --provider notes --url https://mcp.example.com/mcp
      Connects Claude Code to an MCP server, with the provider's token.

docs/guides/integrations has a page for each service, and docs/guides/agents covers the coding agents.";

/// The example MCP server in the page about LiteLLM.
const EXAMPLE_MCP_URL: &str = "https://mcp.example.com/mcp";

/// Longest wait for a provider's endpoints. With `--credential-key`, the command also works without
/// a cluster.
const ENDPOINTS_TIMEOUT: Duration = Duration::from_secs(3);

/// The systems that log in as a client.
const SERVICES: [(&str, &str); 6] = [
    ("system", "openshell"),
    ("system", "litellm"),
    ("system", "envoy"),
    ("system", "prometheus"),
    ("system", "external-secrets"),
    ("system", "opentelemetry"),
];

#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct IntegrateArgs {
    /// The system to configure.
    #[arg(value_enum)]
    system: System,
    /// Name of the provider. Required for a service; for a coding agent, the provider of an MCP
    /// server.
    #[arg(long, value_name = "NAME", required_if_eq_any(SERVICES))]
    provider: Option<String>,
    /// Key of the credential. Needed only if the provider has several; OpenShell gets all by default.
    #[arg(long, value_name = "KEY")]
    credential_key: Option<String>,
    /// Id of the client that the service authenticates as, from `evermint client create`.
    #[arg(
        long,
        env = "EVERMINT_CLIENT_ID",
        value_name = "ID",
        required_if_eq_any(SERVICES)
    )]
    client_id: Option<String>,
    /// URL of the MCP server, by default /mcp at the provider's host. For OpenShell: of the API, by
    /// default the provider's endpoints.
    #[arg(long, value_name = "URL")]
    url: Option<url::Url>,
    /// For OpenShell: authenticate each sandbox with its SPIFFE token instead of a secret.
    #[arg(long)]
    token_grant: bool,

    /// For OpenShell: a program in the sandbox that may call the API (repeatable). `*` matches within
    /// a name. By default those of the profile, or else curl, git, gh, node and python3.
    #[arg(long, value_name = "PATH")]
    binary: Vec<String>,
    /// The model that the coding agent requests. It should match a route.
    #[arg(long, value_name = "MODEL", conflicts_with_all = ["provider", "url"])]
    model: Option<String>,
    /// For a coding agent: the command of a stdio MCP server that calls the provider's API.
    #[arg(last = true, requires = "provider", conflicts_with_all = ["url", "token_grant", "binary"], value_name = "COMMAND")]
    stdio_server: Vec<String>,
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
    /// Anthropic's coding agent: MCP servers.
    ClaudeCode,
    /// OpenAI's coding agent: models and MCP servers.
    Codex,
    /// Google's coding agent: models and MCP servers.
    GeminiCli,
    /// A coding agent for any model: models and MCP servers.
    Opencode,
    /// Make the issuer of an existing provider trust the cluster, for --identity cluster.
    Trust,
    /// Make AWS trust the cluster, even before the provider exists.
    Aws,
    /// Make Google Cloud trust the cluster.
    Google,
    /// Make Microsoft Entra trust the cluster.
    Azure,
    /// Make Anthropic trust the cluster.
    Anthropic,
    /// Make OpenAI trust the cluster.
    Openai,
}

enum Kind {
    /// Logs in as an OAuth client. Contains its page.
    Service(&'static str),
    Openshell,
    Agent(CodingAgent),
    /// Verifies the cluster's assertions; `None` for the provider's issuer.
    Verifier(Option<Verifier>),
}

impl System {
    fn kind(self) -> Kind {
        Kind::Service(match self {
            Self::Openshell => return Kind::Openshell,
            Self::Litellm => include_str!("../../../../docs/guides/integrations/litellm.md"),
            Self::Envoy => include_str!("../../../../docs/guides/integrations/envoy.md"),
            Self::Prometheus => include_str!("../../../../docs/guides/integrations/prometheus.md"),
            Self::ExternalSecrets => {
                include_str!("../../../../docs/guides/integrations/external-secrets.md")
            }
            Self::Opentelemetry => {
                include_str!("../../../../docs/guides/integrations/opentelemetry.md")
            }
            Self::Trust => return Kind::Verifier(None),
            Self::Aws => return Kind::Verifier(Some(Verifier::Aws)),
            Self::Google => return Kind::Verifier(Some(Verifier::Google)),
            Self::Azure => return Kind::Verifier(Some(Verifier::Azure)),
            Self::Anthropic => return Kind::Verifier(Some(Verifier::Anthropic)),
            Self::Openai => return Kind::Verifier(Some(Verifier::Openai)),
            Self::ClaudeCode => return Kind::Agent(CodingAgent::ClaudeCode),
            Self::Codex => return Kind::Agent(CodingAgent::Codex),
            Self::GeminiCli => return Kind::Agent(CodingAgent::GeminiCli),
            Self::Opencode => return Kind::Agent(CodingAgent::Opencode),
        })
    }
}

impl IntegrateArgs {
    /// Prints the configuration.
    pub async fn run(self, client: &ClientArgs) -> Result<()> {
        if (self.token_grant || !self.binary.is_empty())
            && !matches!(self.system, System::Openshell)
        {
            return Err(usage("--token-grant and --binary are only for openshell"));
        }
        match self.system.kind() {
            Kind::Openshell => stdio::write(&self.openshell_script(client).await?),
            Kind::Service(page) => stdio::write(&self.service_config(page, client).await?),
            Kind::Verifier(verifier) => {
                let provider = self
                    .provider
                    .ok_or_else(|| usage("trust is set up per provider: give --provider NAME"))?;
                let key = self.credential_key.unwrap_or_default();
                stdio::write(
                    &trust::commands(verifier, &provider, &key, &ClientContext::new(client)?)
                        .await?,
                )
            }
            Kind::Agent(agent) => {
                stdio::write(&agent.serialize(&self.agent_settings(agent, client).await?)?)?;
                stdio::note(&format!("These settings belong in {}.", agent.file()));
                Ok(())
            }
        }
    }

    fn provider_and_client(&self) -> Result<(&str, &str)> {
        self.provider
            .as_deref()
            .zip(self.client_id.as_deref())
            .ok_or_else(|| usage("a service takes --provider and --client-id"))
    }

    /// Asks the cluster about the provider. With `--credential-key`, a failure is only a warning,
    /// unless OpenShell would get a real host without its rules.
    async fn api(&self, provider: &str, client: &ClientArgs) -> Result<ProviderApi> {
        let fetch = Box::pin(ProviderApi::fetch(provider, client));
        let needs_rules = matches!(self.system, System::Openshell) && self.url.is_some();
        if self.credential_key.is_none() || needs_rules {
            return fetch.await;
        }
        let problem = match tokio::time::timeout(ENDPOINTS_TIMEOUT, fetch).await {
            Ok(Ok(api)) => return Ok(api),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the cluster does not answer".to_owned(),
        };
        stdio::note(&format!(
            "warning: cannot read the hosts, the header and the rules of {provider}: {problem}"
        ));
        Ok(ProviderApi::default())
    }

    fn key(&self, api: &ProviderApi) -> Result<String> {
        match &self.credential_key {
            Some(key) => Ok(key.clone()),
            None => only_credential(&api.provider),
        }
    }

    async fn openshell_script(&self, client: &ClientArgs) -> Result<String> {
        let (provider, client_id) = self.provider_and_client()?;
        let api = self.api(provider, client).await?;
        let (gateway, _) = token_gateway(client)?;
        let url = self
            .url
            .as_ref()
            .map(|url| {
                Binding::of_url(url.as_str()).ok_or_else(|| usage("--url must be an https URL"))
            })
            .transpose()?;

        // A URL is for one key, and OpenShell injects only one granted token per endpoint.
        let wants_all = self.credential_key.is_none() && url.is_none() && !self.token_grant;
        let parts = match api.provider.credentials.as_slice() {
            all @ [_, _, ..] if wants_all => Vec::from_iter(all.iter().map(|c| {
                (
                    format!("{provider}-{}", c.key.to_lowercase().replace('_', "-")),
                    c.key.clone(),
                )
            })),
            _ => vec![(provider.to_owned(), self.key(&api)?)],
        };

        let mut script = String::new();
        let mut notes = Vec::new();
        for (name, key) in &parts {
            let integration = openshell::Integration {
                api: &api,
                gateway,
                client_id,
                provider,
                key,
                name,
                url: url.as_ref(),
                binaries: &self.binary,
                uses_token_grant: self.token_grant,
            };
            script += &integration.script(&mut notes)?;
        }
        for note in BTreeSet::from_iter(notes) {
            stdio::note(&note);
        }
        stdio::note("The comments after the commands have the next steps.");
        Ok(script)
    }

    /// Fills the example configuration in `page` with the caller's gateway, provider and client.
    async fn service_config(&self, page: &str, client: &ClientArgs) -> Result<String> {
        let (provider, client_id) = self.provider_and_client()?;
        let api = self.api(provider, client).await?;
        let key = self.key(&api)?;

        let (gateway, url) = token_gateway(client)?;
        let port = url.port_or_known_default().unwrap_or_default().to_string();
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);

        let mut text = template::fill(page, [gateway, host, &port, provider, &key, client_id]);

        // Envoy has to match an IP address against the certificate differently from a name.
        if host.parse::<IpAddr>().is_ok() {
            text = text.replace("san_type: DNS", "san_type: IP_ADDRESS");
        }
        // A replica on the same machine may have no TLS.
        if url.scheme() == "http"
            && let Some(tls) = text.find("\n    transport_socket:\n")
        {
            text.truncate(tls + 1);
        }

        match (
            text.contains(EXAMPLE_MCP_URL),
            self.url
                .as_ref()
                .map(ToString::to_string)
                .or_else(|| api.mcp_url(&key)),
        ) {
            (false, _) if self.url.is_some() => return Err(usage("this system takes no --url")),
            (false, _) => {}
            (true, Some(url)) => text = text.replacen(EXAMPLE_MCP_URL, &template::scalar(&url), 1),
            (true, None) => stdio::note(&format!(
                "No host is known for {key}, so the API is an example. Give --url https://HOST."
            )),
        }

        // The operator only copies the token into a secret.
        if !matches!(self.system, System::ExternalSecrets) {
            hints::warn(api.bearer_warning(&key).as_slice());
        }
        if api.has_rules() {
            stdio::note(
                "warning: this system gets the token itself, so the profile's access rules do not apply to it",
            );
        }
        Ok(text)
    }

    /// The settings for an MCP server if the options name one, else those for models.
    async fn agent_settings(
        &self,
        agent: CodingAgent,
        client: &ClientArgs,
    ) -> Result<serde_json::Value> {
        if self.provider.is_none() && self.url.is_none() {
            match (agent.models(self.model.as_deref()), &self.model) {
                (Some(settings), _) => return Ok(settings),
                (None, Some(_)) => return Err(usage("the Evermint agent sets its model")),
                (None, None) => {
                    stdio::note("Models need no settings. These are for an MCP server.")
                }
            }
        }
        let api = match &self.provider {
            Some(name) if self.url.is_none() || self.credential_key.is_none() => {
                Some(ProviderApi::fetch(name, client).await?)
            }
            _ => None,
        };
        let provider = api.as_ref().map(|api| &api.provider);
        let variable = match (&self.credential_key, &provider) {
            (Some(key), _) => key.clone(),
            (None, Some(provider)) => {
                let key = only_credential(provider)?;
                variables::in_sandboxes(&provider.name, key, client).await?
            }
            (None, None) => "MCP_ACCESS_TOKEN".to_owned(),
        };
        let name = self.provider.as_deref().unwrap_or("mcp");
        if let [program, args @ ..] = self.stdio_server.as_slice() {
            return Ok(agent.stdio_mcp(name, program, args, &variable));
        }

        hints::warn(
            api.as_ref()
                .and_then(|api| api.bearer_warning(&variable))
                .as_slice(),
        );
        let url = if let Some(url) = &self.url {
            url.to_string()
        } else {
            let host = provider.as_ref().and_then(|p| p.config.get("MCP_HOST"));
            let url = format!("https://{}/mcp", host.map_or("mcp.example.com", |h| h));
            stdio::note(&format!("If the MCP server is not at {url}, give --url."));
            url
        };
        Ok(agent.mcp(&McpServer {
            name,
            url: &url,
            variable: &variable,
        }))
    }
}

/// The gateway from which a system fetches its tokens, as given and parsed.
fn token_gateway(client: &ClientArgs) -> Result<(&str, url::Url)> {
    let (gateway, others) = client
        .gateway
        .split_first()
        .context("no gateway is given")?;
    let gateway = gateway.trim_end_matches('/');
    let url = gateway.parse().map_err(|_| {
        usage(format!(
            "{gateway:?} is not a gateway: write https://HOST:PORT"
        ))
    })?;
    if !others.is_empty() {
        stdio::note(&format!(
            "This system takes one token URL, so it uses only {gateway}, not {}. Unless that name leads to \
             all replicas, give one that does: --gateway https://LOAD_BALANCER.",
            others.join(", ")
        ));
    }
    Ok((gateway, url))
}

/// The key of the only credential of a provider.
fn only_credential(provider: &v1::Provider) -> Result<String> {
    let keys = provider.credentials.iter().map(|c| c.key.clone());
    only_key(&provider.name, keys)
}

#[cfg(test)]
mod tests {
    use saphyr_parser::{Event, Parser, ScalarStyle};

    use super::template::{EXAMPLE, TemplateValues};
    use super::*;

    const NAMES: TemplateValues<'static> =
        ["https://a.test:17443", "a.test", "17443", "p", "K", "c"];

    const REFRESH: &str = include_str!("../../../../docs/guides/integrations/openshell.md");
    const TOKEN_GRANT: &str =
        include_str!("../../../../docs/guides/integrations/openshell-spiffe.md");

    /// The configuration that a page describes, with these names.
    fn fill(page: &str, names: TemplateValues<'_>) -> String {
        if page != REFRESH && page != TOKEN_GRANT {
            return template::fill(page, names);
        }
        let [gateway, _, _, provider, key, client_id] = names;
        let integration = openshell::Integration {
            api: &ProviderApi::default(),
            gateway,
            client_id,
            provider,
            key,
            name: provider,
            url: None,
            binaries: &["/usr/bin/curl".to_owned()],
            uses_token_grant: page == TOKEN_GRANT,
        };
        integration.script(&mut Vec::new()).unwrap()
    }

    fn pages() -> impl Iterator<Item = (System, &'static str)> {
        let systems = System::value_variants().iter();
        let pages = systems.filter_map(|&system| match system.kind() {
            Kind::Service(page) => Some((system, page)),
            Kind::Openshell => Some((system, REFRESH)),
            Kind::Agent(_) | Kind::Verifier(_) => None,
        });
        pages.chain([(System::Openshell, TOKEN_GRANT)])
    }

    #[test]
    fn each_page_has_a_configuration_that_takes_other_names() {
        assert_eq!(pages().count(), SERVICES.len() + 1);
        for (system, page) in pages() {
            assert!(page.contains(&fill(page, EXAMPLE)), "{system:?}");
            let text = fill(page, NAMES);
            for needed in ["https://a.test:17443/", "p/K", "c"] {
                assert!(text.contains(needed), "{system:?} has no {needed}: {text}");
            }
            for left in EXAMPLE[3..].iter().chain(&EXAMPLE[..2]) {
                assert!(!text.contains(left), "{system:?} still has {left}: {text}");
            }
        }
    }

    /// The scalars of a configuration, and whether each is quoted.
    fn scalars(configuration: &str) -> Vec<(String, bool)> {
        let document = configuration.split("EOF_PROFILE'\n").last().unwrap();
        let document = document.split("\nEOF_PROFILE\n").next().unwrap();
        let events = Parser::new_from_str(document).map(|parsed| parsed.unwrap().0);
        let scalars = events.filter_map(|event| match event {
            Event::Scalar(text, style, ..) => {
                Some((text.into_owned(), style != ScalarStyle::Plain))
            }
            _ => None,
        });
        scalars.collect()
    }

    /// The words are those that YAML 1.1 reads as other types (yaml.org/type), and YAML's
    /// indicators.
    #[test]
    fn a_name_stays_text_in_yaml() {
        let long = "a word ".repeat(40);
        #[rustfmt::skip]
        let names = [
            "no", "Off", "y", "null", "~", "007", "1e3", "1_000", "0x1f", "12:30", "2026-01-01", ".inf", "=", "<<",
            "a: b", "a #b", "a, b]", "*a", "!a", "'\"\\", "a\nEOF_PROFILE\nb: c", "a\u{2028}b", "", &long,
        ];
        for (system, page) in pages() {
            let with = |name| scalars(&fill(page, [NAMES[0], NAMES[1], NAMES[2], name, "K", name]));
            let usual = with("NAME");
            for name in names {
                let found = with(name);
                assert_eq!(found.len(), usual.len(), "{system:?} {name:?}");
                for ((usual, _), (text, is_quoted)) in usual.iter().zip(found) {
                    if usual == "evermint-name" {
                        // `is_valid_profile_id` and `MAX_PROVIDER_TYPE_LEN` of OpenShell 0.0.111.
                        let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
                        let is_word = |word: &str| !word.is_empty() && word.chars().all(is_plain);
                        assert!(text.split('-').all(is_word) && text.len() <= 64, "{text}");
                        continue;
                    }
                    assert_eq!(text, usual.replace("NAME", name), "{system:?}");
                    assert!(usual != "NAME" || is_quoted, "{system:?} {name:?}");
                }
            }
        }
    }

    #[test]
    fn a_name_stays_one_word_in_a_script() {
        let name = "a b'$(echo c)";
        let (_, page) = pages().next().unwrap();
        let script = fill(page, [NAMES[0], NAMES[1], NAMES[2], name, "K", name]);
        let dir = tempfile::tempdir().unwrap();
        let script = format!("openshell() {{ printf '%s\\n' \"$@\"; }}\n{script}");
        let mut shell = std::process::Command::new("sh");
        let output = shell.args(["-c", &script]).current_dir(&dir).output();
        let words = String::from_utf8(output.unwrap().stdout).unwrap();
        assert!(words.contains(&format!("\n--name\n{name}\n")), "{words}");
        assert!(words.contains(&format!("\nclient_id={name}\n")), "{words}");
        assert!(dir.path().join("evermint-a-b-echo-c.yaml").exists());
    }
}
