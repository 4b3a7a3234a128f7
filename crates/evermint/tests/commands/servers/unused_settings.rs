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
async fn the_warning_about_material_in_a_setting_has_the_command_that_uses_it() {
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
        ("oauth2-client-credentials", client, "param.tenant", "acme", "--material param.tenant=acme"),
        ("oauth2-client-credentials", client, "scope", "a", "--scope a"),
        ("oauth2-refresh-token", client, "token_field", "id_token", "--material token_field=id_token"),
        ("oauth2-token-exchange", "secret_material: {subject_token: {file: secret}}", "client_id", "crm", "--material client_id=crm"),
        ("oauth2-jwt-bearer", "material: {assertion_issuer: me}, secret_material: {private_key: {file: key.pem}}", "subject", "ann", "--material subject=ann"),
        ("google-service-account-jwt", "secret_material: {service_account_json: {file: key.json}}", "target_audience", "app", "--material target_audience=app"),
        ("google-authorized-user", user, "scope", "a", "--scope a"),
        ("google-external-account", pool, "service_account_email", "a@b.example", "--material service_account_email=a@b.example"),
        ("ibm-iam-apikey", "secret_material: {api_key: {file: secret}}", "profile_name", "agent", "--material profile_name=agent"),
        ("aws-sts-assume-role", &access_key, "external_id", "acme", "--material external_id=acme"),
        ("aws-sts-web-identity", &web_identity, "role_session_name", "ci", "--material role_session_name=ci"),
        ("github-app-installation", "material: {app_id: '1', installation_id: '2'}, secret_material: {private_key: {file: key.pem}}", "repositories", "api", "--material repositories=api"),
        ("exec", "material: {command: vault, format: plain}", "interval", "1h", "--material interval=1h"),
    ];

    // A strategy whose tokens are pushed has no material.
    for strategy in Strategy::ALL.into_iter().filter(|s| !s.is_pushed()) {
        let name = strategy.to_string();
        assert!(rows.iter().any(|row| row.0 == name), "{name} has no row");
    }
    for (strategy, material, name, value, option) in rows {
        let token_url = if strategy == "exec" { "" } else { &*token_url };
        let refresh = format!(
            "{{credential_key: T, strategy: {strategy}, token_url: '{token_url}', {material}}}"
        );
        let config = format!("{{{name}: {value}}}");
        let provider = format!("{{name: p, type: generic, config: {config}, refresh: {refresh}}}");
        env.write("file.yaml", &format!("providers: [{provider}]"));

        let shown = env.run(&["diff", "-f", "file.yaml"]);
        let command = format!("provider refresh configure p --credential-key T {option}");
        assert!(shown.err.contains(&command), "{strategy}: {shown:#?}");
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
