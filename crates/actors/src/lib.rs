//! The actors that keep a replica's credentials fresh, and the journal that lets them survive a
//! crash.
//!
//! `docs/concepts/README.md` defines the product's terms.
//!
//! A replica mints the credentials of the shards that it owns. Start reading at `credential`.
//!
//! ```text
//! Root ─┬─ Placement ─── Shard (one for each shard owned here) ─── Credential (one for each refresh)
//!       ├─ Recovery    (settles mints of earlier sessions of this replica)
//!       └─ Revocation  (revokes tokens at issuers)
//! ```
//!
//! The actors only run the state machines [`evermint_protocol::owner`],
//! [`evermint_protocol::recovery`] and [`evermint_protocol::revoker`]. Messages say that something
//! may have changed; the actors read the replicated state to decide. So a lost message only causes
//! a delay, and an actor that panics is restarted from the state and the journal.
//!
//! Only this crate uses ractor. It reaches consensus, issuers and clocks through the traits in
//! [`evermint_core::port`].

mod app;
mod backlog;
mod credential;
mod deadline;
mod decisions;
mod derived;
mod failover;
mod feed;
mod journal;
mod journal_guard;
mod keyed_mutex;
mod losses;
mod mint;
mod offer_pacer;
mod placement;
mod readers;
mod recovery;
mod reschedule;
mod responses;
mod resting;
mod revocation;
mod revoke;
mod root;
mod running;
mod shard;
mod turn_away;

pub use journal::{Journal, JournalError};
pub use responses::{Responses, StoredResponse};
pub use root::{Config, StartError, Tree};
