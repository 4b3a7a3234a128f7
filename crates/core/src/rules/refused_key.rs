//! Tracks whether APIs refuse a *key*: a value that Evermint cannot mint, because it is static,
//! pushed, or read by a [command](crate::key_command).
//!
//! A refusal proves nothing. Some APIs respond with 401 to a good key that lacks a permission, and
//! the report comes from a sandbox. So it only causes a warning and a run of the command, and the
//! key is still served. Reports beyond the limits below change nothing, and are never proposed.
//!
//! A *run* is a mint of a key that has a command: the command is executed again, and may print a
//! newer key.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::credential::Credential;
use crate::provider::Provider;
use crate::schedule::Scheduler;
use crate::state::State;
use crate::suggest;
use crate::time::{Stamp, UnixMs};

/// The average time between the runs of a command that reports can cause.
pub(crate) const RUN_GAP: Duration = Duration::from_secs(60);

/// How many runs a new key may be ahead of that pace, so that a second rotation need not wait.
pub(crate) const RUN_BURST: u32 = 3;

/// The limit of the pauses that grow while refusals continue.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// After this time without a warning, earlier ones no longer delay the next.
const FORGET_AFTER: Duration = Duration::from_secs(86_400);

/// What an API has done with a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyOutcome {
    /// It has refused it.
    Refused {
        /// One of the key's destinations; empty if unknown.
        host: String,
    },
    /// It has carried out a call.
    Accepted,
}

/// The latest refusal of one value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRefusal {
    /// The time of its first report.
    pub since: UnixMs,
    /// The host in that report; empty if unknown.
    pub host: String,
    pub(crate) stage: RefusalStage,
    /// The number of recent refusals before this one.
    earlier: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RefusalStage {
    /// The command has yet to show whether there is a newer key.
    Checking,
    /// Operators get a warning.
    Shown,
    /// The key has worked again.
    Ended { at: UnixMs },
}

impl KeyRefusal {
    /// The pause before another refusal counts: none, then 1, 3, 7 minutes and so on. A key that
    /// lacks one permission would otherwise raise and clear the warning with every call.
    pub(crate) fn pause(&self) -> Duration {
        (RUN_GAP * (2_u32.saturating_pow(self.earlier) - 1)).min(PAUSE_MAX)
    }

    /// Starts a new refusal for a report. `None` if `last`, the previous refusal of this value, has
    /// not ended yet, or its pause is not over.
    fn begin(last: Option<&Self>, host: &str, now: UnixMs) -> Option<Self> {
        let earlier = match last.map(|last| (last, last.stage)) {
            None => 0,
            Some((_, RefusalStage::Ended { at })) if now.since(at) >= FORGET_AFTER => 0,
            Some((last, RefusalStage::Ended { at })) if now.since(at) >= last.pause() => {
                last.earlier.saturating_add(1)
            }
            Some(_) => return None,
        };
        Some(Self {
            since: now,
            host: host.to_owned(),
            stage: RefusalStage::Shown,
            earlier,
        })
    }

    /// What has happened, in one line.
    pub fn cause(&self, credential: &Credential) -> String {
        let host = if self.host.is_empty() {
            "its API"
        } else {
            &self.host
        };
        let command = if credential.has_key_command() {
            ", and its command has printed no other"
        } else {
            ""
        };
        format!("{host} has refused the key{command}")
    }
}

/// How to replace a refused key.
pub fn remedy(provider: &Provider, credential: &Credential) -> String {
    let (name, key) = (&provider.name, &credential.id.key);
    let steps = if credential.is_user_key() {
        "ask the user for a new one".to_owned()
    } else if credential.has_key_command() {
        let rotate = suggest!("provider rotate {} --credential-key {}", name, key)
            .in_workspace(&provider.workspace);
        format!("replace it where the command reads it, and run {rotate}")
    } else {
        let update = suggest!("provider update {} --credential {}=@FILE", name, key)
            .in_workspace(&provider.workspace);
        format!("replace it with {update}")
    };
    format!(
        "the key is still served, because it may only lack a permission, or belong to another \
         region or service than that host; if it is invalid, {steps}"
    )
}

/// How to replace a static credential that has expired, or has lost its value.
pub fn expired_remedy(workspace: &str, provider: &str, key: &str) -> String {
    let update =
        suggest!("provider update {} --credential {}=@FILE", provider, key).in_workspace(workspace);
    format!(
        "set a new value with {update}, or a later expiry; if its refresh was deleted, {} shows how \
         to add one again",
        suggest!("provider refresh configure --help")
    )
}

impl Credential {
    /// Whether its value is a key in the sense of this module.
    pub fn is_key(&self) -> bool {
        self.has_key_command()
            || self
                .refresh
                .iter()
                .all(|refresh| refresh.config.strategy.is_pushed())
    }

    /// Whether operators get a warning because the key is refused. A user's own key is the app's
    /// concern, and only counts towards its connector.
    pub fn has_key_warning(&self) -> bool {
        self.key_refusal().is_some() && !self.is_connection()
    }

    /// The refusal that operators or the app are warned of.
    pub fn key_refusal(&self) -> Option<&KeyRefusal> {
        let refusal = self.value.as_ref()?.refusal.as_deref();
        refusal.filter(|refusal| refusal.stage == RefusalStage::Shown)
    }

    /// The credential after a report about its current value; `None` if the report changes nothing.
    pub fn after_report(&self, state: &State, outcome: &KeyOutcome, stamp: Stamp) -> Option<Self> {
        if !self.is_key() {
            return None;
        }
        let mut next = self.clone();
        let stored = &mut next.value.as_mut()?.refusal;

        match outcome {
            KeyOutcome::Accepted => {
                // A success matters only while there is a warning to end.
                self.key_refusal()?;
                stored.as_mut()?.stage = RefusalStage::Ended { at: stamp.at };
            }
            KeyOutcome::Refused { host } => {
                let mut will_run = false;
                if let Some(refresh) = &mut next.refresh
                    && let Some(run) = Scheduler::new(state, refresh, stamp.at)
                        .after_refused_key(stored.as_deref())
                {
                    refresh.set_schedule(run);
                    will_run = true;
                }
                if let Some(mut refusal) = KeyRefusal::begin(stored.as_deref(), host, stamp.at) {
                    if will_run {
                        refusal.stage = RefusalStage::Checking;
                    }
                    *stored = Some(Box::new(refusal));
                }
            }
        }

        // Bundles list the refused keys, so that any agent can report a success.
        if next.key_refusal() != self.key_refusal() {
            next.touched = stamp.position;
        }
        (next != *self).then_some(next)
    }

    /// Raises the warning after a run that gave no other key.
    pub(crate) fn confirm_refusal(&mut self, stamp: Stamp) {
        if let Some(refusal) = self.value.as_mut().and_then(|value| value.refusal.as_mut())
            && refusal.stage == RefusalStage::Checking
        {
            refusal.stage = RefusalStage::Shown;
            self.touched = stamp.position;
        }
    }
}
