//! The part of a profile that describes a user's OAuth login, and the checks of the issuer's
//! identity during a login.
//!
//! `LoginRules` has what a service requires beyond the standard flow, and the values that a login
//! stores as settings, such as a tenant's id. `ExpectedIssuer` protects against mix-up attacks, in
//! which a code from one issuer is sent to another.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::known_issuer::takes_resource;

/// The settings in which a provider remembers the options of its login.
pub mod setting {
    /// The login page, in place of the profile's.
    pub const PAGE: &str = "authorization_endpoint";
    /// The endpoint for a login on another device, in place of the profile's.
    pub const DEVICE_PAGE: &str = "device_authorization_endpoint";
    /// The scopes, separated by spaces.
    pub const SCOPES: &str = "authorization_scopes";
    /// The redirect URI that is registered at the issuer.
    pub const REDIRECT_URI: &str = "authorization_redirect_uri";
    /// `device` if the first login was on another device.
    pub const FLOW: &str = "authorization_flow";
    /// The URL of `--discover`.
    pub const SERVER: &str = "discovery_url";
    /// The issuer to which the client belongs: the only accepted `iss` of a redirect.
    pub const ISSUER: &str = "authorization_issuer";
    /// `required` if each redirect of that issuer has `iss`.
    pub const RESPONSE_ISS: &str = "authorization_response_iss";
    /// How the client was registered there.
    pub const REGISTRATION: &str = "client_registration";
    /// The value of [`REGISTRATION`] for a client that Evermint has registered itself (RFC 7591).
    pub const DYNAMIC: &str = "dynamic";
    /// The identity provider for Cross-App Access.
    pub const IDENTITY_PROVIDER: &str = "identity_provider";
    /// All of these settings. `evermint apply` keeps them although no file declares them.
    pub const ALL: [&str; 10] = [
        PAGE,
        DEVICE_PAGE,
        SCOPES,
        REDIRECT_URI,
        FLOW,
        SERVER,
        ISSUER,
        RESPONSE_ISS,
        REGISTRATION,
        IDENTITY_PROVIDER,
    ];
}

/// The differences of a service's login from [RFC 8252](https://www.rfc-editor.org/rfc/rfc8252).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoginRules {
    /// The kinds of redirect URIs that the service accepts, the preferred one first; empty for all.
    pub redirect_uris: Vec<RedirectKind>,
    /// Whether the service compares the port of a loopback redirect URI with the registered one.
    pub has_exact_port: bool,
    /// Whether the service refuses PKCE.
    pub refuses_pkce: bool,
    /// The text between two scopes; empty for a space.
    pub scope_separator: String,
    /// Parameters of the login page. A value `{NAME}` stands for public material or a setting.
    pub parameters: BTreeMap<String, String>,
    /// The values that a login stores as settings.
    pub connection: Vec<ConnectionValue>,
}

/// A kind of redirect URI.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RedirectKind {
    /// `http://127.0.0.1`
    LoopbackIp,
    /// `http://localhost`
    Localhost,
    /// Any `https` URL.
    Https,
}

impl RedirectKind {
    /// All kinds, in the order of preference of RFC 8252 §8.3.
    pub const ALL: [Self; 3] = [Self::LoopbackIp, Self::Localhost, Self::Https];

    /// The name in profiles.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::LoopbackIp => "loopback-ip",
            Self::Localhost => "localhost",
            Self::Https => "https",
        }
    }
}

/// A value of a login that belongs to the connection, such as the id of a company or the host of a
/// tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionValue {
    /// The name of the setting that stores it.
    pub setting: String,
    /// Where the issuer sends it.
    pub source: ValueSource,
    /// A query parameter, or a path in JSON such as `accounts.0.base_uri`.
    pub field: String,
    /// Patterns of hosts. If there are any, the value is a URL or a host that matches one of them.
    pub hosts: Vec<String>,
}

/// Where the issuer sends a [`ConnectionValue`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueSource {
    /// The URL to which the issuer redirects the browser.
    Redirect,
    /// The response of the token endpoint.
    Token,
    /// The response to a `GET` of this URL template with the new access token.
    Api(String),
}

impl LoginRules {
    /// Whether the profile has no rules for the login.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The accepted kinds of redirect URIs, the preferred one first.
    pub fn redirect_kinds(&self) -> &[RedirectKind] {
        if self.redirect_uris.is_empty() {
            &RedirectKind::ALL
        } else {
            &self.redirect_uris
        }
    }

    /// The parameters of the login page for these scopes, including `scope`.
    pub fn page_parameters(&self, scopes: &[String]) -> BTreeMap<String, String> {
        let mut parameters = self.parameters.clone();
        let separator = match self.scope_separator.as_str() {
            "" => " ",
            separator => separator,
        };
        if !scopes.is_empty() {
            parameters.insert("scope".to_owned(), scopes.join(separator));
        }
        parameters
    }

    /// Adds parameters for the audience and the resource in this public material. Issuers bind a
    /// grant to them at the login
    /// ([RFC 8707 §2.1](https://www.rfc-editor.org/rfc/rfc8707#section-2.1)).
    pub fn add_target(&mut self, material: &BTreeMap<String, String>, token_url: &str) {
        let resource = takes_resource(token_url).then_some("resource");
        for name in ["audience"].into_iter().chain(resource) {
            if let Some(value) = material.get(name) {
                let parameter = self.parameters.entry(name.to_owned());
                parameter.or_insert_with(|| value.clone());
            }
        }
    }

    /// The name in a parameter's value `{NAME}`; `None` for plain text.
    pub fn placeholder(value: &str) -> Option<&str> {
        value.strip_prefix('{')?.strip_suffix('}')
    }
}

/// Whether `other` names the issuer whose metadata has `published`. Compares as text. For its
/// endpoints of several tenants, Microsoft Entra publishes an issuer with `{tenantid}` in place of
/// one segment.
pub fn is_same_issuer(published: &str, other: &str) -> bool {
    let Some((before, after)) = published.split_once("/{tenantid}/") else {
        return published == other;
    };
    let tenant = other.strip_prefix(&format!("{before}/"));
    let tenant = tenant.and_then(|rest| rest.strip_suffix(&format!("/{after}")));
    before.contains("://") && tenant.is_some_and(|tenant| !tenant.contains('/'))
}

/// Whether two URLs have the same scheme, host and port.
pub fn is_same_origin(a: &str, b: &str) -> bool {
    let origin = |url: &str| {
        let url = url.to_ascii_lowercase();
        let (scheme, rest) = url.split_once("://")?;
        let host = rest.split(['/', '?', '#', '\\']).next()?;
        let usual = if scheme == "https" { ":443" } else { ":80" };
        Some(format!("{scheme}://{}", host.trim_end_matches(usual)))
    };
    origin(a).is_some_and(|a| Some(a) == origin(b))
}

/// The issuer to which the code of a login is going to be sent.
#[derive(Clone, Debug)]
pub struct ExpectedIssuer {
    /// Its identifier, if that is known.
    pub id: Option<String>,
    /// Whether each of its redirects has the parameter `iss`.
    pub sends_iss: bool,
    /// Its login page and its token endpoint.
    pub endpoints: [String; 2],
}

impl ExpectedIssuer {
    /// The issuer of a provider with these settings.
    pub fn from_settings(settings: &BTreeMap<String, String>, page: &str, token_url: &str) -> Self {
        Self {
            id: settings.get(setting::ISSUER).cloned(),
            sends_iss: settings
                .get(setting::RESPONSE_ISS)
                .is_some_and(|v| v == "required"),
            endpoints: [page.to_owned(), token_url.to_owned()],
        }
    }

    /// Checks the parameter `iss` of a redirect
    /// ([RFC 9207 §2.4](https://www.rfc-editor.org/rfc/rfc9207#section-2.4)). An issuer whose
    /// identifier is not known has to be at the origin of one of its endpoints.
    ///
    /// # Errors
    /// Why the code must not be used.
    pub fn check(&self, iss: Option<&str>) -> Result<(), &'static str> {
        match (iss, &self.id) {
            (None, _) if self.sends_iss => Err("the redirect does not name its issuer"),
            (None, _) => Ok(()),
            (Some(iss), Some(id)) if is_same_issuer(id, iss) => Ok(()),
            (Some(_), Some(_)) => Err("the redirect comes from another issuer"),
            (Some(iss), None) if self.endpoints.iter().any(|url| is_same_origin(url, iss)) => {
                Ok(())
            }
            (Some(_), None) => Err(
                "the redirect comes from another issuer; if that issuer is correct, set authorization_issuer to it",
            ),
        }
    }
}
