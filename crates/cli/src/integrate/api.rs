//! Where and how a provider's API accepts its credentials, as the cluster describes it.

use std::collections::BTreeMap;

use anyhow::Result;
use evermint_core::profile::binding::Binding;
use evermint_core::profile::{Auth, Profile};
use evermint_environment::vertex;
use evermint_profiles::access::endpoint_rules;
use evermint_proto::v1;

use crate::common::context::ClientContext;
use crate::common::gateways::ClientArgs;
use crate::common::queries;
use crate::provider::{calls, direct_destinations};

/// The default describes nothing, and stands in if the cluster cannot be asked.
#[derive(Default)]
pub(super) struct ProviderApi {
    pub(super) provider: v1::Provider,
    /// `None` for a type without one.
    pub(super) profile: Option<Profile>,
}

impl ProviderApi {
    pub(super) async fn fetch(name: &str, client: &ClientArgs) -> Result<Self> {
        let client = ClientContext::new(client)?;
        let provider = queries::provider(name, false, &client).await?;

        let profile = calls::find_profile(&provider.r#type, &client).await?;
        Ok(Self { provider, profile })
    }

    /// The variables with the provider's settings.
    ///
    /// Without a region, Anthropic's clients get the one in which the agent would call Claude. No
    /// route shows whether the provider is for Claude, and Google's SDK keeps the default region.
    pub(super) fn variables(&self) -> BTreeMap<String, String> {
        let Some(profile) = &self.profile else {
            return BTreeMap::new();
        };
        let config = &self.provider.config;
        let variables = profile.environment(config).into_iter();
        let mut variables = BTreeMap::from_iter(variables.map(|(k, v)| (k.to_string(), v)));

        let for_claude = profile.upstream(config, "claude-any", None);
        if for_claude.is_ok_and(|upstream| vertex::is_global_claude(&upstream.base_url))
            && let Some(region) = variables.get(vertex::CLAUDE_REGION).cloned()
            && region != "global"
        {
            for (name, value) in vertex::for_global_claude(&region) {
                variables.insert(name.to_owned(), value.to_owned());
            }
        }
        variables
    }

    /// The credential that has the variable `key`.
    pub(super) fn credential(&self, key: &str) -> Option<&v1::Credential> {
        self.provider
            .credentials
            .iter()
            .find(|c| c.key == key || c.outputs.iter().any(|output| output == key))
    }

    /// Whether the profile has an AWS key pair, which signs requests instead of being sent.
    pub(super) fn signs_requests(&self) -> bool {
        self.profile.as_ref().is_some_and(|profile| {
            let mut variables = profile.credentials.iter().flat_map(|c| &c.env_vars);
            variables.any(|name| name.as_str() == "AWS_SECRET_ACCESS_KEY")
                || profile
                    .endpoints
                    .iter()
                    .any(|endpoint| endpoint.signing.is_some())
        })
    }

    /// The place of a credential in requests. An undeclared one is treated like the profile's first.
    pub(super) fn auth(&self, key: &str) -> Auth {
        let mut all = self.profile.iter().flat_map(|profile| &profile.credentials);
        let declared = all
            .clone()
            .find(|c| c.env_vars.iter().any(|name| name.as_str() == key));
        declared
            .or(all.next())
            .map(|c| c.auth.clone())
            .unwrap_or_default()
    }

    /// Whether the profile limits the requests to any endpoint.
    pub(super) fn has_rules(&self) -> bool {
        let mut endpoints = self.profile.iter().flat_map(|profile| &profile.endpoints);
        endpoints.any(|endpoint| endpoint_rules(endpoint).restrict())
    }

    /// The endpoints to which the cluster lets programs send a credential.
    pub(super) fn destinations(&self, key: &str) -> Vec<Binding> {
        let credential = self.credential(key).into_iter();
        let mut listed = Vec::from_iter(credential.flat_map(direct_destinations));
        listed.sort();
        listed
    }

    /// The usual address of an MCP server at the credential's first host.
    pub(super) fn mcp_url(&self, key: &str) -> Option<String> {
        let first = self
            .destinations(key)
            .into_iter()
            .find(|e| !e.host.contains('*'))?;
        Some(match first.port {
            443 => format!("https://{}/mcp", first.host),
            port => format!("https://{}:{port}/mcp", first.host),
        })
    }

    /// The warning for a system that sends only `Authorization: Bearer`, if the API takes none.
    pub(super) fn bearer_warning(&self, key: &str) -> Option<String> {
        let place = match self.auth(key) {
            Auth::Unspecified if key.starts_with("AWS_") => "a signature".to_owned(),
            Auth::Unspecified => return None,
            Auth::Bearer { header }
                if header.is_empty() || header.eq_ignore_ascii_case("authorization") =>
            {
                return None;
            }
            Auth::Bearer { header } => format!("the header {header}"),
            Auth::Header { name, prefix } => format!("the header \"{name}: {prefix}…\""),
            Auth::Basic { .. } => "Basic authentication".to_owned(),
            Auth::Query { param } => format!("the parameter {param}"),
            Auth::Path { .. } => "the path".to_owned(),
        };
        Some(format!(
            "this configuration sends {key} as a bearer token, but the API expects it in {place}"
        ))
    }
}
