//! Calls of the same process, which need the login and the roles of all calls.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::secret::Secret;
use evermint_gateway::{Config, LocalApi, LocalClient, LocalLogin, Oidc, Web};
use evermint_proto::v1;
use evermint_proto::v1::audit_client::AuditClient;
use evermint_proto::v1::providers_client::ProvidersClient;
use tonic::Code;

use crate::calls::bearer;
use crate::harness::{Harness, config};
use crate::idp::{AUDIENCE, Idp, Signer, claims, oidc};
use crate::server::soon;

const READ: &str = "/evermint.v1.Refreshes/GetRefreshStatus";
const ROTATE: &str = "/evermint.v1.Refreshes/RotateCredential";

#[tokio::test]
async fn calls_of_the_same_process_need_the_login_and_the_roles_of_all_calls() {
    let signer = Signer::new("ec");
    let idp = Idp::new(&[&signer]);
    let api = LocalApi::default();
    let config = Config {
        oidc: Some(oidc()),
        local: api.clone(),
        ..config()
    };
    let client = |authorization: Option<String>| LocalClient {
        address: "127.0.0.1:9".parse().unwrap(),
        login: authorization.map(|value| LocalLogin::Header(value.parse().unwrap())),
    };
    let status = api.connect(client(None)).err().unwrap();
    assert_eq!(status.code(), Code::Unavailable, "before the server runs");
    let _harness = Harness::with_web(config, Arc::clone(&idp) as Arc<dyn Web>).await;
    soon("the server", async || api.connect(client(None)).ok()).await;

    let default = "default".parse().unwrap();
    for (role, everywhere, reads, rotates) in [
        ("ops", true, true, true),
        ("staff", true, true, false),
        // In another workspace.
        ("b", false, false, false),
    ] {
        let client = client(Some(bearer(&signer.sign(&claims(role)))));
        let caller = api.identify(&client).await.unwrap();
        assert_eq!(caller.may(READ, None), everywhere, "{role}");
        assert_eq!(caller.may(READ, Some(&default)), reads, "{role}");
        assert_eq!(caller.may(ROTATE, Some(&default)), rotates, "{role}");
        assert!(!caller.may("/evermint.v1.Refreshes/Unknown", None));
        let mut providers = ProvidersClient::new(api.connect(client).unwrap());
        let listed = providers.list_providers(v1::ListProvidersRequest::default());
        assert_eq!(listed.await.is_ok(), reads, "{role}");
    }
    for login in [None, Some(bearer("wrong"))] {
        let client = client(login);
        let status = api.identify(&client).await.unwrap_err();
        assert_eq!(status.code(), Code::Unauthenticated);
        let mut audit = AuditClient::new(api.connect(client).unwrap());
        let status = audit.list_audit(v1::ListAuditRequest::default()).await;
        assert_eq!(status.unwrap_err().code(), Code::Unauthenticated);
    }
}

#[tokio::test]
async fn a_user_logs_in_with_the_id_token_of_the_same_login() {
    let signer = Signer::new("ec");
    let idp = Idp::new(&[&signer]);
    let api = LocalApi::default();
    let config = Config {
        oidc: Some(Oidc {
            scopes_claim: Some("scope".to_owned()),
            ..oidc()
        }),
        local: api.clone(),
        ..config()
    };
    let harness = Harness::with_web(config, Arc::clone(&idp) as Arc<dyn Web>).await;
    let client = |login: LocalLogin| LocalClient {
        address: "127.0.0.1:9".parse().unwrap(),
        login: Some(login),
    };
    let id_token = |audience: &str, nonce: &str| {
        let mut claims = claims("staff");
        claims["aud"] = audience.into();
        claims["nonce"] = nonce.into();
        signer.sign(&claims)
    };
    let log_in = async |token: String| {
        let token = Secret::from(token);
        api.log_in(&token, "console", "n-1").await
    };
    soon("the server", async || {
        log_in(id_token("console", "n-1")).await.ok()
    })
    .await;
    for wrong in [
        id_token(AUDIENCE, "n-1"),
        id_token("console", "n-2"),
        signer.sign(&claims("staff")),
    ] {
        let status = log_in(wrong).await.err().unwrap();
        assert_eq!(status.code(), Code::Unauthenticated);
    }

    let token = id_token("console", "n-1");
    let client = client(log_in(token.clone()).await.unwrap());
    assert_eq!(
        api.identify(&client).await.unwrap().to_string(),
        "oidc:alice"
    );
    let mut providers = ProvidersClient::new(api.connect(client.clone()).unwrap());
    let list = v1::ListProvidersRequest::default();
    providers.list_providers(list.clone()).await.unwrap();
    let create = providers.create_provider(v1::CreateProviderRequest::default());
    assert_eq!(create.await.unwrap_err().code(), Code::PermissionDenied);
    // The API does not accept the token itself.
    let header = LocalLogin::Header(bearer(&token).parse().unwrap());
    let header = LocalClient {
        login: Some(header),
        ..client.clone()
    };
    let status = api.identify(&header).await.unwrap_err();
    assert_eq!(status.code(), Code::Unauthenticated);

    // The login ends with the token.
    harness.cluster.push_clock(Duration::from_secs(331));
    let status = providers.list_providers(list).await.unwrap_err();
    assert_eq!(status.code(), Code::Unauthenticated);
}
