//! Tells the owners of credentials that readers are waiting on this replica, outside of the log,
//! and tells all replicas which readers an owner turns away. Also asks an owner why a mint waits.
//!
//! These messages only set the [priority](evermint_core::priority) of a mint or shorten a wait, and
//! a reader causes new ones. So they are not retried, and are dropped when there are too many.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use evermint_core::encoding::encode;
use evermint_core::failover::owner_of;
use evermint_core::id::{CredentialId, ReplicaId};
use evermint_core::port::WaitExplainer;
use evermint_proto::replica::v1 as wire;
use evermint_runtime::lock;
use futures::future::join_all;
use futures::stream::{self, BoxStream, StreamExt as _};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, broadcast};
use tokio::time::{sleep, timeout};

use crate::local::Local;

/// Announcements are collected for this long between two rounds of messages.
const SEND_INTERVAL: Duration = Duration::from_millis(100);

/// Time limit of one message. An owner that hangs delays the next round by this much.
const SEND_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of credentials in one round.
const CREDENTIALS_MAX: usize = 16_384;

/// Number of received messages that the actors may be behind.
const RECEIVED_MAX: usize = 64;

/// The announcements that this replica sends and receives.
#[derive(Default)]
pub(crate) struct Announcements {
    pub(crate) waiting: Channel<Vec<CredentialId>>,
    pub(crate) turned_away: Channel<Arc<BTreeSet<CredentialId>>>,
    pub(crate) explainer: OnceLock<WaitExplainer>,
}

impl Announcements {
    /// What holds back a mint of this replica.
    pub(crate) fn explain_wait(&self, id: &CredentialId) -> Option<String> {
        Some(self.explainer.get()?(id)?.to_string())
    }
}

/// One kind of message, which is received as `T`.
pub(crate) struct Channel<T> {
    unsent: Mutex<BTreeSet<CredentialId>>,
    has_unsent: Notify,
    received: broadcast::Sender<T>,
}

impl<T> Default for Channel<T> {
    fn default() -> Self {
        Self {
            unsent: Mutex::default(),
            has_unsent: Notify::new(),
            received: broadcast::Sender::new(RECEIVED_MAX),
        }
    }
}

impl<T: Clone + Default + Send + 'static> Channel<T> {
    /// Adds a credential to the next round.
    pub(crate) fn add(&self, credential: &CredentialId) {
        let mut unsent = lock(&self.unsent);
        if unsent.len() < CREDENTIALS_MAX {
            unsent.insert(credential.clone());
        }
        self.has_unsent.notify_one();
    }

    /// Passes a message on to this replica's actors or readers.
    pub(crate) fn deliver(&self, credentials: T) {
        // Nobody may be listening.
        drop(self.received.send(credentials));
    }

    /// The messages that are delivered from now on.
    pub(crate) fn subscribe(&self) -> BoxStream<'static, T> {
        stream::unfold(self.received.subscribe(), |mut receiver| async move {
            match receiver.recv().await {
                Ok(credentials) => Some((credentials, receiver)),
                Err(RecvError::Lagged(_)) => Some((T::default(), receiver)),
                Err(RecvError::Closed) => None,
            }
        })
        .boxed()
    }

    /// Waits for the credentials of the next round.
    async fn take(&self) -> BTreeSet<CredentialId> {
        self.has_unsent.notified().await;
        std::mem::take(&mut *lock(&self.unsent))
    }
}

/// Sends both kinds of message, until the replica stops.
pub(crate) async fn run(local: Arc<Local>) {
    tokio::join!(announce_waiting(&local), announce_turned_away(&local));
}

async fn announce_waiting(local: &Local) {
    loop {
        let mut by_owner = by_owner(local, local.readers.waiting.take().await);
        if let Some(own) = by_owner.remove(&local.me.replica) {
            local.readers.waiting.deliver(own);
        }
        let messages = by_owner.iter();
        join_all(messages.map(|(owner, ids)| send(local, *owner, ids, Vec::new()))).await;
        sleep(SEND_INTERVAL).await;
    }
}

async fn announce_turned_away(local: &Local) {
    loop {
        let credentials = local.readers.turned_away.take().await;
        let encoded = encode(&credentials);
        local.readers.turned_away.deliver(Arc::new(credentials));

        let mut others = Vec::from_iter(local.views.state().replicas.keys().copied());
        others.retain(|replica| *replica != local.me.replica);
        let others = others.into_iter();
        join_all(others.map(|replica| send(local, replica, &[], encoded.clone()))).await;
        sleep(SEND_INTERVAL).await;
    }
}

/// Asks the owner of a credential what holds back its mint. Replicas before release 0.2.0 do not
/// know this call.
pub(crate) async fn why_waiting(local: Arc<Local>, id: CredentialId) -> Option<String> {
    let state = local.views.state();
    let owner = owner_of(&state, state.credentials.get(&id)?.shard)?;
    if owner == local.me.replica {
        return local.readers.explain_wait(&id);
    }

    let request = wire::ExplainWaitRequest {
        envelope: local.peer_status.envelope(owner),
        credential: encode(&id).into(),
    };
    let mut client = local.client(owner).ok()?;
    let response = timeout(SEND_TIMEOUT, client.explain_wait(request)).await;
    response.ok()?.ok()?.into_inner().reason
}

fn by_owner(local: &Local, ids: BTreeSet<CredentialId>) -> BTreeMap<ReplicaId, Vec<CredentialId>> {
    let state = local.views.state();
    let mut by_owner: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for id in ids {
        let credential = state.credentials.get(&id);
        if let Some(owner) = credential.and_then(|credential| owner_of(&state, credential.shard)) {
            by_owner.entry(owner).or_default().push(id);
        }
    }
    by_owner
}

async fn send(local: &Local, replica: ReplicaId, waiting: &[CredentialId], turned_away: Vec<u8>) {
    let Ok(mut client) = local.client(replica) else {
        return;
    };

    let request = wire::AnnounceReadersRequest {
        envelope: local.peer_status.envelope(replica),
        credentials: encode(&waiting).into(),
        turned_away: turned_away.into(),
    };
    let sent = timeout(SEND_TIMEOUT, client.announce_readers(request)).await;
    if !matches!(sent, Ok(Ok(_))) {
        tracing::debug!(%replica, "cannot announce readers");
    }
}
