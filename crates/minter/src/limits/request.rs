//! A request that asks to be admitted: what it is, why it waits, and how it ends.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::id::Workspace;
use evermint_core::losses::GrantSource;
use evermint_core::mint::Blocked;
use evermint_core::priority::Priority;
use evermint_core::requester::Requester;
use evermint_core::time::UnixMs;

/// The host and the port of an issuer.
pub(crate) type Host = Arc<str>;

/// A workspace, and the hash of a token endpoint and a client id.
pub(crate) type App = (Workspace, u64);

/// What the limits need to know about one request.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// `None` for a request that needs no ticket, such as a download.
    pub(crate) requester: Option<Requester>,
    pub(crate) priority: Priority,
    /// Orders the mints of one priority. An awaited mint is needed from the time of its arrival.
    pub(crate) needed_by: UnixMs,
    /// Whether its deadline is already running, as for a login. It passes all mints.
    pub(crate) is_direct: bool,
    /// Whether a person has just asked for it.
    pub(crate) is_attended: bool,
}

/// The queues of an issuer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    Direct,
    Regular,
    /// Retries of [suspect](Requester::is_suspect) credentials, which may all hang.
    Suspect,
    Background,
}

/// Why a request cannot start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    pub(crate) reason: Blocked,
    /// When to look again; `None` if only the end of a request can change it.
    pub(crate) wait: Option<Duration>,
}

/// What a request has shown about its issuer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The issuer has granted it.
    Succeeded,
    /// The issuer has refused it. If a breaker stays open, the next mint probes it.
    Refused,
    /// Status 429.
    Throttled,
    /// No response, or a server error.
    Failed,
    /// It did not reach the issuer, so its content cannot be the cause.
    Unreachable,
    /// Nothing: it was not sent.
    Abandoned,
}

impl Request {
    pub(crate) fn mint(requester: Requester, priority: Priority, needed_by: UnixMs) -> Self {
        Self {
            requester: Some(requester),
            priority,
            needed_by,
            is_direct: false,
            is_attended: false,
        }
    }

    pub(crate) fn direct(requester: Option<&Requester>) -> Self {
        Self {
            requester: requester.cloned(),
            priority: Priority::Scheduled,
            needed_by: UnixMs(0),
            is_direct: true,
            is_attended: false,
        }
    }

    pub(crate) fn class(&self) -> Class {
        if self.is_direct {
            Class::Direct
        } else if self.priority == Priority::Background {
            Class::Background
        } else if self.is_suspect() && !self.is_timed_retry() {
            Class::Suspect
        } else {
            Class::Regular
        }
    }

    pub(crate) fn workspace(&self) -> Option<Workspace> {
        self.requester.as_ref().map(|r| r.workspace.clone())
    }

    pub(crate) fn app(&self) -> Option<App> {
        let requester = self.requester.as_ref()?;
        Some((requester.workspace.clone(), requester.app))
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.requester.as_ref().is_some_and(|r| r.is_suspect)
    }

    /// Whether it saves its grant only if it is sent within seconds.
    pub(crate) fn is_timed_retry(&self) -> bool {
        self.priority == Priority::Awaited && self.is_decisive_retry()
    }

    /// Whether only the failures of its own app, or failed connections, may hold it back, and only
    /// briefly. Any other suspect credential has had its own error, and its backoff sets the pace.
    pub(crate) fn is_urgent(&self) -> bool {
        self.priority == Priority::Awaited && self.class() == Class::Regular
    }

    /// Whether it lets other credentials probe an outage. Each failure would lengthen its own
    /// backoff, which outlasts the outage.
    pub(crate) fn leaves_probes_to_others(&self) -> bool {
        self.is_suspect() && !self.is_direct && !self.is_attended && !self.is_decisive_retry()
    }

    /// The source of the intact grant that it puts at risk. A retry risks no further grant.
    pub(crate) fn risked_source(&self) -> Option<GrantSource> {
        let requester = self.requester.as_ref()?;
        let is_at_risk = requester.risks_grant && !requester.may_have_spent_grant;
        (is_at_risk && !self.is_direct).then_some(requester.source)
    }

    fn is_decisive_retry(&self) -> bool {
        self.requester.as_ref().is_some_and(|r| r.is_decisive_retry)
    }
}

impl Hold {
    pub(crate) fn until_a_request_ends(reason: Blocked) -> Self {
        Self { reason, wait: None }
    }

    /// `None` if the wait is over.
    pub(crate) fn for_duration(reason: Blocked, wait: Duration) -> Option<Self> {
        (!wait.is_zero()).then_some(Self {
            reason,
            wait: Some(wait),
        })
    }
}
