//! Counts the instructions of the operations that a replica repeats most, because times depend on
//! the load of the machine. valgrind runs this program again for each count.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::fmt;
use std::process::Command;
use std::time::Duration;

use evermint_core::id::CredentialId;
use evermint_core::record::Key;
use evermint_gateway::testing::FakeCluster;
use evermint_gateway::{Bounds, Config, LocalApi, LocalClient, ReadLimits, serve};
use evermint_proto::v1;
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::refreshes_client::RefreshesClient;
use evermint_proto::v1::sandboxes_client::SandboxesClient;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Set for a process that repeats an operation: its name, the repetitions, and the providers in the
/// cluster.
const MEASURE: &str = "EVERMINT_MEASURE";

/// Repetitions of each operation.
const TIMES: u32 = 50;

/// Numbers of providers in a small and in a large cluster.
const SIZES: [u32; 2] = [10, 100];

/// An operation may need this many times as many instructions in the large cluster.
const GROWTH_MAX: f64 = 1.3;

#[derive(Clone, Copy, Debug)]
enum Operation {
    /// Grants a ticket and commits a new token.
    Mint,
    /// Encodes the record of a credential 100 times: a single one is too little beside what else
    /// the process does.
    Encode,
    /// Answers a sandbox's request for its bundle.
    Read,
}

impl Operation {
    const ALL: [Self; 3] = [Self::Mint, Self::Encode, Self::Read];
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[test]
fn frequent_operations_do_not_grow_with_the_cluster() {
    if let Ok(measured) = std::env::var(MEASURE) {
        return repeat(&measured);
    }
    let [small, large] = SIZES;
    // The start of the process and its cluster, which do not count.
    let starts = SIZES.map(|size| run(Operation::Read, 0, size));
    let mut problems = Vec::new();
    for operation in Operation::ALL {
        let all = SIZES.map(|size| run(operation, TIMES, size));
        let count = |n: usize| (all[n] - starts[n]) / f64::from(TIMES) / 1_000.0;
        let (in_small, in_large) = (count(0), count(1));
        if in_large > in_small * GROWTH_MAX {
            problems.push(format!(
                "{operation}: {in_small:.0} thousand instructions with {small} providers, {in_large:.0} with {large}"
            ));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

/// The instructions of a process that repeats an operation.
fn run(operation: Operation, times: u32, providers: u32) -> f64 {
    let output = Command::new("valgrind")
        .args([
            "--tool=cachegrind",
            "--cache-sim=no",
            "--cachegrind-out-file=/dev/null",
        ])
        .arg(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "frequent_operations_do_not_grow_with_the_cluster",
        ])
        .env(MEASURE, format!("{operation} {times} {providers}"))
        .output()
        .expect("valgrind is installed");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    let (_, count) = said.split_once("refs:").expect("a count of instructions");
    let digits = count.lines().next().unwrap().trim().replace(',', "");
    digits.parse().expect("a number")
}

#[tokio::main(flavor = "current_thread")]
async fn repeat(measured: &str) {
    let mut measured = measured.split(' ');
    let mut next = || measured.next().unwrap();
    let (operation, times, providers) = (next(), next().parse().unwrap(), next().parse().unwrap());
    let (cluster, api) = start().await;
    let client = LocalClient {
        address: "127.0.0.1:9".parse().unwrap(),
        login: None,
    };
    let channel = api.connect(client).unwrap();
    for number in 0..providers {
        let create = v1::CreateProviderRequest {
            name: format!("p{number}"),
            r#type: "generic".to_owned(),
            ..Default::default()
        };
        ProvidersClient::new(channel.clone())
            .create_provider(create)
            .await
            .unwrap();
    }
    let configure = v1::ConfigureRefreshRequest {
        provider: "p0".to_owned(),
        credential_key: "TOKEN".to_owned(),
        strategy: "oauth2-client-credentials".to_owned(),
        token_url: "https://issuer.example/token".to_owned(),
        material: BTreeMap::from([("client_id".to_owned(), "me".to_owned())]),
        secret_material: BTreeMap::from([("client_secret".to_owned(), "s3cret".to_owned())]),
        ..Default::default()
    };
    RefreshesClient::new(channel.clone())
        .configure_refresh(configure)
        .await
        .unwrap();
    let sandbox = v1::CreateSandboxRequest {
        name: "agent".to_owned(),
        providers: vec!["p0".to_owned()],
        ..Default::default()
    };
    SandboxesClient::new(channel.clone())
        .create_sandbox(sandbox)
        .await
        .unwrap();
    let credential: CredentialId = cluster
        .committed()
        .credentials
        .keys()
        .next()
        .unwrap()
        .clone();
    let hour = Duration::from_secs(3_600);
    cluster.mint(&credential, "token", hour);

    let mut bundles = BundlesClient::new(channel);
    for _ in 0..times {
        match operation {
            "Mint" => drop(cluster.mint(&credential, "token", hour)),
            "Encode" => {
                let (state, key) = (cluster.committed(), Key::Credential(credential.clone()));
                assert!((0..100).all(|_| state.record(&key).is_some()));
            }
            "Read" => {
                let request = v1::GetBundleRequest {
                    sandbox: "agent".to_owned(),
                    ..Default::default()
                };
                bundles.get_bundle(request).await.unwrap();
            }
            unknown => panic!("{unknown}"),
        }
    }
}

/// Starts the API over a cluster in memory.
async fn start() -> (FakeCluster, LocalApi) {
    let (cluster, api) = (FakeCluster::new(), LocalApi::default());
    let config = Config {
        limits: ReadLimits::default(),
        bounds: Bounds::default(),
        admin: None,
        oidc: None,
        certificates: None,
        tls: None,
        balancers: Vec::new(),
        local: api.clone(),
        login: Default::default(),
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    tokio::spawn(serve(
        listener,
        evermint_gateway::testing::ports(&cluster),
        config,
        CancellationToken::new(),
    ));
    // The API answers once the server has run for a moment.
    tokio::time::sleep(Duration::from_millis(10)).await;
    (cluster, api)
}
