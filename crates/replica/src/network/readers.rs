//! Tells the owners of credentials that readers are waiting on this replica, outside of the log.
//!
//! These announcements only set the [priority](evermint_core::priority) of a mint, and a reader
//! repeats them. So they are not retried, and are dropped when there are too many.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::encoding::encode;
use evermint_core::failover::owner_of;
use evermint_core::id::{CredentialId, ReplicaId};
use evermint_proto::replica::v1 as wire;
use futures::future::join_all;
use futures::stream::{self, BoxStream, StreamExt as _};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, broadcast};
use tokio::time::{sleep, timeout};

use crate::local::Local;
use crate::mutex::lock;

/// Announcements are collected for this long between two rounds of messages.
const SEND_INTERVAL: Duration = Duration::from_millis(100);

/// Time limit of one message. An owner that hangs delays the next round by this much.
const SEND_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of credentials in one round.
const CREDENTIALS_MAX: usize = 16_384;

/// Number of received messages that the actors may be behind.
const RECEIVED_MAX: usize = 64;

/// The announcements that this replica sends and receives.
pub(crate) struct Announcements {
    unsent: Mutex<BTreeSet<CredentialId>>,
    has_unsent: Notify,
    received: broadcast::Sender<Vec<CredentialId>>,
}

impl Default for Announcements {
    fn default() -> Self {
        Self {
            unsent: Mutex::default(),
            has_unsent: Notify::new(),
            received: broadcast::Sender::new(RECEIVED_MAX),
        }
    }
}

impl Announcements {
    /// Adds a credential to the next round.
    pub(crate) fn add(&self, credential: &CredentialId) {
        let mut unsent = lock(&self.unsent);
        if unsent.len() < CREDENTIALS_MAX {
            unsent.insert(credential.clone());
        }
        self.has_unsent.notify_one();
    }

    /// Passes announcements on to this replica's actors.
    pub(crate) fn deliver(&self, credentials: Vec<CredentialId>) {
        // The actors may not run yet.
        let _ = self.received.send(credentials);
    }

    /// The announcements that are delivered from now on.
    pub(crate) fn subscribe(&self) -> BoxStream<'static, Vec<CredentialId>> {
        stream::unfold(self.received.subscribe(), |mut receiver| async move {
            match receiver.recv().await {
                Ok(credentials) => Some((credentials, receiver)),
                Err(RecvError::Lagged(_)) => Some((Vec::new(), receiver)),
                Err(RecvError::Closed) => None,
            }
        })
        .boxed()
    }
}

/// Sends the announcements to their owners, until the replica stops.
pub(crate) async fn run(local: Arc<Local>) {
    loop {
        local.readers.has_unsent.notified().await;
        let messages = take_by_owner(&local).into_iter();
        join_all(messages.map(|(owner, credentials)| send(&local, owner, credentials))).await;
        sleep(SEND_INTERVAL).await;
    }
}

fn take_by_owner(local: &Local) -> BTreeMap<ReplicaId, Vec<CredentialId>> {
    let unsent = std::mem::take(&mut *lock(&local.readers.unsent));
    let state = local.views.state();

    let mut by_owner: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for id in unsent {
        let credential = state.credentials.get(&id);
        if let Some(owner) = credential.and_then(|credential| owner_of(&state, credential.shard)) {
            by_owner.entry(owner).or_default().push(id);
        }
    }
    by_owner
}

async fn send(local: &Local, owner: ReplicaId, credentials: Vec<CredentialId>) {
    if owner == local.me.replica {
        return local.readers.deliver(credentials);
    }
    let Ok(mut client) = local.client(owner) else {
        return;
    };

    let request = wire::AnnounceReadersRequest {
        envelope: local.peer_status.envelope(owner),
        credentials: encode(&credentials).into(),
    };
    // Replicas before release 0.1.10 do not know this call.
    let sent = timeout(SEND_TIMEOUT, client.announce_readers(request)).await;
    if !matches!(sent, Ok(Ok(_))) {
        tracing::debug!(%owner, "cannot announce waiting readers");
    }
}
