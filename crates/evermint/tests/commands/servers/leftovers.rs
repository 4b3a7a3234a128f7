//! Settings that were given for an earlier key, or that are stored in another form.

use super::{GATEWAY, Team, route_to_gateway, static_key};

const AT_VENDOR: &str = ", config: {base_url: 'https://api.openai.com/v1'}";

#[tokio::test(flavor = "multi_thread")]
async fn an_unchanged_base_url_at_the_vendor_does_not_get_the_new_key_of_a_gateway() {
    // The key replaces a value of the same name, or a credential of another name.
    for name in ["OPENAI_API_KEY", "OLD_KEY"] {
        let team = Team::start().await;
        team.create(&format!(
            "--type openai --add-credential {name}=old --config base_url=https://api.openai.com/v1"
        ));
        let applied = team.apply(&(static_key(AT_VENDOR) + &route_to_gateway("corp")));
        assert_eq!(applied.code, Some(0), "{applied:#?}");
        assert_eq!(team.routes(), ["corp new llm.corp.example"]);
        assert!(team.hosts_with("new").is_empty(), "{name}");

        team.ok("provider update llm --credential OPENAI_API_KEY=newer");
        team.ok("inference delete corp");
        assert!(team.hosts_with("newer").is_empty(), "{name}");
        team.0.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nor_does_it_get_that_key_from_a_first_file_or_from_commands() {
    let team = Team::start().await;
    team.apply(&(static_key(AT_VENDOR) + &route_to_gateway("corp")))
        .succeeds();
    team.ok("sandbox create box --provider llm");
    assert!(team.hosts_with("new").is_empty());
    team.0.stop().await;

    let team = Team::start().await;
    team.create(
        "--type openai --credential OPENAI_API_KEY=old --config base_url=https://api.openai.com/v1",
    );
    team.ok("provider update llm --credential OPENAI_API_KEY=new");
    team.ok(&format!(
        "inference set corp --provider llm --model m --url {GATEWAY} --credential-key OPENAI_API_KEY"
    ));
    assert_eq!(team.routes(), ["corp new llm.corp.example"]);
    assert!(team.hosts_with("new").is_empty());
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_azure_endpoint_keeps_its_key_in_its_cloud() {
    let team = Team::start().await;
    let file = |config: &str| {
        format!(
            "providers: [{{name: llm, type: azure-openai, config: {{{config}}}, \
             credentials: {{AZURE_OPENAI_API_KEY: {{file: key}}}}}}]"
        )
    };
    let endpoint = |name: &str| file(&format!("endpoint: 'https://{name}.openai.azure.com'"));
    let hosts = |name: &str| {
        let domains = ["cognitiveservices", "openai", "services.ai"];
        domains
            .map(|domain| format!("{name}.{domain}.azure.com"))
            .into()
    };

    // A repeated file moves no stored key.
    team.apply(&file("AZURE_OPENAI_RESOURCE: acme"));
    team.ok("sandbox create box --provider llm");
    assert!(team.apply(&endpoint("acme")).out.contains("1 unchanged"));
    assert!(team.hosts_with("new").contains("acme.openai.azure.us"));

    team.apply(&endpoint("other"));
    assert_eq!(team.hosts_with("new"), hosts("other"));
    for same in [endpoint("other"), file("AZURE_OPENAI_RESOURCE: other")] {
        assert!(team.apply(&same).out.contains("1 unchanged"), "{same}");
    }

    team.ok("sandbox delete box");
    team.ok("provider delete llm --yes");
    team.apply(&endpoint("acme"));
    team.ok("sandbox create box --provider llm");
    assert_eq!(team.hosts_with("new"), hosts("acme"));
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_a_credential_reports_the_server_that_is_forgotten_with_it() {
    let team = Team::with_vendor().await;
    team.ok(&format!(
        "provider update llm --credential CORP_KEY=corp --config server.CORP_KEY={GATEWAY}"
    ));
    let removed = team.ok("provider update llm --remove-credential CORP_KEY");
    let warning = format!("the setting server.CORP_KEY={GATEWAY} is removed with its credential");
    assert!(removed.err.contains(&warning), "{removed:#?}");
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_key_of_another_azure_resource_does_not_go_to_the_stored_endpoint() {
    let team = Team::start().await;
    team.ok(
        "AZURE_OPENAI_ENDPOINT=https://acme.openai.azure.cn AZURE_OPENAI_API_KEY=old \
         provider create llm --type azure-openai --from-existing",
    );
    team.ok("sandbox create box --provider llm");
    let update = "provider update llm --credential AZURE_OPENAI_API_KEY=new --config";
    let remedy = "endpoint=https://other.openai.azure.cn";

    team.refused(&format!("{update} resource=other"), remedy);
    team.refused("provider update llm --config resource=other", remedy);
    assert!(team.hosts_with("new").is_empty());

    team.ok(&format!("{update} {remedy}"));
    let hosts = team.hosts_with("new");
    assert!(hosts.contains("other.openai.azure.cn"), "{hosts:?}");
    assert!(!hosts.contains("acme.openai.azure.cn"), "{hosts:?}");
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_to_a_server_without_a_route_says_that_no_call_gets_the_key() {
    const WARNING: &str = "OPENAI_API_KEY is sent nowhere until a route";
    for (setting, is_unused) in [("server.OPENAI_API_KEY", true), ("base_url", false)] {
        let team = Team::start().await;
        team.create("--type openai --credential OPENAI_API_KEY=old");
        let moved = team.ok(&format!(
            "provider update llm --credential OPENAI_API_KEY=new --config {setting}={GATEWAY}"
        ));
        assert_eq!(team.hosts_with("new").is_empty(), is_unused);
        assert_eq!(moved.err.contains(WARNING), is_unused, "{moved:#?}");
        team.0.stop().await;
    }
}
