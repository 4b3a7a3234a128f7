//! Operators with client certificates, over real TLS.

use std::time::{Duration, UNIX_EPOCH};

use evermint_core::port::StateView as _;
use evermint_core::secret::Secret;
use evermint_gateway::testing::START;
use evermint_gateway::{AdminToken, ClientCertificates, Config};
use evermint_proto::v1;
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_proto::v1::clients_client::ClientsClient;
use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::sandbox_tokens_client::SandboxTokensClient;
use evermint_proto::v1::sandboxes_client::SandboxesClient;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    SanType,
};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status};

use crate::calls::{bearer, by, call_with, sandbox_token, sandbox_without_provider};
use crate::harness::{Harness, config, credentials};
use crate::secure::tls_files;

const READ: &str = "/evermint.v1.Providers/ListProviders";
const WRITE: &str = "/evermint.v1.Sandboxes/CreateSandbox";

/// A certificate authority.
struct TestCa {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl TestCa {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Self {
            pem,
            issuer: Issuer::new(params, key),
        }
    }

    /// Returns a certificate and its key, for clients unless `shape` changes it.
    fn sign(&self, name: &str, shape: impl FnOnce(&mut CertificateParams)) -> Identity {
        let (certificate, key) = self.sign_pem(name, shape);
        Identity::from_pem(certificate, key)
    }

    fn sign_pem(&self, name: &str, shape: impl FnOnce(&mut CertificateParams)) -> (String, String) {
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        shape(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        (certificate.pem(), key.serialize_pem())
    }
}

fn uri(uri: &str) -> SanType {
    SanType::URI(uri.try_into().unwrap())
}

/// Starts a server that accepts the certificates of `authority`.
async fn guarded(authority: &TestCa, admin: Option<&str>) -> Harness {
    let ca = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(ca.path(), &authority.pem).unwrap();
    let roles = [
        "cn:alice=admin",
        "cn:bob=editor@default",
        "uri:spiffe://example.org/ci/*=reader@*",
        "dns:dev.example.org=editor@other",
    ];
    let harness = Harness::with(Config {
        admin: admin.map(|token| AdminToken::new(&Secret::from(token))),
        tls: Some(tls_files()),
        certificates: Some(ClientCertificates {
            ca: ca.path().to_owned(),
            roles: roles.iter().map(|rule| rule.parse().unwrap()).collect(),
        }),
        ..config()
    })
    .await;
    // The file is read only at the start of the server.
    connect(&harness, None).connect().await.unwrap();
    harness
}

fn connect(harness: &Harness, identity: Option<&Identity>) -> Endpoint {
    let pem = std::fs::read(tls_files().certificate).unwrap();
    let mut tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(pem))
        .domain_name("localhost");
    if let Some(identity) = identity {
        tls = tls.identity(identity.clone());
    }
    let endpoint = Endpoint::from_shared(format!("https://{}", harness.address)).unwrap();
    endpoint.tls_config(tls).unwrap()
}

async fn call(channel: &Channel, path: &str, token: Option<&str>) -> Code {
    let shown = token.map(bearer);
    let message = match path {
        WRITE => sandbox_without_provider(),
        _ => Vec::new(),
    };
    let answer: Result<(), Status> = call_with(channel, path, shown.as_deref(), message).await;
    answer.map_or_else(|status| status.code(), |()| Code::Ok)
}

#[tokio::test]
async fn a_certificate_lets_its_bearer_do_what_its_names_mean() {
    let authority = TestCa::new("operators");
    let harness = guarded(&authority, None).await;
    let plain = |_: &mut CertificateParams| {};
    let ci = |p: &mut CertificateParams| {
        p.subject_alt_names = vec![uri("spiffe://example.org/ci/7")];
    };
    let near = |p: &mut CertificateParams| {
        p.subject_alt_names = vec![uri("spiffe://example.org/cix")];
    };
    let elsewhere = |p: &mut CertificateParams| {
        p.subject_alt_names = vec![SanType::DnsName("dev.example.org".try_into().unwrap())];
    };
    for (caller, identity, reads, writes) in [
        (
            "admin",
            authority.sign("alice", plain),
            Code::Ok,
            Code::NotFound,
        ),
        (
            "editor",
            authority.sign("bob", plain),
            Code::Ok,
            Code::NotFound,
        ),
        (
            "reader",
            authority.sign("ci", ci),
            Code::Ok,
            Code::PermissionDenied,
        ),
        (
            "nearly one",
            authority.sign("ci", near),
            Code::PermissionDenied,
            Code::PermissionDenied,
        ),
        (
            "in another workspace",
            authority.sign("x", elsewhere),
            Code::PermissionDenied,
            Code::PermissionDenied,
        ),
        (
            "someone",
            authority.sign("mallory", plain),
            Code::PermissionDenied,
            Code::PermissionDenied,
        ),
        // The kind of a name is not part of its value.
        (
            "a name that looks like a rule",
            authority.sign("cn:alice", plain),
            Code::PermissionDenied,
            Code::PermissionDenied,
        ),
    ] {
        let channel = connect(&harness, Some(&identity)).connect().await.unwrap();
        assert_eq!(call(&channel, READ, None).await, reads, "{caller}");
        assert_eq!(call(&channel, WRITE, None).await, writes, "{caller}");
    }
}

#[tokio::test]
async fn without_a_good_certificate_nobody_is_let_in() {
    let authority = TestCa::new("operators");
    let harness = guarded(&authority, None).await;
    let bare = connect(&harness, None).connect().await.unwrap();
    assert_eq!(call(&bare, READ, None).await, Code::Unauthenticated);
    assert_eq!(
        call(&bare, READ, Some("hunter2")).await,
        Code::Unauthenticated
    );

    let replicas = TestCa::new("replicas");
    let impostor = TestCa::new("operators");
    let past = |p: &mut CertificateParams| {
        p.not_before = rcgen::date_time_ymd(2020, 1, 1);
        p.not_after = rcgen::date_time_ymd(2021, 1, 1);
    };
    let serving = |p: &mut CertificateParams| {
        p.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    };
    for (what, identity) in [
        ("a replica's", replicas.sign("alice", |_| {})),
        (
            "that of another authority of the same name",
            impostor.sign("alice", |_| {}),
        ),
        ("an expired one", authority.sign("alice", past)),
        ("a server's", authority.sign("alice", serving)),
    ] {
        // With TLS 1.3, the client learns of a refused certificate only with the first response.
        let code = match connect(&harness, Some(&identity)).connect().await {
            Ok(channel) => call(&channel, READ, None).await,
            Err(_) => Code::Unavailable,
        };
        assert!(
            matches!(code, Code::Unavailable | Code::Unknown),
            "{what}: {code:?}"
        );
    }
}

#[tokio::test]
async fn a_certificate_that_ends_opens_nothing_more_on_a_connection_that_goes_on() {
    let authority = TestCa::new("operators");
    let harness = guarded(&authority, None).await;
    // The certificate is valid by this machine's clock, which TLS uses.
    let now = UNIX_EPOCH.elapsed().unwrap();
    let end = now.max(Duration::from_millis(START.0)) + Duration::from_secs(3_600);
    let short = authority.sign("alice", |params| {
        params.not_after = (UNIX_EPOCH + end).into();
    });
    let channel = connect(&harness, Some(&short)).connect().await.unwrap();
    let minute = Duration::from_secs(60);
    let until_then = end - Duration::from_millis(START.0) - minute;
    harness.cluster.push_clock(until_then);
    assert_eq!(call(&channel, READ, None).await, Code::Ok);
    harness.cluster.push_clock(minute + Duration::from_secs(2));
    assert_eq!(call(&channel, READ, None).await, Code::Unauthenticated);
}

#[tokio::test]
async fn a_token_counts_for_more_than_a_certificate_and_both_ways_work_at_once() {
    let authority = TestCa::new("operators");
    let harness = guarded(&authority, Some("the-operator")).await;
    let alice = authority.sign("alice", |_| {});
    let bare = connect(&harness, None).connect().await.unwrap();
    let channel = connect(&harness, Some(&alice)).connect().await.unwrap();
    assert_eq!(call(&bare, READ, Some("the-operator")).await, Code::Ok);
    assert_eq!(call(&channel, READ, None).await, Code::Ok);
    assert_eq!(call(&channel, READ, Some("the-operator")).await, Code::Ok);
    assert_eq!(
        call(&channel, READ, Some("hunter2")).await,
        Code::Unauthenticated
    );

    // A sandbox token on an operator's connection still has only the rights of the sandbox.
    let mut over_tls = harness;
    over_tls.channel = channel;
    let token = sandbox_token(&over_tls, "the-operator", "box").await;
    assert_eq!(
        call(&over_tls.channel, READ, Some(&token)).await,
        Code::PermissionDenied
    );
}

#[tokio::test]
async fn the_audit_trail_names_who_showed_a_certificate() {
    let authority = TestCa::new("operators");
    let harness = guarded(&authority, None).await;
    let alice = authority.sign("alice", |_| {});
    let channel = connect(&harness, Some(&alice)).connect_lazy();
    let create = v1::CreateSandboxRequest {
        name: "box".to_owned(),
        ..Default::default()
    };
    let created = SandboxesClient::new(channel).create_sandbox(create).await;
    created.unwrap();
    let state = harness.cluster.state();
    let (_, record) = state.audit.get_max().unwrap();
    let by = record.by.clone().unwrap();
    assert_eq!(
        (by.who.as_str(), by.from.as_str()),
        ("certificate:cn:alice", "127.0.0.1")
    );
}

#[tokio::test]
async fn an_oauth_client_logs_in_by_the_name_in_its_certificate() {
    let authority = TestCa::new("operators");
    let harness = guarded(&authority, None).await;
    let alice = authority.sign("alice", |_| {});
    let channel = connect(&harness, Some(&alice)).connect_lazy();
    let provider = v1::CreateProviderRequest {
        name: "crm".to_owned(),
        r#type: "generic".to_owned(),
        credentials: credentials(&[("CRM_TOKEN", "static-1")]),
        ..Default::default()
    };
    let mut providers = ProvidersClient::new(channel.clone());
    providers.create_provider(provider).await.unwrap();
    let name = "uri:spiffe://example.org/erp";
    let login = v1::CertificateLogin {
        name: name.to_owned(),
    };
    let client = v1::CreateClientRequest {
        name: "erp".to_owned(),
        credentials: vec!["crm".to_owned()],
        login: Some(v1::create_client_request::Login::Certificate(login)),
        ..Default::default()
    };
    let created = ClientsClient::new(channel).create_client(client).await;
    let id = created.unwrap().into_inner().client.unwrap().id;

    let server = std::fs::read(tls_files().certificate).unwrap();
    let server = reqwest::Certificate::from_pem(&server).unwrap();
    let post = async |identity: Option<(String, String)>| {
        let mut http = reqwest::Client::builder()
            .no_proxy()
            .tls_certs_only([server.clone()])
            .resolve("localhost", harness.address);
        if let Some((certificate, key)) = identity {
            let pem = format!("{certificate}{key}");
            http = http.identity(reqwest::Identity::from_pem(pem.as_bytes()).unwrap());
        }
        let url = format!("https://localhost:{}/oauth2/token", harness.address.port());
        let form = [("grant_type", "client_credentials"), ("client_id", &id)];
        let answer = http.build().unwrap().post(url).form(&form).send().await;
        let answer = answer.unwrap();
        (answer.status().as_u16(), answer.text().await.unwrap())
    };
    let erp = |p: &mut CertificateParams| {
        p.subject_alt_names = vec![uri("spiffe://example.org/erp")];
    };
    let (status, body) = post(Some(authority.sign_pem("x", erp))).await;
    assert!(
        status == 200 && body.contains("static-1"),
        "{status} {body}"
    );
    // A token without an expiry has no lifetime.
    assert!(!body.contains("expires_in"), "{body}");
    for identity in [None, Some(authority.sign_pem("alice", |_| {}))] {
        assert_eq!(post(identity).await.0, 401);
    }
}

#[tokio::test]
async fn a_sandbox_token_works_only_with_the_certificate_that_it_was_issued_for() {
    let authority = TestCa::new("agents");
    let mut harness = guarded(&authority, Some("the-operator")).await;
    let (pem, key) = authority.sign_pem("agent-1", |_| {});
    let own = Identity::from_pem(&pem, key);
    let other = authority.sign("agent-2", |_| {});
    let own = connect(&harness, Some(&own)).connect().await.unwrap();
    let other = connect(&harness, Some(&other)).connect().await.unwrap();
    let bare = connect(&harness, None).connect().await.unwrap();
    harness.channel = bare.clone();
    sandbox_token(&harness, "the-operator", "box").await;

    let issue = async |certificate: &str| {
        let request = v1::IssueSandboxTokenRequest {
            sandbox: "box".to_owned(),
            certificate: certificate.to_owned(),
            ..Default::default()
        };
        let mut tokens = SandboxTokensClient::new(bare.clone());
        let issued = tokens.issue_sandbox_token(by("the-operator", request));
        issued.await.map(|issued| issued.into_inner().token)
    };
    let refused = issue("no certificate").await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    let first = issue(&pem).await.unwrap();
    let mut tokens = SandboxTokensClient::new(own.clone());
    let renewed = tokens.renew_sandbox_token(by(&first, v1::RenewSandboxTokenRequest {}));
    let renewed = renewed.await.unwrap().into_inner().token;
    for token in [first, renewed] {
        for (channel, expected) in [
            (&own, Code::Ok),
            (&other, Code::Unauthenticated),
            (&bare, Code::Unauthenticated),
        ] {
            let mut bundles = BundlesClient::new(channel.clone());
            let read = bundles.get_bundle(by(&token, v1::GetBundleRequest::default()));
            let code = read.await.map_or_else(|status| status.code(), |_| Code::Ok);
            assert_eq!(code, expected);
        }
    }
}
