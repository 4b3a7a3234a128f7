//! Connectors: their links, and the tokens of their users.

mod audit;
mod backend_walk;
mod backends;
mod grants;
mod links;
mod management;
mod pages;
mod repeated;
mod subscription_walk;
mod subscriptions;
mod tenants;
mod tokens;
mod user_keys;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::credential::Credential;
use evermint_core::mint::{Failure, FailureClass};
use evermint_core::port::StateView as _;
use evermint_core::secret::Secret;
use evermint_gateway::testing::FakeCluster;
use evermint_gateway::{AdminToken, Config, LoginConfig};
use evermint_proto::v1;
use evermint_proto::v1::connectors_client::ConnectorsClient;
use evermint_seal::Context;
use futures::StreamExt as _;
use reqwest::{Method, RequestBuilder, StatusCode, redirect};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use url::Url;

use crate::calls::by;
use crate::clients::{Created, HOUR, http};
use crate::harness::{Harness, config, credentials, strings};
use crate::json::{ok, send, write};

const ADMIN: &str = "the-operator";
const DONE: &str = "https://app.example/done";

/// A connector at `issuer.example` with one return address.
pub(crate) fn request(name: &str) -> v1::CreateConnectorRequest {
    v1::CreateConnectorRequest {
        name: name.to_owned(),
        r#type: "generic-oauth2".to_owned(),
        config: strings(&[
            ("client_id", "the-app"),
            ("authorization_endpoint", "https://issuer.example/auth"),
        ]),
        credentials: credentials(&[("client_secret", "live-secret")]),
        refresh: Some(v1::ConfigureRefreshRequest {
            token_url: "https://issuer.example/token".to_owned(),
            revoke_url: "https://issuer.example/revoke".to_owned(),
            ..Default::default()
        }),
        scopes: vec!["read".to_owned(), "offline_access".to_owned()],
        return_to: vec![DONE.to_owned()],
        ..Default::default()
    }
}

/// The login of a new provider with the same client.
pub(crate) fn provider_link(name: &str) -> v1::CreateProviderLinkRequest {
    let same = request(name);
    v1::CreateProviderLinkRequest {
        provider: same.name,
        r#type: same.r#type,
        config: same.config,
        credentials: same.credentials,
        refresh: same.refresh,
        return_to: "http://127.0.0.1:9/".to_owned(),
        ..Default::default()
    }
}

/// Stands for the owner and the issuer: mints what is due. Its tokens are `live-N`, and it refuses
/// the code `bad`.
pub(crate) struct Issuer {
    /// The refresh token or the code of each mint.
    presented: Arc<Mutex<Vec<String>>>,
    refuses_all: Arc<Mutex<bool>>,
    _task: JoinSet<()>,
}

impl Issuer {
    /// One that only exchanges codes.
    pub(crate) fn of_logins(harness: &Harness) -> Self {
        Self::start(&harness.cluster, true)
    }

    fn start(cluster: &FakeCluster, only_logins: bool) -> Self {
        let (presented, refuses_all) = (
            Arc::<Mutex<Vec<_>>>::default(),
            Arc::<Mutex<bool>>::default(),
        );
        let (cluster, seen, refuses) = (cluster.clone(), presented.clone(), refuses_all.clone());
        let (mut changes, mut task) = (cluster.changes(), JoinSet::new());
        let mint = move |cluster: &FakeCluster, credential: &Credential| {
            let (refresh, at, _) = credential.next_mint()?;
            if at > cluster.now() || (only_logins && !refresh.is_logging_in()) {
                return None;
            }
            let context = Context::material(&credential.id, "refresh_token");
            let token = cluster
                .keyring()
                .open(&context, refresh.material.get("refresh_token")?);
            let token = token.unwrap().expose_str()?.to_owned();
            let is_refused = token.contains("code=bad") || *refuses.lock().unwrap();
            let mut seen = seen.lock().unwrap();
            seen.push(token);
            let refusal = Failure {
                class: FailureClass::GrantRefused,
                cause: "the issuer answered invalid_grant".to_owned(),
                remedy: "log in again".to_owned(),
                kind: Default::default(),
                retry_after_ms: None,
            };
            Some(if is_refused {
                cluster.fail(&credential.id, refusal)
            } else {
                cluster.mint(&credential.id, &format!("live-{}", seen.len()), HOUR)
            })
        };
        task.spawn(async move {
            while changes.next().await.is_some() {
                for credential in cluster.state().credentials.values() {
                    mint(&cluster, credential);
                }
            }
        });
        Self {
            presented,
            refuses_all,
            _task: task,
        }
    }

    fn presented(&self) -> Vec<String> {
        self.presented.lock().unwrap().clone()
    }

    fn refuse_all(&self, refuses: bool) {
        *self.refuses_all.lock().unwrap() = refuses;
    }
}

/// A browser with its cookies. It follows no redirect by itself.
#[derive(Clone, Default)]
pub(crate) struct Browser(BTreeMap<String, String>);

/// The answer to a browser.
struct Page {
    status: StatusCode,
    headers: reqwest::header::HeaderMap,
    text: String,
}

impl Page {
    fn location(&self) -> Url {
        assert_eq!(self.status, StatusCode::SEE_OTHER, "{}", self.text);
        self.headers["location"].to_str().unwrap().parse().unwrap()
    }

    fn parameters(&self) -> BTreeMap<String, String> {
        self.location().query_pairs().into_owned().collect()
    }

    #[track_caller]
    fn is_refusal(&self, words: &str) {
        assert_eq!(self.status, StatusCode::BAD_REQUEST, "{}", self.text);
        assert!(self.text.contains(words), "{}", self.text);
    }
}

impl Browser {
    /// Gets the page of `url` from this replica, as after a click on another site.
    async fn get(&mut self, replica: &Harness, url: &str) -> Page {
        let builder = reqwest::Client::builder().no_proxy().tls_certs_only([]);
        let client = builder.redirect(redirect::Policy::none()).build().unwrap();
        let (_, page) = url.split_once("/connect/").unwrap();
        let cookies: Vec<_> = self.0.iter().map(|(k, v)| format!("{k}={v}")).collect();
        let request = client
            .get(format!("http://{}/connect/{page}", replica.address))
            .header("sec-fetch-site", "cross-site")
            .header("cookie", cookies.join("; "));
        let answer = request.send().await.unwrap();
        if let Some(set) = answer.headers().get("set-cookie") {
            let pair = set.to_str().unwrap().split(';').next().unwrap();
            let (name, value) = pair.split_once('=').unwrap();
            self.0.insert(name.to_owned(), value.to_owned());
        }
        Page {
            status: answer.status(),
            headers: answer.headers().clone(),
            text: answer.text().await.unwrap(),
        }
    }

    /// Opens a link, and returns the issuer's redirect without the issuer's own parameters.
    async fn open(&mut self, replica: &Harness, link: &str) -> String {
        let state = &self.get(replica, link).await.parameters()["state"];
        format!("/connect/callback?state={state}")
    }

    /// Goes through a login in which the issuer gives `code`. Returns the confirmation.
    pub(crate) async fn log_in(&mut self, replica: &Harness, link: &str, code: &str) -> String {
        let callback = self.open(replica, link).await;
        let returned = self.get(replica, &format!("{callback}&code={code}")).await;
        returned.parameters()["confirmation"].clone()
    }
}

/// A cluster with the connector `calendar` and its app.
struct World {
    harness: Harness,
    issuer: Issuer,
    app: Created,
}

impl World {
    async fn start() -> Self {
        Self::with(request("calendar"), config()).await
    }

    async fn with(connector: v1::CreateConnectorRequest, config: Config) -> Self {
        let config = Config {
            admin: Some(AdminToken::new(&Secret::from(ADMIN))),
            login: LoginConfig {
                public_url: Some("https://connect.example/".to_owned()),
                return_to: vec!["https://ops.example/done".to_owned()],
            },
            ..config
        };
        let harness = Harness::with(config).await;
        Self {
            app: add_app(&harness, connector).await,
            issuer: Issuer::start(&harness.cluster, false),
            harness,
        }
    }

    /// A call of the JSON API without a login.
    fn call(&self, method: Method, path: &str, body: &Value) -> RequestBuilder {
        match body {
            Value::Null => http(&self.harness, method, path),
            body => write(&self.harness, method, path, body),
        }
    }

    async fn by(
        &self,
        app: &Created,
        method: Method,
        path: &str,
        body: Value,
    ) -> (StatusCode, Value) {
        send(
            self.call(method, path, &body)
                .basic_auth(&app.id, Some(&app.secret)),
        )
        .await
    }

    async fn admin(&self, method: Method, path: &str, body: Value) -> (StatusCode, Value) {
        send(self.call(method, path, &body).bearer_auth(ADMIN)).await
    }

    async fn link(&self, user: &str) -> String {
        let path = "/v1/connectors/calendar/links";
        let body = done(
            self.by(&self.app, Method::POST, path, json!({"user": user}))
                .await,
        );
        body["url"].as_str().unwrap().to_owned()
    }

    async fn confirm(&self, user: &str, confirmation: &str) -> (StatusCode, Value) {
        let body = json!({"user": user, "confirmation": confirmation});
        let path = "/v1/connectors/calendar/links:confirm";
        self.by(&self.app, Method::POST, path, body).await
    }

    /// A whole login.
    async fn connect(&self, user: &str, code: &str) -> (StatusCode, Value) {
        let link = self.link(user).await;
        let confirmation = Browser::default().log_in(&self.harness, &link, code).await;
        self.confirm(user, &confirmation).await
    }

    /// Imports grants whose refresh tokens are `rt-USER`.
    async fn import(&self, users: &[&str]) -> (StatusCode, Value) {
        let grant = |user| json!({"user": user, "refresh_token": format!("rt-{user}")});
        let body = json!({"grants": Vec::from_iter(users.iter().map(grant))});
        let path = "/v1/connectors/calendar/connections:import";
        self.admin(Method::POST, path, body).await
    }

    /// The app's read of a user's token.
    async fn read(&self, user: &str) -> (StatusCode, Value) {
        let request = self.call(
            Method::GET,
            &format!("/v1/token/calendar?user={user}"),
            &Value::Null,
        );
        let request = request.basic_auth(&self.app.id, Some(&self.app.secret));
        send(request.header("accept", "application/json")).await
    }

    async fn token(&self, user: &str) -> String {
        done(self.read(user).await)["value"]
            .as_str()
            .unwrap()
            .to_owned()
    }

    /// Creates the sandbox of a user with the connector, and returns its token.
    async fn sandbox(&self, name: &str, user: &str) -> String {
        let body = json!({"name": name, "user": user, "providers": ["calendar"]});
        done(self.admin(Method::POST, "/v1/sandboxes", body).await);
        let issue = self.call(
            Method::POST,
            &format!("/v1/sandboxes/{name}/tokens"),
            &json!({}),
        );
        ok(issue.bearer_auth(ADMIN)).await["token"]
            .as_str()
            .unwrap()
            .to_owned()
    }

    fn pass(&self, time: Duration) {
        self.harness.cluster.push_clock(time);
    }
}

/// Creates a connector and its client.
async fn add_app(harness: &Harness, connector: v1::CreateConnectorRequest) -> Created {
    let client = v1::CreateClientRequest {
        workspace: connector.workspace.clone(),
        name: connector.name.clone(),
        connector: connector.name.clone(),
        ..Default::default()
    };
    let mut connectors = ConnectorsClient::new(harness.channel.clone());
    connectors
        .create_connector(by(ADMIN, connector))
        .await
        .unwrap();
    let created = harness.clients().create_client(by(ADMIN, client)).await;
    let created = created.unwrap().into_inner();
    Created {
        id: created.client.unwrap().id,
        secret: created.secret,
    }
}

#[track_caller]
fn done((status, body): (StatusCode, Value)) -> Value {
    assert_eq!(status, StatusCode::OK, "{body}");
    body
}

#[track_caller]
fn refused((status, body): (StatusCode, Value), expected: u16, reason: &str) -> Value {
    assert_eq!(
        (status.as_u16(), body["error"].as_str()),
        (expected, Some(reason)),
        "{body}"
    );
    body
}
