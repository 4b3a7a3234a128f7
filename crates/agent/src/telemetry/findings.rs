//! What the agent has seen that may explain why its program failed. `agent run` prints it at the end.
//!
//! Each line states an observation, and has a remedy only if that observation implies it. What the
//! agent cannot see is in [`Findings::possible_causes`], for `--verbose`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

use evermint_client::Call;
use evermint_environment::DECISIONS;

/// The most lines at the end of a run.
pub const FINDINGS_MAX: usize = 3;

/// The most hosts that are remembered for one sandbox.
const HOSTS_MAX: usize = 32;

/// The most hosts in one line.
const LISTED_MAX: usize = 4;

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
    /// An API was overloaded or has failed by itself. Programs retry such calls, so it only counts if
    /// the last call to that host has failed too.
    TemporaryApi,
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
    /// Whether the API has said that the token lacks a permission.
    pub is_forbidden: bool,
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

/// What has happened to the calls to one host.
#[derive(Default)]
struct HostCalls {
    /// The first provider whose token a call had; empty if none had one.
    provider: String,
    /// The agent's reason or the host's status, if the last call has failed.
    failure: Option<String>,
    /// Whether the agent has refused the last call.
    is_blocked: bool,
}

#[derive(Default)]
pub(crate) struct Findings {
    /// The bits of each [`Reach`] so far.
    reached: AtomicU8,
    failures: Mutex<BTreeMap<FindingKind, Finding>>,
    /// By host, with its port unless that is 80 or 443.
    hosts: Mutex<BTreeMap<String, HostCalls>>,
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

    /// Notes the host and the result of a call.
    pub(crate) fn add_call(&self, call: &Call) {
        let mut hosts = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        if hosts.len() < HOSTS_MAX && !call.host.is_empty() && !hosts.contains_key(&call.host) {
            hosts.insert(call.host.clone(), HostCalls::default());
        }
        let Some(seen) = hosts.get_mut(&call.host) else {
            return;
        };

        if seen.provider.is_empty() {
            seen.provider.clone_from(&call.provider);
        }
        seen.is_blocked = call.status == 403 && !call.reason.is_empty();
        seen.failure = match (call.status, call.reason.as_str()) {
            (..400, "") => None,
            (status, "") => Some(format!("status {status}")),
            (_, reason) => Some(reason.to_owned()),
        };
    }

    /// The hosts that the program has called, but never with a token.
    pub(crate) fn hosts_without_token(&self) -> Vec<String> {
        let hosts = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        let tokenless = hosts.iter().filter(|(_, seen)| seen.provider.is_empty());
        tokenless.map(|(host, _)| host.clone()).collect()
    }

    /// The lines for a program that has failed. `has_tokens` says whether it could have used any.
    pub(crate) fn lines(&self, has_tokens: bool, is_isolated: bool) -> Vec<Finding> {
        let failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let mut lines: Vec<Finding> = failures
            .iter()
            .filter(|(kind, finding)| self.counts(**kind, finding))
            .map(|(_, finding)| finding.clone())
            .collect();

        if lines.is_empty() && has_tokens {
            lines.extend(self.progress(is_isolated).map(Finding::from));
        }
        lines.truncate(FINDINGS_MAX);
        lines
    }

    /// False for a failure that the program has got past.
    fn counts(&self, kind: FindingKind, finding: &Finding) -> bool {
        match (kind, &finding.api_failure) {
            (FindingKind::GitChallenge, _) => !self.has_reached(Reach::Token),
            (FindingKind::TemporaryApi, Some(failure)) => {
                let hosts = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
                let seen = hosts.get(&failure.host);
                seen.is_none_or(|seen| seen.failure.is_some())
            }
            _ => true,
        }
    }

    /// How far the program got, if no call has failed at a provider's host.
    fn progress(&self, is_isolated: bool) -> Option<String> {
        let text = if self.has_reached(Reach::Handshake) && !self.has_reached(Reach::Request) {
            "the program connected to the agent but sent no request, so it probably does not trust \
             the agent's CA; let it use the certificates in $SSL_CERT_FILE"
        } else if self.has_reached(Reach::Call) {
            return self.called_hosts();
        } else if tracing::enabled!(target: DECISIONS, tracing::Level::DEBUG) {
            "no call reached the agent"
        } else if is_isolated {
            "no call reached the agent (-v lists possible causes, and options of --isolate such as --read)"
        } else {
            "no call reached the agent (-v lists possible causes)"
        };
        Some(text.to_owned())
    }

    /// Lists the hosts, those with a failure first. `None` if all of them got a token. Blocked hosts
    /// are left out, because the command line lists them with their remedy.
    fn called_hosts(&self) -> Option<String> {
        let hosts = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        let mut called = Vec::from_iter(hosts.iter().filter(|(_, seen)| !seen.is_blocked));
        if called.iter().all(|(_, seen)| !seen.provider.is_empty()) {
            return None;
        }
        called.sort_by_key(|(_, seen)| seen.failure.is_none());

        let mut parts = Vec::new();
        for (host, seen) in called.iter().take(LISTED_MAX) {
            let provider = match seen.provider.as_str() {
                "" => "no provider".to_owned(),
                name => format!("provider {name}"),
            };
            parts.push(match &seen.failure {
                Some(failure) => format!("{host} ({provider}; {failure})"),
                None => format!("{host} ({provider})"),
            });
        }
        if called.len() > LISTED_MAX {
            parts.push("and others (-v shows all)".to_owned());
        }

        let text = format!("the program called {}", parts.join(", "));
        Some(text.replace(char::is_control, " "))
    }

    /// The causes of a failure that the agent can neither see nor rule out.
    pub(crate) fn possible_causes(&self, is_isolated: bool, has_git_token: bool) -> Vec<String> {
        let failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let is_unexplained = !failures.iter().any(|(kind, finding)| {
            *kind != FindingKind::GitChallenge && self.counts(*kind, finding)
        });

        let mut causes = Vec::new();
        if is_unexplained && is_isolated {
            causes.push(
                "with --isolate, the program needs --read PATH or --write PATH for files outside the \
                 project, --env NAME for your variables, --allow-local localhost:PORT for a service \
                 on this machine, and --publish PORT for a server of its own",
            );
        }
        if is_unexplained && !self.has_reached(Reach::Call) {
            causes.push(
                "the program fails before its first call, for example because it checks the form of \
                 a key, and has only a placeholder",
            );
        }
        if is_unexplained && !self.has_reached(Reach::Token) {
            // Calls that have arrived show that the program itself uses the proxy.
            causes.push(if self.has_reached(Reach::Call) {
                "the calls above used the proxy, but another library or a child process may ignore \
                 HTTPS_PROXY"
            } else {
                "the program ignores HTTPS_PROXY, or does not pass its variables on to a child process"
            });
            if has_git_token && !is_isolated {
                causes.push("git sends the token only to a remote with https://, not with SSH");
            }
        }
        let mut causes = Vec::from_iter(causes.into_iter().map(str::to_owned));

        // Azure's SDK fails without asking the agent.
        if let Some(provider) = self.unoffered_providers.get().and_then(|all| all.first())
            && !self.has_reached(Reach::UnofferedToken)
        {
            causes.push(format!(
                "no call used provider {provider}; if the program uses DefaultAzureCredential or \
                 AzureCliCredential, add --isolate, so that they get its token"
            ));
        }
        causes
    }
}
