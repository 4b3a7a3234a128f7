//! OAuth clients: the token endpoint, reads over plain HTTP, and every way to log in.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::RotateCredential;
use evermint_core::credential::Reason;
use evermint_core::id::CredentialId;
use evermint_core::port::StateView as _;
use evermint_gateway::testing::START;
use evermint_gateway::{Bounds, Config};
use evermint_proto::v1;
use evermint_proto::v1::create_client_request::Login;
use evermint_protocol::reader::RECENT;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use reqwest::{Method, RequestBuilder, StatusCode};
use serde_json::{Value, json};

use crate::harness::{Harness, config, strings};
use crate::idp::{ISSUER, Idp, Signer};

pub(crate) const GRANT: (&str, &str) = ("grant_type", "client_credentials");
pub(crate) const HOUR: Duration = Duration::from_secs(3_600);

/// A client with its secret.
pub(crate) struct Created {
    pub(crate) id: String,
    pub(crate) secret: String,
}

/// A cluster with the live token `at-1` of `crm/CRM_TOKEN`.
pub(crate) async fn start() -> (Harness, CredentialId) {
    with_token(Harness::start().await, HOUR).await
}

async fn with_token(harness: Harness, lifetime: Duration) -> (Harness, CredentialId) {
    harness.provider("crm", "OTHER", "static").await;
    harness.refresh("crm", "CRM_TOKEN").await;
    let token = harness.credential("crm", "CRM_TOKEN");
    harness
        .cluster
        .mint(&token, "at-1", lifetime)
        .outcome
        .unwrap();
    (harness, token)
}

pub(crate) fn request(name: &str) -> v1::CreateClientRequest {
    v1::CreateClientRequest {
        name: name.to_owned(),
        credentials: vec!["crm/CRM_TOKEN".to_owned()],
        ..Default::default()
    }
}

pub(crate) async fn create(harness: &Harness, request: v1::CreateClientRequest) -> Created {
    let created = harness.clients().create_client(request).await.unwrap();
    let created = created.into_inner();
    Created {
        id: created.client.unwrap().id,
        secret: created.secret,
    }
}

pub(crate) fn http(harness: &Harness, method: Method, path: &str) -> RequestBuilder {
    let builder = reqwest::Client::builder().no_proxy().tls_certs_only([]);
    let client = builder.build().unwrap();
    client.request(method, format!("http://{}{path}", harness.address))
}

/// Posts a form, with a basic login if one is given.
pub(crate) async fn post(
    harness: &Harness,
    basic: Option<&Created>,
    form: &[(&str, &str)],
) -> (StatusCode, Value) {
    let mut request = http(harness, Method::POST, "/oauth2/token").form(form);
    if let Some(client) = basic {
        request = request.basic_auth(&client.id, Some(&client.secret));
    }
    let answer = request.send().await.unwrap();
    assert_eq!(answer.headers()["cache-control"], "no-store");
    let status = answer.status();
    (
        status,
        serde_json::from_str(&answer.text().await.unwrap()).unwrap(),
    )
}

/// Asserts the status and the error code of an answer.
#[track_caller]
fn refused((status, body): (StatusCode, Value), expected: (u16, &str), what: &str) {
    assert_eq!(
        (status.as_u16(), body["error"].as_str().unwrap()),
        expected,
        "{what}: {body}"
    );
    assert!(
        body["error_description"].as_str().unwrap().len() > 9,
        "{what}: {body}"
    );
}

#[tokio::test]
async fn a_client_gets_the_live_token_with_its_remaining_lifetime() {
    let (harness, _) = start().await;
    let client = create(&harness, request("ci")).await;
    harness.cluster.push_clock(Duration::from_millis(600_500));
    let (status, body) = post(&harness, Some(&client), &[GRANT]).await;
    assert_eq!(status, StatusCode::OK, "{body}");
    assert_eq!(body["access_token"], "at-1");
    assert_eq!(body["token_type"], "Bearer");
    assert_eq!(body["scope"], "crm/CRM_TOKEN");
    // Rounded down, and some time passes in the test.
    let expires_in = body["expires_in"].as_u64().unwrap();
    assert!((2_990..=2_999).contains(&expires_in), "{expires_in}");

    let (id, secret) = (client.id.as_str(), client.secret.as_str());
    let in_body = [GRANT, ("client_id", id), ("client_secret", secret)];
    assert_eq!(
        post(&harness, None, &in_body).await.1["access_token"],
        "at-1"
    );
    for name in ["crm", "crm/CRM_TOKEN"] {
        for field in ["scope", "resource"] {
            let (status, body) = post(&harness, Some(&client), &[GRANT, (field, name)]).await;
            assert_eq!(status, StatusCode::OK, "{field}={name}: {body}");
        }
    }
    let url = "https://evermint.example/v1/token/crm/CRM_TOKEN";
    let (status, _) = post(&harness, Some(&client), &[GRANT, ("resource", url)]).await;
    assert_eq!(status, StatusCode::OK);
}

#[tokio::test]
async fn errors_of_the_token_endpoint_follow_the_rfc() {
    let (harness, _) = start().await;
    let client = create(&harness, request("ci")).await;
    let both = v1::CreateClientRequest {
        credentials: vec!["crm".to_owned()],
        ..request("both")
    };
    let both = create(&harness, both).await;
    let wrong = Created {
        id: client.id.clone(),
        secret: "wrong".to_owned(),
    };
    let unknown = Created {
        id: "nobody".to_owned(),
        secret: client.secret.clone(),
    };
    let id = ("client_id", client.id.as_str());
    let secret = ("client_secret", client.secret.as_str());
    let other = ("grant_type", "password");
    for (what, basic, form, status, code) in [
        ("no grant", Some(&client), vec![], 400, "invalid_request"),
        (
            "another grant",
            Some(&client),
            vec![other],
            400,
            "unsupported_grant_type",
        ),
        (
            "a grant twice",
            Some(&client),
            vec![GRANT, GRANT],
            400,
            "invalid_request",
        ),
        (
            "two logins",
            Some(&client),
            vec![GRANT, id, secret],
            400,
            "invalid_request",
        ),
        (
            "a wrong secret",
            Some(&wrong),
            vec![GRANT],
            401,
            "invalid_client",
        ),
        (
            "an unknown client",
            Some(&unknown),
            vec![GRANT],
            401,
            "invalid_client",
        ),
        ("no login", None, vec![GRANT], 401, "invalid_client"),
        ("no secret", None, vec![GRANT, id], 401, "invalid_client"),
        ("no choice", Some(&both), vec![GRANT], 400, "invalid_scope"),
        (
            "another provider",
            Some(&client),
            vec![GRANT, ("scope", "erp")],
            400,
            "invalid_scope",
        ),
        (
            "another key",
            Some(&client),
            vec![GRANT, ("scope", "crm/OTHER")],
            400,
            "invalid_scope",
        ),
        (
            "material",
            Some(&both),
            vec![GRANT, ("scope", "crm/client_secret")],
            400,
            "invalid_scope",
        ),
        (
            "two scopes",
            Some(&client),
            vec![GRANT, ("scope", "a b")],
            400,
            "invalid_scope",
        ),
        (
            "a resource",
            Some(&client),
            vec![GRANT, ("resource", "erp")],
            400,
            "invalid_target",
        ),
    ] {
        refused(post(&harness, basic, &form).await, (status, code), what);
    }
    let answer = http(&harness, Method::POST, "/oauth2/token")
        .body("{}")
        .send()
        .await
        .unwrap();
    assert_eq!(answer.status(), StatusCode::BAD_REQUEST);
    let long = "x".repeat(40_000);
    let long = post(&harness, Some(&client), &[GRANT, ("scope", &long)]).await;
    refused(long, (400, "invalid_request"), "a long request");
    let answer = http(&harness, Method::GET, "/v1/nothing")
        .send()
        .await
        .unwrap();
    assert_eq!(answer.status(), StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn without_a_live_token_the_client_is_told_when_to_ask_again() {
    let (harness, _) = with_token(Harness::start().await, Duration::from_secs(60)).await;
    let client = create(&harness, request("ci")).await;
    harness.cluster.push_clock(Duration::from_millis(59_500));
    let request = http(&harness, Method::POST, "/oauth2/token").form(&[GRANT]);
    let request = request.basic_auth(&client.id, Some(&client.secret));
    let answer = request.send().await.unwrap();
    assert_eq!(answer.status(), StatusCode::SERVICE_UNAVAILABLE);
    let retry_after = answer.headers()["retry-after"].to_str().unwrap();
    assert!((1..=60).contains(&retry_after.parse::<u64>().unwrap()));
    let body: Value = serde_json::from_str(&answer.text().await.unwrap()).unwrap();
    assert_eq!(body["error"], "temporarily_unavailable");
}

#[tokio::test]
async fn a_replaced_deleted_or_expired_client_is_refused_at_once() {
    let (harness, _) = start().await;
    let limited = v1::CreateClientRequest {
        lifetime_ms: 60_000,
        ..request("ci")
    };
    let old = create(&harness, limited).await;
    let rotate = async |keep_old_ms| {
        let request = v1::RotateClientSecretRequest {
            name: "ci".to_owned(),
            keep_old_ms: Some(keep_old_ms),
            ..Default::default()
        };
        let rotated = harness.clients().rotate_client_secret(request).await;
        Created {
            id: old.id.clone(),
            secret: rotated.unwrap().into_inner().secret,
        }
    };
    let works = async |client: &Created| {
        let (status, body) = post(&harness, Some(client), &[GRANT]).await;
        assert!(
            status == StatusCode::OK || body["error"] == "invalid_client",
            "{body}"
        );
        status == StatusCode::OK
    };
    let second = rotate(10_000).await;
    assert!(works(&old).await && works(&second).await);
    harness.cluster.push_clock(Duration::from_secs(10));
    assert!(!works(&old).await && works(&second).await);

    // The response to a rotation is lost, so it is repeated. The secret in use keeps its time.
    let lost = rotate(10_000).await;
    let repeated = rotate(3_600_000).await;
    assert!(works(&second).await && works(&lost).await && works(&repeated).await);

    let unclear = v1::RotateClientSecretRequest {
        name: "ci".to_owned(),
        ..Default::default()
    };
    let refused = harness.clients().rotate_client_secret(unclear).await;
    assert!(
        refused
            .unwrap_err()
            .message()
            .contains("keep_old_ms is missing")
    );

    let third = rotate(0).await;
    assert!(!works(&second).await && !works(&lost).await && !works(&repeated).await);
    assert!(works(&third).await);
    harness.cluster.push_clock(Duration::from_secs(50));
    assert!(!works(&third).await, "it has expired");

    let client = create(&harness, request("deleted")).await;
    assert!(works(&client).await);
    let delete = v1::DeleteClientRequest {
        name: "deleted".to_owned(),
        ..Default::default()
    };
    let deleted = harness.clients().delete_client(delete).await;
    assert!(deleted.unwrap().into_inner().deleted);
    assert!(!works(&client).await);
}

#[tokio::test]
async fn a_client_is_refused_from_other_networks() {
    let (harness, _) = start().await;
    let create_in = async |name: &str, network: &str| {
        let request = v1::CreateClientRequest {
            networks: vec![network.to_owned()],
            ..request(name)
        };
        create(&harness, request).await
    };
    let far = create_in("far", "10.0.0.0/8").await;
    let answer = post(&harness, Some(&far), &[GRANT]).await;
    refused(answer, (400, "unauthorized_client"), "another network");
    let near = create_in("near", "127.0.0.0/8").await;
    assert_eq!(
        post(&harness, Some(&near), &[GRANT]).await.0,
        StatusCode::OK
    );
}

#[tokio::test]
async fn a_client_has_its_own_rate_limit() {
    let bounds = Bounds {
        calls_per_second: 1,
        calls_burst: 2,
        ..Bounds::default()
    };
    let (harness, _) = with_token(Harness::with(Config { bounds, ..config() }).await, HOUR).await;
    let (busy, calm) = (
        create(&harness, request("busy")).await,
        create(&harness, request("calm")).await,
    );
    // All at once, so that a slow machine does not keep below one request per second.
    let form = [GRANT];
    let answers =
        futures::future::join_all((0..20).map(|_| post(&harness, Some(&busy), &form))).await;
    let refused = |(status, _): &(StatusCode, _)| *status == StatusCode::TOO_MANY_REQUESTS;
    assert!(answers.iter().any(refused));
    assert_eq!(
        post(&harness, Some(&calm), &[GRANT]).await.0,
        StatusCode::OK
    );
}

pub(crate) const ASSERTION: (&str, &str) = (
    "client_assertion_type",
    "urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
);

#[tokio::test]
async fn a_client_logs_in_by_a_token_that_it_signs_for_this_cluster() {
    let (harness, _) = start().await;
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let login = Login::PublicKey(v1::PublicKeyLogin {
        keys: vec![pair.public_key_pem()],
        audience: String::new(),
    });
    let created = create(
        &harness,
        v1::CreateClientRequest {
            login: Some(login),
            ..request("signer")
        },
    )
    .await;
    assert_eq!(created.secret, "");
    let key = EncodingKey::from_ec_der(pair.serialized_der());
    let now = START.0 / 1_000;
    let (id, own) = (created.id.as_str(), "http://127.0.0.1:2/oauth2/token");
    for (what, iss, sub, aud, exp, accepted) in [
        ("good", id, id, own, now + 60, true),
        (
            "for the address",
            id,
            id,
            "http://127.0.0.1:2",
            now + 60,
            true,
        ),
        (
            "for another server",
            id,
            id,
            "https://other.example/token",
            now + 60,
            false,
        ),
        ("of another client", "x", id, own, now + 60, false),
        ("about another client", id, "x", own, now + 60, false),
        ("expired", id, id, own, now - 120, false),
    ] {
        let claims = json!({"iss": iss, "sub": sub, "aud": aud, "exp": exp, "jti": what});
        let header = Header::new(Algorithm::ES256);
        let token = jsonwebtoken::encode(&header, &claims, &key).unwrap();
        let form = [GRANT, ASSERTION, ("client_assertion", &token)];
        let (status, body) = post(&harness, None, &form).await;
        let expected = if accepted {
            StatusCode::OK
        } else {
            StatusCode::UNAUTHORIZED
        };
        assert_eq!(status, expected, "{what}: {body}");
    }
    // A private key would be stored in plain text.
    let login = Login::PublicKey(v1::PublicKeyLogin {
        keys: vec![pair.serialize_pem()],
        audience: String::new(),
    });
    let private = v1::CreateClientRequest {
        login: Some(login),
        ..request("private")
    };
    let refused = harness.clients().create_client(private).await.unwrap_err();
    assert!(refused.message().contains("BEGIN PUBLIC KEY"), "{refused}");
}

pub(crate) const EXCHANGE: (&str, &str) = (
    "grant_type",
    "urn:ietf:params:oauth:grant-type:token-exchange",
);
pub(crate) const JWT: (&str, &str) = ("subject_token_type", "urn:ietf:params:oauth:token-type:jwt");

/// The claims in the token of a Kubernetes pod.
fn pod(service_account: &str) -> Value {
    let now = START.0 / 1_000;
    json!({
        "iss": ISSUER,
        "aud": ["evermint"],
        "sub": format!("system:serviceaccount:{service_account}"),
        "exp": now + 600,
        "kubernetes.io": {"namespace": service_account.split(':').next()},
    })
}

#[tokio::test]
async fn a_workload_gets_a_token_for_its_identity_token() {
    let signer = Signer::new("k");
    let idp = Idp::new(&[&signer]);
    let harness = Harness::with_web(config(), Arc::clone(&idp) as Arc<_>).await;
    let (harness, _) = with_token(harness, HOUR).await;
    let login = Login::Identity(v1::IdentityLogin {
        require_workspace: false,
        issuer: ISSUER.to_owned(),
        audience: "evermint".to_owned(),
        claims: strings(&[
            ("sub", "system:serviceaccount:agents:*"),
            ("kubernetes.io.namespace", "agents"),
        ]),
    });
    let agents = v1::CreateClientRequest {
        login: Some(login),
        ..request("agents")
    };
    let agents = create(&harness, agents).await;

    let good = signer.sign(&pod("agents:builder"));
    let form = [EXCHANGE, JWT, ("subject_token", &good)];
    let (status, body) = post(&harness, None, &form).await;
    assert_eq!(status, StatusCode::OK, "{body}");
    assert_eq!(body["access_token"], "at-1");
    let kind = "urn:ietf:params:oauth:token-type:access_token";
    assert_eq!(body["issued_token_type"], kind);

    // The same token as client authentication, and for a read.
    let id = ("client_id", agents.id.as_str());
    let form = [GRANT, ASSERTION, id, ("client_assertion", &good)];
    assert_eq!(post(&harness, None, &form).await.0, StatusCode::OK);
    let read = http(&harness, Method::GET, "/v1/token/crm").bearer_auth(&good);
    assert_eq!(read.send().await.unwrap().text().await.unwrap(), "at-1");

    let changed = |name: &str, value: Value| {
        let mut claims = pod("agents:builder");
        claims[name] = value;
        signer.sign(&claims)
    };
    for (what, token) in [
        ("another namespace", signer.sign(&pod("agents-2:builder"))),
        ("another audience", changed("aud", json!("kubernetes"))),
        (
            "another issuer",
            changed("iss", json!("https://other.example")),
        ),
        ("expired", changed("exp", json!(START.0 / 1_000 - 600))),
        ("another key", Signer::new("k").sign(&pod("agents:builder"))),
        ("no token", "x".to_owned()),
    ] {
        let form = [EXCHANGE, JWT, ("subject_token", &token)];
        refused(
            post(&harness, None, &form).await,
            (400, "invalid_request"),
            what,
        );
        let read = http(&harness, Method::GET, "/v1/token/crm").bearer_auth(&token);
        let status = read.send().await.unwrap().status();
        // Without any operator login, every caller on loopback is an operator.
        assert!(
            status == StatusCode::UNAUTHORIZED || what == "no token",
            "{what}: {status}"
        );
    }
}

/// The tokens have the claims that each platform documents.
#[tokio::test]
async fn the_platforms_of_the_documentation_are_matched_by_their_claims() {
    let github = json!({
        "sub": "repo:acme/crm:ref:refs/heads/main", "aud": "evermint", "jti": "1-2",
        "repository": "acme/crm", "repository_owner": "acme", "repository_id": "74",
        "repository_visibility": "private", "ref": "refs/heads/main", "ref_type": "branch",
        "ref_protected": "true", "event_name": "push", "run_id": "5", "run_attempt": "1",
        "job_workflow_ref": "acme/crm/.github/workflows/ci.yml@refs/heads/main",
    });
    let gitlab = json!({
        "sub": "project_path:acme/crm:ref_type:branch:ref:main", "aud": "evermint", "jti": "1-2",
        "namespace_id": "72", "namespace_path": "acme", "project_id": "20",
        "project_path": "acme/crm", "user_login": "me", "user_access_level": "developer",
        "pipeline_id": "574", "pipeline_source": "push", "job_id": "302", "ref": "main",
        "ref_type": "branch", "ref_protected": "true", "environment_protected": "false",
        "groups_direct": ["acme", "acme/ops"],
    });
    let spiffe = json!({"sub": "spiffe://example.org/agents/crm", "aud": ["evermint"]});
    for (claims, required, other_subject) in [
        (
            github,
            &[
                ("sub", "repo:acme/crm:ref:refs/heads/main"),
                ("repository_owner", "acme"),
            ][..],
            "repo:acme/crm:pull_request",
        ),
        (
            gitlab,
            &[
                ("sub", "project_path:acme/crm:*"),
                ("ref_protected", "true"),
                ("groups_direct", "acme/ops"),
            ],
            "project_path:acme/crm-2:ref_type:branch:ref:main",
        ),
        (
            spiffe,
            &[("sub", "spiffe://example.org/agents/*")],
            "spiffe://example.org/agents-2/crm",
        ),
    ] {
        let signer = Signer::new("k");
        let idp = Idp::new(&[&signer]);
        let harness = Harness::with_web(config(), Arc::clone(&idp) as Arc<_>).await;
        let (harness, _) = with_token(harness, HOUR).await;
        let login = Login::Identity(v1::IdentityLogin {
            require_workspace: false,
            issuer: ISSUER.to_owned(),
            audience: "evermint".to_owned(),
            claims: strings(required),
        });
        let workload = v1::CreateClientRequest {
            login: Some(login),
            ..request("workload")
        };
        create(&harness, workload).await;
        let now = START.0 / 1_000;
        for (subject, status) in [
            (claims["sub"].clone(), StatusCode::OK),
            (json!(other_subject), StatusCode::UNAUTHORIZED),
        ] {
            let mut claims = claims.clone();
            claims["sub"] = subject;
            claims["iss"] = json!(ISSUER);
            claims["iat"] = json!(now);
            claims["exp"] = json!(now + 300);
            let token = signer.sign(&claims);
            let read = http(&harness, Method::GET, "/v1/token/crm").bearer_auth(token);
            assert_eq!(read.send().await.unwrap().status(), status, "{claims}");
        }
    }
}

#[tokio::test]
async fn many_clients_that_need_a_longer_lifetime_cause_one_mint() {
    let (harness, token) = start().await;
    let tolerant = v1::CreateClientRequest {
        min_lifetime_ms: 1_800_000,
        ..request("tolerant")
    };
    let client = create(&harness, tolerant).await;
    let early = || {
        let log = harness.cluster.log();
        let early = log.iter().filter(|command| command.name() == "mint-early");
        early.count()
    };
    assert_eq!(
        post(&harness, Some(&client), &[GRANT]).await.1["access_token"],
        "at-1"
    );
    assert_eq!(early(), 0);

    // 25 of 60 minutes are left, and 30 are needed.
    harness.cluster.push_clock(Duration::from_secs(35 * 60));
    let calls = (0..20).map(|_| post(&harness, Some(&client), &[GRANT]));
    let owner = async {
        while early() == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let state = harness.cluster.state();
        let refresh = state.credentials[&token].refresh.as_ref().unwrap();
        assert_eq!(refresh.due_reason(), Reason::ShortLived);
        harness.cluster.mint(&token, "at-2", HOUR).outcome.unwrap();
    };
    let (answers, ()) = tokio::join!(futures::future::join_all(calls), owner);
    for (_, body) in answers {
        assert_eq!(body["access_token"], "at-2");
    }
    let state = harness.cluster.state();
    assert_eq!(state.credentials[&token].generation.0, 2);
}

#[tokio::test]
async fn a_token_is_read_by_one_request_and_followed_by_its_tag() {
    let (harness, token) = start().await;
    let client = create(&harness, request("ci")).await;
    let read = |path: &str| {
        let request = http(&harness, Method::GET, path);
        request.basic_auth(&client.id, Some(&client.secret))
    };
    for path in [
        "/v1/token",
        "/v1/token/crm",
        "/v1/token/crm/CRM_TOKEN?workspace=default",
    ] {
        let answer = read(path).send().await.unwrap();
        assert_eq!(answer.headers()["cache-control"], "no-store");
        assert_eq!(
            answer.headers()["content-type"],
            "text/plain; charset=utf-8"
        );
        assert_eq!(answer.text().await.unwrap(), "at-1", "{path}");
    }
    let answer = read("/v1/token/crm")
        .header("accept", "application/json")
        .send()
        .await
        .unwrap();
    let tag = answer.headers()["etag"].clone();
    let body: Value = serde_json::from_str(&answer.text().await.unwrap()).unwrap();
    let expires_at = body["expires_at"].as_str().unwrap();
    assert!(
        expires_at.starts_with("2027-01-15T0") && expires_at.ends_with('Z'),
        "{body}"
    );
    assert_eq!(
        body,
        json!({"provider": "crm", "key": "CRM_TOKEN", "value": "at-1", "generation": 1,
               "expires_at": expires_at})
    );

    for tag in [tag.to_str().unwrap(), "\"1\"", "W/\"1\""] {
        let same = read("/v1/token/crm")
            .header("if-none-match", tag)
            .send()
            .await
            .unwrap();
        assert_eq!(same.status(), StatusCode::NOT_MODIFIED, "{tag}");
    }
    let next = read("/v1/token/crm?wait=20")
        .header("if-none-match", &tag)
        .send();
    let mint = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        harness.cluster.mint(&token, "at-2", HOUR).outcome.unwrap();
    };
    let (next, ()) = tokio::join!(next, mint);
    assert_eq!(next.unwrap().text().await.unwrap(), "at-2");

    for (path, status) in [
        ("/v1/token/erp", 404),
        ("/v1/token/crm/OTHER", 404),
        ("/v1/token/crm?wait=x", 400),
        ("/v1/token/crm?workspace=a%20b", 400),
        ("/v1/token/crm?workspace=other", 404),
    ] {
        let answer = read(path).send().await.unwrap();
        assert_eq!(answer.status().as_u16(), status, "{path}");
        let body: Value = serde_json::from_str(&answer.text().await.unwrap()).unwrap();
        assert!(
            body["error"].is_string() && body["error_description"].is_string(),
            "{path}"
        );
    }
}

#[tokio::test]
async fn a_client_never_gets_an_older_token_while_there_is_a_leader() {
    let (harness, token) = start().await;
    let client = create(&harness, request("ci")).await;
    // The new token is committed, and this replica does not know it yet.
    harness.cluster.hold();
    harness.cluster.push_clock(Duration::from_secs(3_000));
    harness
        .cluster
        .apply(evermint_core::command::Command::RotateCredential(
            RotateCredential {
                credential: token.clone(),
            },
        ));
    tokio::time::sleep(RECENT).await;
    let answer = post(&harness, Some(&client), &[GRANT]).await;
    refused(
        answer,
        (503, "temporarily_unavailable"),
        "a replica that is behind",
    );
    harness.cluster.release();
    // The client could ask another replica next, which does not know the token yet.
    harness.cluster.others_know(false);
    let answer = post(&harness, Some(&client), &[GRANT]).await;
    refused(
        answer,
        (503, "temporarily_unavailable"),
        "a replica that is ahead",
    );
    harness.cluster.others_know(true);
    assert_eq!(
        post(&harness, Some(&client), &[GRANT]).await.0,
        StatusCode::OK
    );

    // Without a leader, a live token is better than none.
    harness.cluster.cut_off();
    assert_eq!(
        post(&harness, Some(&client), &[GRANT]).await.1["access_token"],
        "at-1"
    );
    let newer = http(&harness, Method::GET, "/v1/token/crm").header("if-none-match", "\"9.999\"");
    let newer = newer.basic_auth(&client.id, Some(&client.secret));
    let status = newer.send().await.unwrap().status();
    assert_eq!(
        status,
        StatusCode::SERVICE_UNAVAILABLE,
        "the reader has a newer one"
    );
}

#[tokio::test]
async fn a_replica_catches_up_before_it_refuses_what_may_be_new() {
    let harness = Harness::start().await;
    harness.provider("crm", "OTHER", "static").await;
    harness.refresh("crm", "CRM_TOKEN").await;
    let client = create(&harness, request("ci")).await;
    let unknown = Created {
        id: "00000000-0000-4000-8000-000000000001".to_owned(),
        secret: client.secret.clone(),
    };
    harness.cluster.hold();
    let token = harness.credential("crm", "CRM_TOKEN");
    let minted = harness.cluster.mint(&token, "at-1", HOUR).outcome;
    minted.unwrap();
    let answer = post(&harness, Some(&unknown), &[GRANT]).await;
    refused(answer, (503, "temporarily_unavailable"), "a new client");
    let release = async {
        harness.cluster.until_calls_wait(1).await;
        harness.cluster.release();
    };
    let form = [GRANT];
    let ((status, body), ()) = tokio::join!(post(&harness, Some(&client), &form), release);
    assert_eq!(status, StatusCode::OK, "{body}");
    let answer = post(&harness, Some(&unknown), &[GRANT]).await;
    refused(answer, (401, "invalid_client"), "an unknown client");
}

#[tokio::test]
async fn the_metadata_describes_the_address_that_the_client_uses() {
    let harness = Harness::start().await;
    let path = "/.well-known/oauth-authorization-server";
    let answer = http(&harness, Method::GET, path).send().await.unwrap();
    let body: Value = serde_json::from_str(&answer.text().await.unwrap()).unwrap();
    let issuer = format!("http://{}", harness.address);
    assert_eq!(body["issuer"], issuer);
    assert_eq!(body["token_endpoint"], format!("{issuer}/oauth2/token"));
}

#[tokio::test]
async fn a_shared_agent_logs_in_with_its_identity_token() {
    let signer = Signer::new("k");
    let harness = Harness::with_web(config(), Idp::new(&[&signer]) as Arc<_>).await;
    let login = Login::Identity(v1::IdentityLogin {
        require_workspace: false,
        issuer: ISSUER.to_owned(),
        audience: "evermint".to_owned(),
        claims: strings(&[("sub", "system:serviceaccount:evermint:agent")]),
    });
    create(
        &harness,
        v1::CreateClientRequest {
            name: "agents".to_owned(),
            agent: true,
            login: Some(login),
            ..Default::default()
        },
    )
    .await;
    let mut sandboxes = v1::sandboxes_client::SandboxesClient::new(harness.channel.clone());
    sandboxes
        .create_sandbox(v1::CreateSandboxRequest {
            name: "s".to_owned(),
            ..Default::default()
        })
        .await
        .unwrap();
    let issue = v1::IssueSandboxSecretRequest {
        sandbox: "s".to_owned(),
        ..Default::default()
    };
    let secret = sandboxes
        .issue_sandbox_secret(issue)
        .await
        .unwrap()
        .into_inner()
        .secret;
    for (account, status) in [("evermint:agent", 200), ("tasks:default", 403)] {
        let read = http(&harness, Method::GET, "/v1/sandboxes/s/bundle").bearer_auth(&secret);
        let answer = read
            .header("evermint-agent-proof", signer.sign(&pod(account)))
            .send()
            .await;
        assert_eq!(answer.unwrap().status(), status, "{account}");
    }
}
