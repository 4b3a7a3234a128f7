//! One span for each call that the agent passes on, by the
//! [conventions of OpenTelemetry](https://opentelemetry.io/docs/specs/semconv/http/http-spans/#http-client-span).
//! It has no path, no query and no headers, because they may contain secrets.

use std::collections::HashMap;
use std::time::SystemTime;

use evermint_client::Token;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Uri};
use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry::trace::{
    SpanContext, SpanId, SpanKind, Status, TraceContextExt as _, TraceFlags, TraceState,
};
use opentelemetry::{Context, InstrumentationScope, KeyValue};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{IdGenerator as _, RandomIdGenerator, SpanData};
use tokio::sync::mpsc;

use crate::upstream::port_of;

/// The headers that connect the spans of several programs
/// ([Trace Context §3](https://www.w3.org/TR/trace-context/#trace-context-http-headers-format)).
const HEADERS: [HeaderName; 2] = [
    HeaderName::from_static("traceparent"),
    HeaderName::from_static("tracestate"),
];

/// The span of a running call, which ends when this is dropped. Does nothing if the call is not
/// traced.
pub(crate) struct CallSpan(Option<Box<Span>>);

struct Span {
    spans: mpsc::Sender<SpanData>,
    context: SpanContext,
    parent: SpanId,
    start: SystemTime,
    method: Method,
    /// Host and port of the upstream; `None` before the call is passed on.
    server: Option<(String, u16)>,
    status: Option<StatusCode>,
    /// The token that was sent: its provider, the key of its credential, and its generation, which
    /// is its version number.
    token: Option<(String, String, u64)>,
}

impl CallSpan {
    /// Begins a span in the caller's trace, or in a new one. There is no span if the caller's trace
    /// is not sampled.
    pub(crate) fn begin(
        spans: Option<&mpsc::Sender<SpanData>>,
        method: &Method,
        headers: &HeaderMap,
    ) -> Self {
        let Some(spans) = spans else {
            return Self(None);
        };

        let carried = HEADERS.into_iter().filter_map(|name| {
            let value = headers.get(&name)?.to_str().ok()?;
            Some((name.to_string(), value.to_owned()))
        });
        let carried: HashMap<_, _> = carried.collect();
        let caller = TraceContextPropagator::new().extract_with_context(&Context::new(), &carried);
        let caller = caller.span().span_context().clone();

        if caller.is_valid() && !caller.is_sampled() {
            return Self(None);
        }
        let (trace, state) = if caller.is_valid() {
            (caller.trace_id(), caller.trace_state().clone())
        } else {
            (
                RandomIdGenerator::default().new_trace_id(),
                TraceState::NONE,
            )
        };

        let id = RandomIdGenerator::default().new_span_id();
        Self(Some(Box::new(Span {
            spans: spans.clone(),
            context: SpanContext::new(trace, id, TraceFlags::SAMPLED, false, state),
            parent: caller.span_id(),
            start: SystemTime::now(),
            method: method.clone(),
            server: None,
            status: None,
            token: None,
        })))
    }

    /// Makes this span the parent of the upstream's spans.
    pub(crate) fn add_to(&self, headers: &mut HeaderMap) {
        let Some(span) = &self.0 else { return };
        let context = Context::new().with_remote_span_context(span.context.clone());
        let mut carried = HashMap::new();
        TraceContextPropagator::new().inject_context(&context, &mut carried);
        for name in HEADERS {
            headers.remove(&name);
            let value = carried.get(name.as_str()).filter(|value| !value.is_empty());
            if let Some(Ok(value)) = value.map(HeaderValue::try_from) {
                headers.insert(name, value);
            }
        }
    }

    /// Records the upstream, and the provider and the token that it gets.
    pub(crate) fn sent(&mut self, to: &Uri, token: Option<(&str, Token<'_>)>) {
        let Some(span) = &mut self.0 else { return };
        let host = to.host().unwrap_or_default().to_owned();
        span.server = Some((host, port_of(to)));
        span.token = token.map(|(provider, token)| {
            let generation = token.generation().map_or(0, |g| g.0);
            (provider.to_owned(), token.key().to_owned(), generation)
        });
    }

    /// Records the response of the upstream, or that there is none.
    pub(crate) fn answered<T>(&mut self, response: Option<&Response<T>>) {
        if let Some(span) = &mut self.0 {
            span.status = response.map(Response::status);
        }
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        let Some((host, port)) = self.server.take() else {
            return;
        };
        let mut attributes = vec![
            KeyValue::new("http.request.method", self.method.to_string()),
            KeyValue::new("server.address", host),
            KeyValue::new("server.port", i64::from(port)),
        ];
        if let Some(status) = self.status {
            let status = i64::from(status.as_u16());
            attributes.push(KeyValue::new("http.response.status_code", status));
        }

        let error = match self.status {
            Some(status) if status.is_client_error() || status.is_server_error() => {
                Some(status.as_str().to_owned())
            }
            Some(_) => None,
            None => Some("no-response".to_owned()),
        };
        let status = error.as_ref().map_or(Status::Unset, |_| Status::error(""));
        attributes.extend(error.map(|error| KeyValue::new("error.type", error)));

        if let Some((provider, key, generation)) = self.token.take() {
            let generation = i64::try_from(generation).unwrap_or(i64::MAX);
            attributes.push(KeyValue::new("provider", provider));
            attributes.push(KeyValue::new("credential_key", key));
            attributes.push(KeyValue::new("generation", generation));
        }

        // Drops the span if the export queue is full, so that tracing never delays a call.
        let _ = self.spans.try_send(SpanData {
            span_context: self.context.clone(),
            parent_span_id: self.parent,
            parent_span_is_remote: self.parent != SpanId::INVALID,
            span_kind: SpanKind::Client,
            name: self.method.to_string().into(),
            start_time: self.start,
            end_time: SystemTime::now(),
            attributes,
            dropped_attributes_count: 0,
            events: Default::default(),
            links: Default::default(),
            status,
            instrumentation_scope: InstrumentationScope::builder("evermint").build(),
        });
    }
}
