//! Finds and counts sandboxes without a scan of all of them.
//!
//! A cluster can have 100,000 sandboxes, and creates and deletes some every second. The index is
//! calculated from the sandboxes, and is never stored.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::derived;
use crate::id::{ClientId, CredentialId, ProviderId, SandboxId, Workspace};
use crate::identity_index::IdentityIndex;
use crate::indexes::{recount, replace};
use crate::provider::Sandbox;
use crate::state::State;
use crate::time::{CalendarMs, UnixMs};

/// An id takes less memory as bytes, because a `u128` is aligned to 16.
pub(crate) type IdBytes = [u8; 16];

type Age = (CalendarMs, IdBytes);

const OLDEST: Age = (CalendarMs(0), [0; 16]);
const NEWEST: Age = (CalendarMs(u64::MAX), [u8::MAX; 16]);

/// The sandboxes that a list shows.
#[derive(Clone, Copy, Debug)]
pub enum SandboxGroup<'a> {
    /// Those of all workspaces.
    All,
    /// Those of one workspace.
    Workspace(&'a Workspace),
    /// Those that one backend has created.
    Backend(ClientId),
}

impl SandboxGroup<'_> {
    /// Whether `sandbox` belongs to the group.
    pub fn contains(self, sandbox: &Sandbox) -> bool {
        match self {
            Self::All => true,
            Self::Workspace(workspace) => sandbox.workspace == *workspace,
            Self::Backend(client) => sandbox.backend == Some(client),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    Running,
    Suspended,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SandboxIndex {
    by_age: OrdSet<Age>,
    by_workspace: OrdSet<(Workspace, Age)>,
    by_backend: OrdSet<(IdBytes, Age)>,
    by_provider: OrdSet<(IdBytes, IdBytes)>,
    running_by_expiry: OrdSet<(UnixMs, IdBytes)>,
    suspended_by_expiry: OrdSet<(UnixMs, IdBytes)>,
    suspended: OrdSet<IdBytes>,
    in_workspace: OrdMap<(Workspace, Activity), u32>,
    of_backend: OrdMap<ClientId, u32>,
    /// Counts the sandboxes that have each derived credential.
    narrowed: OrdMap<(CredentialId, Activity), u32>,
    pub(crate) identities: IdentityIndex,
}

/// What the index contains for one sandbox.
#[derive(Default)]
struct Entries {
    by_age: Option<Age>,
    by_workspace: Option<(Workspace, Age)>,
    by_backend: Option<(IdBytes, Age)>,
    by_provider: Vec<(IdBytes, IdBytes)>,
    running_by_expiry: Option<(UnixMs, IdBytes)>,
    suspended_by_expiry: Option<(UnixMs, IdBytes)>,
    suspended: Option<IdBytes>,
    in_workspace: Vec<(Workspace, Activity)>,
    of_backend: Vec<ClientId>,
    narrowed: Vec<(CredentialId, Activity)>,
}

impl Entries {
    fn for_sandbox(sandbox: &Sandbox) -> Self {
        let id = sandbox.id.0.to_be_bytes();
        let age = (sandbox.created_at, id);
        let activity = if sandbox.is_suspended {
            Activity::Suspended
        } else {
            Activity::Running
        };

        let mut entries = Self {
            by_age: Some(age),
            by_workspace: Some((sandbox.workspace.clone(), age)),
            by_backend: sandbox.backend.map(|client| (client.0.to_be_bytes(), age)),
            by_provider: Vec::from_iter(sandbox.providers.iter().map(|p| (p.0.to_be_bytes(), id))),
            in_workspace: vec![(sandbox.workspace.clone(), activity)],
            of_backend: Vec::from_iter(sandbox.backend),
            narrowed: derived::attached_to(sandbox)
                .map(|child| (child, activity))
                .collect(),
            ..Self::default()
        };
        if sandbox.is_suspended {
            let end = sandbox.expires_at.unwrap_or(UnixMs(u64::MAX));
            entries.suspended_by_expiry = Some((end, id));
            entries.suspended = Some(id);
        } else {
            entries.running_by_expiry = sandbox.expires_at.map(|end| (end, id));
        }
        entries
    }
}

impl SandboxIndex {
    /// Follows the change of a sandbox from `old` to `new`; `None` means that it does not exist.
    pub(crate) fn update(&mut self, old: Option<&Sandbox>, new: Option<&Sandbox>) {
        self.identities.update(old, new);

        let old = old.map(Entries::for_sandbox).unwrap_or_default();
        let new = new.map(Entries::for_sandbox).unwrap_or_default();
        replace(&mut self.by_age, old.by_age, new.by_age);
        replace(&mut self.by_workspace, old.by_workspace, new.by_workspace);
        replace(&mut self.by_backend, old.by_backend, new.by_backend);
        if old.by_provider != new.by_provider {
            for entry in &old.by_provider {
                self.by_provider.remove(entry);
            }
            self.by_provider.extend(new.by_provider);
        }
        replace(
            &mut self.running_by_expiry,
            old.running_by_expiry,
            new.running_by_expiry,
        );
        replace(
            &mut self.suspended_by_expiry,
            old.suspended_by_expiry,
            new.suspended_by_expiry,
        );
        replace(&mut self.suspended, old.suspended, new.suspended);
        recount(&mut self.in_workspace, old.in_workspace, new.in_workspace);
        recount(&mut self.of_backend, old.of_backend, new.of_backend);
        recount(&mut self.narrowed, old.narrowed, new.narrowed);
    }

    /// Whether a sandbox with this activity has the derived credential `id`.
    pub(crate) fn has_narrowed(&self, id: &CredentialId, activity: Activity) -> bool {
        self.narrowed.contains_key(&(id.clone(), activity))
    }
}

impl State {
    /// The sandboxes of `group`, ordered by their creation time and id, that follow `after`.
    pub fn sandboxes_by_age(
        &self,
        group: SandboxGroup<'_>,
        after: Option<(CalendarMs, SandboxId)>,
    ) -> impl Iterator<Item = &Arc<Sandbox>> + use<'_> {
        let index = &self.sandbox_index;
        let after = after.map(|(created_at, id)| (created_at, id.0.to_be_bytes()));
        let first = after.unwrap_or(OLDEST);

        let ages: Box<dyn Iterator<Item = &Age>> = match group {
            SandboxGroup::All => Box::new(index.by_age.range(first..)),
            SandboxGroup::Workspace(workspace) => {
                let range = (workspace.clone(), first)..=(workspace.clone(), NEWEST);
                Box::new(index.by_workspace.range(range).map(|(_, age)| age))
            }
            SandboxGroup::Backend(client) => {
                let client = client.0.to_be_bytes();
                let range = (client, first)..=(client, NEWEST);
                Box::new(index.by_backend.range(range).map(|(_, age)| age))
            }
        };
        ages.skip_while(move |age| Some(**age) == after)
            .filter_map(|(_, id)| self.indexed_sandbox(id))
    }

    /// The sandboxes to which `provider` is attached, ordered by id.
    pub fn sandboxes_with(&self, provider: ProviderId) -> impl Iterator<Item = &Arc<Sandbox>> {
        let provider = provider.0.to_be_bytes();
        let range = (provider, [0; 16])..=(provider, [u8::MAX; 16]);
        let attached = self.sandbox_index.by_provider.range(range);
        attached.filter_map(|(_, id)| self.indexed_sandbox(id))
    }

    /// The number of a workspace's sandboxes that are not suspended.
    pub fn running_sandbox_count(&self, workspace: &Workspace) -> usize {
        let key = (workspace.clone(), Activity::Running);
        let count = self.sandbox_index.in_workspace.get(&key);
        count.map_or(0, |count| *count as usize)
    }

    /// The numbers of sandboxes by workspace. Running and suspended ones are separate items.
    pub fn sandbox_counts(&self) -> impl Iterator<Item = (&Workspace, u64)> {
        let counts = self.sandbox_index.in_workspace.iter();
        counts.map(|((workspace, _), count)| (workspace, u64::from(*count)))
    }

    /// The earliest [`expiry_due_at`](Self::expiry_due_at) of all sandboxes.
    pub fn next_sandbox_expiry(&self) -> Option<UnixMs> {
        if self.orphans().next().is_some() {
            return Some(UnixMs(0));
        }

        self.running_until(UnixMs(u64::MAX))
            .take(1)
            .chain(self.suspended_sandboxes())
            .filter_map(|sandbox| self.expiry_due_at(sandbox))
            .min()
    }

    /// The sandboxes that are [deletable](Self::deletable_from) at `now`: the `max` lowest ids, in
    /// their order.
    pub fn deletable_sandboxes(&self, now: UnixMs, max: usize) -> Vec<SandboxId> {
        let is_deletable = |sandbox: &&Arc<Sandbox>| {
            let deletable_from = self.deletable_from(sandbox);
            deletable_from.is_some_and(|from| from <= now)
        };
        let suspended = self.suspended_sandboxes().filter(is_deletable).take(max);
        let running = self.running_until(now).filter(is_deletable);

        let expired = suspended.chain(running).map(|sandbox| sandbox.id);
        let ids: BTreeSet<_> = expired.chain(self.orphans()).collect();
        ids.into_iter().take(max).collect()
    }

    /// The sandboxes that have expired at `now` and are not suspended, or the other way round,
    /// ordered by id.
    pub(crate) fn outdated_suspensions(&self, now: UnixMs) -> Vec<Arc<Sandbox>> {
        let suspended = &self.sandbox_index.suspended_by_expiry;
        let unexpired = suspended
            .range((now, [u8::MAX; 16])..)
            .filter_map(|(_, id)| self.indexed_sandbox(id))
            .filter(|sandbox| !sandbox.is_expired(now));

        let mut outdated = Vec::from_iter(self.running_until(now).chain(unexpired).cloned());
        outdated.sort_unstable_by_key(|sandbox| sandbox.id);
        outdated
    }

    pub(crate) fn indexed_sandbox(&self, id: &IdBytes) -> Option<&Arc<Sandbox>> {
        self.sandboxes.get(&SandboxId(u128::from_be_bytes(*id)))
    }

    /// The sandboxes that are not suspended, and expire by `until`, the earliest first.
    fn running_until(&self, until: UnixMs) -> impl Iterator<Item = &Arc<Sandbox>> {
        let running = &self.sandbox_index.running_by_expiry;
        running
            .range(..=(until, [u8::MAX; 16]))
            .filter_map(|(_, id)| self.indexed_sandbox(id))
    }

    /// Ordered by id. They are many only for a while after a jump of the clock.
    fn suspended_sandboxes(&self) -> impl Iterator<Item = &Arc<Sandbox>> {
        let ids = self.sandbox_index.suspended.iter();
        ids.filter_map(|id| self.indexed_sandbox(id))
    }

    /// The sandboxes whose backend was deleted.
    fn orphans(&self) -> impl Iterator<Item = SandboxId> {
        let index = &self.sandbox_index;
        index
            .of_backend
            .keys()
            .filter(|backend| !self.clients.contains_key(*backend))
            .map(|backend| backend.0.to_be_bytes())
            .flat_map(|backend| {
                index
                    .by_backend
                    .range((backend, OLDEST)..=(backend, NEWEST))
            })
            .map(|(_, (_, id))| SandboxId(u128::from_be_bytes(*id)))
    }
}
