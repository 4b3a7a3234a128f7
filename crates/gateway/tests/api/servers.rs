//! The stored servers of keys: who may change them, and how older data gets them.

use std::sync::Arc;

use evermint_core::version::LEVEL_8;
use evermint_gateway::testing::FakeCluster;
use evermint_gateway::{Config, Web};
use evermint_proto::v1;
use evermint_proto::v1::resource_result::Action;
use evermint_proto::v1::resources_client::ResourcesClient;
use futures::future::join_all;
use tonic::Code;

use crate::calls::by;
use crate::harness::{Harness, config, credentials, strings};
use crate::idp::{Idp, Signer, claims, oidc};

const GATEWAY: &str = "https://llm.corp.example/v1";

fn llm(keys: &[(&str, &str)]) -> v1::CreateProviderRequest {
    v1::CreateProviderRequest {
        name: "llm".to_owned(),
        r#type: "openai".to_owned(),
        credentials: credentials(keys),
        extra_credentials: keys.iter().map(|(key, _)| (*key).to_owned()).collect(),
        ..Default::default()
    }
}

fn route(name: &str, url: &str) -> v1::SetRouteRequest {
    v1::SetRouteRequest {
        name: name.to_owned(),
        provider: "llm".to_owned(),
        model: "m".to_owned(),
        url: url.to_owned(),
        ..Default::default()
    }
}

fn command(name: &str) -> v1::ConfigureRefreshRequest {
    v1::ConfigureRefreshRequest {
        provider: "llm".to_owned(),
        credential_key: "OPENAI_API_KEY".to_owned(),
        strategy: "exec".to_owned(),
        material: strings(&[("command", name), ("format", "plain")]),
        ..Default::default()
    }
}

async fn destinations(harness: &Harness) -> Vec<String> {
    let request = v1::GetProviderRequest {
        name: "llm".to_owned(),
        ..Default::default()
    };
    let found = harness.providers().get_provider(request).await.unwrap();
    found
        .into_inner()
        .provider
        .unwrap()
        .credentials
        .remove(0)
        .destinations
}

/// A cluster with operators, and the tokens of an admin, an editor and a maintainer.
async fn with_roles() -> (Harness, [String; 3]) {
    let signer = Signer::new("k");
    let mut oidc = oidc();
    oidc.roles.push("care=maintainer@default".parse().unwrap());
    let config = Config {
        oidc: Some(oidc),
        ..config()
    };
    let harness = Harness::with_any_refresh(config, Idp::new(&[&signer]) as Arc<dyn Web>).await;
    (
        harness,
        ["ops", "dev", "care"].map(|role| signer.sign(&claims(role))),
    )
}

#[tokio::test]
async fn older_data_keeps_its_server_through_the_first_change_after_the_upgrade() {
    let cluster = FakeCluster::at_level(LEVEL_8);
    let ports = evermint_gateway::testing::ports(&cluster);
    let harness = Harness::over(cluster, ports, config()).await;
    let provider = v1::CreateProviderRequest {
        config: strings(&[("base_url", GATEWAY)]),
        ..llm(&[("OPENAI_API_KEY", "key")])
    };
    harness.providers().create_provider(provider).await.unwrap();
    harness.inference().set_route(route("a", "")).await.unwrap();

    let before = destinations(&harness).await;
    harness.finish_upgrade();
    assert_eq!(destinations(&harness).await, before);

    // This profile does not know the setting that has kept the key from the vendor.
    let yaml = "{id: openai, credentials: [{name: key, env_vars: [OPENAI_API_KEY]}], \
                endpoints: [{host: api.openai.com, port: 443}], \
                inference: [{base_url: 'https://api.openai.com/v1', protocols: [openai_responses]}]}";
    let import = v1::ImportProfilesRequest {
        texts: vec![v1::ProfileText {
            source: "openai.yaml".to_owned(),
            yaml: yaml.to_owned(),
        }],
        ..Default::default()
    };
    let imported = harness
        .profiles()
        .import_profiles(import)
        .await
        .unwrap()
        .into_inner();
    assert!(imported.imported, "{imported:?}");
    assert_eq!(destinations(&harness).await, Vec::<String>::new());
}

#[tokio::test]
async fn routes_that_are_set_at_the_same_time_all_get_their_key() {
    let harness = Harness::start().await;
    let provider = llm(&[("OPENAI_API_KEY", "key")]);
    harness.providers().create_provider(provider).await.unwrap();

    let calls = (0..8).map(|n| {
        let request = v1::SetRouteRequest {
            credential_key: "OPENAI_API_KEY".to_owned(),
            ..route(&format!("r{n}"), &format!("https://g{n}.example/v1"))
        };
        let mut client = harness.inference();
        async move { client.set_route(request).await.unwrap() }
    });
    join_all(calls).await;
    assert_eq!(destinations(&harness).await.len(), 8);
}

#[tokio::test]
async fn the_api_guesses_no_credential_for_a_route() {
    let harness = Harness::start().await;
    let provider = llm(&[("OPENAI_API_KEY", "key"), ("OTHER_KEY", "other")]);
    harness.providers().create_provider(provider).await.unwrap();

    let refused = harness.inference().set_route(route("corp", GATEWAY)).await;
    let refused = refused.unwrap_err();
    assert!(refused.message().contains("--credential-key"), "{refused}");
}

#[tokio::test]
async fn only_an_editor_chooses_the_command_that_prints_a_key() {
    let (harness, [_, editor, maintainer]) = with_roles().await;
    let provider = by(&maintainer, llm(&[("OPENAI_API_KEY", "key")]));
    harness.providers().create_provider(provider).await.unwrap();

    for (token, name, expected) in [
        (&maintainer, "first", Code::PermissionDenied),
        (&editor, "first", Code::Ok),
        (&maintainer, "first", Code::Ok),
        (&maintainer, "second", Code::PermissionDenied),
    ] {
        let answer = harness
            .refreshes()
            .configure_refresh(by(token, command(name)))
            .await;
        assert_eq!(
            answer.map_or_else(|status| status.code(), |_| Code::Ok),
            expected,
            "{name}"
        );
    }
}

#[tokio::test]
async fn an_editor_adopts_a_copy_of_a_platform_profile_but_cannot_revert_it() {
    let (harness, [admin, editor, _]) = with_roles().await;
    let apply = async |token: &str, set: &str, host: &str| {
        let profile = v1::ProfileText {
            source: "crm.yaml".to_owned(),
            yaml: format!("{{id: crm, endpoints: [{{host: {host}, port: 443}}]}}"),
        };
        let request = v1::ApplyResourcesRequest {
            resources: vec![v1::Resource {
                platform_profile: Some(profile),
                ..Default::default()
            }],
            set: set.to_owned(),
            adopt: true,
            ..Default::default()
        };
        let mut client = ResourcesClient::new(harness.channel.clone());
        let answer = client.apply_resources(by(token, request)).await.unwrap();
        answer.into_inner().results.remove(0)
    };

    assert_eq!(
        apply(&admin, "platform", "old.example").await.action(),
        Action::Create
    );
    assert_eq!(
        apply(&editor, "team", "old.example").await.action(),
        Action::Unchanged
    );
    assert_eq!(
        apply(&admin, "platform", "new.example").await.action(),
        Action::Update
    );
    let refused = apply(&editor, "team", "old.example").await;
    assert!(
        refused.problems[0].message.contains("export it again"),
        "{refused:?}"
    );
}

/// The profile stores these URLs as other settings, such as a region.
#[tokio::test]
async fn a_pasted_url_of_the_vendor_takes_a_new_key_away_from_the_gateway() {
    let vendors = [
        (
            "ibm-watsonx",
            "WATSONX_TOKEN",
            "https://us-south.ml.cloud.ibm.com/ml/gateway/v1",
            "*.ml.cloud.ibm.com:443",
        ),
        (
            "azure-openai",
            "AZURE_OPENAI_API_KEY",
            "https://acme.openai.azure.com/openai/v1",
            "acme.openai.azure.com:443",
        ),
        (
            "vertex",
            "VERTEX_AI_TOKEN",
            "https://us-east1-aiplatform.googleapis.com/v1/projects/p/locations/us-east1",
            "aiplatform.googleapis.com:443",
        ),
    ];
    for (kind, key, url, host) in vendors {
        for is_named_by_route in [false, true] {
            let harness = Harness::start().await;
            let mut provider = v1::CreateProviderRequest {
                r#type: kind.to_owned(),
                ..llm(&[(key, "of-the-gateway")])
            };
            let mut to_gateway = route("corp", GATEWAY);
            if !is_named_by_route {
                provider.config = strings(&[("base_url", GATEWAY)]);
                to_gateway.url.clear();
            }
            harness.providers().create_provider(provider).await.unwrap();
            harness.inference().set_route(to_gateway).await.unwrap();

            let update = v1::UpdateProviderRequest {
                name: "llm".to_owned(),
                config: strings(&[("base_url", url)]),
                credentials: credentials(&[(key, "of-the-vendor")]),
                ..Default::default()
            };
            harness.providers().update_provider(update).await.unwrap();

            let hosts = destinations(&harness).await.join(" ");
            assert!(hosts.contains(host), "{kind}: {hosts}");
            assert!(!hosts.contains("corp.example"), "{kind}: {hosts}");
        }
    }
}

#[tokio::test]
async fn a_route_that_gets_its_first_address_takes_the_key_of_that_server() {
    let harness = Harness::start().await;
    let provider = v1::CreateProviderRequest {
        r#type: "azure-openai".to_owned(),
        ..llm(&[("AZURE_KEY", "azure"), ("GATEWAY_KEY", "gateway")])
    };
    harness.providers().create_provider(provider).await.unwrap();

    for (name, url, key) in [
        ("azure", "https://acme.openai.azure.com", "AZURE_KEY"),
        ("corp", GATEWAY, "GATEWAY_KEY"),
        ("late", "", "AZURE_KEY"),
        ("late", GATEWAY, ""),
    ] {
        let request = v1::SetRouteRequest {
            credential_key: key.to_owned(),
            ..route(name, url)
        };
        harness.inference().set_route(request).await.unwrap();
    }

    let hosts = destinations(&harness).await;
    assert!(!hosts.is_empty());
    assert!(
        hosts.iter().all(|host| host.starts_with("acme.")),
        "{hosts:?}"
    );
}
