//! Classification and remedies for the error codes of
//! [AWS STS](https://docs.aws.amazon.com/STS/latest/APIReference/CommonErrors.html).

use evermint_core::mint::FailureClass;
use serde::Deserialize;

use super::ErrorBody;
use crate::failure::remedy::IssuerError;

/// The class and remedy of an error code; `None` if it is not one of AWS. `grant` is the class for
/// a refused grant.
pub(super) fn classify(code: &str, grant: FailureClass) -> Option<(FailureClass, &'static str)> {
    use FailureClass::{ConfigRefused, Throttled, Transient, UnknownRefusal};
    Some(match code {
        "ExpiredToken" | "ExpiredTokenException" => (
            grant,
            "the token for assuming the role has expired: provide a fresh one, and check the process that renews it",
        ),
        "IDPRejectedClaim" => (
            grant,
            "the identity provider's token does not match: check its audience and subject against the role's trust policy",
        ),
        // The identity provider's keys may only be slow to load.
        "InvalidIdentityToken" => (
            UnknownRefusal,
            "AWS cannot verify the identity provider's token: check issuer URL, audience and thumbprint of the provider in IAM",
        ),
        "IDPCommunicationError" => (
            Transient,
            "AWS cannot reach the identity provider's keys: check that its JWKS is reachable from the internet",
        ),
        "AccessDenied" | "AccessDeniedException" => (
            ConfigRefused,
            "allow the call in the role's trust policy and in the caller's own policy, and check external_id; then try again",
        ),
        "RegionDisabledException" => (
            ConfigRefused,
            "STS is not active in this region: activate it in the account's IAM settings, or configure another region",
        ),
        "MalformedPolicyDocument" => (
            ConfigRefused,
            "the session policy is invalid: correct policy and try again",
        ),
        "PackedPolicyTooLarge" => (
            ConfigRefused,
            "the session policy is too large: shorten policy, or name fewer policy_arns",
        ),
        "ValidationError" => (
            ConfigRefused,
            "correct the parameter in the message (often duration_seconds, above the role's maximum) and try again",
        ),
        "InvalidClientTokenId" | "UnrecognizedClientException" => (
            ConfigRefused,
            "access_key_id is unknown: it was deleted, is inactive or belongs to another partition; configure new keys",
        ),
        "SignatureDoesNotMatch" | "InvalidSignatureException" | "IncompleteSignature" => (
            ConfigRefused,
            "secret_access_key does not match access_key_id: configure both again",
        ),
        "RequestExpired" => (
            Transient,
            "this replica's clock is wrong: synchronize it (NTP)",
        ),
        "OptInRequired" => (
            ConfigRefused,
            "the account is not signed up for this service: activate it",
        ),
        "Throttling"
        | "ThrottlingException"
        | "RequestLimitExceeded"
        | "TooManyRequestsException" => (
            Throttled,
            "wait; if the error persists, ask AWS for a higher limit or mint for fewer roles at once",
        ),
        "InternalFailure" | "ServiceUnavailable" => (Transient, ""),
        _ => return None,
    })
}

/// Whether the error may be caused by the timestamp of the request's signature.
pub(super) fn may_be_clock_skew(code: &str) -> bool {
    matches!(code, "SignatureDoesNotMatch" | "InvalidSignatureException")
}

/// Whether the error may be caused by the token for assuming the role.
pub(super) fn may_be_stale_token(code: &str) -> bool {
    matches!(
        code,
        "ExpiredToken" | "ExpiredTokenException" | "IDPRejectedClaim"
    )
}

/// An error response of AWS's Query protocol. It has one error, or a list of them as in older
/// services and in moto, a mock of AWS.
#[derive(Deserialize)]
struct QueryErrorResponse {
    #[serde(rename = "Error")]
    error: Option<Detail>,
    #[serde(rename = "Errors", default)]
    errors: Errors,
    #[serde(rename = "RequestId", default)]
    request: String,
}

#[derive(Default, Deserialize)]
struct Errors {
    #[serde(rename = "Error", default)]
    error: Vec<Detail>,
}

#[derive(Deserialize)]
struct Detail {
    #[serde(rename = "Code")]
    code: String,
    #[serde(rename = "Message", default)]
    message: String,
}

/// Parses an error in XML.
pub(super) fn parse_body(body: &[u8]) -> Option<ErrorBody> {
    let text = std::str::from_utf8(body).ok()?;
    let response: QueryErrorResponse = quick_xml::de::from_str(text).ok()?;
    let error = response
        .error
        .or_else(|| response.errors.error.into_iter().next())?;
    Some(ErrorBody {
        error: IssuerError {
            code: error.code,
            description: error.message,
            ..IssuerError::default()
        },
        request: response.request,
    })
}

#[cfg(test)]
mod tests {
    use evermint_core::mint::FAILURE_TEXT_MAX;

    use super::*;

    #[test]
    fn an_error_of_the_query_protocol_is_read() {
        let body = br#"<ErrorResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/">
            <Error><Type>Sender</Type><Code>AccessDenied</Code><Message>no &lt;way&gt;</Message></Error>
            <RequestId>1</RequestId></ErrorResponse>"#;
        let line = parse_body(body).unwrap().line(403);
        assert_eq!(line, "AccessDenied (HTTP 403, request 1): no <way>");
        let body = b"<?xml version=\"1.0\"?><Response><Errors><Error><Code>A</Code></Error></Errors></Response>";
        assert_eq!(parse_body(body).unwrap().line(403), "A (HTTP 403)");
        for other in [&b"<html><body>no</body></html>"[..], b"<", b"{}", b"\xff"] {
            assert!(parse_body(other).is_none());
        }
    }

    #[test]
    fn a_final_refusal_has_a_remedy() {
        for code in [
            "ExpiredTokenException",
            "IDPRejectedClaim",
            "AccessDenied",
            "RegionDisabledException",
            "MalformedPolicyDocument",
            "PackedPolicyTooLarge",
            "ValidationError",
            "InvalidClientTokenId",
            "SignatureDoesNotMatch",
        ] {
            let (class, remedy) = classify(code, FailureClass::GrantRefused).unwrap();
            assert!(matches!(
                class,
                FailureClass::ConfigRefused | FailureClass::GrantRefused
            ));
            assert!(
                !remedy.is_empty() && remedy.len() <= FAILURE_TEXT_MAX,
                "{code}"
            );
        }
        assert_eq!(classify("invalid_grant", FailureClass::GrantRefused), None);
    }
}
