//! Reads a program's call to a model, and builds the request that is sent in its place.
//!
//! That request follows a route. A call may be sent more than once, so each request is built afresh
//! from what the program sent.

use evermint_client::{Auth, Route};
use evermint_environment::route_api::ApiForm;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode};
use http_body::Body as _;

use crate::error_response::ErrorResponse;
use crate::model_api::call::{Dialect, RoutableCall, segment};
use crate::model_api::json_object::JsonObject;
use crate::model_api::model_name::{is_realtime, likeness, published};
use crate::router::rewrite::RouteTarget;
use crate::router::route::unusable;
use crate::router::working_attempts::Attempt;
use crate::router::{credential, gateway, route};
use crate::upstream::body::{Body, BodyError, OutgoingBody, Recording, full};
use crate::upstream::plain_http::AllowedNetworks;
use crate::upstream::request_body::RequestBody;
use crate::upstream::{UpstreamLimits, body, strip};
use crate::vendor;
use crate::vendor::azure::AzureTarget;
use crate::vendor::incoming::Incoming;
use crate::vendor::target::{ChosenPlace, base_urls};

/// Anthropic rejects calls without a version; SDKs always send one.
const ANTHROPIC_VERSION: (HeaderName, HeaderValue) = (
    HeaderName::from_static("anthropic-version"),
    HeaderValue::from_static("2023-06-01"),
);

/// A program's call, without its body.
pub(crate) struct RoutedCall<'a> {
    pub(crate) call: &'a RoutableCall,
    pub(crate) head: &'a Parts,
    /// The route that it names.
    pub(crate) named: Option<&'a str>,
    /// The model that it asks for.
    pub(crate) model: Option<String>,
    /// Where the program has chosen to have it served, if the route leaves it that choice.
    pub(crate) place: ChosenPlace,
}

/// The body of a call: parsed if the agent has to read or change it, and otherwise streamed.
pub(crate) enum CallBody {
    /// A JSON object that may contain the model. `streamed` says whether it asks for a streamed
    /// response.
    JsonObject { members: JsonObject, streamed: bool },
    /// Any other body.
    Raw(OutgoingBody),
}

impl CallBody {
    /// Whether the whole body is still available for another attempt.
    pub(crate) fn is_left(&self) -> bool {
        self.streamed().is_none_or(Recording::is_complete)
    }

    pub(crate) fn members(&self) -> Option<&JsonObject> {
        match self {
            Self::JsonObject { members, .. } => Some(members),
            Self::Raw(_) => None,
        }
    }

    /// The recording of a request body that is passed on as it arrives; `None` if the body is in
    /// memory.
    pub(crate) fn streamed(&self) -> Option<&Recording> {
        match self {
            Self::JsonObject { .. } => None,
            Self::Raw(outgoing) => outgoing.streamed(),
        }
    }

    /// Reads the body as far as the call requires it. `may_repeat` says that even a large one may
    /// be sent twice.
    pub(crate) async fn read(
        call: &RoutableCall,
        head: &Parts,
        body: RequestBody,
        limits: &UpstreamLimits,
        may_repeat: bool,
    ) -> Result<Self, ErrorResponse> {
        let is_encoded = head.headers.contains_key(CONTENT_ENCODING);
        if !call.needs_body() {
            let kind = head.headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
            let is_json = kind.is_some_and(|kind| kind.starts_with(b"application/json"));
            let length = body.size_hint().exact();
            let is_small = length.is_some_and(|n| n > 0 && n <= limits.body_max as u64);

            // Google's SDK labels the content of a file as JSON too.
            let may_name_model = matches!(call, RoutableCall::Other { .. }) && !call.is_at_root();
            if may_name_model && is_json && is_small && !is_encoded {
                return Self::parse(call, body, limits).await;
            }
            let kept = if may_repeat {
                limits.body_max
            } else {
                limits.replay_max
            };
            return Ok(Self::Raw(OutgoingBody::recording(body, kept)));
        }
        if is_encoded {
            return Err(ErrorResponse::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "encoded-body",
                "the body contains the model and must be readable: send it without content-encoding",
            ));
        }
        Self::parse(call, body, limits).await
    }

    pub(crate) async fn parse(
        call: &RoutableCall,
        body: RequestBody,
        limits: &UpstreamLimits,
    ) -> Result<Self, ErrorResponse> {
        let bytes = body::read(body, limits.body_max).await.map_err(unread)?;
        let members = JsonObject::from_bytes(&bytes).map_err(|problem| {
            ErrorResponse::new(
                StatusCode::BAD_REQUEST,
                "bad-body",
                format!("the body is not a JSON object: {problem}"),
            )
        })?;
        let streamed = match call {
            RoutableCall::Messages {
                streamed: Some(streamed),
            } => *streamed,
            _ => members.is_true("stream"),
        };
        Ok(Self::JsonObject { members, streamed })
    }
}

impl<'a> RoutedCall<'a> {
    /// Finds the requested model in the path, the body or the query.
    pub(crate) fn new(
        call: &'a RoutableCall,
        head: &'a Parts,
        named: Option<&'a str>,
        content: &CallBody,
    ) -> Self {
        let in_body = match content {
            CallBody::JsonObject { members, .. } => members.text("model"),
            CallBody::Raw(_) => None,
        };
        Self {
            call,
            head,
            named,
            model: incoming(head).model(call, in_body),
            place: ChosenPlace::default(),
        }
    }

    /// The model that the upstream of `route` is asked for.
    pub(crate) fn model_on<'r>(&'r self, route: Route<'r>) -> &'r str {
        route::model_for(route, self.call, self.model.as_deref())
    }

    /// Whether the agent sets the route's model, so that the call cannot reach another one.
    pub(crate) fn has_model_of(&self, route: Route<'_>) -> bool {
        !matches!(self.call, RoutableCall::Other { .. }) && self.model_on(route) == route.model()
    }

    /// Whether the call only names an object, such as a stored response, which any of the routes
    /// may have created.
    pub(crate) fn asks_for_stored_object(&self) -> bool {
        let RoutableCall::Other { rest, .. } = self.call else {
            return false;
        };
        let sends_nothing = self.head.method != Method::POST || rest.ends_with("/cancel");
        let is_free = self.named.is_none() && self.model.is_none();
        sends_nothing && is_free && rest.contains('/') && !self.head.headers.contains_key(UPGRADE)
    }

    /// Builds the request for one attempt: replaces the program's credentials and model with the
    /// route's, adapts the body and the URL to the vendor, and applies the attempt's repairs.
    pub(crate) fn request(
        &self,
        route: Route<'_>,
        attempt: &Attempt,
        content: &mut CallBody,
    ) -> Result<Request<Body>, ErrorResponse> {
        let (first, fallback) = base_urls(route, self.call, &self.place);
        let base_url = &fallback.filter(|_| attempt.is_fallback).unwrap_or(first);
        let model = self.model_on(route);
        let addressed = incoming(self.head).azure_call();
        let azure = AzureTarget::select(route, base_url, model, self.call, addressed.as_ref());
        let base_url = azure.as_ref().map_or(&**base_url, |azure| &azure.base_url);
        let target = RouteTarget {
            base_url,
            form: ApiForm::at(base_url),
            is_exact: azure.is_some() || route.base_url_is_exact(),
            model,
            model_in_path: route.model_in_path(),
            path_override: route.request_path_override(),
        };

        let mut headers = self.head.headers.clone();
        strip::hop_by_hop(&mut headers);
        strip::origin(&mut headers);
        strip::credentials(&mut headers, route.passthrough_headers());
        headers.remove(CONTENT_LENGTH);
        headers.remove(EXPECT);
        add_route_headers(route, &mut headers)?;
        if self.call.is_messages() && !target.model_in_path {
            let (name, version) = ANTHROPIC_VERSION;
            headers.entry(name).or_insert(version);
        }

        let own_model = self.model_of_other_call(&target);
        let (streamed, body) = match content {
            CallBody::JsonObject { members, streamed } => {
                // Another attempt begins with the caller's members again.
                let mut members = members.clone();
                target.body(self.call, &headers, &mut members);
                if let Some(model) = own_model.as_deref().filter(|_| members.has("model")) {
                    members.set("model", model);
                }
                vendor::request::fit_body(
                    route,
                    target.form,
                    target.base_url,
                    self.call,
                    &mut members,
                );
                for repair in &attempt.repairs {
                    repair.apply_to_body(&mut members);
                }
                (*streamed, Some(full(members.to_vec())))
            }
            CallBody::Raw(outgoing) => {
                let streamed = match self.call {
                    RoutableCall::Generate { action, .. } => action.starts_with("stream"),
                    _ => false,
                };
                (streamed, outgoing.take())
            }
        };
        for repair in &attempt.repairs {
            repair.apply_to_headers(&mut headers);
        }

        let mut query = gateway::with_fixed_query(route, self.query(route, own_model));
        if let Some(azure) = &azure {
            query = azure.query(query);
        }
        let uri = target
            .uri(self.call, streamed, query.as_deref())
            .map_err(|error| unusable(route, route.problem().unwrap_or(&error.to_string())))?;
        let mut request = Request::new(body.unwrap_or_else(body::empty));
        *request.method_mut() = self.head.method.clone();
        *request.uri_mut() = credential::add(route, uri, &mut headers)?;
        if let Some(networks) = route.plain_http_networks() {
            request
                .extensions_mut()
                .insert(AllowedNetworks::new(networks));
        }
        *request.headers_mut() = headers;
        Ok(request)
    }

    /// The route's spelling of the model, for an interaction, and for a `RoutableCall::Other` of
    /// OpenAI or Anthropic that means the route's model. Other such calls keep the model that they
    /// name.
    fn model_of_other_call(&self, target: &RouteTarget<'_>) -> Option<String> {
        let RoutableCall::Other { dialect, rest, .. } = self.call else {
            return None;
        };
        if self.call.is_interaction() {
            return Some(published(target.model).1.to_owned());
        }
        let means_it = likeness(self.model.as_deref()?, target.model).is_some()
            || (rest.starts_with("realtime") && is_realtime(target.model));
        (means_it && *dialect != Dialect::Google).then(|| target.model(self.call))
    }

    /// The caller's query without credentials, and with `model` as the value of its parameter of
    /// that name.
    fn query(&self, route: Route<'_>, model: Option<String>) -> Option<String> {
        let own_parameter = match route.auth() {
            Auth::Query { param } => Some(param.as_str()),
            _ => None,
        };
        let query = strip::query(self.head.uri.query(), own_parameter)?;
        let query = incoming(self.head).plain_query(route, query)?;

        let Some(model) = model.map(|model| format!("model={}", segment(&model))) else {
            return Some(query);
        };
        let parameters = query.split('&');
        let parameters = parameters.map(|p| {
            if p.starts_with("model=") {
                model.as_str()
            } else {
                p
            }
        });
        Some(parameters.collect::<Vec<_>>().join("&"))
    }
}

pub(super) fn incoming(head: &Parts) -> Incoming<'_> {
    Incoming {
        path: route::prefix(head.uri.path()).1,
        query: head.uri.query(),
    }
}

/// Adds the route's headers. A header of the caller takes precedence if the route forwards it.
fn add_route_headers(route: Route<'_>, headers: &mut HeaderMap) -> Result<(), ErrorResponse> {
    for (name, value) in route.headers() {
        let unfit = || unusable(route, "one of its headers is invalid");
        let is_passed_on = route.passthrough_headers().contains(name);
        let name: HeaderName = name.parse().map_err(|_| unfit())?;
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| unfit())?;
        if !(is_passed_on && headers.contains_key(&name)) {
            headers.insert(name, value);
        }
    }
    Ok(())
}

/// The response for a body that could not be read.
fn unread(unread: BodyError) -> ErrorResponse {
    let (status, reason) = match unread {
        BodyError::TooLarge(_) => (StatusCode::PAYLOAD_TOO_LARGE, "large-body"),
        BodyError::OverQuota => (StatusCode::TOO_MANY_REQUESTS, "sandbox-busy"),
        BodyError::Broken(_) => (StatusCode::BAD_REQUEST, "torn-body"),
    };
    ErrorResponse::new(status, reason, format!("the body cannot be read: {unread}"))
}
