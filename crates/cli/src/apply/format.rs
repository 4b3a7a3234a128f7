//! The format of the files. Their JSON Schema is generated from these types and their comments.
//!
//! A minimum size marks a field that restricts access, so that a blank value is refused instead of
//! lifting the restriction.

use std::collections::BTreeMap;

use evermint_core::encoding::is_default;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::schema_types::{Name, Narrowing, Profile, Scalar};

pub(super) type Map = BTreeMap<String, String>;

/// One document of the files of `evermint apply`.
#[serde_with::apply(_ => #[serde(skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(title = "Evermint resources", extend("patternProperties" = {"^x-": {"description": "Ignored: a place for anchors."}}))]
pub(super) struct Document {
    /// The workspace of these objects; that of the command by default.
    #[schemars(with = "Name", extend("minLength" = 1))]
    pub(super) workspace: String,
    /// Name of the set of objects that these files manage, for --prune. Default: their absolute paths.
    #[schemars(extend("minLength" = 1))]
    pub(super) set: String,
    /// Profiles for all workspaces.
    #[schemars(with = "Vec<Profile>")]
    pub(super) platform_profiles: Vec<Value>,
    /// Profiles of this workspace.
    #[schemars(with = "Vec<Profile>")]
    pub(super) profiles: Vec<Value>,
    /// Accounts at an issuer or an API.
    pub(super) providers: Vec<Provider>,
    /// OAuth apps to which users connect their accounts.
    pub(super) connectors: Vec<Connector>,
    /// Inference routes.
    pub(super) routes: Vec<Route>,
    /// Sandboxes.
    pub(super) sandboxes: Vec<Sandbox>,
    /// Programs that read tokens over HTTP.
    pub(super) clients: Vec<Client>,
    /// Receivers of events.
    pub(super) webhooks: Vec<Webhook>,
}

/// A reference to a secret, such as {file: key.txt}, {env: NAME} or {command: [pass, show, key]}.
#[serde_with::apply(_ => #[serde(skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "secret")]
pub(super) struct SecretRef {
    /// A file, relative to this one.
    pub(super) file: String,
    /// An environment variable.
    pub(super) env: String,
    /// A program that prints it, and its arguments.
    #[schemars(with = "Vec<Scalar>")]
    pub(super) command: Vec<String>,
    /// Keeps the stored value if the variable or the file does not exist.
    pub(super) optional: bool,
    /// When it expires, in RFC 3339.
    #[schemars(extend("minLength" = 1))]
    pub(super) expires_at: String,
}

/// A provider.
#[serde_with::apply(_ => #[serde(skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "provider", extend("required" = ["name", "type"]))]
pub(super) struct Provider {
    /// Name within the workspace.
    #[schemars(with = "Name")]
    pub(super) name: String,
    /// The id or an alias of a profile.
    pub(super) r#type: String,
    /// Labels, by which lists and clients select providers.
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) labels: Map,
    /// Settings that are not secret.
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) config: Map,
    /// Static credentials and material, as for `provider create --credential`.
    pub(super) credentials: BTreeMap<String, SecretRef>,
    /// Those of its static credentials whose names the type does not declare.
    pub(super) extra_credentials: Vec<String>,
    /// Further settings of the minted credential, or a list of them for several.
    #[schemars(with = "Refreshes")]
    pub(super) refresh: Option<Refreshes>,
    /// Serves a private key, client secret or refresh token unchanged.
    pub(super) allow_long_lived: bool,
    /// Its former name. That provider is renamed, and keeps its grant.
    #[schemars(with = "Name")]
    pub(super) renamed_from: String,
    /// Mints without a stored key: as the replicas' host, or as the cluster.
    #[schemars(extend("enum" = ["host", "cluster"]))]
    pub(super) identity: String,
}

/// The minted credentials of a provider.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
pub(super) enum Refreshes {
    Several(Vec<Refresh>),
    One(Box<Refresh>),
}

/// How a credential is minted, as for `provider refresh configure`.
#[serde_with::apply(_ => #[serde(skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "refresh")]
pub(super) struct Refresh {
    /// The environment variable that sandboxes use.
    pub(super) credential_key: String,
    /// Such as oauth2-refresh-token.
    pub(super) strategy: String,
    /// The issuer's token endpoint.
    pub(super) token_url: String,
    /// The issuer's revocation endpoint.
    pub(super) revoke_url: String,
    /// The scopes to request.
    #[schemars(extend("minItems" = 0))]
    pub(super) scopes: Vec<String>,
    /// single-use, reusable or grace=30s.
    pub(super) replay_policy: String,
    /// Replaces a token this long before it expires, such as 10m.
    pub(super) refresh_before: String,
    /// Keeps a token at least this long.
    pub(super) not_before: String,
    /// Maximum lifetime of a token.
    #[schemars(extend("minLength" = 1))]
    pub(super) max_lifetime: String,
    /// Leaves omitted timing settings unset instead of taking the profile's defaults.
    pub(super) ignore_profile_timing: bool,
    /// Material that is not secret.
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) material: Map,
    /// Secret material.
    pub(super) secret_material: BTreeMap<String, SecretRef>,
    /// Additional values of each mint, with their variables.
    pub(super) outputs: Map,
    /// When material expires, in RFC 3339.
    pub(super) material_expires_at: Map,
}

/// A connector, as for `connector create`. Its users are not declared.
#[serde_with::apply(_ => #[serde(skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "connector", extend("required" = ["name", "type"]))]
pub(super) struct Connector {
    /// Name within the workspace.
    #[schemars(with = "Name")]
    pub(super) name: String,
    /// The id or an alias of a profile.
    pub(super) r#type: String,
    /// Settings that are not secret.
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) config: Map,
    /// The secrets of the app.
    pub(super) credentials: BTreeMap<String, SecretRef>,
    #[schemars(with = "Box<Refresh>")]
    pub(super) refresh: Option<Box<Refresh>>,
    /// The scopes that each user grants.
    #[schemars(extend("minItems" = 1))]
    pub(super) scopes: Vec<String>,
    /// The addresses to which a login may return.
    pub(super) return_to: Vec<String>,
    /// The page of your app where a user connects.
    pub(super) connect_url: String,
    /// The name of your app on the hosted pages.
    pub(super) app_name: String,
    /// Refreshes a connection that nobody reads after this time.
    pub(super) keep_alive: String,
}

/// An inference route.
#[serde_with::apply(_ => #[serde(skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "route", extend("required" = ["provider", "model"]))]
pub(super) struct Route {
    /// inference.local by default.
    #[schemars(with = "Name")]
    pub(super) name: String,
    /// Name within the workspace.
    #[schemars(with = "Name")]
    pub(super) provider: String,
    /// The provider's credential.
    pub(super) credential_key: String,
    /// The model that calls use.
    pub(super) model: String,
    /// Time limit of one call, such as 2m.
    pub(super) timeout: String,
    /// Sandboxes can use the provider only for the models of its routes.
    pub(super) limit_models: bool,
    /// The URL of a model gateway or server, in place of the provider's own API.
    pub(super) url: String,
    /// The API that the URL serves: openai or anthropic.
    pub(super) protocol: String,
    /// Headers for each call. A value that ends with {KEY} gets that credential of the provider.
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) headers: Map,
}

/// The identity tokens of a platform that are accepted for authentication.
#[serde_with::apply(_ => #[serde(skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "identity", extend("required" = ["issuer", "audience", "claims"], "minProperties" = 1))]
pub(super) struct Identity {
    /// As in the claim iss.
    pub(super) issuer: String,
    /// The required audience.
    pub(super) audience: String,
    /// Required claims; a * at the end matches any suffix.
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) claims: Map,
    /// Accepts only requests that name the workspace.
    pub(super) require_workspace: bool,
}

/// A sandbox.
#[serde_with::apply(_ => #[serde(skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "sandbox", extend("required" = ["name"]))]
pub(super) struct Sandbox {
    /// Name within the workspace.
    #[schemars(with = "Name")]
    pub(super) name: String,
    /// The attached providers.
    pub(super) providers: Vec<Attached>,
    /// The only hosts that it may reach besides the APIs of its providers; the entry `none` allows no host. The list cannot be changed.
    #[schemars(extend("minItems" = 1))]
    pub(super) allowed_hosts: Vec<String>,
    #[schemars(with = "Identity")]
    pub(super) identity: Option<Identity>,
}

/// A provider of a sandbox.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
pub(super) enum Attached {
    Whole(#[schemars(with = "Name")] String),
    Restricted(Attachment),
}

/// A provider with restrictions.
#[serde_with::apply(_ => #[serde(skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "attachment", extend("required" = ["name"]))]
pub(super) struct Attachment {
    /// Name within the workspace.
    #[schemars(with = "Name")]
    pub(super) name: String,
    /// How the issuer restricts the token, as for `sandbox attach --narrow`.
    #[schemars(with = "BTreeMap<String, Scalar>", extend("minProperties" = 1))]
    pub(super) narrow: Map,
    /// Other names for the provider's variables.
    pub(super) variables: Map,
    /// read-only, read-code, read-write or full.
    #[schemars(extend("minLength" = 1))]
    pub(super) access: String,
    /// Further requests that the agent allows, such as "POST /v1/search/**". Entries such as
    /// "TOOL read_*" limit the sandbox to these MCP tools.
    #[schemars(extend("minItems" = 1))]
    pub(super) allow: Vec<String>,
    /// Requests, or MCP tools such as "TOOL delete_*", that the agent refuses.
    #[schemars(extend("minItems" = 0))]
    pub(super) deny: Vec<String>,
}

/// An OAuth client. It gets a generated secret, unless you choose another way to authenticate.
#[serde_with::apply(_ => #[serde(skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "client", extend("required" = ["name"]))]
pub(super) struct Client {
    /// Name within the workspace.
    #[schemars(with = "Name")]
    pub(super) name: String,
    /// What it may read: PROVIDER or PROVIDER/KEY.
    #[schemars(with = "Vec<Name>")]
    pub(super) providers: Vec<String>,
    /// It may also read the providers that have all of these labels.
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) labels: Map,
    /// The networks from which it may connect.
    #[schemars(extend("minItems" = 0))]
    pub(super) networks: Vec<String>,
    /// Replaces a token with a shorter remaining lifetime.
    pub(super) min_lifetime: String,
    /// When it expires, in RFC 3339, or never. Without this field, a stored expiry stays.
    #[schemars(extend("minLength" = 1))]
    pub(super) expires_at: String,
    /// Makes it the client of an app that uses this connector.
    #[schemars(with = "Name")]
    pub(super) connector: String,
    #[schemars(with = "Identity")]
    pub(super) identity: Option<Identity>,
    /// Its public keys in PEM, for private_key_jwt.
    #[schemars(extend("minItems" = 0))]
    pub(super) public_keys: Vec<String>,
    /// The audience of the tokens that it signs.
    pub(super) audience: String,
    /// A name in its TLS certificate, such as cn:ci.
    #[schemars(extend("minLength" = 1))]
    pub(super) certificate_name: String,
    /// Makes it the client of a shared agent, in place of providers and labels.
    pub(super) agent: bool,
    /// Makes it a backend, which starts tasks and reads no token, in place of providers, labels and
    /// a connector.
    #[schemars(with = "Backend")]
    pub(super) backend: Option<Backend>,
    /// The file to write its generated secret to. Without it, the secret is printed.
    pub(super) secret_file: String,
    /// How the issuer restricts its tokens, per provider.
    #[schemars(with = "BTreeMap<String, Narrowing>", extend("minProperties" = 1))]
    pub(super) narrow: BTreeMap<String, Map>,
}

/// What a backend may attach to its sandboxes.
#[serde_with::apply(_ => #[serde(skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "backend", extend("minProperties" = 1))]
pub(super) struct Backend {
    /// The connectors whose users it manages, and that it may attach.
    #[schemars(with = "Vec<Name>")]
    pub(super) connectors: Vec<String>,
    /// The providers that it may attach.
    #[schemars(with = "Vec<Name>")]
    pub(super) providers: Vec<String>,
    /// It may also attach the providers that have all of these labels.
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) labels: Map,
}

/// A webhook.
#[serde_with::apply(_ => #[serde(skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "webhook", extend("required" = ["name", "url"]))]
pub(super) struct Webhook {
    /// Name within the workspace.
    #[schemars(with = "Name")]
    pub(super) name: String,
    /// The receiver, or a reference if its URL is a secret.
    #[schemars(with = "Receiver")]
    pub(super) url: Option<Receiver>,
    /// The types of events; all by default.
    #[schemars(extend("minItems" = 1))]
    pub(super) events: Vec<String>,
    /// The file to write its generated secret to. Without it, the secret is printed.
    pub(super) secret_file: String,
}

/// The URL of a webhook.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
pub(super) enum Receiver {
    Plain(String),
    Secret(SecretRef),
}
