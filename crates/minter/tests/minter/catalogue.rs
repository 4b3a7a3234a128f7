//! Mints with every built-in profile at a simulated issuer.
//!
//! `catalogue.toml` describes the issuers from their public documentation, not from the profiles,
//! so a mistake in a profile fails here. The issuers are strict: they refuse a parameter, a header
//! or a client authentication that the documentation does not show.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use evermint_core::mint::{Failure, FailureClass, MintOrder, Minted};
use evermint_core::port::Minter;
use evermint_core::profile::catalog::Catalog;
use evermint_core::profile::refresh::{Plan, RefreshRequest};
use evermint_core::profile::registration::EnteredValues;
use evermint_core::profile::{Profile, RefreshSpec, TokenUrl};
use evermint_core::secret::Secret;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_minter::{HttpMinter, refresher};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::support::{Issuer, RSA, Reply, Seen, http, minter, order};

/// An issuer as its documentation describes it.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Simulation {
    /// The id of the profile.
    profile: String,
    strategy: Strategy,
    /// The documented endpoint.
    endpoint: String,
    #[serde(default)]
    client: ClientAuth,
    #[serde(default)]
    encoding: Encoding,
    /// Documented parameters and headers besides the usual ones. `*` at the end stands for any
    /// text.
    #[serde(default)]
    parameters: BTreeMap<String, String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    /// Documented claims of the assertion.
    #[serde(default)]
    claims: BTreeMap<String, String>,
    /// The settings and the material of the provider, besides client and refresh token. `RSA`
    /// stands for a private key and `FILE` for a file with a token.
    #[serde(default)]
    config: BTreeMap<String, String>,
    #[serde(default)]
    material: BTreeMap<String, String>,
    #[serde(default)]
    scopes: Vec<String>,
    /// The documented response, with the tokens `ACCESS` and `REFRESH`, and `AFTER_60` for the time
    /// in 60 seconds. Without `REFRESH`, the refresh token stays the same.
    response: String,
    /// Whether a refresh token works again after its replacement.
    #[serde(default)]
    reusable: bool,
    /// For how long it does, if not for ever.
    grace_minutes: Option<u64>,
    /// Whether the issuer also has refresh tokens that work once.
    #[serde(default)]
    may_be_single_use: bool,
    /// Whether a mint revokes the previous access token.
    #[serde(default)]
    ends_old_token: bool,
    /// Days after which a login ends without a mint, and in any case; only where a source names
    /// them.
    idle_days: Option<u16>,
    login_days: Option<u16>,
    /// Status and body of the response to an unknown refresh token.
    #[serde(default = "invalid_grant")]
    refusal: (u16, String),
}

fn invalid_grant() -> (u16, String) {
    (400, r#"{"error":"invalid_grant"}"#.to_owned())
}

/// The place of client id and secret.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ClientAuth {
    #[default]
    Body,
    Basic,
    None,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    #[default]
    Form,
    Json,
}

static CATALOG: LazyLock<Catalog> = LazyLock::new(evermint_profiles::catalog);

const CLIENT: (&str, &str) = ("client-1", "client secret");

fn simulations() -> Vec<Simulation> {
    #[derive(Deserialize)]
    struct File {
        simulation: Vec<Simulation>,
    }
    let file: File = toml::from_str(include_str!("catalogue.toml")).unwrap();
    file.simulation
}

/// The state of a simulated issuer.
struct State {
    simulation: Simulation,
    /// The refresh tokens that work, `refresh-0` first.
    known: BTreeSet<String>,
    count: u32,
}

impl State {
    fn new(simulation: &Simulation) -> Self {
        Self {
            simulation: simulation.clone(),
            known: BTreeSet::from(["refresh-0".to_owned()]),
            count: 0,
        }
    }

    fn answer(&mut self, seen: &Seen) -> Vec<u8> {
        let simulation = &self.simulation;
        let json = "Content-Type: application/json\r\n";
        let sent = match simulation.check(seen) {
            Ok(sent) => sent,
            Err(problem) => {
                let body = json!({"error": "invalid_request", "error_description": problem});
                return http(400, json, &body.to_string());
            }
        };
        if let Some(token) = sent.get("refresh_token") {
            if !self.known.contains(token) {
                return http(simulation.refusal.0, json, &simulation.refusal.1);
            }
            if !simulation.takes_used_token() {
                self.known.remove(token);
            }
        }
        self.count += 1;
        let next = format!("refresh-{}", self.count);
        let body = simulation.response.replace("REFRESH", &next);
        self.known.insert(next);
        let body = body.replace("ACCESS", &format!("access-{}", self.count));
        http(200, json, &with_times(&body))
    }
}

/// Whether a received text matches a documented one.
fn matches(documented: &str, received: &str) -> bool {
    match documented.strip_suffix('*') {
        Some(start) => received.starts_with(start) && received.len() > start.len(),
        None => documented == received,
    }
}

impl Simulation {
    fn is_refresh(&self) -> bool {
        matches!(
            self.strategy,
            Strategy::OAuth2RefreshToken | Strategy::GoogleAuthorizedUser
        )
    }

    fn replaces(&self) -> bool {
        self.response.contains("REFRESH")
    }

    /// Whether a refresh token works again directly after its use.
    fn takes_used_token(&self) -> bool {
        self.reusable || self.grace_minutes.is_some() || !self.replaces()
    }

    /// Compares the profile with what the issuer does over time.
    fn check_times(&self, name: &str, spec: &RefreshSpec) {
        assert_eq!(spec.behavior.ends_old_token, self.ends_old_token, "{name}");
        let idle = self.idle_days.or(spec.login_idle_days);
        let login = self.login_days.or(spec.login_lifetime_days);
        let ends = (spec.login_idle_days, spec.login_lifetime_days);
        assert_eq!(ends, (idle, login), "{name}");
        // Without the grace period, the retry after a lost answer would come too late.
        match self.grace_minutes {
            Some(minutes) => {
                assert_eq!(spec.replay, ReplayPolicy::Grace(minutes * 60_000), "{name}")
            }
            None if self.may_be_single_use => {
                assert_eq!(spec.replay, ReplayPolicy::Strict, "{name}")
            }
            None => {}
        }
    }

    /// The parameters of a request.
    fn parameters(&self) -> BTreeMap<&str, &str> {
        let grant_type = match self.strategy {
            Strategy::OAuth2ClientCredentials => Some("client_credentials"),
            Strategy::OAuth2RefreshToken | Strategy::GoogleAuthorizedUser => Some("refresh_token"),
            _ => None,
        };
        let mut all: BTreeMap<&str, &str> = BTreeMap::new();
        all.extend(grant_type.map(|grant_type| ("grant_type", grant_type)));
        all.extend(self.is_refresh().then_some(("refresh_token", "refresh-*")));
        if self.client == ClientAuth::Body {
            all.extend([("client_id", CLIENT.0), ("client_secret", CLIENT.1)]);
        }
        all.extend(self.parameters.iter().map(|(k, v)| (&**k, &**v)));
        all
    }

    /// Checks a request and returns its parameters.
    fn check(&self, seen: &Seen) -> Result<BTreeMap<String, String>, String> {
        let content_type = seen.header("content-type").unwrap_or("");
        let sent: BTreeMap<String, String> = match self.encoding {
            Encoding::Form if content_type.starts_with("application/x-www-form-urlencoded") => {
                seen.form()
            }
            Encoding::Json if content_type.starts_with("application/json") => {
                let fields: BTreeMap<String, Value> =
                    serde_json::from_slice(&seen.body).map_err(|_| "the body is not JSON")?;
                let texts = fields.into_iter().map(|(name, value)| {
                    // A number, as in responses.
                    let text = if name == "expires_in" {
                        value.as_u64().map(|n| n.to_string())
                    } else {
                        value.as_str().map(str::to_owned)
                    };
                    Some((name, text?))
                });
                texts
                    .collect::<Option<_>>()
                    .ok_or("a field has the wrong type")?
            }
            _ => return Err(format!("the content type is {content_type:?}")),
        };
        let expected = self.parameters();
        let names = expected.keys().copied().collect::<BTreeSet<_>>();
        let sent_names = sent.keys().map(String::as_str).collect::<BTreeSet<_>>();
        if names != sent_names {
            return Err(format!("expected {names:?}, received {sent_names:?}"));
        }
        let wrong = expected.iter().find(|(k, v)| !matches(v, &sent[**k]));
        if let Some((name, expected)) = wrong {
            return Err(format!("{name} is not {expected}"));
        }
        let basic = STANDARD.encode("client-1:client+secret");
        let basic = (self.client == ClientAuth::Basic).then(|| format!("Basic {basic}"));
        let documented = self.headers.iter().map(|(k, v)| (k.as_str(), v.clone()));
        for (name, expected) in documented.chain(basic.map(|basic| ("authorization", basic))) {
            if !matches(&expected, seen.header(name).unwrap_or("")) {
                return Err(format!("the header {name} is not {expected}"));
            }
        }
        let has_header = seen.header("authorization").is_some();
        if has_header
            != (self.client == ClientAuth::Basic || self.headers.contains_key("authorization"))
        {
            return Err("the header authorization is not documented, or missing".to_owned());
        }
        self.check_claims(sent.get("assertion").map_or("", String::as_str))?;
        Ok(sent)
    }

    fn check_claims(&self, assertion: &str) -> Result<(), String> {
        if self.claims.is_empty() {
            return Ok(());
        }
        let payload = assertion.split('.').nth(1).unwrap_or("");
        let payload = URL_SAFE_NO_PAD.decode(payload).unwrap_or_default();
        let payload: Value = serde_json::from_slice(&payload).map_err(|_| "not a JWT")?;
        let has = |(name, expected): (&String, &String)| payload[name] == expected.as_str();
        if self.claims.iter().all(has) {
            Ok(())
        } else {
            Err(format!("the assertion contains {payload}"))
        }
    }

    /// The configuration of a refresh, as the gateway derives it from the profile.
    fn plan(&self, profile: &Profile, file: &str) -> (Plan, BTreeMap<String, Secret>) {
        let spec = spec(profile, self.strategy).unwrap();
        let usual = [
            ("client_id", CLIENT.0),
            ("client_secret", CLIENT.1),
            ("refresh_token", "refresh-0"),
        ];
        let usual = usual.into_iter().filter(|(name, _)| {
            self.client != ClientAuth::None && spec.material.iter().any(|m| m.name == *name)
        });
        let given = self.material.iter().map(|(k, v)| (k.as_str(), v.as_str()));
        let (mut public, mut secrets) = (BTreeMap::new(), BTreeMap::new());
        for (name, value) in usual.chain(given) {
            let value = match value {
                "RSA" => &RSA,
                "FILE" => file,
                value => value,
            };
            let schema = refresher(self.strategy).schema();
            if schema.field(name).is_some_and(|field| field.secret) {
                drop(secrets.insert(name.to_owned(), Secret::from(value)))
            } else {
                drop(public.insert(name.to_owned(), value.to_owned()))
            }
        }
        let options = RefreshRequest {
            token_url: match &spec.token_url {
                // Only the API of an Enterprise Server has to be given.
                _ if self.strategy == Strategy::GitHubAppInstallation => String::new(),
                TokenUrl::FromOperator => self.endpoint.clone(),
                TokenUrl::None | TokenUrl::Template(_) => String::new(),
            },
            scopes: self.scopes.clone(),
            material: public,
            secrets: secrets.clone(),
            ..RefreshRequest::default()
        };
        let mut plan = profile.plan(spec, &self.config, options);
        let schema = refresher(self.strategy).schema();
        let placed = &plan.placed;
        let takes = |name: &str| !placed.contains(name) || schema.field(name).is_some();
        plan.config.material.retain(|name, _| takes(name));
        (plan, secrets)
    }

    /// Whether the values of this simulation select its strategy when a provider is created.
    fn is_selected(
        &self,
        profile: &Profile,
        plan: &Plan,
        secrets: &BTreeMap<String, Secret>,
    ) -> bool {
        let given = self.config.keys().chain(self.material.keys());
        let given = given.map(String::as_str).chain(["client_id"]);
        let entered = EnteredValues {
            credentials: &secrets.keys().map(String::as_str).collect(),
            settings: &given.filter(|name| !secrets.contains_key(*name)).collect(),
            key: None,
            strategy: None,
        };
        let selected = profile.minted_from(&entered);
        selected.is_some_and(|(_, spec)| spec.strategy == plan.config.strategy)
    }

    /// Mints twice, and presents the first refresh token again.
    async fn run(&self, minter: &HttpMinter, file: &str) {
        let name = format!("{} with {}", self.profile, self.strategy);
        let profile = CATALOG.builtin().find(|p| p.id.as_str() == self.profile);
        let profile = profile.unwrap_or_else(|| panic!("there is no profile {name}"));
        let (plan, secrets) = self.plan(profile, file);
        assert_eq!(plan.errors, [], "{name}");
        self.check_times(&name, spec(profile, self.strategy).unwrap());
        // Google's two strategies for users take the same material, and generic-oauth2 needs the
        // strategy.
        let is_clear =
            !["google-cloud", "google-vertex-ai", "generic-oauth2"].contains(&&*self.profile);
        if is_clear && !self.is_selected(profile, &plan, &secrets) {
            panic!("{name} needs --strategy");
        }
        assert_eq!(minter.validate(&plan.config, &secrets), [], "{name}");
        let mint = async |secrets: &BTreeMap<String, Secret>| -> Result<Minted, Failure> {
            let order = MintOrder {
                config: plan.config.clone(),
                secrets: secrets.clone(),
                ..order(self.strategy, "", &[], &[])
            };
            minter.mint(order).await
        };
        let minted = mint(&secrets).await;
        let minted = minted.unwrap_or_else(|failure| panic!("{name}: {failure:?}"));
        assert!(minted.token.expose().starts_with(b"access-"), "{name}");
        let documented = profile.annotations.get("access_token_lifetime");
        let is_right = match (minted.lifetime, documented) {
            (Some(lifetime), Some(all)) => all.split(" or ").any(|one| is_close(lifetime, one)),
            (None, Some(_)) => false,
            (_, None) => profile.annotations.contains_key("unclear"),
        };
        assert!(
            is_right,
            "{name}: {:?}, not {documented:?}",
            minted.lifetime
        );
        if !self.is_refresh() {
            return;
        }
        let replaced = minted.new_material.contains_key("refresh_token");
        assert_eq!(replaced, self.replaces(), "{name}");
        let mut next = secrets.clone();
        next.extend(minted.new_material);
        assert!(mint(&next).await.is_ok(), "{name}");
        let again = mint(&secrets).await.map_err(|failure| failure.class);
        let works = self.takes_used_token();
        assert_eq!(again.is_ok(), works, "{name}");
        if plan.config.replay != ReplayPolicy::Strict {
            assert!(
                works,
                "{name}: the profile promises that used refresh tokens work"
            );
        }
        let unknown = Secret::from("refresh-unknown");
        next.insert("refresh_token".to_owned(), unknown);
        let failure = mint(&next).await.unwrap_err();
        assert_eq!(
            failure.class,
            FailureClass::GrantRefused,
            "{name}: {failure:?}"
        );
    }

    /// The checks of the simulation, for the documentation.
    fn summary(&self) -> String {
        let encoding = match self.encoding {
            Encoding::Form => "form",
            Encoding::Json => "JSON",
        };
        let client = match self.client {
            ClientAuth::Body => ", client in the body",
            ClientAuth::Basic => ", client in the header",
            ClientAuth::None => "",
        };
        let token = match (self.is_refresh(), self.replaces(), self.takes_used_token()) {
            (false, _, _) => "",
            (true, false, _) => ", refresh token stays",
            (true, true, false) => ", refresh token works once",
            (true, true, true) => ", refresh token replaced",
        };
        format!("{encoding}{client}{token}")
    }
}

/// Compares a lifetime with a text such as `30 min`, `12 h` or `60 days`. Issuers count whole
/// seconds, and some send one second less.
fn is_close(lifetime: Duration, text: &str) -> bool {
    let (number, unit) = text.split_once(' ').unwrap();
    let seconds = match unit {
        "min" => 60,
        "h" => 3_600,
        "days" => 86_400,
        _ => panic!("{text:?} is not a duration in min, h or days"),
    };
    let documented = Duration::from_secs(number.parse::<u64>().unwrap() * seconds);
    lifetime.abs_diff(documented) <= Duration::from_secs(2)
}

/// Replaces `"AFTER_60"` with the time in 60 seconds as a text, and `AFTER_60` without quotes as a
/// number.
fn with_times(body: &str) -> String {
    let Some((before, rest)) = body.split_once("AFTER_") else {
        return body.to_owned();
    };
    let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap();
    let seconds: i64 = rest[..end].parse().unwrap();
    let time = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(seconds);
    let time = if before.ends_with(':') {
        time.as_second().to_string()
    } else {
        time.to_string()
    };
    format!("{before}{time}{}", &rest[end..])
}

fn spec(profile: &Profile, strategy: Strategy) -> Option<&RefreshSpec> {
    profile
        .credentials
        .iter()
        .find_map(|c| c.refresh_by(strategy))
}

/// All ways to mint in the built-in profiles.
fn refreshes() -> BTreeSet<(String, Strategy)> {
    let all = CATALOG.builtin().flat_map(|profile| {
        let specs = profile.credentials.iter().flat_map(|c| &c.refresh);
        specs.map(|spec| (profile.id.to_string(), spec.strategy))
    });
    all.collect()
}

#[tokio::test]
async fn every_profile_mints_at_its_issuer() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, "subject-token").unwrap();
    let simulations = simulations();
    let state = Arc::new(Mutex::new(State::new(&simulations[0])));
    let issuer = Arc::clone(&state);
    let answer = move |seen: &Seen| issuer.lock().unwrap().answer(seen);
    let issuer = Issuer::start(Reply::Echo(Arc::new(answer))).await;
    let minter = minter(|config| {
        for simulation in &simulations {
            let endpoint = &simulation.endpoint;
            let moved = format!("{endpoint}={}", issuer.url).parse();
            config.endpoint_overrides.push(moved.unwrap());
            // Some hosts are the operator's choice.
            let host = endpoint.split('/').nth(2).unwrap().parse();
            config.allow_endpoints.push(host.unwrap());
        }
        config.token_file_dirs = vec![dir.path().to_owned().into()];
    });
    for simulation in &simulations {
        *state.lock().unwrap() = State::new(simulation);
        simulation.run(&minter, file.to_str().unwrap()).await;
    }
}

#[test]
fn every_profile_has_a_simulation_and_its_sources() {
    let simulated = simulations().into_iter().map(|s| (s.profile, s.strategy));
    let simulated: BTreeSet<_> = simulated.collect();
    assert_eq!(
        refreshes(),
        simulated,
        "catalogue.toml and the profiles differ"
    );
    for profile in CATALOG.builtin() {
        let note = |name: &str| profile.annotations.get(name).map_or("", String::as_str);
        let mints = profile.credentials.iter().any(|c| !c.refresh.is_empty());
        assert_eq!(note("tested") == "simulation", mints, "{}", profile.id);
        let is_linked = note("documentation").starts_with("https://");
        assert!(is_linked || !mints, "{} has no documentation", profile.id);
        // These two describe a standard, not a service.
        let is_service = !["generic-oauth2", "mcp"].contains(&profile.id.as_str());
        let is_marked = match note("sources") {
            "" => note("verified") == "unverified",
            _ => ["vendor", "second-hand"].contains(&note("verified")),
        };
        assert!(is_marked || !is_service, "{}", profile.id);
    }
}

/// When a refresh token ends, for the documentation.
fn end_of_login(spec: &RefreshSpec) -> String {
    let idle = spec.login_idle_days;
    let idle = idle.map(|days| format!("after {days} days without use"));
    let fixed = spec.login_lifetime_days;
    let fixed = fixed.map(|days| format!("{days} days after authorization"));
    let ends: Vec<_> = idle.into_iter().chain(fixed).collect();
    if ends.is_empty() {
        String::new()
    } else {
        format!("expires {}", ends.join(", and "))
    }
}

/// The generated part of `docs/reference/services.md`.
fn table() -> String {
    let mut table = String::from(
        "| service | type | variable | minted by | access token | refresh token | sent again | login | simulated issuer | verified |\n\
         | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |\n",
    );
    let mut unclear = String::new();
    let simulations = simulations();
    for profile in CATALOG.builtin() {
        let id = profile.id.as_str();
        let mine: Vec<_> = simulations.iter().filter(|s| s.profile == id).collect();
        let note = |name: &str| profile.annotations.get(name).map_or("", String::as_str);
        let service = match note("documentation") {
            "" => profile.display_name.clone(),
            url => format!("[{}]({url})", profile.display_name),
        };
        let variable = profile.credentials.iter().find_map(|c| c.env_vars.first());
        let refresh = mine.iter().find(|s| s.is_refresh());
        let specs = profile.credentials.iter().flat_map(|c| &c.refresh);
        let logins = specs.flat_map(|spec| {
            let browser = (!spec.authorization_endpoint.is_empty()).then_some("browser");
            let code = (!spec.device_authorization_endpoint.is_empty()).then_some("code");
            browser.into_iter().chain(code)
        });
        let login = logins.collect::<Vec<_>>().join(", ");
        let refresh = refresh.and_then(|s| spec(profile, s.strategy));
        let refresh_token = [note("refresh_token").to_owned()].into_iter();
        let refresh_token = refresh_token.chain(refresh.map(end_of_login));
        let refresh_token: Vec<_> = refresh_token.filter(|text| !text.is_empty()).collect();
        let replay = match refresh.map(|spec| spec.replay) {
            None => String::new(),
            Some(ReplayPolicy::Strict) => "no".to_owned(),
            Some(ReplayPolicy::Grace(ms)) => format!("for {} min", ms / 60_000),
            Some(ReplayPolicy::Safe) => "yes".to_owned(),
        };
        let join = |texts: Vec<String>| texts.join("<br>");
        table += &format!(
            "| {service} | `{id}` | `{}` | {} | {} | {} | {replay} | {login} | {} | {} |\n",
            variable.unwrap(),
            join(mine.iter().map(|s| format!("`{}`", s.strategy)).collect()),
            if refresh.is_some_and(|spec| spec.behavior.ends_old_token) {
                format!(
                    "{}; revoked by the next mint",
                    note("access_token_lifetime")
                )
            } else {
                note("access_token_lifetime").to_owned()
            },
            refresh_token.join("; "),
            join(mine.iter().map(|s| s.summary()).collect()),
            note("verified"),
        );
        if !note("unclear").is_empty() {
            unclear += &format!("- `{id}`: {}\n", note("unclear"));
        }
    }
    format!("{table}\nNot clear from the documentation:\n\n{unclear}")
}

#[test]
fn the_page_about_services_lists_the_catalogue() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/services.md");
    let text = std::fs::read_to_string(&path).unwrap();
    let (begin, end) = ("<!-- catalogue -->\n", "<!-- end -->");
    let from = text.find(begin).unwrap() + begin.len();
    let to = text.find(end).unwrap();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        let text = format!("{}{}{}", &text[..from], table(), &text[to..]);
        std::fs::write(&path, text).unwrap();
        return;
    }
    let hint = "run this test with UPDATE_DOCS=1 to write the table";
    assert_eq!(text[from..to], table(), "{hint}");
}
