//! Profiles in the forms that OpenShell publishes: each one can be imported, and mints if its
//! strategy exists here.

use crate::registration::Cloud;
use crate::test_env::TestEnv;

/// Each profile with the warnings of its import.
const PROFILES: [(&str, &[&str]); 5] = [
    (
        "\
id: os-github
display_name: GitHub App
category: source_control
credentials:
  - name: api_token
    env_vars: [GITHUB_TOKEN, GH_TOKEN]
    required: true
    auth_style: bearer
    header_name: authorization
    refresh:
      strategy: github_app_installation
      token_url: https://api.github.com/app/installations/{installation_id}/access_tokens
      refresh_before: 300s
      max_lifetime: 3600s
      material:
        - {name: client_id, required: true}
        - {name: installation_id, required: true}
        - {name: private_key, required: true, secret: true}
        - {name: repository_ids, required: true}
        - {name: permissions, required: true}
endpoints:
  - {host: api.github.com, port: 443, path: /graphql, protocol: graphql, access: read-only, enforcement: enforce}
binaries: [/usr/bin/gh]
",
        &["binaries is not enforced"],
    ),
    (
        "\
id: os-aws
display_name: AWS
category: other
credentials:
  - name: access_key_id
    env_vars: [AWS_ACCESS_KEY_ID]
    required: true
    refresh:
      strategy: aws_sts_assume_role
      refresh_before_seconds: 300
      max_lifetime_seconds: 3600
      additional_outputs:
        - {output: secret_access_key, credential: secret_access_key}
        - {output: session_token, credential: session_token}
      material:
        - {name: role_arn, required: true, secret: false}
        - {name: session_name, required: false, secret: false}
        - {name: external_id, required: false, secret: false}
        - {name: aws_region, required: false, secret: false}
        - {name: aws_access_key_id, required: false, secret: false}
        - {name: aws_secret_access_key, required: false, secret: true}
        - {name: aws_session_token, required: false, secret: true}
  - {name: secret_access_key, env_vars: [AWS_SECRET_ACCESS_KEY], required: true}
  - {name: session_token, env_vars: [AWS_SESSION_TOKEN], required: true}
endpoints:
  - {host: \"*.s3.*.amazonaws.com\", port: 443, tls: terminate, credential_signing: sigv4, signing_service: s3}
",
        &[],
    ),
    (
        "\
id: os-idp
display_name: An issuer with scopes as material
credentials:
  - name: access_token
    env_vars: [IDP_TOKEN]
    refresh:
      strategy: oauth2_client_credentials
      token_url: https://idp.example.com/oauth2/token
      material:
        - {name: client_id, required: true}
        - {name: client_secret, required: true, secret: true}
        - {name: scope, required: true}
endpoints:
  - {host: api.example.com, port: 443}
",
        &["material[2].name is not a material"],
    ),
    (
        "\
id: os-oci
display_name: OCI
credentials:
  - name: key_id
    env_vars: [OCI_KEY_ID]
    refresh:
      strategy: oci_instance_principal
      refresh_before_seconds: 300
      additional_outputs:
        - {output: private_key, credential: private_key}
      material:
        - {name: region, required: false, secret: false}
  - {name: private_key, env_vars: [OCI_PRIVATE_KEY]}
endpoints:
  - {host: \"objectstorage.*.oraclecloud.com\", port: 443, credential_signing: oci}
",
        &["strategy is not supported"],
    ),
    // The fields are those of the protocol in the Python package openshell 0.1.11.
    (
        "\
id: os-notes
display_name: Notes
credentials:
  - {name: key, env_vars: [NOTES_KEY], auth_style: bearer, stable_placeholder: true}
files:
  - {path: notes.toml, content: colour = false, env_var: NOTES_CONFIG}
endpoints:
  - {host: notes.example.com, port: 443, credential_binding: {provider: notes}}
",
        &[
            "stable_placeholder is ignored",
            "files has no effect",
            "credential_binding is ignored",
        ],
    ),
];

#[tokio::test(flavor = "multi_thread")]
async fn openshells_profiles_are_imported_and_mint() {
    let env = Cloud::test_env().await;
    for (text, warnings) in PROFILES {
        let path = env.write("profile.yaml", text);
        let imported = env.run_ok(&["provider", "profile", "import", "--platform", &path]);
        let told = format!("{}{}", imported.out, imported.err);
        assert_eq!(told.matches("warning:").count(), warnings.len(), "{told}");
        for warning in warnings {
            assert!(told.contains(warning), "{told}");
        }
    }
    let account = env.issuer().service_account("robot@example.test").unwrap();
    env.write("app.pem", account.private_key_pem.expose());
    for (kind, values) in [
        (
            "os-github",
            &[
                "--config=client_id=Iv23",
                "--config=installation_id=42",
                "--config=repository_ids=[7, 8]",
                "--config=permissions={\"contents\":\"read\"}",
                "--credential=private_key=@app.pem",
            ][..],
        ),
        (
            "os-aws",
            &[
                "--config=role_arn=arn:aws:iam::123456789012:role/agent",
                "--config=session_name=agents",
                "--config=aws_region=us-east-1",
                "--credential=aws_access_key_id=AKIAIOSFODNN7EXAMPLE",
                "--credential=aws_secret_access_key=long-lived-secret-key",
            ],
        ),
        (
            "os-idp",
            &[
                "--config=client_id=crm",
                "--config=scope=a",
                "--credential=client_secret=crm-secret",
            ],
        ),
    ] {
        let kind_option = format!("--type={kind}");
        let created = env.run_ok(&[&["provider", "create", kind, &kind_option], values].concat());
        assert!(created.out.contains("fresh"), "{created:#?}");
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_printed_profile_for_openshell_has_no_problems() {
    let env = TestEnv::start().await;
    let printed = env.run_ok(&[
        "integrate",
        "openshell",
        "--provider=crm",
        "--credential-key=CRM_TOKEN",
        "--client-id=ci",
    ]);
    let profile = printed.out.split("EOF_PROFILE").nth(1).unwrap();
    let path = env.write("crm.yaml", profile.trim_start_matches('\''));
    let checked = env.run_ok(&["provider", "profile", "lint", &path]);
    // Only OpenShell enforces `binaries`.
    let rest = checked.out.replace("warning: binaries", "");
    assert!(!rest.contains("warning:"), "{checked:#?}");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_configurations_name_the_hosts_of_the_provider() {
    let env = TestEnv::start().await;
    let create = ["provider", "create", "github", "--type=github"];
    env.run_ok(&[&create[..], &["--credential=GITHUB_TOKEN=ghp_1"]].concat());
    let print = |more: &[&str]| {
        let integrate = ["integrate", "--provider=github", "--client-id=ci"];
        env.run_ok(&[&integrate[..], more].concat()).out
    };
    for more in [&["openshell"][..], &["openshell", "--token-grant"]] {
        let script = print(more);
        for needed in [
            "\nid: evermint-github\n",
            "{host: api.github.com, port: 443, ",
            "{host: uploads.github.com, port: 443, ",
            "openshell provider profile import -f evermint-github.yaml",
            "--type evermint-github ",
        ] {
            assert!(script.contains(needed), "{needed}: {script}");
        }
        assert!(!script.contains("example.com"), "{script}");
        assert!(!script.contains("$EVERMINT_CLIENT_SECRET"), "{script}");
    }
    let script = print(&["openshell", "--url=https://ghe.test:8443/api/"]);
    assert!(script.contains(r#"{host: ghe.test, port: 8443, path: "/api/**", "#));
    assert!(print(&["litellm"]).contains("url: https://api.github.com/mcp\n"));
    assert!(print(&["litellm", "--url=https://m.test/a"]).contains("url: https://m.test/a\n"));
    env.stop().await;
}

const RESTRICTED: &str = "\
id: notes
display_name: Notes
credentials:
  - {name: key, env_vars: [NOTES_KEY], auth_style: header, header_name: x-key, header_prefix: 'Key '}
endpoints:
  - {host: a.notes.test, port: 443, access: read-only, deny_rules: [{method: GET, path: /admin}], websocket_credential_rewrite: true}
  - {host: b.notes.test, port: 443, access: read-only, rules: [{allow: {method: POST, path: /search}}]}
  - {host: closed.notes.test, port: 443, rules: []}
  - {host: 'c.eu-*.notes.test', port: 443}
binaries: [/opt/notes]
";

#[tokio::test(flavor = "multi_thread")]
async fn a_printed_configuration_keeps_the_profiles_restrictions_or_says_that_it_cannot() {
    let env = TestEnv::start().await;
    let run = |line: &str| env.run(&Vec::from_iter(line.split(' ')));
    let imported = env.run_ok(&[
        "provider",
        "profile",
        "import",
        &env.write("notes.yaml", RESTRICTED),
    ]);
    assert!((imported.out + &imported.err).contains("websocket_credential_rewrite has no effect"));
    run("provider create notes --type notes --credential NOTES_KEY=made-up");
    let integrate = |rest: &str| run(&format!("integrate --provider notes --client-id ci {rest}"));

    let rules =
        r#"access: read-only, deny_rules: [{method: GET, path: "/admin"}], enforcement: enforce"#;
    let printed = integrate("openshell");
    for needed in [
        rules,
        "header_name: x-key",
        r#"{allow: {method: HEAD, path: "/**"}}"#,
        r#"binaries: ["/opt/notes"]"#,
    ] {
        assert!(printed.out.contains(needed), "{needed}: {printed:#?}");
    }
    for absent in ["access: full", "closed.notes.test", "eu-*"] {
        assert!(!printed.out.contains(absent), "{absent}: {printed:#?}");
    }
    assert!(printed.err.contains("c.eu-*.notes.test:443 is left out"));
    assert!(
        integrate("openshell --url https://a.notes.test/v2")
            .out
            .contains(rules)
    );

    for (options, said) in [
        (
            "openshell --url https://other.test",
            "would get full access",
        ),
        ("openshell --token-grant", "leave out --token-grant"),
        ("envoy", "x-key: Key"),
        ("litellm", "access rules do not apply"),
    ] {
        assert!(integrate(options).err.contains(said), "{options}");
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_credential_gets_its_own_hosts_and_sandboxes_get_the_settings() {
    let env = TestEnv::start().await;
    let integrate = |kind: &str, options: &str| {
        env.run_ok(&Vec::from_iter(
            format!("provider create {kind} --type {kind} {options}").split(' '),
        ));
        env.run(&[
            "integrate",
            "openshell",
            "--client-id=ci",
            "--provider",
            kind,
        ])
    };

    let azure = integrate("azure-openai", "--config resource=acme --credential AZURE_OPENAI_API_KEY=a --credential AZURE_OPENAI_AD_TOKEN=b").out;
    let of_key = azure
        .split("cat > ")
        .find(|script| script.contains("header_name: api-key"))
        .unwrap();
    assert!(of_key.contains("acme.openai.azure.com") && !of_key.contains("*.openai"));
    assert!(azure.contains("--name azure-openai-azure-openai-ad-token"));

    let vertex = integrate(
        "vertex",
        "--config project=p-7 --config region=europe-west4 --credential VERTEX_AI_TOKEN=a",
    )
    .out;
    assert!(
        vertex.contains("--env VERTEX_AI_PROJECT_ID=p-7")
            && vertex.contains("--env CLOUD_ML_REGION=europe-west4")
    );

    let aws = integrate(
        "aws",
        "--credential AWS_ACCESS_KEY_ID=a --credential AWS_SECRET_ACCESS_KEY=b --allow-long-lived",
    );
    assert!(
        aws.out.is_empty() && aws.err.contains("signed with several values"),
        "{aws:#?}"
    );
    env.stop().await;
}
