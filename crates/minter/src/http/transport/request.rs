//! Builds the HTTP requests that are sent to issuers.

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, InvalidHeaderValue};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use zeroize::Zeroizing;

use crate::http::form::EncodedForm;

/// An HTTP request before it is sent.
pub struct IssuerRequest {
    pub(crate) method: Method,
    pub(crate) url: String,
    pub(crate) headers: HeaderMap,
    pub(super) body: Option<Bytes>,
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
