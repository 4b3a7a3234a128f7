//! Membership changes under load: two empty replicas join the cluster, and are removed again.
//!
//! They run at the *spare* places, addresses and directories that are otherwise unused. This
//! *nemesis* (fault injector) takes turns with the process faults, so that no disk is replaced
//! meanwhile.

use std::sync::Arc;
use std::time::Duration;

use evermint_proto::v1::RemoveReplicaRequest;
use evermint_proto::v1::cluster_client::ClusterClient;
use tokio::time::sleep;

use super::{Injected, Missed, Nemesis};
use crate::history::Place;
use crate::rng::SeededRng;
use crate::world::World;

/// Further replicas are standbys.
const VOTERS_MAX: usize = 5;
/// How long a replica may take to become a voter, or to be removed.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the larger cluster stays.
const LARGER_CLUSTER_DURATION: std::ops::Range<Duration> =
    Duration::from_secs(2)..Duration::from_secs(15);

/// Every nemesis of this family.
pub fn all() -> Vec<Box<dyn Nemesis>> {
    vec![Box::new(GrowAndShrink)]
}

/// Two replicas join, one after the other or at once; then they are removed while they run.
struct GrowAndShrink;

#[async_trait::async_trait]
impl Nemesis for GrowAndShrink {
    fn family(&self) -> &'static str {
        "membership"
    }

    fn name(&self) -> &'static str {
        "two join and leave"
    }

    fn weight(&self) -> u32 {
        4
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let spares: Vec<Place> = world.spares().collect();
        let fault = world.fault(self.family(), self.name(), &spares, "");
        for place in &spares {
            world.places[*place].may_end(true);
            world.places[*place].start(&world.net);
        }
        let mut ids = Vec::new();
        for place in &spares {
            ids.push(joined(world, *place).await?);
        }
        fault.took_effect(format!("they are members now, with the ids {ids:?}"));
        sleep(rng.time(&LARGER_CLUSTER_DURATION)).await;
        let mut leaving: Vec<(Place, u64)> = spares.into_iter().zip(ids).collect();
        rng.shuffle(&mut leaving);
        for (place, id) in leaving {
            removed(world, id).await?;
            world.places[place].kill();
            world.places[place]
                .wipe()
                .map_err(|e| Missed(format!("the disk of replica {place}: {e}")))?;
        }
        all_vote(world).await?;
        Ok(Injected::Yes)
    }
}

/// Waits until the cluster has its usual number of voters. If a spare has taken the vote of a failed
/// replica, its removal leaves a single voter until that replica is back.
async fn all_vote(world: &Arc<World>) -> Result<(), Missed> {
    let voting = world.until("all replicas vote", MEMBERSHIP_TIMEOUT, || async {
        let leader = world.leader().ok_or("no leader")?;
        let status = world.status(leader).await.ok_or("it does not answer")?;
        match status.replicas.iter().filter(|r| r.voter).count() {
            voters if voters >= world.settings.replicas => Ok(()),
            voters => Err(format!("only {voters} vote")),
        }
    });
    Ok(voting.await?)
}

/// Waits until the replica at `place` is a voter, or a standby of a cluster that has enough voters.
/// Returns its id.
async fn joined(world: &Arc<World>, place: Place) -> Result<u64, Missed> {
    let joined = world
        .until("a replica joins", MEMBERSHIP_TIMEOUT, || async {
            let status = world.status(place).await.ok_or("it does not answer")?;
            let mut members = status.replicas.iter();
            let may_stand_by = world.settings.replicas >= VOTERS_MAX && status.leader.is_some();
            if members.any(|r| r.id == status.replica && (r.voter || may_stand_by)) {
                Ok(status.replica)
            } else {
                Err(format!("replica {} does not vote", status.replica))
            }
        })
        .await;
    Ok(joined?)
}

/// Removes a replica, and waits until no other replica lists it as a member.
async fn removed(world: &Arc<World>, id: u64) -> Result<(), Missed> {
    let removed = world
        .until("a replica is removed", MEMBERSHIP_TIMEOUT, || async {
            // If the first request succeeded without an answer, the repeated one fails.
            let ask = |channel| {
                let request = RemoveReplicaRequest {
                    replica: id,
                    allow_single_voter: true,
                    give_up_grants: true,
                };
                let mut client = ClusterClient::new(channel);
                async move { client.remove_replica(request).await }
            };
            let _ = world.ask_any_replica(ask).await;
            let leader = world.leader().ok_or("no leader")?;
            let status = world.status(leader).await.ok_or("it does not answer")?;
            if status.replicas.iter().any(|r| r.id == id) {
                Err(format!("{id} is still a member"))
            } else {
                Ok(())
            }
        })
        .await;
    Ok(removed?)
}
