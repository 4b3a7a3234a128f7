//! The schedule after the request of a [reader](crate::credential).

use std::time::Duration;

use super::{Schedule, Scheduler};
use crate::credential::{Credential, Early, Reason};
use crate::doubt::served;
use crate::refused_key::{KeyRefusal, PAUSE_MAX, RUN_BURST, RUN_GAP};

/// The least time between two mints that readers request.
const EARLY_GAP_MIN: Duration = Duration::from_secs(60);

impl Scheduler<'_> {
    /// A reader needs a token of a connection, or of a credential whose last mint has failed.
    /// `None` if that changes nothing.
    pub(crate) fn after_read(&self, credential: &Credential) -> Option<Schedule> {
        let has_failed = self.refresh.failures > 0;
        let wanted_from = credential.wanted_from(self.state);
        let is_brought_forward = wanted_from.is_some() && self.now < self.refresh.due_at;

        // A keep-alive that is due waits behind other mints, until a reader needs it.
        let is_promoted = credential.is_keep_alive() && self.is_wanted_on_request();

        let due_at = match wanted_from {
            // After a failure, `from` is the end of a minimum pause. Several replicas can ask at
            // once, and a request that arrives after the next failure must respect its new pause.
            Some(from) if has_failed => from.max(self.now),
            // The gateway has decided that it is time, and its clock can be ahead of the stamp.
            Some(_) => self.now,
            None => self.refresh.due_at,
        };
        (is_brought_forward || is_promoted).then(|| Schedule {
            is_wanted: self.refresh.is_wanted || is_promoted || has_failed,
            ..self.due(due_at)
        })
    }

    /// A reader has asked for a replacement, and [may do so](Credential::check_early_mint).
    pub(crate) fn after_early_request(&self, credential: &Credential, early: Early) -> Schedule {
        // A malicious sandbox can cause at most four mints per lifetime.
        let lifetime = served(credential).map(|token| token.expires_at.since(token.issued_at));
        Schedule {
            early_from: self.now + EARLY_GAP_MIN.max(lifetime.unwrap_or_default() / 4),
            is_wanted: self.is_wanted_on_request(),
            ..self.due_for(self.now, early.into())
        }
    }

    /// An API has refused a key, and `last` is the previous refusal of the same value. `None` if the
    /// key has no command, or that may not run yet.
    pub(crate) fn after_refused_key(&self, last: Option<&KeyRefusal>) -> Option<Schedule> {
        // The first report about a value may come somewhat before `early_from`.
        let lead = RUN_GAP * if last.is_none() { RUN_BURST } else { 0 };
        if !self.refresh.config.is_key_command() || self.now + lead < self.refresh.early_from {
            return None;
        }

        // Each run may interrupt the user or use up a quota, so futile runs become rarer.
        let gap = match last {
            Some(last) if self.slows_futile_runs() => self.now.since(last.since).max(last.pause()),
            Some(_) | None => RUN_GAP,
        };
        Some(Schedule {
            early_from: self.refresh.early_from.max(self.now) + gap.clamp(RUN_GAP, PAUSE_MAX),
            ..self.due_for(self.now, self.unless_rotating(Reason::Rejected))
        })
    }
}
