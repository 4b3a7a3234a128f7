//! How the schedule differs while a cluster is at an earlier [feature level](crate::version).
//!
//! At the newest level, each `…_at_level` returns its argument, and each question is answered with
//! yes. The two events here occur only before or during an upgrade.

use std::time::Duration;

use super::failure::Retry;
use super::{Schedule, Scheduler};
use crate::backoff::{Backoff, BackoffCause};
use crate::credential::{Health, Reason, Verdict};
use crate::mint::{FailureClass, FailureKind};
use crate::time::UnixMs;
use crate::version::Feature;

impl Scheduler<'_> {
    pub(super) fn retry_at_level(&self, mut retry: Retry) -> Retry {
        if !self.state.has(Feature::RetriedRefusals) {
            return Retry::Fixed;
        }
        if let Retry::Refused { is_throttled, .. } = &mut retry {
            *is_throttled &= self.state.has(Feature::PromptRefusals);
        }
        retry
    }

    pub(super) fn key_pause_at_level(&self, pause: Option<Duration>) -> Option<Duration> {
        pause.filter(|_| self.state.has(Feature::RareCommandRuns))
    }

    pub(super) fn kind_at_level(&self, kind: FailureKind) -> FailureKind {
        let is_stored = self.state.has(Feature::FailureKinds);
        if is_stored { kind } else { FailureKind::Other }
    }

    pub(super) fn counts_lost_responses(&self) -> bool {
        self.state.has(Feature::DoubtRecovery)
    }

    pub(super) fn marks_requests(&self) -> bool {
        self.state.has(Feature::FairQueues)
    }

    pub(super) fn announces_refusals(&self) -> bool {
        self.state.has(Feature::PromptRefusals)
    }

    pub(super) fn slows_futile_runs(&self) -> bool {
        self.state.has(Feature::RareCommandRuns) || self.refresh.config.key_interval().is_none()
    }

    pub(super) fn retimes_resumed(&self) -> bool {
        self.state.has(Feature::BatchedReschedules)
    }

    /// Below level 5, a change that the issuer refused was undone, with the time and the status.
    pub(crate) fn after_undo(&self, due: (UnixMs, Reason), health: Health) -> Schedule {
        let schedule = self.after_refused_test(due);
        Schedule { health, ..schedule }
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
