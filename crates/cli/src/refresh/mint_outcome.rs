//! Waits for the outcome of a mint that an operator requested.
//!
//! The cluster mints in the background, so the outcome is derived by polling the status of the
//! refresh.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;
use evermint_core::mint::FailureKind;
use evermint_process::duration::Time;
use evermint_process::exit::NO_OUTCOME;
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_report::page::{span, wall_ms};

use crate::common::context::ClientContext;
use crate::common::prompt::{PROGRESS_DELAY, ProgressLine};
use crate::common::queries::statuses;

/// Interval between checks of the status.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long `provider update` waits for a token from new material.
pub(crate) const WAIT: Time = Time::secs(60);

/// The note for a refresh token that the credential has or had.
pub(crate) const KNOWN_TOKEN: &str =
    "this refresh token was given or used before, so the stored grant stays as it is";

/// The outcome of a requested mint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, strum::IntoStaticStr)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum MintOutcome {
    /// A value is committed.
    Minted,
    /// The mint failed.
    Failed,
    /// The mint of a change failed, and the refresh is as it was before.
    #[strum(serialize = "failed")]
    Rejected,
    /// A change could not be tested yet. It applies when it has minted.
    Pending,
    /// Its outcome is unknown.
    InDoubt,
    /// The refresh was reconfigured or deleted first.
    Voided,
    /// There was no outcome in time.
    Due,
}

impl MintOutcome {
    /// The outcome as text.
    pub(crate) fn told(self, what: &str, bound: Time) -> String {
        match self {
            Self::Minted => format!("{what} minted"),
            Self::Failed => format!("{what} could not be minted"),
            Self::Rejected => format!("{what} was not changed"),
            Self::Pending => {
                format!("the change of {what} is pending, and applies when it has minted")
            }
            Self::InDoubt => format!("{what} is in doubt: the outcome of its mint is unknown"),
            Self::Voided => format!("{what} was reconfigured or deleted meanwhile"),
            Self::Due => format!("{what} is due; no outcome within {bound}"),
        }
    }

    /// The exit code of a command that waited.
    pub(crate) fn code(self) -> ExitCode {
        match self {
            Self::Minted => ExitCode::SUCCESS,
            Self::Failed | Self::Rejected | Self::Voided => ExitCode::FAILURE,
            Self::Pending | Self::InDoubt | Self::Due => ExitCode::from(NO_OUTCOME),
        }
    }

    /// Returns the outcome of the mint that was requested with the configuration `epoch`; `None`
    /// while it is open.
    pub(crate) fn from_status(status: &v1::RefreshStatus, epoch: u64) -> Option<Self> {
        if status.authorization_epoch != epoch {
            return Some(Self::Voided);
        }
        if status.doubt.is_some() {
            return Some(Self::InDoubt);
        }
        let is_request = |reason| matches!(reason, v1::Reason::Rotate | v1::Reason::First);
        let minting = status.ticket.as_ref().map(v1::Ticket::reason);
        // The retry of a mint in doubt takes the place of a requested mint.
        let is_retry = minting == Some(v1::Reason::AfterDoubt);
        if is_retry || minting.is_some_and(is_request) || is_request(status.wanted()) {
            return None;
        }
        Some(match status.failures {
            0 if status.verdict() != v1::Verdict::NeedsReauthorization => Self::Minted,
            _ => Self::Failed,
        })
    }
}

/// Whether a mint decides on the change at `position`, given the `status` in the response to it. A
/// new grant, or a new request for the stored one, is given up if it does not mint. With a fast
/// issuer, that can happen before the gateway has responded.
pub(super) fn is_tested(status: &v1::RefreshStatus, position: u64) -> bool {
    let mut rejected = status.rejected_change.iter();
    status.on_trial
        || status.change_pending
        || status.wanted() == v1::Reason::Rotate
        || rejected.any(|change| change.position == position)
}

/// Whether a ticket with another reason has taken the request over and has not minted yet. Its
/// owner asked for it just before the request.
fn is_taken_over(status: &v1::RefreshStatus, requested: &v1::RefreshStatus) -> bool {
    status.wanted() == v1::Reason::Retry && status.generation == requested.generation
}

/// Whether the doubt that existed at the request is still open, and its retry begins by `end_ms`.
fn awaits_retry(status: &v1::RefreshStatus, requested: &v1::RefreshStatus, end_ms: u64) -> bool {
    match (&status.doubt, &requested.doubt) {
        (Some(doubt), Some(first)) => doubt.ticket == first.ticket && doubt.until_ms < end_ms,
        _ => false,
    }
}

/// Whether `end`, the outcome that `status` shows, is not yet that of the requested mint. The wait
/// lasts until `end_ms`.
pub(super) fn is_early(
    end: MintOutcome,
    status: &v1::RefreshStatus,
    requested: &v1::RefreshStatus,
    end_ms: u64,
) -> bool {
    match end {
        MintOutcome::Minted => is_taken_over(status, requested),
        MintOutcome::InDoubt => awaits_retry(status, requested, end_ms),
        _ => false,
    }
}

/// Waits at most `bound` for the mint that was requested at `position`, and shows the progress on a
/// terminal. `requested` is the status after the request. Returns the newest known status.
pub(crate) async fn wait_for_mint(
    client: &ClientContext,
    requested: &v1::RefreshStatus,
    position: u64,
    bound: Time,
) -> Result<(MintOutcome, v1::RefreshStatus)> {
    // No mint tests a change before the operator has allowed the use of a restored token.
    if requested.change_pending && requested.stopped_by_restore {
        return Ok((MintOutcome::Pending, requested.clone()));
    }

    let started = Instant::now();
    let end_ms = wall_ms().saturating_add(bound.as_millis());
    let mut line = ProgressLine::default();
    let mut newest = None;
    let end = loop {
        let (provider, key) = (&requested.provider, &requested.credential_key);
        let answer = statuses(client, provider, key, false).await?;
        // Replicas that are behind do not know the request yet.
        if answer.position >= position {
            let Some(status) = answer.refreshes.into_iter().next() else {
                break MintOutcome::Voided;
            };
            // A trial has the position of its request as its epoch.
            let asked = [position, requested.authorization_epoch];
            let mut rejected = status.rejected_change.iter();
            if rejected.any(|change| asked.contains(&change.position)) {
                return Ok((MintOutcome::Rejected, status));
            }

            let end = MintOutcome::from_status(&status, requested.authorization_epoch);
            if requested.change_pending
                && status.change_pending
                && end.is_some_and(|end| end != MintOutcome::Minted)
            {
                return Ok((MintOutcome::Pending, status));
            }

            if let Some(end) = end.filter(|end| !is_early(*end, &status, requested, end_ms)) {
                return Ok((end, status));
            }
            newest = Some(status);
        }

        let elapsed = started.elapsed();
        if elapsed >= bound.get() {
            let is_in_doubt = newest.as_ref().is_some_and(|status| status.doubt.is_some());
            break if is_in_doubt {
                MintOutcome::InDoubt
            } else {
                MintOutcome::Due
            };
        }
        if elapsed >= PROGRESS_DELAY {
            line.show(&progress(newest.as_ref(), elapsed));
        }
        // The pause grows with the wait, so a fast issuer's response is seen at once.
        let pause = (elapsed / 2).clamp(POLL_INTERVAL / 25, POLL_INTERVAL);
        tokio::time::sleep(pause.min(bound.get() - elapsed)).await;
    };

    let status = newest.unwrap_or_else(|| requested.clone());
    let is_pending = end == MintOutcome::Due
        && (status.on_trial || (requested.change_pending && status.change_pending));
    Ok((
        if is_pending {
            MintOutcome::Pending
        } else {
            end
        },
        status,
    ))
}

/// Warns about failures that a command has not caused, and that therefore do not decide its exit
/// code.
pub(crate) fn warn_if_failing(status: &v1::RefreshStatus) {
    if status.failures > 0 {
        note(&format!(
            "warning: {}/{}: {}",
            status.provider, status.credential_key, status.cause
        ));
    }
}

pub(crate) fn has_cause(status: &v1::RefreshStatus, kind: FailureKind) -> bool {
    status.cause_kind == kind.as_str()
}

fn progress(status: Option<&v1::RefreshStatus>, elapsed: Duration) -> String {
    let ticket = status.and_then(|s| s.ticket.as_ref());
    let doing = match ticket {
        Some(ticket) => format!("minting on replica {}", ticket.replica),
        None => "waiting for the mint to start".to_owned(),
    };
    format!("{doing}, {}", span(evermint_core::time::millis(elapsed)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(wanted: v1::Reason, ticket: Option<v1::Reason>, failures: u32) -> v1::RefreshStatus {
        v1::RefreshStatus {
            authorization_epoch: 7,
            wanted: wanted.into(),
            ticket: ticket.map(|reason| v1::Ticket {
                reason: reason.into(),
                ..Default::default()
            }),
            failures,
            ..Default::default()
        }
    }

    #[test]
    fn a_due_mint_that_takes_a_request_over_is_waited_for() {
        let requested = status(v1::Reason::Rotate, None, 0);
        let mut running = status(v1::Reason::Retry, Some(v1::Reason::Due), 0);
        assert!(is_taken_over(&running, &requested));
        running.generation += 1;
        assert!(!is_taken_over(&running, &requested));
    }

    #[test]
    fn a_request_ends_with_the_first_ticket_that_was_granted_for_it() {
        use v1::Reason::{AfterDoubt, Due, First, Retry, Rotate};
        for (status, end) in [
            (status(Rotate, None, 0), None),
            // An earlier mint is running: the requested one comes next.
            (status(Rotate, Some(Due), 0), None),
            (status(Retry, Some(Rotate), 0), None),
            (status(Retry, Some(AfterDoubt), 1), None),
            (status(First, None, 0), None),
            (status(Retry, Some(First), 3), None),
            (status(Due, None, 0), Some(MintOutcome::Minted)),
            // The next mint is running already.
            (status(Retry, Some(Due), 0), Some(MintOutcome::Minted)),
            (status(Retry, None, 1), Some(MintOutcome::Failed)),
            (status(Retry, Some(Retry), 1), Some(MintOutcome::Failed)),
        ] {
            assert_eq!(MintOutcome::from_status(&status, 7), end, "{status:?}");
        }
        assert_eq!(
            MintOutcome::from_status(&status(Due, None, 0), 8),
            Some(MintOutcome::Voided)
        );
        let doubt = v1::RefreshStatus {
            doubt: Some(v1::Doubt::default()),
            ..status(Rotate, None, 0)
        };
        assert_eq!(
            MintOutcome::from_status(&doubt, 7),
            Some(MintOutcome::InDoubt)
        );
    }

    #[test]
    fn a_change_that_is_rejected_before_the_response_counts_as_tested() {
        let status = v1::RefreshStatus {
            rejected_change: Some(v1::RejectedChange {
                position: 9,
                ..v1::RejectedChange::default()
            }),
            ..v1::RefreshStatus::default()
        };
        assert!(is_tested(&status, 9));
        assert!(!is_tested(&status, 10), "an earlier change was rejected");
    }
}
