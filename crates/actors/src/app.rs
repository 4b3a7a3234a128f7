//! `AppState`: the dependencies and the state that all actors of a replica share.
//!
//! Most actors exist to mint credentials. A replica mints only those in the shards that the leader
//! has assigned to it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use evermint_core::credential::Credential;
use evermint_core::id::CredentialId;
use evermint_core::port::{Clock, Minter, Proposer, StateView};
use evermint_core::priority::{Priority, Rank};
use evermint_core::state::State;
use evermint_core::time::MonoMs;
use evermint_failpoint::{Defect, has_defect};
use evermint_protocol::journal::JournalEntry;
use evermint_protocol::owner::{Facts, Identity, Now};
use evermint_protocol::recovery;
use evermint_seal::Keyring;
use tokio::sync::Notify;

use crate::journal::Journal;
use crate::keyed_mutex::KeyedMutex;
use crate::offer_pacer::OfferPacer;
use crate::readers::AnnouncedReaders;
use crate::responses::Responses;
use crate::running::RunningMints;

/// The dependencies and the process-wide state of the actors.
pub(crate) struct AppState {
    /// Appends commands to the Raft log.
    pub(crate) proposer: Arc<dyn Proposer>,
    /// Reads this replica's copy of the replicated state.
    pub(crate) view: Arc<dyn StateView>,
    /// Sends the HTTP requests to issuers.
    pub(crate) minter: Arc<dyn Minter>,
    /// Encrypts and decrypts secrets. The method `keyring` first brings it up to date.
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) clock: Arc<dyn Clock>,
    /// This replica's record on disk of unfinished mints.
    pub(crate) journal: Arc<Journal>,
    /// Responses of issuers that could not be parsed.
    pub(crate) responses: Arc<Responses>,
    /// Keeps a restarted actor from overlapping with the request or the journal write of its
    /// predecessor.
    pub(crate) mint_locks: KeyedMutex,
    pub(crate) running_mints: RunningMints,
    /// Limits how fast credentials are passed to other replicas while their issuer is unreachable.
    pub(crate) offers: OfferPacer,
    /// The credentials for which a reader is waiting on some replica.
    pub(crate) readers: AnnouncedReaders,
    /// Notified while a change of a connector has not reached all of its connections.
    pub(crate) has_reschedules: Notify,
    /// This replica and its session, which is new with each start of the process.
    pub(crate) me: Identity,
    /// When the actors started. Every earlier session had ended by then.
    pub(crate) started_at: MonoMs,
    /// Set at shutdown: no new mints start, and running ones finish.
    pub(crate) draining: AtomicBool,
}

impl AppState {
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    /// The keyring with all data keys of the newest state.
    pub(crate) fn keyring(&self) -> &Keyring {
        if let Err(error) = self.keyring.follow(&self.view.state()) {
            tracing::error!(%error, "cannot use a data key");
        }
        &self.keyring
    }

    /// Reads all clocks that the state machines need.
    pub(crate) fn now(&self) -> Now {
        Now {
            clocks: self.clock.read(),
            cluster: self.view.now(),
            contact_duration: self.view.contact_duration(),
        }
    }

    /// The journal entry of a credential. If the disk may have lost the entry of a mint from before
    /// the restart, returns one that assumes that the request was sent.
    pub(crate) fn journal_entry(&self, state: &State, id: &CredentialId) -> Option<JournalEntry> {
        recovery::assumed_entry(state, id, self.journal.entry(id), self.me, |ticket| {
            self.journal.is_complete_for(ticket.session) && self.view.started_with(ticket.id)
        })
    }

    /// The part of the state from which a credential's state machine decides. While draining, this
    /// replica owns no shards.
    pub(crate) fn facts(&self, state: &State, id: &CredentialId) -> Facts {
        let mut facts = Facts::from_state(state, id, self.me);
        if self.is_draining() {
            facts.owned = None;
        }

        // A single replica may have been restored from a disk snapshot without noticing, and then
        // holds spent refresh tokens.
        if let Some(resumed_at) = self.view.resumed_alone_at() {
            facts.wait_after_resume(resumed_at);
        }
        facts
    }

    /// The priority of the next mint by the actor of `id`. That mint is for `subject`: the actor's
    /// own credential, or one that borrows its ticket.
    pub(crate) fn rank(&self, id: &CredentialId, subject: &Credential) -> Rank {
        if has_defect(Defect::IgnoresReaders) {
            return Priority::Scheduled.into();
        }
        let announced_at = self.readers.announced_at(id);
        subject.rank(&self.view.state(), announced_at, self.view.now())
    }

    /// Whether this process owns the shard according to `state`.
    pub(crate) fn owns(&self, state: &State, shard: evermint_core::id::ShardId) -> bool {
        !self.is_draining()
            && state
                .shards
                .get(&shard)
                .is_some_and(|a| a.replica == self.me.replica && a.session == self.me.session)
    }
}
