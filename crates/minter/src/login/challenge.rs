//! Reads the parameters of a `Bearer` challenge in `WWW-Authenticate`
//! ([RFC 9110 §11.6.1](https://www.rfc-editor.org/rfc/rfc9110#section-11.6.1)).

use std::collections::BTreeMap;

/// The parameters by their names in lower case. Those of other schemes are left out.
pub(super) fn bearer_parameters(header: &str) -> BTreeMap<String, String> {
    let mut parameters = BTreeMap::new();
    let (mut rest, mut is_bearer) = (header, false);
    loop {
        rest = rest.trim_start_matches([' ', '\t', ',']);
        if rest.is_empty() {
            return parameters;
        }

        let (word, after) = rest.split_at(rest.find([' ', '\t', ',', '=']).unwrap_or(rest.len()));
        let Some(value) = after.trim_start().strip_prefix('=') else {
            // A word without `=` begins another authentication scheme.
            (rest, is_bearer) = (after, word.eq_ignore_ascii_case("bearer"));
            continue;
        };

        let (value, after) = split_value(value.trim_start());
        if is_bearer {
            parameters.entry(word.to_ascii_lowercase()).or_insert(value);
        }
        rest = after;
    }
}

/// The value at the start of a text, with or without quotes, and the rest.
fn split_value(text: &str) -> (String, &str) {
    let Some(quoted) = text.strip_prefix('"') else {
        let (value, rest) = text.split_at(text.find([' ', '\t', ',']).unwrap_or(text.len()));
        return (value.to_owned(), rest);
    };
    let (mut value, mut chars) = (String::new(), quoted.chars());
    while let Some(c) = chars.next() {
        match c {
            '"' => break,
            '\\' => value.extend(chars.next()),
            c => value.push(c),
        }
    }
    (value, chars.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scope_is_that_of_the_bearer_challenge() {
        for (header, scope) in [
            (r#"Bearer scope="a b""#, Some("a b")),
            (r#"bearer realm=x,Scope = a"#, Some("a")),
            (
                r#"Bearer error="no \"scope=x\", sir", scope="a""#,
                Some("a"),
            ),
            (
                r#"Basic scope="x", Bearer scope="a", DPoP scope="y""#,
                Some("a"),
            ),
            (r#"Negotiate YWJj==, Bearer scope="a""#, Some("a")),
            (r#"Bearer other_scope="x""#, None),
            (r#"Bearer, Basic scope="x""#, None),
            (r#"=, ==", Bearer scope"#, None),
        ] {
            let found = bearer_parameters(header);
            assert_eq!(found.get("scope").map(String::as_str), scope, "{header}");
        }
    }
}
