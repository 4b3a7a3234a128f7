//! Warns before the loss of a replica would leave the others without room for its clients.

use evermint_proto::v1::ClusterCheck;

use super::warning;

/// Assumes that each of the `replicas` has as many `open` connections as this one, and the same
/// `limit`. A single replica has no failover to plan for.
pub(super) fn check(open: usize, limit: usize, replicas: usize) -> ClusterCheck {
    let after_loss = (replicas > 1).then(|| open.saturating_mul(replicas) / (replicas - 1));
    let excessive = after_loss.filter(|needed| *needed > limit);

    warning(
        "spare-connections",
        excessive.map(|needed| {
            format!(
                "the replica has {open} connections, and allows {limit}; it would need about \
                 {needed} if another replica stopped"
            )
        }),
        "raise `limit.connections` and the limit of open files on all replicas, or add a replica",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_others_need_room_for_the_connections_of_one_replica() {
        assert_eq!(
            check(6_000, 8_192, 3).finding,
            "the replica has 6000 connections, and allows 8192; it would need about 9000 if \
             another replica stopped"
        );

        for (open, replicas) in [(5_461, 3), (6_000, 5), (8_000, 1), (0, 0)] {
            assert_eq!(check(open, 8_192, replicas).finding, "");
        }
    }
}
