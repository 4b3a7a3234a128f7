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
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(title = "Evermint resources", extend("patternProperties" = {"^x-": {"description": "Ignored: a place for anchors."}}))]
pub(super) struct Document {
    /// The workspace of these objects; that of the command by default.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Name", extend("minLength" = 1))]
    pub(super) workspace: String,
    /// Name of the set of objects that these files manage, for --prune. Default: their absolute paths.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("minLength" = 1))]
    pub(super) set: String,
    /// Profiles for all workspaces.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Vec<Profile>")]
    pub(super) platform_profiles: Vec<Value>,
    /// Profiles of this workspace.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Vec<Profile>")]
    pub(super) profiles: Vec<Value>,
    /// Accounts at an issuer or an API.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) providers: Vec<Provider>,
    /// OAuth apps to which users connect their accounts.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) connectors: Vec<Connector>,
    /// Inference routes.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) routes: Vec<Route>,
    /// Sandboxes.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) sandboxes: Vec<Sandbox>,
    /// Programs that read tokens over HTTP.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) clients: Vec<Client>,
    /// Receivers of events.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) webhooks: Vec<Webhook>,
}

/// A reference to a secret, such as {file: key.txt}, {env: NAME} or {command: [pass, show, key]}.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "secret")]
pub(super) struct SecretRef {
    /// A file, relative to this one.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) file: String,
    /// An environment variable.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) env: String,
    /// A program that prints it, and its arguments.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Vec<Scalar>")]
    pub(super) command: Vec<String>,
    /// Keeps the stored value if the variable or the file does not exist.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) optional: bool,
    /// When it expires, in RFC 3339.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("minLength" = 1))]
    pub(super) expires_at: String,
}

/// A provider.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "provider", extend("required" = ["name", "type"]))]
pub(super) struct Provider {
    /// Name within the workspace.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Name")]
    pub(super) name: String,
    /// The id or an alias of a profile.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) r#type: String,
    /// Labels, by which lists and clients select providers.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) labels: Map,
    /// Settings that are not secret.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) config: Map,
    /// Static credentials and material, as for `provider create --credential`.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) credentials: BTreeMap<String, SecretRef>,
    /// Those of its static credentials whose names the type does not declare.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) extra_credentials: Vec<String>,
    /// Further settings of the minted credential, or a list of them for several.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Refreshes")]
    pub(super) refresh: Option<Refreshes>,
    /// Serves a private key, client secret or refresh token unchanged.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) allow_long_lived: bool,
    /// Its former name. That provider is renamed, and keeps its grant.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Name")]
    pub(super) renamed_from: String,
    /// Mints without a stored key: as the replicas' host, or as the cluster.
    #[serde(skip_serializing_if = "is_default")]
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
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "refresh")]
pub(super) struct Refresh {
    /// The environment variable that sandboxes use.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) credential_key: String,
    /// Such as oauth2-refresh-token.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) strategy: String,
    /// The issuer's token endpoint.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) token_url: String,
    /// The issuer's revocation endpoint.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) revoke_url: String,
    /// The scopes to request.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("minItems" = 0))]
    pub(super) scopes: Vec<String>,
    /// single-use, reusable or grace=30s.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) replay_policy: String,
    /// Replaces a token this long before it expires, such as 10m.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) refresh_before: String,
    /// Keeps a token at least this long.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) not_before: String,
    /// Maximum lifetime of a token.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("minLength" = 1))]
    pub(super) max_lifetime: String,
    /// Leaves omitted timing settings unset instead of taking the profile's defaults.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) ignore_profile_timing: bool,
    /// Material that is not secret.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) material: Map,
    /// Secret material.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) secret_material: BTreeMap<String, SecretRef>,
    /// Additional values of each mint, with their variables.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) outputs: Map,
    /// When material expires, in RFC 3339.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) material_expires_at: Map,
}

/// A connector, as for `connector create`. Its users are not declared.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "connector", extend("required" = ["name", "type"]))]
pub(super) struct Connector {
    /// Name within the workspace.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Name")]
    pub(super) name: String,
    /// The id or an alias of a profile.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) r#type: String,
    /// Settings that are not secret.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) config: Map,
    /// The secrets of the app.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) credentials: BTreeMap<String, SecretRef>,
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Box<Refresh>")]
    pub(super) refresh: Option<Box<Refresh>>,
    /// The scopes that each user grants.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("minItems" = 1))]
    pub(super) scopes: Vec<String>,
    /// The addresses to which a login may return.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) return_to: Vec<String>,
    /// The page of your app where a user connects.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) connect_url: String,
    /// The name of your app on the hosted pages.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) app_name: String,
    /// Refreshes a connection that nobody reads after this time.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) keep_alive: String,
}

/// An inference route.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "route", extend("required" = ["provider", "model"]))]
pub(super) struct Route {
    /// inference.local by default.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Name")]
    pub(super) name: String,
    /// Name within the workspace.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Name")]
    pub(super) provider: String,
    /// The provider's credential.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) credential_key: String,
    /// The model that calls use.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) model: String,
    /// Time limit of one call, such as 2m.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) timeout: String,
    /// Sandboxes can use the provider only for the models of its routes.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) limit_models: bool,
    /// The URL of a model gateway or server, in place of the provider's own API.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) url: String,
    /// The API that the URL serves: openai or anthropic.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) protocol: String,
    /// Headers for each call. A value that ends with {KEY} gets that credential of the provider.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) headers: Map,
}

/// The identity tokens of a platform that are accepted for authentication.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "identity", extend("required" = ["issuer", "audience", "claims"], "minProperties" = 1))]
pub(super) struct Identity {
    /// As in the claim iss.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) issuer: String,
    /// The required audience.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) audience: String,
    /// Required claims; a * at the end matches any suffix.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) claims: Map,
    /// Accepts only requests that name the workspace.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) require_workspace: bool,
}

/// A sandbox.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "sandbox", extend("required" = ["name"]))]
pub(super) struct Sandbox {
    /// Name within the workspace.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Name")]
    pub(super) name: String,
    /// The attached providers.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) providers: Vec<Attached>,
    /// The only hosts that it may reach besides the APIs of its providers; the entry `none` allows no host. The list cannot be changed.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("minItems" = 1))]
    pub(super) allowed_hosts: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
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
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "attachment", extend("required" = ["name"]))]
pub(super) struct Attachment {
    /// Name within the workspace.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Name")]
    pub(super) name: String,
    /// How the issuer restricts the token, as for `sandbox attach --narrow`.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "BTreeMap<String, Scalar>", extend("minProperties" = 1))]
    pub(super) narrow: Map,
    /// Other names for the provider's variables.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) variables: Map,
    /// read-only, read-code, read-write or full.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("minLength" = 1))]
    pub(super) access: String,
    /// Further requests that the agent allows, such as "POST /v1/search/**". Entries such as
    /// "TOOL read_*" limit the sandbox to these MCP tools.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("minItems" = 1))]
    pub(super) allow: Vec<String>,
    /// Requests, or MCP tools such as "TOOL delete_*", that the agent refuses.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("minItems" = 0))]
    pub(super) deny: Vec<String>,
}

/// An OAuth client. It gets a generated secret, unless you choose another way to authenticate.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "client", extend("required" = ["name"]))]
pub(super) struct Client {
    /// Name within the workspace.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Name")]
    pub(super) name: String,
    /// What it may read: PROVIDER or PROVIDER/KEY.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Vec<Name>")]
    pub(super) providers: Vec<String>,
    /// It may also read the providers that have all of these labels.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) labels: Map,
    /// The networks from which it may connect.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("minItems" = 0))]
    pub(super) networks: Vec<String>,
    /// Replaces a token with a shorter remaining lifetime.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) min_lifetime: String,
    /// When it expires, in RFC 3339, or never. Without this field, a stored expiry stays.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("minLength" = 1))]
    pub(super) expires_at: String,
    /// Makes it the client of an app that uses this connector.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Name")]
    pub(super) connector: String,
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Identity")]
    pub(super) identity: Option<Identity>,
    /// Its public keys in PEM, for private_key_jwt.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("minItems" = 0))]
    pub(super) public_keys: Vec<String>,
    /// The audience of the tokens that it signs.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) audience: String,
    /// A name in its TLS certificate, such as cn:ci.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("minLength" = 1))]
    pub(super) certificate_name: String,
    /// Makes it the client of a shared agent, in place of providers and labels.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) agent: bool,
    /// Makes it a backend, which starts tasks and reads no token, in place of providers, labels and
    /// a connector.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Backend")]
    pub(super) backend: Option<Backend>,
    /// The file to write its generated secret to. Without it, the secret is printed.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) secret_file: String,
    /// How the issuer restricts its tokens, per provider.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "BTreeMap<String, Narrowing>", extend("minProperties" = 1))]
    pub(super) narrow: BTreeMap<String, Map>,
}

/// What a backend may attach to its sandboxes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "backend", extend("minProperties" = 1))]
pub(super) struct Backend {
    /// The connectors whose users it manages, and that it may attach.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Vec<Name>")]
    pub(super) connectors: Vec<String>,
    /// The providers that it may attach.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Vec<Name>")]
    pub(super) providers: Vec<String>,
    /// It may also attach the providers that have all of these labels.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "BTreeMap<String, Scalar>")]
    pub(super) labels: Map,
}

/// A webhook.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "webhook", extend("required" = ["name", "url"]))]
pub(super) struct Webhook {
    /// Name within the workspace.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Name")]
    pub(super) name: String,
    /// The receiver, or a reference if its URL is a secret.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Receiver")]
    pub(super) url: Option<Receiver>,
    /// The types of events; all by default.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("minItems" = 1))]
    pub(super) events: Vec<String>,
    /// The file to write its generated secret to. Without it, the secret is printed.
    #[serde(skip_serializing_if = "is_default")]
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
