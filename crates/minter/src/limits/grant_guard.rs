//! Limits the single-use grants of one connector or token endpoint that are put at risk while it
//! [loses some](evermint_core::losses).
//!
//! After a few proven losses, the guard is *wary*: it pauses after each further loss, and then admits
//! more mints at a time as they succeed. Enough successes without a loss end that. Until a retry has
//! brought proof, it holds back mints that can wait, and the others only for a moment.

use std::time::Duration;

use evermint_core::losses::{LOSS_MEMORY, LOSSES_MIN, Losses};
use evermint_core::mint::Blocked;
use evermint_core::priority::Priority;
use evermint_core::time::UnixMs;

use crate::limits::request::{Hold, Outcome, Request};

/// The pause of a wary guard after a loss. It is half of a reader's wait.
const PAUSE: Duration = Duration::from_secs(5);

/// The same for mints that nobody needs now.
const BACKGROUND_PAUSE: Duration = Duration::from_secs(30);

/// Its pause after any failure, until the replicated state shows whether a response was lost.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// After this many successes, a wary guard admits one more mint at a time.
const SUCCESSES_PER_MINT: usize = 4;

/// After this many successes without a proven loss, the earlier losses no longer count.
const SUCCESSES_TO_RESUME: usize = 50;

/// With this many mints in doubt, those that can wait let the retries go first. Each counts for at
/// most the given time, because its retry may be held back too.
const DOUBTS_MAX: usize = 5;
const DOUBT_MEMORY: Duration = Duration::from_secs(45);

/// With this many that began within the given time, all mints wait for the rest of that time. Many
/// readers would otherwise spend hundreds of grants before the first retry has brought proof.
const BURST_MAX: usize = 24;
const BURST_PAUSE: Duration = Duration::from_secs(2);

/// The replacement of a token can wait until this long before its expiry.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);

/// The guard of one source. Its times are the cluster's.
#[derive(Debug, Default)]
pub(super) struct GrantGuard {
    losses: Losses,
    /// The mints that put a grant at risk now, and the background mints among them.
    running: usize,
    background: usize,
    /// The successes since the last proven loss.
    successes: usize,
    /// Losses up to this time no longer count.
    resumed_at: UnixMs,
    failed_at: Option<UnixMs>,
}

impl GrantGuard {
    /// Returns whether that is a change.
    pub(super) fn set_losses(&mut self, losses: Losses) -> bool {
        if losses.proven.last() > self.losses.proven.last() {
            self.successes = 0;
        }
        std::mem::replace(&mut self.losses, losses) != self.losses
    }

    pub(super) fn is_in_use(&self) -> bool {
        self.running > 0 || self.losses != Losses::default()
    }

    /// Whether a mint has to wait. At most `background_max` background mints run at a time, however
    /// many hosts the source has.
    pub(super) fn hold(&self, mint: &Request, background_max: usize, now: UnixMs) -> Option<Hold> {
        let is_background = mint.priority == Priority::Background;
        if self.is_wary(now) {
            let pause = if is_background {
                BACKGROUND_PAUSE
            } else {
                PAUSE
            };
            let newest = self.losses.proven.last().max(self.losses.in_doubt.last());
            let pause_end = newest.map(|at| *at + pause);
            let pause_end = pause_end.max(self.failed_at.map(|at| at + FAILURE_PAUSE))?;
            if now < pause_end {
                return Hold::for_duration(Blocked::LosingGrants, pause_end.since(now));
            }
            if self.running > self.successes / SUCCESSES_PER_MINT {
                return Some(Hold::until_a_request_ends(Blocked::LosingGrants));
            }
        }

        if let Some(since) = self.losses.in_doubt.iter().nth_back(BURST_MAX - 1)
            && now < *since + BURST_PAUSE
        {
            return Hold::for_duration(Blocked::MintsInDoubt, (*since + BURST_PAUSE).since(now));
        }
        if let Some(since) = self.losses.in_doubt.iter().nth_back(DOUBTS_MAX - 1) {
            let left = (*since + DOUBT_MEMORY).since(now);
            let wait = match mint.priority {
                Priority::Awaited => Duration::ZERO,
                Priority::Scheduled => left.min(mint.needed_by.minus(EXPIRY_MARGIN).since(now)),
                Priority::Background => left,
            };
            if !wait.is_zero() {
                return Hold::for_duration(Blocked::MintsInDoubt, wait);
            }
        }

        (is_background && self.background >= background_max)
            .then(|| Hold::until_a_request_ends(Blocked::BackgroundShare))
    }

    pub(super) fn start(&mut self, mint: &Request) {
        self.running += 1;
        self.background += usize::from(mint.priority == Priority::Background);
    }

    pub(super) fn finish(&mut self, mint: &Request, outcome: Outcome, now: UnixMs) {
        self.running -= 1;
        self.background -= usize::from(mint.priority == Priority::Background);

        if outcome == Outcome::Failed {
            self.failed_at = Some(now);
        } else if outcome == Outcome::Succeeded && self.is_wary(now) {
            self.successes += 1;
            if self.successes >= SUCCESSES_TO_RESUME {
                self.resumed_at = self.losses.proven.last().copied().unwrap_or(now);
            }
        }
    }

    fn is_wary(&self, now: UnixMs) -> bool {
        let oldest_needed = self.losses.proven.iter().nth_back(LOSSES_MIN - 1);
        oldest_needed.is_some_and(|at| *at > self.resumed_at && now < *at + LOSS_MEMORY)
    }
}
