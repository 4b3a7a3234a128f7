//! Where a route sends its calls, and with which headers. These values are parsed once, when an
//! operator sets them.
//!
//! Errors never repeat a URL or the value of a header, because either may contain a secret by
//! mistake.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use crate::hosts::{HostPattern, split_port};
use crate::id::CredentialKey;
use crate::network::{IpNetwork, is_loopback};

/// Maximum number of headers of one route.
pub const HEADERS_MAX: usize = 32;
/// Maximum length of a URL, and of the name or value of a header, in bytes.
const TEXT_MAX: usize = 2048;

/// A header whose name contains one of these words carries a credential.
pub const CREDENTIAL_HEADERS: [&str; 12] = [
    "authorization",
    "api-key",
    "apikey",
    "access-key",
    "auth-token",
    "access-token",
    "security-token",
    "session-token",
    "subscription-key",
    "secret",
    "credential",
    "signature",
];

/// Query parameters that carry a credential.
pub const CREDENTIAL_PARAMETERS: [&str; 10] = [
    "key",
    "api_key",
    "api-key",
    "apikey",
    "access_token",
    "oauth_token",
    "token",
    "auth",
    "sig",
    "subscription-key",
];

/// Headers that describe the connection or the body of one request, so that a route cannot choose
/// their value.
const RESERVED_HEADERS: [&str; 13] = [
    "accept-encoding",
    "connection",
    "content-encoding",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// What a route changes about the API of its provider. The default changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteUpstream {
    /// Replaces the provider's base URL.
    pub url: Option<UpstreamUrl>,
    /// The API that `url` serves, if the operator has named it.
    pub protocol: Option<ApiFamily>,
    /// The headers that the route adds to each call, by their names in lower case.
    pub headers: BTreeMap<String, HeaderValue>,
}

/// The APIs that model gateways imitate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum ApiFamily {
    /// Chat Completions, Completions, Responses and Embeddings.
    OpenAi,
    /// Messages.
    Anthropic,
}

impl FromStr for ApiFamily {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "openai" => Ok(Self::OpenAi),
            "anthropic" => Ok(Self::Anthropic),
            _ => Err("must be openai or anthropic"),
        }
    }
}

/// The URL of a model API, as an operator has given it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpstreamUrl {
    /// Scheme, host and port.
    pub origin: String,
    /// Without a slash at the end; may be empty.
    pub path: String,
    /// Without the `?`; may be empty.
    pub query: String,
}

impl UpstreamUrl {
    /// Whether calls would cross a network unencrypted.
    pub fn is_plain_http(&self) -> bool {
        self.origin.starts_with("http://") && !is_loopback(self.host())
    }

    /// Checks that the URL uses TLS, or may lead into one of the `networks` in which plain HTTP is
    /// allowed. A host name passes if there is any such network: only the agent can check its
    /// address, because it may use another DNS server than the cluster.
    ///
    /// # Errors
    /// The problem, and the setting that allows the URL.
    pub fn check_plain_http(&self, networks: &[IpNetwork]) -> Result<(), &'static str> {
        let is_allowed = match self.host().parse::<IpAddr>() {
            Ok(address) => networks
                .iter()
                .any(|network| network.contains(address.to_canonical())),
            Err(_) => !networks.is_empty(),
        };
        if self.is_plain_http() && !is_allowed {
            return Err(
                "must be an https URL, because plain HTTP exposes the token. To allow it on a trusted network, an \
                 administrator lists that network in routes.allow_http_networks (--routes-allow-http-networks) on all replicas",
            );
        }
        Ok(())
    }

    fn host(&self) -> &str {
        let authority = self.origin.rsplit('/').next().unwrap_or_default();
        let (host, _) = split_port(authority).unwrap_or_default();
        host.trim_matches(['[', ']'])
    }
}

impl FromStr for UpstreamUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str = "must be an https URL, such as https://gateway.example.com/openai/v1, \
                            or a local one, such as http://localhost:11434/v1";

        if text.len() > TEXT_MAX {
            return Err("is longer than 2048 bytes");
        }
        if text.contains(['{', '}', '<', '>']) {
            return Err(
                "must be an https URL without placeholders; replace the part in brackets with your own value",
            );
        }
        if !text.is_ascii() || text.contains(['#', '\\']) {
            return Err(FORM);
        }

        let uri: http::Uri = text.parse().map_err(|_| FORM)?;
        let (Some(scheme @ ("http" | "https")), Some(authority)) =
            (uri.scheme_str(), uri.authority())
        else {
            return Err(FORM);
        };
        if authority.as_str().contains('@') {
            return Err(
                "must be an https URL without a user or password; store secrets as credentials of the provider",
            );
        }
        split_port(authority.as_str())?;
        if authority.as_str().contains('*') || authority.as_str().parse::<HostPattern>().is_err() {
            return Err(FORM);
        }
        if uri
            .path()
            .split('/')
            .any(|segment| segment == "." || segment == "..")
        {
            return Err("must not have . or .. in its path");
        }

        let query = uri.query().unwrap_or_default();
        if query
            .split('&')
            .any(|pair| CREDENTIAL_PARAMETERS.contains(&parameter_name(pair).as_str()))
        {
            return Err(
                "has a secret in its query, which every reader could see. Store it as a \
                 credential of the provider, and send it with --header 'NAME: {KEY}'",
            );
        }

        Ok(Self {
            origin: format!("{scheme}://{authority}"),
            path: uri.path().trim_end_matches('/').to_owned(),
            query: query.to_owned(),
        })
    }
}

impl fmt::Display for UpstreamUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.query.is_empty() { "" } else { "?" };
        write!(f, "{}{}{separator}{}", self.origin, self.path, self.query)
    }
}

/// The decoded name of a `NAME=VALUE` pair in a query, in lower case.
pub fn parameter_name(pair: &str) -> String {
    let name = pair.split('=').next().unwrap_or_default();
    percent_decode_str(name)
        .decode_utf8_lossy()
        .to_ascii_lowercase()
}

/// The value of a header that a route adds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeaderValue {
    /// The whole value, or the text before the credential. It is not secret.
    pub text: String,
    /// The credential of the route's provider whose value follows the text.
    pub credential: Option<CredentialKey>,
}

impl HeaderValue {
    /// Reads `TEXT` or `TEXT{KEY}`, without any checks.
    pub fn of_template(value: &str) -> Self {
        let parts = value
            .strip_suffix('}')
            .and_then(|rest| rest.rsplit_once('{'));
        match parts.map(|(text, key)| (text, key.parse())) {
            Some((text, Ok(key))) => Self {
                text: text.to_owned(),
                credential: Some(key),
            },
            _ => Self {
                text: value.to_owned(),
                credential: None,
            },
        }
    }

    /// Checks the value of the header `name`, which comes from [`header_name`].
    ///
    /// # Errors
    /// Why a route cannot send this value.
    pub fn parse(name: &str, value: &str) -> Result<Self, &'static str> {
        if !value
            .bytes()
            .all(|byte| byte == b' ' || byte.is_ascii_graphic())
        {
            return Err("can only contain printable ASCII characters, and no line breaks");
        }
        if value.trim().is_empty() || value.len() > TEXT_MAX {
            return Err("must have a value of 1 to 2048 characters");
        }

        // Braces are also part of JSON, in which some gateways take their metadata.
        let parsed = Self::of_template(value.trim());
        let has_stray_brace = parsed
            .text
            .split('{')
            .skip(1)
            .any(|rest| !rest.trim_start().starts_with(['"', '}']));
        // `${KEY}` would be sent as a dollar sign followed by the credential.
        let has_shell_syntax = parsed.credential.is_some() && parsed.text.ends_with('$');
        if has_stray_brace || has_shell_syntax {
            return Err("can name one credential, at the end of its value: {KEY}, or Bearer {KEY}");
        }

        if parsed.credential.is_none() && CREDENTIAL_HEADERS.iter().any(|word| name.contains(word))
        {
            return Err(
                "looks like a secret, and every reader can see a fixed header. Store it as a \
                 credential KEY of the provider, and give {KEY} as the header's value",
            );
        }
        Ok(parsed)
    }
}

impl fmt::Display for HeaderValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        self.credential
            .iter()
            .try_for_each(|key| write!(f, "{{{key}}}"))
    }
}

/// Why a route cannot send a header. The text follows the name of the field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderNameError {
    /// The name is not valid in HTTP. It is not repeated, because it may be a whole header line
    /// with a secret.
    #[error("has an invalid header name: use letters, digits and '-', without spaces")]
    Invalid,
    /// The agent sets this header itself.
    #[error("cannot set {0}, because the agent controls that header")]
    Reserved(String),
}

/// Checks the name of a header that a route adds, and returns it in lower case.
///
/// # Errors
/// If the name is invalid or reserved.
pub fn header_name(text: &str) -> Result<String, HeaderNameError> {
    let name = match text.parse::<http::HeaderName>() {
        Ok(name) if text.len() <= TEXT_MAX && !text.contains('"') => name.as_str().to_owned(),
        _ => return Err(HeaderNameError::Invalid),
    };
    if RESERVED_HEADERS.contains(&name.as_str()) || name.starts_with("x-evermint-") {
        return Err(HeaderNameError::Reserved(name));
    }
    Ok(name)
}
