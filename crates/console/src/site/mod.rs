//! One listener of the console, and what it remembers between requests.

pub(crate) mod expiring;
pub(crate) mod guard;
pub(crate) mod listener;
pub(crate) mod memory;
pub(crate) mod openid;
mod scheme;
pub(crate) mod sessions;

use std::sync::{Arc, OnceLock};

use evermint_core::port::StateView;
use evermint_gateway::LocalApi;
use evermint_minter::HttpMinter;
use memory::FormMemory;
use openid::{Logins, OpenId};
pub(crate) use scheme::Scheme;
use sessions::Sessions;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// The parts of a replica that the pages use.
pub struct Replica {
    /// Its state.
    pub view: Arc<dyn StateView>,
    /// Its API.
    pub api: LocalApi,
    /// Redeems the codes of logins.
    pub minter: Arc<HttpMinter>,
    /// The provider for logins, if there is one.
    pub openid: Option<OpenId>,
}

/// The replica, as soon as it has started.
pub type ReplicaSlot = Arc<OnceLock<Replica>>;

/// The state of all handlers.
pub(crate) type Site = Arc<Console>;

/// The state of one listener. The two listeners share no sessions, so a cookie from the one without
/// TLS is not valid on the other.
pub(crate) struct Console {
    pub(crate) scheme: Scheme,
    replica: ReplicaSlot,
    pub(crate) sessions: Sessions,
    pub(crate) logins: Logins,
    pub(crate) forms: FormMemory,
    pub(crate) closed: CancellationToken,
}

impl Console {
    pub(crate) fn new(scheme: Scheme, replica: ReplicaSlot, closed: CancellationToken) -> Self {
        Self {
            scheme,
            replica,
            sessions: Sessions::new(scheme),
            logins: Logins::new(openid::LOGIN_TIME),
            forms: FormMemory::default(),
            closed,
        }
    }

    pub(crate) fn replica(&self) -> Result<&Replica, Status> {
        let starting = || Status::unavailable("the replica is starting");
        self.replica.get().ok_or_else(starting)
    }
}
