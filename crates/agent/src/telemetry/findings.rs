//! What the agent has seen that may explain why its program failed. `agent run` prints it at the end.
//!
//! A call that succeeds only reads atomics here. Texts are built only for calls that fail.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

/// The most lines at the end of a run.
pub const FINDINGS_MAX: usize = 3;

/// What the program has done at least once.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(crate) enum Reach {
    /// It has opened a tunnel that the agent intercepts.
    Handshake = 1,
    /// It has sent a request, or opened a tunnel that the agent relays.
    Call = 2,
    /// A request had a provider's token.
    Token = 4,
    /// It has sent a request that the agent could read.
    Request = 8,
    /// A request had the token of a provider that Azure's default credentials do not reach.
    UnofferedToken = 16,
}

/// A kind of connection that does not use the proxy.
#[derive(Clone, Copy)]
pub(crate) enum Bypass {
    /// From an isolated program to `localhost`.
    LocalService,
    /// From git, in a sandbox with a token for a git host.
    SshRemote,
}

impl Bypass {
    fn hint(self) -> &'static str {
        match self {
            Self::LocalService => {
                "with --isolate, a service on this machine needs --allow-local localhost:PORT"
            }
            Self::SshRemote => "git sends the token only to a remote with https://, not with SSH",
        }
    }
}

/// The kinds of failures, the most telling first. Only the newest of each kind is kept.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FindingKind {
    /// A rule has refused a call.
    Rule,
    /// An API has refused a token, or a call without one.
    Credential,
    /// A server has asked git to log in. That is git's normal first step, so it only counts if no
    /// token is used at all.
    GitChallenge,
    /// The agent has responded with another error.
    Agent,
    /// An API has responded with another error.
    Api,
}

/// One line for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What has happened, and what to do.
    pub text: String,
    /// Set if the text names an option with which this provider has to be attached.
    pub attached_provider: Option<String>,
    /// Set if an API has responded with an error to a provider's token.
    pub api_failure: Option<ApiFailure>,
}

/// A call with a provider's token that an API did not carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiFailure {
    /// The provider's name.
    pub provider: String,
    /// The API's host, with its port unless that is 80 or 443.
    pub host: String,
    /// Whether the API has refused the token itself.
    pub is_token_refused: bool,
}

impl From<String> for Finding {
    fn from(text: String) -> Self {
        Self {
            text,
            attached_provider: None,
            api_failure: None,
        }
    }
}

#[derive(Default)]
pub(crate) struct Findings {
    /// The bits of each [`Reach`] so far.
    reached: AtomicU8,
    failures: Mutex<BTreeMap<FindingKind, Finding>>,
    /// The providers for Azure whose tokens default credentials yield only in an isolated program.
    unoffered_providers: OnceLock<Vec<String>>,
}

impl Findings {
    pub(crate) fn reach(&self, reach: Reach) {
        if !self.has_reached(reach) {
            self.reached.fetch_or(reach as u8, Ordering::Relaxed);
        }
    }

    /// Notes that a request had the token of `provider`.
    pub(crate) fn use_token(&self, provider: &str) {
        self.reach(Reach::Token);

        let mut unoffered = self.unoffered_providers.get().into_iter().flatten();
        if unoffered.any(|name| name == provider) {
            self.reach(Reach::UnofferedToken);
        }
    }

    pub(crate) fn set_unoffered_providers(&self, providers: &[String]) {
        self.unoffered_providers.get_or_init(|| providers.to_vec());
    }

    fn has_reached(&self, reach: Reach) -> bool {
        self.reached.load(Ordering::Relaxed) & reach as u8 != 0
    }

    pub(crate) fn add(&self, kind: FindingKind, mut finding: Finding) {
        // A text may quote an issuer.
        finding.text = finding.text.replace(char::is_control, " ");
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        failures.insert(kind, finding);
    }

    /// The lines for a program that has failed. `has_tokens` says whether it could have used any.
    pub(crate) fn lines(&self, has_tokens: bool, bypass: Option<Bypass>) -> Vec<Finding> {
        let failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let mut lines: Vec<Finding> = failures
            .iter()
            .filter(|(kind, _)| {
                **kind != FindingKind::GitChallenge || !self.has_reached(Reach::Token)
            })
            .map(|(_, finding)| finding.clone())
            .collect();

        if lines.is_empty() && has_tokens {
            lines.extend(self.unused_tokens(bypass));
        }
        lines.extend(self.unused_azure_provider());
        lines.truncate(FINDINGS_MAX);
        lines
    }

    /// The SDK fails without asking the agent, so only the missing call shows this cause.
    fn unused_azure_provider(&self) -> Option<Finding> {
        let provider = self.unoffered_providers.get()?.first()?;
        if self.has_reached(Reach::UnofferedToken) {
            return None;
        }

        let text = format!(
            "no call used provider {provider}; if the program uses DefaultAzureCredential or \
             AzureCliCredential, add --isolate, so that they get its token"
        );
        Some(text.into())
    }

    /// How far the program got, if it has used no token.
    fn unused_tokens(&self, bypass: Option<Bypass>) -> Option<Finding> {
        let text = if self.has_reached(Reach::Token) {
            return None;
        } else if self.has_reached(Reach::Handshake) && !self.has_reached(Reach::Request) {
            "the program connected to the agent but sent no request, so it probably does not trust \
             the agent's CA; let it use the certificates in $SSL_CERT_FILE"
        } else if self.has_reached(Reach::Call) {
            "none of the program's calls used a provider's token; add -v to see where they went, and \
             which variables it had"
        } else {
            let hint = bypass.map(|bypass| format!("{}; ", bypass.hint()));
            &format!(
                "none of the program's calls reached the agent: it stopped before its first call, \
                 or it ignores HTTPS_PROXY or does not pass it on to a child process; {}add -v to \
                 see which variables it had",
                hint.unwrap_or_default()
            )
        };
        Some(text.to_owned().into())
    }
}
