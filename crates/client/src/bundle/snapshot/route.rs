//! The view of one route in a snapshot.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use evermint_core::profile::Auth;
use evermint_proto::v1::{AccessPolicy, CredentialHeader};

use super::{Credential, Snapshot, Token};
use crate::bundle::content::RouteContent;
use crate::bundle::login_required::LoginRequired;

/// An inference route: the upstream, the model and the token.
#[derive(Clone, Copy)]
pub struct Route<'a> {
    pub(super) content: &'a RouteContent,
    pub(super) snapshot: &'a Snapshot,
}

impl<'a> Route<'a> {
    /// All credentials of its provider in the same snapshot.
    pub fn credentials(self) -> impl Iterator<Item = Credential<'a>> {
        self.snapshot
            .credentials()
            .filter(move |c| c.provider() == self.provider())
    }

    /// The route's name, such as `inference.local`.
    pub fn name(self) -> &'a str {
        &self.content.route.name
    }

    /// The provider's name.
    pub fn provider(self) -> &'a str {
        &self.content.route.provider
    }

    /// The provider's type.
    pub fn provider_type(self) -> &'a str {
        &self.content.route.provider_type
    }

    /// The provider's settings that are not secret.
    pub fn config(self) -> &'a BTreeMap<String, String> {
        &self.content.route.config
    }

    /// The model that calls use.
    pub fn model(self) -> &'a str {
        &self.content.route.model
    }

    /// Timeout of one call; `None` if the route sets none.
    pub fn timeout(self) -> Option<Duration> {
        let secs = self.content.route.timeout_secs;
        (secs > 0).then(|| Duration::from_secs(secs))
    }

    /// The upstream: an http(s) URL without a trailing slash, to which the path of a call is
    /// appended; empty if it is not configured.
    pub fn base_url(self) -> &'a str {
        &self.content.route.base_url
    }

    /// Why the route has no [`base_url`](Self::base_url), and what to do about it. `None` if it has
    /// one.
    pub fn problem(self) -> Option<&'a str> {
        // The cluster lists it among the problems of the bundle, and every release begins it alike.
        let start = format!("route {} has no upstream: ", self.name());
        let mut problems = self.snapshot.problems().iter();
        problems.find_map(|problem| problem.cause.strip_prefix(&start))
    }

    /// Replaces [`base_url`](Self::base_url) for a call that is not found there.
    pub fn fallback_base_url(self) -> Option<&'a str> {
        Some(self.content.route.fallback_base_url.as_str()).filter(|url| !url.is_empty())
    }

    /// Whether the path of a call follows the base URL directly, without a version such as `/v1` in
    /// between.
    pub fn base_url_is_exact(self) -> bool {
        self.content.route.base_url_is_exact
    }

    /// Parameters for the query of every call; may be empty.
    pub fn query(self) -> &'a str {
        &self.content.route.query
    }

    /// Headers for every call whose values are among the route's
    /// [`credentials`](Self::credentials).
    pub fn credential_headers(self) -> &'a [CredentialHeader] {
        &self.content.route.credential_headers
    }

    /// For plain HTTP to another machine, the only networks to which calls may go, in CIDR
    /// notation.
    pub fn plain_http_networks(self) -> Option<&'a [String]> {
        Some(&self.content.route.plain_http.as_ref()?.networks)
    }

    /// The APIs of the upstream, such as `openai_chat_completions`; empty if unknown.
    pub fn protocols(self) -> &'a [String] {
        &self.content.route.protocols
    }

    /// The place of the token in a call.
    pub fn auth(self) -> &'a Auth {
        &self.content.auth
    }

    /// Whether the model is part of the path rather than of the body.
    pub fn model_in_path(self) -> bool {
        self.content.route.model_in_path
    }

    /// Replaces the path of the call: appended to the base URL, and to the model if that is in the
    /// path. If it is empty, nothing is appended.
    pub fn request_path_override(self) -> Option<&'a str> {
        self.content.route.request_path_override.as_deref()
    }

    /// Headers that are added to every call.
    pub fn headers(self) -> &'a BTreeMap<String, String> {
        &self.content.route.headers
    }

    /// Headers of the caller that are forwarded in addition to the standard ones.
    pub fn passthrough_headers(self) -> &'a [String] {
        &self.content.route.passthrough_headers
    }

    /// The rules for calls with the token. The client does not enforce them.
    pub fn access(self) -> Option<&'a AccessPolicy> {
        self.content.route.access.as_ref()
    }

    /// The login that the token lacks, if the provider is a connector.
    pub fn login_required(self) -> Option<&'a LoginRequired> {
        self.snapshot.login_required(self.provider())
    }

    /// The token, or the reason why there is none.
    pub fn token(self) -> Token<'a> {
        Token {
            key: &self.content.route.credential_key,
            slot: &self.content.slot,
            snapshot: self.snapshot,
        }
    }
}

impl fmt::Debug for Route<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.content.fmt(f)
    }
}
