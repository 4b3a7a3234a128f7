//! Matches the glob patterns in access rules, with the syntax of OpenShell.
//!
//! `*` and `**` match any text, including `/`. `?` matches one character, and so do classes such as
//! `[0-9]` and `[!0]`. `/**` also matches the empty text, if it comes before a `/` or at the end.

/// Whether the whole text matches. Only the last `*` is backtracked, so the time is at most the
/// product of both lengths.
pub(super) fn matches(mut pattern: &str, mut text: &str) -> bool {
    // The pattern after the last `*`, and the text that this `*` has not taken.
    let mut retry: Option<(&str, &str)> = None;
    loop {
        let after_stars = if pattern.starts_with("/**/") && text.starts_with('/') {
            Some(&pattern[3..])
        } else {
            pattern
                .starts_with('*')
                .then(|| pattern.trim_start_matches('*'))
        };
        if let Some(rest) = after_stars {
            if rest.is_empty() {
                return true;
            }
            (pattern, retry) = (rest, Some((rest, text)));
            continue;
        }

        // Match one character.
        let mut characters = text.chars();
        let Some(next) = characters.next() else {
            return pattern.is_empty() || pattern == "/**";
        };
        if let Some(rest) = match_one(pattern, next) {
            (pattern, text) = (rest, characters.as_str());
            continue;
        }

        // After a mismatch, let the last `*` take one more character, and try again from there.
        let Some((after_star, left)) = retry else {
            return false;
        };
        let mut left = left.chars();
        left.next();
        (pattern, text) = (after_star, left.as_str());
        retry = Some((pattern, text));
    }
}

/// The rest of `pattern`, if its first element matches `character`. A `[` without an end matches
/// itself.
fn match_one(pattern: &str, character: char) -> Option<&str> {
    let mut rest = pattern.chars();
    let first = rest.next()?;
    if first == '['
        && let Some((class, rest)) = rest.as_str().split_once(']')
    {
        let negated = class.strip_prefix(['!', '^']);
        return (class_contains(negated.unwrap_or(class), character) != negated.is_some())
            .then_some(rest);
    }
    (first == '?' || first == character).then_some(rest.as_str())
}

fn class_contains(class: &str, character: char) -> bool {
    let mut members = class.chars();
    while let Some(low) = members.next() {
        let mut high = low;
        let mut ahead = members.clone();
        if let (Some('-'), Some(end)) = (ahead.next(), ahead.next()) {
            (high, members) = (end, ahead);
        }
        if (low..=high).contains(&character) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The syntax is that of OpenShell's "Policy Schema Reference", section "REST Allow Rule".
    #[test]
    fn a_glob_matches_the_whole_text() {
        for (pattern, text, expected) in [
            ("**", "/a/b", true),
            ("/a", "/a/b", false),
            ("/a/*", "/a/b/c", true),
            ("/a/*", "/a", false),
            ("/a/**", "/a", true),
            ("/a/**", "/ab", false),
            ("/**/info/refs*", "/o/r.git/info/refs", true),
            ("/**/info/refs*", "/info/refs", true),
            ("/**/info/refs*", "/xinfo/refs", false),
            ("/a/**/b", "/ax/b", false),
            ("/*/b/**/c", "/x/b/y/b/c", true),
            ("/v?/ä?", "/v1/äö", true),
            ("/v[0-9]", "/v7", true),
            ("/v[!0]", "/v0", false),
            ("/v[1", "/v[1", true),
            (
                "*a*a*a*a*a*a*a*a*b",
                "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
                false,
            ),
        ] {
            assert_eq!(matches(pattern, text), expected, "{pattern} {text}");
        }
    }
}
