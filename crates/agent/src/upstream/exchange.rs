//! Sends a program's request, with real tokens in it, to an upstream API, and turns the API's
//! answer into the program's response.
//!
//! Both of the agent's paths end here. A call to a model gets its token from a route. A request to
//! the proxy gets its tokens by replacing placeholders. For both, `Exchange::send` checks the
//! access rules, applies the time limits, and keeps the tokens out of the response. If the API
//! refuses a token, it asks the cluster for a new one, and has the caller send the request again.

use std::sync::Arc;
use std::time::Duration;

use evermint_client::{AccessPolicy, Auth, Credential, Route, Snapshot, Token};
use evermint_metrics::Counted;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri, Version};
use http_body::Body as _;

use crate::access::{self, AccessRequest, Content, read_code};
use crate::config::EchoedTokens;
use crate::error_response::ErrorResponse;
use crate::quota::Slot;
use crate::state::AgentState;
use crate::telemetry::call_record::{CallRecord, Delivery};
use crate::telemetry::call_span::CallSpan;
use crate::telemetry::usage::uses_tokens;
use crate::upstream::body::{Body, Recording};
use crate::upstream::echo::{self, EchoDetector, SentSecret};
use crate::upstream::lease::{self, Lease};
use crate::upstream::refusal::{Refusal, RefusalSigns};
use crate::upstream::rejected_token::RejectedToken;
use crate::upstream::response_body::ResponseBody;
use crate::upstream::time_limits::TimeLimits;
use crate::upstream::upgrade::Upgrade;
use crate::upstream::{
    self, PlainConnection, Protocol, UpstreamFailure, body, expect, explain, first_token, lfs,
    refusal, strip, upgrade, working_key,
};
use crate::vendor;

/// The pause before a *young* token is sent again: one that an API may have refused only because it
/// does not know it yet.
const YOUNG_TOKEN_PAUSE: Duration = Duration::from_secs(1);

/// How often a request is sent again after a server has refused its stream.
const UNPROCESSED_RETRIES_MAX: u8 = 3;

/// One request of a program, with its attempts.
pub(crate) struct Exchange<'a> {
    state: &'a Arc<AgentState>,
    /// As the program sent it.
    head: &'a Parts,
    record: &'a mut CallRecord,
    limits: TimeLimits,
    /// Moves into the response, so the call counts as running until that ends.
    running: Option<(Counted, CallSpan)>,
    /// Whether a new token has been requested for this call already.
    was_refused: bool,
    /// How often the request was sent again because it did not reach the API.
    transport_retries: u8,
}

/// A request with live tokens and without hop-by-hop headers.
pub(crate) struct Attempt<'a> {
    pub(crate) request: Request<Body>,
    pub(crate) protocol: Protocol,
    pub(crate) tokens: &'a [SentToken<'a>],
    /// The secret values in the request, which must not appear in the response.
    pub(crate) secrets: Vec<SentSecret>,
    /// What the access rules get to see of the body.
    pub(crate) content: Content<'a>,
    /// The source of the request's body, unless that is in memory.
    pub(crate) streamed: Option<&'a Recording>,
    /// The connection to use instead of a pooled one.
    pub(crate) connection: Option<PlainConnection>,
}

/// A token in a request.
#[derive(Clone, Copy)]
pub(crate) enum SentToken<'a> {
    Route(Route<'a>),
    /// With the statuses by which its endpoint may refuse it.
    Placeholder(Credential<'a>, &'a [u16]),
}

impl<'a> SentToken<'a> {
    /// The name of the provider, and the token.
    fn source(self) -> (&'a str, Token<'a>) {
        match self {
            Self::Route(route) => (route.provider(), route.token()),
            Self::Placeholder(credential, _) => (credential.provider(), credential.token()),
        }
    }

    fn access(self) -> Option<&'a AccessPolicy> {
        match self {
            Self::Route(route) => route.access(),
            Self::Placeholder(credential, _) => credential.access(),
        }
    }

    /// The responses by which the token's API says that it refuses a token.
    fn signs(self, snapshot: &'a Snapshot) -> RefusalSigns<'a> {
        RefusalSigns {
            rules: snapshot.refusals(self.source().0),
            statuses: match self {
                Self::Route(_) => &[],
                Self::Placeholder(_, statuses) => statuses,
            },
        }
    }

    fn rejected(self) -> RejectedToken {
        match self {
            Self::Route(route) => RejectedToken::from_route(route),
            Self::Placeholder(credential, _) => RejectedToken::from_credential(credential),
        }
    }
}

impl<'a> Exchange<'a> {
    /// Starts the time of the call, which is `route_timeout` if there is one.
    pub(crate) fn begin(
        state: &'a Arc<AgentState>,
        head: &'a Parts,
        record: &'a mut CallRecord,
        route_timeout: Option<Duration>,
    ) -> Self {
        let span = CallSpan::begin(state.spans.as_ref(), &head.method, &head.headers);
        Self {
            state,
            head,
            record,
            limits: TimeLimits::begin(&state.limits, route_timeout),
            running: Some((Counted::new(&state.metrics.in_flight), span)),
            was_refused: false,
            transport_retries: 0,
        }
    }

    pub(crate) fn record(&mut self) -> &mut CallRecord {
        self.record
    }

    /// The program's version of HTTP.
    pub(crate) fn version(&self) -> Version {
        self.head.version
    }

    /// Reads the program's body within the time of the call.
    pub(crate) async fn in_time<T>(
        &self,
        reading: impl Future<Output = T>,
    ) -> Result<T, ErrorResponse> {
        self.limits.read_body(reading).await
    }

    /// Waits, within the time of the call, while `lacks_token` says that the cluster is about to
    /// supply a needed token.
    pub(crate) async fn wait_for_token(&self, lacks_token: impl Fn(&Snapshot) -> bool) {
        if lacks_token(&self.state.client.snapshot()) {
            let deadline = self.limits.deadline();
            Box::pin(first_token::wait(
                &self.state.client,
                self.state.limits.rotation,
                deadline,
                lacks_token,
            ))
            .await;
        }
    }

    /// Sends an attempt. Returns the program's response, or `None` if the caller has to send
    /// another attempt with the current tokens. `failed` describes why there is no answer.
    pub(crate) async fn send(
        &mut self,
        attempt: Attempt<'_>,
        failed: impl FnOnce(&UpstreamFailure) -> ErrorResponse,
    ) -> Result<Option<Response<Body>>, ErrorResponse> {
        let (state, tokens, streamed) = (self.state, attempt.tokens, attempt.streamed);
        let upgrade = Upgrade::from_request(self.head);
        self.describe(&attempt);
        self.check_rules(&attempt, upgrade.is_some())?;
        let mut request = self.framed(attempt.request, attempt.protocol, upgrade.as_ref());
        // A token with access rules must not reach the program even in a large compressed response,
        // because it could then make any request without the agent.
        let mut policies = tokens.iter().filter_map(|t| t.access());
        let has_rules = policies.any(access::is_enforced);

        // A route's secret headers, such as the key of a model gateway, do not expire. They are
        // overwritten wherever a response quotes them.
        let has_secret_headers =
            matches!(tokens, [SentToken::Route(route)] if !route.credential_headers().is_empty());
        let treatment = if has_rules || has_secret_headers {
            EchoedTokens::Block
        } else {
            state.echoed_tokens
        };
        let mut echoes = EchoDetector::new(
            &state.metrics.echoed,
            treatment,
            &mut request,
            attempt.secrets,
        );
        if has_secret_headers {
            echoes.mask();
        }

        let hides_lfs_logins = !tokens.is_empty() && read_code::is_lfs_batch(request.uri().path());
        if hides_lfs_logins {
            echo::refuse_compression(&mut request);
        }

        let uri = request.uri().clone();
        if let Some((_, span)) = &mut self.running {
            span.add_to(request.headers_mut());
            span.sent(&uri, tokens.first().map(|token| token.source()));
        }

        // The lease aborts the call, including an upload, if the sandbox loses access to one of
        // these providers.
        let lease = (!tokens.is_empty())
            .then(|| Lease::new(&state.client, tokens.iter().map(|t| t.source().0)));
        if let Some(lease) = lease.as_ref().filter(|_| streamed.is_some()) {
            request = request.map(|body| lease.clone().guard(body));
        }
        let is_young = tokens
            .iter()
            .any(|t| matches!(t, SentToken::Placeholder(c, _) if c.is_too_young()));
        let answer = {
            let calling = std::pin::pin!(async {
                self.record.set_delivery(Delivery::Unanswered);
                match attempt.connection {
                    Some(connection) => Box::pin(upstream::call_over(connection, request)).await,
                    None => state.upstream().call(request).await,
                }
            });
            tokio::select! {
                biased;
                ended = lease::ended(lease.as_ref()) => return Err(ended),
                answer = self.limits.within(calling) => answer,
            }
        };
        if let Some((_, span)) = &mut self.running {
            span.answered(answer.as_ref().ok().and_then(|answer| answer.as_ref().ok()));
        }
        let mut answer = match answer {
            Ok(Ok(answer)) => ResponseBody::wrap(answer, uri, self.limits),
            Ok(Err(failure)) => {
                if self.retries_after(&failure, tokens) && streamed.is_none_or(Recording::rewind) {
                    state.metrics.retried.inc();
                    return Ok(None);
                }

                return Err(failed(&failure));
            }
            Err(why) => {
                let text = format!("{} did not answer in time: {why}", echoes.host());
                let status = StatusCode::GATEWAY_TIMEOUT;
                return Err(ErrorResponse::new(status, "upstream-late", text));
            }
        };
        self.record
            .set_delivery(Delivery::Answered(answer.status()));
        if tokens.is_empty() && matches!(answer.status().as_u16(), 401 | 403) {
            explain::missing_token(state, self.record, &self.head.headers, answer.body().uri());
        }

        let refusals = self.refusals(&mut answer, tokens, &echoes).await;
        if !refusals.is_empty() {
            Box::pin(hide_tokens(&mut answer, &mut echoes)).await;
            if Box::pin(self.renew(&refusals, streamed, is_young)).await {
                state.metrics.retried.inc();
                self.record
                    .decide(|| "sent again after a refused token".to_owned());
                return Ok(None);
            }
            for (token, refusal) in &refusals {
                explain::refused_token(state, self.record, token, *refusal);
            }
        }
        if hides_lfs_logins && answer.status().is_success() {
            Box::pin(lfs::hide_logins(&mut answer, echoes.host())).await?;
        }
        if echoes.replaces() && answer.status() != StatusCode::SWITCHING_PROTOCOLS {
            echoes.use_placeholders(Some(state.client.snapshot()));
            replace_in_small_text(&mut answer, &echoes).await;
        }
        state.metrics.answered.inc();
        self.respond(answer, tokens, upgrade, echoes, lease)
            .map(Some)
    }

    /// Records a failed attempt, and returns whether to make another. Only a request that
    /// certainly had no effect is sent again.
    fn retries_after(&mut self, failure: &UpstreamFailure, tokens: &[SentToken<'_>]) -> bool {
        let retries_max = match failure {
            UpstreamFailure::Broken(_) => return false,
            UpstreamFailure::Unprocessed(_) => UNPROCESSED_RETRIES_MAX,
            UpstreamFailure::Unreachable(_) if matches!(tokens, [SentToken::Route(_)]) => 1,
            UpstreamFailure::Unreachable(_) => 0,
        };

        self.record.set_delivery(Delivery::NotSent);
        self.transport_retries += 1;
        self.transport_retries <= retries_max
    }

    /// Notes the host, the path, the provider and the model of an attempt in the record of the
    /// call.
    fn describe(&mut self, attempt: &Attempt<'_>) {
        let Some(first) = attempt.tokens.first() else {
            return;
        };
        let (uri, (provider, token)) = (attempt.request.uri(), first.source());
        // The program's path has placeholders where the upstream's has secrets.
        let path = match first {
            SentToken::Route(route) if !matches!(route.auth(), Auth::Path { .. }) => uri.path(),
            SentToken::Route(_) | SentToken::Placeholder(..) => self.head.uri.path(),
        };
        self.record
            .set_host(uri.host().unwrap_or_default(), uri.port_u16());
        self.record.set_path(path, &attempt.secrets);
        self.record.set_token(provider, token);
        if let SentToken::Route(route) = first {
            self.record.decide(|| format!("route {}", route.name()));
            if attempt.content.is_routed {
                self.record.decide(|| format!("model {}", route.model()));
            }
        }

        // A WebSocket begins with GET. Its messages are not read, so the record shows that its
        // usage is unknown.
        let sends_input =
            self.head.method == Method::POST || self.head.headers.contains_key(UPGRADE);
        if sends_input && uses_tokens(uri.path(), attempt.content.is_routed) {
            let model = match first {
                SentToken::Route(route) if attempt.content.is_routed => {
                    Some(route.model().to_owned())
                }
                _ => {
                    access::models::in_path(path).or_else(|| attempt.content.members?.text("model"))
                }
            };
            self.record.expect_usage(model.as_deref());
        }
    }

    /// Checks the access rules of each token in a request. Any violation is recorded, and an
    /// enforced one refuses the request.
    fn check_rules(
        &mut self,
        attempt: &Attempt<'_>,
        is_upgrade: bool,
    ) -> Result<(), ErrorResponse> {
        let request = AccessRequest {
            method: attempt.request.method(),
            uri: attempt.request.uri(),
            headers: attempt.request.headers(),
            is_upgrade,
            content: attempt.content,
        };
        for sent in attempt.tokens {
            let (provider, token) = sent.source();
            let Some(policy) = sent.access() else {
                self.record.decide(|| "no rules".to_owned());
                continue;
            };
            let Some(violation) = access::check(policy, &request) else {
                self.record.decide(|| "allowed by its rules".to_owned());
                continue;
            };

            self.record.set_token(provider, token);
            explain::violation(self.state, self.record, provider, &request, &violation);
            if !violation.is_audit {
                let what = if is_upgrade {
                    "this WebSocket"
                } else {
                    "this request"
                };
                return Err(violation.refusal(provider, what));
            }
        }
        Ok(())
    }

    /// Gives a request the framing and the upgrade that the program chose, and selects its HTTP
    /// version. Also adds the headers that its vendor needs beside the token.
    fn framed(
        &self,
        mut request: Request<Body>,
        protocol: Protocol,
        upgrade: Option<&Upgrade>,
    ) -> Request<Body> {
        let protocol = upgrade.map_or(protocol, |_| Protocol::Http1Verbatim);
        request.extensions_mut().insert(protocol);
        vendor::host::complete_headers(&mut request);
        let length = request.body().size_hint().exact();
        let (sent, headers) = (&self.head.headers, request.headers_mut());
        if let Some(upgrade) = upgrade {
            upgrade.request(headers);
        }
        if sent.contains_key(TRANSFER_ENCODING) {
            headers.remove(CONTENT_LENGTH);
            if protocol == Protocol::Http1Verbatim {
                for coding in sent.get_all(TRANSFER_ENCODING) {
                    headers.append(TRANSFER_ENCODING, coding.clone());
                }
            }
        } else if let Some(length) = length.filter(|_| sent.contains_key(CONTENT_LENGTH)) {
            headers.insert(CONTENT_LENGTH, length.into());
        }
        match protocol {
            Protocol::Http1Verbatim => expect::wait_for_continue(request),
            Protocol::Http1 | Protocol::Negotiated | Protocol::Http2 => request,
        }
    }

    /// The tokens that `answer` refuses.
    async fn refusals(
        &self,
        answer: &mut Response<ResponseBody>,
        tokens: &[SentToken<'_>],
        echoes: &EchoDetector,
    ) -> Vec<(RejectedToken, Refusal)> {
        let (snapshot, status) = (self.state.client.snapshot(), answer.status());
        let needs_body =
            (tokens.iter()).any(|t| t.signs(&snapshot).need_body(status, answer.headers()));
        let body = if needs_body {
            Box::pin(text(answer)).await
        } else {
            None
        };
        let refusals = tokens.iter().filter_map(|token| {
            let signs = token.signs(&snapshot);
            let refusal = signs.judge(status, answer.headers(), body.as_deref())?;
            Some((token.rejected().at(answer.body().uri()), refusal))
        });
        let refusals: Vec<_> = refusals.collect();

        if refusals.is_empty() && (status.is_success() || status == StatusCode::SWITCHING_PROTOCOLS)
        {
            self.report_success(&snapshot, tokens, answer.body().uri(), echoes);
        }
        refusals
    }

    /// Ends the warnings about those of `tokens` that count as refused.
    fn report_success(
        &self,
        snapshot: &Snapshot,
        tokens: &[SentToken<'_>],
        url: &Uri,
        echoes: &EchoDetector,
    ) {
        for sent in tokens {
            let (provider, token) = sent.source();
            if !snapshot.is_refused(provider, token.key()) {
                continue;
            }

            let may_be_public = self.head.method.is_safe()
                && !self.head.headers.contains_key(UPGRADE)
                && !echoes.is_in(url.path().as_bytes());
            working_key::report(self.state, sent.rejected(), may_be_public.then_some(url));
        }
    }

    /// Reports refused tokens to the cluster, and waits for new ones. A young token is only given
    /// time instead. Returns whether to send the request again, which requires that the API has not
    /// acted on it and that its body is still available.
    async fn renew(
        &mut self,
        refusals: &[(RejectedToken, Refusal)],
        streamed: Option<&Recording>,
        is_young: bool,
    ) -> bool {
        let state = self.state;
        let is_about_token = |(_, refusal): &&(_, Refusal)| *refusal != Refusal::Permission;
        let refusals: Vec<_> = refusals.iter().filter(is_about_token).collect();
        if refusals.is_empty() {
            return false;
        }
        state.metrics.unauthorized.inc();
        let did_nothing =
            self.head.method.is_safe() || refusals.iter().any(|(_, r)| *r == Refusal::Certain);
        // A new token would be even younger.
        if is_young {
            return did_nothing
                && streamed.is_none_or(Recording::rewind)
                && self
                    .limits
                    .within(tokio::time::sleep(YOUNG_TOKEN_PAUSE))
                    .await
                    .is_ok();
        }
        // If a new token did not help, a third one does not either.
        if std::mem::replace(&mut self.was_refused, true) {
            return false;
        }
        let again = did_nothing && streamed.is_none_or(Recording::rewind);
        // Also without a repeat, the response waits for the new token: the program's own retry then
        // has it.
        let mut is_replaced = false;
        for (token, _) in refusals {
            let deadline = self.limits.deadline();
            is_replaced |= state
                .rejected_tokens
                .newer(&state.client, token, deadline)
                .await;
        }
        again && is_replaced
    }

    /// Turns the API's answer into the program's response, whose body stays under the echo check
    /// and the lease. After status 101, it starts the task that relays the upgraded connection.
    fn respond(
        &mut self,
        mut answer: Response<ResponseBody>,
        tokens: &[SentToken<'_>],
        upgrade: Option<Upgrade>,
        mut echoes: EchoDetector,
        lease: Option<Lease>,
    ) -> Result<Response<Body>, ErrorResponse> {
        let slot = self.head.extensions.get::<Arc<Slot>>().cloned();
        let (running, limits) = ((self.running.take(), slot), self.limits);
        let is_switched = answer.status() == StatusCode::SWITCHING_PROTOCOLS;
        // Status 426 names the protocols that the upstream wants.
        let is_announced = is_switched || answer.status() == StatusCode::UPGRADE_REQUIRED;
        *answer.version_mut() = Version::HTTP_11;
        let headers = answer.headers_mut();
        let protocols = is_announced.then(|| upgrade::protocols(headers));
        if headers.contains_key(TRANSFER_ENCODING) {
            headers.remove(CONTENT_LENGTH);
        }
        strip::hop_by_hop(headers);
        if matches!(tokens, [SentToken::Placeholder(..), ..]) {
            echoes.restore_urls(headers, |key| {
                self.state
                    .client
                    .snapshot()
                    .lasting_environment()
                    .remove(key)
            });
        }
        if let Some(protocols) = protocols
            && !protocols.is_empty()
            && self.head.version == Version::HTTP_11
        {
            upgrade::announce(&protocols, headers);
        }
        if !is_switched {
            if is_grpc(answer.headers()) {
                self.report_after_trailers(answer.body_mut(), tokens);
            }
            answer.body_mut().keep(running);
            answer.body_mut().end_with(lease);
            return echoes.watch(answer);
        }
        let upgrade = upgrade.ok_or_else(|| {
            let text = format!("{} switched protocols without a request", echoes.host());
            ErrorResponse::new(StatusCode::BAD_GATEWAY, "upstream-broken", text)
        })?;
        echoes.check_headers(answer.headers_mut())?;
        let upstream = hyper::upgrade::on(&mut answer);
        self.state.tasks.spawn(async move {
            Box::pin(upgrade.relay(upstream, echoes, limits, lease)).await;
            drop(running);
        });
        Ok(answer.map(|_| body::empty()))
    }

    /// gRPC can refuse a token at the end of a stream. That is too late for a repeat, but the next
    /// call gets a new one.
    fn report_after_trailers(&self, body: &mut ResponseBody, tokens: &[SentToken<'_>]) {
        let tokens: Vec<_> = tokens
            .iter()
            .map(|token| token.rejected().at(body.uri()))
            .collect();
        let state = Arc::clone(self.state);
        body.on_trailers(move |trailers| {
            if tokens.is_empty() || !refusal::is_unauthenticated(trailers) {
                return;
            }
            state.metrics.unauthorized.inc();
            Arc::clone(&state).tasks.spawn(async move {
                for token in &tokens {
                    let rejected = &state.rejected_tokens;
                    rejected.report(&state.client, token, None).await;
                }
            });
        });
    }
}

/// Whether a message belongs to gRPC over HTTP/2.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let media = headers.get(CONTENT_TYPE).map(|value| value.as_bytes());
    let rest = media.and_then(|media| media.strip_prefix(b"application/grpc"));
    matches!(rest, Some([] | [b'+' | b';', ..]))
}

/// The decompressed body of a small response, which stays readable.
async fn text(answer: &mut Response<ResponseBody>) -> Option<Vec<u8>> {
    let body = answer.body_mut().inspect().await?;
    if !answer.headers().contains_key(CONTENT_ENCODING) {
        return Some(body);
    }
    refusal::decoded(answer.headers(), &body)
}

/// Puts placeholders into a small body that is compressed or has a fixed length. Neither allows that
/// while it is streamed.
async fn replace_in_small_text(answer: &mut Response<ResponseBody>, echoes: &EchoDetector) {
    let headers = answer.headers();
    let is_compressed = headers.contains_key(CONTENT_ENCODING);
    let is_stream = headers
        .get(CONTENT_TYPE)
        .is_some_and(|media| media.as_bytes().starts_with(b"text/event-stream"));
    let is_wanted =
        is_compressed || (headers.contains_key(CONTENT_LENGTH) && echo::is_text(headers));
    if is_wanted
        && !is_stream
        && let Some(text) = text(answer).await
        && echoes.is_in(&text)
        && let Ok(text) = echoes.hide(text.into(), 0)
    {
        answer.headers_mut().remove(CONTENT_ENCODING);
        answer
            .headers_mut()
            .insert(CONTENT_LENGTH, text.len().into());
        answer.body_mut().replace(text.into());
    }
}

/// Overwrites the tokens in a refusal, after decompressing it if necessary. Many APIs quote the
/// token that they refuse, and it may still be valid.
async fn hide_tokens(answer: &mut Response<ResponseBody>, echoes: &mut EchoDetector) {
    echoes.mask();
    // Reading the body first also keeps it from the end of the attempt, which may close its
    // connection.
    let Some(text) = text(answer).await else {
        return;
    };
    if answer.headers().contains_key(CONTENT_ENCODING) && echoes.is_in(&text) {
        let headers = answer.headers_mut();
        headers.remove(CONTENT_ENCODING);
        headers.remove(CONTENT_LENGTH);
        answer.body_mut().replace(text);
    }
}
