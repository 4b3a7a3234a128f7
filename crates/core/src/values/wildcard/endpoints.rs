//! Matches the hosts and paths of a profile's endpoints, which decide where a token may be sent.

use glob::Pattern;

use super::any_text;

/// Maximum number of labels of a host name
/// ([RFC 1035 §2.3.4](https://www.rfc-editor.org/rfc/rfc1035#section-2.3.4): 255 octets).
const LABELS_MAX: usize = 127;

/// Whether a host in lower case matches a pattern, label by label. `**` stands for one or more
/// labels.
pub fn endpoint_host(pattern: &str, host: &str) -> bool {
    let pattern = pattern.trim_end_matches('.').to_ascii_lowercase();
    let pattern: Vec<&str> = pattern.split('.').collect();
    let host: Vec<&str> = host.split('.').collect();
    let label_matches = |wanted: &str, label: &str| !label.is_empty() && shell_glob(wanted, label);

    // More wildcards take exponentially long to match, and no real pattern needs them.
    let has_too_many_wildcards = pattern.iter().filter(|label| **label == "**").count() > 2;
    !has_too_many_wildcards
        && host.len() <= LABELS_MAX
        && labels_match(&pattern, &host, label_matches)
}

/// Like [`endpoint_host`], but `?` and `[` stand for themselves. The cluster compares a key's
/// servers in this way, so a host that it takes as covered certainly is.
pub(crate) fn host_with_stars(pattern: &str, host: &str) -> bool {
    // A provider's endpoints are compared in pairs, and nearly all of them differ in their ends.
    let end = pattern.rsplit_once('*').map_or(pattern, |(_, end)| end);
    if !host.ends_with(end) {
        return false;
    }
    let [pattern, host] = [pattern, host].map(|name| Vec::from_iter(name.split('.')));
    labels_match(&pattern, &host, any_text)
}

/// Whether the pattern of an endpoint's path puts no limit on it.
pub fn is_all_paths(pattern: &str) -> bool {
    matches!(pattern, "" | "**" | "/**")
}

/// Whether a path, as the request has it, matches the pattern of an endpoint.
pub fn endpoint_path(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix("/**") {
        _ if is_all_paths(pattern) => true,
        Some(prefix) if !has_wildcard(prefix) => path
            .strip_prefix(prefix)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
        _ => shell_glob(pattern, path),
    }
}

fn labels_match(pattern: &[&str], host: &[&str], label_matches: fn(&str, &str) -> bool) -> bool {
    match (pattern, host) {
        ([], []) => true,
        (["**", rest @ ..], [_, tail @ ..]) => {
            labels_match(rest, tail, label_matches) || labels_match(pattern, tail, label_matches)
        }
        ([wanted, rest @ ..], [label, tail @ ..]) => {
            label_matches(wanted, label) && labels_match(rest, tail, label_matches)
        }
        _ => false,
    }
}

/// An invalid pattern is compared literally.
fn shell_glob(pattern: &str, text: &str) -> bool {
    if !has_wildcard(pattern) {
        return pattern == text;
    }
    Pattern::new(pattern).map_or_else(|_| pattern == text, |p| p.matches(text))
}

fn has_wildcard(pattern: &str) -> bool {
    pattern.contains(['*', '?', '['])
}
