//! Builds the bundle of a sandbox: decrypts the values and encodes the message once for all
//! readers.
//!
//! A credential that has expired, has no value yet or cannot be decrypted is replaced by a reason.
//! The others are served anyway.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use evermint_assembly::assemble;
use evermint_core::attachment::Attachment;
use evermint_core::bundle::{Inputs, RouteInput};
use evermint_core::connector::LOGIN_SCOPE;
use evermint_core::credential::{Credential, Verdict};
use evermint_core::environment::{Environment, SecretPart, environment};
use evermint_core::id::{CredentialId, CredentialKey, Name, Position};
use evermint_core::network::IpNetwork;
use evermint_core::profile::catalog::Catalog;
use evermint_core::profile::login::setting;
use evermint_core::profile::route::Upstream;
use evermint_core::provider::Sandbox;
use evermint_core::time::UnixMs;
use evermint_proto::v1;
use evermint_seal::{Context, Keyring, report_key};
use prost::Message as _;
use zeroize::{Zeroize as _, Zeroizing};

use super::not_served::{NotServed, why_not_served, with_reasons};
use super::{access, encode, service};

/// A bundle in encoded form.
#[derive(Clone)]
pub(crate) struct EncodedBundle {
    /// An encoded `evermint.v1.Bundle`. The memory is overwritten when it is freed.
    pub(crate) bytes: Bytes,
    /// The position of the newest command that changed its inputs.
    pub(crate) generation: Position,
    /// A hash of its content that does not depend on secret values.
    pub(crate) revision: String,
    /// When its first value expires.
    pub(crate) next_expiry: Option<UnixMs>,
    /// When its values expire.
    pub(crate) ends: Vec<(v1::CredentialRef, UnixMs)>,
    /// Whether one of its credentials has no token to serve.
    pub(crate) lacks_token: bool,
    pub(crate) failures: Failures,
}

/// Values that could not be decrypted, and why.
#[derive(Clone, Default)]
pub(crate) struct Failures(Vec<(CredentialId, String)>);

impl Failures {
    /// If there are any, the next read tries again.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn log(&self) {
        for (credential, error) in &self.0 {
            tracing::error!(%credential, error, "cannot decrypt a value");
        }
    }
}

/// Everything that determines the content of a bundle. A bundle is built again only if it changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    generation: Position,
    not_served: Vec<Option<NotServed>>,
}

impl Fingerprint {
    /// The fingerprint at `now`.
    pub(crate) fn from_inputs(inputs: &Inputs, catalog: &Catalog, now: UnixMs) -> Self {
        let reasons = with_reasons(inputs, catalog, now);
        Self {
            generation: inputs.generation,
            not_served: reasons.map(|(_, why)| why).collect(),
        }
    }

    /// Whether one of the credentials has no token to serve.
    pub(super) fn lacks_token(&self) -> bool {
        self.not_served.iter().any(Option::is_some)
    }
}

/// The decrypted outputs of a credential, or the reason why there are none.
type Opened = Result<BTreeMap<CredentialKey, String>, NotServed>;

/// What builds bundles, besides the state.
#[derive(Clone)]
pub(crate) struct Tools {
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) catalog: Arc<Catalog>,
    /// The networks in which routes may use plain HTTP.
    pub(crate) http_networks: Vec<IpNetwork>,
}

/// What the providers of some inputs contribute to a bundle.
pub(super) struct Part {
    /// Has live tokens, so [`wipe`] it after use.
    pub(super) message: v1::BundlePart,
    /// The variables that they have got.
    pub(super) names: Vec<CredentialKey>,
    pub(super) failures: Failures,
}

impl Tools {
    /// Builds the bundle at `now`, with one part for all providers.
    pub(crate) fn bundle(&self, inputs: &Inputs, now: UnixMs) -> EncodedBundle {
        let part = self.part(inputs, &BTreeMap::new(), now);
        let bundle = assemble(self.head(&inputs.sandbox), [part.message]);

        let encoded = EncodedBundle {
            bytes: Bytes::from_owner(Zeroizing::new(bundle.encode_to_vec())),
            generation: inputs.generation,
            revision: bundle.revision.clone(),
            next_expiry: inputs.next_expiry(now),
            ends: expiries(&bundle),
            lacks_token: inputs
                .credentials()
                .any(|c| why_not_served(c, &inputs.sandbox, now).is_some()),
            failures: part.failures,
        };
        wipe(bundle);
        encoded
    }

    /// The fields of a bundle that belong to the sandbox itself.
    pub(super) fn head(&self, sandbox: &Sandbox) -> v1::Bundle {
        let hosts = sandbox.allowed_hosts.iter();
        v1::Bundle {
            generation: sandbox.touched.0,
            sandbox: sandbox.id.to_string(),
            sandbox_name: sandbox.name.to_string(),
            expires_at_ms: sandbox.expires_at.map(|expiry| expiry.0),
            allowed_hosts: hosts.map(ToString::to_string).collect(),
            user: sandbox.user.as_ref().map_or_default(ToString::to_string),
            // Without a data key, no agent gets this bundle, because its secret cannot be checked.
            report_key: report_key::derive(&self.keyring, sandbox).unwrap_or_default(),
            ..v1::Bundle::default()
        }
    }

    /// Builds a part at `now`. `lost` is as in [`environment`].
    pub(super) fn part(
        &self,
        inputs: &Inputs,
        lost: &BTreeMap<CredentialKey, Name>,
        now: UnixMs,
    ) -> Part {
        let catalog = &*self.catalog;
        let (opened, failures) = self.open_all(inputs, now);

        let environment = environment(inputs, lost, catalog);
        let encoder = Encoder {
            inputs,
            catalog,
            environment: &environment,
            http_networks: &self.http_networks,
            now,
        };

        // The revisions are hashes of a copy in which each value is replaced by the position of the
        // command that set it. They therefore change with a value, but reveal nothing about it.
        let mut hashed =
            encoder.bundle(|credential| masked(credential, opened[&credential.id].clone()));
        let mut content = encoder.bundle(|credential| opened[&credential.id].clone());
        let route_problems = encoder.route_problems();
        for mut value in opened
            .into_values()
            .flatten()
            .flat_map(BTreeMap::into_values)
        {
            value.zeroize();
        }

        // The revisions have to be the same in every release, so these fields are not hashed.
        for credential in &mut hashed.credentials {
            credential.secret_variables.clear();
        }
        content.generation = inputs.generation.0;
        let defaults = environment.plain.iter().filter(|plain| plain.is_default);
        content.default_variables = defaults.map(|plain| plain.key.clone()).collect();
        describe_logins(&mut content, &environment);
        service::describe_types(&mut content, inputs, catalog);
        for (encoded, part) in content.credentials.iter_mut().zip(&environment.secrets) {
            encoded.local_gateway = part.local_gateway.as_ref().map(encode::binding);
        }

        let handle_inputs = environment.handle_inputs.into_iter();
        Part {
            message: v1::BundlePart {
                content: Some(content),
                hashed: Some(hashed),
                route_problems,
                handle_inputs: handle_inputs
                    .map(|(key, input)| (key, input.into()))
                    .collect(),
            },
            names: environment.names,
            failures,
        }
    }

    /// Decrypts each credential that may be served, once.
    fn open_all(&self, inputs: &Inputs, now: UnixMs) -> (BTreeMap<CredentialId, Opened>, Failures) {
        let mut opened: BTreeMap<CredentialId, Opened> = BTreeMap::new();
        let mut failures = Failures::default();
        for (credential, why_not) in with_reasons(inputs, &self.catalog, now) {
            opened.entry(credential.id.clone()).or_insert_with(|| {
                if let Some(why) = why_not {
                    return Err(why);
                }
                open(credential, &self.keyring).map_err(|error| {
                    failures.0.push((credential.id.clone(), error.to_string()));
                    UNDECRYPTABLE
                })
            });
        }
        (opened, failures)
    }
}

/// Marks each login, and gives it the scopes of its grant if its mints request none. These fields
/// are no part of the revision, which has to be the same in every release.
fn describe_logins(bundle: &mut v1::Bundle, environment: &Environment) {
    for (encoded, part) in bundle.credentials.iter_mut().zip(&environment.secrets) {
        let Some(refresh) = &part.credential.refresh else {
            continue;
        };
        encoded.is_login = refresh.config.strategy.has_long_lived_grant();
        if !encoded.is_login || !encoded.scopes.is_empty() {
            continue;
        }

        // An issuer that names no scopes has granted those of the login (RFC 6749 §5.1).
        let of_login = (part.provider.config.get(setting::SCOPES))
            .or(refresh.config.material.get(LOGIN_SCOPE))
            .map(String::as_str);
        let granted = refresh.granted_scopes().or(of_login).unwrap_or_default();

        // Of Entra's `RESOURCE/.default`, only the resource stays. Agents take that scope for the
        // mark of an application, which has precedence over a login.
        let scopes = granted.split_whitespace();
        encoded.scopes = scopes
            .map(|scope| scope.trim_end_matches(".default").to_owned())
            .collect();
    }
}

/// Replaces each output with the position of the command that set the credential's value.
fn masked(credential: &Credential, mut outputs: Opened) -> Opened {
    let position = credential.value.as_ref().map(|value| value.position);
    for value in outputs.iter_mut().flat_map(BTreeMap::values_mut) {
        value.zeroize();
        *value = position.unwrap_or_default().to_string();
    }
    outputs
}

/// Overwrites the plain values in memory.
pub(super) fn wipe(bundle: v1::Bundle) {
    let routes = bundle
        .routes
        .into_iter()
        .filter_map(|r| r.token.or(r.restricted_token).or(r.confined_token));
    let credentials = bundle
        .credentials
        .into_iter()
        .filter_map(|c| c.token.or(c.restricted_token).or(c.confined_token));

    let sent = routes.chain(credentials).map(|token| token.values);
    for mut value in sent.flat_map(BTreeMap::into_values) {
        value.zeroize();
    }
}

/// The reason for a value that cannot be decrypted.
const UNDECRYPTABLE: NotServed = NotServed {
    verdict: Verdict::Misconfigured,
    cause: Cow::Borrowed("this replica cannot decrypt the value; see its log"),
};

/// Why the value of a credential cannot be served. It is for the log.
#[derive(Debug, thiserror::Error)]
enum UnreadableValue {
    #[error(transparent)]
    Decryption(#[from] evermint_seal::Error),
    #[error("it is not UTF-8")]
    NotUtf8,
}

/// Decrypts the outputs of a credential.
fn open(
    credential: &Credential,
    keyring: &Keyring,
) -> Result<BTreeMap<CredentialKey, String>, UnreadableValue> {
    let outputs = credential.value.iter().flat_map(|value| &value.outputs);
    outputs
        .map(|(output, sealed)| {
            let context = Context::value(&credential.id, output);
            let secret = keyring.open(&context, sealed)?;
            let text = secret.expose_str().ok_or(UnreadableValue::NotUtf8)?;
            Ok((output.clone(), text.to_owned()))
        })
        .collect()
}

/// Everything besides the secret values that goes into the bundle message.
struct Encoder<'a> {
    inputs: &'a Inputs,
    catalog: &'a Catalog,
    environment: &'a Environment,
    http_networks: &'a [IpNetwork],
    now: UnixMs,
}

impl Encoder<'_> {
    /// Encodes the fields that the revisions are hashes of.
    fn bundle(&self, outputs_of: impl Fn(&Credential) -> Opened) -> v1::Bundle {
        let routes = self.inputs.routes.iter();
        let routes = routes.map(|input| self.route(input, &outputs_of)).collect();
        let credentials = self
            .environment
            .secrets
            .iter()
            .map(|part| self.credential(part, outputs_of(&part.credential)));

        let mut bundle = v1::Bundle {
            logins: self.required_logins(),
            api_rules: self.api_rules(),
            refused_keys: self.refused_keys(),
            routes,
            credentials: credentials.collect(),
            plain: self.environment.plain.iter().map(encode::plain).collect(),
            problems: self
                .environment
                .problems
                .iter()
                .map(encode::problem)
                .collect(),
            ..Default::default()
        };

        access::add(&mut bundle, self.inputs, self.catalog);
        access::withhold_from_older_agents(&mut bundle, self.inputs);
        bundle
    }

    /// The routes without an upstream, which are still served.
    fn route_problems(&self) -> BTreeMap<String, v1::Problem> {
        let problem = |input: &RouteInput| {
            let name = &input.route.name;
            let error = self.environment.upstreams[name].as_ref().err()?;
            let problem = v1::Problem {
                provider: input.provider.name.to_string(),
                key: String::new(),
                cause: format!("route {name} has no upstream: {error}"),
            };
            Some((name.to_string(), problem))
        };
        self.inputs.routes.iter().filter_map(problem).collect()
    }

    fn route(
        &self,
        input: &RouteInput,
        outputs_of: &impl Fn(&Credential) -> Opened,
    ) -> v1::ResolvedRoute {
        let token = match input.credential.as_deref() {
            Some(credential) => outputs_of(credential)
                .map(|outputs| encode_token(credential, &input.attachment, outputs)),
            None => Err(NO_CREDENTIAL),
        };

        let upstream = self.environment.upstreams[&input.route.name]
            .clone()
            .unwrap_or_else(|_| Upstream {
                model: input.route.model.clone(),
                ..Upstream::default()
            });

        v1::ResolvedRoute {
            unavailable: token.as_ref().err().map(unavailable),
            token: token.ok(),
            ..resolved(input, upstream, self.http_networks)
        }
    }

    /// Encodes a credential, with only those outputs that have a variable in the environment.
    fn credential(&self, part: &SecretPart, outputs: Opened) -> v1::BundleCredential {
        let has_variable = |key: &str| part.variables.iter().any(|variable| variable.key == key);
        let token = outputs.map(|outputs| {
            let mut token = encode_token(&part.credential, &part.attachment, outputs);
            for (_, mut unused) in token.values.extract_if(.., |key, _| !has_variable(key)) {
                unused.zeroize();
            }
            token
        });

        let refresh = part.credential.refresh.as_ref();
        v1::BundleCredential {
            provider: part.provider.name.to_string(),
            provider_id: part.provider.id.to_string(),
            key: part
                .attachment
                .variable(&part.credential.id.key)
                .to_string(),
            is_login: false,
            scopes: refresh.map_or_default(|refresh| refresh.config.requested_scopes()),
            unavailable: token.as_ref().err().map(unavailable),
            token: token.ok(),
            variables: part.variables.iter().map(encode::variable).collect(),
            endpoints: part.bindings.iter().map(encode::binding).collect(),
            withheld_endpoints: part.withheld.iter().map(encode::binding).collect(),
            ..service::service_fields(part, self.inputs, self.catalog)
        }
    }

    fn refused_keys(&self) -> Vec<v1::CredentialRef> {
        let mut refused = Vec::new();
        for attached in &self.inputs.attached {
            for credential in attached
                .credentials
                .iter()
                .filter(|c| c.key_refusal().is_some())
            {
                refused.push(v1::CredentialRef {
                    provider: attached.provider.name.to_string(),
                    key: attached.attachment.variable(&credential.id.key).to_string(),
                });
            }
        }
        refused
    }

    fn api_rules(&self) -> Vec<v1::ApiRules> {
        self.inputs
            .attached
            .iter()
            .filter_map(|attached| {
                let provider = &attached.provider;
                let profile = self
                    .catalog
                    .profile_for(&provider.kind, attached.profile.as_deref())
                    .filter(|profile| profile.has_api_rules())?;
                Some(encode::api_rules(provider.name.as_str(), profile))
            })
            .collect()
    }

    /// The attached connectors for which the sandbox's user has no working grant.
    fn required_logins(&self) -> Vec<v1::LoginRequired> {
        self.inputs
            .attached
            .iter()
            .filter_map(|attached| {
                let user = self.inputs.sandbox.user.as_ref()?;
                let credential = attached.credentials.first()?;
                let why = credential.missing_grant_in(&self.inputs.sandbox, self.now)?;
                Some(encode::login(&attached.provider, user, why))
            })
            .collect()
    }
}

/// Encodes a credential's outputs under the variable names that they have in the sandbox.
fn encode_token(
    credential: &Credential,
    attachment: &Attachment,
    outputs: BTreeMap<CredentialKey, String>,
) -> v1::Token {
    let values = outputs
        .into_iter()
        .map(|(output, value)| (attachment.variable(&output).to_string(), value))
        .collect();
    let expires_at = credential.value.as_ref().and_then(|value| value.expires_at);

    v1::Token {
        values,
        expires_at_ms: expires_at.map(|expiry| expiry.0),
        generation: credential.generation.0,
    }
}

/// A route with its upstream, without the token.
pub(crate) fn resolved(
    input: &RouteInput,
    upstream: Upstream,
    http_networks: &[IpNetwork],
) -> v1::ResolvedRoute {
    let credential_headers =
        upstream
            .credential_headers
            .into_iter()
            .map(|(name, (prefix, key))| v1::CredentialHeader {
                name,
                prefix,
                credential_key: input.attachment.variable(&key).to_string(),
            });
    let plain_http = upstream.is_plain_http.then(|| v1::PlainHttp {
        networks: http_networks.iter().map(ToString::to_string).collect(),
    });

    let key = input.credential.as_ref().map(|c| &c.id.key);
    let key = key.map(|key| input.attachment.variable(key).to_string());
    v1::ResolvedRoute {
        name: input.route.name.to_string(),
        provider: input.provider.name.to_string(),
        provider_type: input.provider.kind.to_string(),
        config: input.provider.config.clone(),
        model: upstream.model,
        timeout_secs: input.route.timeout_secs,
        credential_key: key.unwrap_or_default(),
        base_url: upstream.base_url,
        fallback_base_url: upstream.fallback_base_url,
        protocols: upstream.protocols,
        auth: Some(encode::auth(&upstream.auth)),
        model_in_path: upstream.model_in_path,
        request_path_override: upstream.request_path,
        headers: upstream.headers,
        query: upstream.query,
        base_url_is_exact: upstream.base_url_is_exact,
        credential_headers: credential_headers.collect(),
        plain_http,
        passthrough_headers: upstream.passthrough_headers,
        ..v1::ResolvedRoute::default()
    }
}

/// The reason for a route whose provider has no credential.
const NO_CREDENTIAL: NotServed = NotServed {
    verdict: Verdict::Misconfigured,
    cause: Cow::Borrowed("the provider has no such credential"),
};

fn unavailable(why: &NotServed) -> v1::Unavailable {
    v1::Unavailable {
        verdict: encode::verdict(why.verdict).into(),
        cause: why.cause.to_string(),
    }
}

/// When the values of a bundle expire, once for each credential.
fn expiries(bundle: &v1::Bundle) -> Vec<(v1::CredentialRef, UnixMs)> {
    let route_tokens = bundle.routes.iter().map(|r| {
        let tokens = [&r.token, &r.restricted_token, &r.confined_token];
        ((&r.provider, &r.credential_key), tokens)
    });
    let credential_tokens = bundle.credentials.iter().map(|c| {
        let tokens = [&c.token, &c.restricted_token, &c.confined_token];
        ((&c.provider, &c.key), tokens)
    });

    // The map removes duplicates, because a credential can also appear in routes.
    let by_name: BTreeMap<_, _> = route_tokens
        .chain(credential_tokens)
        .filter_map(|(name, tokens)| {
            Some((name, tokens.into_iter().flatten().next()?.expires_at_ms?))
        })
        .collect();

    by_name
        .into_iter()
        .map(|((provider, key), expiry)| {
            let credential = v1::CredentialRef {
                provider: provider.clone(),
                key: key.clone(),
            };
            (credential, UnixMs(expiry))
        })
        .collect()
}
