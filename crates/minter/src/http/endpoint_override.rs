//! Redirects requests for an issuer to an endpoint on loopback, so that tests use the real
//! configuration.

use std::str::FromStr;

use derive_more::Display;
use evermint_core::network::is_loopback;
use serde::{Deserialize, Serialize};
use url::Url;

/// Sends requests for one endpoint to another one on loopback:
/// `https://oauth2.googleapis.com/token=http://127.0.0.1:9400/token`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{endpoint}={replacement}")]
#[serde(try_from = "String", into = "String")]
pub struct EndpointOverride {
    /// The endpoint in the configuration of refreshes.
    endpoint: Url,
    /// The endpoint that receives the requests.
    replacement: Url,
}

/// The text is not an endpoint override.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not an endpoint override; write ENDPOINT=URL, with a URL on loopback: https://oauth2.googleapis.com/token=http://127.0.0.1:9400/token"
)]
pub struct NotAnEndpointOverride(String);

impl EndpointOverride {
    /// The replacement for `endpoint`, if this override applies to it.
    pub fn replacement_for(&self, endpoint: &Url) -> Option<&Url> {
        (self.endpoint == *endpoint).then_some(&self.replacement)
    }
}

impl FromStr for EndpointOverride {
    type Err = NotAnEndpointOverride;

    fn from_str(text: &str) -> Result<Self, NotAnEndpointOverride> {
        let bad = || NotAnEndpointOverride(text.to_owned());
        let (endpoint, replacement) = text.split_once('=').ok_or_else(bad)?;
        let url = |text: &str| {
            let url = Url::parse(text).ok()?;
            let plain = matches!(url.scheme(), "http" | "https")
                && url.username().is_empty()
                && url.password().is_none();
            plain.then_some(url)
        };
        let endpoint = url(endpoint).ok_or_else(bad)?;
        let is_loopback = |url: &Url| url.host_str().is_some_and(is_loopback);
        let replacement = url(replacement).filter(is_loopback).ok_or_else(bad)?;
        Ok(Self {
            endpoint,
            replacement,
        })
    }
}

evermint_core::string_conversions!(EndpointOverride);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_override_answers_for_its_endpoint_alone_and_is_on_loopback() {
        let text = "https://idp.example/token=http://127.0.0.1:9400/token";
        let endpoint_override: EndpointOverride = text.parse().unwrap();
        assert_eq!(endpoint_override.to_string(), text);
        let replacement = |url: &str| {
            endpoint_override
                .replacement_for(&url.parse().unwrap())
                .map(Url::as_str)
        };
        assert_eq!(
            replacement("https://idp.example/token"),
            Some("http://127.0.0.1:9400/token")
        );
        assert_eq!(
            replacement("https://IDP.example:443/token"),
            Some("http://127.0.0.1:9400/token")
        );
        for other in ["https://idp.example/token2", "http://idp.example/token"] {
            assert_eq!(replacement(other), None, "{other}");
        }
        for bad in [
            "",
            "https://idp.example/token",
            "https://idp.example/token=https://elsewhere.example/token",
            "https://idp.example/token=http://10.0.0.1/token",
            "https://u:p@idp.example/=http://127.0.0.1/",
            "file:///x=http://127.0.0.1/",
        ] {
            assert!(bad.parse::<EndpointOverride>().is_err(), "{bad}");
        }
    }
}
