//! The world of one run: places, network, issuers, and their current state. Operators, sandboxes
//! and nemeses share it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use evermint_harness::Idp;
use evermint_proto::v1::cluster_client::ClusterClient;
use evermint_proto::v1::{GetClusterStatusRequest, GetClusterStatusResponse};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Endpoint};

use crate::error::Error;
use crate::history::{Event, FaultId, Issuer, Place, Recorder};
use crate::issuer_proxy::IssuerProxies;
use crate::net::Network;
use crate::place::ReplicaHost;
use crate::sandbox::Contents;
use crate::settings::Settings;

/// Timeout of one call to one replica: longer than the replica's own timeout for a proposal.
const CALL_TIMEOUT: Duration = Duration::from_secs(7);
/// Connect timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval of [`World::until`].
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A credential that exists for the whole run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credential {
    /// The name of its provider.
    pub provider: String,
    /// Unique within the provider.
    pub key: String,
    /// Its client at the issuer.
    pub client: String,
    /// The issuer that mints it.
    pub issuer: Issuer,
    /// Whether a used refresh token still works: then a mint in doubt is resolved at once.
    pub replay_safe: bool,
}

/// The last observed state of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// The leader by the newest term.
    pub leader: Option<Place>,
    /// The newest term.
    pub term: u64,
    /// The status that each place returned; absent if it did not answer.
    pub statuses: Vec<Option<GetClusterStatusResponse>>,
}

/// Everything that the parts of a run share.
pub struct World {
    /// Settings of the run.
    pub settings: Settings,
    /// Writes the history.
    pub recorder: Arc<Recorder>,
    /// The network between the places.
    pub net: Network,
    /// The places: those of the initial members, then the spare ones.
    pub places: Vec<ReplicaHost>,
    /// The built-in issuer.
    pub strict: Idp,
    /// The independent issuer; a second built-in one if node is missing.
    pub real: Idp,
    /// Proxies to the strict issuer.
    pub strict_proxies: IssuerProxies,
    /// Proxies to the independent issuer.
    pub real_proxies: IssuerProxies,
    /// Credentials that are minted during the whole run.
    pub credentials: Vec<Credential>,
    /// The last observed state of the cluster.
    pub seen: watch::Sender<Seen>,
    pub(crate) channels: Vec<Channel>,
    pub(crate) claims: Claims,
    pub(crate) contents: Contents,
    /// Reads that were answered.
    pub(crate) reads: AtomicU64,
    /// Reads that no replica answered.
    pub(crate) failed_reads: AtomicU64,
    /// Current client secrets at the strict issuer, where they were changed.
    pub(crate) client_secrets: Mutex<BTreeMap<String, String>>,
    /// Secrets that must not appear in any file.
    pub(crate) secrets: Mutex<BTreeSet<String>>,
    /// Measurements that go on after their fault is over.
    pub(crate) aftermath: tokio::sync::Mutex<JoinSet<()>>,
    /// Failures that no check of the history would find.
    pub(crate) failed: Mutex<Vec<String>>,
}

impl World {
    /// Returns the connection to a replica, which may be down.
    pub fn channel(&self, place: Place) -> Channel {
        self.channels[place].clone()
    }

    /// Places whose replicas run and are not paused.
    pub fn up(&self) -> Vec<Place> {
        let up = self.places.iter().filter(|place| place.is_up());
        up.map(|place| place.place).collect()
    }

    /// The places of the initial members.
    pub fn members(&self) -> std::ops::Range<Place> {
        0..self.settings.replicas
    }

    /// The places that are empty at first.
    pub fn spares(&self) -> std::ops::Range<Place> {
        self.settings.replicas..self.places.len()
    }

    /// Returns the place of a Raft id.
    pub fn with_id(&self, id: u64) -> Option<Place> {
        let found = self.places.iter().find(|place| place.id() == Some(id));
        found.map(|place| place.place)
    }

    /// Returns the last observed leader.
    pub fn leader(&self) -> Option<Place> {
        self.seen.borrow().leader
    }

    /// Returns the leader's place if it is an initial member: others may be removed during a fault.
    pub fn leading_member(&self) -> Option<Place> {
        self.leader()
            .filter(|leader| self.members().contains(leader))
    }

    /// Returns the proxies to an issuer.
    pub fn issuer_proxies(&self, issuer: Issuer) -> &IssuerProxies {
        match issuer {
            Issuer::Strict => &self.strict_proxies,
            Issuer::Real => &self.real_proxies,
        }
    }

    /// Returns the handle of a running issuer.
    pub fn issuer(&self, issuer: Issuer) -> &Idp {
        match issuer {
            Issuer::Strict => &self.strict,
            Issuer::Real => &self.real,
        }
    }

    /// Returns the cluster status of one replica; `None` if it does not answer.
    pub async fn status(&self, place: Place) -> Option<GetClusterStatusResponse> {
        self.ask_status(place, false).await
    }

    /// Returns the cluster status of one replica with the hash of its state.
    pub async fn status_with_hash(&self, place: Place) -> Option<GetClusterStatusResponse> {
        self.ask_status(place, true).await
    }

    async fn ask_status(&self, place: Place, state_hash: bool) -> Option<GetClusterStatusResponse> {
        if !self.places[place].is_up() {
            return None;
        }
        let request = GetClusterStatusRequest {
            consistent: false,
            state_hash,
            ..Default::default()
        };
        let mut client = ClusterClient::new(self.channel(place));
        let answer = timeout(STATUS_TIMEOUT, client.get_cluster_status(request)).await;
        Some(answer.ok()?.ok()?.into_inner())
    }

    /// Repeats `probe` until it succeeds. While the condition is not met, `probe` returns a
    /// description of what it observed instead.
    ///
    /// # Errors
    /// [`Error::Timeout`] with the last description, after `bound`.
    pub async fn until<T, Look>(
        &self,
        what: &str,
        bound: Duration,
        mut probe: impl FnMut() -> Look,
    ) -> Result<T, Error>
    where
        Look: Future<Output = Result<T, String>>,
    {
        let started = Instant::now();
        loop {
            match probe().await {
                Ok(found) => return Ok(found),
                Err(why) if started.elapsed() > bound => {
                    return Err(Error::Timeout {
                        condition: what.to_owned(),
                        bound,
                        last_seen: why,
                    });
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Waits until the replicas of `places` all run, vote, follow one leader and are in contact
    /// with it, and every shard has an owner among the members.
    ///
    /// # Errors
    /// The missing condition, after `bound`.
    pub async fn wait_until_healthy(&self, places: &[Place], bound: Duration) -> Result<(), Error> {
        self.until("the cluster is well", bound, || async {
            let statuses = futures::future::join_all(places.iter().copied().map(|place| self.status(place))).await;
            let mut leaders = BTreeSet::new();
            for (place, status) in places.iter().zip(&statuses) {
                let status = status.as_ref().ok_or(format!("{place} does not answer"))?;
                let voters = status.replicas.iter().filter(|r| r.voter).count();
                let in_contact = status.staleness_ms.is_some_and(|ms| ms < 3_000);

                // The cluster keeps the number of voters odd.
                if status.unowned_shards > 0 || voters != (places.len() - 1) / 2 * 2 + 1 || !in_contact {
                    let members: Vec<_> = status.replicas.iter().map(|r| (r.id, r.voter)).collect();
                    return Err(format!(
                        "{place}: role {:?}, members {members:?}, {} shards without an owner, stale for {:?} ms",
                        status.role(),
                        status.unowned_shards,
                        status.staleness_ms,
                    ));
                }
                leaders.insert(status.leader);
            }
            match leaders.first() {
                Some(Some(_)) if leaders.len() == 1 => Ok(()),
                _ => Err(format!("leaders {leaders:?}")),
            }
        })
        .await
    }

    /// Records that a fault is about to be injected.
    pub fn fault(
        self: &Arc<Self>,
        family: &str,
        name: &str,
        replicas: &[Place],
        detail: impl Into<String>,
    ) -> Fault {
        let id = self.recorder.number();
        self.recorder.note(Event::FaultBegins {
            fault: id,
            family: family.to_owned(),
            name: name.to_owned(),
            replicas: replicas.to_vec(),
            detail: detail.into(),
        });
        Fault {
            id,
            recorder: Arc::clone(&self.recorder),
        }
    }

    /// Records a failure of the run that no check of the history would find.
    pub fn fail(&self, why: impl std::fmt::Display) {
        let why = why.to_string();
        evermint_harness::say(&format!("FAILED: {why}"));
        self.failed().push(why);
    }

    pub(crate) fn failed(&self) -> std::sync::MutexGuard<'_, Vec<String>> {
        self.failed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Claims places for a fault that makes their replicas unavailable. Returns `None` if a place
    /// is claimed already, if no majority of the members would stay unclaimed, or for a spare,
    /// which leaves soon.
    pub fn claim(self: &Arc<Self>, wanted: &[Place]) -> Option<Claim> {
        if wanted.iter().any(|place| self.spares().contains(place)) {
            return None;
        }
        let majority = self.settings.replicas / 2 + 1;
        let claimed_max = self.settings.replicas - majority;
        self.claims.take(wanted, claimed_max).then(|| Claim {
            places: wanted.to_vec(),
            world: Arc::clone(self),
        })
    }

    /// Claims the first of these places that is not claimed.
    pub fn claim_one(self: &Arc<Self>, of: &[Place]) -> Option<Claim> {
        of.iter().find_map(|place| self.claim(&[*place]))
    }

    /// Claims every initial place, as soon as none is claimed.
    pub async fn claim_all(self: &Arc<Self>, bound: Duration) -> Option<Claim> {
        let all: Vec<Place> = self.members().collect();
        let wait = async {
            loop {
                let freed = self.claims.freed.notified();
                if self.claims.is_free() && self.claims.take(&all, all.len()) {
                    return Claim {
                        places: all,
                        world: Arc::clone(self),
                    };
                }
                freed.await;
            }
        };
        timeout(bound, wait).await.ok()
    }
}

/// Places whose replicas are being made unavailable.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    taken: Mutex<BTreeSet<Place>>,
    freed: Notify,
}

impl Claims {
    fn taken(&self) -> std::sync::MutexGuard<'_, BTreeSet<Place>> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_free(&self) -> bool {
        self.taken().is_empty()
    }

    /// Claims all of `wanted` or none. Fails if one is taken, or if more than `claimed_max` places
    /// would be.
    fn take(&self, wanted: &[Place], claimed_max: usize) -> bool {
        let mut taken = self.taken();
        let free = wanted.iter().all(|place| !taken.contains(place));
        let fits = free && taken.len() + wanted.len() <= claimed_max;
        if fits {
            taken.extend(wanted);
        }
        fits
    }
}

/// Places that belong to one nemesis until this is dropped.
pub struct Claim {
    /// The claimed places.
    pub places: Vec<Place>,
    world: Arc<World>,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.world
            .claims
            .taken()
            .retain(|place| !self.places.contains(place));
        self.world.claims.freed.notify_waiters();
    }
}

/// A recorded fault; it ends when this is dropped.
#[derive(Debug)]
pub struct Fault {
    /// Its number.
    pub id: FaultId,
    recorder: Arc<Recorder>,
}

impl Fault {
    /// Records that the fault took effect.
    pub fn took_effect(&self, evidence: impl Into<String>) {
        self.recorder.note(Event::FaultTookEffect {
            fault: self.id,
            evidence: evidence.into(),
        });
    }

    /// Records that the fault did not take effect.
    pub fn missed(&self, why: impl std::fmt::Display) {
        self.recorder.note(Event::FaultMissed {
            fault: self.id,
            why: why.to_string(),
        });
    }
}

impl Drop for Fault {
    fn drop(&mut self) {
        self.recorder.note(Event::FaultEnds { fault: self.id });
    }
}

/// Creates lazy connections to every place.
pub(crate) fn channels(net: &Network, places: usize) -> Vec<Channel> {
    let channel = |place| {
        Endpoint::from_shared(format!("http://{}", net.api(place)))
            .expect("a URL")
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(CALL_TIMEOUT)
            .http2_keep_alive_interval(Duration::from_secs(2))
            .keep_alive_timeout(Duration::from_secs(2))
            .connect_lazy()
    };
    (0..places).map(channel).collect()
}
