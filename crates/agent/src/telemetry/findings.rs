//! What the agent has seen that may explain why its program failed. `agent run` prints it at the end.
//!
//! Each line comes from one event, such as a refused call. An event is forgotten if a later call to
//! its host succeeds, because the run has gone on past it.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Instant;

use evermint_client::Call;
use evermint_runtime::lock;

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
}

impl From<String> for Finding {
    fn from(text: String) -> Self {
        Self {
            text,
            attached_provider: None,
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
        let failures = &mut lock(&self.events).failures;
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
        let mut events = lock(&self.events);
        events.last_call = None;
        if events.tunnels.len() < EVENTS_MAX {
            events.tunnels.entry(host.to_owned()).or_default();
        }
    }

    /// Notes a request in such a tunnel.
    pub(crate) fn note_request(&self, host: &str) {
        if let Some(has_request) = lock(&self.events).tunnels.get_mut(host) {
            *has_request = true;
        }
    }

    /// Notes the result of a call that started at `began`.
    pub(crate) fn add_call(&self, call: &Call, began: Instant) {
        let mut events = lock(&self.events);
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
        lock(&self.events).last_call.clone()
    }

    /// The lines for a program that has failed. `has_tokens` says whether it could have used any.
    pub(crate) fn lines(&self, has_tokens: bool) -> Vec<Finding> {
        let mut newest = BTreeMap::new();
        for failure in &lock(&self.events).failures {
            if failure.kind != FindingKind::GitChallenge || !self.has_reached(Reach::Token) {
                newest.insert(failure.kind, failure.finding.clone());
            }
        }

        let mut lines = Vec::from_iter(newest.into_values());
        if lines.is_empty() && has_tokens {
            lines.extend(self.silence().map(Finding::from));
        }
        lines.truncate(FINDINGS_MAX);
        lines
    }

    /// Describes a tunnel without a request, or a run without any call.
    fn silence(&self) -> Option<String> {
        let events = lock(&self.events);
        match events.tunnels.iter().find(|(_, is_used)| !**is_used) {
            Some((host, _)) => Some(format!(
                "the program connected to {host} but sent no request, so it probably does not trust \
                 the agent's CA; let it use the certificates in $SSL_CERT_FILE, or import \
                 $NODE_EXTRA_CA_CERTS into its own store"
            )),
            None if self.has_reached(Reach::Call) => None,
            None => Some("no call reached the agent".to_owned()),
        }
    }
}
