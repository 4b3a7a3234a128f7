//! Compares the patterns for paths in Evermint's rules with those in OpenShell's.
//!
//! In Evermint, `*` matches any text, and `/a/**` also matches `/a`. In OpenShell, `*` stays within
//! one segment, `**` crosses segments only if it is a whole one, and `/a/**` does not match `/a`.

use evermint_core::access::SEGMENT;

/// The most patterns that one path is translated into.
const ALTERNATIVES_MAX: usize = 32;

/// Describes how an allow rule's path allows more than in OpenShell, if it does. A final `/**` is usual
/// in Evermint's own profiles, so it counts only in those for OpenShell.
pub(super) fn widening(path: &str, is_for_openshell: bool) -> Option<String> {
    if crosses_segments(path) {
        let narrower = Vec::from_iter(path.split('/').map(|segment| match segment {
            "**" => segment.to_owned(),
            _ => single_stars(segment).replace('*', SEGMENT),
        }));
        let narrower = narrower.join("/").replace('?', "[!/]");
        return Some(format!(
            "has the pattern {path}, whose wildcard also matches `/`, unlike in OpenShell; to stay within \
             one segment, write {narrower}"
        ));
    }

    let parent = path.strip_suffix("/**")?;
    (is_for_openshell && !parent.is_empty() && !parent.ends_with(SEGMENT)).then(|| {
        format!(
            "has the pattern {path}, which also allows {parent}, unlike in OpenShell; to exclude that, \
             write {parent}/{SEGMENT}/**"
        )
    })
}

/// Whether OpenShell matches fewer paths with this pattern than Evermint does.
pub fn is_narrower_in_openshell(path: &str) -> bool {
    to_openshell(path).is_none_or(|patterns| patterns != [single_segments(path)])
}

/// The same pattern with OpenShell's usual spelling of [`SEGMENT`].
pub fn single_segments(path: &str) -> String {
    path.replace(SEGMENT, "*")
}

/// The patterns that together match in OpenShell what `path` matches in Evermint. `None` if there are
/// too many.
pub fn to_openshell(path: &str) -> Option<Vec<String>> {
    if matches!(path, "*" | "**" | "/*" | "/**") {
        return Some(vec!["/**".to_owned()]);
    }

    let segments = Vec::from_iter(path.split('/'));
    let mut patterns = vec![String::new()];
    for (at, segment) in segments.iter().enumerate() {
        let is_last = at + 1 == segments.len();
        let separator = if at == 0 { "" } else { "/" };
        let alternatives = match *segment {
            "**" if is_last => vec![String::new(), "/**".to_owned()],
            "**" => vec![format!("{separator}**")],
            "*" if is_last => vec!["/**".to_owned()],
            "*" => vec![format!("{separator}*/**")],
            _ => within_segment(separator, segment)?,
        };
        patterns = product(&patterns, &alternatives)?;
    }
    Some(patterns)
}

/// Each wildcard in a segment either stays within it, or crosses into others.
fn within_segment(separator: &str, segment: &str) -> Option<Vec<String>> {
    let mut patterns = vec![separator.to_owned()];
    let mut rest = segment;
    while let Some(first) = rest.chars().next() {
        let (alternatives, after) = match rest.strip_prefix(SEGMENT) {
            Some(after) => (vec!["*".to_owned()], after),
            None if first == '*' => {
                let alternatives = vec!["*".to_owned(), "*/**/*".to_owned()];
                (alternatives, rest.trim_start_matches('*'))
            }
            None if first == '?' => (vec!["?".to_owned(), "/".to_owned()], &rest[1..]),
            None => (vec![first.to_string()], &rest[first.len_utf8()..]),
        };
        patterns = product(&patterns, &alternatives)?;
        rest = after;
    }
    Some(patterns)
}

fn product(beginnings: &[String], ends: &[String]) -> Option<Vec<String>> {
    let joined = beginnings
        .iter()
        .flat_map(|beginning| ends.iter().map(move |end| format!("{beginning}{end}")));
    (beginnings.len() * ends.len() <= ALTERNATIVES_MAX).then(|| joined.collect())
}

/// Whether a wildcard matches `/` only in Evermint.
fn crosses_segments(path: &str) -> bool {
    let mut segments = path.split('/');
    segments.any(|segment| segment != "**" && segment.replace(SEGMENT, "").contains(['*', '?']))
}

/// Writes each wildcard of a segment as one `*`.
fn single_stars(segment: &str) -> String {
    let mut text = single_segments(segment);
    while text.contains("**") {
        text = text.replace("**", "*");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_translated_into_patterns_with_the_same_meaning() {
        for (path, expected) in [
            ("/a/b", &["/a/b"][..]),
            ("*", &["/**"]),
            ("/a/*", &["/a/**"]),
            ("/a/**", &["/a", "/a/**"]),
            ("/a/*/b", &["/a/*/**/b"]),
            ("/a/**/b", &["/a/**/b"]),
            ("/a*", &["/a*", "/a*/**/*"]),
            ("/a/{*}/b", &["/a/*/b"]),
        ] {
            assert_eq!(to_openshell(path).unwrap(), expected, "{path}");
        }
        assert_eq!(to_openshell("/a*b*c*d*e*f*g"), None);
    }

    #[test]
    fn a_wider_allow_rule_is_reported_with_the_narrower_pattern() {
        for (path, is_for_openshell, narrower) in [
            ("/a/*", false, Some("/a/{*}")),
            ("/a**/b/**", false, Some("/a{*}/b/**")),
            ("/a/**", true, Some("/a/{*}/**")),
            ("/a/**", false, None),
            ("/a/{*}/**/b", true, None),
        ] {
            let warning = widening(path, is_for_openshell);
            let advised = warning.as_deref().and_then(|text| text.rsplit(' ').next());
            assert_eq!(advised, narrower, "{path}");
        }
    }
}
