//! Replicas of two versions run together under load; new features start when all have the new
//! version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use evermint_harness::{Admin, Cluster, Options, eventually, evermint, evermint_failpoints, say};
use evermint_proto::v1::cluster_client::ClusterClient;
use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::{
    ChangeSettingsRequest, CreateProviderRequest, GetClusterStatusRequest, UpdateProviderRequest,
};
use tokio::runtime::Handle;
use tokio::sync::RwLock;
use tokio::task::JoinHandle;
use tonic::{Code, Status};

use super::cold_restart::list;

const WRITERS: usize = 8;
/// Writes that have to be acknowledged in each step.
const WRITES: u64 = 100;
const BOUND: Duration = Duration::from_secs(40);

#[tokio::test(flavor = "multi_thread")]
async fn two_versions_run_together_and_can_go_back_until_all_are_new() {
    let mut cluster = Cluster::start(Options::default()).await;
    let load = Load::start(cluster.admin());
    let next = evermint_failpoints();

    // Upgrade, downgrade, and upgrade again; a feature of the new version has to wait.
    for (n, binary, newest) in [(0, next, 0), (1, next, 1), (0, evermint(), 1), (0, next, 0)] {
        cluster.terminate(n, BOUND);
        cluster.start_one_of(n, binary);
        cluster.ready(BOUND).await;
        load.goes_on().await;
        let refused = use_new_feature(&cluster, newest).await;
        let refused = refused.expect_err("one replica is old");
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused:?}");
        equal_states(&cluster, &load).await;
    }

    cluster.terminate(2, BOUND);
    cluster.start_one_of(2, next);
    cluster.ready(BOUND).await;
    eventually("the new feature works", BOUND, async || {
        let used = use_new_feature(&cluster, 2).await;
        used.map_err(|status| status.to_string())
    })
    .await;
    load.goes_on().await;
    equal_states(&cluster, &load).await;

    // A downgrade is impossible now, and the old version reports the reason.
    cluster.terminate(0, BOUND);
    let said = cluster.refused(0);
    assert!(said.contains("newer version of Evermint"), "{said}");
    cluster.start_one_of(0, next);
    cluster.ready(BOUND).await;
    load.goes_on().await;
    equal_states(&cluster, &load).await;

    let written = load.stop().await;
    cluster.caught_up().await;
    for n in 0..cluster.len() {
        let providers = list(cluster.admin(), n).await;
        let there = providers
            .iter()
            .map(|p| (p.name.clone(), p.config["x-n"].clone()));
        assert_eq!(there.collect::<BTreeMap<_, _>>(), written, "replica {n}");
    }
}

/// Writers that use all replicas at the same time.
struct Load {
    acknowledged: Arc<AtomicU64>,
    /// Whether the writers go on. They pause while it is locked.
    runs: Arc<RwLock<bool>>,
    writers: Vec<JoinHandle<(String, String)>>,
}

impl Load {
    fn start(admin: &Admin) -> Self {
        let (acknowledged, runs) = (Arc::default(), Arc::new(RwLock::new(true)));
        let start = |n| {
            let (admin, runs) = (admin.clone(), Arc::clone(&runs));
            let acknowledged = Arc::clone(&acknowledged);
            // The future of a call to any replica is not `Send`.
            tokio::task::spawn_blocking(move || {
                Handle::current().block_on(write(admin, n, runs, acknowledged))
            })
        };
        let writers = (0..WRITERS).map(start).collect();
        Self {
            acknowledged,
            runs,
            writers,
        }
    }

    /// Waits for more acknowledged writes.
    async fn goes_on(&self) {
        let before = self.acknowledged.load(Ordering::Relaxed);
        eventually("writes go on", BOUND, async || {
            let more = self.acknowledged.load(Ordering::Relaxed) - before;
            (more >= WRITES).then_some(()).ok_or(format!("{more}"))
        })
        .await;
    }

    /// Returns the last value of each writer's setting.
    async fn stop(self) -> BTreeMap<String, String> {
        *self.runs.write().await = false;
        let mut written = BTreeMap::new();
        for writer in self.writers {
            written.extend([writer.await.expect("a writer does not panic")]);
        }
        let n = self.acknowledged.load(Ordering::Relaxed);
        say(&format!("{n} acknowledged writes"));
        written
    }
}

/// Counts up a setting of one provider. Every write has to succeed on some replica.
async fn write(
    admin: Admin,
    writer: usize,
    runs: Arc<RwLock<bool>>,
    acknowledged: Arc<AtomicU64>,
) -> (String, String) {
    let name = format!("writer-{writer}");
    let create = CreateProviderRequest {
        name: name.clone(),
        r#type: "generic-oauth2".to_owned(),
        ..CreateProviderRequest::default()
    };
    let call = async |channel| {
        let mut client = ProvidersClient::new(channel);
        client.create_provider(create.clone()).await
    };
    match admin.attempt(call).await {
        Ok(_) => {}
        // The answer to the first try was lost.
        Err(status) if status.code() == Code::AlreadyExists => {}
        Err(status) => panic!("{name}: {status:?}"),
    }
    for n in 1.. {
        let value = n.to_string();
        let update = UpdateProviderRequest {
            name: name.clone(),
            config: [("x-n".to_owned(), value.clone())].into(),
            ..UpdateProviderRequest::default()
        };
        let call = async |channel| {
            let mut client = ProvidersClient::new(channel);
            client.update_provider(update.clone()).await
        };
        let runs = runs.read().await;
        admin.call("update provider", call).await;
        acknowledged.fetch_add(1, Ordering::Relaxed);
        if !*runs {
            return (name, value);
        }
    }
    unreachable!("numbers do not end")
}

/// Sets a setting that only the next version has, through a replica with that version.
async fn use_new_feature(cluster: &Cluster, replica: usize) -> Result<(), Status> {
    let mut client = ClusterClient::new(cluster.admin().on(replica));
    let changes = [("next".to_owned(), 7)].into();
    let request = ChangeSettingsRequest { changes };
    client.change_settings(request).await.map(drop)
}

/// Waits until all replicas are at the same log position, and compares their states.
async fn equal_states(cluster: &Cluster, load: &Load) {
    let _paused = load.runs.write().await;
    eventually("equal states", BOUND, async || {
        let mut hashes: BTreeMap<u64, BTreeSet<String>> = BTreeMap::new();
        for n in 0..cluster.len() {
            let request = GetClusterStatusRequest {
                consistent: true,
                state_hash: true,
                ..Default::default()
            };
            let mut client = ClusterClient::new(cluster.admin().on(n));
            let status = client.get_cluster_status(request).await;
            let status = status.map_err(|status| status.to_string())?.into_inner();
            hashes
                .entry(status.position)
                .or_default()
                .insert(status.state_hash);
        }
        match hashes.values().next() {
            Some(all) if hashes.len() == 1 => {
                assert_eq!(all.len(), 1, "states differ: {hashes:?}");
                Ok(())
            }
            _ => Err(format!("{hashes:?}")),
        }
    })
    .await;
}
