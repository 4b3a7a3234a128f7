//! Finds the bundles or parts that a change or an expiry affects, without scanning all of them.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::bundle::Inputs;
use evermint_core::id::ProviderId;
use evermint_core::time::UnixMs;

/// Ids by provider and by expiry.
#[derive(Debug)]
pub(crate) struct BundleIndex<Id> {
    least: Id,
    by_id: BTreeMap<Id, Attributes>,
    by_provider: BTreeSet<(ProviderId, Id)>,
    by_expiry: BTreeSet<(UnixMs, Id)>,
}

/// The attributes of a bundle by which it is found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attributes {
    /// The attached providers.
    pub(crate) providers: Vec<ProviderId>,
    /// When the first value expires.
    pub(crate) next_expiry: Option<UnixMs>,
}

impl Attributes {
    pub(crate) fn new(inputs: &Inputs, next_expiry: Option<UnixMs>) -> Self {
        let mut providers = inputs.sandbox.providers.clone();
        let connections = inputs.credentials().filter(|c| c.is_connection());
        providers.extend(connections.map(|credential| credential.id.provider));
        Self {
            providers,
            next_expiry,
        }
    }
}

impl<Id: Copy + Ord> BundleIndex<Id> {
    /// An empty index. No id is less than `least`.
    pub(crate) fn new(least: Id) -> Self {
        Self {
            least,
            by_id: BTreeMap::new(),
            by_provider: BTreeSet::new(),
            by_expiry: BTreeSet::new(),
        }
    }

    /// Adds a bundle, or updates it.
    pub(crate) fn set(&mut self, id: Id, attributes: Attributes) {
        if self.by_id.get(&id) == Some(&attributes) {
            return;
        }
        self.remove(id);
        let providers = attributes.providers.iter();
        self.by_provider
            .extend(providers.map(|provider| (*provider, id)));
        self.by_expiry
            .extend(attributes.next_expiry.map(|end| (end, id)));
        self.by_id.insert(id, attributes);
    }

    pub(crate) fn remove(&mut self, id: Id) {
        let Some(old) = self.by_id.remove(&id) else {
            return;
        };
        for provider in old.providers {
            self.by_provider.remove(&(provider, id));
        }
        if let Some(end) = old.next_expiry {
            self.by_expiry.remove(&(end, id));
        }
    }

    pub(crate) fn with_provider(&self, provider: ProviderId) -> impl Iterator<Item = Id> {
        let from = self.by_provider.range((provider, self.least)..);
        from.map_while(move |(other, id)| (*other == provider).then_some(*id))
    }

    /// Those with a value that has expired at `now`.
    pub(crate) fn expired(&self, now: UnixMs) -> Vec<Id> {
        let expired = self.by_expiry.iter().take_while(|(end, _)| *end <= now);
        expired.map(|(_, id)| *id).collect()
    }

    /// When the next value expires.
    pub(crate) fn next_expiry(&self) -> Option<UnixMs> {
        self.by_expiry.first().map(|(end, _)| *end)
    }
}

#[cfg(test)]
mod tests {
    use evermint_core::id::SandboxId;

    use super::*;

    #[test]
    fn a_bundle_is_found_by_its_newest_attributes() {
        let mut index = BundleIndex::new(SandboxId(0));
        let attributes = |providers: &[u128], end: Option<u64>| Attributes {
            providers: providers.iter().copied().map(ProviderId).collect(),
            next_expiry: end.map(UnixMs),
        };
        let with = |index: &BundleIndex<SandboxId>, provider| -> Vec<u128> {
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
