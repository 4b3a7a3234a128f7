//! Changes sandboxes, providers, connections and routes at random. After each step, what a shared agent
//! assembles for a sandbox has to equal `GetBundle`, which builds each bundle whole and shares nothing.
//!
//! `SEEDS=100` runs more sequences.

use std::cell::Cell;
use std::collections::BTreeSet;

use evermint_failpoint::{Defect, plant_defects};

use super::backend_walk::Dice;
use super::backends::Product;
use super::subscriptions::{Agent, with_login};
use super::*;
use crate::harness::seeds;

const STEPS: usize = 120;
const SANDBOXES: [&str; 6] = ["s1", "s2", "s3", "s4", "s5", "s6"];
const USERS: [&str; 2] = ["ann", "bob"];
const PROVIDERS: [&str; 9] = [
    "calendar",
    "calendar",
    "keys",
    "llm",
    "twin",
    "acme",
    "cloud",
    "github",
    "enterprise",
];

thread_local! {
    /// A test and its gateway share one thread.
    static PLANTED: Cell<Option<Defect>> = const { Cell::new(None) };
}

struct Walk {
    p: Product,
    login: Created,
    agent: Agent,
    dice: Dice,
    /// The subscription and the secret of each sandbox.
    followed: BTreeMap<&'static str, (u64, String)>,
    seen: BTreeSet<&'static str>,
}

impl Walk {
    async fn start(seed: u64) -> Self {
        let p = Product::start().await;
        for (name, kind, key, config) in [
            (
                "twin",
                "openai",
                "OPENAI_API_KEY",
                json!({"base_url": "https://gateway.example/v1"}),
            ),
            (
                "cloud",
                "generic",
                "OPENAI_BASE_URL",
                json!({"base_url": "https://cloud.example"}),
            ),
            ("github", "github", "GITHUB_TOKEN", json!({})),
            ("enterprise", "github", "GH_TOKEN", json!({})),
        ] {
            let credentials = json!({key: {"value": format!("key-of-{name}")}});
            p.post(
                "/v1/providers",
                json!({"name": name, "type": kind, "config": config, "credentials": credentials}),
            )
            .await;
        }
        let mut refresh = crate::harness::client_credentials("cloud", "TOKEN");
        refresh.scopes = vec!["read".to_owned(), "write".to_owned()];
        let configured = p
            .world
            .harness
            .refreshes()
            .configure_refresh(by(ADMIN, refresh))
            .await;
        configured.unwrap();

        let login = p.add_agent().await;
        Self {
            agent: Agent::open(&p, &login).await,
            p,
            login,
            dice: Dice(seed, 0),
            followed: BTreeMap::new(),
            seen: BTreeSet::new(),
        }
    }

    /// Makes one request, which may be refused.
    async fn step(&mut self, step: usize) {
        let dice = &mut self.dice;
        let (sandbox, provider, user) = (
            dice.pick(&SANDBOXES),
            dice.pick(&PROVIDERS),
            dice.pick(&USERS),
        );
        let (at, route) = (
            format!("/v1/sandboxes/{sandbox}"),
            dice.pick(&["/v1/routes/a", "/v1/routes/b", "/v1/routes/c"]),
        );
        let of_provider = format!("/v1/providers/{provider}");
        let key = dice.pick(&["OPENAI_API_KEY", "LLM_KEY", "OPENAI_BASE_URL"]);
        let connection = format!(
            "/v1/connectors/{}/connections/{user}",
            dice.pick(&["calendar", "calendar", "keys"])
        );
        if !self.followed.contains_key(sandbox) {
            return self.create(sandbox, user).await;
        }

        let (method, path, body) = match dice.below(20) {
            0 => (Method::DELETE, at, Value::Null),
            1..=3 => (Method::POST, at + ":attach", json!({"provider": provider})),
            4 => (Method::POST, at + ":detach", json!({"provider": provider})),
            5 | 6 => {
                let mut attachment = [
                    json!({"access": "read-only"}),
                    json!({"variables": {key: "RENAMED"}}),
                    json!({"provider": "cloud", "narrow": {"scope": "read"}}),
                    json!({}),
                ][dice.below(4)]
                .clone();
                attachment
                    .as_object_mut()
                    .unwrap()
                    .entry("provider")
                    .or_insert(provider.into());
                (
                    Method::POST,
                    at + ":setAttachment",
                    json!({"attachment": attachment}),
                )
            }
            7 | 8 => {
                let value = json!({"value": format!("key-{step}")});
                (
                    Method::PATCH,
                    of_provider,
                    json!({"credentials": {key: value}, "extra_credentials": [key]}),
                )
            }
            9 => (
                Method::PATCH,
                of_provider,
                json!({"delete_credentials": [key]}),
            ),
            10 => {
                let (from, to) = [("twin", "renamed"), ("renamed", "twin")][dice.below(2)];
                (
                    Method::PATCH,
                    format!("/v1/providers/{from}"),
                    json!({"new_name": to}),
                )
            }
            11 | 12 => {
                let body = json!({"provider": provider, "model": format!("m{step}"), "limit_models": dice.below(4) == 0});
                (Method::PUT, route.to_owned(), body)
            }
            13 => (Method::DELETE, route.to_owned(), Value::Null),
            14 => (Method::DELETE, connection + "?keep_grant=true", Value::Null),
            15 | 16 => {
                let grant = json!({"user": user, "refresh_token": format!("rt-{step}"), "account": format!("account-{step}")});
                let path = "/v1/connectors/calendar/connections";
                self.p
                    .world
                    .admin(
                        Method::DELETE,
                        &format!("{path}/{user}?keep_grant=true"),
                        Value::Null,
                    )
                    .await;
                (
                    Method::POST,
                    format!("{path}:import"),
                    json!({"grants": [grant]}),
                )
            }
            17 => (
                Method::PUT,
                format!("/v1/connectors/keys/connections/{user}"),
                json!({"key": format!("own-{step}")}),
            ),
            18 => return self.p.world.pass(HOUR * u32::try_from(step).unwrap()),
            _ => return self.mint(step),
        };
        self.p.world.admin(method, &path, body).await;
    }

    async fn create(&mut self, name: &'static str, user: &str) {
        let is_of_backend = self.dice.below(4) == 0;
        let choices: &[&str] = if is_of_backend {
            &["calendar", "keys", "llm"]
        } else {
            &PROVIDERS
        };
        let mut providers = Vec::from_iter((0..3).map(|_| self.dice.pick(choices)));
        providers.dedup();
        let hosts = (self.dice.below(4) == 0).then_some(["docs.example"]);
        let body = json!({"name": name, "user": user, "providers": providers, "allowed_hosts": hosts, "ttl_ms": 86_400_000});
        let (status, _) = if is_of_backend {
            self.p.call(Method::POST, "/v1/sandboxes", body).await
        } else {
            self.p
                .world
                .admin(Method::POST, "/v1/sandboxes", body)
                .await
        };
        if status.is_success() {
            let secret = self.p.secret(name).await;
            self.followed
                .insert(name, (self.agent.subscribe(&secret), secret));
        }
    }

    /// Mints what the issuer of the connectors does not.
    fn mint(&self, step: usize) {
        let cluster = &self.p.world.harness.cluster;
        let cloud = self.p.world.harness.credential("cloud", "TOKEN").provider;
        for credential in cluster
            .state()
            .credentials
            .values()
            .filter(|c| c.id.provider == cloud)
        {
            if credential
                .next_mint()
                .is_some_and(|(_, at, _)| at <= cluster.now())
            {
                cluster.mint(
                    &credential.id,
                    &format!("{}-{step}", credential.id.key),
                    HOUR,
                );
            }
        }
    }

    /// The first difference. Mints go on in the background, so it has to last.
    async fn difference(&mut self) -> Option<String> {
        let mut difference = None;
        for _ in 0..4 {
            self.agent.catch_up().await;
            difference = self
                .agent
                .has_unneeded_part()
                .then(|| "a part is not needed".to_owned());
            for (name, (id, secret)) in self.followed.clone() {
                let request = with_login(&self.login, by(&secret, v1::GetBundleRequest::default()));
                let whole = self.p.world.harness.bundles().get_bundle(request).await;
                let whole = whole.ok().and_then(|response| response.into_inner().bundle);
                let assembled = self.agent.bundle(id);
                if assembled != whole {
                    difference = Some(format!("{name}: {assembled:#?}\ninstead of {whole:#?}"));
                } else if let Some(bundle) = whole {
                    self.note(&bundle);
                } else {
                    self.followed.remove(name);
                }
            }
            difference.as_ref()?;
        }
        difference
    }

    fn note(&mut self, bundle: &v1::Bundle) {
        let any = |holds: fn(&v1::BundleCredential) -> bool| bundle.credentials.iter().any(holds);
        let has_problem = |text| bundle.problems.iter().any(|p| p.cause.contains(text));
        for (what, is_seen) in [
            ("rules", any(|c| c.restricted_token.is_some())),
            ("allowed hosts", any(|c| c.confined_token.is_some())),
            (
                "a handle",
                any(|c| {
                    c.variables
                        .iter()
                        .any(|v| v.identity == format!("refresh:{}", v.handle))
                }),
            ),
            (
                "a narrowing",
                any(|c| c.provider == "cloud" && c.scopes == ["read"]),
            ),
            (
                "two GitHub tokens",
                any(|c| !c.further_endpoints.is_empty()),
            ),
            (
                "another account",
                bundle.logins.iter().any(|l| l.grant == "other-account"),
            ),
            ("a lost variable", has_problem("already contains it")),
            (
                "a route without an upstream",
                has_problem("has no upstream"),
            ),
            ("two routes", bundle.routes.len() > 1),
        ] {
            self.seen.extend(is_seen.then_some(what));
        }
    }

    async fn run(&mut self) -> Option<String> {
        for step in 0..STEPS {
            self.step(step).await;
            if let Some(difference) = self.difference().await {
                return Some(format!("step {step}, {difference}"));
            }
        }
        None
    }
}

#[tokio::test]
async fn an_agent_assembles_exactly_the_bundle_of_each_sandbox() {
    let mut seen = BTreeSet::new();
    for seed in 0..seeds(5).max(5) {
        let mut walk = Walk::start(seed).await;
        if let Some(difference) = walk.run().await {
            panic!("seed {seed}, {difference}");
        }
        seen.append(&mut walk.seen);
    }
    assert_eq!(seen.len(), 9, "the walks have only reached {seen:?}");
}

#[tokio::test]
async fn the_walk_finds_each_omission_in_the_key_of_a_part() {
    plant_defects(|defect| PLANTED.get() == Some(defect));
    'defects: for defect in [
        Defect::PartLacksUser,
        Defect::PartLacksAttachment,
        Defect::PartLacksAccount,
        Defect::PartLacksBackend,
        Defect::PartLacksHosts,
        Defect::PartLacksLostVariables,
    ] {
        PLANTED.set(Some(defect));
        for seed in 0..5 {
            if Walk::start(seed).await.run().await.is_some() {
                continue 'defects;
            }
        }
        panic!("{defect:?} was not found");
    }
    PLANTED.set(None);
}
