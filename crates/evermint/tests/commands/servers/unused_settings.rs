//! A setting without effect gets a warning, with the command that does what was meant.

use std::collections::BTreeMap;

use evermint_core::strategy::Strategy;
use serde_json::json;

use super::Team;
use crate::test_env::TestEnv;

const UUID: &str = "11111111-2222-3333-4444-555555555555";

#[tokio::test(flavor = "multi_thread")]
async fn every_built_in_type_warns_about_an_unknown_setting() {
    let env = TestEnv::start().await;
    let catalog = evermint_profiles::catalog();
    let providers = catalog.builtin().map(|profile| {
        let mut config = BTreeMap::from([("colour", "blue")]);
        for key in profile.config.iter().filter(|key| key.required) {
            let examples = ["acme", "acme.example", "https://acme.example", UUID];
            let fits = |value: &&str| key.format.check(value).is_ok();
            config.insert(&key.name, examples.into_iter().find(fits).unwrap());
        }
        json!({"name": profile.id.as_str(), "type": profile.id.as_str(), "config": config})
    });
    let file = json!({"providers": Vec::from_iter(providers)});
    env.write("file.yaml", &file.to_string());

    let shown = env.run(&["diff", "-f", "file.yaml"]);
    for profile in catalog.builtin() {
        let warning = format!("colour is no setting of the type {}, so", profile.id);
        assert!(shown.err.contains(&warning), "{}: {shown:#?}", profile.id);
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_warning_about_material_in_a_setting_says_how_to_use_it() {
    let env = Team::start().await.0;
    let account = env.issuer().service_account("robot@example.test").unwrap();
    let pem = account.private_key_pem.expose();
    let token_url = env.issuer.token_url();
    let file = json!({"type": "service_account", "client_email": "robot@example.test", "private_key": pem});
    env.write("key.pem", pem);
    env.write("key.json", &file.to_string());

    let client = "material: {client_id: crm}, secret_material: {client_secret: {file: secret}}";
    let user = "material: {client_id: crm}, secret_material: {client_secret: {file: secret}, refresh_token: {file: secret}}";
    let role = "role_arn: 'arn:aws:iam::123456789012:role/agent'";
    let access_key = format!(
        "material: {{{role}, access_key_id: AKIAMADEUPMADEUP0001}}, secret_material: {{secret_access_key: {{file: secret}}}}"
    );
    let web_identity =
        format!("material: {{{role}}}, secret_material: {{web_identity_token: {{file: secret}}}}");
    let pool = "material: {audience: '//iam.googleapis.com/projects/1/locations/global/workloadIdentityPools/a/providers/b'}, \
                secret_material: {subject_token: {file: secret}}";
    env.write("secret", "crm-secret");
    #[rustfmt::skip]
    let rows = [
        ("oauth2-client-credentials", client, "param.tenant", "acme", "material"),
        ("oauth2-client-credentials", client, "scope", "a", "scopes"),
        ("oauth2-refresh-token", client, "token_field", "id_token", "material"),
        ("oauth2-token-exchange", "secret_material: {subject_token: {file: secret}}", "client_id", "crm", "material"),
        ("oauth2-jwt-bearer", "material: {assertion_issuer: me}, secret_material: {private_key: {file: key.pem}}", "subject", "ann", "material"),
        ("google-service-account-jwt", "secret_material: {service_account_json: {file: key.json}}", "target_audience", "app", "material"),
        ("google-authorized-user", user, "scope", "a", "scopes"),
        ("google-external-account", pool, "impersonation_lifetime_seconds", "600", "material"),
        ("ibm-iam-apikey", "secret_material: {api_key: {file: secret}}", "profile_name", "agent", "material"),
        ("aws-sts-assume-role", &access_key, "policy_arns", "none", "material"),
        ("aws-sts-web-identity", &web_identity, "policy_arns", "none", "material"),
        ("github-app-installation", "material: {app_id: '1', installation_id: '2'}, secret_material: {private_key: {file: key.pem}}", "scope", "a", "scopes"),
        ("exec", "material: {command: vault, format: plain}", "interval", "1h", "material"),
    ];

    // A strategy whose tokens are pushed has no material.
    for strategy in Strategy::ALL.into_iter().filter(|s| !s.is_pushed()) {
        let name = strategy.to_string();
        assert!(rows.iter().any(|row| row.0 == name), "{name} has no row");
    }
    for (strategy, material, name, value, field) in rows {
        let (kind, key) = match strategy {
            "google-authorized-user" | "google-external-account" => {
                ("google-cloud", "GOOGLE_OAUTH_ACCESS_TOKEN")
            }
            "ibm-iam-apikey" => ("watsonx", "WATSONX_TOKEN"),
            "aws-sts-assume-role" | "aws-sts-web-identity" => ("aws", "AWS_ACCESS_KEY_ID"),
            "github-app-installation" => ("github-app", "GITHUB_TOKEN"),
            _ => ("generic", "T"),
        };
        let needs_url = kind == "generic" && strategy != "exec";
        let token_url = if needs_url { &*token_url } else { "" };
        let refresh = format!(
            "{{credential_key: {key}, strategy: {strategy}, token_url: '{token_url}', {material}}}"
        );
        let config = format!("{{{name}: {value}}}");
        let provider = format!("{{name: p, type: {kind}, config: {config}, refresh: {refresh}}}");
        env.write("file.yaml", &format!("providers: [{provider}]"));

        let shown = env.run(&["diff", "-f", "file.yaml"]);
        let remedy = format!("for the token {key}, move it to refresh.{field} in the file");
        assert!(shown.err.contains(&remedy), "{strategy}: {shown:#?}");
    }

    // The setting stays without effect until the command has run.
    env.create_crm_with_secret("crm-secret");
    let updated = env.run_ok(&["provider", "update", "crm", "--config=param.tenant=acme"]);
    assert_eq!(
        env.run_ok(&["export"]).out.matches("param.tenant").count(),
        1
    );
    let command = updated.err.split('`').nth(1).unwrap();
    env.run_ok(&Vec::from_iter(command.split(' ').skip(1)));
    assert_eq!(
        env.run_ok(&["export"]).out.matches("param.tenant").count(),
        2
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_suggested_command_uses_scopes_and_endpoints_that_were_given_as_settings() {
    let team = Team::start().await;
    team.0.create_crm_with_secret("crm-secret");
    team.0.write("key", "crm-secret");
    let url = |name| format!("{}?{name}", team.0.issuer.token_url());

    for (name, value, field, expected) in [
        ("scope", "a b", "scopes", json!(["a", "b"])),
        ("token_url", &url("a"), "token_url", json!(url("a"))),
        ("revoke_url", &url("b"), "revoke_url", json!(url("b"))),
    ] {
        let setting = format!("--config={name}={value}");
        team.follow(&team.0.run_ok(&["provider", "update", "crm", &setting]));

        let status = team.0.json(&["provider", "refresh", "status", "crm"]);
        let stored = format!("\"{field}\":{expected}");
        assert!(status.to_string().contains(&stored), "{stored}: {status}");
    }
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_suggested_command_moves_a_key_to_the_server_in_a_misnamed_setting() {
    let team = Team::start().await;
    #[rustfmt::skip]
    let rows = [
        ("gitlab", "GITLAB_TOKEN", "base_url=https://corp.example", "GITLAB_HOST=corp.example"),
        ("gitlab", "GITLAB_TOKEN", "host=corp.example", "GITLAB_HOST=corp.example"),
        ("github", "GITHUB_TOKEN", "base_url=https://corp.example/api/v3", "GITHUB_HOST=corp.example"),
        ("openai", "OPENAI_API_KEY", "API_HOST=corp.example", "OPENAI_BASE_URL=https://corp.example"),
        ("openai", "OPENAI_API_KEY", "baseurl=https://corp.example/v1", "OPENAI_BASE_URL=https://corp.example/v1"),
        ("openai", "OPENAI_API_KEY", "server.OPENAI_KEY=https://corp.example", "server.OPENAI_API_KEY=https://corp.example"),
        ("bitbucket", "OWN_TOKEN", "host=corp.example", "server.OWN_TOKEN=https://corp.example"),
    ];
    for (index, (kind, key, given, meant)) in rows.into_iter().enumerate() {
        let created = team.ok(&format!(
            "provider create p{index} --type {kind} --credential {key}=own --config {given}"
        ));
        assert!(created.err.contains(meant), "{created:#?}");
        let moved = team.follow(&created);
        let (_, hosts) = moved.err.split_once(" to ").unwrap_or_default();
        assert!(hosts.contains("corp.example:443"), "{moved:#?}");
    }

    let other = team.ok("provider create v --type openai --config version=4.1");
    assert!(other.err.contains("removes it"), "{other:#?}");
    let applied = team.apply("providers: [{name: f, type: gitlab, config: {host: corp.example}}]");
    let remedy = "replace it with GITLAB_HOST: corp.example in the file";
    assert!(applied.err.contains(remedy), "{applied:#?}");
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_for_a_connector_warn_about_a_setting_without_effect() {
    let team = Team::start().await;
    for line in [
        "connector create own --type openai --config server.OPENAI_API_KEY=https://old.example/v1",
        "connector update own --config server.OPENAI_API_KEY=https://new.example/v1",
    ] {
        let ran = team.ok(line);
        assert!(ran.err.contains("keys reach no host"), "{ran:#?}");
    }
    team.0.stop().await;
}
