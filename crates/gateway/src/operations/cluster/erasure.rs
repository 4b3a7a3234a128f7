//! Speeds up the erasure of deleted secrets for a caller who waits for it.
//!
//! A deleted secret stays in the Raft log and in snapshots until the replicas erase it, which they
//! normally do in batches.

use std::time::Duration;

use evermint_core::audit::AuditEvent;
use evermint_core::id::Position;

use crate::operations::Operations;

/// Up to release 0.1.2, `--wait-erased` does not name a position and only polls the cluster's
/// status. A status call within this time after a deletion therefore counts as waiting for its
/// erasure.
const POLLED_WITHIN: Duration = Duration::from_secs(2);

impl Operations {
    /// Asks the replicas to erase now what was deleted up to the position `requested`. If a
    /// deletion within [`POLLED_WITHIN`] has a later position, that one counts instead.
    pub(crate) fn erase_up_to(&self, requested: Position) {
        let state = self.replica.latest();
        let now = self.replica.date();
        let mut recent = state
            .audit
            .values()
            .rev()
            .take_while(|record| now.since(record.at) <= POLLED_WITHIN);
        let recent_deletion = recent.find(|record| match &record.event {
            AuditEvent::Change { command, .. } => {
                command == "delete-provider" || command == "delete-refresh"
            }

            // The revocation of a deleted refresh has held its material until this record.
            AuditEvent::Revocation { credential, .. } => state
                .credentials
                .get(credential)
                .is_none_or(|c| c.refresh.is_none()),
            _ => false,
        });
        self.ports.control.erase_up_to(
            recent_deletion.map_or(requested, |record| requested.max(record.position)),
        );
    }
}
