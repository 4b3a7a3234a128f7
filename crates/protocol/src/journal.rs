//! The entries of a replica's mint journal.
//!
//! The journal stores two facts that exist nowhere else: that a request may have been sent, and the
//! issuer's response. Each is on disk (sealed and synced) before the next step. So after a restart,
//! a replica knows which of its tickets were never used, and can commit responses that it had
//! received. There is one entry for each credential, for its newest ticket on this replica.

use evermint_core::id::{CredentialId, Position, TicketId};
use evermint_core::mint::SealedMint;
use serde::{Deserialize, Serialize};

/// The journal entry of one credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalEntry {
    /// The credential of the mint.
    pub credential: CredentialId,
    /// The ticket of the mint.
    pub ticket: TicketId,
    /// A log position at which the ticket was already granted. An older state, for example during
    /// the replay after a restart, says nothing about the ticket.
    pub granted: Position,
    /// The recorded progress.
    pub progress: Progress,
}

/// The progress of a mint that is recorded on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress {
    /// The request may have been sent. Written before sending.
    Sending,
    /// The issuer's response. Written before it is proposed.
    Response(SealedMint),
}
