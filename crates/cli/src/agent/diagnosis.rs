//! Adds to the agent's findings what a bundle does not contain: the error of a key's command, a
//! base URL that only routes use, and the providers that are not attached or not complete.
//!
//! They are read with the operator's credentials, and only for `--verbose` or after a failure. If
//! the cluster does not respond in time, or refuses, the hint is left out.

use std::time::Duration;

use evermint_agent::{Agent, ApiFailure};
use evermint_core::profile::{Category, Format, Profile};
use evermint_core::strategy::Strategy;
use evermint_core::wildcard::endpoint_host;
use evermint_environment::{DECISIONS, process_variables};
use evermint_proto::v1;
use futures::future::join_all;
use tokio::time::timeout;
use url::Url;

use crate::common::PAGE;
use crate::common::context::ClientContext;
use crate::common::gateways::ClientArgs;
use crate::common::hints::hint;
use crate::provider::calls;
use crate::provider::missing_key::api_keys;

/// How long a read may delay the start or the end of a run.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

const HTTPS_PORT: u16 = 443;

pub(super) struct Diagnosis<'a> {
    agent: &'a Agent,
    client: ClientContext,
}

/// A provider's base URL that the program does not get.
struct UnusedBaseUrl {
    /// With its port, unless that is the default. The rest of the URL is not shown.
    host: String,
    hint: String,
}

impl<'a> Diagnosis<'a> {
    pub(super) fn new(agent: &'a Agent, operator: &ClientArgs) -> Option<Self> {
        let client = ClientContext::new(operator).ok()?;
        Some(Self { agent, client })
    }

    pub(super) async fn log_unused_base_urls(&self) {
        let providers = self.agent.unrouted_providers();
        let reads = providers.iter().map(|name| self.unused_base_url(name));
        for unused in join_all(reads).await.into_iter().flatten() {
            tracing::debug!(target: DECISIONS, "{}", unused.hint);
        }
    }

    /// Programs for OpenAI's and Anthropic's APIs reach other vendors' models only through a route.
    /// Whether this program is one of them is unknown.
    pub(super) async fn log_missing_routes(&self) {
        for name in self.agent.unrouted_providers() {
            if self.needs_route_for_models(&name).await == Some(true) {
                let set = hint!("inference set --provider {} --model MODEL", name);
                tracing::debug!(
                    target: DECISIONS,
                    "possible cause: provider {name} has no route, which a program for OpenAI's or \
                     Anthropic's API needs; add one with {set}, and with --url and --protocol if the \
                     vendor serves that API at a separate address"
                );
            }
        }
    }

    async fn needs_route_for_models(&self, provider: &str) -> Option<bool> {
        let stored = self.provider(provider).await?;
        let is_called_directly = ["openai", "anthropic"].contains(&stored.r#type.as_str());
        Some(!is_called_directly && self.profile(&stored).await?.category == Category::Inference)
    }

    /// One more line about a failed call, if the cluster knows a likely cause.
    pub(super) async fn explain(&self, failure: &ApiFailure) -> Option<String> {
        if failure.is_token_refused
            && let Some(error) = self.command_error(&failure.provider).await
        {
            return Some(error);
        }
        if failure.is_forbidden
            && let Some(hint) = self.old_permissions(&failure.provider).await
        {
            return Some(hint);
        }
        if !self.agent.unrouted_providers().contains(&failure.provider) {
            return None;
        }

        let unused = self.unused_base_url(&failure.provider).await?;
        (unused.host != failure.host).then_some(unused.hint)
    }

    /// The providers of the workspace that are for the `called` host, but not attached.
    pub(super) async fn unattached_providers(&self, called: &str) -> Option<Vec<String>> {
        let (host, port) = split_port(called).unwrap_or((called, HTTPS_PORT));
        if self.agent.has_credential_for(host, port) {
            return None;
        }
        let read = self.client.gateways.read(v1::ListProvidersRequest {
            workspace: self.client.workspace.clone(),
            page_size: PAGE,
            ..Default::default()
        });
        let mut providers = timeout(READ_TIMEOUT, read).await.ok()?.ok()?.providers;
        let attached = self.agent.providers();
        providers.retain(|p| !attached.contains(&p.name) && is_for_host(p, host, port));

        // Those that work come first.
        providers.sort_by_key(|provider| provider.credentials.iter().all(|c| !c.live));
        let names = Vec::from_iter(providers.into_iter().map(|provider| provider.name));
        (!names.is_empty()).then_some(names)
    }

    /// Names the first of the `requested` providers that lacks the key which its type needs.
    pub(super) async fn missing_key(&self, requested: &[String]) -> Option<String> {
        let with_credentials = self.agent.providers();
        let name = requested
            .iter()
            .find(|name| !with_credentials.contains(*name))?;
        let stored = self.provider(name).await?;
        if !stored.credentials.is_empty() {
            return None;
        }

        let key = api_keys(&self.profile(&stored).await?).into_iter().next()?;
        let update = hint!("provider update {} --credential {}=@FILE", name, key);
        Some(format!(
            "provider {name} has no {key}; add it with {update}"
        ))
    }

    /// Names the variable, such as `GITLAB_HOST`, with which the user has chosen the called `host`, if
    /// an attached provider has a setting of that name.
    pub(super) async fn server_of_variable(&self, host: &str) -> Option<String> {
        // Such a setting has no port.
        if host.contains(':') || self.agent.has_credential_for(host, HTTPS_PORT) {
            return None;
        }
        let mut variables = process_variables();
        variables
            .retain(|_, value| value.trim_start_matches("https://").trim_end_matches('/') == host);

        for variable in variables.into_keys() {
            for provider in self.agent.providers() {
                if let Some(setting) = self.host_setting(&provider, &variable).await {
                    let update =
                        hint!("provider update {} --config {}={}", provider, setting, host);
                    return Some(format!(
                        "your {variable} is {host}, which provider {provider} is not for; if its \
                         token is from that server, run {update}"
                    ));
                }
            }
        }
        None
    }

    /// The provider's setting for a host that has `alias` among its names.
    async fn host_setting(&self, provider: &str, alias: &str) -> Option<String> {
        let profile = self.profile(&self.provider(provider).await?).await?;
        let mut settings = profile.config.into_iter();
        let setting = settings.find(|key| key.format == Format::Host && key.is_called(alias))?;
        Some(setting.name)
    }

    /// GitHub does not give an app's new permissions to the tokens that exist already.
    async fn old_permissions(&self, provider: &str) -> Option<String> {
        let statuses = self.statuses(provider).await?;
        let strategy = Strategy::GitHubAppInstallation.as_str();
        statuses.iter().any(|s| s.strategy == strategy).then(|| {
            format!(
                "that token has the permissions that the app had at its mint; after you add one, run {}",
                hint!("provider rotate {} --wait", provider)
            )
        })
    }

    async fn command_error(&self, provider: &str) -> Option<String> {
        let statuses = self.statuses(provider).await?;
        let failing = statuses
            .iter()
            .find(|status| status.failures > 0 && status.strategy == Strategy::Exec.as_str())?;
        let line = format!("{provider}/{}: {}", failing.credential_key, failing.cause);
        Some(line.replace(char::is_control, " "))
    }

    /// The provider must have no route.
    async fn unused_base_url(&self, provider: &str) -> Option<UnusedBaseUrl> {
        let stored = self.provider(provider).await?;
        let (setting, url) = stored.config.iter().find_map(|(setting, value)| {
            let is_base_url = setting.to_ascii_uppercase().ends_with("BASE_URL");
            is_base_url.then_some((setting, Url::parse(value).ok()?))
        })?;
        let host = match url.port() {
            Some(port) => format!("{}:{port}", url.host_str()?),
            None => url.host_str()?.to_owned(),
        };
        if self.agent.has_variable_with(provider, &host) {
            return None;
        }

        let by_hand = match stored.r#type.as_str() {
            "openai" => "set OPENAI_BASE_URL to it",
            _ => "pass it to the program yourself",
        };
        let hint = format!(
            "the {setting} of provider {provider} is at {host}, but without a route the agent does \
             not give the program that URL; {by_hand}, or add a route with {}",
            hint!("inference set NAME --provider {} --model MODEL", provider)
        );
        Some(UnusedBaseUrl { host, hint })
    }

    async fn provider(&self, name: &str) -> Option<v1::Provider> {
        let read = self.client.gateways.read(v1::GetProviderRequest {
            workspace: self.client.workspace.clone(),
            name: name.to_owned(),
            consistent: false,
        });
        timeout(READ_TIMEOUT, read).await.ok()?.ok()?.provider
    }

    async fn profile(&self, provider: &v1::Provider) -> Option<Profile> {
        let read = calls::find_profile(&provider.r#type, &self.client);
        timeout(READ_TIMEOUT, read).await.ok()?.ok()?
    }

    async fn statuses(&self, provider: &str) -> Option<Vec<v1::RefreshStatus>> {
        let read = self.client.gateways.read(v1::GetRefreshStatusRequest {
            workspace: self.client.workspace.clone(),
            provider: provider.to_owned(),
            ..Default::default()
        });
        Some(timeout(READ_TIMEOUT, read).await.ok()?.ok()?.refreshes)
    }
}

/// Whether a program's own requests to this host could get a credential of `provider`.
fn is_for_host(provider: &v1::Provider, host: &str, port: u16) -> bool {
    provider.credentials.iter().any(|credential| {
        credential
            .destinations
            .iter()
            .filter(|destination| !credential.route_only_destinations.contains(destination))
            .filter_map(|destination| split_port(destination.split('/').next()?))
            .any(|(pattern, its_port)| its_port == port && endpoint_host(pattern, host))
    })
}

/// Splits `HOST:PORT`, and removes the brackets of an IPv6 address.
fn split_port(authority: &str) -> Option<(&str, u16)> {
    let (host, port) = authority.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}
