//! Identity rules of two workspaces, for an issuer that is also the OpenID provider of the
//! operators.

use std::time::Duration;

use evermint_core::client::ClientAuthMethod;
use evermint_core::command::{Command, DeleteClient};
use evermint_core::port::StateView as _;
use evermint_gateway::REASON;
use evermint_gateway::testing::START;
use evermint_proto::v1;
use evermint_proto::v1::create_client_request::Login;
use evermint_proto::v1::sandbox_tokens_client::SandboxTokensClient;
use reqwest::Method;
use serde_json::json;
use tonic::{Code, Status};

use crate::access::guarded;
use crate::calls::by;
use crate::clients::{EXCHANGE, JWT, http, post};
use crate::harness::{Harness, credentials, strings};
use crate::idp::{AUDIENCE, ISSUER, Signer, claims};

pub(crate) const A: &str = "team-a";
pub(crate) const B: &str = "team-b";

/// The audience of tokens that are not for the API of operators.
pub(crate) const PODS: &str = "pods";

/// Another audience of all tokens of pods.
pub(crate) const SECOND: &str = "vault";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Client,
    Sandbox,
}

/// A way to ask for the token of `crm`, with the workspace if the request names one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    Get(Option<&'static str>),
    Bundle(Option<&'static str>),
    Exchange,
}

pub(crate) fn rule(audience: &str, claim: &str, value: &str) -> v1::IdentityLogin {
    v1::IdentityLogin {
        issuer: ISSUER.to_owned(),
        audience: audience.to_owned(),
        claims: strings(&[(claim, value)]),
        require_workspace: false,
    }
}

/// Each workspace has a provider `crm`, whose token is `of-` and the workspace.
pub(crate) struct Teams {
    pub(crate) harness: Harness,
    pub(crate) signer: Signer,
}

impl Teams {
    pub(crate) async fn start() -> Self {
        let (harness, signer) = guarded().await;
        for workspace in [A, B] {
            let create = v1::CreateProviderRequest {
                workspace: workspace.to_owned(),
                name: "crm".to_owned(),
                r#type: "generic".to_owned(),
                credentials: credentials(&[("CRM", &format!("of-{workspace}"))]),
                ..Default::default()
            };
            harness
                .providers()
                .create_provider(by("the-operator", create))
                .await
                .unwrap();
        }
        Self { harness, signer }
    }

    pub(crate) fn operator(&self, role: &str) -> String {
        let mut claims = claims(role);
        claims["exp"] = json!(START.0 / 1_000 + 3_600);
        self.signer.sign(&claims)
    }

    pub(crate) fn editor(&self, workspace: &str) -> String {
        self.operator(&workspace.replace("team", "editor"))
    }

    /// The token that Kubernetes gives a pod now.
    pub(crate) fn pod(&self, audience: &str, namespace: &str) -> String {
        let now = self.harness.cluster.wall().0 / 1_000;
        self.signer.sign(&json!({
            "iss": ISSUER, "aud": [audience, SECOND], "iat": now, "exp": now + 3_600,
            "groups": ["pods", namespace],
            "sub": format!("system:serviceaccount:{namespace}:box"),
            "kubernetes.io": {"namespace": namespace},
        }))
    }

    pub(crate) async fn create(
        &self,
        token: &str,
        (workspace, kind, name): (&str, Kind, &str),
        rule: v1::IdentityLogin,
    ) -> Result<(), Status> {
        self.harness.cluster.push_clock(Duration::from_millis(2));
        let (workspace, name, crm) = (
            workspace.to_owned(),
            name.to_owned(),
            vec!["crm".to_owned()],
        );
        if kind == Kind::Client {
            let create = v1::CreateClientRequest {
                workspace,
                name,
                credentials: crm,
                login: Some(Login::Identity(rule)),
                ..Default::default()
            };
            return self
                .harness
                .clients()
                .create_client(by(token, create))
                .await
                .map(drop);
        }
        let create = v1::CreateSandboxRequest {
            workspace,
            name,
            providers: crm,
            identity: Some(rule),
            ttl_ms: None,
            user: String::new(),
            allowed_hosts: Vec::new(),
        };
        self.harness
            .sandboxes()
            .create_sandbox(by(token, create))
            .await
            .map(drop)
    }

    /// Creates the client or sandbox `box` as an editor of the workspace.
    async fn add(
        &self,
        workspace: &str,
        kind: Kind,
        rule: v1::IdentityLogin,
    ) -> Result<(), Status> {
        self.create(&self.editor(workspace), (workspace, kind, "box"), rule)
            .await
    }

    pub(crate) async fn revoke(&self, workspace: &str, sandbox: &str) -> Result<(), Status> {
        let revoke = v1::RevokeSandboxTokensRequest {
            workspace: workspace.to_owned(),
            sandbox: sandbox.to_owned(),
        };
        let mut tokens = SandboxTokensClient::new(self.harness.channel.clone());
        tokens
            .revoke_sandbox_tokens(by(&self.editor(workspace), revoke))
            .await
            .map(drop)
    }

    /// The workspace whose token the bearer gets; `None` if it is refused.
    pub(crate) async fn served(&self, token: &str, way: Way) -> Option<&'static str> {
        let answer = match way {
            Way::Get(workspace) => {
                let path = format!("/v1/token/crm?workspace={}", workspace.unwrap_or_default());
                let request = http(&self.harness, Method::GET, &path).bearer_auth(token);
                request.send().await.unwrap().text().await.unwrap()
            }
            Way::Bundle(workspace) => {
                let get = v1::GetBundleRequest {
                    sandbox: workspace.map_or("", |_| "box").to_owned(),
                    workspace: workspace.unwrap_or_default().to_owned(),
                    ..Default::default()
                };
                let got = self
                    .harness
                    .bundles()
                    .get_bundle(by(token, get))
                    .await
                    .ok()?;
                String::from_utf8_lossy(&prost::Message::encode_to_vec(got.get_ref())).into_owned()
            }
            Way::Exchange => {
                let form = [EXCHANGE, JWT, ("subject_token", token)];
                post(&self.harness, None, &form).await.1.to_string()
            }
        };
        [A, B]
            .into_iter()
            .find(|workspace| answer.contains(&format!("of-{workspace}")))
    }
}

#[tokio::test]
async fn a_rule_that_overlaps_one_of_another_workspace_is_refused_in_either_order() {
    let narrow = rule(PODS, "sub", "system:serviceaccount:a:box");
    for wide in [
        narrow.clone(),
        rule(PODS, "sub", "s*"),
        rule(PODS, "iss", ISSUER),
        rule(PODS, "kubernetes.io.namespace", "a"),
        rule(PODS, "groups", "pods"),
        rule(SECOND, "sub", "system:serviceaccount:a:box"),
    ] {
        for (first, second) in [(&narrow, &wide), (&wide, &narrow)] {
            let teams = Teams::start().await;
            teams.add(A, Kind::Sandbox, first.clone()).await.unwrap();
            let refused = teams
                .add(B, Kind::Client, second.clone())
                .await
                .unwrap_err();
            assert_eq!(refused.metadata().get(REASON).unwrap(), "identity-taken");
            assert!(!refused.message().contains(A), "{refused}");

            let named = v1::IdentityLogin {
                require_workspace: true,
                ..second.clone()
            };
            teams.add(B, Kind::Sandbox, named).await.unwrap();
            let pod = teams.pod(PODS, "a");
            for way in [Way::Get, Way::Bundle] {
                for (named, expected) in [(None, A), (Some(A), A), (Some(B), B)] {
                    assert_eq!(teams.served(&pod, way(named)).await, Some(expected));
                }
            }
        }
    }
}

#[tokio::test]
async fn each_workspace_takes_the_pods_of_its_namespace() {
    let of = |namespace: &str| {
        [
            rule(PODS, "sub", &format!("system:serviceaccount:{namespace}:*")),
            rule(PODS, "kubernetes.io.namespace", namespace),
        ]
    };
    for (of_a, of_b) in [(0, 0), (0, 1), (1, 1)] {
        let teams = Teams::start().await;
        for (workspace, rule) in [(A, &of("a")[of_a]), (B, &of("ab")[of_b])] {
            teams
                .add(workspace, Kind::Client, rule.clone())
                .await
                .unwrap();
        }
        for (namespace, expected) in [("a", Some(A)), ("ab", Some(B)), ("c", None)] {
            let pod = teams.pod(PODS, namespace);
            assert_eq!(teams.served(&pod, Way::Get(None)).await, expected);
        }
    }
}

#[tokio::test]
async fn of_two_conflicting_rules_that_are_created_together_at_most_one_stays() {
    for kind in [Kind::Client, Kind::Sandbox] {
        let teams = Teams::start().await;
        // Both calls wait for the leader, so both check their rule before either is stored.
        teams.harness.cluster.hold();
        let release = async {
            teams.harness.cluster.until_calls_wait(2).await;
            teams.harness.cluster.release();
        };
        let (a, b, ()) = tokio::join!(
            teams.add(A, Kind::Client, rule(PODS, "sub", "system:*")),
            teams.add(B, kind, rule(PODS, "groups", "pods")),
            release,
        );
        let state = teams.harness.cluster.committed();
        let stored = state.clients.len() + state.sandboxes.len();
        assert!(stored <= 1, "{a:?}, {b:?}");
        assert_eq!(stored, usize::from(a.is_ok()) + usize::from(b.is_ok()));
    }
}

#[tokio::test]
async fn with_overlapping_rules_of_the_last_release_a_request_has_to_name_its_workspace() {
    let teams = Teams::start().await;
    let of_b = rule(PODS, "kubernetes.io.namespace", "a");
    teams.add(B, Kind::Sandbox, of_b).await.unwrap();
    let of_a = v1::IdentityLogin {
        require_workspace: true,
        ..rule(PODS, "sub", "system:*")
    };
    teams.add(A, Kind::Client, of_a).await.unwrap();
    // That release stored every rule.
    let Some(Command::CreateClient(mut create)) = teams.harness.cluster.log().pop() else {
        panic!("the last command creates the client");
    };
    let ClientAuthMethod::Identity(identity) = &mut create.config.login else {
        panic!("the client has a rule");
    };
    identity.require_workspace = false;
    let delete = Command::DeleteClient(DeleteClient { id: create.id });
    for command in [delete, Command::CreateClient(create)] {
        teams.harness.cluster.apply(command).outcome.unwrap();
    }
    let pod = teams.pod(PODS, "a");
    for (way, expected) in [
        (Way::Get(None), None),
        (Way::Get(Some(A)), Some(A)),
        (Way::Get(Some(B)), Some(B)),
        // Only clients exchange tokens, and only sandboxes have bundles.
        (Way::Exchange, Some(A)),
        (Way::Bundle(None), Some(B)),
    ] {
        assert_eq!(teams.served(&pod, way).await, expected, "{way:?}");
    }
    let other = teams.pod(PODS, "c");
    assert_eq!(teams.served(&other, Way::Get(None)).await, Some(A));
}

/// The form of `perform_token_grant` in OpenShell 0.0.111: no `client_id`, and the API as
/// `audience`.
#[tokio::test]
async fn a_spiffe_token_logs_in_and_the_scope_chooses_when_the_audience_names_an_api() {
    const SPIFFE: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-spiffe";
    let teams = Teams::start().await;
    for (workspace, require_workspace) in [(A, false), (B, true)] {
        let login = v1::IdentityLogin {
            require_workspace,
            ..rule(PODS, "sub", "spiffe://example.org/sandbox/*")
        };
        teams.add(workspace, Kind::Client, login).await.unwrap();
    }
    let state = teams.harness.cluster.committed();
    let of_b = state.clients.values().find(|c| c.workspace.as_str() == B);
    let of_b = format!("?client_id={}", of_b.unwrap().id);
    let (own, other) = ("spiffe://example.org/sandbox/1", "spiffe://example.org/ci");
    for (sub, query, audience, scope, expected) in [
        (own, "", "", "crm/CRM", "of-team-a"),
        (own, "", "crm-api", "crm/CRM", "of-team-a"),
        (own, "", "https://api.example.com", "crm", "of-team-a"),
        (own, "", "crm", "read", "of-team-a"),
        (own, of_b.as_str(), "crm-api", "crm", "of-team-b"),
        (own, "", "crm-api", "", "invalid_target"),
        (own, "", "crm-api", "erp", "invalid_target"),
        (other, "", "", "crm", "invalid_client"),
        (other, of_b.as_str(), "", "crm", "invalid_client"),
    ] {
        let svid = json!({"iss": ISSUER, "aud": [PODS], "sub": sub, "exp": START.0 / 1_000 + 300});
        let form = [
            ("grant_type", "client_credentials"),
            ("client_assertion_type", SPIFFE),
            ("client_assertion", &teams.signer.sign(&svid)),
            ("audience", audience),
            ("scope", scope),
        ];
        let path = format!("/oauth2/token{query}");
        let request = http(&teams.harness, Method::POST, &path).form(&form);
        let answer = request.send().await.unwrap().text().await.unwrap();
        assert!(answer.contains(expected), "{audience}, {scope}: {answer}");
    }
}

#[tokio::test]
async fn an_editor_of_both_workspaces_gives_one_workload_a_client_in_each() {
    let teams = Teams::start().await;
    for workspace in [B, A] {
        let (editor, same) = (teams.operator("editor-all"), rule(PODS, "sub", "system:*"));
        teams
            .create(&editor, (workspace, Kind::Client, "ci"), same)
            .await
            .unwrap();
    }
    let pod = teams.pod(PODS, "ci");
    assert_eq!(teams.served(&pod, Way::Exchange).await, Some(B));
    for client in teams.harness.cluster.committed().clients.values() {
        let id = client.id.to_string();
        let form = [EXCHANGE, JWT, ("subject_token", &pod), ("client_id", &id)];
        let (_, body) = post(&teams.harness, None, &form).await;
        assert_eq!(body["access_token"], format!("of-{}", client.workspace));
    }
}

#[tokio::test]
async fn a_rule_for_the_provider_of_operators_leaves_operators_as_they_are() {
    for kind in [Kind::Sandbox, Kind::Client] {
        let teams = Teams::start().await;
        teams
            .add(B, kind, rule(AUDIENCE, "iss", ISSUER))
            .await
            .unwrap();
        let named = v1::IdentityLogin {
            require_workspace: true,
            ..rule(PODS, "sub", "x")
        };
        teams.add(A, Kind::Sandbox, named).await.unwrap();
        let state = teams.harness.cluster.committed();
        let newest = state.audit.values().next_back().unwrap();
        assert_eq!(newest.by.as_ref().unwrap().who, "oidc:alice");
        for role in ["editor-a", "admin"] {
            for way in [Way::Get, Way::Bundle] {
                let operator = teams.operator(role);
                assert_eq!(teams.served(&operator, way(Some(A))).await, Some(A));
                assert_eq!(teams.served(&operator, way(None)).await, None);
            }
        }
        // Workloads of that provider log in by the rule, also those with a role that reads no
        // tokens.
        assert_eq!(
            teams
                .served(&teams.pod(AUDIENCE, "b"), Way::Get(None))
                .await,
            Some(B)
        );
        assert_eq!(
            teams
                .served(&teams.operator("reader-all"), Way::Get(Some(B)))
                .await,
            Some(B)
        );
    }
}

#[tokio::test]
async fn a_revocation_ends_the_identity_tokens_that_exist_and_gives_them_no_other_workspace() {
    let teams = Teams::start().await;
    teams
        .add(A, Kind::Sandbox, rule(PODS, "sub", "system:*"))
        .await
        .unwrap();
    let (editor, same) = (teams.operator("editor-all"), rule(PODS, "sub", "system:*"));
    teams
        .create(&editor, (B, Kind::Client, "box"), same)
        .await
        .unwrap();
    let old = teams.pod(PODS, "a");
    let undated =
        json!({"iss": ISSUER, "aud": PODS, "sub": "system:x", "exp": START.0 / 1_000 + 600});
    let undated = teams.signer.sign(&undated);
    for token in [&old, &undated] {
        assert_eq!(teams.served(token, Way::Get(None)).await, Some(A));
    }
    teams.revoke(A, "box").await.unwrap();
    teams.harness.cluster.push_clock(Duration::from_secs(2));
    for way in [
        Way::Get(None),
        Way::Get(Some(A)),
        Way::Bundle(None),
        Way::Bundle(Some(A)),
    ] {
        assert_eq!(teams.served(&old, way).await, None, "{way:?}");
        assert_eq!(teams.served(&undated, way).await, None, "{way:?}");
        assert_eq!(
            teams.served(&teams.pod(PODS, "a"), way).await,
            Some(A),
            "{way:?}"
        );
    }
}

#[tokio::test]
async fn the_issuer_of_a_rule_is_a_url() {
    let teams = Teams::start().await;
    for kind in [Kind::Client, Kind::Sandbox] {
        let wrong = v1::IdentityLogin {
            issuer: "not a url".to_owned(),
            ..rule(PODS, "sub", "x")
        };
        let refused = teams.add(A, kind, wrong).await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument);
        assert!(
            refused
                .message()
                .starts_with("identity.issuer must be an https URL"),
            "{refused}"
        );
    }
}
