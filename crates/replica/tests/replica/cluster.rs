//! Three replicas: writes, loss of the leader, restarts, forwarding, reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use evermint_core::command::{
    Answer, AssignShards, Command, CreateProvider, DeleteProvider, Proposal, Refusal,
    UpdateProvider,
};
use evermint_core::encoding::{decode, encode};
use evermint_core::id::{Position, ProviderId, ReplicaId, RequestId, SessionId, ShardId};
use evermint_core::port::{Clock, ProposeError, Proposer, StateView, Touched};
use evermint_core::record::Key;
use evermint_core::time::Clocks;
use evermint_proto::replica::v1 as wire;
use evermint_proto::replica::v1::admission_client::AdmissionClient;
use evermint_replica::{Config, Error, MemberStatus, Node, RaftTiming, SystemClock};
use futures::StreamExt;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use crate::support::*;

#[tokio::test(flavor = "multi_thread")]
async fn writes_survive_the_loss_of_the_leader_and_its_return() {
    let mut cluster = cluster(3).await;
    for id in 0..10 {
        write(&cluster[id as usize % 3].1, id).await;
    }
    let lost = leader(&cluster).await;
    let (home, node) = cluster.remove(lost);
    node.shutdown().await;
    drop(node);
    for id in 10..20 {
        write(&cluster[id as usize % 2].1, id).await;
    }
    let back = home.restart().await;
    cluster.push((home, back));
    all_members(cluster.iter().map(|(_, node)| node)).await;
    all_equal(cluster.iter().map(|(_, node)| node)).await;
    for (_, node) in &cluster {
        assert!((0..20).all(|id| has(node, id)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_stopped_goes_on_with_equal_states_and_needs_no_list_of_peers() {
    let cluster = cluster(3).await;
    let mut written = Position(0);
    for id in 0..30 {
        written = write(&cluster[id as usize % 3].1, id).await.position;
    }
    let ids: Vec<_> = cluster.iter().map(|(_, n)| n.identity()).collect();
    let mut homes = Vec::new();
    for (home, node) in cluster {
        assert!(node.reached(written, BOUND).await);
        node.shutdown().await;
        homes.push(home);
    }
    let starts = homes.iter().map(|home| home.restart());
    let nodes = futures::future::join_all(starts).await;
    // The replica that stopped first may lack later writes of the others (the shards without it),
    // but nothing that it had applied itself.
    for node in &nodes {
        assert!((0..30).all(|id| has(node, id)), "from the disk alone");
    }
    for (node, (id, session)) in nodes.iter().zip(ids) {
        assert_eq!(node.identity().0, id);
        assert_ne!(node.identity().1, session, "a new session");
    }
    write(&nodes[1], 30).await;
    all_equal(&nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proposal_that_arrives_twice_is_applied_once() {
    let cluster = cluster(3).await;
    let leader = &cluster[leader(&cluster).await].1;
    let proposal = Proposal {
        by: None,
        request: RequestId(77),
        command: create(1),
    };
    let first = send(leader, &proposal).await.unwrap().unwrap();
    let second = send(leader, &proposal).await.unwrap().unwrap();
    assert!(first.outcome.is_ok());
    assert_eq!(first, second);
    let other = leader.propose(create(1)).await.unwrap();
    assert!(
        matches!(other.outcome, Err(Refusal::AlreadyExists(_))),
        "{other:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_may_not_propose_what_is_for_the_leader_alone() {
    let cluster = cluster(3).await;
    let place = leader(&cluster).await;
    let assign = |request| Proposal {
        by: None,
        request: RequestId(request),
        command: Command::AssignShards(AssignShards {
            based_on: 0,
            moves: vec![(ShardId(0), ReplicaId(1), SessionId(1))],
        }),
    };
    let refused = send(&cluster[place].1, &assign(1)).await.unwrap_err();
    assert!(refused.contains("leader"), "{refused}");
    // A forwarded proposal is not forwarded again by a replica that does not lead.
    let create = Proposal {
        by: None,
        request: RequestId(2),
        command: create(1),
    };
    let follower = &cluster[(place + 1) % 3].1;
    assert_eq!(send(follower, &create).await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_for_another_replica_or_cluster_is_refused() {
    let cluster = cluster(1).await;
    let node = &cluster[0].1;
    let (channel, hello) = hello(node).await;
    let mut other = hello.cluster.to_vec();
    other[0] ^= 1;
    for (what, cluster, to) in [
        ("replica", hello.cluster, 2),
        ("cluster", other.into(), hello.replica),
    ] {
        let mut client = member(&channel, &keyring(), (&cluster, 1, to));
        let envelope = envelope(&cluster, 1, to);
        let refused = client.read_index(wire::ReadIndexRequest { envelope }).await;
        assert_eq!(
            refused.unwrap_err().code(),
            Code::FailedPrecondition,
            "{what}"
        );
    }
}

async fn hello(node: &Node) -> (Channel, wire::HelloResponse) {
    let address = format!("http://{}", node.peer_address());
    let channel = Endpoint::from_shared(address).unwrap().connect_lazy();
    let mut client = AdmissionClient::new(channel.clone());
    let hello = client.hello(wire::HelloRequest::default()).await.unwrap();
    (channel, hello.into_inner())
}

/// Sends a proposal as a peer would. `None` means that the replica does not lead.
async fn send(node: &Node, proposal: &Proposal) -> Result<Option<Answer>, String> {
    use wire::proposal_outcome::Result as Proposed;
    let (channel, hello) = hello(node).await;
    let (cluster, replica) = (&hello.cluster, hello.replica);
    let mut client = member(&channel, &keyring(), (cluster, replica, replica));
    let request = wire::ProposeRequest {
        envelope: envelope(cluster, replica, replica),
        proposals: vec![encode(proposal).into()],
    };
    let mut response = client.propose(request).await.unwrap().into_inner();
    match response.outcomes.remove(0).result.unwrap() {
        Proposed::Answer(answer) => Ok(Some(decode(&answer).unwrap())),
        Proposed::NotLeader(_) => Ok(None),
        Proposed::Refused(problem) => Err(problem),
        Proposed::Unknown(problem) => panic!("{problem}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_only_command_is_not_forwarded() {
    let cluster = cluster(3).await;
    let place = leader(&cluster).await;
    let follower = &cluster[(place + 1) % 3].1;
    let assign = Command::AssignShards(AssignShards {
        based_on: 0,
        moves: vec![(ShardId(0), ReplicaId(1), SessionId(1))],
    });
    let refused = follower.propose(assign).await;
    assert!(
        matches!(refused, Err(ProposeError::Unavailable(_))),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_index_contains_every_write_that_was_answered_before() {
    let cluster = cluster(3).await;
    for id in 0..20 {
        let (writer, reader) = (
            &cluster[id as usize % 3].1,
            &cluster[(id as usize + 1) % 3].1,
        );
        let answer = write(writer, id).await;
        let index = reader.read_index().await.unwrap();
        assert!(index >= answer.position);
        assert!(reader.reached(index, BOUND).await);
        assert!(has(reader, id));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_without_a_quorum_grows_stale_and_takes_no_writes() {
    let mut cluster = cluster(3).await;
    let (_, alone) = cluster.remove(0);
    until("it is fresh", || async {
        (alone.staleness()? < Duration::from_secs(1)).then_some(())
    })
    .await;
    let position = alone.state().meta.position;
    for (_, node) in &cluster {
        node.shutdown().await;
    }
    until("it is stale", || async {
        (alone.staleness()? > Duration::from_secs(2)).then_some(())
    })
    .await;
    let (read, written) = tokio::join!(alone.read_index(), alone.propose(create(1)));
    assert!(read.is_err() && written.is_err());
    assert!(alone.state().meta.position >= position, "reads go on");
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_are_streamed_on_every_replica() {
    let cluster = cluster(3).await;
    let mut streams: Vec<_> = cluster.iter().map(|(_, node)| node.changes()).collect();
    let answer = write(&cluster[0].1, 7).await;
    for stream in &mut streams {
        let seen = async {
            while let Some(change) = stream.next().await {
                let touched = match &change.touched {
                    Touched::Keys(keys) => keys.iter().any(|k| matches!(k, Key::Provider(_))),
                    Touched::Everything => true,
                };
                if touched && change.state.meta.position >= answer.position {
                    return;
                }
            }
            panic!("the stream ended");
        };
        tokio::time::timeout(BOUND, seen).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_are_shared_and_move_when_a_replica_is_lost_or_drained() {
    let cluster = cluster(3).await;
    let nodes: Vec<_> = cluster.iter().map(|(_, node)| node).collect();
    let owners = |node: &Node| {
        let state = node.state();
        let sessions: std::collections::BTreeSet<_> = state
            .shards
            .values()
            .map(|a| (a.replica, a.session))
            .collect();
        (state.shards.len(), sessions)
    };
    let all: std::collections::BTreeSet<_> = nodes.iter().map(|n| n.identity()).collect();
    until("all own shards", || async {
        (owners(nodes[0]) == (16, all.clone())).then_some(())
    })
    .await;
    let place = leader(&cluster).await;
    let (drained, lost) = (nodes[(place + 1) % 3], nodes[(place + 2) % 3]);
    drained.drain().await;
    let mut left = all.clone();
    left.remove(&drained.identity());
    until("the drained one owns none", || async {
        (owners(nodes[place]) == (16, left.clone())).then_some(())
    })
    .await;
    // Both others are needed for a quorum: the lost one is stopped, the draining one still votes.
    left.remove(&lost.identity());
    lost.shutdown().await;
    until("the leader owns all", || async {
        (owners(nodes[place]) == (16, left.clone())).then_some(())
    })
    .await;
    let (state, (leader, _)) = (nodes[place].state(), nodes[place].identity());
    assert_eq!(
        state
            .shards
            .values()
            .filter(|shard| shard.replica == leader)
            .count(),
        16
    );
    assert!(nodes[place].disk_bytes() > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_proposals_share_log_entries() {
    let cluster = cluster(3).await;
    let before = cluster[0].1.status();
    let writes = (0..200_u128).map(|id| write(&cluster[id as usize % 3].1, id));
    futures::future::join_all(writes).await;
    let place = leader(&cluster).await;
    let after = cluster[place].1.status();
    let entries = after.log.last.unwrap() - before.log.last.unwrap();
    assert!(entries < 150, "{entries} entries for 200 proposals");
    all_equal(cluster.iter().map(|(_, node)| node)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_is_too_long_is_refused_at_once() {
    let cluster = cluster(1).await;
    let Command::CreateProvider(CreateProvider {
        id,
        workspace,
        name,
        kind,
        credentials,
        ..
    }) = create(1)
    else {
        unreachable!()
    };
    let config = [("big".to_owned(), "x".repeat(2 << 20))].into();
    let big = Command::CreateProvider(CreateProvider {
        id,
        workspace,
        name,
        kind,
        config,
        credentials,
        refreshes: Default::default(),
    });
    let refused = cluster[0].1.propose(big).await;
    assert!(matches!(refused, Err(ProposeError::Unavailable(e)) if e.contains("at most")));
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_secrets_stay_in_the_log_until_a_replica_that_is_away_has_caught_up() {
    let mut cluster = cluster(3).await;
    write(&cluster[0].1, 1).await;
    all_equal(cluster.iter().map(|(_, node)| node)).await;
    let away = (leader(&cluster).await + 1) % 3;
    let (home, node) = cluster.remove(away);
    let last = node.status().log.last;
    node.shutdown().await;
    drop(node);

    let delete = Command::DeleteProvider(DeleteProvider { id: ProviderId(1) });
    let deleted = cluster[0].1.propose(delete).await.unwrap();
    tokio::time::sleep(Duration::from_secs(4)).await;
    for (_, node) in &cluster {
        let log = node.status().log;
        assert!(log.purged <= last, "it needs a snapshot: {log:?}, {last:?}");
    }
    let back = home.restart().await;
    until("all logs are purged", || async {
        let reports = back.status().members;
        let purged = reports.values().all(|r| r.purged >= Some(deleted.position));
        (reports.len() == 3 && purged).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_secrets_leave_the_log_although_a_replica_stays_away() {
    let home = Home::new();
    let timing = RaftTiming {
        absence: Duration::from_secs(1),
        ..timing()
    };
    let first = start(Config {
        bootstrap: Some(bootstrap()),
        timing,
        ..home.config()
    })
    .await;
    let second_home = Home::new();
    let second = join(&second_home, &first).await;
    all_members([&first, &second]).await;
    write(&first, 1).await;
    second.shutdown().await;
    let delete = Command::DeleteProvider(DeleteProvider { id: ProviderId(1) });
    let deleted = first.propose(delete).await.unwrap();
    until("the log is purged", || async {
        let reports = first.status().members;
        (reports[&first.identity().0].purged >= Some(deleted.position)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_of_few_long_entries_is_purged() {
    let home = Home::new();
    let node = start(Config {
        bootstrap: Some(bootstrap()),
        log_bytes: 100_000,
        ..home.config()
    })
    .await;
    write(&node, 1).await;
    for n in 0..20 {
        let config = [("long".to_owned(), Some(format!("{n:08}").repeat(1_000)))].into();
        let update = Command::UpdateProvider(UpdateProvider {
            id: ProviderId(1),
            expected_version: None,
            config,
            credentials: BTreeMap::new(),
            expires_at: BTreeMap::new(),
        });
        node.propose(update).await.unwrap().outcome.unwrap();
    }
    until("the older half is gone", || async {
        let log = node.status().log;
        // 160,000 bytes were written.
        (log.last? - log.purged? <= 12).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_secret_leaves_every_log_and_any_replica_can_tell() {
    let cluster = cluster(3).await;
    write(&cluster[0].1, 1).await;
    let delete = Command::DeleteProvider(DeleteProvider { id: ProviderId(1) });
    let deleted = cluster[1].1.propose(delete).await.unwrap();
    for (_, node) in &cluster {
        let status = until("all logs are cut behind it", || async {
            let status = node.status();
            let cut = |report: &MemberStatus| report.purged >= Some(deleted.position);
            let all = status.members.len() == 3 && status.members.values().all(cut);
            all.then_some(status)
        })
        .await;
        assert!(status.log.purged.is_some(), "{:?}", status.log);
    }
    // The cluster continues, also after a restart from the disk.
    write(&cluster[2].1, 2).await;
    let (home, node) = cluster.into_iter().next().unwrap();
    node.shutdown().await;
    drop(node);
    let back = home.restart().await;
    until("it has caught up", || async { has(&back, 2).then_some(()) }).await;
    assert!(!has(&back, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_on_the_same_data_is_refused() {
    let cluster = cluster(1).await;
    let config = Config {
        listen: "127.0.0.1:0".parse().unwrap(),
        ..cluster[0].0.config()
    };
    let refused = Node::start(config).await;
    assert!(matches!(refused, Err(Error::InUse(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_was_started_again_leads_in_a_new_term() {
    // Found by `chaos power`: the replica continued to lead in its old term, and confirmed reads
    // without entries that the others had committed while its own disk was behind.
    let (home, node) = cluster(1).await.remove(0);
    write(&node, 0).await;
    let before = node.status().term;
    node.shutdown().await;
    drop(node);
    let node = home.restart().await;
    write(&node, 1).await;
    assert!(node.status().term > before);
}

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_was_just_started_serves_nothing_by_the_clock_of_its_earlier_session() {
    // Found by `chaos kills`: the replica led again at once, and served values that had expired
    // while it was down.
    let (home, node) = cluster(1).await.remove(0);
    write(&node, 0).await;
    let before = node.now();
    node.shutdown().await;
    drop(node);
    let node = start(Config {
        clock: Arc::new(Ahead(HOUR)),
        ..home.config()
    })
    .await;
    // Reads are refused until the replica is in contact with the leader.
    let fit = async {
        while node.staleness().is_none() {
            tokio::task::yield_now().await;
        }
        node.now()
    };
    let now = tokio::time::timeout(BOUND, fit).await.unwrap();
    assert!(now >= before + HOUR, "{now:?} after {before:?}");
}

/// The clocks of this machine, with a wall clock that is ahead by this much.
struct Ahead(Duration);

impl Clock for Ahead {
    fn read(&self) -> Clocks {
        let mut now = SystemClock.read();
        now.wall = now.wall + self.0;
        now
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn downtime_counts_soon_after_a_wrong_clock_was_corrected() {
    let home = Home::new();
    let config = |ahead| Config {
        clock: Arc::new(Ahead(ahead)),
        ..home.config()
    };
    let node = start(Config {
        bootstrap: Some(bootstrap()),
        ..config(24 * HOUR)
    })
    .await;
    write(&node, 0).await;
    node.shutdown().await;
    drop(node);

    let node = start(config(Duration::ZERO)).await;
    until("the leader has recorded the offset", || async {
        (node.state().clock_ahead() > HOUR).then_some(())
    })
    .await;
    let before = node.now();
    node.shutdown().await;
    drop(node);

    // The replica was down for an hour.
    let node = start(config(HOUR)).await;
    write(&node, 1).await;
    assert!(node.now().since(before) > HOUR - Duration::from_secs(1));
}

/// The clocks of this machine, with a boot time that can skip an hour. The cluster clock follows
/// the boot time.
#[derive(Default)]
struct SkipsAnHour(AtomicBool);

impl Clock for SkipsAnHour {
    fn read(&self) -> Clocks {
        let mut now = SystemClock.read();
        if self.0.load(Ordering::Relaxed) {
            now.boot = now.boot + HOUR;
        }
        now
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_whose_clock_is_ahead_returns_to_the_time_of_the_leader() {
    let homes = [Home::new(), Home::new()];
    let clocks: [Arc<SkipsAnHour>; 2] = Default::default();
    let leader = start(Config {
        bootstrap: Some(bootstrap()),
        clock: clocks[0].clone(),
        ..homes[0].config()
    })
    .await;
    let follower = start(Config {
        peers: vec![leader.peer_address().to_owned()],
        clock: clocks[1].clone(),
        ..homes[1].config()
    })
    .await;
    all_members([&leader, &follower]).await;

    clocks[1].0.store(true, Ordering::Relaxed);
    until("the follower has set its time back", || async {
        (follower.now().since(leader.now()) < HOUR / 2).then_some(())
    })
    .await;

    clocks[0].0.store(true, Ordering::Relaxed);
    for node in [&follower, &leader] {
        until("no replica is ahead of the leader", || async {
            node.max_clock_lead().filter(|lead| lead.as_secs() < 5)
        })
        .await;
    }
}

/// Forwards a connection with this bandwidth in each direction.
async fn slow_line(to: std::net::SocketAddr, bytes_per_second: usize) -> std::net::SocketAddr {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    const STEPS: usize = 100;
    async fn pass(
        mut from: impl tokio::io::AsyncRead + Unpin,
        mut to: impl tokio::io::AsyncWrite + Unpin,
        step: usize,
    ) {
        let mut bytes = vec![0; step];
        while let Ok(count @ 1..) = from.read(&mut bytes).await {
            if to.write_all(&bytes[..count]).await.is_err() {
                return;
            }
            let time = Duration::from_secs(1) / STEPS as u32;
            tokio::time::sleep(time * count as u32 / step as u32).await;
        }
    }
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let Ok(server) = tokio::net::TcpStream::connect(to).await else {
                continue;
            };
            let (from_client, to_client) = client.into_split();
            let (from_server, to_server) = server.into_split();
            tokio::spawn(pass(from_client, to_server, bytes_per_second / STEPS));
            tokio::spawn(pass(from_server, to_client, bytes_per_second / STEPS));
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_may_take_longer_than_a_heartbeat() {
    let mut nodes: Vec<Node> = Vec::new();
    let homes = [Home::new(), Home::new(), Home::new()];
    for home in &homes {
        let line = slow_line(home.address, 1_000_000).await;
        let first = nodes.first().map(|node| node.peer_address().to_owned());
        let config = Config {
            peer_address: Some(line.to_string()),
            bootstrap: first.is_none().then(bootstrap),
            peers: first.into_iter().collect(),
            ..home.config()
        };
        nodes.push(start(config).await);
    }
    all_members(&nodes).await;
    // 400 kB take 400 ms: four heartbeats.
    let mut long = create(1);
    if let Command::CreateProvider(CreateProvider { config, .. }) = &mut long {
        config.insert("note".to_owned(), "x".repeat(400_000));
    }
    let answer = nodes[0].propose(long).await.unwrap();
    assert!(answer.outcome.is_ok(), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn proposals_that_are_forwarded_together_get_their_own_outcomes() {
    let cluster = cluster(3).await;
    let follower = &cluster[(leader(&cluster).await + 1) % 3].1;
    follower.propose(create(1)).await.unwrap().outcome.unwrap();
    let proposals = (0..90).map(|n| async move {
        match n % 3 {
            0 => assert!(
                follower
                    .propose(create(2 + n))
                    .await
                    .unwrap()
                    .outcome
                    .is_ok()
            ),
            1 => assert!(follower.propose(create(1)).await.unwrap().outcome.is_err()),
            _ => {
                // The leader refuses a caller that another replica has authenticated.
                let by = evermint_core::audit::Origin {
                    who: "somebody".to_owned(),
                    name: String::new(),
                    from: String::new(),
                    replica: ReplicaId(99),
                    login: Default::default(),
                };
                let refused = follower.propose_for(Some(by), create(2 + n)).await;
                assert!(
                    matches!(refused, Err(ProposeError::Unavailable(_))),
                    "{refused:?}"
                );
            }
        }
    });
    futures::future::join_all(proposals).await;
}
