//! Detects that a user has revoked an access token that cannot be refreshed, because its login gave
//! no refresh token.
//!
//! The issuer is never contacted again for such a token, so the only evidence is that agents report
//! refusals by APIs. A single refusal can be a fault of the API, so a later report has to confirm
//! it.

use std::time::Duration;

use crate::credential::{Credential, EarlyMintRefusal, Reason, Refresh, Verdict};
use crate::mint::FailureKind;
use crate::schedule::{Obstacle, Scheduler};
use crate::state::State;
use crate::time::{Stamp, UnixMs};

/// A report confirms the first one after this time. An agent repeats its report every 5 seconds.
pub const CONFIRM_AFTER: Duration = Duration::from_secs(4);

/// A report that nothing confirms is forgotten after this time.
pub const FORGET_AFTER: Duration = Duration::from_secs(86_400);

impl Refresh {
    /// Whether reports have confirmed that APIs refuse its token.
    pub fn is_refused_by_api(&self) -> bool {
        self.health().verdict == Verdict::NeedsReauthorization
            && self.health().kind() == FailureKind::RefusedByApi
    }

    /// Whether the token still counts as refused after a mint, which returns the same token. Only
    /// an operator's rotation overrules the reports.
    pub(crate) fn stays_refused(&self, reason: Reason) -> bool {
        self.is_refused_by_api() && reason != Reason::Rotate
    }

    /// The time of the report that waits for its confirmation, unless it is too old to count.
    fn first_refusal(&self, now: UnixMs) -> Option<UnixMs> {
        self.granted
            .as_ref()?
            .refused_at
            .filter(|at| now < *at + FORGET_AFTER)
    }

    /// Checks that a report at `now` counts: the refusal is not confirmed yet, and the first report
    /// is old enough.
    pub(crate) fn check_refusal(&self, now: UnixMs) -> Result<(), EarlyMintRefusal> {
        match self.first_refusal(now).map(|at| at + CONFIRM_AFTER) {
            _ if self.is_refused_by_api() => Err(EarlyMintRefusal::Stopped),
            Some(from) if now < from => Err(EarlyMintRefusal::NotBefore(from)),
            Some(_) | None => Ok(()),
        }
    }
}

impl Credential {
    /// Records a [checked](Refresh::check_refusal) report. The second one marks the credential as
    /// needing a new login.
    ///
    /// A connection then loses its token. A provider's token is still served, because one sandbox
    /// must not stop all others.
    pub(crate) fn count_refusal(&mut self, state: &State, stamp: Stamp) {
        let Some(refresh) = &mut self.refresh else {
            return;
        };

        let is_first = refresh.first_refusal(stamp.at).is_none();
        refresh.granted.get_or_insert_default().refused_at = is_first.then_some(stamp.at);
        if is_first {
            return;
        }

        let scheduler = Scheduler::new(state, refresh, stamp.at);
        refresh.set_schedule(scheduler.after_obstacle(Obstacle::RefusedByApi));
        if refresh.health().is_final {
            self.value = None;
        }
        self.touched = stamp.position;
    }
}
