//! Finds the placeholders in each part of an HTTP request, and replaces them with the secrets in
//! that part's encoding.
//!
//! `resolver.rs` decides whether a secret may be released. The result contains no placeholder, or
//! the request is rejected. A *marker* is the fixed text by which a placeholder is recognized.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_core::secret::Secret;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};

use super::resolver::{RequestPart, ResolveError, ResolvedValue, Resolver};
use super::syntax::{has_marker, has_raw_marker};

/// Escapes everything but the unreserved characters
/// ([RFC 3986 §2.3](https://www.rfc-editor.org/rfc/rfc3986#section-2.3)).
const VALUE: &AsciiSet = &unescaped(NON_ALPHANUMERIC, b"-._~");
/// Also keeps the other characters of a path segment
/// ([RFC 3986 §3.3](https://www.rfc-editor.org/rfc/rfc3986#section-3.3)).
const SEGMENT: &AsciiSet = &unescaped(VALUE, b"!$&'()*+,;=:@");

/// What Cosmos DB takes in front of a token from Microsoft Entra. Some of its SDKs percent-encode the
/// whole value.
const COSMOS_LEAD: &str = "type=aad&ver=1.0&sig=";

/// Removes characters from a set.
const fn unescaped(set: &AsciiSet, characters: &[u8]) -> AsciiSet {
    match characters {
        [] => set.union(AsciiSet::EMPTY),
        [first, rest @ ..] => unescaped(&set.remove(*first), rest),
    }
}

/// Body formats in which placeholders can be replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyFormat {
    /// Placeholders inside JSON strings.
    Json,
    /// `application/x-www-form-urlencoded`; placeholders are whole values.
    Form,
    /// Other text.
    Text,
}

impl BodyFormat {
    /// The format for a `Content-Type`; `None` if it is not text.
    pub fn of(content_type: &str) -> Option<Self> {
        let essence = content_type.split(';').next()?.trim().to_ascii_lowercase();
        match essence.as_str() {
            "application/json" => Some(Self::Json),
            "application/x-www-form-urlencoded" => Some(Self::Form),
            other if other.ends_with("+json") => Some(Self::Json),
            other if other.starts_with("text/") => Some(Self::Text),
            _ => None,
        }
    }
}

impl Resolver<'_> {
    /// Replaces the placeholders of the request's target: inside path segments, and as whole values
    /// of the query. `None` if there are none.
    ///
    /// # Errors
    /// [`ResolveError`]: the request must not be sent on.
    pub fn target(&self, target: &str) -> Result<Option<Secret>, ResolveError> {
        if !has_marker(target.as_bytes()) {
            return Ok(None);
        }

        let (path, query) = match target.split_once('?') {
            Some((path, query)) => (path, Some(query)),
            None => (target, None),
        };
        let mut out = Vec::with_capacity(target.len());
        for (n, segment) in path.split('/').enumerate() {
            if n > 0 {
                out.push(b'/');
            }
            self.segment(segment.as_bytes(), &mut out)?;
        }
        if let Some(query) = query {
            out.push(b'?');
            self.pairs(query.as_bytes(), RequestPart::Query, &mut out)?;
        }
        refuse_leftover_placeholders(out).map(Some)
    }

    /// Replaces the placeholder in the value of the header `name`: the whole value, the part after
    /// one word (as in `Bearer …` and `Token token=…`), inside `Basic` credentials, or in the form
    /// of Cosmos DB. `None` if there is none.
    ///
    /// # Errors
    /// [`ResolveError`]: the request must not be sent on.
    pub fn header(&self, name: &str, value: &[u8]) -> Result<Option<Secret>, ResolveError> {
        let trimmed = value.trim_ascii();
        let (word, rest) = match trimmed.iter().position(|b| *b == b' ') {
            Some(at) => (&trimmed[..at], trimmed[at..].trim_ascii_start()),
            None => (&[][..], trimmed),
        };
        if word.eq_ignore_ascii_case(b"basic")
            && let Some(credentials) = self.basic(name, rest)?
        {
            return refuse_leftover_placeholders([word, b" ", &credentials].concat()).map(Some);
        }
        if !has_marker(value) {
            return Ok(None);
        }

        if let Some(value) = self.cosmos(name, trimmed)? {
            return refuse_leftover_placeholders(value).map(Some);
        }

        // Keep a parameter name in front of the placeholder, as in `Token token=…`.
        let equals = rest.iter().position(|b| *b == b'=');
        let lead = equals.filter(|at| rest[..*at].iter().all(u8::is_ascii_alphabetic));
        let (lead, rest) = rest.split_at(lead.map_or(0, |at| at + 1));
        let resolved = self
            .whole(rest, RequestPart::Header(name))?
            .ok_or(ResolveError::Misplaced)?;
        let space: &[u8] = if word.is_empty() { b"" } else { b" " };
        refuse_leftover_placeholders([word, space, lead, resolved.bytes()].concat()).map(Some)
    }

    /// Checks a header name, or another part of the head that is never rewritten.
    ///
    /// # Errors
    /// [`ResolveError::Misplaced`] if it contains a placeholder.
    pub fn verbatim(&self, text: &[u8]) -> Result<(), ResolveError> {
        if has_marker(text) {
            Err(ResolveError::Misplaced)
        } else {
            Ok(())
        }
    }

    /// Replaces the placeholders of a complete body, if a binding of the endpoint allows it. `None`
    /// if the body is forwarded unchanged.
    ///
    /// # Errors
    /// [`ResolveError`]: the request must not be sent on.
    pub fn body(&self, kind: BodyFormat, body: &[u8]) -> Result<Option<Secret>, ResolveError> {
        if !self.rewrites_body() || !has_marker(body) {
            return Ok(None);
        }
        let out = match kind {
            BodyFormat::Form => {
                let mut out = Vec::with_capacity(body.len());
                self.pairs(body, |_| RequestPart::Body, &mut out)?;
                out
            }
            BodyFormat::Text => self.within(body, RequestPart::Body, |resolved, out| {
                out.extend_from_slice(resolved.bytes());
                Ok(())
            })?,
            BodyFormat::Json => self.within(body, RequestPart::Body, |resolved, out| {
                let text = std::str::from_utf8(resolved.bytes()).map_err(|_| resolved.unfit())?;
                json_escape(text, out);
                Ok(())
            })?,
        };
        refuse_leftover_placeholders(out).map(Some)
    }

    /// Appends one path segment to `out`, with its placeholders replaced and percent-encoded.
    fn segment(&self, segment: &[u8], out: &mut Vec<u8>) -> Result<(), ResolveError> {
        let decoded: &[u8] = &Cow::from(percent_decode(segment));
        if !has_raw_marker(decoded) {
            out.extend_from_slice(segment);
            return Ok(());
        }
        let whole = self.whole(decoded, RequestPart::Path)?;
        let text = match whole {
            Some(resolved) => {
                check_fit_for_path(&resolved)?;
                resolved.bytes().to_vec()
            }
            None => self.within(decoded, RequestPart::Path, |resolved, out| {
                check_fit_for_path(resolved)?;
                out.extend_from_slice(resolved.bytes());
                Ok(())
            })?,
        };
        if has_raw_marker(&text) || matches!(text.as_slice(), b"." | b"..") {
            return Err(ResolveError::Misplaced);
        }
        out.extend(percent_encode(&text, SEGMENT).flat_map(str::bytes));
        Ok(())
    }

    /// Appends the `name=value` pairs of a query or a form to `out`. A placeholder has to be a
    /// whole value.
    fn pairs<'p>(
        &self,
        pairs: &'p [u8],
        place: impl Fn(&'p [u8]) -> RequestPart<'p>,
        out: &mut Vec<u8>,
    ) -> Result<(), ResolveError> {
        for (n, pair) in pairs.split(|b| *b == b'&').enumerate() {
            if n > 0 {
                out.push(b'&');
            }
            if !has_marker(pair) {
                out.extend_from_slice(pair);
                continue;
            }
            let at = pair.iter().position(|b| *b == b'=');
            let (name, value) = pair.split_at(at.ok_or(ResolveError::Misplaced)?);
            self.verbatim(name)?;
            let value = &value[1..];
            let resolved = self.whole(&Cow::from(percent_decode(value)), place(name))?;
            out.extend_from_slice(name);
            out.push(b'=');
            let resolved = resolved.ok_or(ResolveError::Misplaced)?;
            out.extend(percent_encode(resolved.bytes(), VALUE).flat_map(str::bytes));
        }
        Ok(())
    }

    /// Replaces the placeholder after [`COSMOS_LEAD`]; `None` if the value has another form.
    fn cosmos(&self, name: &str, value: &[u8]) -> Result<Option<Vec<u8>>, ResolveError> {
        let lead = COSMOS_LEAD.as_bytes();
        let decoded = Cow::from(percent_decode(value));
        let Some(placeholder) = decoded.strip_prefix(lead) else {
            return Ok(None);
        };
        let resolved = self.whole(placeholder, RequestPart::Header(name))?;
        let plain = [lead, resolved.ok_or(ResolveError::Misplaced)?.bytes()].concat();

        if value.starts_with(lead) {
            return Ok(Some(plain));
        }
        Ok(Some(
            percent_encode(&plain, VALUE).flat_map(str::bytes).collect(),
        ))
    }

    /// Replaces placeholders in `Basic` credentials; `None` if there are none.
    fn basic(&self, name: &str, encoded: &[u8]) -> Result<Option<Vec<u8>>, ResolveError> {
        let Ok(decoded) = STANDARD.decode(encoded) else {
            return Ok(None);
        };
        if !has_raw_marker(&decoded) {
            return Ok(None);
        }
        let out = self.within(&decoded, RequestPart::Header(name), |resolved, out| {
            out.extend_from_slice(resolved.bytes());
            Ok(())
        })?;
        let out = refuse_leftover_placeholders(out)?;
        Ok(Some(STANDARD.encode(out.expose()).into_bytes()))
    }
}

/// Appends `text` escaped for a JSON string
/// ([RFC 8259 §7](https://www.rfc-editor.org/rfc/rfc8259#section-7)).
fn json_escape(text: &str, out: &mut Vec<u8>) {
    for byte in text.bytes() {
        match byte {
            b'"' | b'\\' => out.extend([b'\\', byte]),
            0..0x20 => out.extend(format!("\\u{byte:04x}").bytes()),
            _ => out.push(byte),
        }
    }
}

/// Rejects values that change the structure of the path.
fn check_fit_for_path(resolved: &ResolvedValue) -> Result<(), ResolveError> {
    let bytes = resolved.bytes();
    let leads_elsewhere = bytes.is_empty()
        || bytes
            .iter()
            .any(|b| matches!(b, b'/' | b'\\' | b'?' | b'#'))
        || bytes.windows(2).any(|w| w == b"..");
    if leads_elsewhere {
        Err(resolved.unfit())
    } else {
        Ok(())
    }
}

/// Returns the rewritten text, unless it still contains a placeholder.
fn refuse_leftover_placeholders(out: Vec<u8>) -> Result<Secret, ResolveError> {
    let out = Secret::new(out);
    if has_marker(out.expose()) {
        Err(ResolveError::Misplaced)
    } else {
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_string_of_json_stays_one() {
        let mut out = Vec::new();
        json_escape("a\"b\\c\u{1}ü", &mut out);
        assert_eq!(out, "a\\\"b\\\\c\\u0001ü".as_bytes());
    }
}
