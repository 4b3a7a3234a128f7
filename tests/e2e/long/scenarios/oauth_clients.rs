//! Gateways of another product use the cluster as their OAuth issuer. Each one acts like
//! OpenShell's refresh worker: it posts client credentials, trusts `expires_in`, and asks again
//! shortly before the expiry. All of them ask at the same time, each at its own replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use evermint_harness::{Canary, Cluster, Idp, Mints, Options, Refreshing, say};
use evermint_proto::v1::CreateClientRequest;
use evermint_proto::v1::clients_client::ClientsClient;
use futures::future::join_all;
use reqwest::StatusCode;
use serde_json::Value;
use tokio::time::sleep;

/// The lifetime of a token. Evermint replaces it a quarter of that before its end.
const LIFETIME: Duration = Duration::from_secs(16);
/// The worker asks for a token so long before the end of the last one: 300 s of an hour.
const BEFORE_END: Duration = Duration::from_millis(1_500);
/// The test ends after so many tokens.
const GENERATIONS: usize = 4;
/// How long one request may take. An election is part of it.
const REQUEST: Duration = Duration::from_secs(10);

/// A client of the cluster's HTTP API.
#[derive(Clone)]
struct Client {
    http: reqwest::Client,
    urls: Vec<String>,
    id: String,
    secret: String,
}

impl Client {
    async fn create(cluster: &Cluster, provider: &str) -> Self {
        let request = CreateClientRequest {
            name: "gateways".to_owned(),
            credentials: vec![provider.to_owned()],
            ..CreateClientRequest::default()
        };
        let create = async |channel| {
            ClientsClient::new(channel)
                .create_client(request.clone())
                .await
        };
        let created = cluster.admin().call("create client", create).await;
        let replicas = (0..cluster.len()).map(|n| cluster.replica(n).api_port);
        let http = reqwest::Client::builder().timeout(REQUEST).no_proxy();
        Self {
            http: http.build().expect("an HTTP client"),
            urls: replicas
                .map(|port| format!("http://127.0.0.1:{port}"))
                .collect(),
            id: created.client.expect("a client").id,
            secret: created.secret,
        }
    }

    /// Posts client credentials to a replica, and to the next one if it does not answer or has just
    /// started (503), as a load balancer does. Every other answer has to be a token.
    async fn token(&self, replica: usize) -> (String, Duration) {
        let form = [("grant_type", "client_credentials")];
        for n in replica..replica + self.urls.len() {
            let url = format!("{}/oauth2/token", self.urls[n % self.urls.len()]);
            let request = self.http.post(url).basic_auth(&self.id, Some(&self.secret));
            let Ok(answer) = request.form(&form).send().await else {
                continue;
            };
            let status = answer.status();
            if status == StatusCode::SERVICE_UNAVAILABLE {
                continue;
            }
            let body = answer.text().await.expect("a body");
            assert!(status.is_success(), "replica {n}: {status} {body}");
            let body: Value = serde_json::from_str(&body).expect("JSON");
            let token = body["access_token"].as_str().expect("a token");
            let secs = body["expires_in"].as_u64().expect("a lifetime");
            return (token.to_owned(), Duration::from_secs(secs));
        }
        panic!("no replica answers");
    }

    /// The generation that a replica serves; `None` if it does not answer or has just started.
    async fn generation(&self, replica: usize) -> Option<u64> {
        let url = format!("{}/v1/token", self.urls[replica]);
        let request = self.http.get(url).header("accept", "application/json");
        let request = request.basic_auth(&self.id, Some(&self.secret));
        let answer = request.send().await.ok()?;
        let status = answer.status();
        if status == StatusCode::SERVICE_UNAVAILABLE {
            return None;
        }
        let body = answer.text().await.ok()?;
        assert!(status.is_success(), "replica {replica}: {status} {body}");
        let body: Value = serde_json::from_str(&body).expect("JSON");
        body["generation"].as_u64()
    }
}

/// The tokens that gateways were given, with the expiry that they calculated.
type Given = Arc<Mutex<BTreeMap<String, Vec<(usize, Instant)>>>>;

/// The refresh worker of one gateway.
async fn gateway(client: Client, replica: usize, given: Given, done: Arc<AtomicBool>) {
    while !done.load(Ordering::Relaxed) {
        let (token, lifetime) = client.token(replica).await;
        let end = Instant::now() + lifetime;
        {
            let mut given = given.lock().expect("no panic");
            given.entry(token).or_default().push((replica, end));
        }
        sleep(
            lifetime
                .saturating_sub(BEFORE_END)
                .max(Duration::from_millis(200)),
        )
        .await;
    }
}

/// A client that asks a different replica each time.
async fn wanderer(client: Client, done: Arc<AtomicBool>) -> usize {
    let (mut seen, mut reads) = (0, 0);
    for replica in (0..client.urls.len()).cycle() {
        if done.load(Ordering::Relaxed) {
            break;
        }
        if let Some(generation) = client.generation(replica).await {
            assert!(
                generation >= seen,
                "replica {replica}: {generation} after {seen}"
            );
            (seen, reads) = (generation, reads + 1);
        }
        sleep(Duration::from_millis(5)).await;
    }
    reads
}

#[tokio::test(flavor = "multi_thread")]
async fn gateways_that_refresh_at_the_same_moment_share_each_token() {
    let idp = Idp::built_in(LIFETIME).await;
    let mut cluster = Cluster::start(Options {
        log: "debug",
        ..Options::default()
    })
    .await;
    let admin = cluster.admin().clone();
    let credential = Refreshing::register(&admin, &idp, "crm", &Mints::default()).await;
    credential.minted_after(&admin, 0).await;
    let client = Client::create(&cluster, "crm").await;

    let (given, done) = (Given::default(), Arc::new(AtomicBool::new(false)));
    let gateways: Vec<_> = (0..2 * cluster.len())
        .map(|n| gateway(client.clone(), n % 3, Arc::clone(&given), Arc::clone(&done)))
        .map(tokio::spawn)
        .collect();
    let wanderer = tokio::spawn(wanderer(client.clone(), Arc::clone(&done)));

    credential.minted_after(&admin, 1).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    credential.minted_after(&admin, 2).await;
    cluster.start_one(leader);
    credential
        .minted_after(&admin, GENERATIONS as u64 - 1)
        .await;
    sleep(LIFETIME / 2).await;
    done.store(true, Ordering::Relaxed);
    for gateway in join_all(gateways).await {
        gateway.expect("no call failed");
    }
    let reads = wanderer.await.expect("no replica served an older token");

    let family = idp.family(&credential.grant).await;
    assert!(family.mints.values().all(|n| *n == 1), "{family:?}");
    assert_eq!((family.forks, family.reuse_detected), (0, 0), "{family:?}");
    let given = given.lock().expect("no panic");
    assert!(given.len() >= GENERATIONS - 1, "{} tokens", given.len());
    assert!(given.len() as u64 <= family.generation, "{given:?}");
    for users in given.values() {
        // The answers give the end of the same token, in whole seconds.
        let ends = users.iter().map(|(_, end)| *end);
        let (first, last) = (ends.clone().min(), ends.max());
        let spread = last.zip(first).map(|(last, first)| last - first);
        assert!(spread <= Some(Duration::from_secs(3)), "{users:?}");
    }
    let shared = given.values().filter(|users| {
        let replicas: BTreeSet<usize> = users.iter().map(|(replica, _)| *replica).collect();
        replicas.len() == 3
    });
    assert!(shared.count() >= GENERATIONS - 2, "{given:?}");

    let mut canary = Canary::default();
    canary.plant("client secret", &client.secret);
    for token in given.keys() {
        canary.plant("token", token);
    }
    let mut found = canary.search(&cluster.logs());
    for n in 0..cluster.len() {
        found.extend(canary.search(&cluster.replica(n).data_dir));
    }
    assert_eq!(found, Vec::<String>::new());
    say(&format!(
        "{} mints for {} tokens and {} gateways, {reads} reads from changing replicas",
        family.generation,
        given.len(),
        2 * cluster.len(),
    ));
}
