//! The material that describes an issuer's *dialect*: how its token requests and responses deviate
//! from RFC 6749.

use std::collections::BTreeMap;
use std::str::FromStr;

use evermint_core::mint::FailureClass;
use evermint_core::refresh::RETRY_AFTER_MAX_MS;
use evermint_core::time::millis;
use http::{HeaderName, HeaderValue};
use serde_json::Value;

use crate::http::transport::IssuerResponse;
use crate::material::{
    Material, MaterialError, MaterialField, MaterialFormat, ensure, ensure_kind, ensure_rule,
};
use crate::oauth::lifetime;

pub(super) const GRANT_TYPE: &str = "grant_type";
pub(super) const REQUEST_FORMAT: &str = "request_format";
pub(super) const SCOPE_SEPARATOR: &str = "scope_separator";
pub(super) const TOKEN_FIELD: &str = "token_field";
pub(super) const REFRESH_TOKEN_FIELD: &str = "refresh_token_field";
pub(super) const EXPIRY_FIELD: &str = "expiry_field";
const RETRY_HEADER: &str = "retry_header";
pub(super) const PARAMETER: &str = "param.";
pub(super) const HEADER: &str = "header.";
const ERROR: &str = "error.";

/// The material that describes how an issuer deviates from the standard. Profiles set them as
/// defaults of their material.
pub(crate) const DIALECT: &[MaterialField] = &[
    MaterialField::public(
        GRANT_TYPE,
        "the issuer's own grant type, such as Zoom's account_credentials",
    ),
    MaterialField::public(REQUEST_FORMAT, "the encoding of the request; default: form")
        .format(MaterialFormat::OneOf(&["form", "json"])),
    MaterialField::public(
        SCOPE_SEPARATOR,
        "the text between two scopes of a token request; default: a space",
    ),
    MaterialField::public(
        TOKEN_FIELD,
        "the field of the response with the token, such as id_token or \
         authed_user.access_token; default: access_token",
    )
    .checked(check_path),
    MaterialField::public(
        REFRESH_TOKEN_FIELD,
        "the field of the response with a new refresh token; default: refresh_token",
    )
    .checked(check_path),
    MaterialField::public(
        EXPIRY_FIELD,
        "the field of the response with the lifetime or the expiry of the token; default: \
         expires_in and similar names",
    )
    .checked(check_path),
    MaterialField::public(
        RETRY_HEADER,
        "the header that says how long to wait after too many requests; default: retry-after, \
         or the reset of a rate limit",
    )
    .checked(|name| ensure_kind(HeaderName::from_str(name).is_ok(), "the name of a header")),
    MaterialField::public(
        "param.*",
        "an additional parameter of the request: param.account_id=…",
    ),
    MaterialField::public(
        "header.*",
        "an additional header of the request: header.notion-version=…",
    )
    .checked(|text| {
        ensure(
            HeaderValue::from_bytes(text.as_bytes()).is_ok(),
            MaterialError::InvalidHeaderValue,
        )
    }),
    MaterialField::public(
        "error.*",
        "the meaning of the issuer's own error code: the grant has expired or was revoked, \
         the client or the request is wrong, or try later: error.token_revoked=grant",
    )
    .format(MaterialFormat::OneOf(&["grant", "client", "later"])),
];

/// The meaning of an error code, if the material contains it.
pub(crate) fn meaning(material: &Material<'_>, code: &str) -> Option<FailureClass> {
    let mut known = material.with_prefix(ERROR);
    let (_, meaning) = known.find(|(name, _)| !code.is_empty() && *name == code)?;
    match meaning {
        "grant" => Some(FailureClass::GrantRefused),
        "client" => Some(FailureClass::ConfigRefused),
        "later" => Some(FailureClass::Throttled),
        _ => None,
    }
}

/// Checks a name or a path such as `data.access_token`.
fn check_path(path: &str) -> Result<(), MaterialError> {
    let has_empty_name = path.split('.').any(str::is_empty);
    ensure_rule(
        !has_empty_name,
        "the name of a field, or names separated by dots",
    )
}

/// The time to wait after too many requests, if the material names the header with it.
pub(crate) fn requested_delay(material: &Material<'_>, answer: &IssuerResponse) -> Option<u64> {
    let value = answer.headers.get(material.get(RETRY_HEADER)?)?;
    let now = answer.now();
    let requested_delay = lifetime::from_field(&Value::from(value.to_str().ok()?), now)?;
    Some(millis(requested_delay).min(RETRY_AFTER_MAX_MS))
}

/// The settings for responses, for operators.
pub(crate) fn describe_response(public: &BTreeMap<String, String>) -> String {
    let is_about_response = |name: &str| {
        [TOKEN_FIELD, REFRESH_TOKEN_FIELD, EXPIRY_FIELD, RETRY_HEADER].contains(&name)
            || name.starts_with(ERROR)
    };
    let settings = public.iter().filter(|(name, _)| is_about_response(name));
    let lines: String = settings
        .map(|(name, value)| format!("\n  {name} = {value}"))
        .collect();
    if lines.is_empty() {
        lines
    } else {
        format!("\nresponse:{lines}")
    }
}
