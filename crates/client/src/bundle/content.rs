//! Converts a bundle from its API messages to the form that this library serves, with secrets
//! wrapped in [`Secret`]. A *reader* is the program that uses the library.
//!
//! The cluster sends a token with access rules in a separate field, `restricted_token` or
//! `confined_token`, so that a reader which cannot enforce these rules never uses it.
//! [`Enforcement`] says which fields this reader accepts.

use std::collections::BTreeMap;
use std::sync::Arc;

use evermint_core::credential::Verdict;
use evermint_core::environment::Variable;
use evermint_core::hosts::{HostPattern, NO_HOST};
use evermint_core::id::Generation;
use evermint_core::profile::Auth;
use evermint_core::profile::binding::Binding;
use evermint_core::profile::refusal::RefusalRule;
use evermint_core::secret::Secret;
use evermint_core::time::UnixMs;
use evermint_proto::v1;
use evermint_proto::v1::auth::Place;

use crate::bundle::login_required::LoginRequired;
use crate::placeholder::{Placeholders, SecretVariable};

/// What a reader enforces, which decides the tokens that it may use. Each variant includes the
/// previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Enforcement {
    /// It gets only tokens without restrictions.
    Nothing,
    /// It checks the methods and paths of requests, and may use `restricted_token`.
    Rules,
    /// It also enforces the allowed hosts and the details of model gateways, and may use
    /// `confined_token`.
    Destinations,
}

/// The content of a bundle, without the log position at which it was read.
#[derive(Debug, Default)]
pub(crate) struct BundleContent {
    /// Without routes, credentials and logins.
    pub(crate) bundle: v1::Bundle,
    pub(crate) routes: Vec<RouteContent>,
    pub(crate) credentials: Vec<CredentialContent>,
    pub(crate) logins: Vec<LoginRequired>,
    /// `None` if the sandbox has no list.
    pub(crate) allowed_hosts: Option<Arc<[HostPattern]>>,
    /// For each provider, the responses by which its API refuses a token.
    pub(crate) refusals: BTreeMap<String, Vec<RefusalRule>>,
}

#[derive(Debug)]
pub(crate) struct RouteContent {
    /// Without its token.
    pub(crate) route: v1::ResolvedRoute,
    pub(crate) auth: Auth,
    pub(crate) slot: TokenSlot,
}

/// The data behind `Credential`, whose methods describe the fields.
#[derive(Debug)]
pub(crate) struct CredentialContent {
    pub(crate) provider: String,
    pub(crate) provider_id: Option<String>,
    pub(crate) key: String,
    pub(crate) scopes: Vec<String>,
    pub(crate) is_login: bool,
    pub(crate) aliases: Vec<String>,
    pub(crate) rival_variables: Vec<String>,
    pub(crate) secret_variables: Vec<String>,
    /// The cluster time until which the API may refuse the token because it is new.
    pub(crate) known_at: Option<UnixMs>,
    pub(crate) variables: Vec<Variable>,
    pub(crate) endpoints: Vec<Binding>,
    pub(crate) withheld_endpoints: Vec<Binding>,
    /// `endpoints` and the provider's gateway on loopback, if it has one.
    pub(crate) with_local_gateway: Option<Vec<Binding>>,
    pub(crate) access: Option<v1::AccessPolicy>,
    pub(crate) slot: TokenSlot,
}

/// A token, or the reason why there is none.
pub(crate) type TokenSlot = Result<TokenContent, Unavailable>;

#[derive(Debug)]
pub(crate) struct TokenContent {
    pub(crate) values: BTreeMap<String, Secret>,
    /// On the cluster clock.
    pub(crate) expires_at: Option<UnixMs>,
    pub(crate) generation: Generation,
}

/// Why the cluster serves no value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unavailable {
    /// The state of the credential; `None` if this version of the client does not know it.
    pub verdict: Option<Verdict>,
    /// One line for people.
    pub cause: String,
}

impl BundleContent {
    pub(crate) fn new(mut bundle: v1::Bundle, enforcement: Enforcement) -> Self {
        if enforcement == Enforcement::Destinations {
            accept_confined(&mut bundle);
        }
        if enforcement >= Enforcement::Rules {
            accept_restricted(&mut bundle);
        }
        bundle.into()
    }

    /// Computes the placeholders that a child process gets for this bundle's secrets. It builds on
    /// those `before` it, which running processes still use.
    pub(crate) fn placeholders(&self, before: &Placeholders) -> Placeholders {
        let given = self.credentials.iter().flat_map(|credential| {
            credential.variables.iter().map(|variable| {
                let token = credential.slot.as_ref().ok();
                let value = token.and_then(|t| Some((t.values.get(&variable.key)?, t.generation)));
                SecretVariable {
                    key: &variable.key,
                    identity: &variable.identity,
                    handle: variable.handle.as_deref(),
                    bindings: (credential.with_local_gateway.as_ref())
                        .unwrap_or(&credential.endpoints),
                    auth: &variable.auth,
                    value,
                    expires_at: token.and_then(|t| t.expires_at),
                }
            })
        });
        let plain = self.bundle.plain.iter();
        let plain = plain.map(|p| (p.key.as_str(), p.value.as_str()));
        let mut placeholders = before.installed(self.bundle.environment_revision, given, plain);

        for credential in &self.credentials {
            let mut rules = self.bundle.api_rules.iter();
            let rules = rules.find(|rules| rules.provider == credential.provider);
            let fields = rules.map(|rules| &rules.token_fields[..]);
            let provider_id = credential.provider_id.as_deref();
            for variable in &credential.variables {
                placeholders.attach(&self.bundle.sandbox, provider_id, &variable.key, fields);
            }
        }
        placeholders
    }
}

/// Treats the tokens for readers that enforce destinations like those for readers that enforce
/// rules.
fn accept_confined(bundle: &mut v1::Bundle) {
    let routes = bundle
        .routes
        .iter_mut()
        .map(|r| (&mut r.confined_token, &mut r.restricted_token));
    let credentials = bundle
        .credentials
        .iter_mut()
        .map(|c| (&mut c.confined_token, &mut c.restricted_token));
    for (confined, restricted) in routes.chain(credentials) {
        if confined.is_some() {
            *restricted = confined.take();
        }
    }
}

/// Makes the tokens usable that are only for readers which enforce their rules.
fn accept_restricted(bundle: &mut v1::Bundle) {
    let routes = bundle.routes.iter_mut();
    let routes = routes.map(|r| (&mut r.restricted_token, &mut r.token, &mut r.unavailable));
    let credentials = bundle.credentials.iter_mut();
    let credentials =
        credentials.map(|c| (&mut c.restricted_token, &mut c.token, &mut c.unavailable));
    for (restricted, token, unavailable) in routes.chain(credentials) {
        if restricted.is_some() {
            (*token, *unavailable) = (restricted.take(), None);
        }
    }
}

impl From<v1::Bundle> for BundleContent {
    fn from(mut bundle: v1::Bundle) -> Self {
        let routes = std::mem::take(&mut bundle.routes);
        let credentials = std::mem::take(&mut bundle.credentials);
        let logins = std::mem::take(&mut bundle.logins);
        let refusals = bundle.api_rules.iter().map(|rules| {
            let refusals = rules.refusals.iter().filter_map(refusal);
            (rules.provider.clone(), refusals.collect())
        });

        // An entry that this version cannot read allows nothing.
        let hosts = bundle
            .allowed_hosts
            .iter()
            .filter(|host| *host != NO_HOST)
            .filter_map(|host| host.parse().ok());

        Self {
            allowed_hosts: (!bundle.allowed_hosts.is_empty()).then(|| hosts.collect()),
            refusals: refusals.collect(),
            bundle,
            routes: routes.into_iter().map(Into::into).collect(),
            credentials: credentials.into_iter().map(Into::into).collect(),
            logins: logins.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<v1::ResolvedRoute> for RouteContent {
    fn from(mut route: v1::ResolvedRoute) -> Self {
        route.restricted_token = None;
        route.confined_token = None;
        Self {
            auth: auth(route.auth.take()),
            slot: slot(route.token.take(), route.unavailable.take()),
            route,
        }
    }
}

impl From<v1::BundleCredential> for CredentialContent {
    fn from(credential: v1::BundleCredential) -> Self {
        let endpoints = credential
            .endpoints
            .into_iter()
            .chain(credential.further_endpoints);
        let endpoints = Vec::from_iter(endpoints.filter_map(endpoint));
        let local_gateway = credential.local_gateway.and_then(endpoint);
        let withheld = credential.withheld_endpoints.into_iter();
        Self {
            with_local_gateway: local_gateway.map(|local| [&endpoints[..], &[local]].concat()),
            provider: credential.provider,
            provider_id: Some(credential.provider_id).filter(|id| !id.is_empty()),
            key: credential.key,
            scopes: credential.scopes,
            is_login: credential.is_login,
            aliases: credential.aliases,
            rival_variables: credential.rival_variables,
            secret_variables: credential.secret_variables,
            known_at: credential.known_at_ms.map(UnixMs),
            variables: credential.variables.into_iter().map(variable).collect(),
            endpoints,
            withheld_endpoints: withheld.filter_map(endpoint).collect(),
            access: credential.access,
            slot: slot(credential.token, credential.unavailable),
        }
    }
}

fn auth(auth: Option<v1::Auth>) -> Auth {
    match auth.and_then(|auth| auth.place) {
        None => Auth::Unspecified,
        Some(Place::Header(v1::HeaderAuth { name, prefix })) => Auth::Header { name, prefix },
        Some(Place::Basic(basic)) => Auth::Basic { user: basic.user },
        Some(Place::Query(param)) => Auth::Query { param },
        Some(Place::Path(template)) => Auth::Path { template },
    }
}

fn variable(variable: v1::SecretVariable) -> Variable {
    Variable {
        key: variable.key,
        identity: variable.identity,
        handle: Some(variable.handle).filter(|handle| !handle.is_empty()),
        auth: auth(variable.auth),
    }
}

/// `None` if the port is invalid.
fn endpoint(endpoint: v1::EndpointBinding) -> Option<Binding> {
    let statuses = endpoint.refused_statuses.into_iter();
    Some(Binding {
        host: endpoint.host,
        port: u16::try_from(endpoint.port).ok().filter(|port| *port > 0)?,
        path: endpoint.path,
        body_rewrite: endpoint.body_rewrite,
        refused_statuses: statuses.filter_map(|s| u16::try_from(s).ok()).collect(),
    })
}

/// `None` if the status is invalid.
fn refusal(rule: &v1::RefusalRule) -> Option<RefusalRule> {
    Some(RefusalRule {
        status: u16::try_from(rule.status).ok()?,
        header: rule.header.clone(),
        field: rule.field.clone(),
        values: rule.values.clone(),
        token_is_valid: rule.token_is_valid,
    })
}

/// The token, or the reason why there is none. If the cluster sends both, the reason wins.
fn slot(token: Option<v1::Token>, unavailable: Option<v1::Unavailable>) -> TokenSlot {
    match (token, unavailable) {
        (_, Some(unavailable)) => Err(Unavailable {
            verdict: verdict(unavailable.verdict()),
            cause: unavailable.cause,
        }),
        (None, None) => Err(Unavailable {
            verdict: None,
            cause: "the cluster sent neither a value nor a reason".to_owned(),
        }),
        (Some(token), None) => Ok(TokenContent {
            values: token
                .values
                .into_iter()
                .map(|(name, value)| (name, Secret::from(value)))
                .collect(),
            expires_at: token.expires_at_ms.map(UnixMs),
            generation: Generation(token.generation),
        }),
    }
}

fn verdict(verdict: v1::Verdict) -> Option<Verdict> {
    Some(match verdict {
        v1::Verdict::Unspecified => return None,
        v1::Verdict::Pending => Verdict::Pending,
        v1::Verdict::Fresh => Verdict::Fresh,
        v1::Verdict::Retrying => Verdict::Retrying,
        v1::Verdict::Throttled => Verdict::Throttled,
        v1::Verdict::InDoubt => Verdict::InDoubt,
        v1::Verdict::Misconfigured => Verdict::Misconfigured,
        v1::Verdict::NeedsReauthorization => Verdict::NeedsReauthorization,
        v1::Verdict::Expired => Verdict::Expired,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_something_is_said_against_is_no_value() {
        let token = || {
            Some(v1::Token {
                values: [("K".to_owned(), "hunter2".to_owned())].into(),
                ..v1::Token::default()
            })
        };
        let unavailable = || Some(v1::Unavailable::default());
        for (token, unavailable, usable) in [
            (token(), None, true),
            (token(), unavailable(), false),
            (None, unavailable(), false),
            (None, None, false),
        ] {
            let slot = slot(token, unavailable);
            assert_eq!(slot.is_ok(), usable);
            assert!(!format!("{slot:?}").contains("hunter2"));
        }
    }

    #[test]
    fn every_verdict_has_its_word() {
        for number in 1..=8 {
            let word = verdict(v1::Verdict::try_from(number).unwrap()).unwrap();
            let wire = v1::Verdict::try_from(number).unwrap().as_str_name();
            let wire = wire.trim_start_matches("VERDICT_").to_lowercase();
            assert_eq!(wire.replace('_', "-"), word.as_str());
        }
        assert_eq!(verdict(v1::Verdict::Unspecified), None);
    }
}
