//! Metadata endpoints: imitations of the local services from which the SDKs of Google, AWS and
//! Azure fetch credentials in the cloud. With `--metadata`, they give the program live tokens.
//! Otherwise those of Google and Azure give it `placeholders`.
//!
//! Each endpoint serves the credentials of one of the sandbox's providers: the configured one, or
//! the only one with variables of that cloud, or at Azure the one for the requested resource. This
//! file selects that provider, and the submodules implement the protocols. Expiry times are on this
//! machine's clock, because SDKs compare them with it.

mod audience;
pub(crate) mod aws;
pub(crate) mod azure;
pub(crate) mod azure_cli;
pub(crate) mod google;
pub(crate) mod google_scopes;
pub(crate) mod placeholders;
pub(crate) mod request;

use std::time::{Duration, UNIX_EPOCH};

use evermint_client::{Credential, LoginRequired, PlainVariable, Snapshot, Token};
use evermint_core::secret::Secret;
use evermint_core::suggestion::Target;
use http::StatusCode;

use crate::access;
use crate::config::{Cloud, Metadata};
use crate::metadata::request::MetadataRequest;
use crate::state::AgentState;

/// The lifetime in the response for a value that does not expire, so that SDKs ask again.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(3600);

/// Why an endpoint cannot serve a credential.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MetadataProblem {
    #[error("the request does not contain the key of this endpoint")]
    Unauthorized,
    #[error("no gateway has sent this sandbox's bundle yet")]
    NotReady,
    #[error("no attached provider matches; name one in the agent's metadata setting")]
    None,
    #[error("several attached providers match; name one in the agent's metadata setting")]
    Several,
    #[error(
        "provider {0:?} has rules, which a program with its token could ignore; run without --metadata, or attach a narrowed credential without rules"
    )]
    HasRules(String),
    #[error("provider {0:?} has no such value now: {1}")]
    NoValue(String, String),
    #[error("{0}")]
    LoginRequired(String),
    #[error(
        "the token of provider {provider:?} is for {minted}, not for {requested}; attach a provider for it"
    )]
    OtherAudience {
        provider: String,
        minted: String,
        requested: String,
    },
    #[error(
        "provider {0} is a person's login, whose live token is served only with --metadata azure={0}"
    )]
    UnnamedLogin(String),
    #[error("no attached provider has a token for {0}; attach one with that scope")]
    NoAudience(String),
    #[error("providers {first} and {second} both have a token for {requested}; attach only one")]
    SameAudience {
        first: String,
        second: String,
        requested: String,
    },
}

impl MetadataProblem {
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::HasRules(_) | Self::LoginRequired(_) | Self::UnnamedLogin(_) => {
                StatusCode::FORBIDDEN
            }
            Self::NotReady | Self::NoValue(..) => StatusCode::SERVICE_UNAVAILABLE,
            Self::OtherAudience { .. } | Self::NoAudience(_) | Self::SameAudience { .. } => {
                StatusCode::BAD_REQUEST
            }
            Self::None | Self::Several => StatusCode::NOT_FOUND,
        }
    }
}

/// The credentials of one attached provider, ordered by key.
#[derive(Clone, Debug)]
pub(crate) struct ProviderCredentials<'a> {
    pub(crate) name: &'a str,
    /// Variables that are not secret.
    plain: Vec<&'a PlainVariable>,
    pub(crate) credentials: Vec<Credential<'a>>,
    /// If this is set, it is served as the access token, and `credentials` is empty.
    placeholder: Option<String>,
    target: &'a Target,
}

/// Selects the provider of an endpoint. Fails unless exactly one matches, and for a provider with
/// access rules.
pub(crate) fn provider<'a>(
    snapshot: &'a Snapshot,
    metadata: &Metadata,
    target: &'a Target,
) -> Result<ProviderCredentials<'a>, MetadataProblem> {
    if !snapshot.is_ready() {
        return Err(MetadataProblem::NotReady);
    }

    let credentials_of = |name: &'a str| ProviderCredentials {
        name,
        target,
        placeholder: None,
        plain: plain_variables(snapshot, name),
        credentials: snapshot
            .credentials()
            .filter(|c| c.provider() == name)
            .collect(),
    };

    let mut names: Vec<&str> = snapshot.credentials().map(Credential::provider).collect();
    names.dedup();
    let wanted = |provider: &ProviderCredentials<'_>| match &metadata.provider {
        Some(name) => provider.name == name,
        None => provider.fits(metadata.cloud),
    };
    let mut found = names.into_iter().map(credentials_of).filter(wanted);
    match (found.next(), found.next()) {
        (None, _) => Err(MetadataProblem::None),
        (Some(provider), None) if provider.has_rules() => {
            Err(MetadataProblem::HasRules(provider.name.to_owned()))
        }
        (Some(provider), None) => Ok(provider),
        (Some(_), Some(_)) => Err(MetadataProblem::Several),
    }
}

/// Like [`provider`], for one request. Unless a provider is named, Azure's endpoint serves the one with
/// a token for the requested resource. That may be a login only if it is the one provider with Azure's
/// variables, because a login may be attached just for its placeholder, for example to send mail.
pub(crate) fn provider_for<'a>(
    snapshot: &'a Snapshot,
    metadata: &Metadata,
    request: &MetadataRequest<'_>,
    target: &'a Target,
) -> Result<ProviderCredentials<'a>, MetadataProblem> {
    if metadata.cloud != Cloud::Azure || metadata.provider.is_some() {
        return provider(snapshot, metadata, target);
    }

    match audience::choose_azure(snapshot, &request.decoded_parameter("resource")) {
        Ok(token) => {
            let is_expected = || {
                provider(snapshot, metadata, target).is_ok_and(|only| only.name == token.provider())
            };
            if token.is_login() && !is_expected() {
                return Err(MetadataProblem::UnnamedLogin(token.provider().to_owned()));
            }

            let named = Metadata {
                cloud: Cloud::Azure,
                provider: Some(token.provider().to_owned()),
            };
            let mut chosen = provider(snapshot, &named, target)?;
            chosen
                .credentials
                .retain(|other| other.key() == token.key());
            Ok(chosen)
        }
        // The audience of the only provider's token may be unknown.
        Err(unmatched @ MetadataProblem::NoAudience(_)) => {
            match provider(snapshot, metadata, target) {
                Err(MetadataProblem::Several) => Err(unmatched),
                only => only,
            }
        }
        // Among several for one resource, the provider with Azure's variables counts.
        Err(tie) => provider(snapshot, metadata, target).map_err(|_| tie),
    }
}

/// Warns of each provider whose live token Azure's endpoint serves for its resource, unless it is the
/// only one with Azure's variables. The user may have attached it only to be used with a placeholder.
pub(crate) fn warn_of_further_live_tokens(state: &AgentState, metadata: &Metadata) {
    if metadata.provider.is_some() {
        return;
    }

    let snapshot = state.client.snapshot();
    let expected = provider(&snapshot, metadata, &state.target).map(|only| only.name);
    for resource in audience::known_azure_resources(&snapshot) {
        let Ok(token) = audience::choose_azure(&snapshot, &resource) else {
            continue;
        };
        let name = token.provider();
        let named = Metadata {
            cloud: Cloud::Azure,
            provider: Some(name.to_owned()),
        };
        if expected != Ok(name)
            && !token.is_login()
            && provider(&snapshot, &named, &state.target).is_ok()
        {
            let text = format!(
                "--metadata azure gives the program the live token of provider {name}; to serve \
                 only one provider, use --metadata azure=NAME"
            );
            state.hints.warn_once(&text);
        }
    }
}

fn plain_variables<'a>(snapshot: &'a Snapshot, provider: &str) -> Vec<&'a PlainVariable> {
    let variables = snapshot.plain().iter();
    variables.filter(|p| p.provider == provider).collect()
}

impl<'a> ProviderCredentials<'a> {
    /// A provider's settings with a placeholder, and without any way to its live tokens.
    fn with_placeholder(
        snapshot: &'a Snapshot,
        name: &'a str,
        placeholder: String,
        target: &'a Target,
    ) -> Self {
        Self {
            name,
            plain: plain_variables(snapshot, name),
            credentials: Vec::new(),
            placeholder: Some(placeholder),
            target,
        }
    }

    /// Whether access rules apply to the provider. Its token must then stay in the agent, which
    /// enforces them.
    fn has_rules(&self) -> bool {
        let mut policies = self.credentials.iter().filter_map(|c| c.access());
        policies.any(access::is_enforced)
    }

    /// Whether one of the provider's variable names contains a word that is typical of the cloud,
    /// such as `AWS`.
    fn fits(&self, cloud: Cloud) -> bool {
        let words: &[&str] = match cloud {
            Cloud::Google => &["GOOGLE", "GCP", "VERTEX", "GEMINI"],
            Cloud::Aws => &["AWS"],
            Cloud::Azure => &["AZURE", "ENTRA", "MICROSOFT", "GRAPH"],
        };
        let keys = self.credentials.iter().flat_map(|c| {
            let variables = c.variables().iter().map(|v| v.key.as_str());
            variables.chain([c.key()])
        });
        let mut parts = keys.flat_map(|key| key.split('_'));
        parts.any(|part| words.contains(&part))
    }

    /// The first usable value with a matching name, and its token.
    pub(crate) fn value(
        &self,
        fits: impl Fn(&str) -> bool,
    ) -> Result<(&'a Secret, Token<'a>), MetadataProblem> {
        let mut why = "it has no such value".to_owned();
        for credential in &self.credentials {
            let token = credential.token();
            if let Some((_, value)) = token.outputs().find(|(name, _)| fits(name)) {
                return Ok((value, token));
            }
            if let Err(unusable) = token.usable() {
                why = unusable.to_string();
            }
        }
        Err(match self.login_required() {
            Some(login) => MetadataProblem::LoginRequired(self.target.complete(&login.to_string())),
            None => MetadataProblem::NoValue(self.name.to_owned(), self.target.complete(&why)),
        })
    }

    pub(crate) fn login_required(&self) -> Option<&'a LoginRequired> {
        self.credentials.first()?.login_required()
    }
}

/// How long an SDK may cache a value.
pub(crate) fn remaining_lifetime(token: Token<'_>) -> Duration {
    token.remaining_lifetime().unwrap_or(DEFAULT_LIFETIME)
}

/// The expiry for an SDK, in seconds since 1970 on the sandbox's clock.
pub(crate) fn ends_at(token: Token<'_>) -> u64 {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    (now + remaining_lifetime(token)).as_secs()
}

/// A secret of the provider `name` as text, for a response.
pub(crate) fn secret_text<'a>(name: &str, secret: &'a Secret) -> Result<&'a str, MetadataProblem> {
    let none = || MetadataProblem::NoValue(name.to_owned(), "it is not text".to_owned());
    secret.expose_str().ok_or_else(none)
}
