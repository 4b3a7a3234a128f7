//! Providers that are registered with the material of their credentials.

use std::collections::BTreeMap;
use std::time::Duration;

use evermint_core::command::{AbandonTicket, Command, ConfigureRefresh, CreateProvider};
use evermint_core::port::StateView;
use evermint_gateway::REASON;
use evermint_proto::v1;
use evermint_seal::Context;
use tonic::{Code, Status};

use crate::harness::{Harness, client_credentials, credentials, strings};

const KEY: &str = "-----BEGIN PRIVATE KEY-----\ncanary\n-----END PRIVATE KEY-----\n";
const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----
MIG+MHICAQEwBQYDK2VwMAwxCjAIBgNVBAMMAWEwHhcNMjcwMTA4MjE0NzM0WhcN
MjcwMTA5MjE0NzM0WjAMMQowCAYDVQQDDAFhMCowBQYDK2VwAyEAvKFkAdGXZatP
nXEl2D8JHn8xnKlpKFtkIgl+ALkMQm0wBQYDK2VwA0EAtBrOPPh6HZF34GlVwJjx
pdvvq3PRIstM2HcU0+0dsIfbS/+euy5v8jwzjCXEYRY1T5A8YGNDjrrvsqZ34dNJ
CQ==
-----END CERTIFICATE-----
";

fn graph(secret: &str) -> v1::CreateProviderRequest {
    v1::CreateProviderRequest {
        name: "graph".to_owned(),
        r#type: "msgraph".to_owned(),
        credentials: credentials(&[("AZURE_CLIENT_SECRET", secret)]),
        config: strings(&[("AZURE_TENANT_ID", "contoso"), ("client_id", "app")]),
        ..Default::default()
    }
}

async fn create(
    harness: &Harness,
    request: v1::CreateProviderRequest,
) -> Result<v1::CreateProviderResponse, Status> {
    let created = harness.providers().create_provider(request).await;
    created.map(tonic::Response::into_inner)
}

#[tokio::test]
async fn a_provider_and_what_mints_it_are_written_at_once() {
    let harness = Harness::start().await;
    let before = harness.cluster.log().len();
    let created = create(&harness, graph("s3cret")).await.unwrap();
    let provider = created.provider.unwrap();
    assert_eq!(provider.config, BTreeMap::new());
    assert_eq!(provider.version, 1);
    let [credential] = provider.credentials.as_slice() else {
        panic!("{:?}", provider.credentials);
    };
    assert_eq!(credential.key, "MS_GRAPH_ACCESS_TOKEN");
    assert!(credential.refreshed && !credential.live);
    let [status] = created.refreshes.as_slice() else {
        panic!("{:?}", created.refreshes);
    };
    assert_eq!(status.strategy, "oauth2-client-credentials");
    assert_eq!(
        status.token_url,
        "https://login.microsoftonline.com/contoso/oauth2/v2.0/token"
    );
    assert_eq!(status.wanted(), v1::Reason::First);
    let log = harness.cluster.log();
    let [Command::ApplyPlan(plan)] = &log[before..] else {
        panic!("{log:?}");
    };
    let Some(Command::CreateProvider(CreateProvider { refreshes, .. })) = plan.steps().next()
    else {
        panic!("{plan:?}");
    };
    assert_eq!(refreshes.len(), 1);
}

#[tokio::test]
async fn a_secret_that_the_issuer_refuses_is_not_written() {
    let harness = Harness::start().await;
    let before = harness.cluster.log().len();
    let refused = create(&harness, graph("wrong")).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert_eq!(refused.metadata().get(REASON).unwrap(), "material-refused");
    assert!(refused.message().contains("invalid_client"), "{refused:?}");
    assert_eq!(harness.cluster.log().len(), before);

    let unchecked = v1::CreateProviderRequest {
        skip_check: true,
        ..graph("wrong")
    };
    create(&harness, unchecked).await.unwrap();
    let update = |secret: &str| v1::UpdateProviderRequest {
        name: "graph".to_owned(),
        credentials: credentials(&[("client_secret", secret)]),
        ..Default::default()
    };
    let mut providers = harness.providers();
    let refused = providers
        .update_provider(update("wrong"))
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused:?}");
    // Tenant and client are not changed.
    let updated = providers.update_provider(update("s3cret")).await.unwrap();
    let [status] = &updated.into_inner().refreshes[..] else {
        panic!("no refresh was changed");
    };
    assert!(status.token_url.contains("/contoso/"), "{status:?}");
    assert_eq!(status.material, ["client_id", "client_secret"]);

    // Another setting does not change the refresh.
    let region = v1::UpdateProviderRequest {
        name: "graph".to_owned(),
        config: strings(&[("x-note", "x")]),
        ..Default::default()
    };
    let updated = providers.update_provider(region).await.unwrap();
    assert_eq!(updated.into_inner().refreshes, []);
}

#[tokio::test]
async fn a_login_that_fails_leaves_the_grant_as_it_is() {
    let harness = Harness::start().await;
    let login = |code: &str| v1::CreateProviderRequest {
        credentials: credentials(&[("refresh_token", code)]),
        ..graph("")
    };
    let before = harness.cluster.log().len();
    let failed = create(&harness, login("code:expired")).await.unwrap_err();
    assert_eq!(failed.metadata().get(REASON).unwrap(), "login-failed");
    assert_eq!(harness.cluster.log().len(), before);
    create(&harness, login("code:good")).await.unwrap();

    let id = harness.credential("graph", "MS_GRAPH_ACCESS_TOKEN");
    let refresh_token = || {
        let state = harness.cluster.committed();
        let sealed = &state.credentials[&id].refresh.as_ref().unwrap().material["refresh_token"];
        let context = Context::material(&id, "refresh_token");
        let opened = harness.cluster.keyring().open(&context, sealed).unwrap();
        opened.expose_str().unwrap().to_owned()
    };
    assert_eq!(refresh_token(), "of-the-login");
    let again = |code: &str| v1::UpdateProviderRequest {
        name: "graph".to_owned(),
        credentials: credentials(&[("refresh_token", code)]),
        ..Default::default()
    };
    let mut providers = harness.providers();
    let mut refresh = client_credentials("graph", "MS_GRAPH_ACCESS_TOKEN");
    refresh.strategy = "oauth2-refresh-token".to_owned();
    refresh.token_url = String::new();
    refresh.material = strings(&[("client_id", "app"), ("tenant_id", "contoso")]);
    refresh.secret_material = strings(&[("refresh_token", "code:expired")]);
    let failed = [
        providers.update_provider(again("code:expired")).await.err(),
        harness.refreshes().configure_refresh(refresh).await.err(),
    ];
    for failed in failed {
        let failed = failed.unwrap();
        assert_eq!(failed.code(), Code::FailedPrecondition, "{failed:?}");
        assert!(failed.message().contains("invalid_grant"), "{failed:?}");
    }
    assert_eq!(refresh_token(), "of-the-login");
}

#[tokio::test]
async fn a_client_secret_is_replaced_after_a_running_mint_and_the_login_stays() {
    let harness = Harness::start().await;
    let login = v1::CreateProviderRequest {
        credentials: credentials(&[("refresh_token", "of-alice"), ("client_secret", "old")]),
        ..graph("")
    };
    create(&harness, login).await.unwrap();
    let id = harness.credential("graph", "MS_GRAPH_ACCESS_TOKEN");
    let material = || {
        let state = harness.cluster.committed();
        let sealed = &state.credentials[&id].refresh.as_ref().unwrap().material;
        let open = |(name, sealed): (&String, _)| {
            let opened = harness
                .cluster
                .keyring()
                .open(&Context::material(&id, name), sealed);
            (
                name.clone(),
                opened.unwrap().expose_str().unwrap().to_owned(),
            )
        };
        sealed.iter().map(open).collect::<BTreeMap<_, _>>()
    };
    let update = |secret: &str| v1::UpdateProviderRequest {
        name: "graph".to_owned(),
        credentials: credentials(&[("client_secret", secret)]),
        ..Default::default()
    };
    let ticket = harness.cluster.grant(&id);
    let updating = tokio::spawn({
        let mut providers = harness.providers();
        let update = update("new");
        async move { providers.update_provider(update).await }
    });
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(material()["client_secret"], "old");
    let ended = Command::AbandonTicket(AbandonTicket {
        credential: id.clone(),
        ticket,
    });
    harness.cluster.apply(ended);
    updating.await.unwrap().unwrap();
    assert_eq!(
        material(),
        strings(&[("refresh_token", "of-alice"), ("client_secret", "new")])
    );

    let other = v1::UpdateProviderRequest {
        config: strings(&[("client_id", "another")]),
        ..update("another")
    };
    harness.providers().update_provider(other).await.unwrap();
}

#[tokio::test]
async fn the_status_says_when_a_user_has_to_log_in_again() {
    let harness = Harness::start().await;
    let day = 86_400_000;
    let end = harness.cluster.now().0 + 40 * day;
    let mut login = graph("");
    login.credentials = credentials(&[("refresh_token", "code:good")]);
    let grant = login.credentials.get_mut("refresh_token").unwrap();
    grant.expires_at_ms = Some(end);
    let created = create(&harness, login).await.unwrap();
    let [far] = created.refreshes.try_into().unwrap();
    assert_eq!(far.login_expires_at_ms, Some(end));
    assert_eq!((far.cause.as_str(), far.remedy.as_str()), ("", ""));

    harness.cluster.push_clock(Duration::from_millis(20 * day));
    let request = v1::GetRefreshStatusRequest {
        provider: "graph".to_owned(),
        ..Default::default()
    };
    let near = harness.refreshes().get_refresh_status(request).await;
    let [near] = near.unwrap().into_inner().refreshes.try_into().unwrap();
    assert!(near.cause.contains("refresh_token expires in"), "{near:?}");
    let command = "evermint provider login graph";
    assert!(near.remedy.contains(command), "{near:?}");

    // A login does not replace the client secret, which expires earlier here.
    let mut login = graph("s3cret");
    login.name = "mail".to_owned();
    let grant = credentials(&[("refresh_token", "code:good")]);
    login.credentials.extend(grant);
    let ends = [
        ("AZURE_CLIENT_SECRET", end - 15 * day),
        ("refresh_token", end),
    ];
    for (name, end) in ends {
        login.credentials.get_mut(name).unwrap().expires_at_ms = Some(end);
    }
    let created = create(&harness, login).await.unwrap();
    let [status] = created.refreshes.try_into().unwrap();
    assert!(status.cause.contains("client_secret expires"), "{status:?}");
    assert!(
        !status.remedy.contains("evermint provider login"),
        "{status:?}"
    );
}

#[tokio::test]
async fn long_lived_secrets_are_served_only_on_request() {
    let harness = Harness::start().await;
    let file = r#"{"type": "service_account", "private_key": "canary"}"#;
    let with = |value: &str, allow_long_lived: bool| v1::CreateProviderRequest {
        name: "cloud".to_owned(),
        r#type: "generic".to_owned(),
        credentials: credentials(&[("TOKEN", value)]),
        allow_long_lived,
        ..Default::default()
    };
    for value in [file, KEY, "1//0canary", r#"{"refresh_token": "canary"}"#] {
        let refused = create(&harness, with(value, false)).await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument);
        let told = refused.message();
        assert!(
            told.contains("`evermint provider create cloud --type"),
            "{told}"
        );
        assert!(!told.contains("canary"), "{told}");
    }
    create(&harness, with(file, true)).await.unwrap();
    let update = |allow_long_lived| v1::UpdateProviderRequest {
        name: "cloud".to_owned(),
        credentials: credentials(&[("OTHER", KEY)]),
        extra_credentials: vec!["OTHER".to_owned()],
        allow_long_lived,
        ..Default::default()
    };
    let mut providers = harness.providers();
    let refused = providers.update_provider(update(false)).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    providers.update_provider(update(true)).await.unwrap();
}

#[tokio::test]
async fn no_public_value_holds_a_private_key() {
    let harness = Harness::start().await;
    harness.provider("cloud", "A", "1").await;
    let configure = |name: &str, value: &str| {
        let mut request = client_credentials("cloud", "TOKEN");
        request.material.insert(name.to_owned(), value.to_owned());
        request
    };
    let mut refreshes = harness.refreshes();
    let both = format!("{KEY}{CERTIFICATE}");
    let good = refreshes.configure_refresh(configure("client_certificate", &both));
    good.await.unwrap();
    let log = harness.cluster.log();
    let Some(Command::ApplyPlan(plan)) = log.last() else {
        panic!("{log:?}");
    };
    let Some(Command::ReplaceGrant(replace)) = plan.refreshes.first() else {
        panic!("{plan:?}");
    };
    let ConfigureRefresh { config, .. } = &replace.configure;
    assert_eq!(config.material["client_certificate"], CERTIFICATE);

    for (name, value, why) in [
        ("client_certificate", KEY, "holds a private key"),
        ("app_id", "4.47597e+06", "rounded"),
    ] {
        let refused = refreshes.configure_refresh(configure(name, value)).await;
        let refused = refused.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument);
        assert!(refused.message().contains(why), "{refused:?}");
        assert!(!refused.message().contains("canary"), "{refused:?}");
    }
    let setting = v1::UpdateProviderRequest {
        name: "cloud".to_owned(),
        config: strings(&[("ca", KEY)]),
        ..Default::default()
    };
    let refused = harness.providers().update_provider(setting).await;
    assert!(
        refused
            .unwrap_err()
            .message()
            .contains("holds a private key")
    );
}
