//! Turns an example from the manual into the user's own configuration, for `evermint integrate`.
//!
//! The example is the first code block of a page. Its gateway, provider, key and client are
//! replaced with the user's values, which are quoted as YAML requires.

use saphyr_parser::{Event, Parser};
use serde_saphyr::DoubleQuoted;

/// The values to replace, in this order: gateway URL, gateway host, gateway port, provider,
/// credential key, client id.
pub(super) type TemplateValues<'a> = [&'a str; 6];

/// The values that the examples in the manual use.
pub(super) const EXAMPLE: TemplateValues<'static> = [
    "https://evermint.example.com:7443",
    "evermint.example.com",
    PORT,
    "my-crm",
    "CRM_TOKEN",
    "CLIENT_ID",
];
/// The only example value that is a number, and therefore must not be quoted.
const PORT: &str = "7443";
/// Returns the first code block of `page`, which is YAML, with other names.
pub(super) fn fill(page: &str, names: TemplateValues<'_>) -> String {
    let block = page.split("\n```").nth(1).unwrap_or_default();
    let text = format!("{}\n", block.split_once('\n').unwrap_or_default().1);

    fill_yaml(&text, names)
}

/// Replaces the example's names in YAML, and keeps its layout and comments.
///
/// Each scalar that contains a name is serialized again, so that it is quoted if necessary. This
/// relies on the examples being ASCII, with the names in unquoted scalars of one line.
fn fill_yaml(text: &str, names: TemplateValues<'_>) -> String {
    let escaped = names.map(|name| name.escape_default().to_string());
    let comments = |text: &str| replace_names(text, escaped.each_ref().map(String::as_str));
    let (mut filled, mut copied_until) = (String::new(), 0);
    for parsed in Parser::new_from_str(text) {
        let (event, span) = parsed.expect("the pages contain valid YAML");
        if let Event::Scalar(example, ..) = event
            && example != PORT
            && replace_names(&example, names) != example
        {
            filled += &comments(&text[copied_until..span.start.index()]);
            filled += &scalar(&replace_names(&example, names));
            copied_until = span.start.index() + example.len();
        }
    }
    filled + &comments(&text[copied_until..])
}

/// Writes a scalar that YAML 1.1 and 1.2 both read as this text, also inside `[…]` and `{…}`.
pub(super) fn scalar(text: &str) -> String {
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.ends_with(|c: char| c.is_ascii_alphanumeric())
        && (text.chars()).all(|c| c.is_ascii_alphanumeric() || "_-./:".contains(c));
    // The serializer quotes words such as `no` and `null`.
    let is_plain = is_word && serde_saphyr::to_string(&text).is_ok_and(|s| s.trim_end() == text);
    if is_plain {
        return text.to_owned();
    }
    let written = serde_saphyr::to_string(&DoubleQuoted(text)).expect("a text is YAML");
    written.trim_end().to_owned()
}

/// Replaces in one pass, so that a new name may contain an example's name.
fn replace_names(mut text: &str, names: TemplateValues<'_>) -> String {
    let mut replaced = String::new();
    loop {
        let found = EXAMPLE.iter().zip(names);
        let found = found.filter_map(|(example, name)| Some((text.find(example)?, example, name)));
        let Some((at, example, name)) = found.min_by_key(|(at, ..)| *at) else {
            return replaced + text;
        };
        replaced.extend([&text[..at], name]);
        text = &text[at + example.len()..];
    }
}
