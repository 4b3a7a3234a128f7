//! Providers with an identity in place of a key (G24).

use evermint_proto::v1;
use evermint_proto::v1::keys_client::KeysClient;

use crate::harness::{Harness, strings};

/// A provider whose token exchange has the cluster's identity.
pub(crate) fn provider(workspace: &str, name: &str) -> v1::CreateProviderRequest {
    v1::CreateProviderRequest {
        workspace: workspace.to_owned(),
        name: name.to_owned(),
        r#type: "generic".to_owned(),
        config: strings(&[("identity", "cluster")]),
        refresh: Some(v1::ConfigureRefreshRequest {
            strategy: "oauth2-token-exchange".to_owned(),
            token_url: "https://issuer.example/token".to_owned(),
            material: strings(&[("client_id", "app")]),
            secret_material: strings(&[("client_secret", "secret")]),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// The subject of a new provider, or the refusal.
async fn create(harness: &Harness, workspace: &str, identity: &str) -> Result<String, String> {
    let mut request = provider(workspace, "p");
    if identity == "host" {
        (request.r#type, request.refresh, request.config) =
            ("aws".to_owned(), None, strings(&[("identity", identity)]));
    }
    let created = harness
        .providers()
        .create_provider(request)
        .await
        .map_err(|status| status.message().to_owned())?;
    Ok(created.into_inner().refreshes.remove(0).identity_subject)
}

async fn sets(harness: &Harness, issuer: &str) -> bool {
    let request = v1::SetClusterIdentityRequest {
        issuer: issuer.to_owned(),
        allow_workspaces: vec!["a".to_owned(), "b".to_owned()],
        ..Default::default()
    };
    KeysClient::new(harness.channel.clone())
        .set_cluster_identity(request)
        .await
        .is_ok()
}

#[tokio::test]
async fn a_subject_belongs_to_one_provider_of_an_allowed_workspace() {
    let harness = Harness::start().await;
    for wrong in [
        "",
        "/",
        "id.example",
        "http://id.example",
        "https://ID.example",
        "https://id.example?a",
        "https://u@id.example",
    ] {
        assert!(!sets(&harness, wrong).await, "{wrong}");
    }
    assert!(sets(&harness, "https://id.example/path/").await);
    for workspace in ["a", "b"] {
        assert_eq!(
            create(&harness, workspace, "cluster").await,
            Ok(format!("workspace:{workspace}:provider:p"))
        );
    }
    assert!(
        create(&harness, "c", "cluster")
            .await
            .unwrap_err()
            .contains("--allow-workspace c")
    );
    let rename = v1::UpdateProviderRequest {
        workspace: "a".to_owned(),
        name: "p".to_owned(),
        new_name: "q".to_owned(),
        ..Default::default()
    };
    harness.providers().update_provider(rename).await.unwrap();
    assert!(
        create(&harness, "a", "cluster")
            .await
            .unwrap_err()
            .contains("provider q has kept")
    );
}
