//! The stream on which a shared agent gets its sandboxes' bundles.

use evermint_assembly::assemble;
use evermint_proto::v1::subscriptions_client::SubscriptionsClient;
use futures::channel::mpsc;
use prost::Message as _;
use tonic::{Code, Request, Status, Streaming};

use super::backends::Product;
use super::*;

/// An agent with one stream, which keeps all that it is sent.
pub(super) struct Agent {
    requests: mpsc::UnboundedSender<v1::FollowRequest>,
    responses: Streaming<v1::FollowResponse>,
    heads: BTreeMap<u64, v1::BundleHead>,
    parts: BTreeMap<u64, v1::BundlePart>,
    /// The reason of each end.
    pub(super) ended: BTreeMap<u64, String>,
    last_id: u64,
}

/// The numbers of heads and parts in some passes.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Sent {
    heads: usize,
    parts: usize,
}

impl Product {
    pub(super) async fn post(&self, path: &str, body: Value) -> Value {
        done(self.world.admin(Method::POST, path, body).await)
    }

    pub(super) async fn add_agent(&self) -> Created {
        let created = self
            .post("/v1/clients", json!({"name": "agents", "agent": true}))
            .await;
        Created {
            id: created["client"]["id"].as_str().unwrap().to_owned(),
            secret: created["secret"].as_str().unwrap().to_owned(),
        }
    }

    pub(super) async fn secret(&self, sandbox: &str) -> String {
        let issued = self
            .post(&format!("/v1/sandboxes/{sandbox}/secret"), json!({}))
            .await;
        issued["secret"].as_str().unwrap().to_owned()
    }

    /// Creates a sandbox with the name of its user, and returns its secret.
    async fn task(&self, user: &str, providers: &[&str]) -> String {
        self.post(
            "/v1/sandboxes",
            json!({"name": user, "user": user, "providers": providers}),
        )
        .await;
        self.secret(user).await
    }
}

pub(super) fn with_login<T>(login: &Created, mut request: Request<T>) -> Request<T> {
    let metadata = request.metadata_mut();
    metadata.insert("evermint-agent-id", login.id.parse().unwrap());
    metadata.insert("evermint-agent-proof", login.secret.parse().unwrap());
    request
}

impl Agent {
    pub(super) async fn open(p: &Product, login: &Created) -> Self {
        let (requests, stream) = mpsc::unbounded();
        let mut client = SubscriptionsClient::new(p.world.harness.channel.clone());
        let responses = client.follow(with_login(login, Request::new(stream))).await;
        Self {
            requests,
            responses: responses.unwrap().into_inner(),
            heads: BTreeMap::new(),
            parts: BTreeMap::new(),
            ended: BTreeMap::new(),
            last_id: 0,
        }
    }

    pub(super) fn subscribe(&mut self, secret: &str) -> u64 {
        self.last_id += 1;
        let subscription = v1::Subscription {
            id: self.last_id,
            secret: secret.to_owned().into(),
        };
        self.send(vec![subscription], Vec::new());
        self.last_id
    }

    pub(super) fn unsubscribe(&mut self, id: u64) {
        self.heads.remove(&id);
        self.send(Vec::new(), vec![id]);
    }

    fn send(&self, subscribe: Vec<v1::Subscription>, unsubscribe: Vec<u64>) {
        let request = v1::FollowRequest {
            subscribe,
            unsubscribe,
        };
        self.requests.unbounded_send(request).unwrap();
    }

    async fn pass(&mut self, sent: &mut Sent) -> Result<(), Status> {
        loop {
            let message = self.responses.message().await?.unwrap();
            (sent.heads, sent.parts) = (
                sent.heads + message.heads.len(),
                sent.parts + message.parts.len(),
            );
            self.heads.extend(
                message
                    .heads
                    .into_iter()
                    .map(|head| (head.subscription, head)),
            );
            for (id, part) in message.parts {
                self.parts.insert(id, v1::BundlePart::decode(part).unwrap());
            }
            for ended in message.ended {
                self.heads.remove(&ended.subscription);
                self.ended.insert(ended.subscription, ended.reason);
            }
            if let Some(commit) = message.commit {
                self.parts.retain(|id, _| !commit.unused_parts.contains(id));
                return Ok(());
            }
        }
    }

    async fn until(&mut self, what: impl Fn(&Self) -> bool) -> Sent {
        let mut sent = Sent::default();
        let passes = async {
            while !what(self) {
                self.pass(&mut sent).await.unwrap();
            }
        };
        tokio::time::timeout(Duration::from_secs(60), passes)
            .await
            .unwrap();
        sent
    }

    /// Reads all that has happened so far. The refusal of a wrong secret comes after it.
    pub(super) async fn catch_up(&mut self) -> Sent {
        let probe = self.subscribe("wrong");
        self.until(|agent| agent.ended.contains_key(&probe)).await
    }

    async fn end(&mut self) -> Status {
        loop {
            if let Err(status) = self.pass(&mut Sent::default()).await {
                return status;
            }
        }
    }

    pub(super) fn bundle(&self, id: u64) -> Option<v1::Bundle> {
        let head = self.heads.get(&id)?;
        let parts = head.parts.iter().map(|part| self.parts[part].clone());
        Some(assemble(
            v1::Bundle::decode(head.own.clone()).unwrap(),
            parts,
        ))
    }

    pub(super) fn has_unneeded_part(&self) -> bool {
        let is_needed = |id| self.heads.values().any(|head| head.parts.contains(id));
        !self.parts.keys().all(is_needed)
    }

    fn token(&self, id: u64) -> Option<String> {
        self.bundle(id)?
            .credentials
            .remove(0)
            .token?
            .values
            .into_values()
            .next()
    }
}

async fn start() -> (Product, Created, Agent) {
    let p = Product::start().await;
    let login = p.add_agent().await;
    let agent = Agent::open(&p, &login).await;
    (p, login, agent)
}

fn reason(status: &Status) -> &str {
    status
        .metadata()
        .get("evermint-reason")
        .unwrap()
        .to_str()
        .unwrap()
}

#[tokio::test]
async fn a_change_is_sent_once_for_all_sandboxes_and_leaves_other_providers_alone() {
    let (p, _, mut agent) = start().await;
    let mut ids = Vec::new();
    for user in ["u1", "u2", "u3"] {
        ids.push(agent.subscribe(&p.task(user, &["llm", "keys"]).await));
    }
    agent.catch_up().await;

    // The key and its address are in one part, so no commit has one without the other.
    let update = json!({"credentials": {"LLM_KEY": {"value": "new"}}, "config": {"base_url": "https://new.example/v1"}});
    done(
        p.world
            .admin(Method::PATCH, "/v1/providers/llm", update)
            .await,
    );
    assert_eq!(agent.catch_up().await, Sent { heads: 0, parts: 1 });
    for id in ids {
        assert_eq!(agent.token(id).as_deref(), Some("new"));
        assert_eq!(
            agent.bundle(id).unwrap().credentials[0].endpoints[0].host,
            "new.example"
        );
    }

    // The second part has the generation of the workspace's routes.
    let route = json!({"provider": "llm", "model": "large"});
    done(p.world.admin(Method::PUT, "/v1/routes/chat", route).await);
    assert_eq!(agent.catch_up().await, Sent { heads: 0, parts: 2 });
}

#[tokio::test]
async fn a_subscription_does_not_wait_for_the_mint_that_it_causes() {
    let (p, _, mut agent) = start().await;
    done(p.world.import(&["bob", "eve"]).await);
    let secret = p.task("bob", &["calendar"]).await;
    p.task("eve", &["calendar"]).await;

    p.world.harness.cluster.hold();
    let id = agent.subscribe(&secret);
    agent.until(|agent| agent.bundle(id).is_some()).await;
    let why = agent.bundle(id).unwrap().credentials.remove(0).unavailable;
    assert_eq!(why.unwrap().verdict(), v1::Verdict::Pending);

    p.world.harness.cluster.release();
    agent.until(|agent| agent.token(id).is_some()).await;
    assert!(!p.world.issuer.presented().contains(&"rt-eve".to_owned()));

    // Without a subscription, the user is idle again.
    agent.unsubscribe(id);
    agent.catch_up().await;
    let mints = p.world.issuer.presented().len();
    p.world.pass(2 * HOUR);
    agent.catch_up().await;
    assert_eq!(p.world.issuer.presented().len(), mints);
}

#[tokio::test]
async fn each_wrong_secret_is_refused_and_recorded_by_itself() {
    let (p, _, mut agent) = start().await;
    let good = p.task("bob", &["llm"]).await;
    p.post(
        "/v1/sandboxes",
        json!({"workspace": "other", "name": "foreign"}),
    )
    .await;
    let foreign = p
        .post(
            "/v1/sandboxes/foreign/secret",
            json!({"workspace": "other"}),
        )
        .await;

    let secrets = [
        &good[..good.len() - 1],
        foreign["secret"].as_str().unwrap(),
        &good,
    ];
    let [wrong, foreign, good] = secrets.map(|secret| agent.subscribe(secret));
    agent.catch_up().await;

    assert_eq!(
        [&agent.ended[&wrong], &agent.ended[&foreign]],
        ["unauthenticated"; 2]
    );
    assert_eq!(agent.heads.keys().collect::<Vec<_>>(), [&good]);
    let is_recorded = |state: &evermint_core::state::State| {
        let mut records = state.audit.values().map(|record| format!("{record:?}"));
        records.find(|text| {
            text.contains("Subscriptions/Follow") && text.contains("client:default/agents")
        })
    };
    p.world
        .harness
        .cluster
        .until("the refusals are recorded", is_recorded)
        .await;
}

#[tokio::test]
async fn without_a_leader_an_unknown_secret_waits_and_holds_up_no_other() {
    let (p, _, mut agent) = start().await;
    let secret = p.task("bob", &["llm"]).await;

    p.world.harness.cluster.cut_off();
    let [wrong, good] = ["wrong", &secret].map(|secret| agent.subscribe(secret));
    agent.until(|agent| agent.token(good).is_some()).await;
    agent.pass(&mut Sent::default()).await.unwrap();
    assert!(agent.ended.is_empty());

    p.world.harness.cluster.reconnect();
    agent.until(|agent| agent.ended.contains_key(&wrong)).await;
}

#[tokio::test]
async fn each_end_of_access_reaches_its_sandbox_and_no_other() {
    let (p, _, mut agent) = start().await;
    let task = json!({"name": "of-backend", "providers": ["llm"], "ttl_ms": 3_600_000});
    done(p.call(Method::POST, "/v1/sandboxes", task).await);
    let of_backend = agent.subscribe(&p.secret("of-backend").await);
    let deleted = agent.subscribe(&p.task("deleted", &["llm"]).await);
    let revoked = agent.subscribe(&p.task("revoked", &["llm"]).await);
    let stays = agent.subscribe(&p.task("stays", &["llm"]).await);
    agent.catch_up().await;
    assert_eq!(agent.heads.len(), 4);

    for path in ["/v1/sandboxes/deleted", "/v1/clients/app"] {
        done(p.world.admin(Method::DELETE, path, Value::Null).await);
    }
    p.post("/v1/sandboxes/revoked/tokens:revoke", json!({}))
        .await;
    agent.catch_up().await;

    let reasons = [of_backend, deleted, revoked].map(|id| agent.ended[&id].as_str());
    assert_eq!(reasons, ["token-unknown", "token-unknown", "token-revoked"]);
    assert_eq!(agent.heads.keys().collect::<Vec<_>>(), [&stays]);
    assert!(!agent.has_unneeded_part());
}

#[tokio::test]
async fn a_retired_login_expires_and_a_deleted_agent_is_revoked() {
    let (p, login, mut agent) = start().await;
    let rotated = p
        .post("/v1/clients/agents:rotate", json!({"keep_old_ms": 0}))
        .await;
    assert_eq!(reason(&agent.end().await), "token-expired");

    let secret = rotated["secret"].as_str().unwrap().to_owned();
    let mut agent = Agent::open(&p, &Created { secret, ..login }).await;
    done(
        p.world
            .admin(Method::DELETE, "/v1/clients/agents", Value::Null)
            .await,
    );
    assert_eq!(reason(&agent.end().await), "token-revoked");
}

#[tokio::test]
async fn each_request_is_bounded_and_the_stream_is_not() {
    let (p, login, mut agent) = start().await;
    let many = |count: u64, bytes: usize| {
        let secret = bytes::Bytes::from("x".repeat(bytes));
        Vec::from_iter((0..count).map(|n| v1::Subscription {
            id: 100 + n,
            secret: secret.clone(),
        }))
    };
    for _ in 0..5 {
        agent.send(many(1_000, 256), Vec::new());
    }
    agent.catch_up().await;
    assert_eq!(agent.ended.len(), 1_001);

    for (count, bytes) in [(1_001, 10), (1, 257), (1, 600_000)] {
        let mut agent = Agent::open(&p, &login).await;
        agent.send(many(count, bytes), Vec::new());
        assert_eq!(
            agent.end().await.code(),
            Code::InvalidArgument,
            "{count} × {bytes}"
        );
    }
}
