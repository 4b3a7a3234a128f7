//! Creates the data directory of a new cluster with one replica: empty, from a backup, or from the
//! data directory of a remaining replica of another cluster.
//!
//! The new cluster has a new id, so it refuses the replicas of the old one. The identity is written
//! last: a replica does not use an incomplete directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;

use evermint_core::apply::{Restart, Restarted, restart, suspend_access};
use evermint_core::id::{InstallationId, ReplicaId};
use evermint_core::port::Clock as _;
use evermint_core::state::State;
use openraft::Membership;

use crate::config::{CACHE_BYTES, Config};
use crate::error::Error;
use crate::raft::stored::StoredLogId;
use crate::raft::{LogId, Peer, SnapshotMeta, StoredMembership};
use crate::storage::disk::{self, DataDir, FILES};
use crate::storage::durable::{Hold, create_dir, remove};
use crate::storage::format::{CHECKPOINT, GUARD, IDENTITY, LOST_DATA};
use crate::storage::identity::{ClusterId, DiskIdentity, Member};
use crate::storage::inspect::{copy_files, whole_state};
use crate::storage::legacy;
use crate::storage::log::scan::Head;
use crate::storage::salvage::Salvage;
use crate::storage::state::checkpoint::Checkpoint;
use crate::storage::state::rebuild::StoreHome;
use crate::time::clock::{SharedClock, SystemClock};

/// The copy of the remaining replica's files, below the new data directory.
const COPY: &str = "recovery";
const USED: &str = "was used before: give a new directory";
/// The first entry of the new log, which stands for the whole history before the restart.
const BEGIN: StoredLogId = StoredLogId {
    term: 0,
    leader: 0,
    index: 0,
};

/// Creates the data directory of a new, empty cluster. The replica starts the cluster at its next
/// start.
///
/// # Errors
/// [`Error::Config`] if a cluster has used the directory before.
pub async fn init(data_dir: &Path) -> Result<(), Error> {
    let disk = DataDir::open(data_dir, CACHE_BYTES, clock()).await?;
    let mut identity = disk.identity;
    if identity.member.is_some() {
        return Err(unusable(data_dir, USED));
    }
    identity.member = Some(identity.first_replica());
    identity.write(&data_dir.join(IDENTITY))?;
    let closed = disk.hold.released();
    drop(disk);
    closed.await;
    Ok(())
}

fn clock() -> SharedClock {
    SharedClock::new(Arc::new(SystemClock))
}

fn unusable(data_dir: &Path, problem: &str) -> Error {
    Error::Config(format!("{} {problem}", data_dir.display()))
}

/// Creates the data directory `config.data_dir` of a new cluster with `state`.
///
/// # Errors
/// [`Error::Config`] if the directory was used before.
pub async fn restore(config: &Config, state: State) -> Result<Restarted, Error> {
    begin(config, state, None, suspend_access).await
}

/// The result of [`Survivor::recover`].
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The new cluster.
    pub restarted: Restarted,
    /// What it may lack because the directory was damaged, in words.
    pub missing: Vec<String>,
}

/// What is intact in the data directory of a remaining replica.
#[derive(Debug)]
pub struct Survivor {
    replica: ReplicaId,
    state: State,
    missing: Vec<String>,
}

impl Survivor {
    /// Reads the data directory `path`, which does not change, and checks that the configured key
    /// decrypts its data. Needs room for a temporary copy in `config.data_dir`, and leaves nothing
    /// there.
    ///
    /// # Errors
    /// Errors of either directory; [`Error::Config`] for a wrong key.
    pub async fn read(config: &Config, path: &Path) -> Result<Self, Error> {
        let identity = DiskIdentity::from_directory(path)?;
        let identity =
            identity.ok_or_else(|| unusable(path, "is not the data directory of a replica"))?;
        let member = identity.member.filter(|_| !identity.left);
        let member = member.ok_or_else(|| unusable(path, "does not belong to a cluster yet"))?;

        let existed = config.data_dir.exists();
        let copy = config.data_dir.join(COPY);
        remove(&copy)?;
        create_dir(&copy)?;
        let read = intact_state(path, &copy, identity.installation).await;
        remove(&copy)?;
        if !existed {
            fs::remove_dir(&config.data_dir).map_err(Error::io("remove the temporary copy"))?;
        }

        let (state, mut missing) = read?;
        if state.meta.settings.is_none() && !missing.is_empty() {
            return Err(unusable(
                path,
                "has no intact copy of the state: use another replica's directory, or `evermint \
                 cluster restore BACKUP --data-dir NEW_DIR`",
            ));
        }
        config.keyring.follow(&state)?;

        if path.join(LOST_DATA).exists() {
            missing.push(
                "this replica had lost data and had not caught up yet; if possible, recover from \
                 another replica's directory"
                    .to_owned(),
            );
        }
        Ok(Self {
            replica: member.replica,
            state,
            missing,
        })
    }

    /// Creates the data directory `config.data_dir` of a new cluster.
    ///
    /// The replica keeps its id, so that its mint journal stays valid; the caller has to copy the
    /// journal first.
    ///
    /// # Errors
    /// [`Error::Config`] if the directory was used before.
    pub async fn recover(self, config: &Config) -> Result<Recovered, Error> {
        let restarted = begin(config, self.state, Some(self.replica), suspend_access).await?;
        let missing = self.missing;
        Ok(Recovered { restarted, missing })
    }
}

/// Reads the newest intact state of the data directory `survivor`, through a copy in `copy`. Also
/// returns descriptions of what may be missing.
async fn intact_state(
    survivor: &Path,
    copy: &Path,
    installation: InstallationId,
) -> Result<(State, Vec<String>), Error> {
    if legacy::is_used(survivor) && survivor.join(GUARD).exists() {
        return Ok((whole_state(survivor, copy).await?, Vec::new()));
    }
    copy_files(survivor, copy).await?;
    let home = StoreHome {
        data_dir: copy.to_owned(),
        installation,
        cache: CACHE_BYTES,
        hold: Hold::default(),
    };
    disk::blocking(move || {
        let read = || Salvage::read(&home)?.into_state();
        // sled may hang on what a power cut has left, so it is opened only if the other files are
        // not enough.
        let (store, aside) = (home.path(), home.data_dir.join("aside"));
        let has_store = fs::rename(&store, &aside).is_ok();
        let (state, missing) = read()?;
        if missing.is_empty() || !has_store {
            return Ok((state, missing));
        }
        fs::rename(&aside, &store).map_err(Error::io("move the copy of the state store"))?;
        Ok(read()?)
    })
    .await
}

/// Turns `state` into that of a new cluster, and writes its data directory. `adjust` can change the
/// state before it is written.
pub(crate) async fn begin(
    config: &Config,
    mut state: State,
    survivor: Option<ReplicaId>,
    adjust: impl FnOnce(&mut State, &mut Restarted),
) -> Result<Restarted, Error> {
    if state.meta.settings.is_none() {
        return Err(Error::Config("there is no cluster in it yet".to_owned()));
    }
    let path = &config.data_dir;
    if FILES.iter().any(|name| path.join(name).exists()) {
        return Err(unusable(path, USED));
    }

    let mut identity = DiskIdentity::new();
    let peer_address = config.peer_address.clone();
    let how = Restart {
        installation: identity.installation,
        peer_address: peer_address.unwrap_or_else(|| config.listen.to_string()),
        api_address: config.api_address.clone(),
        survivor,
    };
    let mut restarted = restart(&mut state, &how, SystemClock.read().date());
    adjust(&mut state, &mut restarted);
    identity.member = Some(Member {
        cluster: ClusterId(identity.installation.0),
        replica: restarted.replica,
    });

    let path = path.clone();
    let me = Peer::new(how.peer_address);
    let writing = tokio::task::spawn_blocking(move || write(&path, &identity, me, &state));
    let written = writing.await;
    written.map_err(|e| Error::Stopped(e.to_string()))??;
    Ok(restarted)
}

fn write(path: &Path, identity: &DiskIdentity, me: Peer, state: &State) -> Result<(), Error> {
    let id = identity.member.map_or(0, |member| member.replica.0);
    let members = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, me)]))
        .expect("the only voter is a node");
    let begin = LogId::from(BEGIN);
    let meta = SnapshotMeta {
        last_log_id: Some(begin),
        last_membership: StoredMembership::new(Some(begin), members),
    };

    create_dir(path)?;
    let (hold, installation) = (Hold::lock(path)?, identity.installation);
    Checkpoint::new(&path.join(CHECKPOINT), installation, hold.clone()).write(&meta, state)?;
    let head = Head {
        installation,
        vote: None,
        purged: Some(BEGIN),
    };
    disk::create(path, &head)?;
    identity.write(&path.join(IDENTITY))
}
