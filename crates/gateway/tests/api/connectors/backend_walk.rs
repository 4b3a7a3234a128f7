//! Calls every method of every API with a backend's secret, in seeded sequences. No response may
//! contain a token, and nothing that belongs to others may change.
//!
//! The requests are generated from the API's descriptors. `SEEDS=100` runs more sequences.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_core::record::Key;
use evermint_core::state::State;
use prost::Message as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor,
    Value as Field,
};

use super::backends::{Product, add_backend};
use super::*;
use crate::calls::{answer, bearer};
use crate::clients::{GRANT, post};
use crate::harness::seeds;
use crate::json::JsonApi;

/// The methods that a backend may call. This list is independent of the gateway's own table.
const ALLOWED: &str = "CreateLink ConfirmLink SetUserKey GetConnection ListConnections DeleteConnection \
    CreateSandbox GetSandbox ListSandboxes DeleteSandbox AttachProvider SetAttachment DetachProvider \
    IssueSandboxSecret IssueSandboxEnvironment ListCalls";

/// All others. Before you add a method to `ALLOWED` instead, ask whether it leads to a token, or
/// changes where one goes.
const REFUSED: &str = "CreateProvider GetProvider ListProviders UpdateProvider DeleteProvider \
    ListProfiles GetProfile ImportProfiles UpdateProfile DeleteProfile LintProfiles \
    ConfigureRefresh GetRefreshStatus ListRefreshes RotateCredential DeleteRefresh TestCredential GetUnreadResponse ListRevocations \
    GetLoginSettings CreateProviderLink LogIn ConfirmProviderLink \
    CreateConnector GetConnector ListConnectors UpdateConnector DeleteConnector RotateConnection ImportConnections \
    SetRoute GetRoute ListRoutes DeleteRoute ResolveRoute \
    IssueSandboxToken RenewSandboxToken RevokeSandboxTokens GetBundle WatchBundle ReportToken ReportCalls CheckIn Follow \
    ApplyResources ExportResources \
    CreateClient GetClient ListClients UpdateClient RotateClientSecret DeleteClient TestIdentityIssuers \
    GetClusterStatus GetCaller ListWorkspaces RemoveReplica CreateJoinToken ChangeSettings ChooseVoters Backup \
    AddPerson ListPeople UpdatePerson RemovePerson ListAccess ResumeAccess \
    CreateWebhook ListWebhooks UpdateWebhook DeleteWebhook \
    GetClusterIdentity GetKeyStatus RotateDataKey RotateSigningKey ReplaceAuthority SetClusterIdentity RotateIdentityKey ListAudit";

const SANDBOXES: [&str; 5] = ["task", "task", "second", "theirs", "rivals"];
const SOURCES: [&str; 7] = [
    "calendar", "calendar", "keys", "llm", "acme", "mail", "private",
];

/// How often each allowed method is called in a sequence. The others are called once.
const CALLS_PER_METHOD: usize = 20;

pub(super) struct Dice(pub(super) u64, pub(super) u64);

impl Dice {
    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.1 += 1;
        let mut hasher = DefaultHasher::new();
        (self.0, self.1).hash(&mut hasher);
        usize::try_from(hasher.finish() % u64::try_from(bound).unwrap()).unwrap()
    }

    pub(super) fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.below(choices.len())]
    }

    fn message(&mut self, descriptor: MessageDescriptor, depth: usize) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for field in descriptor.fields().filter(|field| !field.is_map()) {
            if let Some(value) = self.value(&field, depth) {
                let value = if field.is_list() {
                    Field::List(vec![value])
                } else {
                    value
                };
                message.set_field(&field, value);
            }
        }
        message
    }

    /// Names are those of objects that exist. Other fields are set now and then, so that most
    /// requests are valid.
    fn value(&mut self, field: &FieldDescriptor, depth: usize) -> Option<Field> {
        let text = match (field.name(), field.kind()) {
            ("name" | "sandbox", Kind::String) => self.pick(&SANDBOXES),
            ("provider" | "providers", Kind::String) => self.pick(&SOURCES),
            ("connector", Kind::String) => self.pick(&["calendar", "calendar", "keys", "mail"]),
            ("key", Kind::String) => self.pick(&["live-key-1", "live-key-2", "live- \n", ""]),
            ("user", Kind::String) => self.pick(&["ann", "ann", "bob"]),
            ("url", Kind::String) => "http://agent:7480",
            ("ttl_ms", Kind::Uint64) => return (self.below(8) > 0).then_some(Field::U64(600_000)),
            ("attachment", Kind::Message(inner)) => {
                return Some(Field::Message(self.message(inner, depth + 1)));
            }
            _ if self.below(12) > 0 => return None,
            ("access", Kind::String) => self.pick(&["full", "read-only"]),
            ("issuer", Kind::String) => "https://id.example",
            (_, Kind::String) => {
                self.pick(&["default", "team", "LLM_KEY", "GET /**", "elsewhere.example"])
            }
            (_, Kind::Bool) => return Some(Field::Bool(true)),
            (_, Kind::Message(inner)) if depth < 2 => {
                return Some(Field::Message(self.message(inner, depth + 1)));
            }
            _ => return None,
        };
        Some(Field::String(text.to_owned()))
    }
}

fn methods() -> Vec<MethodDescriptor> {
    let pool = DescriptorPool::decode(evermint_proto::FILE_DESCRIPTOR_SET).unwrap();
    let services = pool
        .services()
        .filter(|service| service.package_name() == "evermint.v1");
    services
        .flat_map(|service| Vec::from_iter(service.methods()))
        .collect()
}

fn is_allowed(method: &MethodDescriptor) -> bool {
    ALLOWED.split_whitespace().any(|name| name == method.name())
}

/// The records that a backend must not change: all objects but its own sandboxes, and its
/// connector's users.
fn records_of_others(state: &State) -> BTreeMap<Key, Vec<u8>> {
    let is_of_others = |key: &Key| match key {
        Key::Sandbox(id) => ["theirs", "rivals"].contains(&state.sandboxes[id].name.as_str()),
        Key::Provider(id) => {
            state.providers[id].user().is_none() || state.providers[id].name.as_str() == "mail"
        }
        Key::Route(..)
        | Key::Profile(..)
        | Key::Client(_)
        | Key::Webhook(_)
        | Key::Person(_)
        | Key::SigningKey(_) => true,
        _ => false,
    };
    state
        .keys()
        .filter(is_of_others)
        .map(|key| (key.clone(), state.record(&key).unwrap()))
        .collect()
}

struct Walk {
    product: Product,
    json: JsonApi,
    dice: Dice,
    /// The sandbox secrets in the responses so far.
    secrets: BTreeSet<String>,
    responses: usize,
    succeeded: BTreeSet<String>,
}

impl Walk {
    /// Searches a response or an error.
    fn judge(&mut self, what: &str, response: &str) {
        self.responses += 1;
        assert!(
            !response.contains("live-"),
            "seed {}, {what}: {response}",
            self.dice.0
        );

        let words = response.split(|c: char| !(c.is_ascii_alphanumeric() || "-_".contains(c)));
        let secrets = words.filter_map(|word| word.find("evermint-sandbox-").map(|at| &word[at..]));
        self.secrets.extend(secrets.map(str::to_owned));
    }

    async fn call(&mut self, method: &MethodDescriptor, login: &str) -> bool {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let request = self.dice.message(method.input(), 0);
        let bytes = request.encode_to_vec();

        let result = if is_allowed(method) && self.dice.below(2) == 0 {
            self.json.answer(&path, Some(login), &bytes).await
        } else {
            answer(
                &self.product.world.harness.channel,
                &path,
                Some(login),
                bytes,
            )
            .await
        };
        let response = match &result {
            Ok(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Err(status) => format!("{status:?}"),
        };
        self.judge(&format!("{path} {request}"), &response);
        result.is_ok()
    }

    /// The JSON API has its own path to each method.
    async fn call_as_json(&mut self, method: &MethodDescriptor, login: &str) -> bool {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let Some(request) = self.json.any_request(&path) else {
            return false;
        };
        let (status, body) = send(request.header("authorization", login)).await;
        self.judge(&path, &body.to_string());
        !matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
    }

    /// Tries the endpoints for tokens with the backend's secret, and with each secret that it has
    /// got. It also poses as a shared agent.
    async fn read_tokens(&mut self, login: &str) {
        let Product { world, backend } = &self.product;
        let mut responses = Vec::new();
        for source in SOURCES {
            let user = if ["calendar", "keys", "mail"].contains(&source) {
                "ann"
            } else {
                ""
            };
            let form = [GRANT, ("scope", source), ("user", user)];
            responses.push(post(&world.harness, Some(backend), &form).await);
        }

        let logins = self
            .secrets
            .iter()
            .map(|secret| bearer(secret))
            .chain([login.to_owned()]);
        for login in logins {
            let tokens = [
                "/v1/token/calendar?user=ann",
                "/v1/token/keys?user=ann",
                "/v1/token/llm",
                "/v1/token/acme/ACME_KEY",
            ];
            for path in tokens.into_iter().chain(["/v1/sandboxes/task/bundle"]) {
                let request = http(&world.harness, Method::GET, path)
                    .header("authorization", &login)
                    .header("evermint-agent-id", &backend.id)
                    .header("evermint-agent-proof", &backend.secret);
                responses.push(send(request).await);
            }
        }

        for (status, body) in responses {
            assert!(
                matches!(status.as_u16(), 400 | 401 | 403),
                "{status} {body}"
            );
            self.judge("a read of a token", &body.to_string());
        }
    }

    /// A confirmation cannot be guessed, so a browser fetches one.
    async fn connect_user(&mut self) {
        let Product { world, backend } = &self.product;
        let path = "/v1/connectors/calendar/links";
        let link = done(
            world
                .by(backend, Method::POST, path, json!({"user": "ann"}))
                .await,
        );
        let mut browser = Browser::default();
        let confirmation = browser
            .log_in(&world.harness, link["url"].as_str().unwrap(), "good")
            .await;

        let body = json!({"user": "ann", "confirmation": confirmation});
        let confirmed = done(
            world
                .by(backend, Method::POST, &format!("{path}:confirm"), body)
                .await,
        );
        self.judge("a login", &format!("{link} {confirmed}"));
        self.succeeded.insert("ConfirmLink".to_owned());
    }

    async fn run(&mut self) {
        let Created { id, secret } = &self.product.backend;
        let login = format!("Basic {}", STANDARD.encode(format!("{id}:{secret}")));
        let state = |walk: &Self| walk.product.world.harness.cluster.state();
        let before = records_of_others(&state(self));

        let repeats = |method| {
            if is_allowed(&method) {
                vec![method; CALLS_PER_METHOD]
            } else {
                vec![method]
            }
        };
        let mut steps = Vec::from_iter(methods().into_iter().flat_map(repeats));
        while !steps.is_empty() {
            let method = steps.swap_remove(self.dice.below(steps.len()));
            if self.call(&method, &login).await {
                self.succeeded.insert(method.name().to_owned());
            }
            if !is_allowed(&method) {
                assert!(
                    !self.call_as_json(&method, &login).await,
                    "{}",
                    method.name()
                );
            }
            if steps.len().is_multiple_of(100) {
                self.connect_user().await;
                self.read_tokens(&login).await;
            }

            let now = state(self);
            assert!(
                records_of_others(&now) == before,
                "seed {}, {}",
                self.dice.0,
                method.name()
            );
            for own in now
                .sandboxes
                .values()
                .filter(|s| !["theirs", "rivals"].contains(&s.name.as_str()))
            {
                assert!(
                    own.backend.is_some() && own.expires_at.is_some() && own.identity.is_none(),
                    "{own:?}"
                );
                let mut names = own
                    .providers
                    .iter()
                    .map(|id| now.providers[id].name.as_str());
                assert!(
                    names.all(|name| !["mail", "private"].contains(&name)),
                    "{own:?}"
                );
            }
        }
    }
}

#[test]
fn each_method_has_a_decision() {
    let decided = Vec::from_iter(ALLOWED.split_whitespace().chain(REFUSED.split_whitespace()));
    let methods = methods();
    assert_eq!(
        BTreeSet::from_iter(decided.iter().copied()),
        methods.iter().map(MethodDescriptor::name).collect()
    );
    assert_eq!(decided.len(), methods.len());
}

#[tokio::test]
async fn no_sequence_of_calls_gives_a_backend_a_token() {
    let (mut responses, mut secrets, mut succeeded) = (0, 0, BTreeSet::new());

    // A single walk may never get one of the allowed methods to succeed.
    for seed in 0..seeds(3) {
        let product = Product::start().await;
        let rival = add_backend(&product.world, "rival", json!({"providers": ["private"]})).await;
        let sandbox = json!({"name": "rivals", "providers": ["private"], "ttl_ms": 3_600_000});
        done(
            product
                .world
                .by(&rival, Method::POST, "/v1/sandboxes", sandbox)
                .await,
        );

        let mut walk = Walk {
            json: JsonApi::of(&product.world.harness).await,
            product,
            dice: Dice(seed, 0),
            secrets: BTreeSet::new(),
            responses: 0,
            succeeded: BTreeSet::new(),
        };
        walk.run().await;
        responses += walk.responses;
        secrets += walk.secrets.len();
        succeeded.extend(walk.succeeded);
    }

    println!(
        "{responses} responses of {} methods were searched, and {secrets} sandbox secrets tried",
        methods().len()
    );
    assert_eq!(
        succeeded,
        ALLOWED.split_whitespace().map(str::to_owned).collect()
    );
    assert!(secrets > 0);
}
