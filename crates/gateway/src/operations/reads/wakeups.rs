//! Wakes the reads that wait for a credential when that credential changes.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use evermint_core::id::CredentialId;
use evermint_core::port::{StateView, Touched};
use evermint_core::record::Key;
use futures::StreamExt as _;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// Credentials share this many signals, so nothing has to be removed when a read ends. A read that
/// is woken for another credential only looks at the state once more.
const SIGNALS: usize = 512;

pub(crate) struct Wakeups(Vec<Notify>);

impl Default for Wakeups {
    fn default() -> Self {
        Self((0..SIGNALS).map(|_| Notify::new()).collect())
    }
}

impl Wakeups {
    /// Completes after the first change of the credential since this call.
    pub(crate) fn changed(&self, id: &CredentialId) -> Notified<'_> {
        self.signal(id).notified()
    }

    /// Passes on the changes of the state, until the replica stops.
    pub(crate) async fn follow(&self, view: &dyn StateView) {
        let mut changes = view.changes();
        while let Some(change) = changes.next().await {
            self.wake(&change.touched);
        }
    }

    fn wake(&self, touched: &Touched) {
        let Touched::Keys(keys) = touched else {
            return self.0.iter().for_each(Notify::notify_waiters);
        };
        for key in keys {
            if let Key::Credential(id) = key {
                self.signal(id).notify_waiters();
            }
        }
    }

    fn signal(&self, id: &CredentialId) -> &Notify {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(id);
        &self.0[hash as usize % SIGNALS]
    }
}

#[cfg(test)]
mod tests {
    use evermint_core::id::ProviderId;
    use futures::FutureExt as _;

    use super::*;

    fn credential(provider: u128) -> CredentialId {
        CredentialId {
            provider: ProviderId(provider),
            key: "TOKEN".parse().unwrap(),
        }
    }

    #[test]
    fn a_change_wakes_the_reads_of_its_credential_and_few_others() {
        let wakeups = Wakeups::default();
        let woken_by = |touched| {
            let reads = Vec::from_iter((0..1000).map(|n| (n, wakeups.changed(&credential(n)))));
            wakeups.wake(&touched);
            Vec::from_iter(
                reads
                    .into_iter()
                    .filter_map(|(n, read)| read.now_or_never().map(|()| n)),
            )
        };

        let woken = woken_by(Touched::Keys(vec![
            Key::Meta,
            Key::Credential(credential(7)),
        ]));
        assert!(woken.contains(&7) && woken.len() < 20, "{woken:?}");
        assert_eq!(woken_by(Touched::Everything).len(), 1000);
    }
}
