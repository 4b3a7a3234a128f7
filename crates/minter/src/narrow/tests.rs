//! What each kind of issuer is asked for, and which answers are too wide.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::json;

use super::error::excess_cause;
use super::*;

const GITHUB: Strategy = Strategy::GitHubAppInstallation;
const AWS: Strategy = Strategy::AwsStsAssumeRole;
const GOOGLE: Strategy = Strategy::GoogleServiceAccountJwt;
const OAUTH: Strategy = Strategy::OAuth2RefreshToken;

/// Reads `KEY=VALUE`; empty for none.
fn pair(text: &str) -> BTreeMap<String, String> {
    let pair = text.split_once('=').into_iter();
    pair.map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// The configuration of a mint for the narrowing `asked` of a parent with the scopes or the
/// material `has`.
fn narrowed(strategy: Strategy, has: &str, asked: &str) -> Result<RefreshConfig, FieldError> {
    let mut parent = RefreshConfig::new(strategy, "");
    parent.material = pair(has);
    let scopes = parent.material.remove(SCOPE).unwrap_or_default();
    parent.scopes = scopes.split_whitespace().map(str::to_owned).collect();
    let (by, values) = (NarrowBy::Grant, pair(asked));
    let wanted = Narrowing {
        strategy,
        by,
        values,
    };
    let user = Name::new("t").unwrap();
    let narrowing = check_narrowing(&parent, &Secrets::new(), wanted, &user)?;
    let mut config = parent.narrowed(&narrowing).unwrap();
    apply(&mut config, &mut Secrets::new()).unwrap();
    Ok(config)
}

#[test]
fn a_narrowing_that_is_malformed_or_wider_is_refused() {
    let cloud = "scope=https://www.googleapis.com/auth/cloud-platform";
    let statement = |fields: &str| format!(r#"policy={{"Statement":{{{fields}}}}}"#);
    let good = statement(r#""Effect":"Allow","Action":"s3:*","Resource":"*""#);
    for (strategy, has, asked, problem) in [
        (GITHUB, "", "repositories=,", "1 to 500"),
        (GITHUB, "", "repositories=acme/api", "without their owner"),
        (
            GITHUB,
            "repositories=api",
            "repositories=api,web",
            "contains web",
        ),
        (
            GITHUB,
            "repository_ids=7",
            "repositories=api",
            "contains api",
        ),
        (GITHUB, "", "permissions={}", "must contain a permission"),
        (
            GITHUB,
            "",
            r#"permissions={"contents":"all"}"#,
            "level other than",
        ),
        (
            GITHUB,
            r#"permissions={"contents":"read"}"#,
            r#"permissions={"contents":"write"}"#,
            "contents:write",
        ),
        (GITHUB, "", "installation_id=8", "is not a key"),
        (AWS, "", "policy=[]", "not a JSON object"),
        (AWS, "", "policy={}", "no Statement"),
        (
            AWS,
            "",
            &statement(r#""Effect":"allow""#),
            "Allow or Deny in statement 1",
        ),
        (
            AWS,
            "",
            &statement(r#""Effect":"Allow","Action":"s3:*""#),
            "Resource",
        ),
        (AWS, "", &statement(r#""Principal":"*""#), "Principal"),
        (AWS, "", "policy_arns=", "1 to 10"),
        (
            AWS,
            "policy_arns=arn:aws:iam::aws:policy/A",
            &good,
            "own session policy",
        ),
        (
            GOOGLE,
            cloud,
            "scope=https://www.googleapis.com/auth/drive",
            "wider",
        ),
        (GOOGLE, cloud, "access_boundary={}", "accessBoundaryRules"),
        (
            GOOGLE,
            "target_audience=https://a",
            cloud,
            "do not use its scopes",
        ),
        (OAUTH, "scope=a b", "scope=a c", "contains c"),
        (OAUTH, "scope=a b", "scope= ", "1 to 64"),
        (OAUTH, "audience=a", "audience=b", "differs"),
        (OAUTH, "", "resource=crm", "absolute URI"),
    ] {
        let error = narrowed(strategy, has, asked).unwrap_err();
        assert!(error.problem.contains(problem), "{asked}: {error}");
    }
    assert_eq!(
        narrowed(AWS, "", &good).unwrap().material[SESSION_NAME],
        "t_"
    );
}

#[test]
fn spellings_of_one_narrowing_are_equal() {
    for (strategy, one, other) in [
        (
            GITHUB,
            "repositories=web, API",
            r#"repositories=["api","web"]"#,
        ),
        (
            GITHUB,
            r#"permissions={"b":"read", "a":"read"}"#,
            r#"permissions={"a":"read","b":"read"}"#,
        ),
        (OAUTH, "scope=b a a", "scope=a,b"),
    ] {
        assert_eq!(
            narrowed(strategy, "", one).unwrap(),
            narrowed(strategy, "", other).unwrap()
        );
    }
}

#[test]
fn an_answer_with_more_than_was_asked_for_has_an_excess() {
    let jwt =
        |claims: serde_json::Value| format!("e30.{}.x", URL_SAFE_NO_PAD.encode(claims.to_string()));
    for (asked, token, scopes, more) in [
        ("scope=a", "t".to_owned(), "a offline_access", None),
        ("scope=a", "t".to_owned(), "a profile email", None),
        (
            "audience=crm",
            jwt(json!({"aud": ["crm", "https://t.auth0.com/userinfo"]})),
            "",
            None,
        ),
        ("scope=a", "t".to_owned(), "a b", Some("scope b")),
        (
            "scope=a",
            jwt(json!({"scp": ["a", "b"]})),
            "a",
            Some("scope b"),
        ),
        ("audience=crm", jwt(json!({"aud": "crm"})), "b", None),
        (
            "audience=crm",
            jwt(json!({"aud": ["crm", "hr"]})),
            "",
            Some("audience hr"),
        ),
    ] {
        let mut minted = Minted::new(Secret::from(token), Some(Duration::from_secs(60)));
        minted.scopes = Some(scopes.split_whitespace().map(str::to_owned).collect());
        let config = narrowed(OAUTH, "", asked).unwrap();
        assert_eq!(excess(&config, &minted), more.map(excess_cause), "{asked}");
    }
    for (asked, answer, more) in [
        (
            "repositories=api",
            json!({"repositories": [{"name": "API", "id": 1}]}),
            None,
        ),
        (
            "repositories=api",
            json!({"repository_selection": "all"}),
            Some("all repositories"),
        ),
        (
            "repository_ids=1",
            json!({"repositories": [{"name": "web", "id": 2}]}),
            Some("repository web"),
        ),
        (
            r#"permissions={"issues":"write"}"#,
            json!({"permissions": {"issues": "read", "metadata": "read"}}),
            None,
        ),
        (
            r#"permissions={"issues":"read"}"#,
            json!({"permissions": {"issues": "write"}}),
            Some("issues:write"),
        ),
    ] {
        let (config, secrets) = (narrowed(GITHUB, "", asked).unwrap(), Secrets::new());
        let material = Material::new(&config.material, &secrets);
        assert_eq!(
            github_excess(&material, &answer),
            more.map(excess_cause),
            "{asked}"
        );
    }
}
