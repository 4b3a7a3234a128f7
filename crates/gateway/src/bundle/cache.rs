//! Caches encoded bundles: each one is built once for every change, and shared by all readers.
//!
//! Every read compares the cached bundle with the newest state and the cluster clock, which takes
//! microseconds, and builds it again if they differ. So a reader never gets an expired value, nor
//! less than this replica has applied. [`follow`](BundleCache::follow) pushes new bundles to
//! watchers, after changes and at expiry, and removes outdated bundles that nobody watches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use evermint_core::bundle::{self, Affected, Inputs};
use evermint_core::id::{Position, SandboxId};
use evermint_core::network::IpNetwork;
use evermint_core::port::{StateView, Touched};
use evermint_core::profile::catalog::Catalog;
use evermint_core::record::Key;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_runtime::lock;
use evermint_seal::Keyring;
use futures::StreamExt as _;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::bundle::build::{EncodedBundle, Fingerprint, Tools};
use crate::bundle::index::{Attributes, BundleIndex};

/// Maximum number of changes that are handled together.
const CHANGES_MAX: usize = 1024;

/// Number of bundles after which the task yields.
const YIELD_EVERY: usize = 64;

/// How far the clock may seem to go back before that counts as a clock change. Threads read it at
/// slightly different moments.
pub(super) const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

/// The bundles of one replica.
pub(crate) struct BundleCache {
    view: Arc<dyn StateView>,
    pub(crate) tools: Tools,
    entries: RwLock<BTreeMap<SandboxId, Arc<CacheEntry>>>,
    /// Lock it only after `entries` and an entry's `built`.
    index: Mutex<BundleIndex<SandboxId>>,
    /// Notified when a bundle is added, so that the timer includes its expiry.
    added: Notify,
}

/// The bundle of one sandbox. Lock `built` before `entries`.
struct CacheEntry {
    id: SandboxId,
    built: Mutex<BuiltBundle>,
    /// The newest bundle; `None` once the sandbox is deleted.
    newest: watch::Sender<Option<Arc<EncodedBundle>>>,
}

struct BuiltBundle {
    /// The newest position that was checked.
    checked: Position,
    /// The cluster time for which the bundle was built.
    built_at: UnixMs,
    inputs: Inputs,
    fingerprint: Fingerprint,
    /// `None` once the sandbox is deleted.
    encoded: Option<Arc<EncodedBundle>>,
}

impl BuiltBundle {
    /// Whether a value has expired, or may be valid again because this replica's clock was set
    /// back.
    fn is_outdated(&self, now: UnixMs) -> bool {
        self.next_expiry().is_some_and(|end| end <= now) || now + CLOCK_TOLERANCE < self.built_at
    }

    fn next_expiry(&self) -> Option<UnixMs> {
        self.encoded.as_ref()?.next_expiry
    }
}

/// A subscription to one bundle.
pub(crate) struct Watch {
    bundles: Arc<BundleCache>,
    entry: Arc<CacheEntry>,
    newest: watch::Receiver<Option<Arc<EncodedBundle>>>,
}

impl Watch {
    /// The current bundle; `None` if the sandbox is deleted.
    pub(crate) fn current(&mut self) -> Option<Arc<EncodedBundle>> {
        self.newest.borrow_and_update();
        self.bundles.refresh(&self.entry)
    }

    /// Waits until there is a newer bundle than the last [`current`](Self::current) one.
    pub(crate) async fn changed(&mut self) {
        // `self.entry` owns the sender, so this cannot fail.
        let _ = self.newest.changed().await;
    }
}

impl BundleCache {
    pub(crate) fn new(
        view: Arc<dyn StateView>,
        keyring: Arc<Keyring>,
        catalog: Arc<Catalog>,
        http_networks: Vec<IpNetwork>,
    ) -> Arc<Self> {
        let bundles = Self {
            view,
            tools: Tools {
                keyring,
                catalog,
                http_networks,
            },
            entries: RwLock::default(),
            index: Mutex::new(BundleIndex::new(SandboxId(0))),
            added: Notify::new(),
        };
        bundles.load_keys(&bundles.view.state());
        Arc::new(bundles)
    }

    /// The current bundle; `None` if there is no such sandbox.
    pub(crate) fn current(&self, id: SandboxId) -> Option<Arc<EncodedBundle>> {
        match self.entry(id) {
            Some(entry) => self.refresh(&entry),
            None => Some(self.insert(id)?.0),
        }
    }

    /// Subscribes to a bundle; `None` if there is no such sandbox.
    pub(crate) fn watch(self: &Arc<Self>, id: SandboxId) -> Option<Watch> {
        loop {
            let entry = match self.entry(id) {
                Some(entry) => entry,
                None => self.insert(id)?.1,
            };
            let newest = entry.newest.subscribe();
            // The entry may have been removed before the subscription; it would not be updated.
            if self
                .entry(id)
                .is_some_and(|cached| Arc::ptr_eq(&cached, &entry))
            {
                return Some(Watch {
                    bundles: Arc::clone(self),
                    entry,
                    newest,
                });
            }
        }
    }

    /// Updates the bundles of watchers until `shutdown`.
    pub(crate) async fn follow(&self, shutdown: CancellationToken) {
        let changes = self.view.changes().map(|change| change.touched);
        let mut changes = changes.ready_chunks(CHANGES_MAX);
        // Changes before the subscription are not reported.
        self.handle_changes(vec![Touched::Everything]).await;

        loop {
            // Computed again after every change, which can move the cluster clock forward.
            let next_expiry = lock(&self.index).next_expiry();
            let wait =
                next_expiry.map(|end| end.since(self.view.now()).max(Duration::from_millis(1)));
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = self.added.notified() => {}
                () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => self.expire().await,
                batch = changes.next() => match batch {
                    Some(batch) => self.handle_changes(batch).await,
                    None => return,
                },
            }
        }
    }

    async fn handle_changes(&self, touched: Vec<Touched>) {
        let keys = || {
            touched.iter().flat_map(|t| match t {
                Touched::Keys(keys) => keys.as_slice(),
                Touched::Everything => &[],
            })
        };

        // A new data key can make values readable.
        let everything = touched.contains(&Touched::Everything)
            || keys().any(|key| matches!(key, Key::DataKey(_)));
        if everything {
            self.load_keys(&self.view.state());
        }
        let affected = Affected::by(keys());
        if !everything && affected.is_empty() {
            return;
        }

        let objects = if everything { None } else { affected.objects() };
        let due = match objects {
            Some((providers, sandboxes)) => {
                let index = lock(&self.index);
                let providers = providers.iter().flat_map(|id| index.with_provider(*id));
                let due: BTreeSet<_> = providers.chain(sandboxes.iter().copied()).collect();
                drop(index);
                self.entries_of(due)
            }
            None => {
                let mut all: Vec<_> = self.entries().values().cloned().collect();
                all.retain(|entry| everything || affected.concerns(&lock(&entry.built).inputs));
                all
            }
        };
        self.update_watched(due).await;
    }

    async fn expire(&self) {
        let expired = lock(&self.index).expired(self.view.now());
        self.update_watched(self.entries_of(expired)).await;
    }

    /// Updates these bundles. Those without watchers are removed.
    async fn update_watched(&self, due: Vec<Arc<CacheEntry>>) {
        for (n, entry) in due.into_iter().enumerate() {
            if n % YIELD_EVERY == YIELD_EVERY - 1 {
                tokio::task::yield_now().await;
            }
            if self.remove_unless_watched(&entry) {
                self.refresh(&entry);
            }
        }
    }

    /// Removes a bundle that has no watchers. Returns whether it stays.
    fn remove_unless_watched(&self, entry: &Arc<CacheEntry>) -> bool {
        if entry.newest.receiver_count() > 0 {
            return true;
        }
        let mut entries = self.entries.write().unwrap_or_else(PoisonError::into_inner);
        // A watcher may have subscribed before the lock was taken.
        let watched = entry.newest.receiver_count() > 0;
        if !watched {
            self.forget(&mut entries, entry);
        }
        watched
    }

    /// Builds the bundle again if the state or the clock requires it. `None` if the sandbox is
    /// deleted.
    fn refresh(&self, entry: &Arc<CacheEntry>) -> Option<Arc<EncodedBundle>> {
        let state = self.view.state();
        let now = self.view.now();
        let mut built = lock(&entry.built);
        let encoded = Arc::clone(built.encoded.as_ref()?);
        if built.checked >= state.meta.position
            && encoded.failures.is_empty()
            && !built.is_outdated(now)
        {
            return Some(encoded);
        }

        // Another thread may have checked a newer state meanwhile.
        if built.checked < state.meta.position {
            built.checked = state.meta.position;
            let Some(inputs) = bundle::inputs(&state, entry.id) else {
                built.encoded = None;
                entry.newest.send_replace(None);
                drop(built);
                let mut entries = self.entries.write().unwrap_or_else(PoisonError::into_inner);
                self.forget(&mut entries, entry);
                return None;
            };
            let is_same = Arc::ptr_eq(&built.inputs.sandbox, &inputs.sandbox);
            built.inputs = inputs;
            if !is_same {
                self.update_index(entry, &built);
            }
        }

        built.built_at = now;
        let fingerprint = Fingerprint::from_inputs(&built.inputs, &self.tools.catalog, now);
        if fingerprint == built.fingerprint && encoded.failures.is_empty() {
            return Some(encoded);
        }

        built.fingerprint = fingerprint;
        self.load_keys(&state);
        let newer = Arc::new(self.tools.bundle(&built.inputs, now));
        built.encoded = Some(Arc::clone(&newer));
        self.update_index(entry, &built);
        if (newer.generation, &newer.revision) != (encoded.generation, &encoded.revision) {
            newer.failures.log();
            entry.newest.send_replace(Some(Arc::clone(&newer)));
        }
        Some(newer)
    }

    /// Builds a bundle and adds it to the cache, unless another thread has added one.
    fn insert(&self, id: SandboxId) -> Option<(Arc<EncodedBundle>, Arc<CacheEntry>)> {
        let state = self.view.state();
        self.load_keys(&state);
        let now = self.view.now();
        let inputs = bundle::inputs(&state, id)?;
        let encoded = Arc::new(self.tools.bundle(&inputs, now));
        encoded.failures.log();
        let built = BuiltBundle {
            checked: state.meta.position,
            built_at: now,
            fingerprint: Fingerprint::from_inputs(&inputs, &self.tools.catalog, now),
            inputs,
            encoded: Some(Arc::clone(&encoded)),
        };
        let entry = Arc::new(CacheEntry {
            id,
            built: Mutex::new(built),
            newest: watch::Sender::new(Some(encoded)),
        });
        let mut entries = self.entries.write().unwrap_or_else(PoisonError::into_inner);
        let cached = Arc::clone(entries.entry(id).or_insert(entry));
        drop(entries);
        self.update_index(&cached, &lock(&cached.built));
        self.added.notify_one();
        let encoded = self.refresh(&cached)?;
        Some((encoded, cached))
    }

    fn entries(&self) -> RwLockReadGuard<'_, BTreeMap<SandboxId, Arc<CacheEntry>>> {
        self.entries.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn entry(&self, id: SandboxId) -> Option<Arc<CacheEntry>> {
        self.entries().get(&id).cloned()
    }

    fn entries_of(&self, ids: impl IntoIterator<Item = SandboxId>) -> Vec<Arc<CacheEntry>> {
        let entries = self.entries();
        let known = ids.into_iter().filter_map(|id| entries.get(&id));
        known.cloned().collect()
    }

    /// Updates the index, unless the entry was removed from the cache.
    fn update_index(&self, entry: &Arc<CacheEntry>, built: &BuiltBundle) {
        let entries = self.entries();
        let cached = entries.get(&entry.id);
        if cached.is_some_and(|cached| Arc::ptr_eq(cached, entry)) {
            lock(&self.index).set(
                entry.id,
                Attributes::new(&built.inputs, built.next_expiry()),
            );
        }
    }

    fn forget(&self, entries: &mut BTreeMap<SandboxId, Arc<CacheEntry>>, entry: &Arc<CacheEntry>) {
        let cached = entries.get(&entry.id);
        if cached.is_some_and(|cached| Arc::ptr_eq(cached, entry)) {
            entries.remove(&entry.id);
            lock(&self.index).remove(entry.id);
        }
    }

    /// Loads new data keys of `state` into the keyring. Cheap if there are none.
    pub(crate) fn load_keys(&self, state: &State) {
        if let Err(error) = self.tools.keyring.follow(state) {
            tracing::error!(%error, "cannot load a data key");
        }
    }
}
