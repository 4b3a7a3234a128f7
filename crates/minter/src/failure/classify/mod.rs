//! Classifies failed mints: retry, wait, or ask an operator. The only place that decides this.
//!
//! A refusal is permanent only if the issuer names a permanent reason with a matching status: by a
//! code of [RFC 6749 §5.2](https://www.rfc-editor.org/rfc/rfc6749#section-5.2), or in its own
//! words. Proxies, firewalls and load balancers in between also send errors, but know nothing about
//! the grant.

mod aws;
mod github;
mod meaning;

use std::time::Duration;

use evermint_core::mint::FailureKind;
use evermint_core::mint::{Failure, FailureClass};
use evermint_core::refresh::RETRY_AFTER_MAX_MS;
use evermint_core::strategy::Strategy;
use evermint_core::time::millis;
use http::header::{CONTENT_TYPE, LOCATION};
use http::{HeaderMap, HeaderName};
use serde::Deserialize;
use serde_json::Value;
use url::Url;

use self::meaning::DeadGrant;
use crate::failure::redact::{Redactor, bounded};
use crate::failure::remedy::{IssuerError, remedy};
use crate::http::transport::{IssuerResponse, NoAnswer};
use crate::material::StrategySchema;
use crate::oauth::response::{UnusableResponse, skip_to_object, snake_case_name};
use crate::oauth::skew::Skew;

/// How a request is authenticated. A refusal may be caused by this instead of the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    /// By secrets that do not change by themselves.
    Static,
    /// By an assertion that this replica signed: the issuer may reject its timestamps.
    Timestamped,
    /// By a token from a file that another process updates: it may be expired.
    FromFile,
}

/// Classifies the failures of one mint.
#[derive(Debug)]
pub(crate) struct ErrorClassifier<'a> {
    pub(crate) strategy: Strategy,
    /// The schema of the strategy, which says what a refused grant means.
    pub(crate) schema: &'static StrategySchema,
    pub(crate) redactor: &'a Redactor,
    /// How the request was authenticated.
    pub(crate) proof: Proof,
}

impl ErrorClassifier<'_> {
    /// Classifies a request that got no complete response.
    pub(crate) fn no_answer(&self, no: NoAnswer) -> Failure {
        match no {
            NoAnswer::Refused(refused) => self.failure(
                FailureClass::ConfigRefused,
                &refused.to_string(),
                "correct the token endpoint, or allow it in the configuration of the replicas",
                None,
            ),
            NoAnswer::Unsent {
                cause,
                remedy,
                retry_after,
            } => self.failure(FailureClass::Unsent, &cause, remedy, retry_after),
            NoAnswer::Lost { cause } => self.failure(self.unknown_outcome(), &cause, "", None),
        }
    }

    /// Classifies a response that has no usable token.
    pub(crate) fn response(&self, answer: &IssuerResponse, why: UnusableResponse) -> Failure {
        self.response_with_meaning(answer, why, None)
    }

    /// Like [`response`](Self::response), where `meaning` is the class that the refresh's material
    /// assigns to the error code, as in `error.token_revoked=grant`.
    pub(crate) fn response_with_meaning(
        &self,
        answer: &IssuerResponse,
        why: UnusableResponse,
        meaning: Option<FailureClass>,
    ) -> Failure {
        let status = answer.status.as_u16();
        let body = ErrorBody::from_response(answer);
        let vendor_error = self.vendor_error(answer, &body);

        // The first rule that applies decides: the configured meaning, then the vendor's codes,
        // then the standard.
        let mut class = match (status, why) {
            // A success without a usable token. The issuer may have used the material.
            (200..=299, UnusableResponse::Problem(_)) => self
                .dead_grant(&body.error, DeadGrant::Implied)
                .unwrap_or_else(|| self.unknown_outcome()),
            (200..=499, _) if let Some(meaning) = meaning => meaning,
            (400..=499, _) if let Some((class, _)) = vendor_error => class,
            // The statuses with which token endpoints refuse. The text comes before the code,
            // because some issuers send a permanent code for a temporary problem.
            (200..=299 | 400 | 401 | 403, _) => throttled_by_text(&body.error)
                .or_else(|| temporary_by_text(&body.error))
                .or_else(|| self.dead_grant(&body.error, DeadGrant::Implied))
                .or_else(|| self.standard_code(&body.error.code))
                .or_else(|| (status == 403 && is_html(answer)).then_some(FailureClass::Throttled))
                .unwrap_or(FailureClass::UnknownRefusal),
            // Redirects are not followed, so the configured endpoint has to change.
            (300..=399, _) => FailureClass::ConfigRefused,
            (408 | 425 | 503, _) => FailureClass::Transient,
            (429, _) => FailureClass::Throttled,
            // With other statuses, permanent error codes do not count, but a text about the refresh
            // token does.
            (400..=499, _) => temporary_by_code(&body.error.code)
                .or_else(|| self.dead_grant(&body.error, DeadGrant::Named))
                .unwrap_or(FailureClass::UnknownRefusal),
            _ => self.unknown_outcome(),
        };

        let mut hint = match vendor_error {
            Some((_, hint)) => hint.to_owned(),
            None => remedy(class, self.schema, &body.error).to_owned(),
        };

        // A refusal is not final if the next request will be authenticated differently.
        let is_final = matches!(
            class,
            FailureClass::GrantRefused | FailureClass::ConfigRefused
        );
        if is_final && self.may_be_caused_by_proof(status, &body.error.code) {
            match (self.proof, Skew::from_response(answer)) {
                // The next assertion uses the issuer's clock.
                (Proof::Timestamped, Some(skew)) => {
                    class = FailureClass::Transient;
                    hint = format!("{skew}: synchronize the clock (NTP)");
                }
                // The process that writes the token file may be about to replace the token.
                (Proof::FromFile, _) => {
                    class = FailureClass::UnknownRefusal;
                    hint = format!("check that the token file is kept fresh; otherwise: {hint}");
                }
                (Proof::Timestamped | Proof::Static, _) => {}
            }
        }

        let cause = match (status, why) {
            (300..=399, _) => format!(
                "token endpoint redirects to {} (HTTP {status})",
                redirect_target(&answer.headers)
            ),
            (_, UnusableResponse::Problem(problem)) => format!("HTTP {status} with {problem}"),
            _ => body.line(status),
        };
        Failure {
            kind: failure_kind(&body.error),
            ..self.failure(class, &cause, &hint, answer.requested_delay())
        }
    }

    /// The issuer's error code; empty if there is none.
    pub(crate) fn code(&self, answer: &IssuerResponse) -> String {
        ErrorBody::from_response(answer).error.code
    }

    /// Whether the issuer rejects the client itself, independent of the grant.
    pub(crate) fn refuses_client(&self, answer: &IssuerResponse) -> bool {
        let is_refusal = matches!(answer.status.as_u16(), 400 | 401 | 403);
        let code = self.code(answer);
        is_refusal
            && matches!(
                code.as_str(),
                "invalid_client" | "incorrect_client_credentials"
            )
    }

    /// Errors of issuers that do not follow OAuth, with their remedies.
    fn vendor_error(
        &self,
        answer: &IssuerResponse,
        body: &ErrorBody,
    ) -> Option<(FailureClass, &'static str)> {
        match self.strategy {
            Strategy::GitHubAppInstallation => github::classify(answer, &body.error.description),
            _ => aws::classify(&body.error.code, self.schema.refused),
        }
    }

    /// Whether the refusal may be caused by the request's authentication.
    fn may_be_caused_by_proof(&self, status: u16, code: &str) -> bool {
        let is_github = self.strategy == Strategy::GitHubAppInstallation;
        let is_vendor_error = match self.proof {
            Proof::Static => return false,
            Proof::Timestamped => aws::may_be_clock_skew(code) || (is_github && status == 401),
            Proof::FromFile => aws::may_be_stale_token(code),
        };
        is_vendor_error || matches!(code, "invalid_grant" | "invalid_client" | "invalid_request")
    }

    /// Recognizes an expired or revoked grant by the issuer's wording, if the evidence is at least
    /// `min_evidence`. This applies only to strategies that store a grant.
    fn dead_grant(&self, error: &IssuerError, min_evidence: DeadGrant) -> Option<FailureClass> {
        // An assertion or a token file that has expired is replaced for the next mint.
        let is_exchange = self.strategy == Strategy::OAuth2TokenExchange;
        let is_stored =
            self.strategy.has_long_lived_grant() || (is_exchange && self.proof == Proof::Static);
        let has_ended =
            is_stored && meaning::dead_grant(error).is_some_and(|found| found >= min_evidence);
        let refused = self.schema.refused;
        (has_ended && refused == FailureClass::GrantRefused).then_some(refused)
    }

    /// The class of a standard error code.
    fn standard_code(&self, code: &str) -> Option<FailureClass> {
        match &*code.to_ascii_lowercase() {
            "invalid_grant"
            | "bad_refresh_token"
            | "refresh_token_reused"
            | "interaction_required"
            | "login_required"
            | "consent_required" => Some(self.schema.refused),
            "invalid_client"
            | "unauthorized_client"
            | "unsupported_grant_type"
            | "invalid_scope"
            | "invalid_request"
            | "invalid_target"
            | "deleted_client"
            | "incorrect_client_credentials" => Some(FailureClass::ConfigRefused),
            _ => temporary_by_code(code),
        }
    }

    /// The class of a request that was sent with unknown effect.
    fn unknown_outcome(&self) -> FailureClass {
        if self.strategy.consumes_material() {
            FailureClass::Unclear
        } else {
            FailureClass::Transient
        }
    }

    fn failure(
        &self,
        class: FailureClass,
        cause: &str,
        remedy: &str,
        retry_after: Option<Duration>,
    ) -> Failure {
        Failure {
            class,
            cause: self.redactor.clean(cause),
            remedy: bounded(remedy.to_owned()),
            kind: Default::default(),
            retry_after_ms: retry_after.map(|wait| millis(wait).min(RETRY_AFTER_MAX_MS)),
        }
    }
}

/// Translates the issuer's error into the causes that the cluster acts on.
fn failure_kind(error: &IssuerError) -> FailureKind {
    match &*error.code.to_ascii_lowercase() {
        "invalid_client"
        | "deleted_client"
        | "incorrect_client_credentials"
        | "bad_client_secret" => FailureKind::InvalidClient,
        "invalid_scope" => FailureKind::InvalidScope,
        // Some issuers send a generic code, and put the specific one into the description.
        _ if error.description.contains("invalid_scope") => FailureKind::InvalidScope,
        _ => FailureKind::Other,
    }
}

/// Some issuers report a rate limit with a permanent error code, even `invalid_grant` (Salesforce).
fn throttled_by_text(error: &IssuerError) -> Option<FailureClass> {
    const PHRASES: [&str; 5] = [
        "too many requests",
        "rate limit",
        "rate exceeded",
        "already being processed",
        "request loop",
    ];
    let said = error.description.to_ascii_lowercase();
    let is_throttled = PHRASES.iter().any(|phrase| said.contains(phrase));

    // AADSTS50196 is Microsoft Entra's error for a client that sends requests in a loop.
    (is_throttled || error.aadsts.contains(&50_196)).then_some(FailureClass::Throttled)
}

/// Some issuers report an outage or an early refresh with a code that is final.
fn temporary_by_text(error: &IssuerError) -> Option<FailureClass> {
    let class = temporary_by_code(&error.code).unwrap_or(FailureClass::Transient);
    meaning::is_temporary(error).then_some(class)
}

/// The class of a temporary error code.
fn temporary_by_code(code: &str) -> Option<FailureClass> {
    match code {
        "temporarily_unavailable" | "server_error" | "UNAVAILABLE" | "INTERNAL" => {
            Some(FailureClass::Transient)
        }
        "slow_down" | "RESOURCE_EXHAUSTED" => Some(FailureClass::Throttled),
        _ => None,
    }
}

/// The error in the body of a response.
#[derive(Debug, Default)]
struct ErrorBody {
    error: IssuerError,
    /// The issuer's request id, if its description does not contain it.
    request: String,
}

impl ErrorBody {
    /// Finds the error in XML, JSON, a form or plain text. Issuers use many names for its fields.
    fn from_response(answer: &IssuerResponse) -> Self {
        let body = answer.body.as_ref().map_or(&[][..], |body| &body[..]);
        if let Some(body) = aws::parse_body(body) {
            return body;
        }

        let plain = plain_text(body);
        let body = parse(body);

        // The error can be a nested object, or the first item of a list (Fitbit and Strava).
        let nested = ["error", "errors", "fault"].iter().find_map(|name| {
            let inner = body.get(*name)?;
            inner.get(0).unwrap_or(inner).as_object()
        });

        let (mut code, mut description) = match nested {
            Some(error) => {
                let error = with_snake_case_names(error);
                let code = first_text(&["code", "error_type", "type", "status"], &error);
                // An error that names a field gets a description such as `refresh_token: invalid`.
                let text = match first_text(&["field"], &error) {
                    field if field.is_empty() => first_text(
                        &["message", "faultstring", "detail", "description", "title"],
                        &error,
                    ),
                    field => format!("{field}: {code}"),
                };
                (code, text)
            }
            None => (
                first_text(&["error", "error_code", "code"], &body),
                first_text(
                    &[
                        "error_description",
                        "error_message",
                        "message",
                        "errmsg",
                        "msg",
                        "detail",
                        "description",
                        "reason",
                        "title",
                        "errors",
                    ],
                    &body,
                ),
            ),
        };
        if description.is_empty() {
            description = plain.unwrap_or_default();
        }

        // Some issuers send a message in place of the code. The code may follow its last colon.
        if code.contains(' ') {
            let last = code.rsplit(": ").next().filter(|last| !last.contains(' '));
            let last = last.unwrap_or_default().to_owned();
            let message = std::mem::replace(&mut code, last);
            if description.is_empty() {
                description = message;
            }
        }

        // Microsoft Entra has numbered errors, which it lists in `error_codes` and quotes in the
        // description, as in `AADSTS50196`.
        let numbers = body.get("error_codes").and_then(Value::as_array);
        let mut aadsts: Vec<u64> = numbers
            .into_iter()
            .flatten()
            .filter_map(Value::as_u64)
            .collect();
        aadsts.extend(numbers_after("AADSTS", &description));

        // A more specific code is in a field of its own, or in the details of Google's APIs.
        let mut subtype = first_text(&["error_subtype", "suberror"], &body);
        if let Some(details) = nested.and_then(|error| error.get("details")?.as_array()) {
            let mut reasons = details.iter().map(|detail| text(detail.get("reason")));
            if subtype.is_empty() {
                subtype = reasons
                    .find(|reason| !reason.is_empty())
                    .unwrap_or_default();
            }
        }

        let context = body.get("context").and_then(Value::as_object);
        Self {
            error: IssuerError {
                code,
                subtype,
                aadsts,
                description,
            },
            request: context.map_or(String::new(), |context| first_text(&["requestId"], context)),
        }
    }

    /// The error and the status in one line.
    fn line(&self, status: u16) -> String {
        let subtype = match self.error.subtype.as_str() {
            "" => String::new(),
            subtype => format!(" ({subtype})"),
        };
        let request = match self.request.as_str() {
            "" => String::new(),
            request => format!(", request {request}"),
        };
        let status = format!("HTTP {status}{request}");
        match (self.error.code.as_str(), self.error.description.as_str()) {
            ("", "") => format!("{status} without an error code"),
            ("", description) => format!("{status}: {description}"),
            (code, "") => format!("{code}{subtype} ({status})"),
            // The issuer's text is last because it may be truncated.
            (code, description) => format!("{code}{subtype} ({status}): {description}"),
        }
    }
}

type ErrorObject = serde_json::Map<String, Value>;

/// The fields of a JSON object or a form, in the standard spelling; none if the body is neither.
fn parse(body: &[u8]) -> ErrorObject {
    let mut parser = serde_json::Deserializer::from_slice(skip_to_object(body));
    match ErrorObject::deserialize(&mut parser) {
        Ok(fields) => with_snake_case_names(&fields),
        Err(_) => url::form_urlencoded::parse(body)
            .map(|(name, value)| (snake_case_name(&name), Value::from(value)))
            .collect(),
    }
}

fn with_snake_case_names(fields: &ErrorObject) -> ErrorObject {
    let fields = fields.iter();
    fields
        .map(|(name, value)| (snake_case_name(name), value.clone()))
        .collect()
}

/// The first of these fields with a text.
fn first_text(names: &[&str], object: &ErrorObject) -> String {
    let mut found = names.iter().map(|name| text(object.get(*name)));
    found.find(|text| !text.is_empty()).unwrap_or_default()
}

/// A text, or the first item of a list of texts. Empty for anything else.
fn text(value: Option<&Value>) -> String {
    let value = value.map(|value| value.get(0).unwrap_or(value));
    value.and_then(Value::as_str).unwrap_or("").to_owned()
}

/// A body that is one short sentence.
fn plain_text(body: &[u8]) -> Option<String> {
    const LENGTH_MAX: usize = 200;
    let text = str::from_utf8(body).ok()?.trim().trim_matches('"');
    let is_plain = text.contains(' ') && !text.contains(['<', '{', '[', '=', '\n']);
    (is_plain && text.len() <= LENGTH_MAX).then(|| text.to_owned())
}

/// The numbers that follow `prefix` in `text`.
fn numbers_after(prefix: &str, text: &str) -> Vec<u64> {
    let after = text.split(prefix).skip(1);
    let digits = after.filter_map(|rest| rest.split(|c: char| !c.is_ascii_digit()).next());
    digits.filter_map(|digits| digits.parse().ok()).collect()
}

/// Whether the response is HTML: Google throttles with an HTML page
/// (google-oauth-java-client issue 57).
fn is_html(answer: &IssuerResponse) -> bool {
    let by_type = header(&answer.headers, CONTENT_TYPE)
        .to_ascii_lowercase()
        .contains("text/html");
    let body = answer.body.as_ref().map_or(&[][..], |body| &body[..]);
    by_type || body.trim_ascii_start().starts_with(b"<")
}

/// The destination of a redirect, without query: that may repeat the request.
fn redirect_target(headers: &HeaderMap) -> String {
    let location = header(headers, LOCATION);
    match Url::parse(location) {
        Ok(url) => format!("{}{}", url.origin().ascii_serialization(), url.path()),
        Err(_) if location.is_empty() => "nowhere".to_owned(),
        Err(_) => location.split(['?', '#']).next().unwrap_or("").to_owned(),
    }
}

fn header(headers: &HeaderMap, name: HeaderName) -> &str {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or("")
}

#[cfg(test)]
mod tests;
