//! Puts real tokens into the body of a request, for APIs that take their token in a form field or a
//! JSON member.
//!
//! The program sends a placeholder for the token. Only the fields that the provider's profile names
//! are changed: a placeholder in the text of a message must not become the token, because the API
//! could show or store it.

use std::borrow::Cow;
use std::collections::BTreeMap;

use evermint_client::placeholder::{BodyFormat, ResolveError, Resolver};
use memchr::memmem;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};
use serde_json::value::RawValue;

/// The characters that a form escapes.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// A format of bodies with named fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FieldFormat {
    Form,
    /// The members of the outermost object.
    Json,
    /// `multipart/form-data` with this boundary.
    Multipart(String),
}

impl FieldFormat {
    pub(crate) fn from_content_type(content_type: &str) -> Option<Self> {
        match BodyFormat::of(content_type) {
            Some(BodyFormat::Form) => Some(Self::Form),
            Some(BodyFormat::Json) => Some(Self::Json),
            Some(BodyFormat::Text) => None,
            None => {
                let media = content_type.split(';').next()?.trim();
                let boundary = parameter(content_type, "boundary")?;
                let is_form = media.eq_ignore_ascii_case("multipart/form-data");
                is_form.then(|| Self::Multipart(boundary.to_owned()))
            }
        }
    }

    /// The body with live tokens; `None` if it has no placeholder in such a field.
    pub(crate) fn resolve(
        &self,
        resolver: &Resolver<'_>,
        body: &[u8],
    ) -> Result<Option<Vec<u8>>, ResolveError> {
        let names = resolver.token_fields();
        let mut fields = self.fields(body);
        fields.retain(|(name, _)| names.contains(name.as_str()));
        fields.sort_by_key(|(_, value)| value.as_ptr());

        // Each value is a slice of `body`, so its address gives its offset.
        let mut out = Vec::new();
        let mut copied = 0;
        for (name, value) in fields {
            let Some(secret) = resolver.field(&name, &self.decode(value))? else {
                continue;
            };
            let begin = value.as_ptr().addr() - body.as_ptr().addr();
            out.extend_from_slice(&body[copied..begin]);
            self.encode(secret.expose(), &mut out);
            copied = begin + value.len();
        }

        Ok((copied > 0).then(|| [&out, &body[copied..]].concat()))
    }

    /// Whether a field for the token has a value other than a placeholder.
    pub(crate) fn has_own_token(&self, resolver: &Resolver<'_>, body: &[u8]) -> bool {
        let names = resolver.token_fields();
        self.fields(body).into_iter().any(|(name, value)| {
            let value = self.decode(value);
            names.contains(name.as_str())
                && !value.is_empty()
                && matches!(resolver.field(&name, &value), Ok(None))
        })
    }

    /// The names of the fields, and their still encoded values as slices of `body`.
    fn fields<'b>(&self, body: &'b [u8]) -> Vec<(String, &'b [u8])> {
        match self {
            Self::Form => {
                let pairs = body.split(|b| *b == b'&').filter_map(|pair| {
                    let at = memchr::memchr(b'=', pair)?;
                    let name = percent_decode(&pair[..at]).decode_utf8().ok()?;
                    Some((name.into_owned(), &pair[at + 1..]))
                });
                pairs.collect()
            }
            Self::Json => {
                let members: BTreeMap<String, &RawValue> =
                    serde_json::from_slice(body).unwrap_or_default();
                let members = members.into_iter();
                members
                    .map(|(name, v)| (name, v.get().as_bytes()))
                    .collect()
            }
            Self::Multipart(boundary) => {
                let delimiter = format!("--{boundary}");
                let starts: Vec<_> = memmem::find_iter(body, &delimiter).collect();
                let parts = starts.windows(2).map(|pair| &body[pair[0]..pair[1]]);
                parts.filter_map(part).collect()
            }
        }
    }

    fn decode<'b>(&self, value: &'b [u8]) -> Cow<'b, [u8]> {
        match self {
            Self::Form => percent_decode(value).into(),
            Self::Json => {
                let text: String = serde_json::from_slice(value).unwrap_or_default();
                text.into_bytes().into()
            }
            Self::Multipart(_) => value.into(),
        }
    }

    fn encode(&self, value: &[u8], out: &mut Vec<u8>) {
        match self {
            Self::Form => out.extend(percent_encode(value, ESCAPED).flat_map(str::bytes)),
            Self::Json => {
                let text = serde_json::Value::from(String::from_utf8_lossy(value));
                out.extend(text.to_string().bytes());
            }
            Self::Multipart(_) => out.extend_from_slice(value),
        }
    }
}

/// Name and value of a part that is not a file
/// ([RFC 7578 §4.2](https://www.rfc-editor.org/rfc/rfc7578#section-4.2)).
fn part(part: &[u8]) -> Option<(String, &[u8])> {
    let end = memmem::find(part, b"\r\n\r\n")?;
    let mut lines = std::str::from_utf8(&part[..end]).ok()?.lines();
    let disposition = lines.find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-disposition")
            .then_some(value)
    })?;

    let name = parameter(disposition, "name")?;
    let value = part[end + 4..].strip_suffix(b"\r\n")?;
    parameter(disposition, "filename")
        .is_none()
        .then(|| (name.to_owned(), value))
}

fn parameter<'h>(header: &'h str, name: &str) -> Option<&'h str> {
    let mut parameters = header.split(';').filter_map(|one| one.split_once('='));
    let (_, value) = parameters.find(|(other, _)| other.trim().eq_ignore_ascii_case(name))?;
    Some(value.trim().trim_matches('"'))
}
