//! Signs requests to AWS again
//! ([Signature Version 4](https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv.html)).
//!
//! A program under the agent has only placeholders for its keys. Replacing those is not enough for
//! AWS, because the secret key is never sent, but only used to sign. So the agent removes the SDK's
//! signature (`take`), finds the real keys (`keys`), and signs for the same time, region, service
//! and headers (`renew`).

mod chunks;

use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{
    PercentEncodingMode, SignableBody, SignableRequest, SignatureLocation, SigningSettings,
    UriPathNormalizationMode, sign,
};
use aws_sigv4::sign::v4;
use chunks::{ChunkSigner, SignedChunks};
use evermint_client::placeholder::{ResolveError, Resolver};
use evermint_client::{Credential, Snapshot};
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderMap, Request, StatusCode, Uri};
use http_body_util::BodyExt as _;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use percent_encoding::percent_decode_str;

use crate::error_response::ErrorResponse;
use crate::upstream::body::{Body, BoxError};
use crate::upstream::echo::SentSecret;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// The header with the hash of the body, or the name of another form of payload.
const PAYLOAD: &str = "x-amz-content-sha256";
/// The prefix for payloads that are signed chunk by chunk.
const SIGNED_CHUNKS: &str = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD";
/// The query parameters of a presigned URL that signing sets.
const PRESIGNED: [&str; 7] = [
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-Security-Token",
    "X-Amz-Signature",
    "X-Amz-SignedHeaders",
];
/// Headers that the agent may change after signing.
const NOT_SIGNED: [&str; 3] = ["accept-encoding", "traceparent", "tracestate"];

/// What a program has signed with a placeholder.
#[derive(Debug)]
pub(crate) struct Signature {
    /// The placeholder of the access key id.
    key_id: String,
    region: String,
    service: String,
    /// The names of the signed headers, with `;` between them.
    headers: String,
    time: Timestamp,
    /// The lifetime of a presigned URL; `None` for a signature in `Authorization`.
    expires: Option<Duration>,
}

/// The live keys of a provider.
pub(crate) struct Keys<'a> {
    /// The credential that has the access key id.
    pub(crate) credential: Credential<'a>,
    pub(crate) session_token: Option<SentSecret>,
    values: Credentials,
}

impl Signature {
    /// Removes a signature that was made with a placeholder from a request.
    ///
    /// # Errors
    /// The error response if the agent cannot make a signature of this kind.
    pub(crate) fn take(
        resolver: &Resolver<'_>,
        head: &mut Request<()>,
    ) -> Result<Option<Self>, ErrorResponse> {
        // `verbatim` refuses any text that contains a placeholder.
        let is_placeholder = |text: &str| resolver.verbatim(text.as_bytes()).is_err();
        let header = |name: &str| head.headers().get(name)?.to_str().ok();
        let query = head.uri().query().unwrap_or_default();
        let parameter = |name: &str| {
            let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
            let (_, value) = pairs.find(|(other, _)| *other == name)?;
            Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
        };

        let authorization = header(AUTHORIZATION.as_str());
        let signature = match authorization.filter(|v| v.starts_with("AWS") && is_placeholder(v)) {
            Some(value) => Self::from_header(value, header("x-amz-date")),
            None if parameter("X-Amz-Credential").is_some_and(|v| is_placeholder(&v)) => {
                Self::from_query(parameter)
            }
            // Version 2, which boto3 uses for some presigned URLs.
            None if parameter("AWSAccessKeyId").is_some_and(|v| is_placeholder(&v)) => None,
            None => return Ok(None),
        };
        let signature = signature.ok_or_else(|| {
            unsupported(
                "it is not Signature Version 4; choose that in the program (in boto3: \
                 Config(signature_version=\"s3v4\"))",
            )
        })?;

        let has_signatures = |payload: &str| payload.starts_with("STREAMING-AWS4");
        if header(PAYLOAD).is_some_and(|p| has_signatures(p) && !p.starts_with(SIGNED_CHUNKS)) {
            return Err(unsupported("its body is a stream of signed events"));
        }

        if signature.expires.is_some() {
            *head.uri_mut() = without_signature(head.uri())?;
        }
        head.headers_mut().remove(AUTHORIZATION);
        head.headers_mut().remove("x-amz-security-token");
        Ok(Some(signature))
    }

    fn from_header(value: &str, time: Option<&str>) -> Option<Self> {
        let fields = value.strip_prefix(ALGORITHM)?.strip_prefix(' ')?;
        let field = |name: &str| fields.split(',').find_map(|f| f.trim().strip_prefix(name));
        Self::new(field("Credential=")?, field("SignedHeaders=")?, time, None)
    }

    fn from_query(parameter: impl Fn(&str) -> Option<String>) -> Option<Self> {
        parameter("X-Amz-Algorithm").filter(|name| name == ALGORITHM)?;
        let expires = Duration::from_secs(parameter("X-Amz-Expires")?.parse().ok()?);
        Self::new(
            &parameter("X-Amz-Credential")?,
            &parameter("X-Amz-SignedHeaders")?,
            Some(&parameter("X-Amz-Date")?),
            Some(expires),
        )
    }

    fn new(
        credential: &str,
        headers: &str,
        time: Option<&str>,
        expires: Option<Duration>,
    ) -> Option<Self> {
        let scope: Vec<_> = credential.split('/').collect();
        let [key_id, _, region, service, "aws4_request"] = scope[..] else {
            return None;
        };

        // SDKs correct for clock skew, so their time is preferred to the agent's.
        let time = match time {
            Some(text) => {
                let time = DateTime::strptime(TIME_FORMAT, text).ok()?;
                time.to_zoned_datetime(TimeZone::UTC).ok()?.timestamp()
            }
            None => Timestamp::now(),
        };
        (time >= Timestamp::UNIX_EPOCH).then(|| Self {
            key_id: key_id.to_owned(),
            region: region.to_owned(),
            service: service.to_owned(),
            headers: headers.to_owned(),
            time,
            expires,
        })
    }

    /// S3 signs paths as they are sent, and presigns no body.
    fn is_for_s3(&self) -> bool {
        matches!(
            self.service.as_str(),
            "s3" | "s3-object-lambda" | "s3-outposts" | "s3express"
        )
    }

    /// Whether the agent has to hash the whole body before it can sign.
    pub(crate) fn needs_body(&self, headers: &HeaderMap) -> bool {
        let is_presigned_for_s3 = self.expires.is_some() && self.is_for_s3();
        !headers.contains_key(PAYLOAD) && !is_presigned_for_s3
    }

    /// The real keys that the placeholder of the access key id stands for. Fails unless `resolver`
    /// allows it at this endpoint.
    pub(crate) fn keys<'a>(
        &self,
        snapshot: &'a Snapshot,
        resolver: Resolver<'_>,
    ) -> Result<Keys<'a>, ErrorResponse> {
        resolver.header(AUTHORIZATION.as_str(), self.key_id.as_bytes())?;
        let (variable, _) = resolver
            .into_released()
            .pop()
            .ok_or(ResolveError::Misplaced)?;

        let no_keys = || {
            unsupported(&format!(
                "{variable} is not the access key id of a key pair"
            ))
        };
        let prefix = variable.strip_suffix("ACCESS_KEY_ID").ok_or_else(no_keys)?;
        let owner = |name: &str| {
            let mut credentials = snapshot.credentials();
            credentials.find(|c| c.variables().iter().any(|v| v.key == name))
        };
        let credential = owner(&variable).ok_or_else(no_keys)?;

        // All values are from one snapshot and one provider, so they belong together.
        let value = |end: &str| {
            let key = format!("{prefix}{end}");
            let Some(owner) = owner(&key).filter(|c| c.provider() == credential.provider()) else {
                return Ok(None);
            };
            match owner.token().output(&key).and_then(|v| v.expose_str()) {
                Some(text) => Ok(Some(text)),
                None => Err(super::placeholder::refusal(
                    snapshot,
                    ResolveError::Unresolved { key },
                )),
            }
        };
        let key_id = value("ACCESS_KEY_ID")?.ok_or_else(no_keys)?;
        let secret = value("SECRET_ACCESS_KEY")?.ok_or_else(no_keys)?;
        let token = value("SESSION_TOKEN")?;

        Ok(Keys {
            credential,
            session_token: token.map(|token| (format!("{prefix}SESSION_TOKEN"), token.into())),
            values: Credentials::new(key_id, secret, token.map(Into::into), None, "evermint"),
        })
    }

    /// Signs a request with an absolute URL. `body` is required if [`Self::needs_body`].
    pub(crate) fn renew(
        &self,
        keys: &Keys<'_>,
        request: Request<Body>,
        body: Option<&[u8]>,
    ) -> Result<Request<Body>, ErrorResponse> {
        // The library traces requests with their headers, and its errors may quote them.
        let signed = tracing::dispatcher::with_default(&tracing::Dispatch::none(), || {
            self.sign(&keys.values, request, body)
        });
        signed.map_err(|_| unsupported("one of its signed headers is invalid"))
    }

    fn system_time(&self) -> SystemTime {
        // `new` admits no time before the epoch.
        SystemTime::UNIX_EPOCH + self.time.as_duration().unsigned_abs()
    }

    fn settings(&self) -> SigningSettings {
        let mut settings = SigningSettings::default();
        if self.is_for_s3() {
            settings.percent_encoding_mode = PercentEncodingMode::Single;
            settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        }
        if self.expires.is_some() {
            settings.signature_location = SignatureLocation::QueryParams;
            settings.expires_in = self.expires;
        }
        settings
    }

    fn sign(
        &self,
        keys: &Credentials,
        mut request: Request<Body>,
        body: Option<&[u8]>,
    ) -> Result<Request<Body>, BoxError> {
        let identity = keys.clone().into();
        let parameters = v4::SigningParams::builder()
            .identity(&identity)
            .region(&self.region)
            .name(&self.service)
            .time(self.system_time())
            .settings(self.settings())
            .build()?
            .into();

        let mut headers = Vec::new();
        for (name, value) in request.headers() {
            let is_signed = name == HOST || self.headers.split(';').any(|n| name == n);
            if is_signed && !NOT_SIGNED.contains(&name.as_str()) {
                headers.push((name.as_str(), std::str::from_utf8(value.as_bytes())?));
            }
        }

        let named = request.headers().get(PAYLOAD).map(|value| value.to_str());
        let named = named.transpose()?;
        let has_signed_chunks = named.is_some_and(|name| name.starts_with(SIGNED_CHUNKS));
        let payload = match (named, body) {
            (Some(name), _) => SignableBody::Precomputed(name.to_owned()),
            (None, Some(body)) if self.needs_body(request.headers()) => SignableBody::Bytes(body),
            (None, _) => SignableBody::UnsignedPayload,
        };

        let method = request.method().as_str();
        let url = request.uri().to_string();
        let signable = SignableRequest::new(method, url, headers.into_iter(), payload)?;
        let (instructions, seed) = sign(signable, &parameters)?.into_parts();
        instructions.apply_to_request_http1x(&mut request);

        if !has_signed_chunks {
            return Ok(request);
        }
        let signer = ChunkSigner::new(self, keys.secret_access_key(), seed);
        Ok(request.map(|body| SignedChunks::new(body, signer).boxed_unsync()))
    }
}

/// Removes the signing parameters from a presigned URL.
fn without_signature(uri: &Uri) -> Result<Uri, ErrorResponse> {
    let query = uri.query().unwrap_or_default();
    let is_kept = |pair: &&str| !PRESIGNED.contains(&pair.split('=').next().unwrap_or(""));
    let kept: Vec<_> = query.split('&').filter(is_kept).collect();

    let url = uri.to_string();
    let url = format!("{}?{}", url.split('?').next().unwrap_or(""), kept.join("&"));
    url.trim_end_matches('?')
        .parse()
        .map_err(|_| unsupported("its URL is invalid"))
}

fn unsupported(problem: &str) -> ErrorResponse {
    let text = format!(
        "cannot sign this request for AWS, because {problem}; as a last resort, start the agent with --metadata aws, so that the program signs with live keys"
    );
    ErrorResponse::new(StatusCode::BAD_REQUEST, "signature-unsupported", text)
}

#[cfg(test)]
mod tests;
