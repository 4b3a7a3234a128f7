//! A mutex for each credential of this process.
//!
//! Two requests to an issuer for the same credential must never overlap, because both could send
//! the same single-use refresh token. The replicated state prevents that between replicas. This
//! mutex covers a case inside the process: an actor panicked, and its request or its write to the
//! journal on disk is still running while a new actor starts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use evermint_core::id::CredentialId;
use evermint_runtime::lock;
use tokio::sync::OwnedMutexGuard;

type AsyncMutex = tokio::sync::Mutex<()>;

/// Holds only weak references, so that a mutex is freed when nobody holds or awaits it.
#[derive(Debug, Default)]
pub(crate) struct KeyedMutex(Mutex<BTreeMap<CredentialId, Weak<AsyncMutex>>>);

impl KeyedMutex {
    /// Waits until no request and no journal write for `credential` is running in this process.
    pub(crate) async fn lock(&self, credential: &CredentialId) -> OwnedMutexGuard<()> {
        self.mutex(credential).lock_owned().await
    }

    /// Locks the mutex if it is free.
    pub(crate) fn try_lock(&self, credential: &CredentialId) -> Option<OwnedMutexGuard<()>> {
        self.mutex(credential).try_lock_owned().ok()
    }

    fn mutex(&self, credential: &CredentialId) -> Arc<AsyncMutex> {
        let mut mutexes = lock(&self.0);
        if let Some(known) = mutexes.get(credential).and_then(Weak::upgrade) {
            return known;
        }

        mutexes.retain(|_, mutex| mutex.strong_count() > 0);
        let fresh = Arc::new(AsyncMutex::new(()));
        mutexes.insert(credential.clone(), Arc::downgrade(&fresh));
        fresh
    }
}

#[cfg(test)]
mod tests {
    use evermint_core::id::{CredentialKey, ProviderId};
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_second_request_waits_until_the_first_is_gone() {
        let mutexes = KeyedMutex::default();
        let id = |n| CredentialId {
            provider: ProviderId(n),
            key: CredentialKey::new("K").unwrap(),
        };
        let first = mutexes.lock(&id(1)).await;
        assert!(mutexes.lock(&id(1)).now_or_never().is_none());
        assert!(mutexes.try_lock(&id(1)).is_none());
        assert!(mutexes.lock(&id(2)).now_or_never().is_some());
        drop(first);
        assert!(mutexes.lock(&id(1)).now_or_never().is_some());
        assert_eq!(mutexes.0.lock().unwrap().len(), 1);
    }
}
