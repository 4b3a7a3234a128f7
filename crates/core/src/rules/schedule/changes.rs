//! The schedule after an operator's change, and after findings about a grant.

use super::{Schedule, Scheduler};
use crate::attachment::{SHRINKS, SHRINKS_REMEDY};
use crate::connector::Reschedule;
use crate::credential::{Credential, Health, Phase, Reason, Verdict};
use crate::doubt::served;
use crate::legacy_causes::{NO_LOGIN, REFUSED_BY_API, RESTORED};
use crate::mint::FailureKind;
use crate::time::{UnixMs, millis};

/// What keeps a refresh from working, other than the failure of one mint.
#[derive(Clone, Copy)]
pub(crate) enum Obstacle<'a> {
    /// Nobody has logged in yet.
    NoLogin,
    /// The cluster was restored, so its single-use refresh token may be spent.
    Restored,
    /// APIs keep refusing a token that no mint can replace.
    RefusedByApi,
    /// Its parent has no refresh that fits its narrowing.
    Orphaned,
    /// Its mints would take scopes away from its parent's grant.
    ShrinksParent,
    /// A narrowed mint has taken these scopes away. The issuer may still give tokens without them.
    LostScopes { scopes: &'a [String], mints: bool },
}

impl Scheduler<'_> {
    /// The material or the request has changed. Even a stopped or refused refresh is tried now.
    pub(crate) fn after_change(&self) -> Schedule {
        let mut schedule = self.due_for(self.now, Reason::Rotate);
        schedule.backoff = None;
        if self.refresh.health.is_final || self.refresh.is_grant_refused() {
            let health = &mut schedule.health;
            (health.verdict, health.since, health.is_final) = (Verdict::Retrying, self.now, false);
        }
        schedule
    }

    /// An operator waits for a new token, or for the test of a changed client.
    pub(crate) fn after_rotation(&self) -> Schedule {
        Schedule {
            is_wanted: self.is_wanted_on_request(),
            ..self.after_change()
        }
    }

    /// Only the timing has changed. A regular mint follows it, and one with another reason stays.
    pub(crate) fn after_new_timing(&self, credential: &Credential) -> Schedule {
        self.due(match served(credential) {
            Some(token) if self.refresh.due_reason == Reason::Due => {
                let lifetime_ms = millis(token.expires_at.since(token.issued_at));
                self.replacement_at(credential, token.issued_at, lifetime_ms)
            }
            Some(_) | None => self.refresh.due_at,
        })
    }

    /// The issuer has refused one side of a tested change, and the other is due `at`. The failure
    /// does not count, and a rotation that was requested during the mint stays due.
    pub(crate) fn after_refused_test(&self, (at, reason): (UnixMs, Reason)) -> Schedule {
        match self.refresh.due_reason {
            Reason::Rotate => self.due(self.refresh.due_at),
            _ => self.due_for(at, reason),
        }
    }

    /// The connector of this connection has changed. `None` if that does not affect it.
    pub(crate) fn after_connector_change(
        &self,
        credential: &Credential,
        change: &Reschedule,
    ) -> Option<Schedule> {
        let old = self.refresh;
        let may_be_repaired =
            change.retries_misconfigured && old.health.verdict == Verdict::Misconfigured;
        let is_resumed = change.resumes && old.is_restored();

        // An earlier order to resume can be merged with a later, shorter interval.
        let is_running = !old.health.is_final || (is_resumed && self.retimes_resumed());
        let is_resting = credential.phase == Phase::Idle && old.failures == 0 && is_running;
        let used_at = old.last_mint_at.unwrap_or(old.health.since);
        let sooner = (change.shortens_keep_alive && is_resting)
            .then(|| self.keep_alive_at(credential, used_at))
            .filter(|at| *at < old.due_at);

        let mut schedule = match (may_be_repaired, sooner) {
            (true, _) => self.after_change(),
            (false, None) if !is_resumed => return None,
            (false, _) => self.due(old.due_at),
        };
        schedule.due_at = sooner.unwrap_or(schedule.due_at);
        if is_resumed {
            let verdict = old.last_mint_at.map(|_| Verdict::Fresh);
            schedule.health = self.health(verdict.unwrap_or(Verdict::Pending), "", "");
        }
        Some(schedule)
    }

    /// The cluster clock was corrected, which has moved the expiry of a value that is a date. Only
    /// pushed values are due by such an expiry.
    pub(crate) fn after_clock_correction(&self, corrected: impl Fn(UnixMs) -> UnixMs) -> Schedule {
        let due_at = self.refresh.due_at;
        let is_pushed = self.refresh.config.strategy.is_pushed();
        self.due(if is_pushed { corrected(due_at) } else { due_at })
    }

    /// A mint for a derived credential has cast doubt on this grant, and only its own mint can tell.
    pub(crate) fn after_suspicion(&self) -> Schedule {
        self.due(self.refresh.due_at.min(self.now))
    }

    /// The parent of this failing derived credential has minted, so the cause may be gone.
    pub(crate) fn after_parent_success(&self) -> Schedule {
        let mut schedule = self.after_suspicion();
        schedule.health.is_final = false;
        schedule
    }

    /// Reports an obstacle, and usually stops the mints until an operator acts.
    pub(crate) fn after_obstacle(&self, obstacle: Obstacle<'_>) -> Schedule {
        let needs_login = |kind, cause: &str, remedy| Health {
            kind: self.kind_at_level(kind),
            ..self.health(Verdict::NeedsReauthorization, cause, remedy)
        };
        let mut schedule = self.due(self.refresh.due_at).with(match obstacle {
            Obstacle::NoLogin => {
                let remedy = "log in with `evermint provider login`";
                needs_login(FailureKind::NoLogin, NO_LOGIN, remedy)
            }
            Obstacle::Restored => {
                let remedy = "authorize again, and configure the refresh; if nothing has refreshed \
                              this credential since, `evermint provider refresh rotate` uses the token";
                needs_login(FailureKind::Restored, RESTORED, remedy)
            }
            Obstacle::RefusedByApi => {
                let remedy = "log in again; if the API was at fault, a rotation makes the token count as valid";
                needs_login(FailureKind::RefusedByApi, REFUSED_BY_API, remedy)
            }
            Obstacle::LostScopes { scopes, .. } => {
                let cause = format!(
                    "the grant has lost the scopes {}: the issuer narrowed its refresh token together with a task's token",
                    scopes.join(" ")
                );
                let remedy = "log in again, and restrict tasks with `--narrow by=token-exchange` or `--access` instead";
                needs_login(FailureKind::Other, &cause, remedy)
            }
            Obstacle::Orphaned => self.health(
                Verdict::Misconfigured,
                "the credential that it narrows has no refresh, or one with another strategy",
                "configure that refresh again, or detach the provider",
            ),
            Obstacle::ShrinksParent => self.health(Verdict::Misconfigured, SHRINKS, SHRINKS_REMEDY),
        });

        schedule.health.is_final = match obstacle {
            // One sandbox must not stop a provider's token for all others.
            Obstacle::RefusedByApi => self.refresh.connector().is_some(),
            Obstacle::LostScopes { mints, .. } => !mints,
            _ => true,
        };
        if let Obstacle::Restored = obstacle {
            schedule.backoff = None;
        }
        schedule
    }
}
