//! Recognizes the responses by which an API refuses a token, so that the agent can get a new one
//! and retry.
//!
//! Status 401 is the standard way, but some APIs use another status, or an error code in the body.
//! The provider's profile lists such responses as rules.

use std::io::Read;

use evermint_client::RefusalRule;
use flate2::read::{DeflateDecoder, MultiGzDecoder, ZlibDecoder};
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, StatusCode};
use ruzstd::decoding::StreamingDecoder;
use serde_json::Value;

use crate::upstream::response_body::INSPECTED_MAX;

/// Maximum window of zstd in HTTP, in bytes
/// ([RFC 9659 §3](https://www.rfc-editor.org/rfc/rfc9659#section-3)).
const ZSTD_WINDOW_MAX: u64 = 8 << 20;

/// What a response says about the token of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The API refused the token and did not carry out the request, so a retry is safe.
    Certain,
    /// The status has other meanings, too, so the API may have done something.
    Possible,
    /// The token is valid and lacks a permission.
    Permission,
}

/// How one API refuses tokens, in addition to the standards.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RefusalSigns<'a> {
    /// The profile's rules.
    pub(crate) rules: &'a [RefusalRule],
    /// Statuses of a [`Refusal::Possible`].
    pub(crate) statuses: &'a [u16],
}

impl RefusalSigns<'_> {
    /// Whether [`Self::judge`] needs the body of this response. A stream of events is never held
    /// back. An error is no such stream, although Google labels it as one if the request asked for one.
    pub(crate) fn need_body(self, status: StatusCode, headers: &HeaderMap) -> bool {
        let is_stream = status.is_success()
            && header_matches(headers, CONTENT_TYPE.as_str(), |media| {
                media.contains("event-stream") || media.contains("eventstream")
            });
        let mut rules = self.rules.iter();
        !is_stream && rules.any(|rule| rule.status == status.as_u16() && rule.reads_body())
    }

    /// Classifies a response, first by the profile's rules and then by the standards. `None` if it
    /// is no refusal.
    pub(crate) fn judge(
        self,
        status: StatusCode,
        headers: &HeaderMap,
        body: Option<&[u8]>,
    ) -> Option<Refusal> {
        let mut rules = self.rules.iter();
        match rules.find(|rule| rule.status == status.as_u16() && matches_rule(rule, headers, body))
        {
            Some(rule) if rule.token_is_valid => Some(Refusal::Permission),
            Some(_) => Some(Refusal::Certain),
            None if rejects_token(status, headers) => Some(Refusal::Certain),
            None => self
                .statuses
                .contains(&status.as_u16())
                .then_some(Refusal::Possible),
        }
    }
}

/// Whether a response refuses the token by a standard: status 401, 403 with a header that says so
/// (AWS, and APIs that follow [RFC 6750 §3.1](https://www.rfc-editor.org/rfc/rfc6750#section-3.1)),
/// or gRPC's status without any message. Another 403 is about permissions.
pub(crate) fn rejects_token(status: StatusCode, headers: &HeaderMap) -> bool {
    let says = |name: &str, words: &[&str]| {
        header_matches(headers, name, |value| {
            words.iter().any(|w| value.contains(w))
        })
    };
    match status {
        StatusCode::UNAUTHORIZED => true,
        StatusCode::FORBIDDEN => {
            says(
                "x-amzn-errortype",
                &["ExpiredToken", "InvalidSignature", "UnrecognizedClient"],
            ) || says("www-authenticate", &["invalid_token"])
        }
        StatusCode::OK => is_unauthenticated(headers),
        _ => false,
    }
}

/// Whether headers or trailers have gRPC's [status](https://grpc.io/docs/guides/status-codes/)
/// `UNAUTHENTICATED`.
pub(crate) fn is_unauthenticated(fields: &HeaderMap) -> bool {
    header_matches(fields, "grpc-status", |code| code == "16")
}

/// The body without its `Content-Encoding`. `None` if that is unknown or damaged, or the result is
/// large.
pub(crate) fn decoded(headers: &HeaderMap, body: &[u8]) -> Option<Vec<u8>> {
    fn all(reader: impl Read) -> Option<Vec<u8>> {
        let mut text = Vec::new();
        let mut limited = reader.take(INSPECTED_MAX as u64 + 1);
        let length = limited.read_to_end(&mut text).ok()?;
        (length <= INSPECTED_MAX).then_some(text)
    }
    let encoding = headers.get(CONTENT_ENCODING).map(|value| value.as_bytes());
    match encoding.unwrap_or_default().to_ascii_lowercase().as_slice() {
        b"" | b"identity" => Some(body.to_vec()),
        b"gzip" | b"x-gzip" => all(MultiGzDecoder::new(body)),
        // Some servers leave out zlib's wrapper (RFC 9110 §8.4.1.2).
        b"deflate" => all(ZlibDecoder::new(body)).or_else(|| all(DeflateDecoder::new(body))),
        b"br" => all(brotli_decompressor::Decompressor::new(body, 4096)),
        b"zstd" => all(StreamingDecoder::new_with_max_window_size(body, ZSTD_WINDOW_MAX).ok()?),
        _ => None,
    }
}

fn header_matches(headers: &HeaderMap, name: &str, is_meant: impl Fn(&str) -> bool) -> bool {
    let mut values = headers.get_all(name).into_iter();
    values.any(|value| value.to_str().is_ok_and(&is_meant))
}

/// Whether the header, the text, the XML element or the JSON field that a rule refers to has one of
/// its values.
fn matches_rule(rule: &RefusalRule, headers: &HeaderMap, body: Option<&[u8]>) -> bool {
    if !rule.reads_body() {
        return rule.values.is_empty()
            || header_matches(headers, &rule.header, |value| rule.lists(value));
    }
    let Some(text) = body.map(String::from_utf8_lossy) else {
        return false;
    };
    let text = text.trim();
    if rule.field.is_empty() {
        return rule.lists(text);
    }
    if text.starts_with('<') {
        let element = text.split_once(&format!("<{}>", rule.field));
        let content = element.and_then(|(_, rest)| rest.split_once('<'));
        return content.is_some_and(|(content, _)| rule.lists(content.trim()));
    }
    let path: Vec<_> = rule.field.split('.').collect();
    serde_json::from_str(text).is_ok_and(|json| has_listed(rule, &json, &path))
}

/// Whether the value at `path` is listed in the rule. In an array, each element counts.
fn has_listed(rule: &RefusalRule, json: &Value, path: &[&str]) -> bool {
    match (json, path) {
        (Value::Array(elements), _) => elements.iter().any(|one| has_listed(rule, one, path)),
        (Value::Object(members), [name, rest @ ..]) => members
            .get(*name)
            .is_some_and(|member| has_listed(rule, member, rest)),
        (Value::String(text), []) => rule.lists(text),
        (Value::Number(_) | Value::Bool(_), []) => rule.lists(&json.to_string()),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_other_than_401_rejects_the_token_only_if_a_header_says_so() {
        let challenge = "www-authenticate";
        for (status, name, value, expected) in [
            (401, "x", "", true),
            (403, "x", "", false),
            (
                403,
                "x-amzn-errortype",
                "ExpiredTokenException:http://",
                true,
            ),
            (403, "x-amzn-errortype", "AccessDeniedException", false),
            (403, challenge, "Bearer error=\"invalid_token\"", true),
            (403, challenge, "Bearer error=\"insufficient_scope\"", false),
            (500, challenge, "Bearer error=\"invalid_token\"", false),
            (200, "grpc-status", "16", true),
            (200, "grpc-status", "7", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().unwrap());
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(
                rejects_token(status, &headers),
                expected,
                "{status} {value}"
            );
        }
    }

    #[test]
    fn an_error_is_read_even_if_it_is_labelled_as_a_stream() {
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, "text/event-stream".parse().unwrap())]);
        for (status, expected) in [(StatusCode::BAD_REQUEST, true), (StatusCode::OK, false)] {
            let rules = [RefusalRule {
                status: status.as_u16(),
                values: vec!["expired".to_owned()],
                ..RefusalRule::default()
            }];
            let signs = RefusalSigns {
                rules: &rules,
                statuses: &[],
            };
            assert_eq!(signs.need_body(status, &headers), expected);
        }
    }

    #[test]
    fn a_field_is_found_by_its_whole_path() {
        let rule = RefusalRule {
            field: "errors.code".to_owned(),
            values: vec!["124".to_owned()],
            ..RefusalRule::default()
        };
        for (body, expected) in [
            (r#"{"errors": [{"code": 1}, {"code": 124}]}"#, true),
            (r#"[{"errors": {"code": "124"}}]"#, true),
            (r#"{"data": {"errors": {"code": 124}}}"#, false),
            (r#"{"errors": 124}"#, false),
            (r#"{"errors": {"code": 124"#, false),
        ] {
            let found = matches_rule(&rule, &HeaderMap::new(), Some(body.as_bytes()));
            assert_eq!(found, expected, "{body}");
        }
    }

    /// Node's `zlib` and the program `zstd` compressed the text.
    #[test]
    fn every_common_content_encoding_is_read() {
        for (encoding, compressed) in [
            (
                "gzip",
                "1f8b08000000000000034bad28c82c4a4d01004bed4f1907000000",
            ),
            ("deflate", "789c4bad28c82c4a4d01000bf202f2"),
            ("deflate", "4bad28c82c4a4d0100"),
            ("br", "0b03806578706972656403"),
            ("zstd", "28b52ffd0458390000657870697265641874c6e1"),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(CONTENT_ENCODING, encoding.parse().unwrap());
            let body = hex::decode(compressed).unwrap();
            assert_eq!(decoded(&headers, &body).unwrap(), b"expired", "{encoding}");
        }
    }
}
