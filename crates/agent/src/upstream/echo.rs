//! Detects responses that *echo* a secret of their request.
//!
//! Some APIs repeat the token, for example in an error message, which would reveal it to the
//! program. The agent replaces such an echo, or blocks it. A secret may be split across two chunks of
//! a stream, so the detector remembers the end of the previous chunk.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use evermint_client::Snapshot;
use evermint_core::secret::Secret;
use evermint_metrics::IntCounter;
use http::header::{
    ACCEPT_ENCODING, AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE,
    SEC_WEBSOCKET_EXTENSIONS,
};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt;
use memchr::memmem;

use crate::config::EchoedTokens;
use crate::error_response::ErrorResponse;
use crate::upstream::body;
use crate::upstream::body::{Body, BoxError, PolledFrame};
use crate::upstream::time_limits::log_cut;

/// Responses contain shorter values by chance, so the detector ignores them.
const LENGTH_MIN: usize = 8;

/// A secret in a request, and the name of its credential.
pub(crate) type SentSecret = (String, Secret);

/// Most headers are shorter than any token. Checking that first saves preparing a search.
fn contains(text: &[u8], secret: &Secret) -> bool {
    text.len() >= secret.len() && memmem::find(text, secret.expose()).is_some()
}

/// Looks for the secrets of one request in its response.
pub(crate) struct EchoDetector {
    secrets: Vec<SentSecret>,
    host: String,
    /// Whether an echo is replaced, or ends the response.
    treatment: EchoedTokens,
    /// Whether secrets are overwritten with `*`, whatever the treatment.
    masks: bool,
    /// The source of placeholders, while the length of the text may change.
    placeholders: Option<Arc<Snapshot>>,
    /// The metric of detected echoes.
    echoed: IntCounter,
    /// The last bytes of the response so far that may be the beginning of a secret.
    beginning: Secret,
    /// How many of them the program has got.
    passed: usize,
}

/// The response contains a secret of its request, and must not reach the program.
#[derive(Debug, thiserror::Error)]
#[error("the response of {host} contains the live token of {credential}")]
pub(crate) struct EchoedToken {
    credential: String,
    host: String,
}

impl EchoedToken {
    /// The reason in the agent's response, and in the record of the call.
    pub(crate) const REASON: &str = "token-echoed";
}

impl EchoDetector {
    /// Creates the detector for a request that contains `secrets`. If an echo has to be blocked,
    /// this also changes the request so that the response is not compressed, because the detector
    /// sees only raw bytes.
    pub(crate) fn new(
        echoed: &IntCounter,
        treatment: EchoedTokens,
        request: &mut Request<Body>,
        mut secrets: Vec<SentSecret>,
    ) -> Self {
        secrets.retain(|(_, secret)| secret.len() >= LENGTH_MIN);
        if let Some(encoded) = basic_credentials(request, &secrets) {
            secrets.push(encoded);
        }
        if treatment == EchoedTokens::Block && !secrets.is_empty() {
            refuse_compression(request);
            request.headers_mut().remove(SEC_WEBSOCKET_EXTENSIONS);
        }
        Self {
            secrets,
            host: request.uri().host().unwrap_or_default().to_owned(),
            treatment,
            masks: false,
            placeholders: None,
            passed: 0,
            echoed: echoed.clone(),
            beginning: Secret::new([]),
        }
    }

    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    /// Overwrites the secrets in the response with `*`, and lets the rest pass.
    pub(crate) fn mask(&mut self) {
        self.masks = true;
    }

    /// Whether an echo is replaced by its placeholder, wherever the length may change.
    pub(crate) fn replaces(&self) -> bool {
        self.treatment == EchoedTokens::Replace && !self.masks && !self.secrets.is_empty()
    }

    /// Takes placeholders from `snapshot` from now on. With `None`, secrets are overwritten with `*`.
    pub(crate) fn use_placeholders(&mut self, snapshot: Option<Arc<Snapshot>>) {
        self.placeholders = snapshot;
    }

    pub(crate) fn is_in(&self, text: &[u8]) -> bool {
        let mut secrets = self.secrets.iter();
        secrets.any(|(_, secret)| contains(text, secret))
    }

    /// Puts the placeholder back into URLs at the same host that repeat a secret, so that the program
    /// can follow them. Google repeats the query of a request in the URL for its upload.
    pub(crate) fn restore_urls(
        &self,
        headers: &mut HeaderMap,
        placeholder: impl Fn(&str) -> Option<String>,
    ) {
        for value in headers
            .values_mut()
            .filter(|value| self.is_in(value.as_bytes()))
        {
            let Ok(url) = http::Uri::try_from(value.as_bytes()) else {
                continue;
            };
            let is_path = url.host().is_none()
                && url.path().starts_with('/')
                && !url.path().starts_with("//");
            if !is_path && url.host() != Some(self.host.as_str()) {
                continue;
            }

            let mut text = String::from_utf8_lossy(value.as_bytes()).into_owned();
            for (key, secret) in &self.secrets {
                if let Some((secret, placeholder)) = secret.expose_str().zip(placeholder(key)) {
                    text = text.replace(secret, &placeholder);
                }
            }
            if let Ok(restored) = HeaderValue::try_from(text) {
                *value = restored;
            }
        }
    }

    /// # Errors
    /// The error response if a header contains a secret that has to be blocked.
    pub(crate) fn check_headers(&mut self, headers: &mut HeaderMap) -> Result<(), ErrorResponse> {
        self.check_fields(headers).map_err(|echoed| {
            let text = echoed.to_string();
            ErrorResponse::new(StatusCode::BAD_GATEWAY, EchoedToken::REASON, text)
        })
    }

    fn check_fields(&mut self, fields: &mut HeaderMap) -> Result<(), EchoedToken> {
        for value in fields.values_mut() {
            if self.is_in(value.as_bytes()) {
                let hidden = self.hide(Bytes::copy_from_slice(value.as_bytes()), 0)?;
                *value = HeaderValue::from_maybe_shared(hidden)
                    .expect("a header value may contain `*` and placeholders anywhere");
            }
        }
        Ok(())
    }

    /// Checks the headers of the response now, and its body while the program reads it.
    ///
    /// # Errors
    /// The error response if a header contains a secret that has to be blocked.
    pub(crate) fn watch<B>(
        mut self,
        mut response: Response<B>,
    ) -> Result<Response<Body>, ErrorResponse>
    where
        B: HttpBody<Data = Bytes, Error = BoxError> + Send + Unpin + 'static,
    {
        self.check_headers(response.headers_mut())?;
        if response.headers().contains_key(CONTENT_LENGTH) || !is_plain_text(response.headers()) {
            self.placeholders = None;
        }
        Ok(response.map(|body| {
            if self.secrets.is_empty() {
                body.boxed_unsync()
            } else {
                WatchedBody {
                    body,
                    detector: self,
                    trailers: None,
                }
                .boxed_unsync()
            }
        }))
    }

    /// Replaces the secrets in `text`, of which the program has got the first `passed` bytes.
    ///
    /// # Errors
    /// [`EchoedToken`] if one has to be blocked.
    pub(crate) fn hide(&self, mut text: Bytes, passed: usize) -> Result<Bytes, EchoedToken> {
        for (credential, secret) in &self.secrets {
            if !contains(&text, secret) {
                continue;
            }
            if !self.masks {
                self.echoed.inc();
            }
            if !self.masks && self.treatment == EchoedTokens::Block {
                let (credential, host) = (credential.clone(), self.host.clone());
                log_cut(
                    &host,
                    format_args!("it contains the live token of {credential}"),
                );
                return Err(EchoedToken { credential, host });
            }

            let snapshot = self.placeholders.as_ref();
            let placeholder = snapshot.and_then(|snapshot| snapshot.conceal(secret.expose_str()?));
            let (mut hidden, mut copied) = (Vec::new(), 0);
            for at in memmem::find_iter(&text, secret.expose()) {
                hidden.extend_from_slice(&text[copied..at]);
                match &placeholder {
                    Some(placeholder) if at >= passed => hidden.extend(placeholder.bytes()),
                    _ => hidden.resize(hidden.len() + secret.len(), b'*'),
                }
                copied = at + secret.len();
            }
            hidden.extend_from_slice(&text[copied..]);
            text = hidden.into();
        }
        Ok(text)
    }

    /// Returns the bytes that can be passed to the program after the API sent `data`.
    ///
    /// # Errors
    /// As [`Self::hide`].
    pub(crate) fn pass(&mut self, data: Bytes) -> Result<Bytes, EchoedToken> {
        let text = if self.beginning.is_empty() {
            data
        } else {
            [self.beginning.expose(), &data].concat().into()
        };
        let text = self.hide(text, self.passed)?;

        // Remember the end of the text if the next chunk could complete a secret.
        let secrets = self.secrets.iter();
        let partial_matches = secrets.map(|(_, secret)| beginning_at_end(&text, secret.expose()));
        let partial = partial_matches.max().unwrap_or(0);
        let safe_length = text.len() - partial;
        self.beginning = Secret::new(&text[safe_length..]);

        // A message of gRPC or a WebSocket can end with a few such bytes by chance, and the API may
        // then wait for the program. So they wait only if nothing of a token may get out.
        let waits = partial >= LENGTH_MIN || self.masks || self.treatment == EchoedTokens::Block;
        let end = if waits {
            safe_length.max(self.passed)
        } else {
            text.len()
        };
        let start = std::mem::replace(&mut self.passed, end - safe_length);
        Ok(text.slice(start..end))
    }

    /// Returns the bytes that the program did not get yet, after the end of the response.
    pub(crate) fn rest(&mut self) -> Bytes {
        let rest = std::mem::replace(&mut self.beginning, Secret::new([]));
        Bytes::copy_from_slice(&rest.expose()[std::mem::take(&mut self.passed)..])
    }
}

/// Asks the API for a response that the agent can read as it is.
pub(crate) fn refuse_compression(request: &mut Request<Body>) {
    let identity = HeaderValue::from_static("identity");
    request.headers_mut().insert(ACCEPT_ENCODING, identity);
}

/// Whether a body is text, in which a value of another length breaks nothing.
pub(crate) fn is_text(headers: &HeaderMap) -> bool {
    let media = headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    let words = ["json", "text/", "xml", "urlencoded"];
    media.is_some_and(|media| {
        words.iter().any(|word| media.contains(word)) && !media.contains("grpc")
    })
}

fn is_plain_text(headers: &HeaderMap) -> bool {
    is_text(headers) && !headers.contains_key(CONTENT_ENCODING)
}

/// The `Basic` credentials of a request in base64, if they contain one of the secrets.
fn basic_credentials(request: &Request<Body>, secrets: &[SentSecret]) -> Option<SentSecret> {
    let header = request.headers().get(AUTHORIZATION)?.to_str().ok()?;
    let (_, encoded) = header.split_once(' ')?;
    let decoded = Secret::new(STANDARD.decode(encoded).ok()?);
    let contained =
        |(_, secret): &&SentSecret| memmem::find(decoded.expose(), secret.expose()).is_some();
    let (credential, _) = secrets.iter().find(contained)?;
    Some((credential.clone(), Secret::from(encoded)))
}

/// The length of the longest proper prefix of `secret` that is also a suffix of `text`.
fn beginning_at_end(text: &[u8], secret: &[u8]) -> usize {
    let longest = text.len().min(secret.len() - 1);
    let end = &text[text.len() - longest..];
    let mut beginnings = memchr::memchr_iter(secret[0], end).map(|at| &end[at..]);
    let found = beginnings.find(|beginning| secret.starts_with(beginning));
    found.map_or(0, <[u8]>::len)
}

/// A response body in which a detector looks for secrets.
struct WatchedBody<B> {
    body: B,
    detector: EchoDetector,
    /// Trailers that arrived before the program got all data.
    trailers: Option<Frame<Bytes>>,
}

impl<B> WatchedBody<B> {
    /// Number of bytes that were read and not passed on.
    fn held(&self) -> usize {
        self.detector.beginning.len() - self.detector.passed
    }
}

impl<B: HttpBody<Data = Bytes, Error = BoxError> + Unpin> HttpBody for WatchedBody<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> PolledFrame {
        let this = self.get_mut();
        loop {
            if let Some(trailers) = this.trailers.take() {
                return Poll::Ready(Some(Ok(trailers)));
            }
            let frame = ready!(Pin::new(&mut this.body).poll_frame(cx)).transpose()?;
            let is_last = frame.is_none();
            let data = match frame.map(Frame::into_data) {
                Some(Ok(data)) => this.detector.pass(data)?,
                Some(Err(mut trailers)) => {
                    if let Some(fields) = trailers.trailers_mut() {
                        this.detector.check_fields(fields)?;
                    }
                    this.trailers = Some(trailers);
                    this.detector.rest()
                }
                None => this.detector.rest(),
            };
            if !data.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            if is_last {
                return Poll::Ready(None);
            }
        }
    }

    // Without this, a response that is only a head gets an empty body, and gRPC looks for its
    // status in trailers.
    fn is_end_stream(&self) -> bool {
        self.held() == 0 && self.trailers.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.detector.placeholders.is_some() && !self.is_end_stream() {
            return SizeHint::new();
        }
        body::longer(&self.body.size_hint(), self.held())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "ab-ab-live-token";

    fn detector(treatment: EchoedTokens) -> EchoDetector {
        EchoDetector {
            secrets: vec![("API_TOKEN".to_owned(), Secret::from(TOKEN))],
            host: "api.example".to_owned(),
            treatment,
            masks: false,
            placeholders: None,
            passed: 0,
            echoed: crate::Metrics::default().echoed,
            beginning: Secret::new([]),
        }
    }

    /// Sends `text` in chunks of `length` bytes. Returns what the program gets, and whether the
    /// response was ended.
    fn send(detector: &mut EchoDetector, text: &str, length: usize) -> (String, bool) {
        let mut got = Vec::new();
        for chunk in text.as_bytes().chunks(length) {
            match detector.pass(Bytes::copy_from_slice(chunk)) {
                Ok(data) => got.extend_from_slice(&data),
                Err(_) => return (String::from_utf8(got).unwrap(), true),
            }
        }
        got.extend_from_slice(&detector.rest());
        (String::from_utf8(got).unwrap(), false)
    }

    #[test]
    fn a_token_is_found_across_chunks_of_any_length() {
        // The text before the token looks like its beginning.
        let text = format!("data: ab-ab-ab-{}, and more", &TOKEN[3..]);
        assert!(text.contains(TOKEN));
        for length in 1..=text.len() {
            let mut replacing = detector(EchoedTokens::Replace);
            let (got, ended) = send(&mut replacing, &text, length);
            assert!(!ended && got.len() == text.len(), "{length}: {got}");
            assert!(got.ends_with("*********, and more"), "{length}: {got}");
            assert_eq!(replacing.echoed.get(), 1, "{length}");

            let mut blocking = detector(EchoedTokens::Block);
            let (got, ended) = send(&mut blocking, &text, length);
            assert!(ended && text.starts_with(&got), "{length}: {got}");
            assert!(!got.contains("live"), "{length}: {got}");
            assert_eq!(blocking.echoed.get(), 1, "{length}");
        }
    }

    #[test]
    fn a_token_is_masked_across_chunks_of_any_length() {
        let text = format!("bad {TOKEN}, {TOKEN}; ab-");
        let expected = text.replace(TOKEN, &"*".repeat(TOKEN.len()));
        for length in 1..=text.len() {
            let mut masking = detector(EchoedTokens::Block);
            masking.mask();
            assert_eq!(send(&mut masking, &text, length), (expected.clone(), false));
        }
    }

    #[test]
    fn only_bytes_that_may_begin_a_token_wait() {
        let mut blocking = detector(EchoedTokens::Block);
        for (sent, passed) in [
            ("data: 1\n\n", "data: 1\n\n"),
            ("data: ab-a", "data: "),
            ("b\n\n", "ab-ab\n\n"),
            ("ab-ab-live-toke", ""),
        ] {
            assert_eq!(blocking.pass(sent.into()).unwrap(), passed);
        }
        assert_eq!(blocking.rest(), "ab-ab-live-toke");
        assert_eq!(blocking.echoed.get(), 0);
    }
}
