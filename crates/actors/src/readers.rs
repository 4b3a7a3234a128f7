//! Remembers for which credentials a gateway has announced a waiting reader.
//!
//! The announcements decide only the [priority](evermint_core::priority) of a mint, so they are
//! kept in memory, and only for a few seconds.

use std::collections::BTreeMap;
use std::sync::Mutex;

use evermint_core::id::CredentialId;
use evermint_core::priority::READER_TIMEOUT;
use evermint_core::time::UnixMs;
use evermint_runtime::lock;

/// The time of each credential's last announcement.
#[derive(Default)]
pub(crate) struct AnnouncedReaders(Mutex<BTreeMap<CredentialId, UnixMs>>);

impl AnnouncedReaders {
    /// Records announcements, and returns the credentials for which no reader was waiting before.
    pub(crate) fn record(&self, mut ids: Vec<CredentialId>, now: UnixMs) -> Vec<CredentialId> {
        let mut announced = lock(&self.0);
        ids.retain(|id| {
            let previous = announced.insert(id.clone(), now);
            previous.is_none_or(|at| at + READER_TIMEOUT <= now)
        });
        ids
    }

    pub(crate) fn announced_at(&self, id: &CredentialId) -> Option<UnixMs> {
        lock(&self.0).get(id).copied()
    }

    /// Forgets the readers who have left.
    pub(crate) fn prune(&self, now: UnixMs) {
        lock(&self.0).retain(|_, at| now < *at + READER_TIMEOUT);
    }
}
