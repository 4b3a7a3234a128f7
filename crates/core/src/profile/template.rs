//! Templates with `{placeholders}` for token endpoints, base URLs and hosts.
//!
//! A value can only fill one path segment, or a part of a host label. It cannot contain a slash, a
//! port, a user name, a query or an escape, and a dot in the host only with [`Format::Subdomain`].
//! It can only select a whole host if the profile allows that with [`Format::Host`] or a list of
//! hosts.

use std::collections::BTreeMap;

use super::Format;

/// Maximum length of a value in bytes.
pub const VALUE_MAX: usize = 253;

/// The reason why a template cannot be filled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    /// The braces do not match, or a name is empty.
    #[error("has braces that do not match")]
    Malformed,
    /// A placeholder has no value.
    #[error("needs {0}, which is not given")]
    Missing(String),
    /// A value is not allowed. The error does not contain it.
    #[error("cannot contain the value of {name}: {problem}")]
    Unfit {
        /// The name of the placeholder.
        name: String,
        /// The problem with the value.
        problem: &'static str,
    },
}

/// A value does not have its [`Format`]. The text follows the name of the value, and does not
/// contain the value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// Describes the expected syntax.
    #[error("{0}")]
    Syntax(&'static str),
    /// Lists the allowed values.
    #[error("must be one of {}", .0.join(", "))]
    NotOneOf(Vec<String>),
}

/// A part of a template.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece<'a> {
    /// Literal text.
    Text(&'a str),
    /// The name of a placeholder, and whether it is in the host.
    Placeholder(&'a str, bool),
}

/// Parses a template. The host ends at the first slash after `://`; a template without `://` is a
/// host.
///
/// # Errors
/// [`TemplateError::Malformed`].
pub fn pieces(template: &str) -> Result<Vec<Piece<'_>>, TemplateError> {
    let host_begins = template.find("://").map_or(0, |at| at + 3);
    let host_ends = template[host_begins..]
        .find(['/', '?', '#'])
        .map_or(template.len(), |at| host_begins + at);

    let mut pieces = Vec::new();
    let mut at = 0;
    while let Some(open) = template[at..].find(['{', '}']).map(|i| at + i) {
        let rest = template[open..]
            .strip_prefix('{')
            .ok_or(TemplateError::Malformed)?;
        let close = rest.find(['{', '}']).ok_or(TemplateError::Malformed)?;
        let name = &rest[..close];
        if name.is_empty() || !rest[close..].starts_with('}') {
            return Err(TemplateError::Malformed);
        }

        if open > at {
            pieces.push(Piece::Text(&template[at..open]));
        }
        pieces.push(Piece::Placeholder(name, open < host_ends));
        at = open + close + 2;
    }

    if at < template.len() {
        pieces.push(Piece::Text(&template[at..]));
    }
    Ok(pieces)
}

/// Fills a template. `value` returns the value and syntax of a placeholder.
///
/// # Errors
/// The first [`TemplateError`].
pub fn fill<'a>(
    template: &str,
    value: impl Fn(&str) -> Option<(&'a str, &'a Format)>,
) -> Result<String, TemplateError> {
    let mut text = String::with_capacity(template.len());
    for piece in pieces(template)? {
        match piece {
            Piece::Text(part) => text.push_str(part),
            Piece::Placeholder(name, in_host) => {
                let (value, format) =
                    value(name).ok_or_else(|| TemplateError::Missing(name.to_owned()))?;
                check_placeholder_value(value, format, in_host).map_err(|problem| {
                    TemplateError::Unfit {
                        name: name.to_owned(),
                        problem,
                    }
                })?;
                text.push_str(value);
            }
        }
    }
    Ok(text)
}

/// The result of comparing a URL with a template.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TemplateMatch {
    /// The values of the placeholders.
    pub values: BTreeMap<String, String>,
    /// The number of matching segments. The host is the first one.
    pub agreed: usize,
    /// The number of other segments in the URL.
    pub left: usize,
    /// Whether all segments of the template match.
    pub is_filled: bool,
}

/// The reverse of [`fill`]: reads the values of the placeholders from `url`. It compares the URL
/// with the template segment by segment, and stops at the first one that differs. `None` if the
/// schemes or the hosts differ.
pub fn read(template: &str, url: &str) -> Option<TemplateMatch> {
    let (scheme, template) = template.split_once("://")?;
    let url = url.strip_prefix(scheme)?.strip_prefix("://")?;
    let wanted: Vec<&str> = template.trim_end_matches('/').split('/').collect();
    let given: Vec<&str> = url.trim_end_matches('/').split('/').collect();

    let mut reading = TemplateMatch::default();
    for (wanted, given) in wanted.iter().zip(&given) {
        let Some(value) = read_segment(wanted, given) else {
            break;
        };

        // A placeholder that appears twice must have the same value in both places.
        if let Some((name, value)) = value {
            let known = reading.values.entry(name.to_owned());
            if known.or_insert_with(|| value.to_owned()) != value {
                break;
            }
        }
        reading.agreed += 1;
    }

    reading.left = given.len() - reading.agreed;
    reading.is_filled = reading.agreed == wanted.len();
    (reading.agreed > 0).then_some(reading)
}

/// The values of the placeholders, if all of `url` follows the template. A segment with several
/// placeholders matches any text, and gives no values.
pub fn read_whole(template: &str, url: &str) -> Option<BTreeMap<String, String>> {
    let (wanted, given) = (template.split('/'), url.split('/'));
    if wanted.clone().count() != given.clone().count() {
        return None;
    }
    let mut values = BTreeMap::new();
    for (wanted, given) in wanted.zip(given) {
        if wanted.matches('{').count() < 2
            && let Some((name, value)) = read_segment(wanted, given)?
        {
            values.insert(name.to_owned(), value.to_owned());
        }
    }
    Some(values)
}

/// Compares one segment. Returns `None` if it does not match, `Some(None)` if it is the same
/// literal text, and otherwise the name and the value of its placeholder. Segments with several
/// placeholders do not match.
#[expect(
    clippy::option_option,
    reason = "no agreement is not the same as no placeholder"
)]
fn read_segment<'t>(template: &'t str, given: &'t str) -> Option<Option<(&'t str, &'t str)>> {
    let Some((before, rest)) = template.split_once('{') else {
        return (template == given).then_some(None);
    };
    let (name, after) = rest.split_once('}')?;
    let value = given.strip_prefix(before)?.strip_suffix(after)?;
    (!value.is_empty() && !after.contains('{')).then_some(Some((name, value)))
}

/// Whether the values of a template can select any host.
pub fn can_select_host<'a>(template: &str, format: impl Fn(&str) -> Option<&'a Format>) -> bool {
    let is_free = |piece| match piece {
        Piece::Placeholder(name, true) => matches!(format(name), Some(Format::Host)),
        Piece::Placeholder(_, false) | Piece::Text(_) => false,
    };
    pieces(template).is_ok_and(|pieces| pieces.into_iter().any(is_free))
}

/// Checks that a value cannot change the structure of the URL. `in_host` tells whether its
/// placeholder is in the host or in the path.
fn check_placeholder_value(
    value: &str,
    format: &Format,
    in_host: bool,
) -> Result<(), &'static str> {
    if value.is_empty() || value.len() > VALUE_MAX {
        return Err("it must have 1 to 253 bytes");
    }
    match (in_host, format) {
        (true, Format::Host | Format::Subdomain) => {
            is_host(value).then_some(()).ok_or("it is not a host name")
        }
        (true, Format::OneOf(all)) if all.iter().any(|one| one == value) => {
            is_host(value).then_some(()).ok_or("it is not a host name")
        }
        (true, _) => is_label(value)
            .then_some(())
            .ok_or("a host can only contain letters, digits and '-'"),
        (false, _) => is_segment(value)
            .then_some(())
            .ok_or("a path segment can only contain letters, digits, '-', '_', '.' and '~'"),
    }
}

/// Letters, digits and `-`, which is not allowed at either end.
pub(crate) fn is_label(text: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '-';
    !text.is_empty() && text.chars().all(plain) && !text.starts_with('-') && !text.ends_with('-')
}

/// Letters, digits, `-`, `_`, `.` and `~`, but not `.` or `..`.
pub fn is_segment(text: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.~".contains(c);
    !text.is_empty() && text.chars().all(plain) && text != "." && text != ".."
}

/// Labels separated by dots, at most 253 bytes.
pub(crate) fn is_host(text: &str) -> bool {
    text.len() <= 253 && text.split('.').all(is_label)
}

impl Format {
    /// Checks the syntax of a value.
    ///
    /// # Errors
    /// If the value does not have this format.
    pub fn check(&self, value: &str) -> Result<(), FormatError> {
        let (fits, problem) = match self {
            Self::Text => (true, ""),
            Self::Segment => (
                is_segment(value),
                "must consist of letters, digits, '-', '_', '.' and '~'",
            ),
            Self::Label => (
                is_label(value),
                "must consist of letters, digits and '-', and cannot start or end with '-'",
            ),
            Self::Subdomain => (
                is_host(value),
                "must consist of labels with letters, digits and '-', separated by dots",
            ),
            Self::Uuid => (is_uuid(value), "must be a UUID"),
            Self::Host => (is_host(value), "must be a host name"),
            Self::Url => (is_url(value), "must be an https URL"),
            Self::Integer => (value.parse::<u64>().is_ok(), "must be a whole number"),
            Self::OneOf(all) => {
                if all.iter().any(|one| one == value) {
                    return Ok(());
                }
                return Err(FormatError::NotOneOf(all.clone()));
            }
        };
        fits.then_some(()).ok_or(FormatError::Syntax(problem))
    }
}

fn is_uuid(text: &str) -> bool {
    let parts: Vec<&str> = text.split('-').collect();
    parts.iter().map(|p| p.len()).eq([8, 4, 4, 4, 12])
        && parts
            .iter()
            .all(|p| p.chars().all(|c| c.is_ascii_hexdigit()))
}

/// An `https` URL with a host, or an `http` URL with a loopback host. User, query and fragment are
/// not allowed.
pub(crate) fn is_url(text: &str) -> bool {
    let plain = |rest: &str| {
        let host = rest.split('/').next().unwrap_or("");
        !host.is_empty()
            && !rest
                .chars()
                .any(|c| c.is_whitespace() || c.is_control() || "@?#\\{}".contains(c))
    };
    match text.split_once("://") {
        Some(("https", rest)) => plain(rest),
        Some(("http", rest)) => {
            let authority = rest.split('/').next().unwrap_or("");
            let host = match authority.strip_prefix('[') {
                Some(v6) => v6.split(']').next().unwrap_or(""),
                None => authority.split(':').next().unwrap_or(""),
            };
            plain(rest) && ["localhost", "127.0.0.1", "::1"].contains(&host)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_free_where_a_whole_one_is_taken() {
        let all = Format::OneOf(vec!["a.example".to_owned()]);
        for (template, is_free) in [
            ("https://{host}/token", true),
            ("https://{host}.example/token", true),
            ("https://idp.example/{host}/token", false),
            ("https://{label}.idp.example/token", false),
            ("https://{one}/token", false),
            ("https://idp.example/token", false),
        ] {
            let format = |name: &str| match name {
                "host" => Some(&Format::Host),
                "label" => Some(&Format::Label),
                _ => Some(&all),
            };
            assert_eq!(can_select_host(template, format), is_free, "{template}");
        }
    }

    fn check(template: &str, values: &[(&str, &str, Format)], expected: Result<&str, &str>) {
        let filled = fill(template, |name| {
            values
                .iter()
                .find(|(n, _, _)| *n == name)
                .map(|(_, value, format)| (*value, format))
        });
        match (filled, expected) {
            (Ok(text), Ok(expected)) => assert_eq!(text, expected),
            (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
            (got, expected) => panic!("{template}: {got:?}, not {expected:?}"),
        }
    }

    #[test]
    fn placeholders_are_filled_in_host_and_path() {
        let region = [
            ("r", "europe-west4", Format::Text),
            ("p", "a.b_c", Format::Text),
        ];
        check("https://x.test/t", &region, Ok("https://x.test/t"));
        check(
            "https://{r}-x.test/{p}:do",
            &region,
            Ok("https://europe-west4-x.test/a.b_c:do"),
        );
        check("{r}.x.test", &region, Ok("europe-west4.x.test"));
        check("https://{r}.test/{nope}", &region, Err("nope"));
    }

    #[test]
    fn placeholders_are_read_back_as_far_as_a_url_follows_the_template() {
        let template = "https://{r}-x.test/v1/projects/{p}/at/{r}/models";
        for (url, values, agreed, left) in [
            ("https://eu-west1-x.test", &[("r", "eu-west1")][..], 1, 0),
            ("https://eu-x.test/v1/", &[("r", "eu")], 2, 0),
            ("https://eu-x.test/v2/projects/a", &[("r", "eu")], 1, 3),
            (
                "https://eu-x.test/v1/projects/a/at/eu/models/m",
                &[("p", "a"), ("r", "eu")],
                7,
                1,
            ),
            // Two values for one placeholder.
            (
                "https://eu-x.test/v1/projects/a/at/us",
                &[("p", "a"), ("r", "eu")],
                5,
                1,
            ),
        ] {
            let reading = read(template, url).unwrap();
            let expected = values
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
            assert_eq!(reading.values, expected.collect(), "{url}");
            assert_eq!((reading.agreed, reading.left), (agreed, left), "{url}");
            assert_eq!(reading.is_filled, agreed == 7, "{url}");
        }
        for url in [
            "https://x.test/v1",
            "http://eu-x.test",
            "https://-x.test",
            "",
        ] {
            assert_eq!(read(template, url), None, "{url}");
        }
    }

    #[test]
    fn no_value_changes_host_or_path() {
        for evil in [
            "", ".", "..", "a/b", "a\\b", "a?b", "a#b", "a%2fb", "a@b", "a:1", "a b", "a\n", "ü",
        ] {
            check(
                "https://x.test/{v}/t",
                &[("v", evil, Format::Text)],
                Err("cannot contain the value of v"),
            );
            check(
                "https://{v}.x.test/",
                &[("v", evil, Format::Text)],
                Err("cannot contain the value of v"),
            );
        }
        // A dot in the host would leave the domain.
        check(
            "https://{v}/",
            &[("v", "evil.test", Format::Text)],
            Err("a host can only contain"),
        );
        check(
            "https://{v}.x.test/",
            &[("v", "-a", Format::Label)],
            Err("a host can only contain"),
        );
    }

    #[test]
    fn a_whole_host_is_chosen_only_where_the_profile_allows_it() {
        let listed = Format::OneOf(vec!["a.test".to_owned(), "b.test".to_owned()]);
        check(
            "https://{v}/t",
            &[("v", "b.test", listed.clone())],
            Ok("https://b.test/t"),
        );
        check(
            "https://{v}/t",
            &[("v", "evil.test", listed)],
            Err("a host can only contain"),
        );
        check(
            "https://{v}/t",
            &[("v", "any.test", Format::Host)],
            Ok("https://any.test/t"),
        );
        check(
            "https://{v}/t",
            &[("v", "any.test:80", Format::Host)],
            Err("not a host name"),
        );
        check(
            "https://{v}/t",
            &[("v", "a..test", Format::Host)],
            Err("not a host name"),
        );
    }

    #[test]
    fn braces_have_to_match() {
        for bad in ["{", "}", "a{b", "a}b", "{}", "{a{b}}", "{a}}"] {
            check(
                bad,
                &[("a", "x", Format::Text), ("b", "x", Format::Text)],
                Err("braces"),
            );
        }
    }

    #[test]
    fn formats_say_what_they_want() {
        let uuid = "01234567-89ab-cdef-0011-223344556677";
        for (format, good, bad) in [
            (Format::Uuid, uuid, "0123456789abcdef0011223344556677"),
            (Format::Host, "a.test", "a/test"),
            (Format::Url, "https://a.test/b", "http://a.test"),
            (
                Format::Url,
                "http://127.0.0.1:8/b",
                "http://127.0.0.1.evil.test/",
            ),
            (Format::Url, "http://[::1]:8/b", "https://user@a.test/"),
            (Format::Integer, "12", "-1"),
            (Format::Label, "us-east1", "us.east1"),
            (Format::Segment, "a.b", ".."),
            (Format::OneOf(vec!["a".to_owned()]), "a", "b"),
        ] {
            assert_eq!(format.check(good), Ok(()), "{good}");
            assert!(format.check(bad).is_err(), "{bad}");
        }
    }
}
