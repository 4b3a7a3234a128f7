//! How the schedule differs while a cluster is at an earlier [feature level](crate::version).
//!
//! At the newest level, each `…_at_level` returns its argument, and each check of a feature is
//! true. The two events here occur only before or during an upgrade.

use std::time::Duration;

use super::{Schedule, Scheduler};
use crate::backoff::{Backoff, BackoffCause};
use crate::credential::{Health, Reason, Verdict};
use crate::mint::{FailureClass, FailureKind};
use crate::time::UnixMs;
use crate::version::Feature;

impl Scheduler<'_> {
    pub(super) fn cause_at_level(&self, cause: Option<BackoffCause>) -> Option<BackoffCause> {
        cause.filter(|_| self.state.has(Feature::RetriedRefusals))
    }

    pub(super) fn key_pause_at_level(&self, pause: Option<Duration>) -> Option<Duration> {
        pause.filter(|_| self.state.has(Feature::RareCommandRuns))
    }

    pub(super) fn kind_at_level(&self, kind: FailureKind) -> FailureKind {
        let is_stored = self.state.has(Feature::FailureKinds);
        if is_stored { kind } else { FailureKind::Other }
    }

    pub(super) fn retries_promptly(&self) -> bool {
        self.state.has(Feature::PromptRetries)
    }

    pub(super) fn names_lost_responses(&self) -> bool {
        self.state.has(Feature::CountedLosses)
    }

    pub(super) fn counts_lost_responses(&self) -> bool {
        self.state.has(Feature::DoubtRecovery)
    }

    /// Whether a requested mint goes ahead of keep-alives, which only connections have.
    pub(super) fn is_wanted_on_request(&self) -> bool {
        self.refresh.connector().is_some() && self.state.has(Feature::FairQueues)
    }

    pub(super) fn has_prompt_refusals(&self) -> bool {
        self.state.has(Feature::PromptRefusals)
    }

    pub(super) fn has_rare_connection_retries(&self) -> bool {
        self.state.has(Feature::RareConnectionRetries)
    }

    pub(super) fn slows_futile_runs(&self) -> bool {
        self.state.has(Feature::RareCommandRuns) || self.refresh.config.key_interval().is_none()
    }

    pub(super) fn retimes_resumed(&self) -> bool {
        self.state.has(Feature::BatchedReschedules)
    }

    /// Below level 5, a change that the issuer refused was undone, with the time and the status.
    pub(crate) fn after_undo(&self, due: (UnixMs, Reason), health: Health) -> Schedule {
        self.after_refused_test(due).with(health)
    }

    /// The cluster has reached level 6, and retries what a refusal has stopped if that is safe.
    pub(crate) fn after_upgrade_to_retries(&self) -> Option<Schedule> {
        let (refresh, health) = (self.refresh, &self.refresh.health);
        let class = match (health.kind(), health.verdict) {
            (FailureKind::Restored | FailureKind::NoLogin | FailureKind::RefusedByApi, _) => None,
            (_, Verdict::Misconfigured) => Some(FailureClass::ConfigRefused),
            _ => Some(FailureClass::GrantRefused),
        }?;
        if !health.is_final || refresh.failures == 0 || !refresh.is_safe_to_retry(class) {
            return None;
        }

        let (mut schedule, since) = (self.due(self.now), health.since);
        schedule.health.is_final = false;
        schedule.is_wanted = false;
        schedule.backoff = Some(Backoff {
            earliest_retry: self.now,
            cause: BackoffCause::Refused { since },
            is_announced: false,
        });
        Some(schedule)
    }
}
