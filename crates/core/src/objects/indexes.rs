//! Finds and counts credentials without a scan of all connections.
//!
//! A cluster can have a million connections, and nearly all of them are idle and healthy. The work
//! that runs for each log entry, scrape, page or timer therefore asks this index for the few that
//! concern it. The index is calculated from the credentials, and is never stored.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::credential::{Credential, Phase, Verdict};
use crate::id::{CredentialId, ProviderId};
use crate::keys::sealed_in_credential;
use crate::losses::LossIndex;
use crate::secret::DataKeyId;
use crate::state::State;
use crate::time::UnixMs;
use crate::webhook::{EVENT_CLOCK_OFFSET, fixed_expiry};

/// Connections by a time. An id takes less memory as bytes, because a `u128` is aligned to 16.
type ByTime = OrdSet<(UnixMs, [u8; 16])>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CredentialIndex {
    /// The credentials of plain providers and of connectors.
    of_named_providers: OrdSet<CredentialId>,
    in_doubt: OrdSet<CredentialId>,
    losses: LossIndex,

    // The other fields cover only connections.
    unhealthy: OrdSet<CredentialId>,
    by_next_mint: ByTime,
    by_token_expiry: ByTime,
    by_fixed_expiry: ByTime,
    verdicts: OrdMap<(ProviderId, Verdict), u32>,
    /// Counts the connections with an accepted grant, by connector.
    accepted_grants: OrdMap<ProviderId, u32>,
    secrets_by_key: OrdMap<DataKeyId, u32>,
}

/// What the index contains for one credential.
#[derive(Default)]
struct Entries {
    of_named_provider: Option<CredentialId>,
    in_doubt: Option<CredentialId>,
    unhealthy: Option<CredentialId>,
    next_mint: Option<(UnixMs, [u8; 16])>,
    token_expiry: Option<(UnixMs, [u8; 16])>,
    fixed_expiry: Option<(UnixMs, [u8; 16])>,
    verdict: Vec<(ProviderId, Verdict)>,
    accepted_by: Vec<ProviderId>,
    data_keys: Vec<DataKeyId>,
}

impl Entries {
    fn for_credential(credential: &Credential) -> Self {
        let id = &credential.id;
        let in_doubt = credential.doubt().is_some().then(|| id.clone());
        let Some((connector, refresh)) = credential.connector().zip(credential.refresh.as_ref())
        else {
            return Self {
                of_named_provider: Some(id.clone()),
                in_doubt,
                ..Self::default()
            };
        };

        let verdict = refresh.health().verdict;
        let is_healthy = matches!(verdict, Verdict::Fresh | Verdict::Pending)
            && credential.key_refusal().is_none();
        let next_mint = match credential.phase {
            Phase::Idle => credential.due().map(|(at, _)| at),
            Phase::Ticketed(_) | Phase::InDoubt(_) => Some(UnixMs(0)),
        };
        let token_expiry = credential.value.as_ref().and_then(|value| value.expires_at);

        let entry = |at| (at, id.provider.0.to_be_bytes());
        Self {
            of_named_provider: None,
            in_doubt,
            unhealthy: (!is_healthy).then(|| id.clone()),
            next_mint: next_mint.map(entry),
            token_expiry: token_expiry.map(entry),
            fixed_expiry: fixed_expiry(credential, EVENT_CLOCK_OFFSET).map(entry),
            verdict: vec![(connector, verdict)],
            accepted_by: Vec::from_iter(credential.has_accepted_grant().then_some(connector)),
            data_keys: sealed_in_credential(credential)
                .map(|(_, sealed)| sealed.key)
                .collect(),
        }
    }
}

impl CredentialIndex {
    /// Follows the change of a credential from `old` to `new`; `None` means that it does not exist.
    pub(crate) fn update(&mut self, old: Option<&Credential>, new: Option<&Credential>) {
        self.losses.update(old, new);
        let old = old.map(Entries::for_credential).unwrap_or_default();
        let new = new.map(Entries::for_credential).unwrap_or_default();

        replace(
            &mut self.of_named_providers,
            old.of_named_provider,
            new.of_named_provider,
        );
        replace(&mut self.in_doubt, old.in_doubt, new.in_doubt);
        replace(&mut self.unhealthy, old.unhealthy, new.unhealthy);
        replace(&mut self.by_next_mint, old.next_mint, new.next_mint);
        replace(
            &mut self.by_token_expiry,
            old.token_expiry,
            new.token_expiry,
        );
        replace(
            &mut self.by_fixed_expiry,
            old.fixed_expiry,
            new.fixed_expiry,
        );
        recount(&mut self.verdicts, old.verdict, new.verdict);
        recount(&mut self.accepted_grants, old.accepted_by, new.accepted_by);
        recount(&mut self.secrets_by_key, old.data_keys, new.data_keys);
    }
}

impl State {
    /// All credentials except those of connections, ordered by id.
    pub fn credentials_of_named_providers(&self) -> impl Iterator<Item = &Arc<Credential>> {
        self.credentials_of_named_providers_after(None)
    }

    /// The part of [`credentials_of_named_providers`](Self::credentials_of_named_providers) that
    /// follows `after`.
    pub fn credentials_of_named_providers_after(
        &self,
        after: Option<CredentialId>,
    ) -> impl Iterator<Item = &Arc<Credential>> {
        let ids = self.index.of_named_providers.range(following(after));
        ids.filter_map(|id| self.credentials.get(id))
    }

    /// The credentials that have a mint in doubt, ordered by id.
    pub fn credentials_in_doubt(&self) -> impl Iterator<Item = &Arc<Credential>> {
        let ids = self.index.in_doubt.iter();
        ids.filter_map(|id| self.credentials.get(id))
    }

    /// The grants that were lost with a response, or may have been.
    pub fn losses(&self) -> &LossIndex {
        &self.index.losses
    }

    /// The connections whose last mint has not succeeded, or whose key an API refuses.
    pub fn unhealthy_connections(&self) -> impl Iterator<Item = &Arc<Credential>> {
        let ids = self.index.unhealthy.iter();
        ids.filter_map(|id| self.credentials.get(id))
    }

    /// The connections that are due by `until`, or whose mint is running or in doubt.
    pub fn connections_due_by(&self, until: UnixMs) -> impl Iterator<Item = &Arc<Credential>> {
        self.connections_in_period(&self.index.by_next_mint, UnixMs(0)..=until)
    }

    /// The connections that have a token with an expiry in `period`, the earliest first.
    pub fn connections_expiring(
        &self,
        period: RangeInclusive<UnixMs>,
    ) -> impl DoubleEndedIterator<Item = &Arc<Credential>> {
        self.connections_in_period(&self.index.by_token_expiry, period)
    }

    /// The connections whose [`fixed_expiry`] is in `period`, as stored events calculate it.
    pub(crate) fn connections_ending(
        &self,
        period: RangeInclusive<UnixMs>,
    ) -> impl Iterator<Item = &Arc<Credential>> {
        self.connections_in_period(&self.index.by_fixed_expiry, period)
    }

    /// The number of connections by connector and verdict.
    pub fn connection_verdicts(&self) -> impl Iterator<Item = (ProviderId, Verdict, u64)> {
        let counts = self.index.verdicts.iter();
        counts.map(|((connector, verdict), count)| (*connector, *verdict, u64::from(*count)))
    }

    /// The number of connections of one connector.
    pub fn connection_count_of(&self, connector: ProviderId) -> u64 {
        let from_first = self.index.verdicts.range((connector, Verdict::Pending)..);
        from_first
            .take_while(|((of, _), _)| *of == connector)
            .map(|(_, count)| u64::from(*count))
            .sum()
    }

    /// The number of a connector's connections that have an accepted grant.
    pub(crate) fn accepted_grant_count(&self, connector: ProviderId) -> u32 {
        let count = self.index.accepted_grants.get(&connector);
        count.copied().unwrap_or(0)
    }

    /// The number of sealed values in connections, for each data key that has any.
    pub(crate) fn connection_secrets_by_key(&self) -> BTreeMap<DataKeyId, usize> {
        let counts = self.index.secrets_by_key.iter();
        counts.map(|(key, count)| (*key, *count as usize)).collect()
    }

    /// The credentials of the providers with ids in `providers`, ordered by id.
    pub(crate) fn credentials_in_range(
        &self,
        providers: RangeInclusive<ProviderId>,
    ) -> impl Iterator<Item = &Arc<Credential>> + use<'_> {
        let (first, last) = providers.into_inner();
        self.credentials
            .range(CredentialId::before_all_of(first)..)
            .take_while(move |(id, _)| id.provider <= last)
            .map(|(_, credential)| credential)
    }

    fn connections_in_period<'a>(
        &'a self,
        index: &'a ByTime,
        period: RangeInclusive<UnixMs>,
    ) -> impl DoubleEndedIterator<Item = &'a Arc<Credential>> {
        let (from, until) = period.into_inner();
        let entries =
            (from <= until).then(|| index.range((from, [0; 16])..=(until, [u8::MAX; 16])));

        entries.into_iter().flatten().filter_map(|(_, id)| {
            let connection = ProviderId(u128::from_be_bytes(*id));
            self.credentials_in_range(connection..=connection).next()
        })
    }
}

/// The range of the keys that follow `after`, or of all keys.
pub(crate) fn following<K>(after: Option<K>) -> (std::ops::Bound<K>, std::ops::Bound<K>) {
    use std::ops::Bound::{Excluded, Unbounded};
    (after.map_or(Unbounded, Excluded), Unbounded)
}

/// Replaces `old` by `new`. Equal ones are skipped, because each write copies a part of the set.
pub(crate) fn replace<K: Ord + Clone>(set: &mut OrdSet<K>, old: Option<K>, new: Option<K>) {
    if old == new {
        return;
    }
    if let Some(old) = old {
        set.remove(&old);
    }
    set.extend(new);
}

/// Decrements the counts of the keys in `old`, and increments those in `new`. Keys in both are
/// skipped, because each write copies a part of the persistent map.
pub(crate) fn recount<K: Ord + Clone>(counts: &mut OrdMap<K, u32>, old: Vec<K>, mut new: Vec<K>) {
    for key in old {
        if let Some(at) = new.iter().position(|other| *other == key) {
            new.remove(at);
        } else if let Some(count @ 2..) = counts.remove(&key) {
            counts.insert(key, count - 1);
        }
    }
    for key in new {
        *counts.entry(key).or_default() += 1;
    }
}
