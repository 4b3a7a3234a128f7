//! Classification of responses, as tables.

use FailureClass::{
    ConfigRefused, GrantRefused, Throttled, Transient, Unclear, UnknownRefusal, Unsent,
};
use Strategy::{GoogleServiceAccountJwt, OAuth2ClientCredentials, OAuth2RefreshToken};
use evermint_core::mint::FAILURE_TEXT_MAX;
use evermint_core::secret::Secret;
use http::StatusCode;
use zeroize::Zeroizing;

use super::*;
use crate::oauth::lifetime::http_date;
use crate::strategy::refresher;

fn answer(status: u16, headers: &[(&'static str, &str)], body: &str) -> IssuerResponse {
    IssuerResponse {
        status: StatusCode::from_u16(status).unwrap(),
        headers: headers
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()))
            .collect(),
        body: Some(Zeroizing::new(body.as_bytes().to_vec())),
        received_at: http_date("Mon, 02 Nov 2026 10:00:00 GMT").unwrap(),
    }
}

fn classify(strategy: Strategy, answer: &IssuerResponse) -> Failure {
    let redactor = Redactor::new([&Secret::from("canary-0123456789-canary")]);
    let why =
        crate::oauth::response::read(answer, crate::oauth::response::ACCESS_TOKEN).unwrap_err();
    let classifier = ErrorClassifier {
        strategy,
        schema: refresher(strategy).schema(),
        redactor: &redactor,
        proof: match strategy {
            GoogleServiceAccountJwt => Proof::Timestamped,
            _ => Proof::Static,
        },
    };
    classifier.response(answer, why)
}

fn class(strategy: Strategy, status: u16, body: &str) -> FailureClass {
    classify(strategy, &answer(status, &[], body)).class
}

fn coded(code: &str) -> String {
    format!(r#"{{"error":"{code}"}}"#)
}

#[test]
fn a_reason_that_no_retry_changes_is_final_under_the_statuses_made_for_it() {
    for (code, refresh, client) in [
        ("invalid_grant", GrantRefused, ConfigRefused),
        ("bad_refresh_token", GrantRefused, ConfigRefused),
        ("interaction_required", GrantRefused, ConfigRefused),
        ("invalid_client", ConfigRefused, ConfigRefused),
        ("unauthorized_client", ConfigRefused, ConfigRefused),
        ("unsupported_grant_type", ConfigRefused, ConfigRefused),
        ("invalid_scope", ConfigRefused, ConfigRefused),
        ("invalid_request", ConfigRefused, ConfigRefused),
        ("temporarily_unavailable", Transient, Transient),
        ("server_error", Transient, Transient),
        ("slow_down", Throttled, Throttled),
        ("something_new", UnknownRefusal, UnknownRefusal),
        ("invalid_refresh_token", GrantRefused, UnknownRefusal),
        ("token_expired", GrantRefused, UnknownRefusal),
    ] {
        for status in [200, 400, 401, 403] {
            let body = coded(code);
            assert_eq!(
                class(OAuth2RefreshToken, status, &body),
                refresh,
                "{code} {status}"
            );
            assert_eq!(
                class(OAuth2ClientCredentials, status, &body),
                client,
                "{code} {status}"
            );
        }
        for (status, expected) in [(408, Transient), (429, Throttled), (503, Transient)] {
            assert_eq!(class(OAuth2RefreshToken, status, &coded(code)), expected);
        }
        for status in [500, 502, 504] {
            assert_eq!(class(OAuth2RefreshToken, status, &coded(code)), Unclear);
        }
    }
}

#[test]
fn a_dead_grant_is_recognized_by_its_meaning() {
    #[rustfmt::skip]
    let rows = [
        (401, r#"{"error":{"message":"Your refresh token has already been used to generate a new access token. Please try signing in again.","type":"invalid_request_error","code":null}}"#, GrantRefused),
        (401, r#"{"reason":"Invalid Token!","error":"invalid_request"}"#, GrantRefused),
        (400, r#"{"error":"REFRESH_TOKEN_REVOKED"}"#, GrantRefused),
        (400, r#"{"code":"RefreshTokenExpired"}"#, GrantRefused),
        (400, r#"{"error_code":"session_expired"}"#, GrantRefused),
        (400, r#"{"error":"access_denied","error_description":"The user has revoked access"}"#, GrantRefused),
        (403, r#"{"message":"The app was uninstalled"}"#, GrantRefused),
        (400, r#"{"error":"e17","detail":"Please re-authenticate"}"#, GrantRefused),
        (400, r#"{"errors":["Refresh token doesn't exist"]}"#, GrantRefused),
        (401, r#"{"errors":[{"code":"UNAUTHORIZED","detail":"Invalid refresh token"}]}"#, GrantRefused),
        (200, r#"{"ok":false,"error":"account_inactive"}"#, GrantRefused),
        (401, "The refresh token is no longer valid", GrantRefused),
        (422, r#"{"message":"Refresh token has expired"}"#, GrantRefused),
        (404, r#"{"error":"refresh_token_not_found"}"#, GrantRefused),
        // Shopify, https://community.shopify.dev/t/35182
        (401, r#"{"error":"invalid_request","error_description":"This request requires an active refresh_token"}"#, GrantRefused),
        (401, r#"{"error":"invalid_request","error_description":"This request requires an active refresh_token to be present."}"#, GrantRefused),
        (400, r#"{"error":"invalid_request","error_description":"A valid refresh token is required"}"#, GrantRefused),
        // Something else has ended.
        (400, r#"{"error":"invalid_request","error_description":"This request requires a refresh_token"}"#, ConfigRefused),
        (400, r#"{"error":"invalid_request","error_description":"Send a valid refresh token and client secret"}"#, ConfigRefused),
        (401, r#"{"error":"invalid_client","error_description":"The client of this refresh token is invalid"}"#, ConfigRefused),
        (401, r#"{"error":"unauthorized_client","error_description":"The client secret has expired"}"#, ConfigRefused),
        (400, r#"{"error":"invalid_request","error_description":"Invalid grant_type: refresh_token"}"#, ConfigRefused),
        (400, r#"{"error":"invalid_request","error_description":"Missing parameter: refresh_token"}"#, ConfigRefused),
        (400, r#"{"error":"unauthorized_client","error_description":"Refresh tokens are disabled for this client"}"#, ConfigRefused),
        (403, r#"{"message":"Invalid CSRF token"}"#, UnknownRefusal),
        (403, r#"{"message":"Missing Authentication Token"}"#, UnknownRefusal),
        (404, r#"{"message":"Route /oauth/token not found"}"#, UnknownRefusal),
        (400, r#"{"message":"Route /oauth/token not found"}"#, UnknownRefusal),
        (403, r#"{"error":{"message":"Permission 'iam.serviceAccounts.getAccessToken' denied on resource (or it may not exist)."}}"#, UnknownRefusal),
        (403, r#"{"error":{"message":"IAM Service Account Credentials API has not been used in project 1 before or it is disabled."}}"#, UnknownRefusal),
        (403, "<html>Your session has expired</html>", Throttled),
        // The failure passes.
        (400, r#"{"error":"invalid_grant","error_description":"The token store is temporarily unavailable"}"#, Transient),
        (400, r#"{"error":"invalid_grant","error_description":"Refresh too early: the access token has not expired"}"#, Transient),
        (503, r#"{"message":"Refresh token not found"}"#, Transient),
        (500, r#"{"message":"Refresh token not found"}"#, Unclear),
    ];
    for (status, body, expected) in rows {
        assert_eq!(class(OAuth2RefreshToken, status, body), expected, "{body}");
        assert_ne!(class(OAuth2ClientCredentials, status, body), GrantRefused);
    }
}

#[test]
fn an_answer_without_a_reason_is_classified_by_its_status() {
    for (status, body, consuming, other) in [
        (200, "", Unclear, Transient),
        (200, "<html>", Unclear, Transient),
        (200, r#"{"access_token":""}"#, Unclear, Transient),
        (200, r#"{"access_token":"to"#, Unclear, Transient),
        (204, "", Unclear, Transient),
        (301, "", ConfigRefused, ConfigRefused),
        (307, "", ConfigRefused, ConfigRefused),
        (400, "", UnknownRefusal, UnknownRefusal),
        (400, "oops", UnknownRefusal, UnknownRefusal),
        (400, "[]", UnknownRefusal, UnknownRefusal),
        (401, "", UnknownRefusal, UnknownRefusal),
        (403, "", UnknownRefusal, UnknownRefusal),
        (403, " <!DOCTYPE html>", Throttled, Throttled),
        (404, "", UnknownRefusal, UnknownRefusal),
        (
            404,
            r#"{"error":"invalid_grant"}"#,
            UnknownRefusal,
            UnknownRefusal,
        ),
        (405, "", UnknownRefusal, UnknownRefusal),
        (408, "", Transient, Transient),
        (
            422,
            r#"{"error":"invalid_client"}"#,
            UnknownRefusal,
            UnknownRefusal,
        ),
        (429, "", Throttled, Throttled),
        (500, "", Unclear, Transient),
        (501, "", Unclear, Transient),
        (502, "<html>", Unclear, Transient),
        (503, "", Transient, Transient),
        (504, "", Unclear, Transient),
        (520, "", Unclear, Transient),
    ] {
        assert_eq!(
            class(OAuth2RefreshToken, status, body),
            consuming,
            "{status} {body}"
        );
        assert_eq!(
            class(OAuth2ClientCredentials, status, body),
            other,
            "{status} {body}"
        );
        assert_eq!(
            class(GoogleServiceAccountJwt, status, body),
            other,
            "{status} {body}"
        );
    }
    let page = answer(
        403,
        &[("content-type", "text/HTML; charset=utf-8")],
        "Sorry",
    );
    assert_eq!(classify(OAuth2RefreshToken, &page).class, Throttled);
}

#[test]
fn a_body_that_was_too_long_is_unclear_only_under_success() {
    for (status, expected) in [(200, Unclear), (400, UnknownRefusal), (500, Unclear)] {
        let mut answer = answer(status, &[], "");
        answer.body = None;
        assert_eq!(classify(OAuth2RefreshToken, &answer).class, expected);
    }
}

#[test]
fn no_answer_is_unsent_or_lost() {
    let redactor = Redactor::default();
    for (strategy, lost) in [
        (OAuth2RefreshToken, Unclear),
        (OAuth2ClientCredentials, Transient),
        (GoogleServiceAccountJwt, Transient),
    ] {
        let classifier = ErrorClassifier {
            strategy,
            schema: refresher(strategy).schema(),
            redactor: &redactor,
            proof: Proof::Static,
        };
        let unsent = classifier.no_answer(NoAnswer::Unsent {
            remedy: "",
            cause: "no route".to_owned(),
            retry_after: Some(Duration::from_secs(3)),
        });
        assert_eq!(unsent.class, Unsent);
        assert_eq!(unsent.retry_after_ms, Some(3_000));
        let cause = "torn".to_owned();
        assert_eq!(classifier.no_answer(NoAnswer::Lost { cause }).class, lost);
        let refused = crate::EndpointRefused(crate::EndpointProblem::NotHttps);
        let refused = classifier.no_answer(NoAnswer::Refused(refused));
        assert_eq!(refused.class, ConfigRefused);
        assert!(!refused.remedy.is_empty());
    }
}

#[test]
fn the_cause_is_the_issuers_own_words() {
    for (status, headers, body, cause) in [
        (
            400,
            &[][..],
            r#"{"error":"invalid_grant","error_description":"Token has been revoked.","error_subtype":"x"}"#,
            "invalid_grant (x) (HTTP 400): Token has been revoked.",
        ),
        (
            401,
            &[],
            r#"{"error":"invalid_client"}"#,
            "invalid_client (HTTP 401)",
        ),
        (400, &[], "", "HTTP 400 without an error code"),
        (
            401,
            &[],
            r#"{"error":{"code":"refresh_token_reused","message":"Used before"}}"#,
            "refresh_token_reused (HTTP 401): Used before",
        ),
        (
            400,
            &[],
            r#"{"errorCode":"BXNIM0415E","errorMessage":"No key"}"#,
            "BXNIM0415E (HTTP 400): No key",
        ),
        (
            404,
            &[],
            r#"{"message":"Not Found"}"#,
            "HTTP 404: Not Found",
        ),
        (
            200,
            &[],
            "<html>",
            "HTTP 200 with a body that is not a token response",
        ),
        (
            302,
            &[("location", "https://login.example/sign-in?code=secret#x")],
            "",
            "token endpoint redirects to https://login.example/sign-in (HTTP 302)",
        ),
        (
            307,
            &[("location", "/other?x=y")],
            "",
            "token endpoint redirects to /other (HTTP 307)",
        ),
        (
            301,
            &[],
            "",
            "token endpoint redirects to nowhere (HTTP 301)",
        ),
        (
            400,
            &[],
            "{\"error\":\"x\",\"error_description\":\"a\\nb\\u001b[1mc canary-0123456789-canary\"}",
            "x (HTTP 400): a b [1mc [redacted]",
        ),
    ] {
        let failure = classify(OAuth2RefreshToken, &answer(status, headers, body));
        assert_eq!(failure.cause, cause);
    }
    let long = format!(
        r#"{{"error":"x","error_description":"{}"}}"#,
        "y".repeat(5_000)
    );
    let failure = classify(OAuth2RefreshToken, &answer(400, &[], &long));
    assert!(failure.cause.len() <= FAILURE_TEXT_MAX);
}

#[test]
fn real_errors_of_issuers_get_a_remedy_that_fits() {
    for (strategy, status, body, class, cause, word) in [
        (
            OAuth2ClientCredentials,
            401,
            r#"{"error":"invalid_client","error_description":"AADSTS7000222: The provided client secret keys for app 'x' are expired. Trace ID: 1"}"#,
            ConfigRefused,
            "AADSTS7000222",
            "expired",
        ),
        (
            OAuth2ClientCredentials,
            401,
            r#"{"error":"invalid_client","error_codes":[7000222]}"#,
            ConfigRefused,
            "invalid_client (HTTP 401)",
            "expired",
        ),
        (
            OAuth2ClientCredentials,
            401,
            r#"{"error":"invalid_client","error_codes":[7000215]}"#,
            ConfigRefused,
            "",
            "its value, not its id",
        ),
        (
            OAuth2RefreshToken,
            401,
            r#"{"error":"unauthorized_client","error_description":"Unauthorized"}"#,
            ConfigRefused,
            "",
            "the client that the refresh token was issued to",
        ),
        (
            OAuth2ClientCredentials,
            400,
            r#"{"error":"unauthorized_client","error_codes":[700016]}"#,
            ConfigRefused,
            "",
            "tenant",
        ),
        (
            OAuth2ClientCredentials,
            401,
            r#"{"error":"invalid_client","error_codes":[700027]}"#,
            ConfigRefused,
            "",
            "certificate",
        ),
        (
            OAuth2RefreshToken,
            400,
            r#"{"error":"invalid_grant","error_codes":[700082],"suberror":"bad_token"}"#,
            GrantRefused,
            "invalid_grant (bad_token)",
            "idle",
        ),
        (
            OAuth2RefreshToken,
            400,
            r#"{"error":"invalid_grant","error_codes":[50173]}"#,
            GrantRefused,
            "",
            "revoked",
        ),
        (
            Strategy::GoogleAuthorizedUser,
            400,
            r#"{"error":"invalid_grant","error_description":"reauth related error (invalid_rapt)","error_subtype":"invalid_rapt"}"#,
            GrantRefused,
            "invalid_grant (invalid_rapt) (HTTP 400): reauth",
            "session control",
        ),
        (
            GoogleServiceAccountJwt,
            400,
            r#"{"error":"invalid_grant","error_description":"Invalid JWT: Token must be a short-lived token (60 minutes) and in a reasonable timeframe. Check your iat and exp values in the JWT claim."}"#,
            GrantRefused,
            "short-lived",
            "clock",
        ),
        (
            GoogleServiceAccountJwt,
            400,
            r#"{"error":"invalid_grant","error_description":"Invalid JWT Signature."}"#,
            GrantRefused,
            "",
            "new key file",
        ),
        (
            GoogleServiceAccountJwt,
            401,
            r#"{"error":"unauthorized_client","error_description":"Client is unauthorized to retrieve access tokens using this method, or client not authorized for any of the scopes requested."}"#,
            ConfigRefused,
            "",
            "domain-wide delegation",
        ),
        (
            Strategy::GoogleExternalAccount,
            403,
            r#"{"error":{"code":403,"message":"Permission 'iam.serviceAccounts.getAccessToken' denied on resource (or it may not exist).","status":"PERMISSION_DENIED","details":[{"@type":"type.googleapis.com/google.rpc.ErrorInfo","reason":"IAM_PERMISSION_DENIED","domain":"iam.googleapis.com"}]}}"#,
            UnknownRefusal,
            "PERMISSION_DENIED (IAM_PERMISSION_DENIED) (HTTP 403): Permission",
            "Workload Identity User",
        ),
        (
            Strategy::GoogleExternalAccount,
            403,
            r#"{"error":{"code":403,"message":"IAM Service Account Credentials API has not been used in project 1 before or it is disabled.","status":"PERMISSION_DENIED","details":[{"reason":"SERVICE_DISABLED"}]}}"#,
            UnknownRefusal,
            "SERVICE_DISABLED",
            "enable the API",
        ),
        (
            Strategy::GoogleExternalAccount,
            503,
            r#"{"error":{"code":503,"message":"The service is currently unavailable.","status":"UNAVAILABLE"}}"#,
            Transient,
            "UNAVAILABLE",
            "",
        ),
        (
            Strategy::IbmIamApikey,
            400,
            r#"{"context":{"requestId":"r-1"},"errorCode":"BXNIM0415E","errorMessage":"Provided API key could not be found."}"#,
            UnknownRefusal,
            "BXNIM0415E (HTTP 400, request r-1): Provided API key",
            "API key is unknown",
        ),
    ] {
        let failure = classify(strategy, &answer(status, &[], body));
        assert_eq!(failure.class, class, "{body}");
        assert!(failure.cause.contains(cause), "{}", failure.cause);
        assert!(failure.remedy.contains(word), "{}", failure.remedy);
    }
}

#[test]
fn a_pause_is_read_in_seconds_or_as_a_date_and_bounded() {
    let date = ("date", "Mon, 02 Nov 2026 12:00:00 GMT");
    for (value, expected) in [
        ("30", Some(30_000)),
        ("0", Some(0)),
        ("1.5", Some(1_500)),
        ("-5", Some(0)),
        ("99999999999", Some(RETRY_AFTER_MAX_MS)),
        ("NaN", None),
        ("Mon, 02 Nov 2026 12:00:20 GMT", Some(20_000)),
        ("Mon, 02 Nov 2026 11:00:00 GMT", Some(0)),
        ("Mon, 02 Nov 2099 12:00:00 GMT", Some(RETRY_AFTER_MAX_MS)),
        ("soon", None),
        ("", None),
    ] {
        for status in [429, 503] {
            let answer = answer(status, &[date, ("retry-after", value)], "");
            let failure = classify(OAuth2RefreshToken, &answer);
            assert_eq!(failure.retry_after_ms, expected, "{value}");
        }
    }
    let answer = answer(429, &[("retry-after", "Mon, 02 Nov 2026 10:00:07 GMT")], "");
    assert_eq!(
        classify(OAuth2RefreshToken, &answer).retry_after_ms,
        Some(7_000),
        "by our clock"
    );
}

#[test]
fn a_refused_assertion_is_blamed_on_the_clock_if_the_clock_is_off() {
    let body = coded("invalid_grant");
    for (strategy, date, class, word) in [
        (
            GoogleServiceAccountJwt,
            "Mon, 02 Nov 2026 10:05:00 GMT",
            Transient,
            "300 s behind",
        ),
        (
            GoogleServiceAccountJwt,
            "Mon, 02 Nov 2026 09:50:00 GMT",
            Transient,
            "600 s ahead",
        ),
        (
            GoogleServiceAccountJwt,
            "Mon, 02 Nov 2026 10:00:50 GMT",
            GrantRefused,
            "key",
        ),
        (
            OAuth2RefreshToken,
            "Mon, 02 Nov 2026 10:05:00 GMT",
            GrantRefused,
            "authorize again",
        ),
    ] {
        let failure = classify(strategy, &answer(400, &[("date", date)], &body));
        assert_eq!(failure.class, class, "{date}");
        assert!(failure.remedy.contains(word), "{}", failure.remedy);
    }
}

#[test]
fn every_text_is_bounded() {
    let redactor = Redactor::default();
    let classifier = ErrorClassifier {
        strategy: OAuth2RefreshToken,
        schema: refresher(OAuth2RefreshToken).schema(),
        redactor: &redactor,
        proof: Proof::Static,
    };
    let cause = "x".repeat(10_000);
    let failure = classifier.no_answer(NoAnswer::Lost { cause });
    assert!(failure.cause.len() <= FAILURE_TEXT_MAX && failure.remedy.len() <= FAILURE_TEXT_MAX);
}

#[test]
fn a_refusal_of_a_token_from_a_file_is_retried_for_a_while() {
    let redactor = Redactor::default();
    for (proof, code, class) in [
        (Proof::FromFile, "invalid_grant", UnknownRefusal),
        (Proof::FromFile, "invalid_client", UnknownRefusal),
        (Proof::FromFile, "invalid_scope", ConfigRefused),
        (Proof::Static, "invalid_grant", GrantRefused),
    ] {
        let classifier = ErrorClassifier {
            strategy: Strategy::OAuth2TokenExchange,
            schema: refresher(Strategy::OAuth2TokenExchange).schema(),
            redactor: &redactor,
            proof,
        };
        let failure =
            classifier.response(&answer(400, &[], &coded(code)), UnusableResponse::Refusal);
        assert_eq!(failure.class, class, "{proof:?} {code}");
        let names_file = failure.remedy.contains("kept fresh");
        assert_eq!(names_file, class == UnknownRefusal, "{}", failure.remedy);
    }
}
