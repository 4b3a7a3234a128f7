//! Runs the commands of the tutorials as they are written, with simulated issuers.

use crate::docs::{blocks, shell};
use crate::registration::Cloud;
use crate::test_env::run_with_input;

const CLOUDS: &str = include_str!("../../../../docs/guides/clouds.md");
const GITHUB: &str = include_str!("../../../../docs/guides/github.md");
const OAUTH: &str = include_str!("../../../../docs/guides/oauth.md");

/// The page and the sections of each tutorial, its sandbox, and the variable of its token.
const TUTORIALS: [(&str, &[&str], &str, &str); 4] = [
    (CLOUDS, &["Azure"], "azure-1", "AZURE_OPENAI_AD_TOKEN"),
    (CLOUDS, &["AWS"], "aws-1", "AWS_SESSION_TOKEN"),
    (
        GITHUB,
        &["Connect the app", "Enterprise Server"],
        "github-1",
        "GITHUB_TOKEN",
    ),
    (
        OAUTH,
        &["Connect with a client secret"],
        "crm-1",
        "CRM_TOKEN",
    ),
];

#[tokio::test(flavor = "multi_thread")]
async fn each_tutorial_leads_to_a_live_token() {
    let env = Cloud::test_env().await;
    let account = env.issuer().service_account("robot@example.test").unwrap();
    env.write("app.pem", account.private_key_pem.expose());
    env.write("secret.txt", "long-lived-secret");
    let environment = [
        ("EVERMINT_GATEWAY", env.url.clone()),
        ("AWS_ACCESS_KEY_ID", "AKIAIOSFODNN7EXAMPLE".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "long-lived-secret-key".to_owned()),
    ];
    for (page, sections, sandbox, variable) in TUTORIALS {
        let blocks = sections.iter().flat_map(|section| blocks(page, section));
        let commands: String = blocks.collect();
        let mut shell = shell(env.path(), &environment);
        let done = run_with_input(shell.args(["-exc", &commands]), "");
        assert_eq!(done.code, Some(0), "{done:#?}");
        let bundle = env.json(&["sandbox", "bundle", sandbox, "--reveal"]);
        let token = &bundle["credentials"][0]["token"]["values"][variable];
        let is_minted = token.as_str().is_some_and(|token| token.contains("minted"));
        assert!(is_minted, "{variable}: {bundle:#}");
        let served = bundle["credentials"].as_array().map(Vec::len);
        assert_eq!(
            served,
            Some(1),
            "other secrets stay in the cluster: {bundle:#}"
        );
    }
    env.stop().await;
}
