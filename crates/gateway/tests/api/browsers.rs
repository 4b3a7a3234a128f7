//! Requests that web pages can cause, and requests that would cost much memory.

use evermint_proto::v1;
use prost::Message as _;
use reqwest::{Method, StatusCode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::Code;

use crate::calls::call_with;
use crate::clients::{create, http, request, start};

const TOKEN: &str = "/v1/token/crm/CRM_TOKEN";
const CREATE: &str = "/evermint.v1.Sandboxes/CreateSandbox";

#[tokio::test]
async fn without_a_login_a_replica_answers_to_its_own_names_only() {
    let (harness, _) = start().await;
    let client = create(&harness, request("ci")).await;
    for (host, is_own) in [
        ("localhost:7443", true),
        ("LOCALHOST", true),
        ("evermint.localhost:7443", true),
        ("127.0.0.1", true),
        ("[::1]:7443", true),
        ("site.example:7443", false),
        ("localhost.site.example", false),
        ("127.0.0.1.site.example:7443", false),
        ("notlocalhost", false),
    ] {
        let read = || http(&harness, Method::GET, TOKEN).header("host", host);
        let expected = if is_own {
            StatusCode::OK
        } else {
            StatusCode::FORBIDDEN
        };
        // Such a replica takes any bearer token that is no JWT.
        for read in [read(), read().bearer_auth("anything")] {
            assert_eq!(read.send().await.unwrap().status(), expected, "{host}");
        }
        let by_client = read().basic_auth(&client.id, Some(&client.secret));
        assert_eq!(
            by_client.send().await.unwrap().status(),
            StatusCode::OK,
            "{host}"
        );
    }
    let rebound = tonic::transport::Endpoint::from_shared(format!("http://{}", harness.address));
    let rebound = rebound
        .unwrap()
        .origin("http://site.example".parse().unwrap());
    let refused = call_with(&rebound.connect_lazy(), CREATE, None, Vec::new()).await;
    assert_eq!(refused.unwrap_err().code(), Code::PermissionDenied);
}

/// The three content types are those that a page sends without CORS (Fetch Standard,
/// "CORS-safelisted request-header").
#[tokio::test]
async fn a_page_of_another_origin_reads_and_changes_nothing() {
    let (harness, _) = start().await;
    let message = v1::CreateSandboxRequest {
        name: "page".to_owned(),
        ..Default::default()
    }
    .encode_to_vec();
    let body = [
        &[0, 0, 0, 0, u8::try_from(message.len()).unwrap()],
        &message[..],
    ]
    .concat();
    let call = || http(&harness, Method::POST, CREATE).body(body.clone());
    let grpc = || call().header("content-type", "application/grpc");
    for kind in [
        "text/plain",
        "application/x-www-form-urlencoded",
        "multipart/form-data",
    ] {
        let answer = call().header("content-type", kind).send().await.unwrap();
        assert_eq!(answer.status(), StatusCode::UNSUPPORTED_MEDIA_TYPE);
    }
    assert_eq!(
        call().send().await.unwrap().status(),
        StatusCode::UNSUPPORTED_MEDIA_TYPE
    );
    for (name, value) in [
        ("origin", "https://site.example"),
        ("origin", "null"),
        ("origin", "http://127.0.0.1:1"),
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-site", "same-site"),
    ] {
        for request in [grpc(), http(&harness, Method::GET, TOKEN)] {
            let answer = request.header(name, value).send().await.unwrap();
            assert_eq!(answer.status(), StatusCode::FORBIDDEN, "{name}: {value}");
        }
    }
    assert!(harness.cluster.committed().sandboxes.is_empty());

    // The address bar of a browser, and `fetch` of Node.
    for (name, value) in [("sec-fetch-site", "none"), ("sec-fetch-mode", "cors")] {
        let answer = http(&harness, Method::GET, TOKEN)
            .header(name, value)
            .send();
        assert_eq!(answer.await.unwrap().text().await.unwrap(), "at-1");
    }
    grpc().send().await.unwrap();
    assert_eq!(harness.cluster.committed().sandboxes.len(), 1);
}

#[tokio::test]
async fn unfinished_headers_are_refused_when_they_fill_their_buffer() {
    let (harness, _) = start().await;
    let longest_token = http(&harness, Method::GET, TOKEN).bearer_auth("x".repeat(16 << 10));
    assert_eq!(longest_token.send().await.unwrap().status(), StatusCode::OK);

    let mut stream = TcpStream::connect(harness.address).await.unwrap();
    let mut head = b"GET /v1/token HTTP/1.1\r\nx: ".to_vec();
    head.resize(32 << 10, b'x');
    stream.write_all(&head).await.unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 431");
}

#[tokio::test]
async fn a_request_with_a_million_entries_is_refused_before_it_is_decoded() {
    let (harness, _) = start().await;
    let million = || vec![String::new(); 1_000_000];
    let sandbox = v1::CreateSandboxRequest {
        providers: million(),
        ..Default::default()
    };
    let provider = v1::CreateProviderRequest {
        refresh: Some(v1::ConfigureRefreshRequest {
            scopes: million(),
            ..Default::default()
        }),
        ..Default::default()
    };
    for (path, message) in [
        (CREATE, sandbox.encode_to_vec()),
        (
            "/evermint.v1.Providers/CreateProvider",
            provider.encode_to_vec(),
        ),
    ] {
        let refused = call_with(&harness.channel, path, None, message)
            .await
            .unwrap_err();
        assert_eq!(
            refused.message(),
            "request has more than 16384 entries in its lists and maps"
        );
    }
}
