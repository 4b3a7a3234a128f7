//! Streams and waits end with the login of their caller.

use std::time::Duration;

use evermint_core::secret::Secret;
use evermint_gateway::{AdminToken, Config, REASON};
use evermint_proto::v1;
use futures::StreamExt as _;
use reqwest::{Method, RequestBuilder, StatusCode};
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;

use crate::calls::{by, sandbox_token};
use crate::clients::{self, HOUR, create, http, request};
use crate::harness::{Harness, config};
use crate::workspaces::{A, Kind, PODS, Teams, rule};

/// Shorter than a heartbeat of a watch, and than the waits of these tests.
const PROMPTLY: Duration = Duration::from_secs(12);

/// Starts a long poll, lets `end` happen while it waits, and returns its status.
async fn poll_across(
    read: impl Fn() -> RequestBuilder,
    end: impl Future<Output = ()>,
) -> StatusCode {
    let tag = read().send().await.unwrap().headers()["etag"].clone();
    let poll = tokio::spawn(read().header("if-none-match", tag).send());
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(!poll.is_finished());
    end.await;
    let answer = tokio::time::timeout(PROMPTLY, poll).await;
    let status = answer.expect("the poll ends").unwrap().unwrap().status();
    assert_eq!(
        read().send().await.unwrap().status(),
        StatusCode::UNAUTHORIZED
    );
    status
}

/// On a busy machine, a poll can arrive after the end of its login.
const NO_TOKEN: [StatusCode; 2] = [StatusCode::NOT_MODIFIED, StatusCode::UNAUTHORIZED];

#[tokio::test]
async fn streams_end_when_the_admin_token_is_replaced() {
    let admin = AdminToken::new(&Secret::from("old"));
    let harness = Harness::with(Config {
        admin: Some(admin.clone()),
        ..config()
    })
    .await;
    sandbox_token(&harness, "old", "box").await;
    let watch = v1::WatchBundleRequest {
        sandbox: "box".to_owned(),
        ..Default::default()
    };
    let mut watch = harness
        .bundles()
        .watch_bundle(by("old", watch))
        .await
        .unwrap()
        .into_inner();
    watch.message().await.unwrap().unwrap();
    let first = futures::stream::iter([ServerReflectionRequest {
        host: String::new(),
        message_request: Some(
            tonic_reflection::pb::v1::server_reflection_request::MessageRequest::ListServices(
                String::new(),
            ),
        ),
    }]);
    let mut reflection = ServerReflectionClient::new(harness.channel.clone());
    let reflection =
        reflection.server_reflection_info(by("old", first.chain(futures::stream::pending())));
    let mut reflection = reflection.await.unwrap().into_inner();
    reflection.message().await.unwrap().unwrap();

    admin.replace(&Secret::from("new"));
    let ends = async {
        [
            watch.message().await.unwrap_err(),
            reflection.message().await.unwrap_err(),
        ]
    };
    for end in tokio::time::timeout(PROMPTLY, ends).await.unwrap() {
        assert_eq!(
            end.metadata().get(REASON).unwrap(),
            "token-revoked",
            "{end}"
        );
    }
}

#[tokio::test]
async fn a_long_poll_ends_with_the_old_secret_of_its_client() {
    for mints in [true, false] {
        let (harness, token) = clients::start().await;
        let old = create(&harness, request("ci")).await;
        let rotate = v1::RotateClientSecretRequest {
            name: "ci".to_owned(),
            keep_old_ms: Some(600_000),
            ..Default::default()
        };
        harness
            .clients()
            .rotate_client_secret(rotate)
            .await
            .unwrap();
        let read = || {
            http(&harness, Method::GET, "/v1/token/crm?wait=25")
                .basic_auth(&old.id, Some(&old.secret))
        };
        let status = poll_across(read, async {
            harness.cluster.push_clock(Duration::from_secs(600));
            if mints {
                harness.cluster.mint(&token, "at-2", HOUR).outcome.unwrap();
            }
        });
        assert!(NO_TOKEN.contains(&status.await));
    }
}

#[tokio::test]
async fn a_long_poll_ends_with_the_identity_token_of_its_workload() {
    for kind in [Kind::Client, Kind::Sandbox] {
        let teams = Teams::start().await;
        teams
            .create(&teams.editor(A), (A, kind, "box"), rule(PODS, "sub", "s*"))
            .await
            .unwrap();
        let pod = teams.pod(PODS, "a");
        let read = || http(&teams.harness, Method::GET, "/v1/token/crm?wait=25").bearer_auth(&pod);
        let status = poll_across(read, async { teams.harness.cluster.push_clock(2 * HOUR) });
        assert!(NO_TOKEN.contains(&status.await));
    }
}
