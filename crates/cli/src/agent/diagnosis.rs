//! Adds to the agent's findings what a bundle does not contain: the error of a key's command, a
//! base URL that only routes use, and the providers that are not attached.
//!
//! They are read with the operator's credentials, and only for `--verbose` or after a failure. If
//! the cluster does not respond in time, or refuses, the hint is left out.

use std::time::Duration;

use evermint_agent::{Agent, ApiFailure};
use evermint_core::strategy::Strategy;
use evermint_core::wildcard::endpoint_host;
use evermint_environment::DECISIONS;
use evermint_proto::v1;
use futures::future::join_all;
use tokio::time::timeout;
use url::Url;

use crate::common::PAGE;
use crate::common::gateways::{ClientArgs, Gateways};
use crate::common::hints::hint;

/// How long a read may delay the start or the end of a run.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

const HTTPS_PORT: u16 = 443;

pub(super) struct Diagnosis<'a> {
    agent: &'a Agent,
    gateways: Gateways,
    workspace: &'a str,
}

/// A provider's base URL that the program does not get.
struct UnusedBaseUrl {
    /// With its port, unless that is the default. The rest of the URL is not shown.
    host: String,
    hint: String,
}

impl<'a> Diagnosis<'a> {
    pub(super) fn new(agent: &'a Agent, operator: &'a ClientArgs) -> Option<Self> {
        Some(Self {
            agent,
            gateways: Gateways::new(operator).ok()?,
            workspace: &operator.workspace,
        })
    }

    pub(super) async fn log_unused_base_urls(&self) {
        let providers = self.agent.unrouted_providers();
        let reads = providers.iter().map(|name| self.unused_base_url(name));
        for unused in join_all(reads).await.into_iter().flatten() {
            tracing::debug!(target: DECISIONS, "{}", unused.hint);
        }
    }

    /// One more line about a failed call, if the cluster knows a likely cause.
    pub(super) async fn explain(&self, failure: &ApiFailure) -> Option<String> {
        if failure.is_token_refused
            && let Some(error) = self.command_error(&failure.provider).await
        {
            return Some(error);
        }
        if !self.agent.unrouted_providers().contains(&failure.provider) {
            return None;
        }

        let unused = self.unused_base_url(&failure.provider).await?;
        (unused.host != failure.host).then_some(unused.hint)
    }

    /// The first host that got no token although a provider of the workspace is for it, and the
    /// names of those providers.
    pub(super) async fn unattached_providers(&self) -> Option<(String, Vec<String>)> {
        let hosts = self.agent.hosts_without_token();
        if hosts.is_empty() {
            return None;
        }
        let read = self.gateways.read(v1::ListProvidersRequest {
            workspace: self.workspace.to_owned(),
            page_size: PAGE,
            ..Default::default()
        });
        let mut providers = timeout(READ_TIMEOUT, read).await.ok()?.ok()?.providers;
        let attached = self.agent.providers();
        providers.retain(|provider| !attached.contains(&provider.name));

        // Those that work come first.
        providers.sort_by_key(|provider| provider.credentials.iter().all(|c| !c.live));

        hosts.into_iter().find_map(|called| {
            let (host, port) = split_port(&called).unwrap_or((&called, HTTPS_PORT));
            if self.agent.has_credential_for(host, port) {
                return None;
            }
            let matching = providers.iter().filter(|p| is_for_host(p, host, port));
            let names = Vec::from_iter(matching.map(|provider| provider.name.clone()));
            (!names.is_empty()).then_some((called, names))
        })
    }

    async fn command_error(&self, provider: &str) -> Option<String> {
        let read = self.gateways.read(v1::GetRefreshStatusRequest {
            workspace: self.workspace.to_owned(),
            provider: provider.to_owned(),
            ..Default::default()
        });
        let statuses = timeout(READ_TIMEOUT, read).await.ok()?.ok()?.refreshes;

        let failing = statuses
            .iter()
            .find(|status| status.failures > 0 && status.strategy == Strategy::Exec.as_str())?;
        let line = format!("{provider}/{}: {}", failing.credential_key, failing.cause);
        Some(line.replace(char::is_control, " "))
    }

    /// The provider must have no route.
    async fn unused_base_url(&self, provider: &str) -> Option<UnusedBaseUrl> {
        let read = self.gateways.read(v1::GetProviderRequest {
            workspace: self.workspace.to_owned(),
            name: provider.to_owned(),
            consistent: false,
        });
        let stored = timeout(READ_TIMEOUT, read).await.ok()?.ok()?.provider?;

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
