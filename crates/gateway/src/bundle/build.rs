//! Builds the bundle of a sandbox: decrypts the values and encodes the message once for all readers.
//!
//! A credential that has expired, has no value yet or cannot be decrypted is replaced by a reason. The
//! others are served anyway.

use std::collections::BTreeMap;

use bytes::Bytes;
use evermint_core::attachment::Attachment;
use evermint_core::bundle::{Inputs, RouteInput};
use evermint_core::credential::{Credential, Verdict};
use evermint_core::environment::{Environment, Problem, environment};
use evermint_core::id::{CredentialId, CredentialKey, Position};
use evermint_core::network::IpNetwork;
use evermint_core::profile::catalog::Catalog;
use evermint_core::profile::route::{NoUpstream, Upstream};
use evermint_core::time::UnixMs;
use evermint_failpoint::{Bug, planted};
use evermint_proto::v1;
use evermint_seal::{Context, Keyring, report_key};
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;
use zeroize::Zeroizing;

use crate::bundle::{access, encode, service};
use crate::names;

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
    /// Values that could not be decrypted, and why.
    failures: Vec<(CredentialId, String)>,
}

impl EncodedBundle {
    /// Whether all values could be decrypted. If not, the next read tries again.
    pub(crate) fn is_complete(&self) -> bool {
        self.failures.is_empty()
    }

    /// Logs the values that could not be decrypted.
    pub(crate) fn log_failures(&self) {
        for (credential, error) in &self.failures {
            tracing::error!({ names::CREDENTIAL } = %credential, error, "cannot decrypt a value");
        }
    }
}

/// Everything that determines the content of a bundle. A bundle is built again only if it changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    generation: Position,
    not_served: Vec<Option<NotServed>>,
}

/// Why a credential is not served.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NotServed {
    verdict: Verdict,
    cause: &'static str,
}

impl Fingerprint {
    /// The fingerprint at `now`.
    pub(crate) fn of(inputs: &Inputs, now: UnixMs) -> Self {
        Self {
            generation: inputs.generation,
            not_served: inputs
                .credentials()
                .map(|c| why_not_served(c, now))
                .collect(),
        }
    }
}

const NOT_CONNECTED: &str = "the user has not connected; `evermint connector link` creates a link";
const GRANT_ENDED: &str = "the user's grant has ended; `evermint connector link` creates a link";

fn why_not_served(credential: &Credential, now: UnixMs) -> Option<NotServed> {
    let verdict = credential.verdict(now);
    let has_no_token = credential.value.iter().all(|value| value.is_expired(now));
    let (verdict, cause) = match &credential.value {
        _ if credential.is_template() => (Verdict::NeedsReauthorization, NOT_CONNECTED),
        _ if credential.missing_grant(now).is_some() => {
            (Verdict::NeedsReauthorization, GRANT_ENDED)
        }
        // Its reader has made it due.
        _ if credential.is_connection() && has_no_token && verdict == Verdict::Fresh => {
            (Verdict::Pending, "there is no value yet")
        }
        None => (verdict, "there is no value yet"),
        Some(value) if value.is_expired(now) && !planted(Bug::NoExpiry) => {
            // An expired value takes precedence over temporary problems.
            let verdict = match verdict {
                Verdict::Misconfigured | Verdict::NeedsReauthorization => verdict,
                _ => Verdict::Expired,
            };
            (verdict, "the value has expired")
        }
        Some(_) => return None,
    };
    Some(NotServed { verdict, cause })
}

/// The decrypted outputs of a credential, or the reason why there are none.
type Opened = Result<BTreeMap<CredentialKey, String>, NotServed>;

/// Builds the bundle at `now`.
pub(crate) fn build(
    inputs: &Inputs,
    catalog: &Catalog,
    keyring: &Keyring,
    http_networks: &[IpNetwork],
    now: UnixMs,
) -> EncodedBundle {
    let mut failures = Vec::new();
    let mut opened: BTreeMap<CredentialId, Opened> = BTreeMap::new();
    for credential in inputs.credentials() {
        opened.entry(credential.id.clone()).or_insert_with(|| {
            if let Some(why) = why_not_served(credential, now) {
                return Err(why);
            }
            open(credential, keyring).map_err(|error| {
                failures.push((credential.id.clone(), error));
                UNDECRYPTABLE
            })
        });
    }
    let environment = environment(inputs, catalog);

    // For the revision, each value is replaced by the position of the command that set it. So the
    // revision changes with the value, and reveals nothing about it.
    let public = assemble(
        inputs,
        catalog,
        &environment,
        http_networks,
        now,
        |credential| {
            let mut outcome = opened[&credential.id].clone();
            let position = credential.value.as_ref().map(|v| v.position);
            for value in outcome.iter_mut().flat_map(BTreeMap::values_mut) {
                *value = position.unwrap_or_default().to_string();
            }
            outcome
        },
    );
    let revision = format!("{:016x}", xxh3_64(&public.encode_to_vec()));
    let environment_revision = environment_revision(public);

    let mut bundle = assemble(
        inputs,
        catalog,
        &environment,
        http_networks,
        now,
        |credential| opened[&credential.id].clone(),
    );
    bundle.generation = inputs.generation.0;
    bundle.revision.clone_from(&revision);
    bundle.environment_revision = environment_revision;
    // Without a data key, no agent gets this bundle, because its secret cannot be checked.
    bundle.report_key = report_key::derive(keyring, &inputs.sandbox).unwrap_or_default();
    let encoded = EncodedBundle {
        bytes: Bytes::from_owner(Zeroizing::new(bundle.encode_to_vec())),
        generation: inputs.generation,
        revision,
        next_expiry: inputs.next_expiry(now),
        ends: ends(&bundle),
        failures,
    };
    wipe(bundle, opened);
    encoded
}

/// Overwrites the plain values in memory.
fn wipe(bundle: v1::Bundle, opened: BTreeMap<CredentialId, Opened>) {
    let routes = bundle
        .routes
        .into_iter()
        .filter_map(|r| r.token.or(r.restricted_token).or(r.confined_token));
    let credentials = bundle
        .credentials
        .into_iter()
        .filter_map(|c| c.token.or(c.restricted_token).or(c.confined_token));
    let sent = routes.chain(credentials).map(|token| token.values);
    let sent = sent.flat_map(|values| values.into_values());
    let opened = opened.into_values().flatten();
    for value in sent.chain(opened.flat_map(BTreeMap::into_values)) {
        drop(Zeroizing::new(value));
    }
}

/// A hash of the environment. Never 0, which means "none".
fn environment_revision(mut public: v1::Bundle) -> u64 {
    public.routes.clear();
    public.problems.clear();
    public.api_rules.clear();
    public.logins.clear();
    xxh3_64(&public.encode_to_vec()).max(1)
}

/// The reason for a value that cannot be decrypted.
const UNDECRYPTABLE: NotServed = NotServed {
    verdict: Verdict::Misconfigured,
    cause: "this replica cannot decrypt the value; see its log",
};

/// Decrypts the outputs of a credential. The error is for the log.
fn open(
    credential: &Credential,
    keyring: &Keyring,
) -> Result<BTreeMap<CredentialKey, String>, String> {
    let outputs = credential.value.iter().flat_map(|value| &value.outputs);
    outputs
        .map(|(output, sealed)| {
            let context = Context::value(&credential.id, output);
            let secret = keyring
                .open(&context, sealed)
                .map_err(|error| error.to_string())?;
            let text = secret.expose_str().ok_or("it is not UTF-8")?;
            Ok((output.clone(), text.to_owned()))
        })
        .collect()
}

/// Assembles the message without generation and revisions. `value` returns the outputs of a credential.
fn assemble(
    inputs: &Inputs,
    catalog: &Catalog,
    environment: &Environment,
    http_networks: &[IpNetwork],
    now: UnixMs,
    value: impl Fn(&Credential) -> Opened,
) -> v1::Bundle {
    let token =
        |credential: &Credential, terms: &Attachment, fills: &dyn Fn(&str) -> bool| match value(
            credential,
        ) {
            Ok(values) => {
                let named = |(output, value): (CredentialKey, String)| {
                    (terms.variable(&output).to_string(), value)
                };
                let mut values: BTreeMap<_, _> = values.into_iter().map(named).collect();
                values.retain(|key, _| fills(key));
                let end = credential.value.as_ref().and_then(|v| v.expires_at);
                let token = v1::Token {
                    values,
                    expires_at_ms: end.map(|end| end.0),
                    generation: credential.generation.0,
                };
                (Some(token), None)
            }
            Err(why) => (None, Some(unavailable(&why))),
        };
    let mut problems = environment.problems.clone();
    let routes = inputs.routes.iter().map(|input| {
        let (token, unavailable) = match input.credential.as_deref() {
            Some(credential) => token(credential, &input.attachment, &|_| true),
            None => (None, Some(unavailable(&NO_CREDENTIAL))),
        };
        let upstream = upstream(input, catalog).unwrap_or_else(|error| {
            problems.push(Problem {
                provider: input.provider.name.to_string(),
                key: String::new(),
                cause: format!("route {} has no upstream: {error}", input.route.name),
            });
            empty_upstream(input)
        });
        v1::ResolvedRoute {
            token,
            unavailable,
            ..resolved(input, upstream, http_networks)
        }
    });
    let routes = routes.collect();
    let credentials = environment.secrets.iter().map(|part| {
        let variables = &part.variables;
        let (token, unavailable) = token(&part.credential, &part.attachment, &|key| {
            variables.iter().any(|v| v.key == key)
        });
        let refresh = part.credential.refresh.as_ref();
        v1::BundleCredential {
            provider: part.provider.name.to_string(),
            provider_id: part.provider.id.to_string(),
            key: part
                .attachment
                .variable(&part.credential.id.key)
                .to_string(),
            scopes: refresh
                .map(|r| r.config.requested_scopes())
                .unwrap_or_default(),
            token,
            unavailable,
            variables: variables.iter().map(encode::variable).collect(),
            endpoints: part.bindings.iter().map(encode::binding).collect(),
            ..service::traits(part, inputs, catalog)
        }
    });
    let api_rules = inputs.attached.iter().filter_map(|attached| {
        let provider = &attached.provider;
        let profile = catalog.profile_for(&provider.kind, attached.profile.as_deref());
        let profile = profile.filter(|profile| profile.has_api_rules())?;
        Some(encode::api_rules(provider.name.as_str(), profile))
    });
    let logins = inputs.attached.iter().filter_map(|attached| {
        let user = inputs.sandbox.user.as_ref()?;
        let why = attached.credentials.first()?.missing_grant(now)?;
        Some(encode::login(&attached.provider, user, why))
    });
    let mut bundle = v1::Bundle {
        logins: logins.collect(),
        api_rules: api_rules.collect(),
        sandbox: inputs.sandbox.id.to_string(),
        sandbox_name: inputs.sandbox.name.to_string(),
        expires_at_ms: inputs.sandbox.expires_at.map(|end| end.0),
        routes,
        credentials: credentials.collect(),
        plain: environment.plain.iter().map(encode::plain).collect(),
        problems: problems.iter().map(encode::problem).collect(),
        ..Default::default()
    };
    access::add(&mut bundle, inputs, catalog);
    access::confine(&mut bundle, inputs);
    bundle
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

/// The upstream of a route. Without a profile, the provider's `base_url` counts.
pub(crate) fn upstream(input: &RouteInput, catalog: &Catalog) -> Result<Upstream, NoUpstream> {
    let provider = &input.provider;
    let profile = catalog.profile_for(&provider.kind, input.profile.as_deref());
    let key = input.credential.as_ref().map(|c| c.id.key.base());
    let route = &input.route;
    route
        .upstream
        .resolve(profile, provider, &route.model, key.as_ref())
}

/// An upstream without a base URL.
fn empty_upstream(input: &RouteInput) -> Upstream {
    Upstream {
        model: input.route.model.clone(),
        ..Upstream::default()
    }
}

/// The reason for a route whose provider has no credential.
const NO_CREDENTIAL: NotServed = NotServed {
    verdict: Verdict::Misconfigured,
    cause: "the provider has no such credential",
};

fn unavailable(why: &NotServed) -> v1::Unavailable {
    v1::Unavailable {
        verdict: encode::verdict(why.verdict).into(),
        cause: why.cause.to_owned(),
    }
}

/// When the values of a bundle expire, once for each credential.
fn ends(bundle: &v1::Bundle) -> Vec<(v1::CredentialRef, UnixMs)> {
    let (routes, credentials) = (bundle.routes.iter(), bundle.credentials.iter());
    let of_routes = routes.map(|r| {
        (
            (&r.provider, &r.credential_key),
            r.token
                .as_ref()
                .or(r.restricted_token.as_ref())
                .or(r.confined_token.as_ref()),
        )
    });
    let of_providers = credentials.map(|c| {
        (
            (&c.provider, &c.key),
            c.token
                .as_ref()
                .or(c.restricted_token.as_ref())
                .or(c.confined_token.as_ref()),
        )
    });
    let ends: BTreeMap<_, _> = of_routes
        .chain(of_providers)
        .filter_map(|(name, token)| Some((name, token?.expires_at_ms?)))
        .collect();
    let ends = ends.into_iter().map(|((provider, key), end)| {
        let (provider, key) = (provider.clone(), key.clone());
        (v1::CredentialRef { provider, key }, UnixMs(end))
    });
    ends.collect()
}
