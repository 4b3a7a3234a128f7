//! The form body of a token request, and HTTP Basic authentication of clients.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use evermint_core::secret::Secret;
use http::HeaderValue;
use url::form_urlencoded::byte_serialize;
use zeroize::Zeroizing;

/// A form encoded as `application/x-www-form-urlencoded`. Its memory is cleared on drop, also after
/// conversion to bytes.
#[derive(Default)]
pub struct EncodedForm(Zeroizing<Vec<u8>>);

impl EncodedForm {
    /// A form with the field `grant_type`.
    pub fn new(grant_type: &str) -> Self {
        let mut form = Self::default();
        form.add("grant_type", grant_type.as_bytes());
        form
    }

    /// Adds a field.
    pub fn add(&mut self, name: &str, value: impl AsRef<[u8]>) {
        let separator = if self.0.is_empty() { "" } else { "&" };
        append(&mut self.0, separator.as_bytes());

        for part in byte_serialize(name.as_bytes()) {
            append(&mut self.0, part.as_bytes());
        }
        append(&mut self.0, b"=");
        for part in byte_serialize(value.as_ref()) {
            append(&mut self.0, part.as_bytes());
        }
    }

    /// Adds a field if it has a value.
    pub fn add_some(&mut self, name: &str, value: Option<impl AsRef<[u8]>>) {
        if let Some(value) = value {
            self.add(name, value);
        }
    }

    /// Returns this form followed by the fields of `other`.
    pub(crate) fn with(&self, other: &Self) -> Self {
        let mut both = Self::default();
        append(&mut both.0, &self.0);
        if !self.0.is_empty() && !other.0.is_empty() {
            append(&mut both.0, b"&");
        }
        append(&mut both.0, &other.0);
        both
    }

    /// Converts the form to a JSON object with a string for each field.
    ///
    /// The object is assembled here, because a `serde_json::Value` would leave copies of secrets in
    /// freed memory.
    pub(crate) fn into_json(self) -> Bytes {
        let mut json = Self::default();
        for (name, value) in url::form_urlencoded::parse(&self.0) {
            let value = Zeroizing::new(value.into_owned());
            let separator = if json.0.is_empty() { b"{" } else { b"," };
            append(&mut json.0, separator);

            // `expires_in` is a number in OAuth's responses, and Zendesk also expects one in its
            // requests.
            if name == "expires_in"
                && let Ok(seconds) = value.parse::<u64>()
            {
                append(&mut json.0, format!("\"expires_in\":{seconds}").as_bytes());
                continue;
            }

            // Append `"name":"value"`.
            for (text, end) in [(&*name, &b":"[..]), (&value, b"")] {
                let quoted = Zeroizing::new(serde_json::to_vec(text).unwrap_or_default());
                append(&mut json.0, &quoted);
                append(&mut json.0, end);
            }
        }
        append(&mut json.0, b"}");
        json.into_bytes()
    }

    /// Converts the form to a request body.
    pub fn into_bytes(self) -> Bytes {
        Bytes::from_owner(self.0)
    }
}

impl std::fmt::Debug for EncodedForm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EncodedForm(…)")
    }
}

/// The `Authorization` header of `client_secret_basic`. Id and secret are form-encoded first
/// ([RFC 6749 §2.3.1](https://www.rfc-editor.org/rfc/rfc6749#section-2.3.1)).
pub(crate) fn basic(client_id: &str, client_secret: &Secret) -> HeaderValue {
    let mut pair = Zeroizing::new(String::new());
    pair.extend(byte_serialize(client_id.as_bytes()));
    pair.push(':');
    pair.extend(byte_serialize(client_secret.expose()));
    let text = Zeroizing::new(format!("Basic {}", STANDARD.encode(&*pair)));
    let mut header = HeaderValue::from_str(&text).expect("base64 is plain ASCII");
    header.set_sensitive(true);
    header
}

/// Appends without leaving a copy in freed memory.
pub(crate) fn append(buffer: &mut Zeroizing<Vec<u8>>, part: &[u8]) {
    if buffer.capacity() - buffer.len() < part.len() {
        let capacity = (buffer.len() + part.len()).next_power_of_two().max(1024);
        let mut larger = Zeroizing::new(Vec::with_capacity(capacity));
        larger.extend_from_slice(buffer);
        *buffer = larger;
    }
    buffer.extend_from_slice(part);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_encoded() {
        let mut form = EncodedForm::new("client_credentials");
        form.add("scope", "a b&c=d");
        form.add_some("none", None::<&str>);
        form.add("ü", "%+");
        assert_eq!(
            &form.into_bytes()[..],
            b"grant_type=client_credentials&scope=a+b%26c%3Dd&%C3%BC=%25%2B"
        );
    }

    #[test]
    fn a_form_becomes_json() {
        let mut form = EncodedForm::new("refresh_token");
        form.add("refresh_token", "a\"b c");
        let expected = br#"{"grant_type":"refresh_token","refresh_token":"a\"b c"}"#;
        assert_eq!(&form.into_json()[..], expected);
    }

    #[test]
    fn a_long_field_is_kept_whole() {
        let mut form = EncodedForm::new("x");
        form.add("a", "y".repeat(10_000));
        form.add("b", "z");
        let bytes = form.into_bytes();
        assert!(bytes.ends_with(b"y&b=z") && bytes.len() == 10_000 + 19);
    }

    #[test]
    fn basic_encodes_id_and_secret_before_joining_them() {
        let header = basic("id:1", &Secret::from("p%w +ü"));
        let text = header.to_str().unwrap().strip_prefix("Basic ").unwrap();
        let pair = STANDARD.decode(text).unwrap();
        assert_eq!(pair, b"id%3A1:p%25w+%2B%C3%BC");
        assert!(!format!("{header:?}").contains(text));
    }

    #[test]
    fn debug_shows_nothing() {
        let mut form = EncodedForm::new("x");
        form.add("client_secret", "hunter2");
        assert_eq!(format!("{form:?}"), "EncodedForm(…)");
    }
}
