//! Responses of real issuers from public bug reports. `field.toml` lists them; the tests below it
//! are for files and settings.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_core::mint::{FailureClass, MintOrder};
use evermint_core::port::{Minter, Prober};
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::strategy::Strategy::{self, GitHubAppInstallation, OAuth2ClientCredentials};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::support::{Issuer, RSA, Reply, Seen, json as reply, minter, order};

/// One mint, and its expected result.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Case {
    /// The public reports; empty for a relative of another case.
    #[serde(default)]
    source: String,
    about: String,
    #[serde(default = "refresh_token")]
    strategy: Strategy,
    /// Public material besides `client_id`.
    #[serde(default)]
    material: BTreeMap<String, String>,

    #[serde(default = "ok")]
    status: u16,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    /// `AFTER_60` stands for the time in 60 seconds, `JWT_60` for a JWT that ends then.
    response: String,
    #[serde(default)]
    compressed: bool,

    /// Parameters and headers that the request has to contain.
    #[serde(default)]
    sent: BTreeMap<String, String>,
    #[serde(default)]
    sent_headers: BTreeMap<String, String>,
    token: Option<String>,
    /// The new refresh token.
    refresh_token: Option<String>,
    /// In seconds; missing if it is unknown.
    lifetime: Option<u64>,
    /// The failure, a part of its remedy, and the pause in seconds.
    refused: Option<FailureClass>,
    #[serde(default)]
    remedy: String,
    retry_after: Option<u64>,
}

fn refresh_token() -> Strategy {
    Strategy::OAuth2RefreshToken
}

fn ok() -> u16 {
    200
}

/// Replaces `name` and the number of seconds behind it.
fn replace(text: &str, name: &str, value: impl Fn(u64) -> String) -> String {
    let Some((before, rest)) = text.split_once(name) else {
        return text.to_owned();
    };
    let end = rest.find(|c: char| !c.is_ascii_digit());
    let (seconds, rest) = rest.split_at(end.unwrap_or(rest.len()));
    format!("{before}{}{rest}", value(seconds.parse().unwrap()))
}

fn with_times(text: &str) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let now = now.as_secs();
    let text = replace(text, "AFTER_", |seconds| (now + seconds).to_string());
    replace(&text, "JWT_", |seconds| {
        let claims = json!({"iat": now, "exp": now + seconds}).to_string();
        format!("e30.{}.c2ln", URL_SAFE_NO_PAD.encode(claims))
    })
}

/// Whether a time in seconds is the expected one, apart from the duration of the test.
fn is_close(found: Duration, expected: u64) -> bool {
    let expected = Duration::from_secs(expected);
    found <= expected && found + Duration::from_secs(20) > expected
}

impl Case {
    fn answer(&self) -> Vec<u8> {
        let mut body = with_times(&self.response).into_bytes();
        let mut head = format!("HTTP/1.1 {} X\r\n", self.status);
        for (name, value) in &self.headers {
            head += &format!("{name}: {}\r\n", with_times(value));
        }
        if self.compressed {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(&body).unwrap();
            body = encoder.finish().unwrap();
            head += "content-encoding: gzip\r\n";
        }
        if !self.headers.contains_key("content-length") {
            head += &format!("content-length: {}\r\n", body.len());
        }
        head += "\r\n";
        [head.as_bytes(), &body].concat()
    }

    fn order(&self, url: &str) -> MintOrder {
        let secrets: &[(&str, &str)] = match self.strategy {
            GitHubAppInstallation => &[("private_key", &RSA)],
            OAuth2ClientCredentials => &[("client_secret", "client-secret")],
            _ => &[
                ("client_secret", "client-secret"),
                ("refresh_token", "rt-0"),
            ],
        };
        let is_oauth = self.strategy != GitHubAppInstallation;
        let client = is_oauth.then_some(("client_id", "client-1"));
        let material = self.material.iter().map(|(k, v)| (k.as_str(), v.as_str()));
        let material: Vec<_> = client.into_iter().chain(material).collect();
        order(self.strategy, url, &material, secrets)
    }

    async fn check(&self) {
        let name = format!("{} ({})", self.about, self.source);
        let issuer = Issuer::start(Reply::Raw(self.answer())).await;
        let minted = minter(|_| ()).mint(self.order(&issuer.url)).await;
        let seen = &issuer.seen()[0];
        let form = match serde_json::from_slice(&seen.body) {
            Ok(Value::Object(fields)) => fields
                .into_iter()
                .map(|(name, value)| (name, value.as_str().unwrap_or_default().to_owned()))
                .collect(),
            _ => seen.form(),
        };
        for (parameter, value) in &self.sent {
            assert_eq!(form.get(parameter), Some(value), "{name}: {parameter}");
        }
        for (header, value) in &self.sent_headers {
            assert_eq!(seen.header(header), Some(&**value), "{name}: {header}");
        }
        let minted = match (minted, self.refused) {
            (Ok(minted), None) => minted,
            (Err(failure), Some(class)) => {
                assert_eq!(failure.class, class, "{name}: {failure:?}");
                assert!(failure.remedy.contains(&self.remedy), "{name}: {failure:?}");
                let requested_delay = failure.retry_after_ms.map(Duration::from_millis);
                let is_right = match (requested_delay, self.retry_after) {
                    (Some(requested_delay), Some(expected)) => is_close(requested_delay, expected),
                    (requested_delay, expected) => requested_delay.is_none() && expected.is_none(),
                };
                assert!(is_right, "{name}: {failure:?}");
                return;
            }
            (result, _) => panic!("{name}: {result:?}"),
        };
        if let Some(token) = &self.token {
            assert_eq!(minted.token.expose_str(), Some(&**token), "{name}");
        }
        let new = minted.new_material.get("refresh_token");
        let new = new.and_then(|secret| secret.expose_str());
        assert_eq!(new, self.refresh_token.as_deref(), "{name}");
        let is_right = match (minted.lifetime, self.lifetime) {
            (Some(found), Some(expected)) => is_close(found, expected),
            (found, expected) => found.is_none() && expected.is_none(),
        };
        assert!(is_right, "{name}: {:?}", minted.lifetime);
    }
}

#[tokio::test]
async fn responses_of_real_issuers_are_understood() {
    #[derive(Deserialize)]
    struct File {
        case: Vec<Case>,
    }
    let file: File = toml::from_str(include_str!("field.toml")).unwrap();
    for case in file.case {
        case.check().await;
    }
}

/// The profile of an issuer that uses none of the standard names.
const PROFILE: &str = "\
id: crm
credentials:
  - name: access_token
    env_vars: [CRM_TOKEN]
    refresh:
      strategy: oauth2-refresh-token
      token_url_from_operator: true
      material:
        - {name: client_id, required: true}
        - {name: refresh_token, required: true, secret: true}
        - {name: token_field, default: session.key}
        - {name: refresh_token_field, default: session.renewal}
        - {name: expiry_field, default: session.until}
endpoints: [{host: api.crm.example, port: 443}]
";

#[tokio::test]
async fn a_profile_names_the_fields_of_the_response() {
    let body = r#"{"session":{"key":"at","renewal":"rt-1","until":"AFTER_600"}}"#;
    let issuer = Issuer::start(Reply::Raw(reply(200, &with_times(body)))).await;
    let profile = evermint_profiles::read(PROFILE).remove(0).profile.unwrap();
    let options = RefreshRequest {
        token_url: issuer.url.clone(),
        material: BTreeMap::from([("client_id".to_owned(), "client-1".to_owned())]),
        secrets: BTreeMap::from([("refresh_token".to_owned(), "rt-0".into())]),
        ..RefreshRequest::default()
    };
    let plan = profile.plan(
        &profile.credentials[0].refresh[0],
        &BTreeMap::new(),
        options,
    );
    assert_eq!(plan.errors, []);
    let order = || MintOrder {
        config: plan.config.clone(),
        ..order(refresh_token(), "", &[], &[("refresh_token", "rt-0")])
    };
    let minter = minter(|_| ());
    assert_eq!(minter.validate(&plan.config, &order().secrets), []);
    let request = minter.explain(order()).await.unwrap();
    let field = "refresh_token_field = session.renewal";
    assert!(request.contains(field), "{request}");
    assert!(issuer.seen().is_empty());

    let minted = minter.mint(order()).await.unwrap();
    assert_eq!(minted.token.expose(), b"at");
    assert_eq!(minted.new_material["refresh_token"].expose(), b"rt-1");
    assert!(is_close(minted.lifetime.unwrap(), 600));
}

/// hashicorp/vault#31727, curie-eng/curie#1236.
#[test]
fn wrong_settings_are_found_when_they_are_entered() {
    let problems = |strategy: Strategy, public: &[(&str, &str)]| {
        let order = order(strategy, "", public, &[]);
        let errors = minter(|_| ()).validate(&order.config, &order.secrets);
        errors
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("; ")
    };
    let text = problems(GitHubAppInstallation, &[("app_id", "4.47597e+06")]);
    assert!(text.contains("app_id is not an app id"), "{text}");
    for (name, value, problem) in [
        ("header.Host", "x", "is not the name"),
        ("token_field", "data..key", "names separated by dots"),
        ("retry_header", "a b", "is not the name of a header"),
    ] {
        let text = problems(OAuth2ClientCredentials, &[(name, value)]);
        assert!(
            text.contains(&format!("{name} ")) && text.contains(problem),
            "{text}"
        );
    }
}

/// google-api-dotnet-client#2159: what
/// `gcloud auth application-default login --impersonate-service-account` writes.
#[tokio::test]
async fn credentials_that_impersonate_a_service_account_are_used() {
    let end = in_an_hour();
    let impersonated = json!({"accessToken": "sa-token", "expireTime": end}).to_string();
    let issuer = Issuer::start(Reply::Choose(Arc::new(move |seen: &Seen| {
        let is_second = seen
            .head
            .starts_with("POST /v1/projects/-/serviceAccounts/");
        let first = r#"{"access_token":"user-token","expires_in":3599}"#;
        Reply::Raw(reply(200, if is_second { &impersonated } else { first }))
    })))
    .await;
    let base = issuer.url.trim_end_matches("/token");
    let path = "/v1/projects/-/serviceAccounts/robot@p.iam.gserviceaccount.com:generateAccessToken";
    let file = json!({
        "type": "impersonated_service_account",
        "delegates": ["other@p.iam.gserviceaccount.com"],
        "service_account_impersonation_url": format!("{base}{path}"),
        "source_credentials": {
            "type": "authorized_user",
            "client_id": "id",
            "client_secret": "secret",
            "refresh_token": "rt-0",
        },
    });
    let secret = [("authorized_user_json", file.to_string())];
    let secret = secret.each_ref().map(|(name, text)| (*name, text.as_str()));
    let order = order(Strategy::GoogleAuthorizedUser, &issuer.url, &[], &secret);
    let minter = minter(|c| c.allow_endpoints = vec!["127.0.0.1".parse().unwrap()]);
    assert_eq!(minter.validate(&order.config, &order.secrets), []);
    let minted = minter.mint(order).await.unwrap();
    assert_eq!(minted.token.expose(), b"sa-token");
    let seen = issuer.seen();
    assert_eq!(seen[0].form()["refresh_token"], "rt-0");
    assert_eq!(seen[1].header("authorization"), Some("Bearer user-token"));
    let sent: Value = serde_json::from_slice(&seen[1].body).unwrap();
    assert_eq!(
        sent["delegates"],
        json!(["other@p.iam.gserviceaccount.com"])
    );
}

/// An hour from now in RFC 3339.
fn in_an_hour() -> String {
    let end = jiff::Timestamp::now() + Duration::from_secs(3_600);
    end.to_string()
}

/// pr-triage/app#91: the API of a GitHub Enterprise Server.
#[tokio::test]
async fn an_enterprise_server_of_github_is_used() {
    let body = json!({"token": "ghs_1", "expires_at": in_an_hour()}).to_string();
    let issuer = Issuer::start(Reply::Raw(reply(201, &body))).await;
    let api = issuer.url.replace("/token", "/api/v3");
    let public = [("app_id", "1"), ("installation_id", "2")];
    let order = order(
        GitHubAppInstallation,
        &api,
        &public,
        &[("private_key", &RSA)],
    );
    let minter = minter(|_| ());
    assert_eq!(minter.validate(&order.config, &order.secrets), []);
    assert_eq!(minter.mint(order).await.unwrap().token.expose(), b"ghs_1");
    let head = issuer.seen()[0].head.clone();
    let path = "POST /api/v3/app/installations/2/access_tokens ";
    assert!(head.starts_with(path), "{head}");
}
