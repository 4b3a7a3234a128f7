//! Requests to a metadata service. They use no proxy and follow no redirect.

use std::time::{Duration, SystemTime};

use evermint_core::cause::root_cause;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::secret::Secret;
use evermint_net::dns;
use http::Method;
use reqwest::redirect::Policy;
use serde_json::Value;
use url::Url;

use crate::failure::redact::Redactor;
use crate::failure::unsent;
use crate::http::transport::ANSWER_MAX;
use crate::oauth::{client, lifetime, response};

/// The metadata service of machines at AWS, Azure and IBM Cloud.
pub(super) const LINK_LOCAL: &str = "http://169.254.169.254";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The pauses before the second and the third try. After them, the mint is retried.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(250), Duration::from_millis(750)];

/// A request to a metadata service.
#[derive(Default)]
pub(super) struct MetadataRequest<'a> {
    pub(super) method: Method,
    pub(super) query: &'a [(&'a str, &'a str)],
    pub(super) headers: &'a [(&'a str, &'a str)],
    /// A header whose value must not appear in errors.
    pub(super) secret_header: Option<(&'a str, &'a str)>,
    pub(super) body: &'a str,
    /// The statuses that are retried in addition to 408, 429 and 5xx.
    pub(super) retried_statuses: &'a [u16],
}

impl MetadataRequest<'_> {
    /// Returns the body of a successful answer.
    pub(super) async fn send(&self, url: &str) -> Result<Secret, Failure> {
        let mut url = Url::parse(url).map_err(|error| {
            failed(format!(
                "a variable of the replica has an invalid address: {error}"
            ))
        })?;
        if !self.query.is_empty() {
            url.query_pairs_mut().extend_pairs(self.query);
        }

        // `send_once` returns `UnknownRefusal` for the statuses that are not worth another try.
        let mut pauses = RETRY_PAUSES.into_iter();
        loop {
            match (self.send_once(&url).await, pauses.next()) {
                (Err(failure), Some(pause)) if failure.class != FailureClass::UnknownRefusal => {
                    tokio::time::sleep(pause).await
                }
                (result, _) => return result,
            }
        }
    }

    async fn send_once(&self, url: &Url) -> Result<Secret, Failure> {
        let service = url.origin().ascii_serialization();
        let unreachable = |why| {
            failed(format!(
                "cannot reach the metadata service {service}: {why}"
            ))
        };
        let broken = |error: reqwest::Error| unreachable(root_cause(&error.without_url()));

        // Look the name up first, with a longer time limit: the client's own lookup has to fit into
        // `CONNECT_TIMEOUT`. The addresses are not needed here. `dns` keeps the result of a slow
        // lookup, so the client then gets it immediately.
        let lookup = dns::lookup(url.host_str().unwrap_or_default(), 0, dns::TIMEOUT).await;
        lookup.map_err(|error| unreachable(error.to_string()))?;

        let mut builder = evermint_net::http::client()
            .redirect(Policy::none())
            .connect_timeout(CONNECT_TIMEOUT);
        if url.scheme() == "http" {
            // Plain HTTP does not need the system's root certificates.
            builder = builder.tls_certs_only([]);
        }

        let headers =
            client::sensitive_headers(self.headers.iter().copied().chain(self.secret_header));
        let mut request = builder
            .build()
            .map_err(broken)?
            .request(self.method.clone(), url.clone())
            .headers(headers);
        if self.method != Method::GET {
            request = request
                .header("content-length", self.body.len())
                .body(self.body.to_owned());
        }

        let mut answer = request.send().await.map_err(broken)?;
        let mut body = zeroize::Zeroizing::default();
        while let Some(chunk) = answer.chunk().await.map_err(broken)? {
            crate::http::form::append(&mut body, &chunk);
            if body.len() > ANSWER_MAX {
                return Err(failed(format!(
                    "{service} answers more than {ANSWER_MAX} bytes"
                )));
            }
        }

        let status = answer.status().as_u16();
        let class = match status {
            200..=299 => return Ok(Secret::new(body.trim_ascii())),
            429 => FailureClass::Throttled,
            _ if status == 408 || status >= 500 || self.retried_statuses.contains(&status) => {
                FailureClass::Transient
            }
            _ => FailureClass::UnknownRefusal,
        };

        let secret = self
            .secret_header
            .map(|(_, value)| Secret::from(value.trim_start_matches("Bearer ")));
        let said = Redactor::new(&secret).clean(&String::from_utf8_lossy(&body));
        Err(Failure {
            class,
            ..failed(format!(
                "{service}{} answers HTTP {status}: {said}",
                url.path()
            ))
        })
    }
}

/// A failure that is retried. Nothing has been sent to an issuer.
pub(super) fn failed(cause: impl Into<String>) -> Failure {
    unsent(cause, "")
}

pub(super) fn text(body: &Secret) -> &str {
    body.expose_str().unwrap_or_default()
}

pub(super) fn json(body: &Secret) -> Value {
    serde_json::from_slice(body.expose()).unwrap_or_default()
}

/// A field of a response, which must be valid in an HTTP header.
pub(super) fn secret_field(answer: &Value, name: &str) -> Result<Secret, Failure> {
    let value = answer[name].as_str().map(Secret::from);
    response::token(value, "").map_err(|_| failed(format!("its answer has no valid {name}")))
}

/// Reads an access token. A host that caches its response may repeat a stale `expires_in`, so the
/// earliest expiry counts.
pub(super) fn access_token(body: &Secret) -> Result<Minted, Failure> {
    let (answer, now) = (json(body), SystemTime::now());
    let seconds = |name: &str| {
        answer[name]
            .as_u64()
            .or_else(|| answer[name].as_str()?.parse().ok())
            .map(Duration::from_secs)
    };
    let since_epoch = now
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let ends = [
        seconds("expires_in"),
        seconds("expires_on").map(|end| end.saturating_sub(since_epoch)),
        time_until(&answer["expires_at"]),
    ];

    let token = secret_field(&answer, "access_token")?;
    let left = ends
        .into_iter()
        .flatten()
        .min()
        .or_else(|| lifetime::from_jwt(text(&token), Some(now)));
    Ok(Minted::new(token, left))
}

/// The time until a date in RFC 3339; zero after it.
pub(super) fn time_until(end: &Value) -> Option<Duration> {
    let end: jiff::Timestamp = end.as_str()?.parse().ok()?;
    let left = jiff::Timestamp::now().duration_until(end);
    Some(left.try_into().unwrap_or_default())
}

/// Reads a token that the platform keeps in a file.
pub(super) async fn read_file(path: &str) -> Result<Secret, Failure> {
    let owned_path = std::path::PathBuf::from(path);
    let read = evermint_runtime::external_file::access(path.as_ref(), move || {
        evermint_files::read_secret(&owned_path)
    })
    .await;
    let token = read.flatten();
    token
        .map(|token| Secret::from(token.as_str()))
        .map_err(|error| failed(format!("cannot read {path}: {error}")))
}
