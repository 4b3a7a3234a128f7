//! Puts real tokens into a request that goes through the proxy.
//!
//! The program writes a placeholder wherever it would write a token: in a header, in the URL, or
//! for some APIs in the body. To *resolve* a placeholder is to replace it with the current token.
//! The `Resolver` of `evermint-client` decides which placeholder may be resolved at which endpoint
//! and in which place. This file applies it to the parts of an HTTP request.

use bytes::Bytes;
use evermint_client::placeholder::{BodyFormat, ResolveError, Resolver};
use evermint_client::{AccessPolicy, Credential, Snapshot};
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri};

use crate::access::mcp::Messages;
use crate::access::{self, Content, read_code};
use crate::error_response::ErrorResponse;
use crate::model_api::json_object::JsonObject;
use crate::proxy::program_body::ProgramBody;
use crate::proxy::sigv4::Signature;
use crate::proxy::target::ProxyTarget;
use crate::proxy::token_fields::FieldFormat;
use crate::proxy::{confinement, hints, key_headers};
use crate::state::AgentState;
use crate::upstream::body;
use crate::upstream::body::{Body, BodyError, OutgoingBody, Recording, full};
use crate::upstream::echo::SentSecret;
use crate::upstream::exchange::SentToken;
use crate::upstream::first_token::is_pending;

/// A request with its placeholders. They are resolved each time that it is sent, so that a retry
/// gets a newer token.
pub(crate) struct OriginalRequest {
    /// With an absolute URL, and without `signature`.
    head: Request<()>,
    /// The AWS signature that the program made with placeholders. It is made again with the real
    /// keys.
    signature: Option<Signature>,
    body: OutgoingBody,
    /// All data of `body`, if the agent needs it.
    whole: Option<Bytes>,
    rewrite: Option<BodyRewrite>,
    /// The body, if it is a JSON object and may have to be checked by a rule.
    members: Option<JsonObject>,
    /// The MCP messages in the body, if a rule or the record of the call needs them.
    mcp: Option<Result<Messages, &'static str>>,
    /// Whether the agent has removed a credential of the program's own.
    pub(super) has_lost_credential: bool,
}

/// What the proxy needs from a body, apart from rules and placeholders.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WantedBody {
    No,
    /// The tools for the record, and the ids for the replies to a failure.
    McpMessages,
    /// The key that a program wants to exchange.
    Key,
}

/// Where a body may have placeholders.
enum BodyRewrite {
    /// In the whole body, if the provider's profile asks for that.
    Anywhere(BodyFormat),
    /// Only in the named fields in which the API takes its token.
    TokenFields(FieldFormat),
}

/// A request whose placeholders are resolved.
pub(crate) struct ResolvedRequest<'a> {
    pub(crate) request: Request<Body>,
    /// Whether the request contained placeholders.
    pub(crate) any: bool,
    /// The tokens that replaced them.
    pub(crate) tokens: Vec<SentToken<'a>>,
    /// Their values, so that the response can be searched for them.
    pub(crate) secrets: Vec<SentSecret>,
}

impl OriginalRequest {
    /// Prepares a request to `endpoint`: takes out an AWS signature, and buffers the body if it has
    /// to be rewritten, signed, or checked by an access rule, or if it is `wanted`.
    ///
    /// # Errors
    /// The error response if the request must not be forwarded.
    pub(super) async fn read(
        state: &AgentState,
        endpoint: &ProxyTarget,
        mut head: Request<()>,
        program_body: &mut ProgramBody,
        wanted: WantedBody,
    ) -> Result<Self, ErrorResponse> {
        let is_confined = confinement::applies(state, endpoint);
        let mut has_lost_credential = false;
        let (signature, rewrite, checks_bodies, checks_mcp) = {
            let snapshot = state.client.snapshot();
            let resolver = snapshot
                .resolver(&endpoint.host, endpoint.port, target(&head))?
                .with_newest_values();
            key_headers::normalize(&snapshot, &resolver, endpoint, head.headers_mut());
            let signature = Signature::take(&resolver, &mut head)?;
            if is_confined {
                has_lost_credential = confinement::remove_foreign_credentials(
                    state, &snapshot, &resolver, endpoint, &mut head,
                )?;
            }

            let path = head.uri().path();
            let checks_bodies = policies_at(&snapshot, endpoint)
                .any(|policy| !policy.models.is_empty() || read_code::needs_body(policy, path));
            let checks_mcp = policies_at(&snapshot, endpoint)
                .any(|policy| access::checks_mcp(policy, head.uri()));
            (
                signature,
                BodyRewrite::for_request(&resolver, head.headers()),
                checks_bodies,
                checks_mcp,
            )
        };

        // Rewriting anywhere and signing cannot work without the complete body. For rules and token
        // fields, the body is buffered only if it is within the limit.
        let is_needed = matches!(rewrite, Some(BodyRewrite::Anywhere(_)))
            || signature
                .as_ref()
                .is_some_and(|s| s.needs_body(head.headers()));
        let is_checked = checks_bodies
            && head.method() == Method::POST
            && !head.headers().contains_key(CONTENT_ENCODING);

        let records_tool = state.recorder.is_some() && wanted == WantedBody::McpMessages;
        let reads_mcp = checks_mcp || records_tool;

        let limits = &state.limits;
        let body = program_body.take();
        let is_wanted = wanted != WantedBody::No;
        let (body, whole) =
            if is_needed || is_wanted || is_checked || reads_mcp || rewrite.is_some() {
                let mut body = OutgoingBody::recording(body, limits.body_max);
                let whole = body
                    .whole()
                    .await
                    .map_err(|error| unreadable_body(&error))?;
                (body, whole)
            } else {
                (OutgoingBody::recording(body, limits.replay_max), None)
            };
        if let Some(whole) = &whole {
            *program_body = ProgramBody::Whole(whole.clone());
        }
        if is_needed && whole.is_none() {
            return Err(unreadable_body(&BodyError::TooLarge(limits.body_max)));
        }

        let members = match &whole {
            Some(json) if is_checked && !is_form(head.headers()) => {
                JsonObject::from_bytes(json).ok()
            }
            _ => None,
        };
        if is_confined
            && let (Some(BodyRewrite::TokenFields(format)), Some(whole)) = (&rewrite, &whole)
        {
            let snapshot = state.client.snapshot();
            let resolver = snapshot.resolver(&endpoint.host, endpoint.port, target(&head))?;
            if format.has_own_token(&resolver, whole) {
                return Err(confinement::foreign_credential(endpoint));
            }
        }

        let mcp = reads_mcp.then(|| match &whole {
            _ if head.headers().contains_key(CONTENT_ENCODING) => Err("the body is compressed"),
            Some(whole) => Messages::parse(head.headers(), whole),
            None => Err("the body is larger than the agent inspects"),
        });
        Ok(Self {
            has_lost_credential,
            members,
            mcp,
            head,
            signature,
            body,
            whole,
            rewrite,
        })
    }

    /// What the access rules get to see of the body.
    pub(crate) fn content(&self) -> Content<'_> {
        Content {
            members: self.members.as_ref(),
            is_routed: false,
            mcp: self.mcp.as_ref(),
        }
    }

    pub(crate) fn streamed(&self) -> Option<&Recording> {
        self.body.streamed()
    }

    /// Whether the request may have a placeholder of this credential. A placeholder contains the
    /// name of its variable, but Basic authentication hides that, so such a request always counts.
    pub(crate) fn names(&self, credential: Credential<'_>) -> bool {
        let headers = self.head.headers().values().map(HeaderValue::as_bytes);
        let mut parts = headers
            .chain([target(&self.head).as_bytes()])
            .chain(self.whole.as_deref());
        parts.any(|part| {
            let mut variables = credential.variables().iter();
            part.starts_with(b"Basic ")
                || variables.any(|v| memchr::memmem::find(part, v.key.as_bytes()).is_some())
        })
    }

    /// Resolves every placeholder.
    ///
    /// # Errors
    /// The error response if the request must not be forwarded.
    pub(crate) fn resolve<'a>(
        &self,
        snapshot: &'a Snapshot,
        endpoint: &ProxyTarget,
    ) -> Result<ResolvedRequest<'a>, ErrorResponse> {
        let target = target(&self.head);
        let resolver = snapshot
            .resolver(&endpoint.host, endpoint.port, target)?
            .with_newest_values();

        let signature = self.signature.as_ref();
        let keys = signature.map(|signature| signature.keys(snapshot, resolver.clone()));
        let keys = keys.transpose()?;

        let mut head = self.head.clone();
        let refused = |error| refusal(snapshot, error);
        let in_headers = key_headers::without_copies(endpoint, head.headers_mut(), |headers| {
            resolve_headers(snapshot, &resolver, headers)
        })?;
        let mut any = in_headers || keys.is_some();
        if let Some(resolved) = resolver.target(target).map_err(refused)? {
            any = true;
            let mut url = head.uri().clone().into_parts();
            url.path_and_query = Some(resolved.expose().try_into().map_err(|_| unfit())?);
            *head.uri_mut() = Uri::from_parts(url).map_err(|_| unfit())?;
        }

        let rewritten = match (&self.rewrite, &self.whole) {
            (Some(rewrite), Some(whole)) => rewrite.resolve(&resolver, whole).map_err(refused)?,
            _ => None,
        };
        any |= rewritten.is_some();
        let body = rewritten.clone().map(full).or_else(|| self.body.take());
        let mut request = head.map(|()| body.unwrap_or_else(body::empty));

        let mut secrets = resolver.into_released();
        let is_sent = |credential: &Credential<'_>| {
            let mut variables = credential.variables().iter();
            variables.any(|variable| secrets.iter().any(|(key, _)| *key == variable.key))
        };
        let mut credentials: Vec<_> = snapshot.credentials().filter(is_sent).collect();

        // Signing comes last, because the signature covers the resolved request.
        if let Some((signature, keys)) = signature.zip(keys) {
            let whole = rewritten.as_deref().or(self.whole.as_deref());
            request = signature.renew(&keys, request, whole)?;
            credentials.push(keys.credential);
            secrets.extend(keys.session_token);
        }

        let tokens = credentials.into_iter().map(|credential| {
            let binding = credential.endpoint(&endpoint.host, endpoint.port);
            SentToken::Placeholder(credential, binding.map_or(&[], |b| &b.refused_statuses))
        });
        Ok(ResolvedRequest {
            request,
            any,
            tokens: tokens.collect(),
            secrets,
        })
    }
}

impl BodyRewrite {
    fn for_request(resolver: &Resolver<'_>, headers: &HeaderMap) -> Option<Self> {
        let media = headers.get(CONTENT_TYPE)?.to_str().ok()?;
        if headers.contains_key(CONTENT_ENCODING) {
            return None;
        }
        match BodyFormat::of(media) {
            Some(format) if resolver.rewrites_body() => Some(Self::Anywhere(format)),
            _ if resolver.token_fields().is_empty() => None,
            _ => FieldFormat::from_content_type(media).map(Self::TokenFields),
        }
    }

    /// `None` if the body stays as it is.
    fn resolve(&self, resolver: &Resolver<'_>, body: &[u8]) -> Result<Option<Bytes>, ResolveError> {
        Ok(match self {
            Self::Anywhere(format) => {
                let resolved = resolver.body(*format, body)?;
                resolved.map(|resolved| Bytes::copy_from_slice(resolved.expose()))
            }
            Self::TokenFields(format) => format.resolve(resolver, body)?.map(Bytes::from),
        })
    }
}

/// The rules of the credentials that are bound to `endpoint`.
fn policies_at<'a>(
    snapshot: &'a Snapshot,
    endpoint: &'a ProxyTarget,
) -> impl Iterator<Item = &'a AccessPolicy> {
    endpoint
        .credentials(snapshot)
        .filter_map(Credential::access)
}

/// Whether a server may read a body as a form, even if it is also valid JSON.
fn is_form(headers: &HeaderMap) -> bool {
    let mut types = headers.get_all(CONTENT_TYPE).iter();
    let json = ["application/json", "application/vnd.git-lfs+json"];
    types.any(|media| {
        !json
            .iter()
            .any(|json| media.as_bytes().starts_with(json.as_bytes()))
    })
}

fn target(head: &Request<()>) -> &str {
    head.uri()
        .path_and_query()
        .map_or("/", PathAndQuery::as_str)
}

/// Resolves the placeholders in header values, and returns whether there were any.
fn resolve_headers(
    snapshot: &Snapshot,
    resolver: &Resolver<'_>,
    headers: &mut HeaderMap,
) -> Result<bool, ErrorResponse> {
    let mut any = false;
    for name in headers.keys() {
        resolver.verbatim(name.as_str().as_bytes())?;
    }

    for (name, value) in headers.iter_mut() {
        let resolved = resolver.header(name.as_str(), value.as_bytes());
        if let Some(resolved) = resolved.map_err(|error| refusal(snapshot, error))? {
            any = true;
            *value = HeaderValue::from_bytes(resolved.expose()).map_err(|_| unfit())?;
            value.set_sensitive(true);
        }
    }
    Ok(any)
}

/// The response for a placeholder that cannot be resolved. It says what the user can do: log in,
/// repair the credential, or use another host.
pub(super) fn refusal(snapshot: &Snapshot, error: ResolveError) -> ErrorResponse {
    let (ResolveError::Unresolved { key } | ResolveError::WrongEndpoint { key }) = &error else {
        return error.into();
    };
    let has_variable = |c: &Credential<'_>| c.variables().iter().any(|v| v.key == *key);
    let credential = snapshot.credentials().find(has_variable);

    let is_unresolved = matches!(error, ResolveError::Unresolved { .. });
    let mut unusable = None;
    let hint = match credential {
        Some(credential) if is_unresolved => {
            if let Some(login) = credential.login_required() {
                return ErrorResponse::login_required(login);
            }
            unusable = credential.token().usable().err();
            Some(match &unusable {
                Some(cause) => cause.to_string(),
                None => "its credential is usable, so the program may have kept this placeholder \
                         from an earlier run"
                    .to_owned(),
            })
        }
        Some(credential) => Some(hints::endpoints(credential)),
        None if is_unresolved => None,
        None => Some("its provider is not attached".to_owned()),
    };

    let mut response = ErrorResponse::from(error).caused_by(unusable.as_ref());
    if let Some(hint) = hint {
        response.message = format!("{}: {hint}", response.message);
    }

    // A user's task can start while their login is pending. Other programs rely on status 500.
    if snapshot.user().is_some() && unusable.as_ref().is_some_and(is_pending) {
        return ErrorResponse::temporary(response.reason, response.message);
    }
    response
}

impl From<ResolveError> for ErrorResponse {
    fn from(error: ResolveError) -> Self {
        let status =
            StatusCode::from_u16(error.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self::new(status, error.reason(), error.to_string())
    }
}

fn unfit() -> ErrorResponse {
    let text = "a value contains characters that are not allowed in the place of its placeholder";
    ErrorResponse::new(StatusCode::INTERNAL_SERVER_ERROR, "credential_unfit", text)
}

pub(super) fn unreadable_body(error: &BodyError) -> ErrorResponse {
    let status = match error {
        BodyError::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
        BodyError::OverQuota => StatusCode::TOO_MANY_REQUESTS,
        BodyError::Broken(_) => StatusCode::BAD_REQUEST,
    };
    ErrorResponse::new(
        status,
        "unreadable-body",
        format!("the body cannot be read: {error}"),
    )
}
