//! Profiles describe the types of providers: their credentials, how these are minted, the endpoints
//! that accept them, and the inference APIs.
//!
//! A profile comes from a YAML file (`evermint-profiles`) or from the replicated state, and
//! contains no secret. Its texts are not trusted, so URLs are built with [`template`]. [`catalog`]
//! finds the profile of a provider, [`route`] applies it to an inference route, and [`binding`] to
//! the environment of a sandbox.
//!
//! The types here are the stored form of a profile; `docs/reference/profiles.md` describes the
//! YAML. In these modules, a *setting* is a non-secret entry in a provider's `config`. Evermint
//! also imports the profiles of OpenShell, another product, and keeps some of their fields without
//! using them.

pub mod behavior;
pub mod binding;
pub mod catalog;
pub mod connection;
mod gateway;
pub mod google_file;
pub mod known_issuer;
pub mod login;
pub mod pasted_url;
pub mod refresh;
pub mod refusal;
pub mod registration;
pub mod revocation;
pub mod route;
pub mod servers;
pub mod template;
pub mod tenant;
mod user_key;

use std::collections::BTreeMap;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::attachment::NarrowSpec;
use crate::id::{CredentialKey, Position, ProfileId, Workspace};
use crate::strategy::{ReplayPolicy, Strategy};
use crate::time::CalendarMs;

/// Limits of profiles in entries and bytes.
pub mod limit {
    /// Imported profiles of one scope.
    pub const PROFILES: usize = 256;
    /// Profiles of one import.
    pub const IMPORT: usize = 64;
    /// Credentials, config keys, endpoints or APIs of one profile, and the entries of each list.
    pub const ENTRIES: usize = 64;
    /// A name, host, path, URL or value.
    pub const TEXT: usize = 2048;
    /// A stored profile.
    pub const PROFILE: usize = 256 * 1024;
}

/// A type of provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// The id, which is the type of its providers.
    pub id: ProfileId,
    /// Other names that operators can use for the type.
    pub aliases: Vec<ProfileId>,
    /// The name in user interfaces.
    pub display_name: String,
    /// A description for users.
    pub description: String,
    /// The category in user interfaces.
    pub category: Category,
    /// The credentials of its providers. Routes use the first one by default.
    pub credentials: Vec<ProfileCredential>,
    /// The settings of its providers that are not secret.
    pub config: Vec<ConfigKey>,
    /// The endpoints that accept the credentials. Sandboxes cannot use them elsewhere.
    pub endpoints: Vec<Endpoint>,
    /// At which of these endpoints a credential is valid. The first rule that fits decides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<servers::ServerRule>,
    /// How the API reports a refused token, where it differs from status 401. The first rule that
    /// fits decides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refusals: Vec<refusal::RefusalRule>,
    /// Fields of request bodies in which the API takes a token.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub token_fields: Vec<String>,
    /// Places on an operator's computer that may contain credentials.
    pub discovery: Discovery,
    /// The inference APIs. The first one that matches a route is used; without one, routes are not
    /// possible.
    pub inference: Vec<Api>,
    /// Other metadata.
    pub annotations: BTreeMap<String, String>,
    /// Fields of other products, such as OpenShell's `binaries`, as JSON by name. Evermint only
    /// stores them.
    pub carried: BTreeMap<String, String>,
}

/// The purpose of a provider.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::IntoStaticStr,
)]
#[strum(serialize_all = "kebab-case")]
#[allow(missing_docs, reason = "the names say it")]
pub enum Category {
    #[default]
    Other,
    Inference,
    Agent,
    SourceControl,
    Messaging,
    Data,
    Knowledge,
}

impl Category {
    /// All categories.
    pub const ALL: [Self; 7] = [
        Self::Other,
        Self::Inference,
        Self::Agent,
        Self::SourceControl,
        Self::Messaging,
        Self::Data,
        Self::Knowledge,
    ];

    /// The name in profiles.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A credential in a profile.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProfileCredential {
    /// The name within the profile.
    pub name: String,
    /// A description for users.
    pub description: String,
    /// The names in sandboxes. The first one is the key of a minted credential; a static value may
    /// use any.
    pub env_vars: Vec<CredentialKey>,
    /// Whether a provider needs it.
    pub required: bool,
    /// Its place in requests.
    pub auth: Auth,
    /// The ways to mint it, the usual one first. Empty if it cannot be minted.
    pub refresh: Vec<RefreshSpec>,
    /// Settings for sandboxes that request the token with their own identity. Evermint only stores
    /// them.
    pub token_grant: Option<TokenGrant>,
}

/// The place of a credential in a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Auth {
    /// Not specified; the caller has to know it.
    #[default]
    #[strum(serialize = "")]
    Unspecified,
    /// `Authorization: Bearer VALUE`,
    /// [RFC 6750 §2.1](https://www.rfc-editor.org/rfc/rfc6750#section-2.1).
    Bearer {
        /// The header; empty for `authorization`.
        header: String,
    },
    /// `NAME: PREFIX VALUE`.
    Header {
        /// The name of the header.
        name: String,
        /// The text before the value, including its space; usually empty.
        prefix: String,
    },
    /// [RFC 7617](https://www.rfc-editor.org/rfc/rfc7617).
    Basic {
        /// The user; empty if the value is `USER:PASSWORD`.
        user: String,
    },
    /// `?PARAM=VALUE`.
    Query {
        /// The name of the parameter.
        param: String,
    },
    /// A part of the path.
    Path {
        /// The path, which contains `{credential}` once.
        template: String,
    },
}

impl Auth {
    /// The name in profiles; empty if not specified.
    pub fn style(&self) -> &'static str {
        self.into()
    }
}

/// One way to mint a credential, with defaults for the refresh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefreshSpec {
    /// How tokens are minted.
    pub strategy: Strategy,
    /// The token endpoint.
    pub token_url: TokenUrl,
    /// The default scopes.
    pub scopes: Vec<String>,
    /// Whether the issuer refuses a request or a login without a scope.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub scopes_required: bool,
    /// The required and optional material.
    pub material: Vec<MaterialSpec>,
    /// Additional outputs of a mint: from the output to the name of the credential in this profile
    /// that receives it.
    pub outputs: BTreeMap<String, String>,
    /// Time in seconds between the replacement of a token and its expiry.
    pub refresh_before_secs: Option<u64>,
    /// Minimum time in seconds before a token is replaced.
    pub not_before_secs: Option<u64>,
    /// Maximum lifetime of a token in seconds, even if the issuer grants more.
    pub max_lifetime_secs: Option<u64>,
    /// Whether the issuer accepts a refresh token that was already used.
    pub replay: ReplayPolicy,
    /// Clouds, custom domains, and the effect of a mint on the old token.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub behavior: behavior::IssuerBehavior,
    /// The revocation endpoint ([RFC 7009](https://www.rfc-editor.org/rfc/rfc7009)) as a template;
    /// empty if there is none.
    pub revoke_url: String,
    /// The page where a user logs in
    /// ([RFC 6749 §3.1](https://www.rfc-editor.org/rfc/rfc6749#section-3.1)), as a template that
    /// can have a query; empty if there is none.
    pub authorization_endpoint: String,
    /// The endpoint for logins with a code on another device
    /// ([RFC 8628 §3.1](https://www.rfc-editor.org/rfc/rfc8628#section-3.1)), as a template; empty
    /// if there is none.
    pub device_authorization_endpoint: String,
    /// The scopes of a login; empty if they are the same as [`scopes`](Self::scopes).
    pub authorization_scopes: Vec<String>,
    /// What the service requires of a login.
    #[serde(default, skip_serializing_if = "login::LoginRules::is_default")]
    pub login: login::LoginRules,
    /// The number of days without a mint after which the issuer expires a login's grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login_idle_days: Option<u16>,
    /// The number of days after which the issuer expires a login's grant, however often tokens are
    /// minted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login_lifetime_days: Option<u16>,
    /// The ways in which the issuer can restrict a token for one sandbox or client, such as to
    /// certain repositories.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub narrow: NarrowSpec,
}

/// The source of the token endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenUrl {
    /// The strategy has no token endpoint.
    None,
    /// The operator configures it; the replicas' configuration has to allow it.
    FromOperator,
    /// The profile contains it, as a [`template`] with settings and public material.
    Template(String),
}

/// One item of material.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaterialSpec {
    /// The name in the strategy.
    pub name: String,
    /// Other names that operators can use when they create a provider, such as
    /// `GOOGLE_SERVICE_ACCOUNT_JSON`. Several items can have the same alias if one file contains
    /// them all.
    pub aliases: Vec<String>,
    /// A description for users.
    pub description: String,
    /// Whether a value is required.
    pub required: bool,
    /// Whether it is stored encrypted and never shown.
    pub secret: bool,
    /// The syntax of the value.
    pub format: Format,
    /// The default value; never for a secret.
    pub default: Option<String>,
}

/// A setting of a provider that is not secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigKey {
    /// The name, also in templates.
    pub name: String,
    /// Other names that operators can use.
    pub aliases: Vec<String>,
    /// A description for users.
    pub description: String,
    /// Whether a value is required.
    pub required: bool,
    /// The syntax of the value.
    pub format: Format,
    /// The default value.
    pub default: Option<String>,
    /// The variables in sandboxes that contain the value; empty if sandboxes do not receive it.
    pub env_vars: Vec<CredentialKey>,
}

/// The syntax of a setting or of material.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Format {
    /// Any text.
    #[default]
    Text,
    /// A path segment or a part of one: letters, digits, `-`, `_`, `.` and `~`, but not `.` or
    /// `..`.
    Segment,
    /// A label of a host name or a part of one: letters, digits and `-`.
    Label,
    /// A UUID, such as the id of a tenant.
    Uuid,
    /// A host name that the operator selects.
    Host,
    /// An `https` URL. `http` is allowed only for loopback.
    Url,
    /// A non-negative integer.
    Integer,
    /// One of these values.
    OneOf(Vec<String>),
    /// One or more labels before a domain that the template contains, such as `acme--uat.sandbox`.
    Subdomain,
}

/// An endpoint that accepts the credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// A host, a pattern (`*` within a label, `**` for one or more labels) or a [`template`].
    pub host: String,
    /// The allowed ports.
    pub ports: Vec<u16>,
    /// A pattern for the path; empty for any path.
    pub path: String,
    /// `rest`, `tcp` and others; empty if not specified.
    pub protocol: String,
    /// `terminate` or `passthrough`; empty if not specified.
    pub tls: String,
    /// The signature that the caller has to add to requests.
    pub signing: Option<Signing>,
    /// Whether placeholders are replaced in WebSocket messages.
    pub websocket_rewrite: bool,
    /// Whether placeholders are replaced in request bodies.
    pub body_rewrite: bool,
    /// Whether credentials may be sent over connections that no proxy inspects.
    pub uninspected: bool,
    /// HTTP statuses, besides 401, that may mean a refused token.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused_statuses: Vec<u16>,
    /// Network policy of other products, such as OpenShell's `access` and `rules`, as JSON by name.
    /// Evermint only stores it.
    pub policy: BTreeMap<String, String>,
}

/// The signature of requests to an endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signing {
    /// `sigv4`.
    pub scheme: String,
    /// The name of the service in the signature.
    pub service: String,
    /// The region as a template; empty if not specified.
    pub region: String,
}

/// Places on an operator's computer that may contain credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Discovery {
    /// Names of credentials whose environment variables are read.
    pub credentials: Vec<String>,
    /// Files, such as gcloud's application default credentials.
    pub files: Vec<DiscoveryFile>,
}

/// A file that may contain credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscoveryFile {
    /// The environment variable with its path; empty if there is none.
    pub env_var: String,
    /// The default path; `~/` is the home directory.
    pub path: String,
    /// The file format: `gcloud-adc`, `google-service-account` or `aws-credentials`.
    pub kind: String,
}

/// An inference API of a provider.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Api {
    /// The models, with `*` at either end as a wildcard; empty for all models.
    pub models: Vec<String>,
    /// Conditions: each of these settings must have one of the values. The empty value also matches
    /// a setting that has only its default.
    pub when: BTreeMap<String, Vec<String>>,
    /// The base URL as a [`template`] with the provider's settings. Empty if the operator has to
    /// configure it.
    pub base_url: String,
    /// Settings that replace the base URL; the first one with a value is used.
    pub base_url_from: Vec<String>,
    /// The protocols: `openai_chat_completions`, `anthropic_messages` and others.
    pub protocols: Vec<String>,
    /// The place of the credential in requests. If unspecified, that of the credential.
    pub auth: Auth,
    /// Headers that are added to each request. A value `{SETTING}` stands for a setting of the
    /// provider.
    pub headers: BTreeMap<String, String>,
    /// Headers that are copied from the caller's request.
    pub passthrough_headers: Vec<String>,
    /// Whether the path contains the model. Otherwise, the body does.
    pub model_in_path: bool,
    /// The path after the base URL, and after the model if the path contains it. `None`: the
    /// caller's path. An empty text adds nothing.
    pub request_path: Option<String>,
    /// The model for routes without one; empty if routes need a model.
    pub default_model: String,
}

/// Settings for sandboxes that request a token with their SPIFFE identity. Evermint only stores
/// them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields are OpenShell's")]
pub struct TokenGrant {
    pub token_endpoint: String,
    pub audience: String,
    pub jwt_svid_audience: String,
    pub client_assertion_type: String,
    pub scopes: Vec<String>,
    pub cache_ttl_seconds: i64,
    pub audience_overrides: Vec<AudienceOverride>,
}

/// The audience for one endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields are OpenShell's")]
pub struct AudienceOverride {
    pub host: String,
    pub port: u16,
    pub path: String,
    pub audience: String,
    pub scopes: Vec<String>,
}

/// The workspaces that can use an imported profile.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
pub enum Scope {
    /// All workspaces.
    #[display("platform")]
    Platform,
    /// One workspace. Its profile has priority over one of the platform with the same id.
    #[display("workspace {_0}")]
    Workspace(Workspace),
}

/// An imported profile in the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CustomProfile {
    /// The workspaces that can use it.
    pub scope: Scope,
    /// The profile itself.
    pub profile: Profile,
    /// Starts at 1 and increases with every change.
    pub version: u64,
    /// When it was imported.
    pub created_at: CalendarMs,
    /// The log position of the newest change.
    pub touched: Position,
    /// The set of files for which `evermint apply` created it; empty if it did not.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub set: String,
}

impl Profile {
    /// Whether a login discovers and stores the setting with this name.
    pub fn is_of_connection(&self, name: &str) -> bool {
        let specs = self
            .credentials
            .iter()
            .flat_map(|credential| &credential.refresh);
        specs
            .flat_map(|spec| &spec.login.connection)
            .any(|value| value.setting == name)
    }

    /// The credential with this name in the profile.
    pub fn credential(&self, name: &str) -> Option<&ProfileCredential> {
        self.credentials.iter().find(|c| c.name == name)
    }

    /// The credential that has `key` as one of its environment variables.
    pub fn credential_for(&self, key: &CredentialKey) -> Option<&ProfileCredential> {
        self.credentials.iter().find(|c| c.env_vars.contains(key))
    }

    /// The environment variables for the additional outputs of a mint, by output. Outputs without a
    /// credential or a variable are left out.
    pub fn output_keys(&self, spec: &RefreshSpec) -> BTreeMap<String, CredentialKey> {
        spec.outputs
            .iter()
            .filter_map(|(output, name)| {
                let key = self.credential(name)?.env_vars.first()?;
                Some((output.clone(), key.clone()))
            })
            .collect()
    }
}

impl ProfileCredential {
    /// The specification for a mint with `strategy`.
    pub fn refresh_by(&self, strategy: Strategy) -> Option<&RefreshSpec> {
        self.refresh.iter().find(|spec| spec.strategy == strategy)
    }
}

impl MaterialSpec {
    /// Whether `name` is its name or an alias. Ignores case.
    pub fn is_called(&self, name: &str) -> bool {
        let mut names = std::iter::once(&self.name).chain(&self.aliases);
        names.any(|known| known.eq_ignore_ascii_case(name))
    }
}

/// The beginning of a [`ConfigKey::default_mark`].
pub const DEFAULT_MARK: &str = "default.";

impl ConfigKey {
    /// Whether `name` is its name or an alias.
    pub fn is_called(&self, name: &str) -> bool {
        self.name == name || self.aliases.iter().any(|alias| alias == name)
    }

    /// The value in a provider's settings under the name or an alias, or the default. Blank values
    /// are ignored.
    pub fn value<'a>(&'a self, config: &'a BTreeMap<String, String>) -> Option<&'a str> {
        self.given_value(config).or(self.default.as_deref())
    }

    /// The setting that marks a copied value of this one as a default. It repeats that value.
    pub fn default_mark(&self) -> String {
        format!("{DEFAULT_MARK}{}", self.name)
    }

    /// Whether nobody has given the value for the provider, so that a program's own choice takes
    /// precedence: it is the profile's, or was copied from a key file or from a machine.
    pub fn is_default(&self, config: &BTreeMap<String, String>) -> bool {
        self.given_value(config)
            .is_none_or(|value| config.get(&self.default_mark()).is_some_and(|v| v == value))
    }

    /// The provider's own value, without the profile's default.
    fn given_value<'a>(&self, config: &'a BTreeMap<String, String>) -> Option<&'a str> {
        std::iter::once(&self.name)
            .chain(&self.aliases)
            .filter_map(|name| config.get(name))
            .map(String::as_str)
            .find(|value| !value.trim().is_empty())
    }
}
