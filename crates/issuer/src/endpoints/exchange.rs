//! Makes sure that the test issuer's history records the end of every token request, even if the
//! client disconnects. Tests need these times to find requests that overlapped.
//!
//! An *exchange* here is one HTTP request with its response, not an OAuth token exchange.

use std::sync::Arc;

use crate::desk::Desk;
use crate::history::End;

/// Ends its record exactly once. If it is dropped while open, the server dropped the request before
/// the response was complete, which happens when the client closes the connection.
pub(crate) struct Exchange {
    desk: Arc<Desk>,
    /// The number of the request's record in the history.
    seq: u64,
    open: bool,
}

impl Exchange {
    pub(crate) fn new(desk: Arc<Desk>, seq: u64) -> Self {
        Self {
            desk,
            seq,
            open: true,
        }
    }

    /// Records and logs how the request ended. Only the first call has an effect.
    pub(crate) fn end(&mut self, end: End) {
        if !std::mem::replace(&mut self.open, false) {
            return;
        }
        self.desk.change(|state| {
            let now = self.desk.now();
            let Some(record) = state.history.record(self.seq) else {
                return;
            };
            record.ended_ms = Some(now.ms());
            record.ended_unix_ms = Some(now.unix_ms);
            record.end = Some(end);
            tracing::info!(
                seq = record.seq,
                client = record.client,
                grant = record.grant,
                grant_id = record.grant_id,
                presented = record.presented,
                issued = record.issued,
                generation = record.generation,
                status = record.status,
                error = record.error,
                fault = record.fault,
                reuse = record.reuse,
                ?end,
                "token request"
            );
        });
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let stopping = self.desk.stop.is_cancelled();
        self.end(if stopping {
            End::Dropped
        } else {
            End::ClientGone
        });
    }
}
