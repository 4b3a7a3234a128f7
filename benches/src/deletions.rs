//! The bytes that replicas write while one user after the other is disconnected, beside another
//! build.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use evermint_proto::v1::DeleteConnectionRequest;
use evermint_proto::v1::connectors_client::ConnectorsClient;

use crate::cluster::{Cluster, MEMBERS, evermint};
use crate::connections::{CONNECTOR, import, register, user};
use crate::measure::say;

const INTERVAL: Duration = Duration::from_secs(5);
/// Ten minutes.
const DELETIONS: usize = 120;
/// Time for the replicas to store the import.
const REST: Duration = Duration::from_secs(30);

pub(crate) async fn run(users: usize, baseline: Option<&Path>) -> anyhow::Result<()> {
    for users in [users / 10, users] {
        let ours = prepare(users, &evermint).await?;
        let mut clusters = vec![ours];
        if let Some(program) = baseline {
            clusters.push(prepare(users, &|| Ok(Command::new(program))).await?);
        }
        tokio::time::sleep(REST).await;
        let written = futures::future::try_join_all(clusters.iter().map(megabytes)).await?;
        say(format_args!(
            "\n{DELETIONS} deletions among {users} users: a replica writes {:.1} MB",
            written[0]
        ));
        match written.get(1) {
            Some(other) => say(format_args!(
                "the baseline writes {other:.1} MB; ratio {:.3}",
                written[0] / other
            )),
            None => say("nothing stands beside it: name another build with --baseline"),
        }
    }
    Ok(())
}

async fn prepare(
    users: usize,
    program: &dyn Fn() -> anyhow::Result<Command>,
) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::of_program(program, &["--issuers-allow-loopback"])?;
    for member in &mut cluster.members {
        member.start();
    }
    cluster.settle().await?;
    // Idle users need no issuer.
    register(&cluster, "http://127.0.0.1:9").await?;
    import(&cluster, users).await?;
    Ok(cluster)
}

async fn megabytes(cluster: &Cluster) -> anyhow::Result<f64> {
    let written = || -> anyhow::Result<u64> {
        cluster
            .members
            .iter()
            .flat_map(|m| &m.process)
            .map(|process| process.written())
            .sum()
    };
    let mut client = ConnectorsClient::new(cluster.members[0].connect().await?);
    let (before, mut ticks) = (written()?, tokio::time::interval(INTERVAL));
    ticks.tick().await;
    for n in 0..DELETIONS {
        let request = DeleteConnectionRequest {
            connector: CONNECTOR.to_owned(),
            user: user(n),
            ..Default::default()
        };
        ensure!(
            client
                .delete_connection(request)
                .await?
                .into_inner()
                .deleted,
            "too few users"
        );
        ticks.tick().await;
    }
    Ok((written()? - before) as f64 / 1e6 / MEMBERS as f64)
}
