//! Finds all the ways in which a server might interpret a request, so that access rules cannot be
//! bypassed.
//!
//! The agent forwards a request as the program wrote it, and servers differ: some ignore case in
//! paths, and some let a header override the method. A request passes only if the rules allow each
//! of these interpretations.

use std::borrow::Cow;

use evermint_core::access::WEBSOCKET;
use http::{HeaderMap, Method};
use percent_encoding::percent_decode_str;

/// Headers by which servers let a request name another method.
const METHOD_HEADERS: [&str; 5] = [
    "x-http-method-override",
    "x-http-method",
    "x-method-override",
    "x-original-method",
    "x-forwarded-method",
];
/// Query parameters for the same purpose, in lower case: those of Rails and Laravel, Google, WSGI
/// and ASP.NET.
const METHOD_PARAMETERS: [&str; 7] = [
    "_method",
    "$httpmethod",
    "httpmethod",
    "__method__",
    "_httpmethod",
    "x-http-method-override",
    "x-method-override",
];
/// Headers by which servers let a request name another path or host.
const TARGET_HEADERS: [&str; 9] = [
    "x-original-url",
    "x-original-uri",
    "x-rewrite-url",
    "x-forwarded-uri",
    "x-forwarded-path",
    "x-forwarded-prefix",
    "x-forwarded-host",
    "x-envoy-original-path",
    "x-override-url",
];

/// Why servers may disagree on the meaning of a request.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum Ambiguity {
    #[error("its path does not begin with a slash")]
    RelativePath,
    #[error("its path has an invalid escape")]
    InvalidEscape,
    #[error("its path has an escaped slash, and the profile has no allow_encoded_slash")]
    EncodedSlash,
    #[error("its path is not UTF-8")]
    NotUtf8,
    #[error("its path is escaped twice")]
    DoubleEscape,
    #[error(
        "its path has a backslash, ';', '?', '#', a control character, or a look-alike of ASCII"
    )]
    UnclearCharacter,
    #[error("its path has a segment that is empty or consists of dots")]
    EmptyOrDotSegment,
    #[error("a header names another path or host")]
    TargetHeader,
}

/// How a server compares paths. Rules are checked against both ways.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    /// After one decoding of escapes.
    Exact,
    /// Also without case, a trailing slash, and dots and spaces at the end of a segment. `%2F` is a
    /// slash.
    Lenient,
}

/// A path in both readings.
pub(super) struct NormalPath<'a> {
    exact: Cow<'a, str>,
    lenient: Cow<'a, str>,
}

impl<'a> NormalPath<'a> {
    /// Normalizes a path in both readings.
    ///
    /// # Errors
    /// If a server might interpret the path in yet another way.
    pub(super) fn parse(raw: &'a str, allow_encoded_slash: bool) -> Result<Self, Ambiguity> {
        if !raw.starts_with('/') {
            return Err(Ambiguity::RelativePath);
        }
        if raw.contains('%') {
            if !raw.split('%').skip(1).all(is_escape) {
                return Err(Ambiguity::InvalidEscape);
            }
            if !allow_encoded_slash && (raw.contains("%2F") || raw.contains("%2f")) {
                return Err(Ambiguity::EncodedSlash);
            }
        }

        let decoded = percent_decode_str(raw).decode_utf8();
        let decoded = decoded.map_err(|_| Ambiguity::NotUtf8)?;
        let mut after_percent = decoded.split('%').skip(1);
        if after_percent.any(|rest| is_escape(rest) || rest.starts_with(['u', 'U'])) {
            return Err(Ambiguity::DoubleEscape);
        }

        if decoded.contains(is_unclear) {
            return Err(Ambiguity::UnclearCharacter);
        }

        let inner = decoded.strip_suffix('/').unwrap_or(&*decoded);
        if inner.split('/').skip(1).any(|s| trimmed(s).is_empty()) {
            return Err(Ambiguity::EmptyOrDotSegment);
        }
        Ok(Self {
            exact: Reading::Exact.normalize(raw),
            lenient: Reading::Lenient.normalize(raw),
        })
    }

    pub(super) fn get(&self, reading: Reading) -> &str {
        match reading {
            Reading::Exact => &self.exact,
            Reading::Lenient => &self.lenient,
        }
    }
}

impl Reading {
    /// Normalizes a path, or a pattern for paths.
    pub(super) fn normalize(self, path: &str) -> Cow<'_, str> {
        let is_plain = |b: u8| b.is_ascii_graphic() && !b.is_ascii_uppercase() && b != b'%';
        match self {
            Self::Exact if !path.contains('%') => path.into(),
            Self::Exact => {
                // An escaped slash must not become a separator, so it is escaped again before the
                // decoding.
                let kept = path.replace("%2F", "%252F").replace("%2f", "%252F");
                percent_decode_str(&kept)
                    .decode_utf8_lossy()
                    .into_owned()
                    .into()
            }
            Self::Lenient
                if path.bytes().all(is_plain)
                    && !path.ends_with(['/', '.'])
                    && !path.as_bytes().windows(2).any(|pair| pair == b"./") =>
            {
                path.into()
            }
            Self::Lenient => {
                let decoded = percent_decode_str(path).decode_utf8_lossy();
                // Some letters have an ASCII letter only as their upper case, or only as their
                // lower case.
                let folded = decoded
                    .replace('\u{130}', "i")
                    .to_uppercase()
                    .to_lowercase();
                let segments: Vec<&str> = folded.split('/').map(trimmed).collect();
                let mut joined = segments.join("/");

                // Remove trailing slashes, but keep the root path.
                joined.truncate(joined.trim_end_matches('/').len().max(joined.len().min(1)));
                joined.into()
            }
        }
    }
}

/// Whether the text after a `%` begins with two hexadecimal digits.
fn is_escape(after_percent: &str) -> bool {
    matches!(after_percent.as_bytes(), [a, b, ..] if a.is_ascii_hexdigit() && b.is_ascii_hexdigit())
}

/// Whether some servers end or split a path at this character, or map it to ASCII.
fn is_unclear(c: char) -> bool {
    c.is_control()
        || matches!(c, '\\' | ';' | '?' | '#')
        || matches!(c, '\u{2024}'..='\u{2026}' | '\u{2044}' | '\u{2215}' | '\u{FE52}' | '\u{FF01}'..='\u{FF5E}')
}

/// A path segment without surrounding white space and trailing dots, which some servers ignore.
fn trimmed(segment: &str) -> &str {
    segment
        .trim_end_matches(|c: char| c == '.' || c.is_whitespace())
        .trim_start()
}

/// The methods that a request may stand for besides its own, in upper case.
///
/// # Errors
/// If a header names another target.
pub(super) fn other_methods(
    headers: &HeaderMap,
    query: &str,
    is_upgrade: bool,
) -> Result<Vec<String>, Ambiguity> {
    let mut methods = Vec::new();
    let mut add = |named: &str| {
        methods.extend(
            named
                .split(',')
                .map(|method| method.trim().to_ascii_uppercase()),
        );
    };
    for (name, value) in headers {
        if !name.as_str().starts_with('x') {
            continue;
        }
        if is_one_of(name.as_str(), &TARGET_HEADERS) {
            return Err(Ambiguity::TargetHeader);
        }
        if is_one_of(name.as_str(), &METHOD_HEADERS) {
            add(&String::from_utf8_lossy(value.as_bytes()));
        }
    }

    for (name, value) in parameters(query) {
        let name = name.split('[').next().unwrap_or_default().trim();
        if is_one_of(name, &METHOD_PARAMETERS) {
            add(&value);
        }
    }

    // Rules treat a WebSocket as a method of its own, which has to be allowed in addition to GET.
    if is_upgrade {
        add(WEBSOCKET);
    }
    Ok(methods)
}

/// Compares the name of a header or parameter as CGI and PHP do: without case, and with `-`, `.`
/// and `_` as the same character.
fn is_one_of(name: &str, known: &[&str]) -> bool {
    let plain = |b: u8| match b {
        b'-' | b'.' => b'_',
        b => b.to_ascii_lowercase(),
    };
    known.iter().any(|known| {
        name.len() == known.len() && name.bytes().map(plain).eq(known.bytes().map(plain))
    })
}

pub(super) fn upper_case(method: &Method) -> Cow<'_, str> {
    match method.as_str() {
        name if name.bytes().any(|b| b.is_ascii_lowercase()) => name.to_ascii_uppercase().into(),
        name => name.into(),
    }
}

/// The decoded parameters of a query. Some servers also split at `;`, so such parts are in it
/// twice.
pub(super) fn parameters(query: &str) -> impl Iterator<Item = (String, String)> {
    let decoded = |text: &str| {
        let spaced = text.replace('+', " ");
        percent_decode_str(&spaced).decode_utf8_lossy().into_owned()
    };
    let with_semicolon = query.split('&').filter(|pair| pair.contains(';'));
    let pairs = query
        .split('&')
        .chain(with_semicolon.flat_map(|pair| pair.split(';')));
    pairs.filter(|pair| !pair.is_empty()).map(move |pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (decoded(name), decoded(value))
    })
}
