//! The effects of calls: calls of operators with each role, and a model of what each may change and
//! read.

mod acts;

use std::collections::BTreeSet;
use std::time::Duration;

use evermint_core::command::{AddClusterCa, AdvanceClusterCa, Command, RegisterReplica};
use evermint_core::id::{CredentialId, CredentialKey, InstallationId, Name, Workspace};
use evermint_core::profile::Scope;
use evermint_core::secret::{DataKeyId, Sealed};
use evermint_core::state::State;
use evermint_gateway::CallerRole::{self, Admin, Editor, Known, Maintainer, Reader, Runner};
use evermint_gateway::{AllowedCallers, METHODS};
use evermint_proto::v1;
use prost::Message;
use reqwest::{Method, StatusCode};
use tonic::{Code, Status};

use self::acts::*;
use crate::access::guarded;
use crate::calls::{answer, bearer, sandbox_token};
use crate::clients::http;
use crate::connectors::{self, Browser, Issuer};
use crate::harness::{Harness, client_credentials, credentials, seeds, strings};
use crate::idp::{AUDIENCE, ISSUER, claims};
use crate::json::JsonApi;
use crate::workspaces::{A, B, Kind, PODS, Teams, Way, rule};

const WORKSPACES: [&str; 2] = [A, B];
/// The part of the state that belongs to no workspace.
const CLUSTER: &str = "the cluster";

/// A claim, and its role in each workspace.
const OPERATORS: [(&str, [CallerRole; 2]); 9] = [
    ("nothing", [Known, Known]),
    ("reader-a", [Reader, Known]),
    ("runner-all", [Runner, Runner]),
    ("maintainer-a", [Maintainer, Known]),
    ("editor-a", [Editor, Known]),
    ("reader-all", [Reader, Reader]),
    ("maintainer-all", [Maintainer, Maintainer]),
    ("editor-all", [Editor, Editor]),
    ("admin", [Admin, Admin]),
];

/// Methods that change nothing and return no secrets. Readers may call them.
const HARMLESS: [&str; 27] = [
    "Cluster/GetCaller",
    "Cluster/ListWorkspaces",
    "Logins/GetLoginSettings",
    "Connectors/GetConnector",
    "Connectors/ListConnectors",
    "Connectors/GetConnection",
    "Connectors/ListConnections",
    "Resources/ExportResources",
    "Calls/ListCalls",
    "Providers/ListProviders",
    "Profiles/ListProfiles",
    "Profiles/GetProfile",
    "Profiles/LintProfiles",
    "Refreshes/GetRefreshStatus",
    "Refreshes/ListRefreshes",
    "Refreshes/ListRevocations",
    "Inference/GetRoute",
    "Inference/ListRoutes",
    "Sandboxes/GetSandbox",
    "Sandboxes/ListSandboxes",
    "Clients/GetClient",
    "Clients/ListClients",
    "Cluster/GetClusterStatus",
    "Webhooks/ListWebhooks",
    "Keys/GetKeyStatus",
    "Keys/GetClusterIdentity",
    "Audit/ListAudit",
];

/// Parts of all secrets in answers: live tokens, sandbox secrets, client secrets, join tokens, and
/// the response that the fake cluster could not read.
const SECRETS: [&[u8]; 7] = [
    b"whsec_",
    b"live-",
    b"evermint-client-",
    b"evermint-join-",
    b"evermint-person-",
    b"evermint-sandbox-",
    b"{\"token\"",
];

/// The circumstances of a call.
struct Now {
    state: State,
    workspace: &'static str,
    /// Another number for each call.
    n: usize,
    /// Ends a login, for the calls that do that.
    confirmation: String,
}

impl Now {
    fn workspace(&self) -> String {
        self.workspace.to_owned()
    }

    /// The credential with a minted token.
    fn minted(&self) -> CredentialId {
        let workspace = Workspace::new(self.workspace).unwrap();
        let name = Name::new("refreshed").unwrap();
        CredentialId {
            provider: self.state.provider_named(&workspace, &name).unwrap().id,
            key: CredentialKey::new("TOKEN").unwrap(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Does {
    Change,
    ReturnSecret,
}
use Does::{Change, ReturnSecret};

/// A call that operators try.
struct Act {
    /// A method, or a path for plain HTTP.
    path: &'static str,
    /// The role that it needs: in the workspace, or in all workspaces if it is about the cluster.
    needs: CallerRole,
    about_cluster: bool,
    does: &'static [Does],
    request: fn(&Now) -> Vec<u8>,
}

const fn act(
    path: &'static str,
    needs: CallerRole,
    does: &'static [Does],
    request: fn(&Now) -> Vec<u8>,
) -> Act {
    Act {
        path,
        needs,
        about_cluster: false,
        does,
        request,
    }
}

const fn cluster_act(
    path: &'static str,
    does: &'static [Does],
    request: fn(&Now) -> Vec<u8>,
) -> Act {
    Act {
        about_cluster: true,
        ..act(path, Admin, does, request)
    }
}

/// Makes the login that `act` confirms, and returns its confirmation.
async fn log_in(harness: &Harness, token: &str, act: &Act, now: &Now) -> String {
    let (path, request) = if act.path.starts_with("Logins/") {
        ("/evermint.v1.Logins/CreateProviderLink", provider_link(now))
    } else {
        ("/evermint.v1.Connectors/CreateLink", connection(now))
    };
    let created = answer(&harness.channel, path, Some(&bearer(token)), request).await;
    // Both answers begin with the same fields.
    let link = v1::CreateProviderLinkResponse::decode(&*created.unwrap()).unwrap();
    Browser::default().log_in(harness, &link.url, "good").await
}

/// The workspaces that a call changed, or the cluster, and whether its answer has a secret.
#[derive(Debug, Default, PartialEq, Eq)]
struct Effect {
    changed: BTreeSet<&'static str>,
    secret: bool,
}

/// Everything in a workspace that operators can change.
fn objects(state: &State, workspace: &str) -> impl PartialEq + use<> {
    let workspace = Workspace::new(workspace).unwrap();
    let providers = state.providers.values();
    let credentials = state.credentials.values();
    let routes = state.routes.values();
    let sandboxes = state.sandboxes.values();
    let clients = state.clients.values();
    (
        Vec::from_iter(providers.filter(|p| p.workspace == workspace).cloned()),
        Vec::from_iter(credentials.filter(|c| c.workspace == workspace).cloned()),
        Vec::from_iter(routes.filter(|r| r.workspace == workspace).cloned()),
        Vec::from_iter(sandboxes.filter(|s| s.workspace == workspace).cloned()),
        Vec::from_iter(clients.filter(|c| c.workspace == workspace).cloned()),
        Vec::from_iter(
            state
                .logins
                .values()
                .filter(|l| l.workspace == workspace)
                .cloned(),
        ),
        Vec::from_iter(state.webhooks.in_workspace(&workspace).cloned()),
        Vec::from_iter(state.profiles_in(Scope::Workspace(workspace)).cloned()),
    )
}

/// Everything that operators can change outside of workspaces.
fn cluster(state: &State) -> impl PartialEq + use<> {
    (
        state.meta.settings.clone(),
        state.meta.voters.clone(),
        state.replicas.clone(),
        state.data_keys.clone(),
        state.signing_keys.clone(),
        state.cluster_ca.clone(),
        state.issuer.clone(),
        state.join_tokens.clone(),
        state.people.clone(),
        Vec::from_iter(state.profiles_in(Scope::Platform).cloned()),
    )
}

/// Makes a call, over gRPC unless `json` is given, and returns whether its answer has a secret.
async fn call(
    harness: &Harness,
    json: Option<&JsonApi>,
    token: &str,
    act: &Act,
    now: &Now,
) -> Result<bool, Status> {
    let answer = if act.path.starts_with('/') {
        let path = format!("{}?workspace={}", act.path, now.workspace);
        let request = http(harness, Method::GET, &path).bearer_auth(token);
        let answer = request.send().await.unwrap();
        let status = answer.status();
        let text = answer.text().await.unwrap();
        if status != StatusCode::OK {
            return Err(Status::permission_denied(text));
        }
        text.into_bytes()
    } else {
        let path = format!("/evermint.v1.{}", act.path);
        let request = (act.request)(now);
        let login = bearer(token);
        match json {
            Some(json) => json.answer(&path, Some(&login), &request).await?,
            None => answer(&harness.channel, &path, Some(&login), request).await?,
        }
    };
    Ok(has_secret(&answer))
}

/// Whether a response contains a login link, a JWT, or a value that begins like one of [`SECRETS`].
///
/// Responses also contain random text, such as public keys and the ciphertext of backups, in which
/// a short marker appears now and then.
fn has_secret(answer: &[u8]) -> bool {
    let text = String::from_utf8_lossy(answer);
    let has_link = text.replace("/connect/callback", "").contains("/connect/");
    let has_marker = |marker: &&[u8]| answer.windows(marker.len()).any(|part| part == *marker);

    // The header of a JWT is a JSON object, and its payload follows after a dot, which base64 does
    // not have.
    let has_jwt = text.match_indices("eyJ").any(|(at, _)| {
        let rest =
            text[at..].trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "-_".contains(c));
        rest.starts_with(".eyJ")
    });

    has_link || has_jwt || SECRETS.iter().any(has_marker)
}

#[test]
fn a_public_key_that_begins_like_a_jwt_is_not_a_secret() {
    assert!(!has_secret(
        br#"{"kty":"RSA","n":"x7eyJq0Zr3kV9mPa1LwT5uHc8","e":"AQAB"}"#
    ));
    assert!(has_secret(br#"{"token":"x"}"#));
    assert!(has_secret(b"\x0aeyJhbGciOiJFZERTQSJ9.eyJzdWIiOiJhIn0.c2ln"));
}

/// Creates everything that calls need and may have deleted or changed. `complete` is an earlier
/// state that had it all: objects that have not changed since then are left alone.
async fn restore(harness: &Harness, workspace: &'static str, complete: Option<&State>) {
    let now = || Now {
        state: harness.cluster.committed(),
        workspace,
        n: 0,
        confirmation: String::new(),
    };
    let state = now().state;
    let has_changed = |is_same: fn(&State, &State) -> bool| {
        complete.is_none_or(|complete| !is_same(complete, &state))
    };
    let has_other_providers =
        has_changed(|a, b| a.providers == b.providers && a.credentials == b.credentials);
    let mut calls = Vec::new();

    if has_other_providers {
        let place = Workspace::new(workspace).unwrap();
        let is_missing = |name: &&str| {
            let name = Name::new(*name).unwrap();
            state.provider_named(&place, &name).is_none()
        };
        for name in ["p", "spare", "refreshed"].into_iter().filter(is_missing) {
            calls.push(("Providers/CreateProvider", provider(&now(), name)));
        }
        for name in ["app", "unused"].into_iter().filter(is_missing) {
            calls.push(("Connectors/CreateConnector", connector(&now(), name)));
        }
        if is_missing(&"keys") {
            let request = v1::CreateConnectorRequest {
                workspace: workspace.to_owned(),
                name: "keys".to_owned(),
                r#type: "openai".to_owned(),
                ..Default::default()
            };
            calls.push(("Connectors/CreateConnector", request.encode_to_vec()));
        }
        calls.extend([
            // A new refresh forgets when sandboxes have reported tokens.
            ("Refreshes/DeleteRefresh", credential(&now(), "TOKEN")),
            ("Refreshes/ConfigureRefresh", refresh(&now(), "TOKEN")),
            ("Refreshes/ConfigureRefresh", refresh(&now(), "UNREAD")),
            // A new connection has no rotation that is due.
            ("Connectors/DeleteConnection", connection(&now())),
            ("Connectors/ImportConnections", import(&now(), "ann")),
        ]);
    }
    if has_changed(|a, b| a.routes == b.routes) {
        calls.push(("Inference/SetRoute", route(&now(), "m")));
    }
    if has_changed(|a, b| a.sandboxes == b.sandboxes) {
        calls.extend([
            ("Sandboxes/CreateSandbox", sandbox(&now(), "box")),
            ("Sandboxes/CreateSandbox", sandbox(&now(), "spare")),
            ("Sandboxes/AttachProvider", attachment(&now(), "p")),
            ("Sandboxes/DetachProvider", attachment(&now(), "spare")),
        ]);
    }
    if has_changed(|a, b| a.clients == b.clients) {
        calls.push(("Clients/CreateClient", client(&now(), "spare")));
    }
    if has_changed(|a, b| a.webhooks == b.webhooks) {
        calls.extend([
            ("Webhooks/CreateWebhook", webhook(&now(), "spare")),
            ("Webhooks/DeleteWebhook", named(&now(), "new")),
        ]);
    }
    if has_changed(|a, b| a.people == b.people) {
        calls.push(("People/AddPerson", person("spare")));
    }
    if has_changed(|a, b| a.profiles == b.profiles) {
        calls.extend([
            ("Profiles/ImportProfiles", profiles(&now(), false, "spare")),
            ("Profiles/ImportProfiles", profiles(&now(), true, "spare")),
        ]);
    }

    for (path, request) in calls {
        let path = format!("/evermint.v1.{path}");
        let admin = bearer("the-operator");
        let restored = answer(&harness.channel, &path, Some(&admin), request).await;
        if let Err(status) = restored {
            assert_eq!(status.code(), Code::AlreadyExists, "{path}: {status}");
        }
    }
    if has_other_providers {
        let minted =
            harness
                .cluster
                .mint(&now().minted(), "live-minted", Duration::from_secs(3_600));
        minted.outcome.unwrap();
    }

    // A change of the authority takes two steps after its begin.
    while let Some(change) = now().state.cluster_ca.and_then(|a| a.change.clone()) {
        let position = change.position;
        let next = harness
            .cluster
            .apply(Command::AdvanceClusterCa(AdvanceClusterCa { position }));
        next.outcome.unwrap();
    }
}

#[tokio::test]
async fn a_call_changes_and_reveals_what_the_role_of_its_caller_allows_and_nothing_else() {
    Box::pin(try_all_acts(Api::Grpc)).await;
}

#[tokio::test]
async fn a_call_of_the_json_api_has_the_same_effects() {
    Box::pin(try_all_acts(Api::Json)).await;
}

#[derive(Clone, Copy)]
enum Api {
    Grpc,
    Json,
}

async fn try_all_acts(api: Api) {
    let (harness, signer) = guarded().await;
    let _issuer = Issuer::of_logins(&harness);
    let json = match api {
        Api::Grpc => None,
        Api::Json => Some(JsonApi::of(&harness).await),
    };
    for installation in 2..=3 {
        let register = Command::RegisterReplica(RegisterReplica {
            installation: InstallationId(installation),
            peer_address: format!("127.0.0.{installation}:1"),
            api_address: String::new(),
        });
        harness.cluster.apply(register).outcome.unwrap();
    }
    let authority = Command::AddClusterCa(AddClusterCa {
        certificate: vec![1],
        key: Sealed {
            key: DataKeyId(1),
            nonce: [0; 12],
            ciphertext: vec![1],
        },
    });
    harness.cluster.apply(authority).outcome.unwrap();
    // The first sandbox token of a cluster creates its signing key.
    sandbox_token(&harness, "the-operator", "first").await;
    let tokens = OPERATORS.map(|(claim, _)| signer.sign(&claims(claim)));
    let admin = bearer(&tokens[OPERATORS.len() - 1]);
    answer(
        &harness.channel,
        "/evermint.v1.Keys/SetClusterIdentity",
        Some(&admin),
        issuer(0),
    )
    .await
    .unwrap();
    for workspace in WORKSPACES {
        Box::pin(restore(&harness, workspace, None)).await;
    }
    // All combinations in a fixed, mixed order: their number has no factor in common with this
    // prime number.
    let combinations = OPERATORS.len() * ACTS.len() * WORKSPACES.len();
    for n in 0..combinations {
        let mixed = n * 1_009 % combinations;
        let (operator, rest) = (mixed % OPERATORS.len(), mixed / OPERATORS.len());
        let (act, place) = (&ACTS[rest % ACTS.len()], rest / ACTS.len());
        let (claim, roles) = OPERATORS[operator];
        let held = if act.about_cluster {
            roles.into_iter().min().unwrap()
        } else {
            roles[place]
        };
        let is_allowed = held.includes(act.needs);
        let part = if act.about_cluster {
            CLUSTER
        } else {
            WORKSPACES[place]
        };
        let changes = is_allowed && act.does.contains(&Change);
        let expected = Effect {
            changed: changes.then_some(part).into_iter().collect(),
            secret: is_allowed && act.does.contains(&ReturnSecret),
        };

        let mut now = Now {
            state: harness.cluster.committed(),
            workspace: WORKSPACES[place],
            n: n + 1,
            confirmation: String::new(),
        };
        if act.path.contains("/Confirm") {
            // All tokens are those of one person.
            now.confirmation = log_in(&harness, &tokens[OPERATORS.len() - 1], act, &now).await;
            now.state = harness.cluster.committed();
        }
        let done = call(&harness, json.as_ref(), &tokens[operator], act, &now).await;
        let after = harness.cluster.committed();
        let has_changed = |w: &&str| objects(&now.state, w) != objects(&after, w);
        let mut changed: BTreeSet<_> = WORKSPACES.into_iter().filter(has_changed).collect();
        if cluster(&now.state) != cluster(&after) {
            changed.insert(CLUSTER);
        }
        let effect = Effect {
            changed,
            secret: *done.as_ref().unwrap_or(&false),
        };
        let told = format!("call {n}: {} in {part} by {claim}: {done:?}", act.path);
        assert_eq!(effect, expected, "{told}");
        assert_eq!(done.is_ok(), is_allowed, "{told}");
        if changes {
            Box::pin(restore(&harness, WORKSPACES[place], Some(&now.state))).await;
        }
    }
}

/// An editor changes the clients or sandboxes of its workspace at random. Returns what it tried,
/// and the rule that it created.
async fn change_identity_rules(
    teams: &Teams,
    workspace: &str,
    mut roll: impl FnMut(usize) -> usize,
) -> (String, Option<v1::IdentityLogin>) {
    let claims = [
        ("sub", "s*"),
        ("sub", "system:serviceaccount:a:*"),
        ("sub", "system:serviceaccount:a:box"),
        ("sub", "system:serviceaccount:b:box"),
        ("kubernetes.io.namespace", "a"),
        ("kubernetes.io.namespace", "b"),
        ("iss", ISSUER),
        ("sub", "alice"),
        ("groups", "a"),
        ("groups", "pods"),
    ];
    let (kind, name) = (
        [Kind::Client, Kind::Sandbox][roll(2)],
        ["box", "other"][roll(2)],
    );
    let editor = teams.editor(workspace);
    match roll(6) {
        0 => {
            let editor = bearer(&editor);
            let path = format!(
                "/evermint.v1.{}",
                ["Clients/DeleteClient", "Sandboxes/DeleteSandbox"][kind as usize]
            );
            let request = v1::DeleteClientRequest {
                workspace: workspace.to_owned(),
                name: name.to_owned(),
            };
            let deleted = answer(
                &teams.harness.channel,
                &path,
                Some(&editor),
                request.encode_to_vec(),
            );
            deleted.await.unwrap();
            (format!("deletes {kind:?} {name}"), None)
        }
        1 => {
            let revoked = teams.revoke(workspace, name).await;
            (format!("revokes {name}: {revoked:?}"), None)
        }
        _ => {
            let (claim, value) = claims[roll(claims.len())];
            let rule = v1::IdentityLogin {
                require_workspace: roll(4) == 0,
                ..rule(
                    [PODS, AUDIENCE, crate::workspaces::SECOND][roll(3)],
                    claim,
                    value,
                )
            };
            let created = teams.create(&editor, (workspace, kind, name), rule.clone());
            let created = created.await;
            let told = format!("creates {kind:?} {name} {rule:?}: {created:?}");
            (told, created.ok().map(|()| rule))
        }
    }
}

/// Whether a rule with one claim is for requests with this token that name no workspace.
fn is_for(rule: &v1::IdentityLogin, token: &str) -> bool {
    let claims: serde_json::Value = jsonwebtoken::dangerous::insecure_decode_claims(token).unwrap();
    let has = |claim: &str, pattern: &str| {
        let value = match claim.strip_prefix("kubernetes.io.") {
            Some(name) => &claims["kubernetes.io"][name],
            None => &claims[claim],
        };
        let quoted = format!("\"{pattern}\"").replace("*\"", "");
        value.to_string().contains(&quoted)
    };
    let (claim, pattern) = rule.claims.iter().next().unwrap();
    !rule.require_workspace && has("aud", &rule.audience) && has(claim, pattern)
}

#[tokio::test]
async fn identity_rules_of_one_workspace_change_nothing_for_callers_of_another() {
    let (seeds, mut kept) = (seeds(3), 0);
    for seed in 1..=seeds {
        let mut state = seed;
        // The generator of Knuth's MMIX.
        let mut roll = |sides: usize| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            usize::try_from(state >> 33).unwrap() % sides
        };
        let teams = Teams::start().await;
        let pods = [(PODS, "a"), (PODS, "b"), (AUDIENCE, "a")]
            .map(|(audience, namespace)| teams.pod(audience, namespace));
        let operators = ["editor-a", "editor-b", "admin"].map(|role| teams.operator(role));
        let named = [None, Some(A), Some(B)].into_iter();
        let ways = named.flat_map(|named| [Way::Get(named), Way::Bundle(named)]);
        let of_pods = pods.iter().flat_map(|pod| {
            ways.clone()
                .chain([Way::Exchange])
                .map(move |way| (pod, way))
        });
        let of_operators = operators
            .iter()
            .flat_map(|operator| ways.clone().map(move |way| (operator, way)));
        let requests: Vec<_> = of_pods.chain(of_operators).collect();
        let observe = || {
            futures::future::join_all(
                requests
                    .iter()
                    .map(|(token, way)| teams.served(token, *way)),
            )
        };

        let (mut before, mut history) = (observe().await, Vec::new());
        for _ in 0..12 {
            let (own, other) = [(A, B), (B, A)][roll(2)];
            let (tried, created) = change_identity_rules(&teams, own, &mut roll).await;
            history.push((own, tried));
            let after = observe().await;
            for (n, (token, way)) in requests.iter().enumerate() {
                let named = match *way {
                    Way::Get(named) | Way::Bundle(named) => named,
                    Way::Exchange => None,
                };
                let told = format_args!("seed {seed}, request {n}, {way:?}, after {history:#?}");
                let is_operator = operators.contains(token);
                if named == Some(other)
                    || before[n] == Some(other)
                    || is_operator && named.is_none()
                {
                    assert_eq!(after[n], before[n], "{told}");
                    kept += u64::from(!is_operator && after[n].is_some());
                }
                if !is_operator
                    && named.is_none()
                    && created.as_ref().is_some_and(|rule| is_for(rule, token))
                {
                    assert_ne!(after[n], Some(other), "{told}");
                }
                assert!(
                    named.is_none() || after[n].is_none() || after[n] == named,
                    "{told}"
                );
            }
            before = after;
        }
    }
    assert!(
        kept * 12 > seeds * 100,
        "only {kept} answers to workloads were at stake"
    );
}

#[test]
fn every_method_for_operators_is_tried_or_harmless() {
    for method in METHODS {
        let Some(path) = method.path.strip_prefix("/evermint.v1.") else {
            continue;
        };
        let is_tried = ACTS.iter().any(|act| act.path == path);
        let is_harmless = HARMLESS.contains(&path);
        let expected = match method.callers {
            AllowedCallers::Anyone | AllowedCallers::Sandbox | AllowedCallers::Agent => {
                (false, false)
            }
            _ if is_harmless => (false, true),
            _ => (true, false),
        };
        assert_eq!((is_tried, is_harmless), expected, "{path}");
        assert!(
            !is_harmless || method.callers.role().is_some_and(|role| role <= Reader),
            "{path}"
        );
    }
}
