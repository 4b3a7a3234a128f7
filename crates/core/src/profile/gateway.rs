//! Applies a route's own URL and headers on top of the provider's profile.
//!
//! They usually lead to a *model gateway*: a proxy, such as LiteLLM, that serves models through the
//! API of OpenAI or Anthropic. It is unrelated to Evermint's own gateway. The result is the route's
//! `Upstream`, which tells the Evermint agent where and how to send model calls.

use std::collections::BTreeMap;

use super::Auth;
use super::Profile;
use super::pasted_url::{PastedUrl, has_version};
use super::route::{NoUpstream, Upstream, path_of};
use crate::environment;
use crate::id::CredentialKey;
use crate::provider::Provider;
use crate::upstream::{ApiFamily, RouteUpstream, UpstreamUrl};

const OPENAI_PROTOCOLS: &[&str] = &[
    "openai_chat_completions",
    "openai_completions",
    "openai_responses",
    "openai_embeddings",
];

impl RouteUpstream {
    /// The upstream of a route to `model` that uses the provider's credential `key`.
    ///
    /// # Errors
    /// Why the route has no base URL.
    pub fn resolve(
        &self,
        profile: Option<&Profile>,
        provider: &Provider,
        model: &str,
        key: Option<&CredentialKey>,
    ) -> Result<Upstream, NoUpstream> {
        let mut upstream = match (&self.url, profile) {
            (Some(url), _) => self.at_own_url(url, profile, provider, model, key)?,
            (None, Some(profile)) => profile.upstream(&provider.config, model, key)?,
            (None, None) => {
                let missing = || NoUpstream::NoBaseUrl("base_url".to_owned());
                Upstream {
                    base_url: environment::base_url(provider)
                        .ok_or_else(missing)?
                        .to_owned(),
                    model: model.to_owned(),
                    ..Upstream::default()
                }
            }
        };

        // A header of the route takes precedence over those of the profile and the caller. The
        // names in `self.headers` and `credential_headers` are already in lower case.
        for (name, value) in &self.headers {
            upstream
                .headers
                .retain(|other, _| !other.eq_ignore_ascii_case(name));
            upstream
                .passthrough_headers
                .retain(|other| !other.eq_ignore_ascii_case(name));
            upstream.credential_headers.remove(name);
            upstream.add_header(name, value.clone());
        }
        Ok(upstream)
    }

    /// The upstream of a route that has its own URL. The API family is the one that the operator
    /// named, or else the one that the URL suggests. Without either, it is the profile's own API if
    /// that accepts any base URL, and otherwise OpenAI's.
    fn at_own_url(
        &self,
        url: &UpstreamUrl,
        profile: Option<&Profile>,
        provider: &Provider,
        model: &str,
        key: Option<&CredentialKey>,
    ) -> Result<Upstream, NoUpstream> {
        let pasted = PastedUrl::parse(url);
        let of_path = url
            .path
            .trim_end_matches("/v1")
            .ends_with("/anthropic")
            .then_some(ApiFamily::Anthropic);
        let family = self.protocol.or(pasted.family).or(of_path);

        let mut upstream = match profile {
            // The gateway forwards the vendor's own API, whose paths the profile knows.
            Some(profile) if family.is_none() && profile.takes_any_url() => profile.upstream(
                &profile.settings_with_url(&provider.config, url),
                model,
                key,
            )?,
            _ => {
                let protocols = match family.unwrap_or(ApiFamily::OpenAi) {
                    ApiFamily::OpenAi => OPENAI_PROTOCOLS,
                    ApiFamily::Anthropic => &["anthropic_messages"],
                };

                // If the operator has pasted the URL of a whole call, such as
                // `https://host/llm/chat/completions`, it is known that no `/v1` has to be added.
                let is_url_of_call = pasted.family.is_some();
                Upstream {
                    base_url_is_exact: is_url_of_call && !has_version(path_of(&pasted.base)),
                    base_url: pasted.base,
                    query: pasted.query,
                    is_plain_http: url.is_plain_http(),
                    protocols: protocols.iter().map(|name| (*name).to_owned()).collect(),
                    auth: profile
                        .map(|profile| profile.auth_at_any_api(key))
                        .unwrap_or_default(),
                    model: model.to_owned(),
                    ..Upstream::default()
                }
            }
        };

        // OpenAI's SDKs add no version to a base URL, but other tools do, so gateways document both
        // forms. If it is not known which one this is, use the URL as given (*exact*), and fall
        // back to the one with `/v1`.
        let path = path_of(&upstream.base_url);
        let is_openai = upstream
            .protocols
            .iter()
            .all(|name| !name.starts_with("anthropic_"));
        if is_openai
            && !path.is_empty()
            && !has_version(path)
            && !upstream.base_url_is_exact
            && upstream.fallback_base_url.is_empty()
        {
            upstream.base_url_is_exact = true;
            upstream.fallback_base_url = format!("{}/v1", upstream.base_url);
        }
        Ok(upstream)
    }
}

impl Profile {
    /// Whether a setting of this name gives the base URL of a model API.
    pub fn is_base_url(&self, name: &str) -> bool {
        let key = self.config.iter().find(|key| key.is_called(name));
        let name = key.map_or(name, |key| &key.name);
        self.base_url_settings().any(|setting| setting == name)
    }

    /// The provider's base URL without the path of a call, and without a query.
    pub(crate) fn given_base_url(&self, config: &BTreeMap<String, String>) -> Option<String> {
        let mut values = self.base_url_settings().filter_map(|name| {
            if self.is_given(config, name) {
                // The profile declares the setting, and the provider may use an alias of its name.
                self.config_value(config, name).map(|(value, _)| value)
            } else {
                // The profile may not declare it. A default value does not count.
                config.get(name).map(String::as_str)
            }
        });
        let given = values.find(|value| !value.trim().is_empty())?.trim();
        Some(
            given
                .parse()
                .map_or_else(|_| given.to_owned(), |url| PastedUrl::parse(&url).base),
        )
    }

    /// The variables without which a vendor's SDKs would call the vendor instead of the provider's
    /// base URL. Each has the form that its SDK expects.
    pub(crate) fn base_url_variables(
        &self,
        config: &BTreeMap<String, String>,
    ) -> Vec<(&'static str, String)> {
        let Ok(upstream) = self.upstream(config, "", None) else {
            return Vec::new();
        };
        let url = upstream.base_url;
        let with_version = if upstream.base_url_is_exact || has_version(path_of(&url)) {
            url.clone()
        } else {
            format!("{url}/v1")
        };

        match self.base_url_settings().next().map(String::as_str) {
            // LangChain and LlamaIndex read the second name.
            Some("OPENAI_BASE_URL") => vec![
                ("OPENAI_BASE_URL", with_version.clone()),
                ("OPENAI_API_BASE", with_version),
            ],
            Some("NVIDIA_BASE_URL") => vec![("NVIDIA_BASE_URL", with_version)],
            Some("ANTHROPIC_BASE_URL") => {
                vec![("ANTHROPIC_BASE_URL", url.trim_end_matches("/v1").to_owned())]
            }
            _ => Vec::new(),
        }
    }

    /// The header or parameter that carries the credential to a URL that the operator has chosen. A
    /// profile can state it in an `inference` entry without `base_url`.
    fn auth_at_any_api(&self, key: Option<&CredentialKey>) -> Auth {
        let general = self
            .inference
            .iter()
            .find(|api| api.base_url.is_empty() && api.auth != Auth::Unspecified);
        general.map_or_else(|| self.auth_of_calls(key), |api| api.auth.clone())
    }

    fn base_url_settings(&self) -> impl Iterator<Item = &String> {
        self.inference.iter().flat_map(|api| &api.base_url_from)
    }

    /// Whether the profile has model APIs, and a setting can replace the base URL of each of them.
    fn takes_any_url(&self) -> bool {
        !self.inference.is_empty()
            && self
                .inference
                .iter()
                .all(|api| !api.base_url_from.is_empty())
    }

    /// A provider's settings with `url` as their base URL.
    fn settings_with_url(
        &self,
        config: &BTreeMap<String, String>,
        url: &UpstreamUrl,
    ) -> BTreeMap<String, String> {
        let mut config = config.clone();
        config.retain(|name, _| !self.is_base_url(name));
        config.extend(
            self.base_url_settings()
                .map(|name| (name.clone(), url.to_string())),
        );
        config
    }
}
