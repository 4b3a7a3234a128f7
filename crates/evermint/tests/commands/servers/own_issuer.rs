//! Secrets of servers that customers run themselves, and that issue their own tokens.

use std::sync::{Arc, Mutex};

use super::Team;
use crate::registration::Cloud;
use crate::test_env::TestEnv;

/// A team whose requests to each of `endpoints` go to a mock, and what that mock has received.
async fn with_issuers(
    endpoints: &[&str],
    response: &'static str,
) -> (Team, Arc<Mutex<Vec<String>>>) {
    let requests = Arc::<Mutex<Vec<String>>>::default();
    let received = Arc::clone(&requests);
    let cloud = Cloud::start(move |request| {
        received.lock().unwrap().push(request.to_owned());
        ("200 OK", "application/json", response.to_owned())
    });
    let env = TestEnv::start_without_auth(|_, settings| {
        for endpoint in endpoints {
            let host = endpoint.split('/').nth(2).unwrap();
            settings.issuers_allow_endpoints.push(host.parse().unwrap());
            let moved = format!("{endpoint}=http://{cloud}/token").parse();
            settings.issuers_endpoint_overrides.push(moved.unwrap());
        }
    });
    (Team(env.await), requests)
}

const IAM: &str = "https://iam.cloud.ibm.com/identity/token";
const TOKEN: &str = r#"{"access_token": "minted", "expires_in": 3600, "token_type": "Bearer"}"#;

#[tokio::test(flavor = "multi_thread")]
async fn the_vendors_issuer_gets_no_secret_of_a_provider_with_its_own_server() {
    let issuers = [
        IAM,
        "https://api.github.com/app/installations/2/access_tokens",
        "https://github.com/login/oauth/access_token",
        "https://gitlab.com/oauth/token",
        "https://bitbucket.org/site/oauth2/access_token",
        "https://auth.atlassian.com/oauth/token",
    ];
    let (team, requests) = with_issuers(&issuers, TOKEN).await;
    let account = team.0.issuer().service_account("app@example.test").unwrap();
    team.0.write("app.pem", account.private_key_pem.expose());

    let grant = "--credential-key T --config client_id=a --credential client_secret=b \
                 --credential refresh_token=c --config server.T=https://corp.example";
    let app = "--config app_id=1 --config installation_id=2 --credential private_key=@app.pem";
    let create = "provider create p --type";
    for line in [
        format!(
            "WATSONX_APIKEY=k WATSONX_URL=https://corp.example {create} watsonx --from-existing"
        ),
        format!("WATSONX_APIKEY=k WML_URL=https://corp.example {create} watsonx --from-existing"),
        format!("{create} watsonx --credential api_key=k --config base_url=https://corp.example"),
        format!("{create} github-app {app} --config GITHUB_HOST=corp.example"),
        format!("{create} github-user {grant}"),
        format!("{create} gitlab {grant}"),
        format!("{create} bitbucket {grant}"),
        format!("{create} atlassian {grant}"),
    ] {
        let ran = team.run(&line);
        assert!(
            ran.code != Some(0)
                && ran.err.contains("the provider's server is corp.example")
                && ran.err.contains("--token-url https://"),
            "{line}: {ran:#?}"
        );
    }
    assert_eq!(*requests.lock().unwrap(), [""; 0]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_for_the_vendor_is_confirmed_once_for_each_address() {
    let (team, requests) = with_issuers(&[IAM], TOKEN).await;
    team.ok(&format!(
        "WATSONX_APIKEY=first WATSONX_URL=https://proxy.example \
         provider create p --type watsonx --from-existing --token-url {IAM}"
    ));
    team.ok("provider update p --credential api_key=second");
    assert!(team.ok("export").out.contains(IAM));

    let moved = team
        .run("provider update p --credential api_key=third --config base_url=https://cpd.example");
    assert!(moved.err.contains("watsonx on premises"), "{moved:#?}");
    let requests = requests.lock().unwrap().concat();
    assert!(requests.contains("second") && !requests.contains("third"));
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_that_follows_its_server_in_a_later_change_does_not_reach_the_vendor() {
    let (team, requests) = with_issuers(&[IAM], TOKEN).await;
    team.create("--type watsonx --credential api_key=first");
    team.ok("provider rotate llm --wait");
    team.ok("provider update llm --config WATSONX_URL=https://cpd.example");

    let updated = team.run("provider update llm --credential api_key=new");
    assert!(updated.err.contains("watsonx on premises"), "{updated:#?}");
    let file = "providers: [{name: llm, type: watsonx, credentials: {api_key: {file: key}}, \
                config: {WATSONX_URL: 'https://cpd.example'}}]";
    let applied = team.apply(file);
    let said = applied.out + &applied.err;
    assert!(said.contains("set refresh.token_url to"), "{said}");
    assert!(!requests.lock().unwrap().concat().contains("=new"));

    let confirmed = format!(", refresh: {{token_url: '{IAM}'}}}}]");
    team.apply(&file.replace("}]", &confirmed)).succeeds();
    assert!(requests.lock().unwrap().concat().contains("=new"));
    team.ok("provider update llm --credential api_key=rotated");

    // The command in the error confirms too.
    team.ok("provider update llm --config WATSONX_URL=https://proxy.example");
    team.0.write("file.yaml", &team.ok("export").out);
    team.ok("diff -f file.yaml");
    team.ok("apply -f file.yaml --set exported --adopt");
    team.0.write("key", "asked");
    team.follow(&team.run("provider update llm --credential api_key=@key"));
    team.ok("provider update llm --credential api_key=not-asked");
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_that_confirms_its_issuer_changes_no_setting() {
    let (team, _) = with_issuers(&[IAM], TOKEN).await;
    team.create("--type watsonx --credential api_key=first");
    team.ok("provider rotate llm --wait");
    team.ok("provider update llm --config WATSONX_URL=https://proxy.example");
    for shown in ["provider get llm -o json", "export"] {
        assert!(!team.ok(shown).out.contains("unconfirmed"), "{shown}");
    }

    // The field is that of 0.1.10. A change of settings would be reported without it.
    let rotated = team.ok(&format!(
        "provider refresh configure llm --credential-key WATSONX_TOKEN --token-url {IAM} \
         --secret-material api_key=second --wait -o json"
    ));
    assert!(
        rotated.out.contains(r#""outcome": "minted""#),
        "{rotated:#?}"
    );
    team.ok("provider update llm --credential api_key=not-asked");
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_or_an_address_on_loopback_leaves_the_issuer_open() {
    let (team, requests) = with_issuers(&[IAM], TOKEN).await;
    let create = "provider create p --type watsonx --credential api_key=own --config";
    for url in ["https://localhost:8443", "https://cpd.apps.ibm.com"] {
        team.refused(&format!("{create} base_url={url}"), "--token-url");
    }

    team.create("--type watsonx --credential api_key=first");
    team.ok("inference set --provider llm --model m --url https://cpd.example/v1");
    team.refused(
        "provider update llm --credential api_key=own",
        "--token-url",
    );
    assert!(!requests.lock().unwrap().concat().contains("=own"));
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unused_setting_is_no_server() {
    let (team, _) = with_issuers(&["https://gitlab.com/oauth/token"], TOKEN).await;
    team.create(
        "--type gitlab --config client_id=a --credential client_secret=b --credential refresh_token=c \
         --config x-redirect-url=https://app.example/back --config x-runbook-url=https://wiki.example",
    );
    assert!(team.hosts_with("minted").contains("gitlab.com"));
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_secret_for_a_national_cloud_does_not_reach_the_public_entra() {
    let url = |host| format!("https://{host}/t/oauth2/v2.0/token");
    let authorities = ["login.microsoftonline.com", "login.microsoftonline.us"].map(url);
    let (team, requests) = with_issuers(&authorities.each_ref().map(|url| &**url), TOKEN).await;
    let create = |cloud| {
        format!(
            "provider create p --type azure-openai --config endpoint=https://acme.openai.azure.{cloud} \
             --config tenant_id=t --config client_id=c --credential client_secret=made-up"
        )
    };

    let government = "authority_host=login.microsoftonline.us";
    let china = "authority_host=login.partner.microsoftonline.cn";
    let public = "authority_host=login.microsoftonline.com";
    for (cloud, setting) in [("us", government), ("cn", china)] {
        let ran = team.run(&create(cloud));
        assert!(ran.code != Some(0) && ran.err.contains(setting), "{ran:#?}");
    }

    // The resources are those of Microsoft's pages on national clouds, Azure Government and Azure in China.
    for (kind, resource, setting) in [
        ("microsoft-graph", "graph.microsoft.us", government),
        ("microsoft-graph", "dod-graph.microsoft.us", government),
        ("microsoft-graph", "microsoftgraph.chinacloudapi.cn", china),
        (
            "azure-management",
            "management.usgovcloudapi.net",
            government,
        ),
        ("azure-management", "vault.azure.cn", china),
        ("microsoft-graph", "acme.sharepoint.us", government),
        ("microsoft-graph", "graph.svc.sovcloud.fr", public),
        (
            "microsoft-graph",
            "api-gcc.securitycenter.microsoft.us",
            public,
        ),
        (
            "azure-management",
            "acme.crm.microsoftdynamics.us",
            government,
        ),
        ("azure-openai", "vault.usgovcloudapi.net", government),
        ("azure-openai", "acme.crm.dynamics.cn", china),
    ] {
        let ran = team.run(&format!(
            "provider create p --type {kind} --scope https://{resource}/.default \
             --config tenant_id=t --config client_id=c --credential client_secret=made-up"
        ));
        assert!(ran.code != Some(0) && ran.err.contains(setting), "{ran:#?}");
    }
    assert_eq!(*requests.lock().unwrap(), [""; 0]);

    team.ok(
        "provider create public --type microsoft-graph --scope https://graph.microsoft.com/.default \
         --config tenant_id=t --config client_id=c --credential client_secret=made-up",
    );
    team.ok(&format!(
        "provider create gcc --type microsoft-graph --config {public} --config tenant_id=t --config client_id=c \
         --scope https://api-gcc.securitycenter.microsoft.us/.default --credential client_secret=made-up"
    ));
    team.ok("provider update gcc --credential client_secret=rotated");
    team.ok(&format!("{} --config {government}", create("us")));
    team.ok("provider update p --credential client_secret=rotated");
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_github_app_behind_a_proxy_is_confirmed_with_the_api_of_github_com() {
    const RESPONSE: &str = r#"{"token": "minted", "expires_at": "2099-01-01T00:00:00Z"}"#;
    let endpoint = "https://api.github.com/app/installations/2/access_tokens";
    let (team, _) = with_issuers(&[endpoint], RESPONSE).await;
    let account = team.0.issuer().service_account("app@example.test").unwrap();
    team.0.write("app.pem", account.private_key_pem.expose());

    team.create(
        "--type github-app --config app_id=1 --config installation_id=2 --credential private_key=@app.pem \
         --config GITHUB_HOST=proxy.example --token-url https://api.github.com",
    );
    let hosts = team.hosts_with("minted");
    assert!(
        hosts.contains("proxy.example") && hosts.contains("api.github.com"),
        "{hosts:?}"
    );
    team.0.stop().await;
}

/// The request and the response are those of `icp_auth.py` in ibm-watsonx-ai 1.9.2.
#[tokio::test(flavor = "multi_thread")]
async fn the_recipe_for_watsonx_on_premises_mints_at_that_server() {
    let endpoint = "https://cpd.corp.example/icp4d-api/v1/authorize";
    let (team, requests) = with_issuers(&[endpoint], r#"{"token": "of-cpd"}"#).await;
    team.0.write("key.txt", "own-key");

    let guide = include_str!("../../../../../docs/guides/clouds.md");
    let (_, section) = guide.split_once("### watsonx on premises").unwrap();
    let script = section.split("```").nth(1).unwrap().replace("\\\n", " ");
    for line in script
        .lines()
        .filter_map(|line| line.strip_prefix("evermint provider"))
    {
        team.ok(&format!("provider {line}"));
    }
    team.ok("sandbox create box --provider my-watsonx");

    assert_eq!(
        team.hosts_with("of-cpd"),
        ["cpd.corp.example".to_owned()].into()
    );
    let request = requests.lock().unwrap().pop().unwrap();
    for field in [r#""username":"USER""#, r#""api_key":"own-key""#] {
        assert!(request.contains(field), "{request}");
    }
    team.0.stop().await;
}
