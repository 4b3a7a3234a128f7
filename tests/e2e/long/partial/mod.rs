//! Replicas that fail in part, or are far apart: G6, G7 and G14 with the default times of the
//! product.

mod clients;
mod disks;
mod distance;
mod network;
mod reads;

use std::time::{Duration, Instant};

use evermint_harness::{Cluster, Options, eventually};
use evermint_proto::v1::clients_client::ClientsClient;
use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::{self, GetClusterStatusResponse};

/// The longest wait of a write, and the time within which an impaired replica loses its shards.
const BOUND: Duration = Duration::from_secs(10);

/// The id and the secret of an OAuth client.
type Login = (String, String);

/// Three replicas with the static token of the provider `key`.
struct Fixture {
    cluster: Cluster,
    http: reqwest::Client,
}

impl Fixture {
    async fn start(round_trip: Duration) -> Self {
        let cluster = Cluster::start(Options {
            round_trip: Some(round_trip),
            disk_faults: true,
            max_staleness: Duration::from_secs(8),
            ticket_ttl: Duration::from_secs(60),
            doubt_wait: Duration::from_secs(120),
            ..Options::default()
        })
        .await;
        let create = v1::CreateProviderRequest {
            name: "key".to_owned(),
            r#type: "openai".to_owned(),
            credentials: [credential("first")].into(),
            ..Default::default()
        };
        let mut providers = ProvidersClient::new(cluster.admin().on(0));
        providers.create_provider(create).await.unwrap();
        let http = reqwest::Client::builder().timeout(BOUND).no_proxy();
        let http = http.build().unwrap();
        Self { cluster, http }
    }

    /// The leader or a follower, and another replica.
    async fn choose(&self, is_leader: bool) -> (usize, usize) {
        let chosen = (self.cluster.leader().await + usize::from(!is_leader)) % 3;
        (chosen, (chosen + 1) % 3)
    }

    /// Changes the token through one replica, which has to succeed within [`BOUND`].
    async fn set_token(&self, at: usize, value: &str) {
        let began = Instant::now();
        eventually("a write", BOUND, async || {
            let update = v1::UpdateProviderRequest {
                name: "key".to_owned(),
                credentials: [credential(value)].into(),
                ..Default::default()
            };
            let mut providers = ProvidersClient::new(self.cluster.admin().on(at));
            let updated = providers.update_provider(update).await;
            updated.map_err(|status| status.to_string())
        })
        .await;
        assert!(began.elapsed() < BOUND, "{:?}", began.elapsed());
    }

    async fn client(&self, name: &str) -> Login {
        let create = v1::CreateClientRequest {
            name: name.to_owned(),
            credentials: vec!["key".to_owned()],
            ..Default::default()
        };
        let mut clients = ClientsClient::new(self.cluster.admin().on(0));
        let created = clients.create_client(create).await.unwrap().into_inner();
        self.cluster.caught_up().await;
        (created.client.unwrap().id, created.secret)
    }

    async fn delete_client(&self, at: usize, name: &str) {
        let delete = v1::DeleteClientRequest {
            name: name.to_owned(),
            ..Default::default()
        };
        eventually("a deletion", BOUND, async || {
            let mut clients = ClientsClient::new(self.cluster.admin().on(at));
            let deleted = clients.delete_client(delete.clone()).await;
            deleted.map_err(|status| status.to_string())
        })
        .await;
    }

    /// Starts to read the token. Returns the status and the body.
    fn read(&self, at: usize, (id, secret): &Login) -> impl Future<Output = (u16, String)> + use<> {
        let url = format!(
            "http://127.0.0.1:{}/v1/token/key",
            self.cluster.replica(at).api_port
        );
        let sent = self.http.get(url).basic_auth(id, Some(secret)).send();
        async {
            let answer = sent.await.unwrap();
            (answer.status().as_u16(), answer.text().await.unwrap())
        }
    }

    /// Asks the admin listener.
    async fn probe(&self, at: usize, path: &str) -> (u16, String) {
        let url = format!(
            "http://127.0.0.1:{}{path}",
            self.cluster.replica(at).admin_port
        );
        let answer = self.http.get(url).send().await.unwrap();
        (answer.status().as_u16(), answer.text().await.unwrap())
    }

    async fn status(&self, at: usize) -> GetClusterStatusResponse {
        self.cluster.status(at).await.unwrap()
    }

    /// Waits until replica `at` says that `impaired` has no shards and does not lead, and `holds`.
    async fn until_relieved(
        &self,
        at: usize,
        impaired: usize,
        since: Instant,
        holds: impl Fn(&GetClusterStatusResponse, &v1::Replica) -> bool,
    ) {
        let id = self.status(impaired).await.replica;
        eventually(
            "others take over",
            BOUND.saturating_sub(since.elapsed()),
            async || {
                let status = self.status(at).await;
                let replica = status.replicas.iter().find(|r| r.id == id).unwrap();
                let follows = status.leader.is_some_and(|leader| leader != id);
                if follows && replica.shards == 0 && holds(&status, replica) {
                    Ok(())
                } else {
                    Err(format!("{status:?}"))
                }
            },
        )
        .await;
    }
}

fn credential(value: &str) -> (String, v1::StaticCredential) {
    let credential = v1::StaticCredential {
        value: value.to_owned(),
        ..Default::default()
    };
    ("OPENAI_API_KEY".to_owned(), credential)
}
