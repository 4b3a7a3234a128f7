//! Keys that `--from-existing` imports together with their server.

use std::collections::BTreeSet;

use axum::routing::get;
use axum::{Json, Router};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::{CHAT, GATEWAY, Team};
use crate::test_env::{ADMIN_TOKEN, TestEnv};

#[tokio::test(flavor = "multi_thread")]
async fn a_key_from_the_environment_brings_its_server() {
    let team = Team::start().await;
    #[rustfmt::skip]
    let rows = [
        ("openai", "OPENAI_API_KEY=own OPENAI_API_BASE=https://corp.example/v1", "corp.example"),
        ("anthropic", "ANTHROPIC_API_KEY=own ANTHROPIC_BASE_URL=https://corp.example", "corp.example"),
        ("azure-openai", "AZURE_OPENAI_API_KEY=own AZURE_OPENAI_ENDPOINT=https://acme.openai.azure.com/", "acme."),
        ("gitlab", "GITLAB_TOKEN=own GITLAB_HOST=https://corp.example", "corp.example"),
        ("sentry", "SENTRY_AUTH_TOKEN=own SENTRY_URL=https://corp.example/", "corp.example"),
        ("github", "GITHUB_TOKEN=own GITHUB_SERVER_URL=https://corp.example", "corp.example"),
        ("github", "GH_TOKEN=own GH_HOST=acme.ghe.com", "acme.ghe.com"),
        ("github", "GH_ENTERPRISE_TOKEN=own GH_HOST=corp.example", "corp.example"),
        ("github", "GH_TOKEN=own GH_HOST=github.com", "github"),
    ];
    for (kind, variables, server) in rows {
        team.ok(&format!(
            "{variables} provider create llm --type {kind} --from-existing"
        ));
        team.ok("sandbox create box --provider llm");
        let hosts = team.hosts_with("own");
        assert!(
            !hosts.is_empty() && hosts.iter().all(|host| host.contains(server)),
            "{variables}: {hosts:?}"
        );
        team.ok("sandbox delete box");
        team.ok("provider delete llm --yes");
    }

    // gh does not send this token to an Enterprise Server, but other tools do.
    team.refused(
        "GH_TOKEN=own GH_HOST=corp.example provider create llm --type github --from-existing",
        "--config GITHUB_HOST=",
    );

    team.create("--type openai --credential OPENAI_API_KEY=old");
    team.ok(CHAT);
    team.ok(&format!(
        "OPENAI_API_KEY=new OPENAI_BASE_URL={GATEWAY} provider update llm --from-existing"
    ));
    assert_eq!(team.routes(), ["inference.local new llm.corp.example"]);
    team.refused(
        "OPENAI_API_KEY=newer provider update llm --from-existing",
        "$OPENAI_BASE_URL is not set",
    );
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_from_the_environment_without_a_server_does_not_reach_the_gateway_of_a_route() {
    let team = Team::with_vendor().await;
    let update = "OPENAI_API_KEY=new provider update llm --from-existing";
    assert!(!team.ok(update).err.contains("warning"));

    team.ok(&format!(
        "{CHAT} --url {GATEWAY} --credential-key OPENAI_API_KEY"
    ));
    team.refused(update, "may be the vendor's");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_variable_in_which_an_sdk_expects_a_gateway_keeps_the_key_from_the_vendor() {
    let team = Team::start().await;
    // The variables are from the source of LiteLLM 1.115, openai 3.77, anthropic 2.25 and
    // python-gitlab 9.1.
    #[rustfmt::skip]
    let rows = [
        ("anthropic", "ANTHROPIC_AUTH_TOKEN", "ANTHROPIC_BASE_URL"),
        ("nvidia", "NVIDIA_API_KEY", "NVIDIA_NIM_API_BASE"),
        ("huggingface", "HF_TOKEN", "HUGGINGFACE_API_BASE"),
        ("ibm-watsonx", "WATSONX_TOKEN", "WATSONX_API_BASE"),
        ("aws-bedrock", "AWS_BEARER_TOKEN_BEDROCK", "AWS_BEDROCK_RUNTIME_ENDPOINT"),
        ("aws-bedrock", "AWS_BEARER_TOKEN_BEDROCK", "AWS_BEDROCK_BASE_URL"),
        ("aws-bedrock", "AWS_BEARER_TOKEN_BEDROCK", "ANTHROPIC_BEDROCK_MANTLE_BASE_URL"),
        ("gitlab", "GITLAB_TOKEN", "GITLAB_URL"),
    ];
    for (n, (kind, key, variable)) in rows.into_iter().enumerate() {
        let created = team.ok(&format!(
            "{key}=own {variable}={GATEWAY} provider create p{n} --type {kind} --from-existing -o json"
        ));
        let created: Value = serde_json::from_str(&created.out).unwrap();
        let hosts = &created["provider"]["credentials"][0]["destinations"];
        let mut all = hosts.as_array().unwrap().iter();
        assert!(
            all.all(|host| host.as_str().unwrap().starts_with("llm.corp.example:")),
            "{variable}: {hosts}"
        );
    }
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_imported_base_url_of_openai_gains_no_version() {
    let team = Team::start().await;
    let url = "https://llm.corp.example/serving-endpoints";
    team.ok(&format!(
        "OPENAI_API_KEY=own OPENAI_BASE_URL={url} provider create llm --type openai --from-existing"
    ));
    team.ok("sandbox create box --provider llm");

    let bundle = team.0.json(&["sandbox", "bundle", "box"]);
    let mut variables = bundle["plain"].as_array().unwrap().iter();
    let base_url = variables.find(|variable| variable["key"] == "OPENAI_BASE_URL");
    assert_eq!(base_url.unwrap()["value"], url);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_beside_a_plain_http_url_is_refused() {
    let team = Team::start().await;
    let variables = "OPENAI_API_KEY=own OPENAI_BASE_URL=http://litellm.internal:4000/v1";
    team.create("--type openai --credential OPENAI_API_KEY=old");
    for command in ["create other --type openai", "update llm"] {
        let line = format!("{variables} provider {command} --from-existing");
        team.refused(&line, "routes.allow_http_networks");
    }
    assert_eq!(team.hosts_with("own"), BTreeSet::new());
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_further_key_from_the_environment_does_not_take_the_first_one_to_its_gateway() {
    let team = Team::start().await;
    team.create("--type anthropic --credential ANTHROPIC_API_KEY=old");
    team.ok(&format!(
        "ANTHROPIC_AUTH_TOKEN=new ANTHROPIC_BASE_URL={GATEWAY} provider update llm --from-existing"
    ));
    assert_eq!(
        Vec::from_iter(team.hosts_with("old")),
        ["api.anthropic.com"]
    );
    assert_eq!(team.hosts_with("new"), BTreeSet::new());
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_gets_its_base_url_although_a_setting_names_the_same_server() {
    let team = Team::start().await;
    team.create(&format!(
        "--type openai --credential OPENAI_API_KEY=old --add-credential SPARE_KEY=spare \
         --config server.OPENAI_API_KEY={GATEWAY}"
    ));
    let update = format!("OPENAI_BASE_URL={GATEWAY} provider update llm --from-existing");

    // The other key would follow a base URL.
    team.ok(&format!("OPENAI_API_KEY=new {update}"));
    assert_eq!(
        Vec::from_iter(team.hosts_with("spare")),
        ["*.api.openai.com", "api.openai.com"]
    );

    team.ok("provider update llm --remove-credential SPARE_KEY");
    team.ok(&format!("OPENAI_API_KEY=newer {update}"));
    assert_eq!(
        Vec::from_iter(team.hosts_with("newer")),
        ["llm.corp.example"]
    );
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_header_key_of_a_route_with_a_url_does_not_keep_a_key_from_its_base_url() {
    let team = Team::start().await;
    team.create(&format!(
        "--type openai --credential OPENAI_API_KEY=old --add-credential TEAM_KEY=team \
         --config server.OPENAI_API_KEY={GATEWAY}"
    ));
    team.ok(&format!(
        "{CHAT} --url {GATEWAY} --header x-team:{{TEAM_KEY}}"
    ));

    team.ok(
        "OPENAI_API_KEY=new OPENAI_BASE_URL=https://eu.corp.example/v1 \
         provider update llm --from-existing",
    );
    assert_eq!(Vec::from_iter(team.hosts_with("new")), ["eu.corp.example"]);
    assert_eq!(team.hosts_with("team"), BTreeSet::new());
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_header_key_of_a_stopped_route_does_not_keep_a_key_from_its_base_url() {
    const OTHER: &str = "https://eu.corp.example/v1";
    let team = Team::start().await;
    team.create("--type openai --credential OPENAI_API_KEY=old --add-credential TEAM_KEY=team");
    team.ok(&format!(
        "{CHAT} --url {GATEWAY} --header x-team:{{TEAM_KEY}}"
    ));
    team.ok(&format!(
        "provider update llm --credential OPENAI_API_KEY=new --config server.OPENAI_API_KEY={OTHER}"
    ));

    team.ok(&format!(
        "OPENAI_API_KEY=newer OPENAI_BASE_URL={OTHER} provider update llm --from-existing"
    ));
    assert_eq!(
        Vec::from_iter(team.hosts_with("newer")),
        ["eu.corp.example"]
    );
    assert_eq!(team.hosts_with("team"), BTreeSet::new());
    team.0.stop().await;
}

/// Starts an OpenID provider, and returns its URL and an editor's token with these scopes.
async fn editors_token(scope: &str) -> (String, String) {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let key = EncodingKey::from_ec_der(pair.serialized_der());
    let mut jwk = Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap();
    jwk.common.key_id = Some("k".to_owned());

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let discovery = json!({"issuer": url, "jwks_uri": format!("{url}/keys")});
    let pages = Router::new()
        .route("/.well-known/openid-configuration", get(Json(discovery)))
        .route("/keys", get(Json(json!({"keys": [jwk]}))));
    tokio::spawn(axum::serve(listener, pages).into_future());

    let header = Header {
        kid: jwk.common.key_id,
        ..Header::new(Algorithm::ES256)
    };
    let claims = json!({
        "iss": url, "aud": "evermint", "sub": "ci", "roles": ["dev"], "scope": scope,
        "exp": jsonwebtoken::get_current_timestamp() + 3600,
    });
    (url, jsonwebtoken::encode(&header, &claims, &key).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_needs_no_scope_for_routes() {
    let (issuer, token) = editors_token("provider:read provider:write").await;
    let env = TestEnv::start_with(Some(ADMIN_TOKEN), |_, settings| {
        settings.oidc_issuer = Some(issuer);
        settings.oidc_audience = Some("evermint".to_owned());
        settings.oidc_roles = vec!["dev=editor@default".parse().unwrap()];
        settings.oidc_scopes_claim = Some("scope".to_owned());
    });
    let team = Team(env.await);
    team.create(&format!(
        "--type openai --credential OPENAI_API_KEY=old --config server.OPENAI_API_KEY={GATEWAY}"
    ));
    let editor = format!(
        "EVERMINT_ADMIN_TOKEN_FILE={}",
        team.0.write("editor", &token)
    );

    let listed = team.run(&format!("{editor} inference list"));
    assert!(listed.err.contains("inference:read"), "{listed:#?}");

    team.ok(&format!(
        "{editor} OPENAI_API_KEY=new OPENAI_BASE_URL={GATEWAY} provider update llm --from-existing"
    ));
    assert_eq!(Vec::from_iter(team.hosts_with("new")), ["llm.corp.example"]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_general_or_contradicting_variable_names_no_server() {
    let team = Team::start().await;
    let create = "provider create p --from-existing --type";
    #[rustfmt::skip]
    let rows = [
        ("gemini", "GOOGLE_API_KEY=own", "GOOGLE_VERTEX_BASE_URL", "https://aiplatform.googleapis.com"),
        ("bedrock", "AWS_BEARER_TOKEN_BEDROCK=own", "AWS_ENDPOINT_URL", "https://bedrock-runtime.us-east-1.amazonaws.com"),
        ("openai", "OPENAI_API_KEY=own OPENAI_BASE_URL=https://eu.corp.example/v1", "OPENAI_API_BASE", "https://eu.corp.example/v1"),
    ];
    for (kind, variables, other, harmless) in rows {
        let line = |url| format!("{variables} {other}={url} {create} {kind}");
        team.refused(&line(GATEWAY), &format!("env -u {other}"));
        team.ok(&line(harmless));
        team.ok("provider delete p");
    }
    team.0.stop().await;
}
