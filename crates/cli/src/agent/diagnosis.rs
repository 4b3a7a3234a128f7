//! Adds to the agent's findings what a bundle does not contain: the error of a key's command, and a
//! base URL that only routes use.
//!
//! Both are read with the operator's credentials, and only for `--verbose` or after a failure. If
//! the cluster does not respond in time, or refuses, the hint is left out.

use std::time::Duration;

use evermint_agent::{Agent, ApiFailure};
use evermint_core::strategy::Strategy;
use evermint_environment::DECISIONS;
use evermint_proto::v1;
use futures::future::join_all;
use tokio::time::timeout;
use url::Url;

use crate::common::gateways::{ClientArgs, Gateways};
use crate::common::hints::hint;

/// How long a read may delay the start or the end of a run.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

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
