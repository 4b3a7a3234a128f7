//! Connections and DNS lookups that the clients of many sandboxes share.
//!
//! A shared agent runs one client per sandbox. These clients form groups, and each group
//! multiplexes its calls over one HTTP/2 connection per replica address.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use async_trait::async_trait;
use evermint_net::dns;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::follow::endpoints::EndpointAddress;
use crate::follow::failure::CallFailure;
use crate::follow::resolve::Resolve;
use crate::follow::shared_endpoint::SharedEndpoint;

/// Maximum number of clients in a group. Each has up to two streams open and sometimes sends a
/// report, and a replica allows 512 concurrent streams per connection.
const GROUP_MAX: usize = 128;
/// How long the result of a lookup is used.
const LOOKUP_AGE_MAX: Duration = Duration::from_secs(2);

/// How long a lookup may take before the known addresses are used.
const RENEWAL_WAIT: Duration = Duration::from_millis(600);

/// When a lookup began, and its result. All clients that wait for it share its error.
type Lookup = (
    Instant,
    Arc<OnceCell<Result<Vec<SocketAddr>, Arc<io::Error>>>>,
);

#[derive(Default)]
pub(crate) struct Pool {
    groups: Mutex<Vec<Weak<Group>>>,
    endpoints: Mutex<HashMap<EndpointAddress, Weak<SharedEndpoint>>>,
    lookups: Mutex<HashMap<(String, u16), Lookup>>,
    /// The result of each name's last successful lookup.
    known: Mutex<HashMap<(String, u16), Vec<SocketAddr>>>,
}

/// One connection to each endpoint. They close with the last client of the group.
#[derive(Default)]
pub(crate) struct Group(Mutex<HashMap<EndpointAddress, (Instant, Channel)>>);

impl Pool {
    /// Returns a group with room for one more client. Each client holds one `Arc`, so the strong
    /// count is its size.
    pub(crate) fn join(&self) -> Arc<Group> {
        let mut groups = self.groups.lock().unwrap_or_else(PoisonError::into_inner);
        groups.retain(|group| group.strong_count() > 0);
        let open = groups.iter().find(|group| group.strong_count() < GROUP_MAX);
        open.and_then(Weak::upgrade).unwrap_or_else(|| {
            let group = Arc::default();
            groups.push(Arc::downgrade(&group));
            group
        })
    }

    /// Returns what all clients share at `target`. It is forgotten when none of them knows that
    /// address any longer.
    pub(crate) fn endpoint(&self, target: EndpointAddress) -> Arc<SharedEndpoint> {
        let mut endpoints = self
            .endpoints
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        endpoints.retain(|_, endpoint| endpoint.strong_count() > 0);
        let known = endpoints.get(&target).and_then(Weak::upgrade);
        known.unwrap_or_else(|| {
            let endpoint = Arc::default();
            endpoints.insert(target, Arc::downgrade(&endpoint));
            endpoint
        })
    }
}

impl Group {
    /// Returns the group's channel to `target`, and creates it at first use. It is replaced only
    /// if it is older than `age_max`: its keep-alive pings detect a broken connection, and it then
    /// reconnects by itself. Clients that use the previous channel keep it.
    pub(crate) fn channel(
        &self,
        target: EndpointAddress,
        age_max: Duration,
        connect: impl FnOnce() -> Result<Channel, CallFailure>,
    ) -> Result<Channel, CallFailure> {
        let mut channels = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((created, channel)) = channels.get(&target)
            && created.elapsed() <= age_max
        {
            return Ok(channel.clone());
        }

        let channel = connect()?;
        channels.insert(target, (Instant::now(), channel.clone()));
        Ok(channel)
    }
}

impl Pool {
    /// Falls back on the known addresses, so that new sandboxes are admitted while DNS is down.
    async fn current_or_known(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let key = (host.to_owned(), port);
        let known = || self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let previous = known().get(&key).cloned();
        let limit = if previous.is_some() {
            RENEWAL_WAIT
        } else {
            dns::TIMEOUT
        };

        match dns::lookup(host, port, limit).await {
            Ok(addresses) => {
                known().insert(key, addresses.clone());
                Ok(addresses)
            }
            Err(error) => previous.ok_or_else(|| error.into()),
        }
    }
}

#[async_trait]
impl Resolve for Pool {
    /// Clients that ask for the same name at about the same time share one lookup.
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let (_, lookup) = {
            let mut lookups = self.lookups.lock().unwrap_or_else(PoisonError::into_inner);
            lookups.retain(|_, (began, _)| began.elapsed() < LOOKUP_AGE_MAX);
            let lookup = lookups.entry((host.to_owned(), port));
            lookup
                .or_insert_with(|| (Instant::now(), Arc::default()))
                .clone()
        };
        let look_up = || async { self.current_or_known(host, port).await.map_err(Arc::new) };
        lookup
            .get_or_init(look_up)
            .await
            .clone()
            .map_err(io::Error::other)
    }
}
