//! Responses of the test issuer's token endpoint: correct ones, and those that a fault (`Mode`)
//! scripted by a test has replaced or damaged.

use std::collections::BTreeMap;
use std::io;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use bytes::Bytes;
use futures::{StreamExt, stream};
use serde_json::{Value, json};

use crate::client::ExpiresIn;
use crate::endpoints::exchange::Exchange;
use crate::endpoints::refusal::{Code, Refusal};
use crate::endpoints::request::TOKEN_EXCHANGE;
use crate::history::End;
use crate::ledger::Minted;

/// A complete response.
pub(crate) struct Answer {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
    /// Whether the connection is closed before the end of the body.
    torn: bool,
}

impl Answer {
    fn json(status: u16, body: &Value) -> Self {
        Self::raw(status, body.to_string())
    }

    fn raw(status: u16, body: String) -> Self {
        let headers = HeaderMap::from_iter([
            (
                header::CONTENT_TYPE,
                HeaderValue::from_static("application/json"),
            ),
            // RFC 6749 §5.1: responses with tokens must not be stored.
            (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
            (header::PRAGMA, HeaderValue::from_static("no-cache")),
            (header::CONTENT_LENGTH, HeaderValue::from(body.len())),
        ]);
        Self {
            status: StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            headers,
            body: body.into(),
            torn: false,
        }
    }

    /// Returns a successful response
    /// ([RFC 6749 §5.1](https://www.rfc-editor.org/rfc/rfc6749#section-5.1); for a token exchange,
    /// [RFC 8693 §2.2.1](https://www.rfc-editor.org/rfc/rfc8693#section-2.2.1)).
    pub(crate) fn minted(minted: &Minted, scope: Option<String>, grant_type: Option<&str>) -> Self {
        let seconds = minted.policy.access_ttl.as_secs();
        let mut body = json!({ "access_token": minted.access.expose(), "token_type": "Bearer" });
        if grant_type == Some(TOKEN_EXCHANGE) {
            body["issued_token_type"] = json!("urn:ietf:params:oauth:token-type:access_token");
        }
        match minted.policy.expires_in {
            ExpiresIn::Number => body["expires_in"] = json!(seconds),
            ExpiresIn::Text => body["expires_in"] = json!(seconds.to_string()),
            ExpiresIn::Null => body["expires_in"] = Value::Null,
            ExpiresIn::Absent => {}
        }
        if let Some(token) = &minted.refresh {
            body["refresh_token"] = json!(token.expose());
            if let Some(ttl) = minted.policy.refresh_ttl {
                body["refresh_token_expires_in"] = json!(ttl.as_secs());
            }
        }
        if let Some(scope) = scope {
            body["scope"] = json!(scope);
        }
        Self::json(200, &body)
    }

    /// Returns an error response
    /// ([RFC 6749 §5.2](https://www.rfc-editor.org/rfc/rfc6749#section-5.2)).
    pub(crate) fn refused(refusal: &Refusal) -> Self {
        let body =
            json!({ "error": refusal.code.name(), "error_description": refusal.description });
        let mut answer = Self::json(refusal.code.status(), &body);
        if refusal.code == (Code::InvalidClient { challenge: true }) {
            answer.headers.insert(
                header::WWW_AUTHENTICATE,
                HeaderValue::from_static("Basic realm=\"token\""),
            );
        }
        answer
    }

    /// Returns the response of `Mode::Status`. A `body` that is a string is sent as text.
    pub(crate) fn scripted(status: u16, headers: &BTreeMap<String, String>, body: &Value) -> Self {
        let body = body
            .as_str()
            .map_or_else(|| body.to_string(), str::to_owned);
        let mut answer = Self::raw(status, body);
        for (name, value) in headers {
            if let (Ok(name), Ok(value)) =
                (HeaderName::try_from(name), HeaderValue::try_from(value))
            {
                answer.headers.insert(name, value);
            }
        }
        answer
    }

    /// Cuts the body in half. `Content-Length` still announces all of it.
    pub(crate) fn torn(mut self) -> Self {
        self.body.truncate(self.body.len() / 2);
        self.torn = true;
        self
    }

    pub(crate) fn status(&self) -> u16 {
        self.status.as_u16()
    }

    /// Converts to an HTTP response. `exchange`, the request's open record in the history, ends
    /// when the last byte is passed to the connection.
    pub(crate) fn into_response(self, mut exchange: Exchange) -> Response<Body> {
        let body = if self.torn {
            let cut = async move {
                // Let the server flush its buffer before the error closes the connection.
                tokio::task::yield_now().await;
                exchange.end(End::Dropped);
                Err(io::Error::from(io::ErrorKind::ConnectionAborted))
            };
            Body::from_stream(stream::iter([Ok(self.body)]).chain(stream::once(cut)))
        } else {
            // The server reads nothing after `Content-Length` bytes, so this chunk is the end.
            Body::from_stream(stream::once(async move {
                exchange.end(End::Answered);
                io::Result::Ok(self.body)
            }))
        };
        let mut response = Response::new(body);
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers;
        response
    }
}
