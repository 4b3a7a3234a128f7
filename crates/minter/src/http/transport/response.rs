//! Reads an issuer's response up to a size limit, and decompresses it.

use std::collections::BTreeMap;
use std::io::Read;
use std::time::{Duration, SystemTime};

use evermint_core::refresh::RETRY_AFTER_MAX_MS;
use flate2::read::{GzDecoder, ZlibDecoder};
use http::header::{CONTENT_ENCODING, DATE, RETRY_AFTER};
use http::{HeaderMap, HeaderValue, StatusCode};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use zeroize::Zeroizing;

use crate::http::form::append;
use crate::limits::issuer_limiter::Outcome;
use crate::oauth::lifetime;

/// Maximum size of a response body in bytes.
pub const ANSWER_MAX: usize = 1024 * 1024;

/// A complete response.
pub struct IssuerResponse {
    /// May be an error status.
    pub status: StatusCode,
    /// Its header fields.
    pub headers: HeaderMap,
    /// The body; `None` if it was longer than [`ANSWER_MAX`]. Its memory is cleared on drop.
    pub body: Option<Zeroizing<Vec<u8>>>,
    /// This replica's wall clock at receipt.
    pub received_at: SystemTime,
}

impl IssuerResponse {
    /// How long the server has asked to wait before the next request: `Retry-After` in seconds or
    /// as a date ([RFC 9110 §10.2.3](https://www.rfc-editor.org/rfc/rfc9110#section-10.2.3)), or
    /// else the reset of a rate limit.
    pub fn requested_delay(&self) -> Option<Duration> {
        let text = self.header(RETRY_AFTER.as_str()).unwrap_or("");
        if let Ok(seconds) = text.parse::<f64>() {
            let seconds = seconds.clamp(0.0, RETRY_AFTER_MAX_MS as f64 / 1_000.0);
            return Duration::try_from_secs_f64(seconds).ok();
        }

        // The date refers to the issuer's clock.
        match lifetime::http_date(text) {
            Some(until) => Some(until.duration_since(self.now()).unwrap_or(Duration::ZERO)),
            None => self.rate_limit_reset(),
        }
    }

    /// The time until the issuer's rate limit is reset, if it is used up. GitHub and others send
    /// these headers without `Retry-After`.
    fn rate_limit_reset(&self) -> Option<Duration> {
        let prefix = ["x-ratelimit", "x-rate-limit", "ratelimit"]
            .into_iter()
            .find(|prefix| self.header(&format!("{prefix}-remaining")) == Some("0"))?;
        let reset = self.header(&format!("{prefix}-reset"))?;
        lifetime::from_field(&Value::from(reset), self.now())
    }

    /// What this response shows about the issuer. `risks_grant` says whether the request's grant
    /// can be lost with it.
    pub(super) fn outcome(&self, risks_grant: bool) -> Outcome {
        let body = self.body.as_ref().map_or(&[][..], |body| body.as_slice());

        match self.status.as_u16() {
            200..=299 if risks_grant && is_garbled(body) => Outcome::Failed,
            200..=299 if !has_only_error(body) => Outcome::Succeeded,
            429 => Outcome::Throttled,
            500..=599 => Outcome::Failed,
            _ => Outcome::Refused,
        }
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok().map(str::trim)
    }

    /// The time of the response on the issuer's clock, or else on this replica's.
    pub(crate) fn now(&self) -> SystemTime {
        self.date().unwrap_or(self.received_at)
    }

    /// The issuer's clock, from the header `Date`.
    pub fn date(&self) -> Option<SystemTime> {
        lifetime::http_date(self.headers.get(DATE)?.to_str().ok()?)
    }
}

/// Whether a body cannot have a token. A gateway can answer with a page of its own or cut the JSON
/// short, after the issuer has replaced the refresh token.
fn is_garbled(body: &[u8]) -> bool {
    match body.trim_ascii_start().first() {
        None | Some(b'<') => true,
        Some(b'{') => !serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(body)
            .is_ok_and(|fields| !fields.is_empty()),
        Some(_) => false,
    }
}

/// Whether a body names an error and has no token. GitHub and Slack refuse with the status 200.
fn has_only_error(body: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Fields<'a> {
        error: &'a str,
        access_token: Option<IgnoredAny>,
    }

    serde_json::from_slice::<Fields<'_>>(body)
        .is_ok_and(|fields| !fields.error.is_empty() && fields.access_token.is_none())
}

impl std::fmt::Debug for IssuerResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "IssuerResponse({})", self.status)
    }
}

/// Reads a response. Its body is `None` if it is longer than [`ANSWER_MAX`].
pub(super) async fn read(
    mut response: reqwest::Response,
) -> Result<IssuerResponse, reqwest::Error> {
    let expected = response.content_length().unwrap_or(4096);
    let capacity = expected.min(ANSWER_MAX as u64) as usize;
    let mut body = Some(Zeroizing::new(Vec::with_capacity(capacity)));

    while let Some(chunk) = response.chunk().await? {
        body = body.take().and_then(|mut body| {
            append(&mut body, &chunk);
            (body.len() <= ANSWER_MAX).then_some(body)
        });

        // Stop at the size limit, and after a complete JSON object: some servers never end a
        // response, or end it with an error.
        if body.as_ref().is_none_or(|body| is_complete(body)) {
            break;
        }
    }

    let headers = std::mem::take(response.headers_mut());
    Ok(IssuerResponse {
        status: response.status(),
        body: body.and_then(|body| decompress(body, &headers)),
        headers,
        received_at: SystemTime::now(),
    })
}

/// Whether a body is a whole JSON object.
fn is_complete(body: &[u8]) -> bool {
    body.trim_ascii_end().ends_with(b"}") && serde_json::from_slice::<IgnoredAny>(body).is_ok()
}

/// Decompresses a body. Some issuers compress although the request does not allow it. `None` if the
/// result is longer than [`ANSWER_MAX`]; a damaged body stays as it is.
fn decompress(body: Zeroizing<Vec<u8>>, headers: &HeaderMap) -> Option<Zeroizing<Vec<u8>>> {
    const GZIP: &[u8] = b"\x1f\x8b";
    let encoding = headers.get(CONTENT_ENCODING).map(HeaderValue::as_bytes);
    let mut plain = Zeroizing::new(Vec::new());
    let read = match encoding {
        _ if body.starts_with(GZIP) => inflate(GzDecoder::new(&body[..]), &mut plain),
        Some(b"deflate") => inflate(ZlibDecoder::new(&body[..]), &mut plain),
        _ => return Some(body),
    };

    match read {
        Ok(()) => (plain.len() <= ANSWER_MAX).then_some(plain),
        Err(_) => Some(body),
    }
}

/// Reads up to one byte more than [`ANSWER_MAX`].
fn inflate(mut from: impl Read, to: &mut Zeroizing<Vec<u8>>) -> std::io::Result<()> {
    let mut chunk = Zeroizing::new([0; 4096]);
    while to.len() <= ANSWER_MAX {
        match from.read(&mut chunk[..])? {
            0 => break,
            n => append(to, &chunk[..n]),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compressed_body_is_read_up_to_the_limit() {
        use std::io::Write;

        use flate2::Compression;
        let gzip = |text: &[u8]| {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(text).unwrap();
            Zeroizing::new(encoder.finish().unwrap())
        };
        let none = HeaderMap::new();
        let read = |body| decompress(body, &none).map(|body| body.to_vec());
        assert_eq!(read(gzip(b"{}")), Some(b"{}".to_vec()));
        assert_eq!(read(gzip(&vec![0; ANSWER_MAX + 1])), None);
        assert_eq!(read(Zeroizing::new(b"{}".to_vec())), Some(b"{}".to_vec()));
        let torn = Zeroizing::new(gzip(b"{}")[..12].to_vec());
        assert_eq!(read(torn.clone()), Some(torn.to_vec()));
    }
}
