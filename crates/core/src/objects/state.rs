//! The replicated state: everything that the replicas of a cluster agree on through Raft.
//!
//! Each replica holds the whole `State` in memory, and changes it only by applying the commands of
//! the log. `docs/concepts/README.md` defines the objects in it.
//!
//! The maps are persistent data structures: cloning a [`State`] copies only a few pointers. So
//! readers and snapshots have a consistent copy while new entries are applied. The maps are
//! ordered, so iteration is the same on every replica.
//!
//! On disk, in snapshots and in the state hash, each object is one *record*: a `Key` and the
//! encoded value. `State::record`, `State::keys` and `State::load` convert between the two forms,
//! so a new kind of object has to be added to all three.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::audit::{AuditRecord, Link, Trail};
use crate::client::OAuthClient;
use crate::clock_changes::ClockChanges;
use crate::cluster_ca::{ClusterCa, JoinToken, JoinTokenId};
use crate::cluster_issuer::ClusterIssuer;
use crate::command::outcome::Answer;
use crate::connector::login::{Login, LoginId};
use crate::connector::{Reschedule, UserId};
use crate::credential::Credential;
use crate::id::{
    ClientId, CredentialId, CredentialKey, InstallationId, Name, Position, ProfileId, ProviderId,
    ReplicaId, RequestId, SandboxId, ShardId, SigningKeyId, Workspace,
};
use crate::idempotency::IdempotencyKeys;
use crate::indexes::CredentialIndex;
use crate::lineage::Lineage;
use crate::person::Person;
use crate::placement::Assignment;
use crate::profile::{CustomProfile, Scope};
use crate::provider::{Provider, Route, Sandbox};
use crate::record::{BadRecord, Key};
use crate::revocation::{Revocation, RevocationId};
use crate::sandbox_index::SandboxIndex;
use crate::secret::{DataKeyId, WrappedKey};
use crate::settings::Settings;
use crate::signing::SigningKey;
use crate::spent::SpentIndex;
use crate::tickets::CurrentTickets;
use crate::time::{CalendarMs, UnixMs};
use crate::webhook::Webhooks;
use crate::{encoding, version};

/// The number of *answers*, the stored outcomes of proposals, that are kept so that a retried
/// proposal is not applied twice. A proposal that is older than all of them is refused: see
/// [`RequestId::after`].
pub const ANSWERS_MAX: usize = 4096;

/// The replicated state of a cluster. Only [`apply`](crate::apply::apply) changes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// Position, clock, counters and settings.
    pub meta: Meta,
    /// The keys that encrypt secrets, each encrypted with the key-encryption key (KEK).
    pub data_keys: OrdMap<DataKeyId, Arc<WrappedKey>>,
    /// The members of the cluster.
    pub replicas: OrdMap<ReplicaId, Arc<Replica>>,
    /// The owners of shards; a new shard has none.
    pub shards: OrdMap<ShardId, Arc<Assignment>>,
    /// All providers.
    pub providers: OrdMap<ProviderId, Arc<Provider>>,
    /// The credentials of all providers, ordered by provider.
    pub credentials: OrdMap<CredentialId, Arc<Credential>>,
    /// Inference routes.
    pub routes: OrdMap<(Workspace, Name), Arc<Route>>,
    /// Metadata per workspace.
    pub workspaces: OrdMap<Workspace, Arc<WorkspaceMeta>>,
    /// All sandboxes.
    pub sandboxes: OrdMap<SandboxId, Arc<Sandbox>>,
    /// The audit trail by sequence number.
    pub audit: OrdMap<u64, Arc<AuditRecord>>,
    /// The outcomes of the newest proposals, to recognize retries.
    pub answers: OrdMap<RequestId, Arc<Answer>>,
    /// The keys that sign sandbox tokens.
    pub signing_keys: OrdMap<SigningKeyId, Arc<SigningKey>>,
    /// Imported profiles. Built-in ones are not part of the state.
    pub profiles: OrdMap<(Scope, ProfileId), Arc<CustomProfile>>,
    /// Webhooks and their undelivered events.
    pub webhooks: Webhooks,
    /// The cluster CA, if there is one.
    pub cluster_ca: Option<Arc<ClusterCa>>,
    /// The cluster's OpenID issuer, if an admin has set one.
    pub issuer: Option<Arc<ClusterIssuer>>,
    /// Join tokens for new replicas.
    pub join_tokens: OrdMap<JoinTokenId, Arc<JoinToken>>,
    /// Pending and completed revocations.
    pub revocations: OrdMap<RevocationId, Arc<Revocation>>,
    /// All OAuth clients.
    pub clients: OrdMap<ClientId, Arc<OAuthClient>>,
    /// The idempotency keys of recent writes.
    pub idempotency: IdempotencyKeys,
    /// Hosted logins that are not finished.
    pub logins: OrdMap<LoginId, Arc<Login>>,
    /// The operators with personal tokens.
    pub people: OrdMap<Name, Arc<Person>>,

    // Indexes, calculated from the maps above and never stored.
    /// The ids of plain providers and connectors by name.
    pub provider_names: OrdMap<(Workspace, Name), ProviderId>,
    pub(crate) named_provider_ids: OrdSet<ProviderId>,
    pub(crate) plain_providers_by_age: OrdSet<(CalendarMs, ProviderId)>,
    pub(crate) connector_ids: OrdSet<ProviderId>,
    pub(crate) index: CredentialIndex,
    pub(crate) sandbox_index: SandboxIndex,
    pub(crate) sandboxes_by_user: OrdSet<(UserId, SandboxId)>,
    pub(crate) connections: OrdMap<(ProviderId, UserId), ProviderId>,
    /// The ids of sandboxes by name.
    pub sandbox_names: OrdMap<(Workspace, Name), SandboxId>,
    pub(crate) answer_order: OrdMap<Position, RequestId>,
    pub(crate) tickets: CurrentTickets,
    pub(crate) spent: SpentIndex,
    pub(crate) security_records: OrdSet<u64>,
    pub(crate) routine_records: OrdSet<u64>,
    /// The security records that are [alarms](crate::audit::AuditEvent::is_alarm).
    pub(crate) alarm_records: OrdSet<u64>,
}

/// Position, clock, counters and settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// The feature level. Commands of a higher level are refused until every replica supports them.
    pub feature_level: u32,
    /// The position of the newest applied command.
    pub position: Position,
    /// The newest timestamp.
    pub clock: UnixMs,
    /// How far the cluster clock is ahead of real time, in milliseconds: it was pushed ahead by
    /// wrong wall clocks, and never runs back.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub clock_ahead_ms: u64,
    /// The recent jumps and corrections of the cluster clock.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub clock_changes: ClockChanges,
    /// The id of the next replica.
    pub next_replica: u64,
    /// The voters that an operator chose; empty if the leader chooses them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub voters: BTreeSet<ReplicaId>,
    /// The replicas that get no tickets because they are about to be removed, each until that time.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub draining: BTreeMap<ReplicaId, UnixMs>,
    /// Increases with every change of the shards' owners.
    pub placement_version: u64,
    /// The newest command that deleted or replaced secrets for an operator. Copies remain in the
    /// logs until every replica has purged its log up to here.
    pub destroyed: Position,
    /// The newest command that wrapped data keys with another KEK.
    pub rewrapped: Position,
    /// The newest change of an operator, which a backup should have soon. Mints, tasks and the
    /// connections of users do not count.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub changed: Position,
    /// The newest audit record of a security event.
    pub audit_head: Link,
    /// The newest deleted audit record of a security event. The remaining ones continue from it.
    pub audit_anchor: Link,
    /// The newest routine audit record.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub routine_head: Link,
    /// The newest deleted routine audit record.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub routine_anchor: Link,
    /// The command that raised the feature level to [`version::GROUPED_RECORDS`] or beyond. Later
    /// audit records and answers share rows on disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grouped_since: Option<Position>,
    /// An input of each sandbox's secret. It changes when the signing keys are revoked, which
    /// invalidates those secrets too. No API shows it.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub secret_salt: crate::audit::AuditDigest,
    /// The leaders that wrote this state.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub lineage: Lineage,
    /// The changes of connectors that have not reached all of their connections yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reschedules: BTreeMap<ProviderId, Reschedule>,
    /// The positions that restores have skipped. Earlier clusters may have written commands there,
    /// which this state lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<Range<Position>>,
    /// `None` before the bootstrap.
    pub settings: Option<Settings>,
    /// A field that only the simulated next version has, for upgrade tests.
    #[cfg(feature = "next-version")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
}

impl Default for Meta {
    fn default() -> Self {
        Self {
            feature_level: 1,
            position: Position(0),
            clock: UnixMs(0),
            clock_ahead_ms: 0,
            clock_changes: ClockChanges::default(),
            next_replica: 1,
            voters: BTreeSet::new(),
            draining: BTreeMap::new(),
            placement_version: 0,
            destroyed: Position(0),
            rewrapped: Position(0),
            changed: Position(0),
            audit_head: Link::default(),
            audit_anchor: Link::default(),
            routine_head: Link::default(),
            routine_anchor: Link::default(),
            grouped_since: None,
            secret_salt: Default::default(),
            lineage: Lineage::default(),
            reschedules: BTreeMap::new(),
            skipped: Vec::new(),
            settings: None,
            #[cfg(feature = "next-version")]
            next: None,
        }
    }
}

impl Meta {
    /// The newest record of a part of the audit trail.
    pub fn head(&self, trail: Trail) -> Link {
        match trail {
            Trail::Security => self.audit_head,
            Trail::Routine => self.routine_head,
        }
    }

    /// The newest deleted record of a part of the audit trail.
    pub fn anchor(&self, trail: Trail) -> Link {
        match trail {
            Trail::Security => self.audit_anchor,
            Trail::Routine => self.routine_anchor,
        }
    }
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The Raft id.
    pub id: ReplicaId,
    /// Identifies the data directory of the replica.
    pub installation: InstallationId,
    /// The address for other replicas: `host:port`.
    pub peer_address: String,
    /// The address for clients: a URL.
    pub api_address: String,
    /// The time of its first registration.
    pub joined_at: CalendarMs,
}

/// The metadata of a workspace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkspaceMeta {
    /// The log position of the newest deletion of a route.
    pub route_deleted: Position,
}

/// The part of [`Meta`] that every release can read. It is decoded first, so that a newer state is
/// not mistaken for a damaged one.
#[derive(Deserialize)]
struct Level {
    feature_level: u32,
}

fn read<T: DeserializeOwned>(key: &Key, bytes: &[u8]) -> Result<T, BadRecord> {
    encoding::decode(bytes).map_err(|e| BadRecord::Damaged(format!("{key:?} {e}")))
}

fn put<K: Ord + Clone, V>(map: &mut OrdMap<K, Arc<V>>, id: K, value: V) {
    map.insert(id, Arc::new(value));
}

fn encoded<K: Ord, V: Serialize>(map: &OrdMap<K, Arc<V>>, id: &K) -> Option<Vec<u8>> {
    map.get(id).map(|value| encoding::encode(value.as_ref()))
}

impl State {
    /// Whether all replicas support a feature, so that it may be used.
    pub fn has(&self, feature: version::Feature) -> bool {
        self.meta.feature_level >= feature.level()
    }

    /// The settings, or the defaults before the bootstrap.
    pub fn settings(&self) -> Settings {
        self.meta.settings.clone().unwrap_or_default()
    }

    /// How far the cluster clock is ahead of real time.
    pub fn clock_ahead(&self) -> Duration {
        Duration::from_millis(self.meta.clock_ahead_ms)
    }

    /// The real time when the cluster clock shows `at`.
    pub fn date(&self, at: UnixMs) -> CalendarMs {
        at.to_date(self.clock_ahead())
    }

    /// What the cluster clock shows at the real time `date`.
    pub fn time_at(&self, date: CalendarMs) -> UnixMs {
        date.to_cluster_time(self.clock_ahead())
    }

    /// A provider or a connector by name.
    pub fn provider_named(&self, workspace: &Workspace, name: &Name) -> Option<&Arc<Provider>> {
        let id = self
            .provider_names
            .get(&(workspace.clone(), name.clone()))?;
        self.providers.get(id)
    }

    /// A sandbox by name.
    pub fn sandbox_named(&self, workspace: &Workspace, name: &Name) -> Option<&Arc<Sandbox>> {
        let id = self.sandbox_names.get(&(workspace.clone(), name.clone()))?;
        self.sandboxes.get(id)
    }

    /// An OAuth client by name.
    pub fn client_named(&self, workspace: &Workspace, name: &Name) -> Option<&Arc<OAuthClient>> {
        let mut clients = self.clients.values();
        clients.find(|c| c.name == *name && c.workspace == *workspace)
    }

    /// The imported profile with `id` for a workspace: its own, or that of the platform.
    pub fn custom_profile(
        &self,
        workspace: &Workspace,
        id: &ProfileId,
    ) -> Option<&Arc<CustomProfile>> {
        [Scope::Workspace(workspace.clone()), Scope::Platform]
            .into_iter()
            .find_map(|scope| self.profiles.get(&(scope, id.clone())))
    }

    /// The imported profiles of one scope, ordered by id.
    pub fn profiles_in(&self, scope: Scope) -> impl Iterator<Item = &Arc<CustomProfile>> {
        self.profiles
            .values()
            .filter(move |custom| custom.scope == scope)
    }

    /// The credentials of one provider, ordered by key.
    pub fn credentials_of(&self, provider: &Provider) -> impl Iterator<Item = &Arc<Credential>> {
        let id = provider.id;
        provider.credentials.iter().filter_map(move |key| {
            self.credentials.get(&CredentialId {
                provider: id,
                key: key.clone(),
            })
        })
    }

    /// The revocations of one credential, oldest first. The credential itself may have been
    /// deleted.
    pub fn revocations_of<'a>(
        &'a self,
        credential: &'a CredentialId,
    ) -> impl Iterator<Item = &'a Arc<Revocation>> {
        let first = RevocationId {
            credential: credential.clone(),
            asked: Position(0),
        };
        let from_first = self.revocations.range(first..);
        from_first
            .take_while(move |(id, _)| id.credential == *credential)
            .map(|(_, revocation)| revocation)
    }

    /// All environment variables of the provider's credentials, including additional outputs.
    pub fn names_of<'a>(
        &'a self,
        provider: &'a Provider,
    ) -> impl Iterator<Item = &'a CredentialKey> {
        self.credentials_of(provider).flat_map(|c| c.names())
    }

    /// The credentials with a current ticket.
    pub fn ticketed(&self) -> impl Iterator<Item = &Arc<Credential>> {
        let ids = self.tickets.credentials();
        ids.filter_map(|id| self.credentials.get(id))
    }

    /// The index of the refresh tokens that the cluster has or had.
    pub fn spent_tokens(&self) -> &SpentIndex {
        &self.spent
    }

    /// Whether a replica gets no tickets and no shards at `now`, because it is about to be removed.
    pub fn is_draining(&self, replica: ReplicaId, now: UnixMs) -> bool {
        let until = self.meta.draining.get(&replica);
        until.is_some_and(|until| now < *until)
    }

    /// The index of the current tickets, to find out which have changed.
    pub fn current_tickets(&self) -> &CurrentTickets {
        &self.tickets
    }

    /// The requests with a stored answer at one of `positions`, the oldest first.
    pub fn answered_in(&self, positions: Range<Position>) -> impl Iterator<Item = RequestId> {
        self.answer_order
            .range(positions)
            .map(|(_, request)| *request)
    }

    /// The numbers of the audit records of one part of the trail.
    pub fn audit_numbers(&self, trail: Trail) -> &OrdSet<u64> {
        match trail {
            Trail::Security => &self.security_records,
            Trail::Routine => &self.routine_records,
        }
    }

    fn audit_numbers_mut(&mut self, trail: Trail) -> &mut OrdSet<u64> {
        match trail {
            Trail::Security => &mut self.security_records,
            Trail::Routine => &mut self.routine_records,
        }
    }

    /// Stores a provider, and indexes it: a connection by its connector and user, and any other
    /// provider by its name.
    pub(crate) fn put_provider(&mut self, id: ProviderId, provider: Provider) {
        self.share_provider(id, Arc::new(provider));
    }

    fn share_provider(&mut self, id: ProviderId, provider: Arc<Provider>) {
        // Inserting copies part of a shared index even if the entry is unchanged, so both branches
        // look it up first.
        let name = (provider.workspace.clone(), provider.name.clone());
        let age = (provider.created_at, id);
        if let Some(connection) = &provider.connection {
            let user = (connection.connector, connection.user.clone());
            if self.connections.get(&user) != Some(&id) {
                self.connections.insert(user, id);
            }
        } else if self.provider_names.get(&name) != Some(&id) {
            self.unindex_provider_name(id);
            self.provider_names.insert(name, id);
            self.named_provider_ids.insert(id);
            self.plain_providers_by_age.insert(age);
        }

        // A new connector is stored as a plain provider first.
        if provider.is_connector() && self.plain_providers_by_age.contains(&age) {
            self.plain_providers_by_age.remove(&age);
            self.connector_ids.insert(id);
        }

        self.providers.insert(id, provider);
    }

    /// Removes the name under which a provider is currently stored, unless another provider has
    /// taken that name.
    fn unindex_provider_name(&mut self, id: ProviderId) {
        let Some(stored) = self.providers.get(&id) else {
            return;
        };

        let name = (stored.workspace.clone(), stored.name.clone());
        if self.provider_names.get(&name) == Some(&id) {
            self.provider_names.remove(&name);
        }
    }

    pub(crate) fn put_sandbox(&mut self, id: SandboxId, sandbox: Sandbox) {
        self.share_sandbox(id, Arc::new(sandbox));
    }

    fn share_sandbox(&mut self, id: SandboxId, sandbox: Arc<Sandbox>) {
        let name = (sandbox.workspace.clone(), sandbox.name.clone());
        self.sandbox_names.insert(name, id);
        if let Some(user) = &sandbox.user {
            self.sandboxes_by_user.insert((user.clone(), id));
        }

        let previous = self.sandboxes.insert(id, Arc::clone(&sandbox));
        self.sandbox_index
            .update(previous.as_deref(), Some(&sandbox));
    }

    pub(crate) fn remove_sandbox(&mut self, id: SandboxId) -> Option<Arc<Sandbox>> {
        let sandbox = self.sandboxes.remove(&id)?;

        let name = (sandbox.workspace.clone(), sandbox.name.clone());
        self.sandbox_names.remove(&name);
        if let Some(user) = &sandbox.user {
            self.sandboxes_by_user.remove(&(user.clone(), id));
        }
        self.sandbox_index.update(Some(&sandbox), None);
        Some(sandbox)
    }

    pub(crate) fn put_audit(&mut self, record: AuditRecord) {
        self.audit_numbers_mut(record.trail).insert(record.number);
        if record.trail == Trail::Security && record.event.is_alarm() {
            self.alarm_records.insert(record.number);
        }
        self.audit.insert(record.number, Arc::new(record));
    }

    pub(crate) fn remove_audit(&mut self, record: &AuditRecord) {
        self.audit_numbers_mut(record.trail).remove(&record.number);
        self.alarm_records.remove(&record.number);
        self.audit.remove(&record.number);
    }

    /// The encoded record of an object; `None` if it does not exist.
    pub fn record(&self, key: &Key) -> Option<Vec<u8>> {
        match key {
            Key::Meta => Some(encoding::encode(&self.meta)),
            Key::DataKey(id) => encoded(&self.data_keys, id),
            Key::Replica(id) => encoded(&self.replicas, id),
            Key::Shard(id) => encoded(&self.shards, id),
            Key::Provider(id) => encoded(&self.providers, id),
            Key::Credential(id) => encoded(&self.credentials, id),
            Key::Route(workspace, name) => {
                encoded(&self.routes, &(workspace.clone(), name.clone()))
            }
            Key::Workspace(name) => encoded(&self.workspaces, name),
            Key::Sandbox(id) => encoded(&self.sandboxes, id),
            Key::Audit(number) => encoded(&self.audit, number),
            Key::Answer(id) => encoded(&self.answers, id),
            Key::SigningKey(id) => encoded(&self.signing_keys, id),
            Key::Profile(scope, id) => encoded(&self.profiles, &(scope.clone(), id.clone())),
            Key::Webhook(id) => encoded(&self.webhooks.all, id),
            Key::WebhookEvent(id, n) => encoded(&self.webhooks.events, &(*id, *n)),
            Key::ClusterCa => self.cluster_ca.as_deref().map(encoding::encode),
            Key::Issuer => self.issuer.as_deref().map(encoding::encode),
            Key::JoinToken(id) => encoded(&self.join_tokens, id),
            Key::Revocation(id) => encoded(&self.revocations, id),
            Key::Client(id) => encoded(&self.clients, id),
            Key::Idempotency(id) => encoded(&self.idempotency.uses, id),
            Key::RetiredTokens(until, id) => encoded(&self.spent.retired, &(*until, id.clone())),
            Key::Login(id) => encoded(&self.logins, id),
            Key::Person(name) => encoded(&self.people, name),
        }
    }

    /// The keys of all records in order.
    pub fn keys(&self) -> impl Iterator<Item = Key> + '_ {
        let routes = self.routes.keys().cloned();
        let profiles = self.profiles.keys().cloned();
        let events = self.webhooks.events.keys();
        let retired = self.spent.retired.keys();

        std::iter::once(Key::Meta)
            .chain(self.data_keys.keys().map(|id| Key::DataKey(*id)))
            .chain(self.replicas.keys().map(|id| Key::Replica(*id)))
            .chain(self.shards.keys().map(|id| Key::Shard(*id)))
            .chain(self.providers.keys().map(|id| Key::Provider(*id)))
            .chain(self.credentials.keys().cloned().map(Key::Credential))
            .chain(routes.map(|(workspace, name)| Key::Route(workspace, name)))
            .chain(self.workspaces.keys().cloned().map(Key::Workspace))
            .chain(self.sandboxes.keys().map(|id| Key::Sandbox(*id)))
            .chain(self.audit.keys().map(|n| Key::Audit(*n)))
            .chain(self.answers.keys().map(|id| Key::Answer(*id)))
            .chain(self.signing_keys.keys().map(|id| Key::SigningKey(*id)))
            .chain(profiles.map(|(scope, id)| Key::Profile(scope, id)))
            .chain(self.cluster_ca.iter().map(|_| Key::ClusterCa))
            .chain(self.join_tokens.keys().map(|id| Key::JoinToken(*id)))
            .chain(self.revocations.keys().cloned().map(Key::Revocation))
            .chain(self.clients.keys().map(|id| Key::Client(*id)))
            .chain(self.idempotency.uses.keys().map(|id| Key::Idempotency(*id)))
            .chain(self.logins.keys().map(|id| Key::Login(*id)))
            .chain(self.webhooks.all.keys().map(|id| Key::Webhook(*id)))
            .chain(events.map(|(id, n)| Key::WebhookEvent(*id, *n)))
            .chain(retired.map(|(until, id)| Key::RetiredTokens(*until, id.clone())))
            .chain(self.issuer.iter().map(|_| Key::Issuer))
            .chain(self.people.keys().cloned().map(Key::Person))
    }

    /// All records in the order of their keys, as in a snapshot.
    pub fn records(&self) -> impl Iterator<Item = (Key, Vec<u8>)> + '_ {
        self.keys().filter_map(|key| {
            let bytes = self.record(&key)?;
            Some((key, bytes))
        })
    }

    /// Creates a state from `records` in any order.
    ///
    /// # Errors
    /// [`BadRecord`] if a record cannot be decoded or has another format.
    pub fn from_records(
        records: impl IntoIterator<Item = (Key, Vec<u8>)>,
    ) -> Result<Self, BadRecord> {
        let mut state = Self::default();
        for (key, bytes) in records {
            state.load(&key, &bytes)?;
        }
        Ok(state)
    }

    /// Adds a stored record. Load [`Key::Meta`] first: it says whether this build can read the
    /// other records.
    ///
    /// # Errors
    /// [`BadRecord`] if the record cannot be decoded or has another format.
    pub fn load(&mut self, key: &Key, bytes: &[u8]) -> Result<(), BadRecord> {
        match key {
            Key::Meta => {
                version::check(read::<Level>(key, bytes)?.feature_level)?;
                self.meta = read(key, bytes)?;
            }
            Key::DataKey(id) => put(&mut self.data_keys, *id, read(key, bytes)?),
            Key::Replica(id) => put(&mut self.replicas, *id, read(key, bytes)?),
            Key::Shard(id) => put(&mut self.shards, *id, read(key, bytes)?),
            Key::Provider(id) => self.put_provider(*id, read(key, bytes)?),
            Key::Credential(id) => drop(self.set_credential(id, Some(Arc::new(read(key, bytes)?)))),
            Key::Route(workspace, name) => {
                let id = (workspace.clone(), name.clone());
                put(&mut self.routes, id, read(key, bytes)?);
            }
            Key::Workspace(name) => put(&mut self.workspaces, name.clone(), read(key, bytes)?),
            Key::Sandbox(id) => self.put_sandbox(*id, read(key, bytes)?),
            Key::Audit(_) => self.put_audit(read(key, bytes)?),
            Key::Answer(id) => {
                let answer: Answer = read(key, bytes)?;
                self.answer_order.insert(answer.position, *id);
                self.answers.insert(*id, Arc::new(answer));
            }
            Key::SigningKey(id) => put(&mut self.signing_keys, *id, read(key, bytes)?),
            Key::Profile(scope, id) => {
                let id = (scope.clone(), id.clone());
                put(&mut self.profiles, id, read(key, bytes)?);
            }
            Key::Webhook(id) => put(&mut self.webhooks.all, *id, read(key, bytes)?),
            Key::WebhookEvent(id, n) => {
                put(&mut self.webhooks.events, (*id, *n), read(key, bytes)?);
            }
            Key::ClusterCa => self.cluster_ca = Some(Arc::new(read(key, bytes)?)),
            Key::Issuer => self.issuer = Some(Arc::new(read(key, bytes)?)),
            Key::JoinToken(id) => put(&mut self.join_tokens, *id, read(key, bytes)?),
            Key::Revocation(id) => put(&mut self.revocations, id.clone(), read(key, bytes)?),
            Key::Client(id) => put(&mut self.clients, *id, read(key, bytes)?),
            Key::Idempotency(id) => self.idempotency.put(*id, read(key, bytes)?),
            Key::RetiredTokens(until, id) => {
                self.spent
                    .set_retired((*until, id.clone()), Some(read(key, bytes)?));
            }
            Key::Login(id) => put(&mut self.logins, *id, read(key, bytes)?),
            Key::Person(name) => put(&mut self.people, name.clone(), read(key, bytes)?),
        }
        Ok(())
    }

    /// Like [`load`](Self::load), but shares the memory of a provider, credential or sandbox with
    /// `other` if that has the same record. Nearly all of a large state is of these kinds.
    ///
    /// # Errors
    /// [`BadRecord`] if the record cannot be decoded or has another format.
    pub fn load_sharing(&mut self, key: &Key, bytes: &[u8], other: &Self) -> Result<(), BadRecord> {
        let is_same = || other.record(key).is_some_and(|record| record == bytes);
        match key {
            Key::Provider(id) if is_same() => {
                self.share_provider(*id, Arc::clone(&other.providers[id]));
            }
            Key::Credential(id) if is_same() => {
                self.set_credential(id, Some(Arc::clone(&other.credentials[id])));
            }
            Key::Sandbox(id) if is_same() => {
                self.share_sandbox(*id, Arc::clone(&other.sandboxes[id]));
            }
            _ => return self.load(key, bytes),
        }
        Ok(())
    }

    /// Stores a credential, or with `None` removes it, and updates the indexes. Returns the previous
    /// version.
    pub fn set_credential(
        &mut self,
        id: &CredentialId,
        credential: Option<Arc<Credential>>,
    ) -> Option<Arc<Credential>> {
        let previous = match &credential {
            Some(credential) => {
                self.tickets.update(credential);
                self.credentials.insert(id.clone(), Arc::clone(credential))
            }
            None => {
                self.tickets.remove(id);
                self.credentials.remove(id)
            }
        };

        self.spent
            .update(previous.as_deref(), credential.as_deref());
        self.index
            .update(previous.as_deref(), credential.as_deref());
        previous
    }

    /// A hash of all records. Equal states have equal hashes.
    pub fn hash(&self) -> u64 {
        let mut hasher = StateHasher::default();
        for (key, bytes) in self.records() {
            hasher.add(&key.to_bytes(), &bytes);
        }
        hasher.finish()
    }
}

/// Calculates [`State::hash`] from the encoded records, which have to come in order.
#[derive(Default)]
pub struct StateHasher(Xxh3);

impl StateHasher {
    /// Adds the next record.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        for part in [key, value] {
            self.0.update(&(part.len() as u64).to_be_bytes());
            self.0.update(part);
        }
    }

    /// The hash of the records so far.
    pub fn finish(&self) -> u64 {
        self.0.digest()
    }
}
