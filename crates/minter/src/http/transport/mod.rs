//! The HTTP client for issuers, with all its limits.
//!
//! A request goes to a checked endpoint, after the issuer's limiter admits it, over its own connection, at
//! most once, and before the mint's deadline. The result is a complete [`IssuerResponse`], or a [`NoAnswer`] that
//! says reliably whether the request was sent.
//!
//! Connections are not reused: an issuer may close an idle connection while the request is written, and then
//! it is unknown whether the grant was used. Only HTTP/1.1 is used, because it requests the body in the poll
//! that writes it (see `deadline`). Redirects, cookies, compression and retries are disabled.
//!
//! A proxy gets a `CONNECT` request and then forwards bytes, so it sees the issuer's name but not the request.

use std::io::Read;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use evermint_core::cause::{find_cause, root_cause};
use evermint_core::mint::MintDeadline;
use evermint_core::proxy::{Proxies, Proxy};
use flate2::read::{GzDecoder, ZlibDecoder};
use http::header::{
    ACCEPT, AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, DATE, InvalidHeaderValue,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use reqwest::redirect::Policy;
use serde::de::IgnoredAny;
use tokio::time::timeout;
use zeroize::Zeroizing;

use crate::Error;
use crate::config::Config;
use crate::http::deadline::{
    DeadlineBody, NotWritten, ResponseDeadline, RevokeOnDrop, SendRight, within_deadline,
};
use crate::http::endpoint::{CheckedEndpoint, EndpointRefused, EndpointRules};
use crate::http::form::{EncodedForm, append};
use crate::http::resolver::{AddressRefused, CheckedResolver};
use crate::limits::issuer_limiter::{IssuerLimiter, IssuerLimiters, IssuerPermit, LimitError};
use crate::oauth::lifetime;

/// After the time for the response, time to read one that may already have arrived while the process was
/// stopped. The response is still useful, and nothing more can be sent.
const LATE_ANSWER: Duration = Duration::from_millis(100);

/// Time for the lookup of an issuer behind a proxy: such networks often know only their own names.
const LOOKUP: Duration = Duration::from_secs(1);

/// Maximum size of a response body in bytes.
pub const ANSWER_MAX: usize = 1024 * 1024;

/// Sends requests to issuers.
#[derive(Debug)]
pub struct Transport {
    /// The client for direct connections.
    client: reqwest::Client,
    proxies: Proxies,
    /// The clients for each proxy.
    proxied: Vec<(Proxy, reqwest::Client)>,
    resolver: CheckedResolver,
    pub(crate) rules: EndpointRules,
    pub(crate) limiters: IssuerLimiters,
    /// Apart from the others, so that a revocation endpoint that fails or hangs delays no mint.
    revocation_limiters: IssuerLimiters,
    /// Receives the description of the first request, which is not sent then.
    pub(crate) explanation: Option<Mutex<Option<String>>>,
}

/// An HTTP request before it is sent.
pub struct IssuerRequest {
    pub(crate) method: Method,
    pub(crate) url: String,
    pub(crate) headers: HeaderMap,
    body: Option<Bytes>,
    pub(crate) is_revocation: bool,
}

impl IssuerRequest {
    /// A request without a body. It counts as sent before it is written.
    pub fn bare(method: Method, url: impl Into<String>) -> Self {
        Self {
            method,
            url: url.into(),
            headers: HeaderMap::from_iter([(ACCEPT, JSON)]),
            body: None,
            is_revocation: false,
        }
    }

    /// A POST request with a form.
    pub fn form(url: impl Into<String>, form: EncodedForm) -> Self {
        Self::form_bytes(url, form.into_bytes())
    }

    /// A POST request with the bytes of a form that was signed.
    pub fn form_bytes(url: impl Into<String>, body: Bytes) -> Self {
        Self::post(url, FORM, body)
    }

    /// A POST request with JSON.
    pub fn json(url: impl Into<String>, body: &serde_json::Value) -> Self {
        let bytes = Zeroizing::new(body.to_string().into_bytes());
        Self::json_bytes(url, Bytes::from_owner(bytes))
    }

    /// A POST request with encoded JSON.
    pub fn json_bytes(url: impl Into<String>, body: Bytes) -> Self {
        Self::post(url, JSON, body)
    }

    fn post(url: impl Into<String>, content_type: HeaderValue, body: Bytes) -> Self {
        let mut request = Self::bare(Method::POST, url);
        request.body = Some(body);
        request.header(CONTENT_TYPE, content_type)
    }

    /// Sets all of these headers.
    pub fn headers(mut self, headers: &HeaderMap) -> Self {
        self.headers.extend(headers.clone());
        self
    }

    /// Sets the `Authorization` header for a bearer token.
    pub(crate) fn bearer(self, token: &[u8]) -> Result<Self, InvalidHeaderValue> {
        let mut value = HeaderValue::from_bytes(&Zeroizing::new([b"Bearer ", token].concat()))?;
        value.set_sensitive(true);
        Ok(self.header(AUTHORIZATION, value))
    }

    /// Sets a header.
    pub fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.insert(name, value);
        self
    }
}

impl std::fmt::Debug for IssuerRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "IssuerRequest({})", self.method)
    }
}

const FORM: HeaderValue = HeaderValue::from_static("application/x-www-form-urlencoded");
const JSON: HeaderValue = HeaderValue::from_static("application/json");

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
    /// The time of the response on the issuer's clock, or else on this replica's.
    pub(crate) fn now(&self) -> SystemTime {
        self.date().unwrap_or(self.received_at)
    }

    /// The issuer's clock, from the header `Date`.
    pub fn date(&self) -> Option<SystemTime> {
        lifetime::http_date(self.headers.get(DATE)?.to_str().ok()?)
    }
}

impl std::fmt::Debug for IssuerResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "IssuerResponse({})", self.status)
    }
}

/// Why there is no complete response. Contains no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoAnswer {
    /// The endpoint is not allowed; nothing was sent.
    Refused(EndpointRefused),
    /// Nothing was sent, and nothing will be.
    Unsent {
        /// One line for the operator.
        cause: String,
        /// What the operator can do; empty if only waiting helps.
        remedy: &'static str,
        /// When to retry, if that is known.
        retry_after: Option<Duration>,
    },
    /// The request was sent, but there was no complete response.
    Lost {
        /// One line for the operator.
        cause: String,
    },
}

impl Transport {
    ///
    /// # Errors
    /// [`Error`] names the wrong setting.
    pub fn new(config: &Config) -> Result<Self, Error> {
        Self::with_resolver(config, |rules| {
            CheckedResolver::system(rules.addresses.clone())
        })
    }

    fn with_resolver(
        config: &Config,
        resolver: impl FnOnce(&EndpointRules) -> CheckedResolver,
    ) -> Result<Self, Error> {
        for (name, value) in [
            ("connect_timeout", config.connect_timeout_ms),
            ("concurrency", config.concurrency.into()),
            ("requests_per_minute", config.requests_per_minute.into()),
            ("breaker_failures", config.breaker_failures.into()),
        ] {
            if value == 0 {
                return Err(Error::Zero(name));
            }
        }
        let rules = EndpointRules::new(config);
        let resolver = resolver(&rules);
        let tls = trust::with(&config.ca_certificates)?;
        let builder = || {
            let builder = reqwest::Client::builder()
                .user_agent(concat!("evermint/", env!("CARGO_PKG_VERSION")))
                .no_proxy()
                .redirect(Policy::none())
                .retry(reqwest::retry::never())
                .http1_only()
                .pool_max_idle_per_host(0)
                .tcp_nodelay(true)
                .no_gzip()
                .no_brotli()
                .no_zstd()
                .no_deflate()
                .referer(false)
                .connect_timeout(Duration::from_millis(config.connect_timeout_ms));
            match &tls {
                None => builder,
                Some(tls) => builder.tls_backend_preconfigured(tls.clone()),
            }
        };
        let failed = |e: reqwest::Error| Error::Client(root_cause(&e));
        let direct = builder().dns_resolver(Arc::new(resolver.clone())).build();
        let through = |proxy: &Proxy| -> Result<_, Error> {
            let mut way = reqwest::Proxy::all(proxy.url()).map_err(failed)?;
            if let Some(credentials) = &proxy.credentials {
                let text = credentials.expose_str().unwrap_or_default();
                let (user, password) = text.split_once(':').unwrap_or((text, ""));
                way = way.basic_auth(user, password);
            }
            // The operator chose the proxy, so it may have any address.
            let client = builder().proxy(way).build().map_err(failed)?;
            Ok((proxy.clone(), client))
        };
        let proxied = config.proxies.all().into_iter().map(through);
        Ok(Self {
            client: direct.map_err(failed)?,
            proxied: proxied.collect::<Result<_, _>>()?,
            proxies: config.proxies.clone(),
            resolver,
            rules,
            limiters: IssuerLimiters::new(config),
            revocation_limiters: IssuerLimiters::new(config),
            explanation: None,
        })
    }

    /// The description of the first request.
    pub(crate) fn explanation(&self) -> Option<String> {
        let kept = self.explanation.as_ref()?;
        kept.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The client for an endpoint, and a text for errors.
    ///
    /// # Errors
    /// If the endpoint's name has an address that is not allowed. The proxy resolves the name again, and names that are
    /// unknown here are left to it.
    async fn way(
        &self,
        endpoint: &CheckedEndpoint,
    ) -> Result<(&reqwest::Client, String), NoAnswer> {
        let name = endpoint.url.host_str().unwrap_or_default();
        let Some(proxy) = self.proxies.of(name) else {
            return Ok((&self.client, endpoint.authority.clone()));
        };
        let looked_up = timeout(LOOKUP, self.resolver.refusal(name)).await;
        if let Ok(Some(refused)) = looked_up {
            return Err(unsent(refused.to_string()));
        }
        let client = self.proxied.iter().find(|(known, _)| known == proxy);
        let client = client.map_or(&self.client, |(_, client)| client);
        let way = format!(
            "{} through the proxy {}",
            endpoint.authority, proxy.authority
        );
        Ok((client, way))
    }

    /// The limiter of an endpoint's issuer; `None` if the endpoint is not allowed.
    pub(crate) fn limiter(&self, url: &str) -> Option<Arc<IssuerLimiter>> {
        let endpoint = self.rules.resolve_override(url).ok()?;
        Some(self.limiters.of(&endpoint.authority))
    }

    /// Waits until the issuer admits the request, unless it did so before the ticket.
    async fn permit(
        &self,
        deadline: &dyn MintDeadline,
        issuer: &str,
        is_revocation: bool,
    ) -> Result<IssuerPermit, NoAnswer> {
        let limiters = if is_revocation {
            &self.revocation_limiters
        } else {
            &self.limiters
        };
        let limiter = limiters.of(issuer);
        let admission = deadline
            .admission()
            .and_then(|a| a.downcast::<IssuerPermit>().ok());
        if let Some(permit) = admission.filter(|permit| permit.is_for(&limiter)) {
            return Ok(*permit);
        }
        // After a longer wait, too little time is left for the response, and a single-use token could be lost.
        let max_wait = deadline.remaining() / 2;
        match within_deadline(deadline, limiter.enter(max_wait)).await {
            Some(Ok(permit)) => Ok(permit),
            Some(Err(limited)) => Err(unsent_by_limit(issuer, limited)),
            None => Err(unsent(format!(
                "the deadline passed while the request waited for a free slot at {issuer}"
            ))),
        }
    }

    /// Sends a request at most once, and only before the deadline.
    pub async fn send(
        &self,
        deadline: &Arc<dyn MintDeadline>,
        request: IssuerRequest,
    ) -> Result<IssuerResponse, NoAnswer> {
        let endpoint = self
            .rules
            .resolve_override(&request.url)
            .map_err(NoAnswer::Refused)?;
        if let Some(kept) = &self.explanation {
            let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
            kept.get_or_insert_with(|| explain::describe(&request));
            return Err(unsent("the request was only described".to_owned()));
        }
        let issuer = endpoint.authority.clone();
        let permit = self
            .permit(&**deadline, &issuer, request.is_revocation)
            .await?;

        let Some(way) = within_deadline(&**deadline, self.way(&endpoint)).await else {
            return Err(unsent(format!(
                "the deadline passed before {issuer} was found"
            )));
        };
        let (client, issuer) = way?;
        let right = Arc::new(SendRight::default());
        let revoke = RevokeOnDrop(Arc::clone(&right));
        let mut exchange = pin!(exchange(client, endpoint, request, deadline, &right));
        let mut ended = within_deadline(&**deadline, exchange.as_mut()).await;
        if ended.is_none() && right.is_taken() {
            let deadline = ResponseDeadline(&**deadline);
            ended = within_deadline(&deadline, exchange.as_mut()).await;
        }
        if ended.is_none() && right.is_taken() {
            ended = timeout(LATE_ANSWER, exchange).await.ok();
        }
        drop(revoke);
        let is_unsent = right.revoke();
        match ended {
            Some(Ok(answer)) => {
                if answer.status.is_server_error() {
                    permit.failed();
                } else {
                    permit.succeeded();
                }
                Ok(answer)
            }
            Some(Err(error)) => match find_cause::<NotWritten>(&error) {
                Some(why) => Err(unsent(why.to_string())),
                None => {
                    permit.failed();
                    Err(describe(&issuer, &error, is_unsent))
                }
            },
            None if is_unsent => Err(unsent(format!(
                "the deadline passed before the request was written to {issuer}"
            ))),
            None => {
                permit.failed();
                Err(NoAnswer::Lost {
                    cause: format!("{issuer} did not answer before the deadline"),
                })
            }
        }
    }
}

async fn exchange(
    client: &reqwest::Client,
    endpoint: CheckedEndpoint,
    request: IssuerRequest,
    deadline: &Arc<dyn MintDeadline>,
    right: &Arc<SendRight>,
) -> Result<IssuerResponse, reqwest::Error> {
    let headers = request.headers;
    let wire = client.request(request.method, endpoint.url);
    let wire = match request.body {
        Some(body) => {
            let body = DeadlineBody::new(body, Arc::clone(deadline), Arc::clone(right));
            wire.body(reqwest::Body::wrap(body))
        }
        // Without a body, nothing checks the deadline before the write, so count the request as sent.
        None => {
            right.take();
            wire
        }
    };
    let mut response = wire.headers(headers).send().await?;
    let expected = response.content_length().unwrap_or(4096);
    let capacity = expected.min(ANSWER_MAX as u64) as usize;
    let mut body = Some(Zeroizing::new(Vec::with_capacity(capacity)));
    while let Some(chunk) = response.chunk().await? {
        body = body.take().and_then(|mut body| {
            append(&mut body, &chunk);
            (body.len() <= ANSWER_MAX).then_some(body)
        });
        // Some servers never end a response, or end it with an error.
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

/// Decompresses a body. Some issuers compress although the request does not allow it. `None` if the result is longer than
/// [`ANSWER_MAX`]; a damaged body stays as it is.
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

mod explain;
mod reach;
pub(crate) mod trust;

fn unsent(cause: String) -> NoAnswer {
    NoAnswer::Unsent {
        cause,
        retry_after: None,
        remedy: "",
    }
}

fn unsent_by_limit(issuer: &str, limited: LimitError) -> NoAnswer {
    let (cause, retry_after) = match limited {
        LimitError::Unavailable(wait) => (
            "did not answer the last requests, and is paused for a while",
            Some(wait),
        ),
        LimitError::RateLimited(wait) => (
            "has reached its rate limit (issuers.requests_per_minute)",
            Some(wait),
        ),
        LimitError::Busy => (
            "is busy with the maximum number of simultaneous requests (issuers.concurrency)",
            None,
        ),
    };
    NoAnswer::Unsent {
        cause: format!("{issuer} {cause}"),
        remedy: "",
        retry_after,
    }
}

/// Describes an error of the HTTP client. Its own text would contain the URL.
fn describe(issuer: &str, error: &reqwest::Error, is_unsent: bool) -> NoAnswer {
    if let Some(refused) = find_cause::<AddressRefused>(error) {
        return unsent(refused.to_string());
    }
    let (why, remedy) = if error.is_timeout() && error.is_connect() {
        ("the connection was not established in time".to_owned(), "")
    } else {
        trust::explain(root_cause(error))
    };
    if is_unsent {
        NoAnswer::Unsent {
            cause: format!("cannot reach {issuer}: {why}"),
            remedy,
            retry_after: None,
        }
    } else {
        NoAnswer::Lost {
            cause: format!("no complete response from {issuer}: {why}"),
        }
    }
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

    #[test]
    fn an_error_of_the_client_is_told_by_its_cause() {
        #[derive(Debug, thiserror::Error)]
        #[error("outer")]
        struct Outer(#[source] std::io::Error);
        let error = Outer(std::io::Error::other("the cause"));
        assert_eq!(root_cause(&error), "the cause");
    }

    struct Endless;

    impl MintDeadline for Endless {
        fn passed(&self) -> bool {
            false
        }
        fn remaining(&self) -> Duration {
            Duration::from_secs(60)
        }
    }

    #[tokio::test]
    async fn a_name_that_leads_inwards_is_not_connected_to() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let transport = Transport::with_resolver(&Config::default(), |rules| {
            CheckedResolver::new(
                rules.addresses.clone(),
                Arc::new(move |_| Box::pin(async move { Ok(vec![address]) })),
            )
        });
        let deadline: Arc<dyn MintDeadline> = Arc::new(Endless);
        let url = format!("https://idp.example:{}/token", address.port());
        let form = EncodedForm::new("client_credentials");
        let request = IssuerRequest::form(url, form);
        let sent = transport.unwrap().send(&deadline, request).await;
        let NoAnswer::Unsent { cause, .. } = sent.unwrap_err() else {
            panic!("nothing may be sent");
        };
        assert!(
            cause.contains("idp.example resolves to a loopback address"),
            "{cause}"
        );
        let connected = futures::poll!(std::pin::pin!(listener.accept()));
        assert!(connected.is_pending());
    }

    #[tokio::test]
    async fn a_proxy_is_not_asked_for_a_name_that_leads_inwards() {
        let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let rule = format!("http://{}", proxy.local_addr().unwrap());
        let config = Config {
            proxies: Proxies::new(&[rule.parse().unwrap()], None, |_| None).unwrap(),
            ..Config::default()
        };
        let transport = Transport::with_resolver(&config, |rules| {
            let inward = vec!["10.0.0.1:0".parse().unwrap()];
            CheckedResolver::new(
                rules.addresses.clone(),
                Arc::new(move |_| {
                    let inward = inward.clone();
                    Box::pin(async move { Ok(inward) })
                }),
            )
        });
        let deadline: Arc<dyn MintDeadline> = Arc::new(Endless);
        let request = IssuerRequest::form(
            "https://idp.example/token",
            EncodedForm::new("client_credentials"),
        );
        let sent = transport.unwrap().send(&deadline, request).await;
        let NoAnswer::Unsent { cause, .. } = sent.unwrap_err() else {
            panic!("nothing may be sent");
        };
        assert!(cause.contains("resolves to a private address"), "{cause}");
        assert!(futures::poll!(pin!(proxy.accept())).is_pending());
    }

    /// A name server that returns another address for each lookup. The client must connect to the address
    /// that was checked, so it may look up only once.
    #[tokio::test]
    async fn an_answer_that_changes_is_looked_up_once_and_checked_each_time() {
        let listen = |ip: &'static str, port: u16| tokio::net::TcpListener::bind((ip, port));
        let allowed = listen("127.0.0.1", 0).await.unwrap();
        let port = allowed.local_addr().unwrap().port();
        let inward = listen("127.0.0.2", port).await.unwrap();
        let (good, bad) = (allowed.local_addr().unwrap(), inward.local_addr().unwrap());
        let answers = [vec![good], vec![bad], vec![bad, good], vec![bad]];
        let asked = Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let counted = Arc::clone(&asked);
        let config = Config {
            allow_networks: vec!["127.0.0.1/32".parse().unwrap()],
            ..Config::default()
        };
        let transport = Transport::with_resolver(&config, |rules| {
            CheckedResolver::new(
                rules.addresses.clone(),
                Arc::new(move |_| {
                    let turn = counted.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
                    let answer = answers[turn].clone();
                    Box::pin(async move { Ok(answer) })
                }),
            )
        })
        .unwrap();
        for (turn, reaches) in [true, false, true, false].into_iter().enumerate() {
            let deadline: Arc<dyn MintDeadline> = Arc::new(Endless);
            let url = format!("https://idp.example:{port}/token");
            let request = IssuerRequest::form(url, EncodedForm::new("client_credentials"));
            let mut sending = pin!(transport.send(&deadline, request));
            tokio::select! {
                sent = &mut sending => assert!(!reaches, "{turn}: {sent:?}"),
                reached = allowed.accept() => assert!(reaches, "{turn}: {reached:?}"),
                inside = inward.accept() => panic!("{turn}: {inside:?} was reached"),
            }
            assert_eq!(asked.load(std::sync::atomic::Ordering::SeqCst), turn + 1);
        }
        let inside = futures::poll!(pin!(inward.accept()));
        assert!(inside.is_pending());
    }

    #[test]
    fn limits_of_zero_and_bad_certificates_are_refused() {
        let zero = Config {
            concurrency: 0,
            ..Config::default()
        };
        let error = Transport::new(&zero).unwrap_err().to_string();
        assert!(error.contains("issuers.concurrency"), "{error}");
        let bad = Config {
            ca_certificates: vec!["-----BEGIN CERTIFICATE-----\nxx\n".to_owned()],
            ..Config::default()
        };
        assert!(Transport::new(&bad).is_err());
    }
}
