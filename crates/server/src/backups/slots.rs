//! Gives each replica its own times for backups, so that they do not all carry that load at once.

use std::time::Duration;

use evermint_core::id::ReplicaId;
use evermint_core::state::State;
use evermint_core::time::CalendarMs;

/// 2^64 divided by the golden ratio. Its multiples spread evenly over a period, however many
/// replicas there are, and a replica keeps its place when others come and go.
const GOLDEN_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// Time between the replicas' backups if these are overdue at their start.
const START_GAP: Duration = Duration::from_secs(60);

/// The first time after `previous` at which `replica` makes a backup. It is at most `every` later.
///
/// Times are whole seconds, like the dates in the names of the files.
pub(super) fn next(replica: ReplicaId, every: Duration, previous: CalendarMs) -> CalendarMs {
    let period = every.as_secs().max(1);
    let fraction = u128::from(replica.0.wrapping_mul(GOLDEN_STEP));
    let offset = u64::try_from((fraction * u128::from(period)) >> 64).unwrap_or_default();

    let previous = previous.0 / 1_000;
    let since_slot = (previous % period + (period - offset)) % period;
    CalendarMs(
        previous
            .saturating_add(period - since_slot)
            .saturating_mul(1_000),
    )
}

/// How long `replica` delays a backup that is due when it starts. After an outage, that is the case
/// for all replicas.
pub(super) fn start_delay(replica: ReplicaId, every: Duration, state: &State) -> Duration {
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let gap = START_GAP.min(every / count(state.replicas.len().max(1)));
    gap * count(state.replicas.range(..replica).count())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const DAY: Duration = Duration::from_secs(86_400);
    const TOGETHER: CalendarMs = CalendarMs(1_769_828_400_123);

    #[test]
    fn replicas_that_made_their_backups_together_make_the_next_ones_hours_apart() {
        for ids in [&[1, 2, 3][..], &[1, 2, 3, 4, 5], &[2, 6, 7]] {
            let mut times =
                Vec::from_iter(ids.iter().map(|id| next(ReplicaId(*id), DAY, TOGETHER)));
            times.sort();

            assert!(
                times
                    .iter()
                    .all(|at| TOGETHER < *at && *at <= TOGETHER + DAY)
            );
            assert!(times.windows(2).all(|pair| pair[1].0 - pair[0].0 > HOUR_MS));
        }
    }

    #[test]
    fn a_backup_that_was_late_does_not_move_the_next_one() {
        let slot = next(ReplicaId(2), DAY, TOGETHER);

        for late in [0, 999, HOUR_MS] {
            assert_eq!(
                next(ReplicaId(2), DAY, CalendarMs(slot.0 + late)),
                slot + DAY
            );
        }
    }
}
