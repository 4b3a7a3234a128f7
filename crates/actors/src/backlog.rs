//! The overdue mints of one shard that nobody waits for.
//!
//! There can be very many: keep-alives after an import, or the mints of readers who gave up during
//! an outage. Only a few per connector get an actor at a time, so that this takes little memory.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::id::{CredentialId, ProviderId};
use evermint_core::time::UnixMs;

/// Maximum number of these mints of a connector that have an actor in one shard.
const STARTED_MAX: usize = 4;

/// Has one lane per connector, so that an issuer that is down holds up only its own users.
#[derive(Default)]
pub(crate) struct Backlog(BTreeMap<ProviderId, Lane>);

#[derive(Default)]
struct Lane {
    /// The connections that have been given an actor.
    started: Vec<CredentialId>,
    /// The other connections, by due time.
    waiting: BTreeSet<(UnixMs, CredentialId)>,
}

impl Backlog {
    pub(crate) fn add(&mut self, connector: ProviderId, due_at: UnixMs, id: CredentialId) {
        self.0
            .entry(connector)
            .or_default()
            .waiting
            .insert((due_at, id));
    }

    /// Takes the most overdue connection of the first connector that is below [`STARTED_MAX`]. A
    /// connection that was returned earlier counts towards that limit while `is_running` is true
    /// for it.
    pub(crate) fn pop(
        &mut self,
        is_running: impl Fn(&CredentialId) -> bool,
    ) -> Option<CredentialId> {
        self.0.retain(|_, lane| {
            lane.started.retain(&is_running);
            !lane.started.is_empty() || !lane.waiting.is_empty()
        });

        let mut with_room = self
            .0
            .values_mut()
            .filter(|lane| lane.started.len() < STARTED_MAX);
        with_room.find_map(|lane| {
            let (_, id) = lane.waiting.pop_first()?;
            lane.started.push(id.clone());
            Some(id)
        })
    }
}
