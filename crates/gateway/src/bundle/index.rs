//! Finds the cached bundles that a change or an expiry affects, without scanning all bundles.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::id::{ProviderId, SandboxId};
use evermint_core::time::UnixMs;

/// The cached bundles by provider and by expiry. May contain sandboxes whose bundle was removed.
#[derive(Debug, Default)]
pub(crate) struct BundleIndex {
    by_sandbox: BTreeMap<SandboxId, Attributes>,
    by_provider: BTreeSet<(ProviderId, SandboxId)>,
    by_expiry: BTreeSet<(UnixMs, SandboxId)>,
}

/// The attributes of a bundle by which it is found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attributes {
    /// The attached providers.
    pub(crate) providers: Vec<ProviderId>,
    /// When the first value expires.
    pub(crate) next_expiry: Option<UnixMs>,
}

impl BundleIndex {
    /// Adds a bundle, or updates it.
    pub(crate) fn set(&mut self, id: SandboxId, attributes: Attributes) {
        if self.by_sandbox.get(&id) == Some(&attributes) {
            return;
        }
        self.remove(id);
        let providers = attributes.providers.iter();
        self.by_provider
            .extend(providers.map(|provider| (*provider, id)));
        self.by_expiry
            .extend(attributes.next_expiry.map(|end| (end, id)));
        self.by_sandbox.insert(id, attributes);
    }

    pub(crate) fn remove(&mut self, id: SandboxId) {
        let Some(old) = self.by_sandbox.remove(&id) else {
            return;
        };
        for provider in old.providers {
            self.by_provider.remove(&(provider, id));
        }
        if let Some(end) = old.next_expiry {
            self.by_expiry.remove(&(end, id));
        }
    }

    /// The sandboxes with this provider.
    pub(crate) fn with_provider(&self, id: ProviderId) -> impl Iterator<Item = SandboxId> {
        let all = (id, SandboxId(0))..=(id, SandboxId(u128::MAX));
        self.by_provider.range(all).map(|(_, sandbox)| *sandbox)
    }

    /// The sandboxes with a value that has expired at `now`.
    pub(crate) fn expired(&self, now: UnixMs) -> Vec<SandboxId> {
        let expired = self.by_expiry.range(..=(now, SandboxId(u128::MAX)));
        expired.map(|(_, sandbox)| *sandbox).collect()
    }

    /// When the next value expires.
    pub(crate) fn next_expiry(&self) -> Option<UnixMs> {
        self.by_expiry.first().map(|(end, _)| *end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_is_found_by_its_newest_attributes() {
        let mut index = BundleIndex::default();
        let attributes = |providers: &[u128], end: Option<u64>| Attributes {
            providers: providers.iter().copied().map(ProviderId).collect(),
            next_expiry: end.map(UnixMs),
        };
        let with = |index: &BundleIndex, provider| -> Vec<u128> {
            let found = index.with_provider(ProviderId(provider));
            found.map(|sandbox| sandbox.0).collect()
        };
        index.set(SandboxId(1), attributes(&[1, 2], Some(50)));
        index.set(SandboxId(2), attributes(&[2], Some(40)));
        assert_eq!((with(&index, 1), with(&index, 2)), (vec![1], vec![1, 2]));
        assert_eq!(index.next_expiry(), Some(UnixMs(40)));
        assert_eq!(index.expired(UnixMs(40)), [SandboxId(2)]);

        index.set(SandboxId(2), attributes(&[1], None));
        assert_eq!((with(&index, 1), with(&index, 2)), (vec![1, 2], vec![1]));
        assert_eq!(index.next_expiry(), Some(UnixMs(50)));
        index.remove(SandboxId(1));
        assert_eq!((with(&index, 1), with(&index, 2)), (vec![2], vec![]));
        assert_eq!(index.next_expiry(), None);
    }
}
