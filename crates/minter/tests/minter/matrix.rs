//! Every strategy with every behaviour of an issuer. Each strategy has a row with the responses of
//! its real issuer; each column is a test.
//!
//! To add a strategy, add its row to [`ROWS`]; the first test fails until it exists.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use FailureClass::{ConfigRefused, GrantRefused, Throttled, Transient, Unclear, UnknownRefusal};
use evermint_core::id::CredentialKey;
use evermint_core::mint::{Failure, FailureClass, MintOrder, Minted};
use evermint_core::port::Minter;
use evermint_core::strategy::Strategy;
use evermint_minter::{ANSWER_MAX, HttpMinter};
use serde_json::json;

use crate::support::{
    EndsWhenTold, Issuer, RSA, Reply, Seen, http, json as reply, minter, order, refresh_order,
};

/// The format of the lifetime in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lifetime {
    Hour,
    Absent,
    Null,
    Zero,
    Negative,
    TenYears,
    /// One hour, as a string instead of a number, or as an invalid text instead of a date.
    Text,
}

/// A permanent refusal in the issuer's format.
struct Refused {
    status: u16,
    body: &'static str,
    class: FailureClass,
    /// A part of the issuer's text that the cause must contain.
    cause: &'static str,
    /// A text that the remedy must contain.
    remedy: &'static str,
}

/// A strategy and its issuer.
struct Row {
    name: &'static str,
    strategy: Strategy,
    /// An order for an issuer at this URL. The endpoint is `/token` unless there are several.
    order: fn(base: &str) -> MintOrder,
    /// Status and body of a response with the token `at-1`.
    success: fn(Lifetime) -> (u16, String),
    /// The lifetime that is read for [`Lifetime::Text`].
    text: Option<Duration>,
    refused: Refused,
    /// Path and response of another endpoint that is called first.
    before: Option<(&'static str, &'static str)>,
}

const HOUR: Duration = Duration::from_secs(3_600);

/// Strategies without HTTP requests, which have no columns.
const ELSEWHERE: &[&str] = &["exec", "external"];

const ROWS: &[Row] = &[
    Row {
        name: "oauth2-refresh-token",
        strategy: Strategy::OAuth2RefreshToken,
        order: |base| refresh_order(&token(base)),
        success: |lifetime| {
            let body = format!(
                r#"{{"access_token":"at-1","token_type":"Bearer","refresh_token":"rt-2-canary"{}}}"#,
                expires_in(lifetime)
            );
            (200, body)
        },
        text: Some(HOUR),
        refused: Refused {
            status: 400,
            body: r#"{"error":"invalid_grant","error_description":"grant request is invalid"}"#,
            class: GrantRefused,
            cause: "invalid_grant (HTTP 400): grant request is invalid",
            remedy: "authorize again",
        },
        before: None,
    },
    Row {
        name: "oauth2-client-credentials, Entra with a secret",
        strategy: Strategy::OAuth2ClientCredentials,
        order: |base| {
            let mut order = order(
                Strategy::OAuth2ClientCredentials,
                &token(base),
                &[("client_id", "app")],
                &[("client_secret", "client-secret-canary")],
            );
            order.config.scopes = vec!["https://graph.microsoft.com/.default".to_owned()];
            order
        },
        success: plain,
        text: Some(HOUR),
        refused: Refused {
            status: 401,
            body: r#"{"error":"invalid_client","error_description":"AADSTS7000222: The provided client secret keys for app 'app' are expired. Trace ID: 0-1 Correlation ID: 0-2","error_codes":[7000222],"trace_id":"0-1","correlation_id":"0-2"}"#,
            class: ConfigRefused,
            cause: "AADSTS7000222",
            remedy: "expired",
        },
        before: None,
    },
    Row {
        name: "oauth2-client-credentials, private_key_jwt",
        strategy: Strategy::OAuth2ClientCredentials,
        order: |base| {
            order(
                Strategy::OAuth2ClientCredentials,
                &token(base),
                &[("client_id", "app"), ("client_auth", "private_key_jwt")],
                &[("client_private_key", &RSA)],
            )
        },
        success: plain,
        text: Some(HOUR),
        refused: Refused {
            status: 401,
            body: r#"{"error":"invalid_client","error_description":"client authentication failed"}"#,
            class: ConfigRefused,
            cause: "client authentication failed",
            remedy: "key",
        },
        before: None,
    },
    Row {
        name: "google-service-account-jwt",
        strategy: Strategy::GoogleServiceAccountJwt,
        order: |base| {
            let mut order = order(
                Strategy::GoogleServiceAccountJwt,
                &token(base),
                &[("client_email", "robot@p.iam.gserviceaccount.com")],
                &[("private_key", &RSA)],
            );
            order.config.scopes = vec![CLOUD.to_owned()];
            order
        },
        success: plain,
        text: Some(HOUR),
        refused: Refused {
            status: 400,
            body: r#"{"error":"invalid_grant","error_description":"Invalid JWT Signature."}"#,
            class: GrantRefused,
            cause: "Invalid JWT Signature.",
            remedy: "new key file",
        },
        before: None,
    },
    Row {
        name: "google-authorized-user",
        strategy: Strategy::GoogleAuthorizedUser,
        order: |base| {
            let file = json!({
                "type": "authorized_user",
                "client_id": "764086051850.apps.googleusercontent.com",
                "client_secret": "client-secret-canary",
                "refresh_token": "refresh-token-canary",
                "quota_project_id": "p",
                "universe_domain": "googleapis.com",
            });
            order(
                Strategy::GoogleAuthorizedUser,
                &token(base),
                &[],
                &[("authorized_user_json", &file.to_string())],
            )
        },
        success: plain,
        text: Some(HOUR),
        refused: Refused {
            status: 400,
            body: r#"{"error":"invalid_grant","error_description":"reauth related error (invalid_rapt)","error_uri":"https://support.google.com/a/answer/9368756","error_subtype":"invalid_rapt"}"#,
            class: GrantRefused,
            cause: "invalid_grant (invalid_rapt)",
            remedy: "session control",
        },
        before: None,
    },
    Row {
        name: "google-external-account",
        strategy: Strategy::GoogleExternalAccount,
        order: |base| federated(base, false),
        success: |lifetime| {
            let body = format!(
                r#"{{"access_token":"at-1","issued_token_type":"urn:ietf:params:oauth:token-type:access_token","token_type":"Bearer"{}}}"#,
                expires_in(lifetime)
            );
            (200, body)
        },
        text: Some(HOUR),
        refused: Refused {
            status: 400,
            body: r#"{"error":"invalid_grant","error_description":"The audience in ID Token [a] does not match the expected audience."}"#,
            class: GrantRefused,
            cause: "does not match the expected audience",
            remedy: "workload identity pool",
        },
        before: None,
    },
    Row {
        name: "google-external-account, impersonating",
        strategy: Strategy::GoogleExternalAccount,
        order: |base| federated(base, true),
        success: |lifetime| {
            let body = format!(r#"{{"accessToken":"at-1"{}}}"#, expire_time(lifetime));
            (200, body)
        },
        text: None,
        refused: Refused {
            status: 403,
            body: r#"{"error":{"code":403,"message":"Permission 'iam.serviceAccounts.getAccessToken' denied on resource (or it may not exist).","status":"PERMISSION_DENIED","details":[{"@type":"type.googleapis.com/google.rpc.ErrorInfo","reason":"IAM_PERMISSION_DENIED","domain":"iam.googleapis.com","metadata":{"permission":"iam.serviceAccounts.getAccessToken"}}]}}"#,
            // A new role binding needs minutes to become active.
            class: UnknownRefusal,
            cause: "iam.serviceAccounts.getAccessToken",
            remedy: "Workload Identity User",
        },
        before: Some((
            "/token",
            r#"{"access_token":"federated-canary","issued_token_type":"urn:ietf:params:oauth:token-type:access_token","token_type":"Bearer","expires_in":3600}"#,
        )),
    },
    Row {
        name: "oauth2-token-exchange",
        strategy: Strategy::OAuth2TokenExchange,
        order: |base| {
            order(
                Strategy::OAuth2TokenExchange,
                &token(base),
                &[("client_id", "app")],
                &[
                    ("subject_token", "subject-token-canary"),
                    ("client_secret", "client-secret-canary"),
                ],
            )
        },
        success: |lifetime| {
            let body = format!(
                r#"{{"access_token":"at-1","issued_token_type":"urn:ietf:params:oauth:token-type:jwt","token_type":"N_A"{}}}"#,
                expires_in(lifetime)
            );
            (200, body)
        },
        text: Some(HOUR),
        refused: Refused {
            status: 400,
            body: r#"{"error":"invalid_request","error_description":"Invalid token"}"#,
            // RFC 8693 §2.2.2 has this code for a subject token that is not accepted.
            class: GrantRefused,
            cause: "invalid_request (HTTP 400): Invalid token",
            remedy: "configure a new one",
        },
        before: None,
    },
    Row {
        name: "oauth2-jwt-bearer",
        strategy: Strategy::OAuth2JwtBearer,
        order: |base| {
            order(
                Strategy::OAuth2JwtBearer,
                &token(base),
                &[("assertion_issuer", "app"), ("subject", "user@example.com")],
                &[("private_key", &RSA)],
            )
        },
        success: plain,
        text: Some(HOUR),
        refused: Refused {
            status: 400,
            body: r#"{"error":"invalid_grant","error_description":"user hasn't approved this consumer"}"#,
            class: GrantRefused,
            cause: "user hasn't approved this consumer",
            remedy: "consented",
        },
        before: None,
    },
    Row {
        name: "ibm-iam-apikey",
        strategy: Strategy::IbmIamApikey,
        order: |base| {
            order(
                Strategy::IbmIamApikey,
                &token(base),
                &[],
                &[("api_key", "api-key-canary")],
            )
        },
        success: |lifetime| {
            let expiration = match lifetime {
                Lifetime::Hour => format!(r#","expiration":{}"#, unix_now() + 3_600),
                _ => String::new(),
            };
            let body = format!(
                r#"{{"access_token":"at-1","refresh_token":"not_supported","ims_user_id":1,"token_type":"Bearer"{}{expiration},"scope":"ibm openid"}}"#,
                expires_in(lifetime)
            );
            (200, body)
        },
        text: Some(HOUR),
        refused: Refused {
            status: 400,
            body: r#"{"context":{"requestId":"bWt0-1","requestType":"incoming.Identity_Token","clientIp":"192.0.2.1","instanceId":"tokenservice-1"},"errorCode":"BXNIM0415E","errorMessage":"Provided API key could not be found."}"#,
            // This error can be temporary (terraform-provider-ibm issue 3561).
            class: UnknownRefusal,
            cause: "BXNIM0415E (HTTP 400, request bWt0-1): Provided API key could not be found.",
            remedy: "API key",
        },
        before: None,
    },
    Row {
        name: "aws-sts-assume-role",
        strategy: Strategy::AwsStsAssumeRole,
        order: |base| {
            role(order(
                Strategy::AwsStsAssumeRole,
                &token(base),
                &[
                    ("access_key_id", "AKIA1"),
                    ("region", "eu-central-1"),
                    ("role_arn", "arn:aws:iam::123456789012:role/agent"),
                ],
                &[("secret_access_key", "secret-access-key-canary")],
            ))
        },
        success: |lifetime| (200, session("AssumeRole", lifetime)),
        text: None,
        refused: Refused {
            status: 403,
            body: "<ErrorResponse><Error><Type>Sender</Type><Code>AccessDenied</Code><Message>User: arn:aws:iam::123456789012:user/a is not authorized to perform: sts:AssumeRole</Message></Error><RequestId>1</RequestId></ErrorResponse>",
            class: ConfigRefused,
            cause: "AccessDenied (HTTP 403, request 1): User: arn:aws:iam::123456789012:user/a is not",
            remedy: "trust policy",
        },
        before: None,
    },
    Row {
        name: "aws-sts-web-identity",
        strategy: Strategy::AwsStsWebIdentity,
        order: |base| {
            role(order(
                Strategy::AwsStsWebIdentity,
                &token(base),
                &[("role_arn", "arn:aws:iam::123456789012:role/agent")],
                &[("web_identity_token", "web-identity-token-canary")],
            ))
        },
        success: |lifetime| (200, session("AssumeRoleWithWebIdentity", lifetime)),
        text: None,
        refused: Refused {
            status: 400,
            body: "<ErrorResponse><Error><Type>Sender</Type><Code>ExpiredTokenException</Code><Message>Token expired: current date/time 1 must be before the expiration date/time 0</Message></Error><RequestId>1</RequestId></ErrorResponse>",
            class: GrantRefused,
            cause: "ExpiredTokenException (HTTP 400, request 1): Token expired",
            remedy: "provide a fresh one",
        },
        before: None,
    },
    Row {
        name: "github-app-installation",
        strategy: Strategy::GitHubAppInstallation,
        order: |base| {
            order(
                Strategy::GitHubAppInstallation,
                base,
                &[("app_id", "Iv1.abc"), ("installation_id", "42")],
                &[("private_key", &RSA)],
            )
        },
        success: |lifetime| {
            let end = expire_time(lifetime).replace("expireTime", "expires_at");
            let body = format!(
                r#"{{"token":"at-1","permissions":{{"contents":"read"}},"repository_selection":"all"{end}}}"#
            );
            (201, body)
        },
        text: None,
        refused: Refused {
            status: 404,
            body: r#"{"message":"Not Found","documentation_url":"https://docs.github.com/rest","status":"404"}"#,
            class: GrantRefused,
            cause: "HTTP 404: Not Found",
            remedy: "uninstalled",
        },
        before: None,
    },
];

const CLOUD: &str = "https://www.googleapis.com/auth/cloud-platform";

fn token(base: &str) -> String {
    format!("{base}/token")
}

/// The response of an issuer that follows RFC 6749.
fn plain(lifetime: Lifetime) -> (u16, String) {
    let fields = r#""access_token":"at-1","token_type":"Bearer""#;
    (200, format!("{{{fields}{}}}", expires_in(lifetime)))
}

fn expires_in(lifetime: Lifetime) -> String {
    let value = match lifetime {
        Lifetime::Hour => "3600",
        Lifetime::Absent => return String::new(),
        Lifetime::Null => "null",
        Lifetime::Zero => "0",
        Lifetime::Negative => "-3600",
        Lifetime::TenYears => "315360000",
        Lifetime::Text => r#""3600""#,
    };
    format!(r#","expires_in":{value}"#)
}

/// An expiry in RFC 3339 format.
fn expire_time(lifetime: Lifetime) -> String {
    let after = match lifetime {
        Lifetime::Hour => 3_600,
        Lifetime::Absent => return String::new(),
        Lifetime::Null => return r#","expireTime":null"#.to_owned(),
        Lifetime::Zero => 0,
        Lifetime::Negative => -3_600,
        Lifetime::TenYears => 315_360_000,
        Lifetime::Text => return r#","expireTime":"soon""#.to_owned(),
    };
    let end = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(after);
    format!(r#","expireTime":"{end}""#)
}

/// The outputs of a session in addition to its key id.
fn role(mut order: MintOrder) -> MintOrder {
    let outputs = ["secret_access_key", "session_token"];
    order.config.outputs = outputs
        .map(|output| {
            let key = CredentialKey::new(output.to_uppercase()).unwrap();
            (output.to_owned(), key)
        })
        .into();
    order
}

/// The response of AWS STS.
fn session(action: &str, lifetime: Lifetime) -> String {
    let end = expire_time(lifetime);
    let end = match end.split('"').nth(3) {
        Some(end) => format!("<Expiration>{end}</Expiration>"),
        None if end.is_empty() => String::new(),
        None => "<Expiration/>".to_owned(),
    };
    format!(
        "<{action}Response><{action}Result><Credentials><AccessKeyId>at-1</AccessKeyId>\
         <SecretAccessKey>sk-1-canary</SecretAccessKey><SessionToken>st-1-canary</SessionToken>{end}\
         </Credentials></{action}Result></{action}Response>"
    )
}

fn unix_now() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap().as_secs()
}

fn federated(base: &str, impersonating: bool) -> MintOrder {
    let mut file = json!({
        "type": "external_account",
        "audience": "//iam.googleapis.com/projects/1/locations/global/workloadIdentityPools/p/providers/x",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": token(base),
        "universe_domain": "googleapis.com",
    });
    if impersonating {
        let url = format!(
            "{base}/v1/projects/-/serviceAccounts/robot@p.iam.gserviceaccount.com:generateAccessToken"
        );
        file["service_account_impersonation_url"] = json!(url);
    }
    let mut order = order(
        Strategy::GoogleExternalAccount,
        "",
        &[],
        &[
            ("external_account_json", &file.to_string()),
            ("subject_token", "subject-token-canary"),
        ],
    );
    order.config.scopes = vec![CLOUD.to_owned()];
    order
}

/// One minter for all tests: limits are counted for each issuer, and each test has its own.
static MINTER: LazyLock<HttpMinter> = LazyLock::new(|| {
    // All endpoints are on loopback and allowed, so files may contain them.
    minter(|config| config.allow_endpoints = vec!["127.0.0.1".parse().unwrap()])
});

/// An issuer that handles the last request of a mint like `last`.
struct World {
    issuer: Issuer,
    base: String,
}

impl World {
    async fn new(row: &Row, last: Reply) -> Self {
        let before = row.before;
        let issuer = Issuer::start(Reply::Choose(Arc::new(move |seen| match before {
            Some((path, body)) if seen.head.starts_with(&format!("POST {path} ")) => {
                Reply::Raw(reply(200, body))
            }
            _ => last.clone(),
        })))
        .await;
        let base = issuer.url.trim_end_matches("/token").to_owned();
        Self { issuer, base }
    }

    async fn mint(&self, row: &Row) -> Result<Minted, Failure> {
        let order = (row.order)(&self.base);
        let problems = MINTER.validate(&order.config, &order.secrets);
        assert_eq!(problems, [], "{}", row.name);
        MINTER.mint(order).await
    }
}

/// The number of requests of one mint.
fn requests(row: &Row) -> usize {
    1 + usize::from(row.before.is_some())
}

/// The class of a response that was lost or cannot be parsed.
fn lost(row: &Row) -> FailureClass {
    if row.strategy.consumes_material() {
        Unclear
    } else {
        Transient
    }
}

/// Runs one mint of every row with `last`. Each must fail as expected, without showing a secret.
async fn check(last: Reply, class: impl Fn(&Row) -> FailureClass, cause: &str) {
    for row in ROWS {
        let world = World::new(row, last.clone()).await;
        let failure = world.mint(row).await.unwrap_err();
        assert_eq!(failure.class, class(row), "{}: {failure:?}", row.name);
        assert!(failure.cause.contains(cause), "{}: {failure:?}", row.name);
        assert!(!format!("{failure:?}").contains("canary"), "{failure:?}");
        // There is one attempt only; the owner decides about retries.
        assert_eq!(world.issuer.seen().len(), requests(row), "{}", row.name);
    }
}

#[test]
fn every_strategy_has_a_row() {
    let rows = ROWS.iter().map(|row| row.strategy.as_str());
    let covered: BTreeSet<&str> = rows.chain(ELSEWHERE.iter().copied()).collect();
    let all: BTreeSet<&str> = Strategy::ALL.iter().map(|s| s.as_str()).collect();
    assert_eq!(covered, all);
}

#[tokio::test]
async fn every_strategy_mints_and_mints_again_with_what_the_first_mint_gave() {
    for row in ROWS {
        let (status, body) = (row.success)(Lifetime::Hour);
        let world = World::new(row, Reply::Raw(reply(status, &body))).await;
        let mut order = (row.order)(&world.base);
        for _ in 0..2 {
            let minted = MINTER.mint(order.clone()).await.unwrap();
            assert_eq!(minted.token.expose(), b"at-1", "{}", row.name);
            let lifetime = minted.lifetime.unwrap();
            assert!(
                (HOUR - Duration::from_secs(60)..=HOUR).contains(&lifetime),
                "{}",
                row.name
            );
            assert!(row.strategy.consumes_material() || minted.new_material.is_empty());
            order.secrets.extend(minted.new_material);
        }
        let seen = world.issuer.seen();
        assert_eq!(seen.len(), 2 * requests(row), "{}", row.name);
        if row.strategy.consumes_material() {
            let sent: Vec<_> = seen
                .iter()
                .map(|s| s.form()["refresh_token"].clone())
                .collect();
            assert_eq!(sent, ["refresh-token-canary", "rt-2-canary"]);
        }
    }
}

#[tokio::test]
async fn a_failure_in_passing_is_transient_and_a_pause_is_kept() {
    let busy = |status| http(status, "Retry-After: 7\r\n", "busy");
    check(Reply::Raw(busy(503)), |_| Transient, "HTTP 503").await;
    check(Reply::Raw(busy(429)), |_| Throttled, "HTTP 429").await;
    check(Reply::Raw(busy(500)), lost, "HTTP 500").await;
    check(Reply::Close, lost, "no complete response").await;
    for row in ROWS {
        let world = World::new(row, Reply::Raw(busy(503))).await;
        let failure = world.mint(row).await.unwrap_err();
        assert_eq!(failure.retry_after_ms, Some(7_000), "{}", row.name);
    }
}

#[tokio::test]
async fn a_refusal_is_told_in_the_issuers_words_with_a_remedy() {
    for row in ROWS {
        let refused = &row.refused;
        let answer = reply(refused.status, refused.body);
        let world = World::new(row, Reply::Raw(answer)).await;
        let failure = world.mint(row).await.unwrap_err();
        assert_eq!(failure.class, refused.class, "{}: {failure:?}", row.name);
        assert!(
            failure.cause.contains(refused.cause),
            "{}: {failure:?}",
            row.name
        );
        assert!(
            failure.remedy.contains(refused.remedy),
            "{}: {failure:?}",
            row.name
        );
        assert!(!format!("{failure:?}").contains("canary"), "{failure:?}");
    }
}

#[tokio::test]
async fn a_body_that_is_too_long_is_not_read() {
    let long = "x".repeat(ANSWER_MAX + 1);
    let body = format!(r#"{{"access_token":"{long}","expires_in":3600}}"#);
    check(
        Reply::Raw(reply(200, &body)),
        lost,
        "a body that is too long",
    )
    .await;
}

#[tokio::test]
async fn a_redirect_is_not_followed() {
    let elsewhere = Issuer::start(Reply::Raw(reply(200, r#"{"access_token":"stolen"}"#))).await;
    for status in [301, 302, 303, 307, 308] {
        let location = format!("Location: {}?code=canary\r\n", elsewhere.url);
        let answer = Reply::Raw(http(status, &location, ""));
        let target = format!("redirects to {} (HTTP {status})", elsewhere.url);
        check(answer, |_| ConfigRefused, &target).await;
    }
    assert!(elsewhere.seen().is_empty());
}

#[tokio::test]
async fn a_body_that_is_no_answer_gives_no_token() {
    for (body, cause) in [
        ("<html>hello</html>", "token response"),
        (r#"{"access_token":"at-"#, "token response"),
        (r#"["at-1"]"#, "token response"),
        ("", "an empty body"),
    ] {
        check(Reply::Raw(reply(200, body)), lost, cause).await;
    }
}

#[tokio::test]
async fn a_lifetime_that_is_over_is_a_minute_and_an_absurd_one_is_not_given() {
    let minute = Some(Duration::from_secs(60));
    for row in ROWS {
        for (lifetime, expected) in [
            (Lifetime::Absent, None),
            (Lifetime::Null, None),
            (Lifetime::Zero, minute),
            (Lifetime::Negative, minute),
            (Lifetime::TenYears, None),
            (Lifetime::Text, row.text),
        ] {
            let (status, body) = (row.success)(lifetime);
            let world = World::new(row, Reply::Raw(reply(status, &body))).await;
            let minted = world.mint(row).await.unwrap();
            assert_eq!(minted.token.expose(), b"at-1", "{} {lifetime:?}", row.name);
            assert_eq!(minted.lifetime, expected, "{} {lifetime:?}", row.name);
        }
    }
}

#[tokio::test]
async fn an_answer_that_drips_is_cut_off_at_the_tickets_end() {
    for row in ROWS {
        let (status, body) = (row.success)(Lifetime::Hour);
        let padded = format!("{}{body}", " ".repeat(100_000));
        let world = World::new(row, Reply::Drip(reply(status, &padded))).await;
        let mut order = (row.order)(&world.base);
        let deadline = Arc::new(EndsWhenTold::default());
        order.deadline = deadline.clone();
        let whole = |seen: &[Seen]| {
            seen.len() == requests(row) && seen.last().is_some_and(|last| !last.body.is_empty())
        };
        let ending = async {
            world.issuer.until("the last request was read", whole).await;
            deadline.end();
        };
        let (minted, ()) = futures::join!(MINTER.mint(order), ending);
        let failure = minted.unwrap_err();
        assert_eq!(failure.class, lost(row), "{}: {failure:?}", row.name);
        let cause = "did not answer before the deadline";
        assert!(failure.cause.contains(cause), "{}: {failure:?}", row.name);
        let cut = |seen: &[Seen]| seen.last().is_some_and(|last| last.closed);
        world.issuer.until("the connection is closed", cut).await;
    }
}
