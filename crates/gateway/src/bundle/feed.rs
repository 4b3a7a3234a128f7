//! Tracks what one stream of a shared agent has, and works out what it lacks. It does no IO.
//!
//! A bundle travels as a *head* and as *parts*, which sandboxes share if their [`PartKey`]s are
//! equal. A *pass* brings the stream to one state. Parts are forgotten once they are sent, and are
//! sent only while a subscription needs them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use evermint_core::credential::Credential;
use evermint_core::environment::environment;
use evermint_core::id::{CredentialKey, Name, Position, SandboxId};
use evermint_core::port::{StateUpdate, Touched};
use evermint_core::record::Key;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_failpoint::{Defect, has_defect};
use evermint_proto::v1;
use prost::Message as _;
use zeroize::Zeroizing;

use crate::auth::sandbox_token::SandboxClaims;
use crate::bundle::build::{Fingerprint, Tools, wipe};
use crate::bundle::cache::CLOCK_TOLERANCE;
use crate::bundle::index::{Attributes, BundleIndex};
use crate::bundle::part_key::PartKey;
use crate::error::Error;

/// Most heads and parts that are looked at for one message.
const STEPS_PER_MESSAGE: usize = 256;
/// Nothing is added to a message whose heads and parts have this many bytes.
const BYTES_PER_MESSAGE: usize = 1 << 20;
/// Why a credential has no token can change with time alone, so it is checked this often.
const REASON_INTERVAL: Duration = Duration::from_secs(15);

const NEVER: UnixMs = UnixMs(u64::MAX);

type SubscriptionId = u64;
type PartId = u64;

/// Asks for a credential's mint if it is time. Returns when to ask again.
pub(crate) type Demand = Box<dyn Fn(&Credential) -> Option<Duration> + Send + Sync>;

pub(crate) struct Feed {
    tools: Tools,
    demand: Demand,

    /// The state and the time of the current pass.
    state: Arc<State>,
    now: UnixMs,
    /// The newest state, and what has changed since `state`.
    latest: Arc<State>,
    touched: Vec<Touched>,

    subscriptions: HashMap<SubscriptionId, Subscription>,
    by_sandbox: BTreeSet<(SandboxId, SubscriptionId)>,
    by_expiry: BTreeSet<(UnixMs, SubscriptionId)>,
    parts: HashMap<PartId, SentPart>,
    ids: HashMap<Arc<PartKey>, PartId>,
    /// The expiry of a part is the time of its next check.
    index: BundleIndex<PartId>,
    last_id: PartId,

    /// What the current pass has yet to look at.
    due_heads: BTreeSet<SubscriptionId>,
    due_parts: BTreeSet<PartId>,
    /// Parts whose variables have changed, so that their heads may need other parts.
    renamed: BTreeSet<PartId>,
    unused: Vec<PartId>,
    ended: Vec<v1::EndedSubscription>,
    /// The message that is being filled, and its size.
    message: v1::FollowResponse,
    bytes: usize,
}

struct Subscription {
    claims: SandboxClaims,
    /// The sandbox's last change in the head that was sent.
    touched: Option<Position>,
    expires_at: UnixMs,
    parts: Vec<PartId>,
}

struct SentPart {
    key: Arc<PartKey>,
    /// The number of heads that have it.
    users: usize,
    /// `None` if it has to be sent again.
    fingerprint: Option<Fingerprint>,
    variables: Variables,
}

/// The variables that a part has got, and the name of its provider.
#[derive(Clone, Default, PartialEq)]
struct Variables {
    names: Vec<CredentialKey>,
    provider: Option<Name>,
}

impl Feed {
    pub(crate) fn new(tools: Tools, demand: Demand, state: Arc<State>) -> Self {
        Self {
            tools,
            demand,
            latest: Arc::clone(&state),
            state,
            now: UnixMs(0),
            touched: Vec::new(),
            subscriptions: HashMap::new(),
            by_sandbox: BTreeSet::new(),
            by_expiry: BTreeSet::new(),
            parts: HashMap::new(),
            ids: HashMap::new(),
            index: BundleIndex::new(0),
            last_id: 0,
            due_heads: BTreeSet::new(),
            due_parts: BTreeSet::new(),
            renamed: BTreeSet::new(),
            unused: Vec::new(),
            ended: Vec::new(),
            message: v1::FollowResponse::default(),
            bytes: 0,
        }
    }

    pub(crate) fn latest(&self) -> &Arc<State> {
        &self.latest
    }

    pub(crate) fn len(&self) -> usize {
        self.subscriptions.len()
    }

    /// When a part has to be checked although the state has not changed.
    pub(crate) fn next_check(&self) -> Option<UnixMs> {
        self.index.next_expiry()
    }

    /// Adds a sandbox whose secret is valid in the state of the pass that has just begun.
    pub(crate) fn subscribe(&mut self, id: SubscriptionId, claims: SandboxClaims) {
        self.unsubscribe(id);
        let subscription = Subscription {
            claims,
            touched: None,
            expires_at: NEVER,
            parts: Vec::new(),
        };
        self.subscriptions.insert(id, subscription);
        self.by_sandbox.insert((claims.sandbox, id));
        self.due_heads.insert(id);
    }

    pub(crate) fn unsubscribe(&mut self, id: SubscriptionId) {
        if let Some(subscription) = self.subscriptions.remove(&id) {
            self.by_sandbox.remove(&(subscription.claims.sandbox, id));
            self.by_expiry.remove(&(subscription.expires_at, id));
            self.due_heads.remove(&id);
            self.release(subscription.parts);
        }
    }

    /// Ends or refuses a subscription with the next message.
    pub(crate) fn end(&mut self, id: SubscriptionId, why: Error) {
        self.unsubscribe(id);
        self.ended.push(v1::EndedSubscription {
            subscription: id,
            reason: why.reason.as_str().to_owned(),
            message: why.message,
            position: self.latest.meta.position.0,
        });
    }

    /// Keeps a change for the next pass. Only the loss of access takes effect at once.
    pub(crate) fn note(&mut self, update: StateUpdate, now: UnixMs) {
        let salt = self.latest.meta.secret_salt;
        if update.state.meta.position >= self.latest.meta.position {
            self.latest = update.state;
        }

        let state = Arc::clone(&self.latest);
        let has_ended_backend = |key: &Key| {
            matches!(key, Key::Client(id)
                if state.clients.get(id).is_none_or(|c| c.custody.suspension().is_some()))
        };
        let suspects: Vec<_> = match &update.touched {
            Touched::Keys(keys)
                if salt == state.meta.secret_salt && !keys.iter().any(has_ended_backend) =>
            {
                keys.iter().flat_map(|key| self.subscribers(key)).collect()
            }
            Touched::Keys(_) | Touched::Everything => self.subscriptions.keys().copied().collect(),
        };
        for id in suspects {
            if let Some(Err(why)) = self
                .subscriptions
                .get(&id)
                .map(|s| s.claims.check(&state, now))
            {
                self.end(id, why.into());
            }
        }
        self.touched.push(update.touched);
    }

    /// The subscriptions to the record, if it is a sandbox.
    fn subscribers(&self, key: &Key) -> Vec<SubscriptionId> {
        let Key::Sandbox(sandbox) = *key else {
            return Vec::new();
        };
        let found = self.by_sandbox.range((sandbox, 0)..=(sandbox, u64::MAX));
        found.map(|(_, id)| *id).collect()
    }

    /// Begins a pass to the newest state. The previous one must be complete.
    pub(crate) fn begin(&mut self, now: UnixMs) {
        let before = std::mem::replace(&mut self.state, Arc::clone(&self.latest));
        // After the clock was set back, expired values may be valid again.
        let mut is_all_due = now + CLOCK_TOLERANCE < self.now;
        self.now = now;

        // The cluster deletes an expired sandbox only later.
        for (_, id) in Vec::from_iter(self.by_expiry.range(..=(now, u64::MAX)).copied()) {
            if let Err(why) = self.subscriptions[&id].claims.check(&self.state, now) {
                self.end(id, why.into());
            }
        }

        let mut providers = BTreeSet::new();
        for touched in std::mem::take(&mut self.touched) {
            is_all_due |= touched.any(|key| matches!(key, Key::DataKey(_) | Key::Profile(..)));
            let Touched::Keys(keys) = touched else {
                continue;
            };
            for key in keys {
                self.due_heads.extend(self.subscribers(&key));
                if let Key::Route(workspace, _) | Key::Workspace(workspace) = &key {
                    let routes = self.ids.get(&PartKey::of_routes(workspace));
                    self.due_parts.extend(routes);
                }
                match key {
                    Key::Provider(id) => providers.extend([id]),
                    Key::Credential(id) => providers.extend([id.provider]),
                    Key::Route(workspace, name) => {
                        let id = (workspace, name);
                        let versions = [before.routes.get(&id), self.state.routes.get(&id)];
                        providers
                            .extend(versions.into_iter().flatten().map(|route| route.provider));
                    }
                    _ => {}
                }
            }
        }

        for provider in providers {
            self.due_parts.extend(self.index.with_provider(provider));
        }
        self.due_parts.extend(self.index.expired(now));
        if is_all_due {
            self.due_heads.extend(self.subscriptions.keys());
            self.due_parts.extend(self.parts.keys());
        }
    }

    /// Continues the pass. Its last message has a commit with the position and the unused parts.
    pub(crate) fn next_message(&mut self) -> v1::FollowResponse {
        // Heads come first, because they may give up parts.
        for _ in 0..STEPS_PER_MESSAGE {
            if self.bytes >= BYTES_PER_MESSAGE {
                break;
            } else if let Some(id) = self.due_heads.pop_first() {
                self.check_head(id);
            } else if let Some(id) = self.due_parts.pop_first() {
                self.check_part(id);
            } else if !self.renamed.is_empty() {
                let renamed = std::mem::take(&mut self.renamed);
                let is_due = |s: &Subscription| s.parts.iter().any(|part| renamed.contains(part));
                let due = self.subscriptions.iter().filter(|(_, s)| is_due(s));
                self.due_heads.extend(due.map(|(id, _)| *id));
            } else {
                self.message.commit = (self.ended.len() <= STEPS_PER_MESSAGE).then(|| v1::Commit {
                    position: self.state.meta.position.0,
                    unused_parts: std::mem::take(&mut self.unused),
                    ..v1::Commit::default()
                });
                break;
            }
        }

        let later = self.ended.len().saturating_sub(STEPS_PER_MESSAGE);
        self.message.ended = self.ended.split_off(later);
        self.bytes = 0;
        std::mem::take(&mut self.message)
    }

    /// Sends a head if the sandbox or its list of parts has changed.
    fn check_head(&mut self, id: SubscriptionId) {
        let state = Arc::clone(&self.state);
        // A deletion has ended the subscription before the pass began.
        let sandbox = &state.sandboxes[&self.subscriptions[&id].claims.sandbox];

        let mut parts = vec![self.acquire(PartKey::of_routes(&sandbox.workspace))];
        for provider in sandbox
            .providers
            .iter()
            .filter_map(|id| state.providers.get(id))
        {
            let mut key = PartKey::new(sandbox, provider);
            if !has_defect(Defect::PartLacksLostVariables) {
                key.lost = self.lost_to(&parts, &key);
            }
            parts.push(self.acquire(key));
        }

        let subscription = self.subscriptions.get_mut(&id).expect("it was found above");
        self.by_expiry.remove(&(subscription.expires_at, id));
        subscription.expires_at = sandbox.expires_at.unwrap_or(NEVER);
        self.by_expiry.insert((subscription.expires_at, id));
        let touched = subscription.touched.replace(sandbox.touched);
        let before = std::mem::replace(&mut subscription.parts, parts.clone());
        if touched != Some(sandbox.touched) || before != parts {
            let own = self.tools.head(sandbox).encode_to_vec();
            self.bytes += own.len();
            self.message.heads.push(v1::BundleHead {
                subscription: id,
                own: own.into(),
                parts: parts.clone(),
            });
        }

        // The creation and the deletion of a connection show only in the sandboxes of its user.
        if touched.is_some_and(|touched| touched != sandbox.touched) {
            for id in parts.iter().filter(|id| before.contains(id)) {
                self.parts.get_mut(id).expect("it is in use").fingerprint = None;
                self.due_parts.insert(*id);
            }
        }
        self.release(before);
    }

    /// The variables that the provider of `key` would get if the `earlier` parts did not have them.
    fn lost_to(&self, earlier: &[PartId], key: &PartKey) -> BTreeMap<CredentialKey, Name> {
        let owner = |name: &CredentialKey| {
            let mut owners = earlier.iter().map(|id| &self.parts[id].variables);
            let owner = owners.find(|variables| variables.names.contains(name))?;
            Some((name.clone(), owner.provider.clone()?))
        };

        // A part that was sent may be due. If the head uses it, `renamed` corrects the head later.
        let sent = self.ids.get(key).map(|id| &self.parts[id].variables.names);
        if sent.is_some_and(|names| !names.iter().any(|name| owner(name).is_some())) {
            return BTreeMap::new();
        }
        let wanted = environment(&key.inputs(&self.state), &key.lost, &self.tools.catalog);
        wanted.names.iter().filter_map(owner).collect()
    }

    /// Returns the part with this key for one more head, and sends it if it is new.
    fn acquire(&mut self, key: PartKey) -> PartId {
        if let Some(id) = self.ids.get(&key) {
            self.parts.get_mut(id).expect("both maps have it").users += 1;
            // Its other heads may leave it in this pass, and with them the news of a connection.
            self.due_parts.insert(*id);
            return *id;
        }

        self.last_id += 1;
        let key = Arc::new(key);
        self.ids.insert(Arc::clone(&key), self.last_id);
        let part = SentPart {
            key,
            users: 1,
            fingerprint: None,
            variables: Variables::default(),
        };
        self.parts.insert(self.last_id, part);
        self.check_part(self.last_id);
        self.renamed.remove(&self.last_id);
        self.last_id
    }

    fn release(&mut self, ids: Vec<PartId>) {
        for id in ids {
            let part = self.parts.get_mut(&id).expect("it is in use");
            part.users -= 1;
            if part.users == 0 {
                self.ids.remove(&part.key);
                self.parts.remove(&id);
                self.index.remove(id);
                self.due_parts.remove(&id);
                self.unused.push(id);
            }
        }
    }

    /// Sends a part if it has changed, asks for the mints that it needs, and plans its next check.
    fn check_part(&mut self, id: PartId) {
        let part = self.parts.get_mut(&id).expect("only parts in use are due");
        let inputs = part.key.inputs(&self.state);
        let fingerprint = Fingerprint::from_inputs(&inputs, &self.tools.catalog, self.now);
        let mut lacks_token = fingerprint.lacks_token();

        if part.fingerprint.as_ref() != Some(&fingerprint) {
            let built = self.tools.part(&inputs, &part.key.lost, self.now);
            let encoded = Bytes::from_owner(Zeroizing::new(built.message.encode_to_vec()));
            wipe(built.message.content.unwrap_or_default());
            self.bytes += encoded.len();
            self.message.parts.insert(id, encoded);

            built.failures.log();
            lacks_token |= !built.failures.is_empty();
            part.fingerprint = built.failures.is_empty().then_some(fingerprint);
            let variables = Variables {
                names: built.names,
                provider: inputs.providers().next().map(|p| p.name.clone()),
            };
            if std::mem::replace(&mut part.variables, variables.clone()) != variables {
                self.renamed.insert(id);
            }
        }

        let mut waits = Vec::new();
        for credential in inputs.credentials().filter(|c| !c.is_template()) {
            if lacks_token || credential.is_connection() {
                waits.extend((self.demand)(credential));
            }
            waits.extend(lacks_token.then_some(REASON_INTERVAL));
        }
        let checks = waits.into_iter().map(|wait| self.now + wait);
        let next_check = checks.chain(inputs.next_expiry(self.now)).min();
        self.index.set(id, Attributes::new(&inputs, next_check));
    }
}
