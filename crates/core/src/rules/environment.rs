//! A sandbox's environment: its variables, their sources, and the endpoints to which secrets may be
//! sent.
//!
//! The placeholder of a minted value has the form `openshell:resolve:env:sHANDLE_KEY`. Its *handle*
//! identifies that value across its mints. A static value has a revision there, as in `v12_KEY`.
//!
//! The environment depends only on the bundle's inputs and the profiles, so all replicas calculate
//! the same handles. An error in one provider becomes a [`Problem`] and does not affect others.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};

use crate::attachment::Attachment;
use crate::bundle::{AttachedInput, Inputs};
use crate::credential::Credential;
use crate::destinations::{ProviderDestinations, refreshes_of};
use crate::id::{CredentialKey, Name};
use crate::profile::binding::Binding;
use crate::profile::catalog::Catalog;
use crate::profile::route::{NoUpstream, Upstream};
use crate::profile::{Auth, Profile};
use crate::provider::Provider;

/// The variables of one sandbox.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    /// The credentials of the attached providers, in the order of attachment, then by key.
    pub secrets: Vec<SecretPart>,
    /// The variables without secrets, in the order of attachment.
    pub plain: Vec<Plain>,
    /// Variables that are not delivered.
    pub problems: Vec<Problem>,
    /// Where each of the sandbox's routes leads.
    pub upstreams: BTreeMap<Name, Result<Upstream, NoUpstream>>,
    /// The names that the providers have got.
    pub names: Vec<CredentialKey>,
    /// The input of [`handle`] for each minted variable. The variables have no handles yet, so that
    /// sandboxes can share them.
    pub handle_inputs: BTreeMap<String, Vec<u8>>,
}

/// One credential in the environment.
#[derive(Clone, Debug)]
pub struct SecretPart {
    /// The attached provider that contains the credential.
    pub provider: Arc<Provider>,
    /// The source of the value.
    pub credential: Arc<Credential>,
    /// The credential's variables ordered by name, with or without a value.
    pub variables: Vec<Variable>,
    /// The endpoints to which the values may be sent, in order.
    pub bindings: Arc<[Binding]>,
    /// The vendor's endpoints that are not in `bindings`, because the credential is used with a
    /// model gateway, or because only a user's login will tell their tenant.
    pub withheld: Vec<Binding>,
    /// The provider's model gateway, if that is on loopback. It is not in `bindings`.
    pub local_gateway: Option<Binding>,
    /// The terms on which the sandbox uses the provider.
    pub attachment: Attachment,
}

/// A variable with a secret value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Variable {
    /// The name.
    pub key: String,
    /// Identifies the source of the value. If it changes, older values must not be used.
    pub identity: String,
    /// 64 hex digits that identify the value in placeholders; `None` for a static value.
    pub handle: Option<String>,
    /// The place in a request where the value is allowed.
    pub auth: Auth,
}

/// A variable whose value is not secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plain {
    /// The name of the provider.
    pub provider: String,
    /// The name of the variable.
    pub key: String,
    /// The value, which is not secret.
    pub value: String,
    /// Whether the value is a [default](crate::profile::ConfigKey::is_default).
    pub is_default: bool,
}

/// A variable that is not delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The name of the provider.
    pub provider: String,
    /// The name of the variable; empty if all variables of the provider are affected.
    pub key: String,
    /// The reason in one line.
    pub cause: String,
}

/// Calculates the environment of the sandbox with these `inputs`. `lost` has the names that belong to
/// other providers, each with the name of that provider.
pub fn environment(
    inputs: &Inputs,
    lost: &BTreeMap<CredentialKey, Name>,
    catalog: &Catalog,
) -> Environment {
    let mut builder = EnvironmentBuilder {
        environment: Environment::default(),
        taken: lost
            .iter()
            .map(|(key, owner)| (key.clone(), owner))
            .collect(),
    };
    for attached in &inputs.attached {
        builder.add_provider(inputs, attached, catalog);
    }

    let names = builder.taken.into_keys();
    Environment {
        names: names.filter(|name| !lost.contains_key(name)).collect(),
        ..builder.environment
    }
}

/// Whether a variable name is reserved, because it begins like a name within a placeholder: with a
/// revision such as `v12_`, or with `s`, a handle and `_`.
pub fn is_reserved(key: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let is_hex = |text: &str| text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    let Some((first, _)) = key.split_once('_').filter(|(_, rest)| !rest.is_empty()) else {
        return false;
    };
    first.strip_prefix('v').is_some_and(is_number)
        || first
            .strip_prefix('s')
            .is_some_and(|handle| handle.len() == 64 && is_hex(handle))
}

struct EnvironmentBuilder<'a> {
    environment: Environment,
    /// Used names, with the provider that was attached first.
    taken: BTreeMap<CredentialKey, &'a Name>,
}

impl<'a> EnvironmentBuilder<'a> {
    /// Adds the variables of one attached provider: first its secrets, then its plain variables.
    fn add_provider(&mut self, inputs: &Inputs, attached: &'a AttachedInput, catalog: &Catalog) {
        let provider = &attached.provider;
        let profile = catalog.profile_for(&provider.kind, attached.profile.as_deref());
        let routes = inputs.routes.iter().map(|input| &*input.route);
        let refreshes = refreshes_of(attached.credentials.iter().map(Arc::as_ref));
        let destinations =
            ProviderDestinations::new(catalog, profile, provider, refreshes, routes.clone());
        for route in routes.filter(|route| route.provider == provider.id) {
            self.environment
                .upstreams
                .insert(route.name.clone(), destinations.upstream(route));
        }

        // A connector may have no endpoint until a user's login names the tenant. That is no
        // problem.
        let bindings = destinations.possible_endpoints();
        let tenants = tenant_bindings(profile, attached).unwrap_or_default();
        if destinations.has_no_endpoint() && tenants.is_empty() && !attached.credentials.is_empty()
        {
            let cause = match profile {
                Some(_) => "its profile has no endpoint for these settings",
                None => "it has neither a profile nor a base_url, so its endpoint is unknown",
            };
            self.add_problem(
                provider,
                "",
                format!("{cause}; placeholders are not replaced"),
            );
        }

        // Handles do not depend on routes, so running programs keep their placeholders when a route
        // changes. `attached.profile` is set only for an imported profile.
        let built_in = profile.filter(|_| attached.profile.is_none());
        let handle_bindings = built_in.map_or_else(
            || bindings.to_vec(),
            |profile| profile.bindings_without(&provider.config, catalog.added_hosts()),
        );
        for credential in &attached.credentials {
            // A narrowed credential has a key of its own, and the profile knows only its `base`.
            let mut variables = Vec::new();
            for key in credential.names() {
                let name = attached.attachment.variable(key);
                if !self.reserve_name(provider, &name) {
                    continue;
                }
                if let Some(input) = handle_input(credential, &name, &handle_bindings) {
                    self.environment
                        .handle_inputs
                        .insert(name.to_string(), input);
                }
                variables.push(Variable {
                    key: name.to_string(),
                    identity: format!("{}:{name}", credential.id.provider),
                    handle: None,
                    auth: profile.map(|p| p.auth(&key.base())).unwrap_or_default(),
                });
            }
            variables.sort_by(|a, b| a.key.cmp(&b.key));

            let mut key_destinations = destinations.for_key(&credential.id.key);
            key_destinations.withheld.extend_from_slice(&tenants);
            self.environment.secrets.push(SecretPart {
                provider: Arc::clone(provider),
                credential: Arc::clone(credential),
                variables,
                bindings: key_destinations.endpoints.into(),
                withheld: key_destinations.withheld,
                local_gateway: destinations.local_gateway(&credential.id.key),
                attachment: attached.attachment.clone(),
            });
        }

        // Plain variables come from the provider's settings, and from the public material of its
        // refreshes.
        let plain = profile.map(|profile| profile.environment(&provider.config));
        let credentials = attached.credentials.iter();
        let material = credentials.filter_map(|c| Some(profile?.material_environment(c)));
        for (key, value) in plain.into_iter().flatten().chain(material.flatten()) {
            let is_default = profile.is_some_and(|p| p.is_default_variable(&provider.config, &key));
            let key = attached.attachment.variable(&key);
            if self.reserve_name(provider, &key) {
                self.environment.plain.push(Plain {
                    provider: provider.name.to_string(),
                    key: key.to_string(),
                    value,
                    is_default,
                });
            }
        }

        // Without a route, only a variable can lead programs to the provider's model gateway.
        if let Some(profile) = profile
            && destinations.has_unrouted_gateway()
        {
            self.add_base_url(profile, provider);
        }
    }

    /// Points the vendor's SDKs at a provider's base URL, if they get their key from that provider.
    fn add_base_url(&mut self, profile: &Profile, provider: &'a Provider) {
        let mut key_names = profile.credentials.iter().flat_map(|c| &c.env_vars);
        if !key_names.any(|name| self.taken.get(name) == Some(&&provider.name)) {
            return;
        }

        for (name, value) in profile.base_url_variables(&provider.config) {
            let key = CredentialKey::new(name).expect("the name is a valid variable");
            if let Entry::Vacant(free) = self.taken.entry(key) {
                free.insert(&provider.name);
                self.environment.plain.push(Plain {
                    provider: provider.name.to_string(),
                    key: name.to_owned(),
                    value,
                    is_default: false,
                });
            }
        }
    }

    /// Reserves a variable name for `provider`. Returns whether it was free.
    fn reserve_name(&mut self, provider: &'a Provider, key: &CredentialKey) -> bool {
        let cause = if is_reserved(key.as_str()) {
            "the name is reserved for placeholders".to_owned()
        } else if let Some(other) = self.taken.get(key) {
            format!("provider {other} already contains it")
        } else {
            self.taken.insert(key.clone(), &provider.name);
            return true;
        };
        self.add_problem(provider, key.as_str(), cause);
        false
    }

    fn add_problem(&mut self, provider: &Provider, key: &str, cause: impl Into<String>) {
        self.environment.problems.push(Problem {
            provider: provider.name.to_string(),
            key: key.to_owned(),
            cause: cause.into(),
        });
    }
}

/// The hosts among which a connector's user will choose by logging in. `None` once they have.
fn tenant_bindings(profile: Option<&Profile>, attached: &AttachedInput) -> Option<Vec<Binding>> {
    let profile = profile?;
    let template = attached
        .credentials
        .iter()
        .find(|credential| credential.is_template())?;
    Some(profile.tenant_bindings(profile.spec_of(template)?, &attached.provider.config))
}

/// The configured base URL: `base_url`, or a setting such as `OPENAI_BASE_URL`.
pub fn base_url(provider: &Provider) -> Option<&str> {
    let config = &provider.config;
    let named = || {
        let ends = |key: &str| key.to_ascii_lowercase().ends_with("_base_url");
        config.iter().find(|(key, _)| ends(key)).map(|(_, url)| url)
    };
    let url = config.get("base_url").or_else(named)?;
    Some(url.trim_end_matches('/'))
}

/// The name of a minted value in the placeholders of the sandbox with this id. It stays the same
/// between mints, and changes with the configuration, the provider or the endpoints.
pub fn handle(sandbox: &str, input: &[u8]) -> String {
    let mut start = Vec::new();
    push_part(&mut start, b"evermint-credential-handle-v1");
    push_part(&mut start, sandbox.as_bytes());

    let mut hash = Context::new(&SHA256);
    hash.update(&start);
    hash.update(input);
    hex::encode(hash.finish())
}

/// Each part has a length prefix, so that different inputs cannot give the same bytes.
fn push_part(input: &mut Vec<u8>, part: &[u8]) {
    input.extend((part.len() as u64).to_le_bytes());
    input.extend(part);
}

/// What a [`handle`] depends on, besides the sandbox. `None` for a static value.
///
/// For a connector, the configuration and the endpoints do not count, because a program gets its
/// placeholder before the user's login.
fn handle_input(
    credential: &Credential,
    key: &CredentialKey,
    bindings: &[Binding],
) -> Option<Vec<u8>> {
    let refresh = credential.refresh.as_ref()?;

    // Only a connector's template and its connections have a `usage`. The epoch changes whenever
    // the refresh is replaced.
    let (provider, epoch, bindings) = match (&refresh.usage, refresh.connector()) {
        (Some(_), connector) => (connector.unwrap_or(credential.id.provider), 0, &[][..]),
        (None, _) => (credential.id.provider, refresh.epoch.0, bindings),
    };

    let mut input = Vec::new();
    let mut part = |bytes: &[u8]| push_part(&mut input, bytes);
    part(provider.to_string().as_bytes());
    part(key.as_str().as_bytes());
    part(epoch.to_string().as_bytes());

    // Normalize the endpoints, so that their spelling and order do not change the handle.
    let mut endpoints: Vec<(String, u16, &str)> = bindings
        .iter()
        .map(|binding| {
            let host = binding.host.trim_end_matches('.').to_ascii_lowercase();
            let path = match binding.path.as_str() {
                "" | "**" => "/**",
                path => path,
            };
            (host, binding.port, path)
        })
        .collect();
    endpoints.sort();
    endpoints.dedup();
    for (host, port, path) in endpoints {
        part(host.as_bytes());
        part(&u32::from(port).to_le_bytes());
        part(path.as_bytes());
    }

    Some(input)
}
