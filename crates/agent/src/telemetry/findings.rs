//! What the agent has seen that may explain why its program failed. `agent run` prints it at the end.
//!
//! Each line comes from one event, such as a refused call. An event is forgotten if a later call to
//! its host succeeds, because the run has gone on past it. What the agent cannot see is in
//! [`Findings::possible_causes`], for `--verbose`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use evermint_client::Call;
use evermint_environment::DECISIONS;

/// The most lines at the end of a run.
pub const FINDINGS_MAX: usize = 3;

/// The most failures, and the most hosts with tunnels, that are remembered for one sandbox.
const EVENTS_MAX: usize = 32;

/// What the program has done at least once.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(crate) enum Reach {
    /// It has sent a request, or opened a tunnel.
    Call = 1,
    /// A request had a provider's token.
    Token = 2,
}

/// The kinds of failures, the most telling first. Only the newest of each kind is shown.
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

/// A call without a provider's token that may have ended the run.
#[derive(Clone, Debug)]
pub struct TokenlessCall {
    /// With its port, unless that is 80 or 443.
    pub host: String,
    /// Whether it was refused. Otherwise it is a tunnel whose result the agent cannot read.
    pub is_refused: bool,
}

struct Failure {
    kind: FindingKind,
    host: String,
    at: Instant,
    finding: Finding,
}

#[derive(Default)]
struct Events {
    /// The oldest first.
    failures: Vec<Failure>,
    /// The hosts of intercepted tunnels, and whether any of those has carried a request.
    tunnels: BTreeMap<String, bool>,
    /// The program's last call, unless it had a token or has succeeded.
    last_call: Option<TokenlessCall>,
}

#[derive(Default)]
pub(crate) struct Findings {
    /// The bits of each [`Reach`] so far.
    reached: AtomicU8,
    events: Mutex<Events>,
}

impl Findings {
    pub(crate) fn reach(&self, reach: Reach) {
        if !self.has_reached(reach) {
            self.reached.fetch_or(reach as u8, Ordering::Relaxed);
        }
    }

    fn has_reached(&self, reach: Reach) -> bool {
        self.reached.load(Ordering::Relaxed) & reach as u8 != 0
    }

    pub(crate) fn add(&self, kind: FindingKind, host: &str, mut finding: Finding) {
        // A text may quote an issuer.
        finding.text = finding.text.replace(char::is_control, " ");
        let failures = &mut self.events().failures;
        failures.retain(|other| other.kind != kind || other.host != host);
        if failures.len() == EVENTS_MAX {
            failures.remove(0);
        }
        failures.push(Failure {
            kind,
            host: host.to_owned(),
            at: Instant::now(),
            finding,
        });
    }

    /// Notes a tunnel that the agent intercepts.
    pub(crate) fn note_tunnel(&self, host: &str) {
        self.reach(Reach::Call);
        let mut events = self.events();
        events.last_call = None;
        if events.tunnels.len() < EVENTS_MAX {
            events.tunnels.entry(host.to_owned()).or_default();
        }
    }

    /// Notes a request in such a tunnel.
    pub(crate) fn note_request(&self, host: &str) {
        if let Some(has_request) = self.events().tunnels.get_mut(host) {
            *has_request = true;
        }
    }

    /// Notes the result of a call that started at `began`.
    pub(crate) fn add_call(&self, call: &Call, began: Instant) {
        let mut events = self.events();
        let is_unread = call.method == "CONNECT" && call.status < 400;
        if call.status < 400 && !is_unread {
            let is_overcome = |failure: &Failure| failure.host == call.host && failure.at < began;
            events.failures.retain(|failure| !is_overcome(failure));
        }

        let is_refused = matches!(call.status, 401 | 403);
        let may_lack_token = call.provider.is_empty() && (is_refused || is_unread);
        events.last_call = may_lack_token.then(|| TokenlessCall {
            host: call.host.clone(),
            is_refused,
        });
    }

    pub(crate) fn last_tokenless_call(&self) -> Option<TokenlessCall> {
        self.events().last_call.clone()
    }

    /// The lines for a program that has failed. `has_tokens` says whether it could have used any.
    pub(crate) fn lines(&self, has_tokens: bool) -> Vec<Finding> {
        let mut lines = Vec::from_iter(self.newest_failures().into_values());
        if lines.is_empty() && has_tokens {
            lines.extend(self.silence().map(Finding::from));
        }
        lines.truncate(FINDINGS_MAX);
        lines
    }

    fn newest_failures(&self) -> BTreeMap<FindingKind, Finding> {
        let events = self.events();
        let failures = events.failures.iter();
        let counted = failures
            .filter(|f| f.kind != FindingKind::GitChallenge || !self.has_reached(Reach::Token));
        counted.map(|f| (f.kind, f.finding.clone())).collect()
    }

    /// Describes a tunnel without a request, or a run without any call.
    fn silence(&self) -> Option<String> {
        let events = self.events();
        if let Some((host, _)) = events
            .tunnels
            .iter()
            .find(|(_, has_request)| !**has_request)
        {
            return Some(format!(
                "the program connected to {host} but sent no request, so it probably does not trust \
                 the agent's CA; let it use the certificates in $SSL_CERT_FILE, or import \
                 $NODE_EXTRA_CA_CERTS into its own store"
            ));
        }
        if self.has_reached(Reach::Call) {
            return None;
        }

        let is_verbose = tracing::enabled!(target: DECISIONS, tracing::Level::DEBUG);
        let hint = if is_verbose {
            ""
        } else {
            " (-v lists possible causes)"
        };
        Some(format!("no call reached the agent{hint}"))
    }

    fn events(&self) -> MutexGuard<'_, Events> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The causes of a failure that the agent can neither see nor rule out.
    pub(crate) fn possible_causes(&self, is_isolated: bool) -> Vec<String> {
        let mut kinds = self.newest_failures().into_keys();
        let is_unexplained = kinds.all(|kind| kind == FindingKind::GitChallenge);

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
        }
        causes.into_iter().map(str::to_owned).collect()
    }
}
