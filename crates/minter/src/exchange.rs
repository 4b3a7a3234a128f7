//! Sends a token request and reads the response, for all OAuth 2.0 strategies.

use std::sync::Arc;

use evermint_core::mint::{Failure, FailureClass, MintDeadline};
use evermint_core::secret::Secret;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};

use crate::classify::ErrorClassifier;
use crate::context::Setup;
use crate::form::EncodedForm;
use crate::redact::Redactor;
use crate::response::{self, ACCESS_TOKEN, Places, Tokens, UnusableResponse};
use crate::skew::Skew;
use crate::strategy::client;
use crate::transport::{IssuerRequest, IssuerResponse};

/// The grant type of [RFC 8693 §2.1](https://www.rfc-editor.org/rfc/rfc8693#section-2.1).
pub(crate) const TOKEN_EXCHANGE: &str = "urn:ietf:params:oauth:grant-type:token-exchange";

/// The grant type of [RFC 7523 §2.1](https://www.rfc-editor.org/rfc/rfc7523#section-2.1).
pub(crate) const JWT_BEARER: &str = "urn:ietf:params:oauth:grant-type:jwt-bearer";

/// A token request.
pub(crate) struct ExchangeRequest {
    pub(crate) url: String,
    /// The body, without client authentication.
    pub(crate) form: EncodedForm,
    /// The client authentication.
    pub(crate) client: RequestAuth,
    /// The second client secret, for a retry if the issuer rejects the first one. Two secrets are valid
    /// while one replaces the other.
    pub(crate) other_client: Option<RequestAuth>,
    /// Contains every secret of the request.
    pub(crate) redactor: Redactor,
    /// The places of the tokens in the response.
    pub(crate) places: Places,
    /// The kind of authentication, for the classification of errors.
    pub(crate) proof: Proof,
    /// Whether the body is sent as JSON instead of a form.
    pub(crate) is_json: bool,
    /// Additional headers.
    pub(crate) headers: HeaderMap,
}

impl Default for ExchangeRequest {
    fn default() -> Self {
        Self {
            url: String::new(),
            form: EncodedForm::default(),
            client: RequestAuth::default(),
            other_client: None,
            redactor: Redactor::default(),
            places: ACCESS_TOKEN.into(),
            proof: Proof::Static,
            is_json: false,
            headers: HeaderMap::new(),
        }
    }
}

/// Client authentication in a request.
#[derive(Default)]
pub(crate) struct RequestAuth {
    /// Fields for the body.
    pub(crate) form: EncodedForm,
    /// The `Authorization` header.
    pub(crate) authorization: Option<HeaderValue>,
}

/// How a request is authenticated. A refusal may be caused by this instead of the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    /// By secrets that do not change by themselves.
    Static,
    /// By an assertion that this replica signed: the issuer may reject its timestamps.
    Timestamped,
    /// By a token from a file that another process updates: it may be expired.
    FromFile,
}

/// Sends a token request and reads the tokens in the response.
pub(crate) async fn exchange(
    setup: &Setup<'_>,
    deadline: &Arc<dyn MintDeadline>,
    request: ExchangeRequest,
) -> Result<Tokens, Failure> {
    let redactor = request.redactor.clone();
    let classifier = ErrorClassifier {
        strategy: setup.config.strategy,
        redactor: &redactor,
        proof: request.proof,
    };
    let places = request.places.clone();
    let (answer, is_other) = ask(setup, deadline, &classifier, request).await?;
    let mut tokens = match response::read(&answer, places) {
        Ok(tokens) => tokens,
        Err(why) => {
            let kept = match (&answer.body, why) {
                (Some(body), UnusableResponse::Problem(_)) if !body.is_empty() => {
                    deadline.keep_response(Secret::new(body.to_vec())).await
                }
                _ => None,
            };
            let meaning = client::meaning(&setup.material, &classifier.code(&answer));
            let mut failure = classifier.answer_meaning(&answer, why, meaning);
            if failure.class == FailureClass::Throttled {
                let requested_delay = client::requested_delay(&setup.material, &answer);
                failure.retry_after_ms = requested_delay.or(failure.retry_after_ms);
            }
            if let Some(place) = kept {
                failure.cause = format!("{}; {place}", failure.cause);
                failure.remedy = "read the stored response with `evermint provider refresh response`: if it contains a new refresh token, configure the refresh with it".to_owned();
            }
            return Err(failure);
        }
    };
    for scope in tokens.minted.scopes.iter_mut().flatten() {
        *scope = redactor.clean(scope);
    }
    if is_other {
        let in_use = client::in_use(&setup.material);
        tokens.minted.new_material.extend([in_use]);
    }
    Ok(tokens)
}

/// Sends a request and returns the response, and whether the second client secret was used. The second
/// secret is tried once, after a complete response that rejects the client. An issuer authenticates the
/// client before it uses the grant, so the grant is still valid then.
pub(crate) async fn ask(
    setup: &Setup<'_>,
    deadline: &Arc<dyn MintDeadline>,
    classifier: &ErrorClassifier<'_>,
    request: ExchangeRequest,
) -> Result<(IssuerResponse, bool), Failure> {
    let url = request.url.as_str();
    let outgoing = |client: RequestAuth| {
        let form = request.form.with(&client.form);
        let outgoing = match request.is_json {
            true => IssuerRequest::json_bytes(url, form.into_json()),
            false => IssuerRequest::form(url, form),
        };
        let outgoing = outgoing.headers(&request.headers);
        match client.authorization {
            Some(authorization) => outgoing.header(AUTHORIZATION, authorization),
            None => outgoing,
        }
    };
    let answer = send(setup, deadline, classifier, url, outgoing(request.client)).await?;
    match request.other_client {
        Some(other) if classifier.refuses_client(&answer) => {
            let answer = send(setup, deadline, classifier, url, outgoing(other)).await?;
            Ok((answer, true))
        }
        _ => Ok((answer, false)),
    }
}

/// Sends a request and returns the response. After a refusal of a signed assertion, remembers the
/// issuer's clock.
pub(crate) async fn send(
    setup: &Setup<'_>,
    deadline: &Arc<dyn MintDeadline>,
    classifier: &ErrorClassifier<'_>,
    url: &str,
    outgoing: IssuerRequest,
) -> Result<IssuerResponse, Failure> {
    let sent = setup.context.transport.send(deadline, outgoing).await;
    let answer = sent.map_err(|no| classifier.no_answer(no))?;
    if classifier.proof == Proof::Timestamped && answer.status.is_client_error() {
        setup.context.skews.learn(url, Skew::of(&answer));
    }
    Ok(answer)
}
