//! Only endpoints that the operator allowed are used.

use evermint_core::mint::FailureClass;
use evermint_minter::{Config, HttpMinter};

use crate::support::{Deadline, Issuer, Reply, http, json, minter, refresh};

#[tokio::test]
async fn a_redirect_is_not_followed() {
    let elsewhere = Issuer::start(Reply::Raw(http(200, "", ""))).await;
    for status in [301, 302, 303, 307, 308] {
        let location = format!(
            "Location: {}?refresh_token=refresh-token-canary\r\n",
            elsewhere.url
        );
        let issuer = Issuer::start(Reply::Raw(http(status, &location, ""))).await;
        let failure = refresh(&minter(|_| ()), &issuer.url, Deadline::after(20_000))
            .await
            .unwrap_err();
        assert_eq!(failure.class, FailureClass::ConfigRefused);
        assert!(failure.cause.contains(&elsewhere.url), "{}", failure.cause);
        assert!(!failure.cause.contains("canary"), "{}", failure.cause);
    }
    assert!(elsewhere.seen().is_empty());
}

#[tokio::test]
async fn an_endpoint_that_is_not_allowed_is_never_connected_to() {
    let issuer = Issuer::start(Reply::Raw(http(200, "", ""))).await;
    let port = issuer.url.rsplit(':').next().unwrap().to_owned();
    let strict = HttpMinter::new(&Config::default()).unwrap();
    let listed = minter(|c| c.allow_endpoints = vec!["idp.example".parse().unwrap()]);
    for (minter, url) in [
        (&strict, issuer.url.clone()),
        (&strict, issuer.url.replace("http:", "https:")),
        (&strict, format!("https://2130706433:{port}")),
        (&strict, format!("https://[::ffff:127.0.0.1]:{port}")),
        (&listed, "https://idp2.example/token".to_owned()),
        (&listed, issuer.url.replace("http://", "http://user:pw@")),
    ] {
        let failure = refresh(minter, &url, Deadline::after(20_000))
            .await
            .unwrap_err();
        assert_eq!(failure.class, FailureClass::ConfigRefused, "{url}");
        assert!(!failure.remedy.is_empty());
    }
    // The name is allowed, but its address is not.
    let url = format!("https://localhost:{port}");
    let failure = refresh(&strict, &url, Deadline::after(20_000))
        .await
        .unwrap_err();
    assert_eq!(failure.class, FailureClass::Unsent);
    assert!(
        failure.cause.contains("resolves to a loopback address"),
        "{}",
        failure.cause
    );
    assert!(issuer.seen().is_empty());
}

/// Proxy variables that a shell or a service manager may set.
const PROXIES: [&str; 6] = [
    "http_proxy",
    "HTTP_PROXY",
    "https_proxy",
    "HTTPS_PROXY",
    "all_proxy",
    "ALL_PROXY",
];

/// Proxies in the environment are ignored: a proxy would resolve names itself and connect to any
/// address. The test starts itself again with proxy variables.
#[tokio::test(flavor = "multi_thread")]
async fn proxies_in_the_environment_are_not_used() {
    let answer = json(200, r#"{"access_token":"at-1","expires_in":60}"#);
    let issuer = Issuer::start(Reply::Raw(answer)).await;
    if std::env::var_os(PROXIES[0]).is_some() {
        let minted = refresh(&minter(|_| ()), &issuer.url, Deadline::after(20_000)).await;
        assert!(minted.is_ok(), "{minted:?}");
        assert_eq!(issuer.seen().len(), 1);
        return;
    }
    let proxy = Issuer::start(Reply::Raw(http(200, "", "{}"))).await;
    let url = proxy.url.trim_end_matches("/token").to_owned();
    let mut again = std::process::Command::new(std::env::current_exe().unwrap());
    again.args([
        "--exact",
        "endpoint::proxies_in_the_environment_are_not_used",
    ]);
    again.env_remove("NO_PROXY").env_remove("no_proxy");
    for name in PROXIES {
        again.env(name, &url);
    }
    let again = tokio::task::spawn_blocking(move || again.output().unwrap());
    let again = again.await.unwrap();
    let said = String::from_utf8_lossy(&again.stdout);
    assert!(said.contains("1 passed"), "{said}");
    assert!(proxy.seen().is_empty(), "{:?}", proxy.seen());
}
