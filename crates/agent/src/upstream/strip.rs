//! Removes the headers and query parameters that must not be forwarded.
//!
//! Any proxy removes hop-by-hop headers. For a call to a model, the agent also removes the
//! program's own credentials, because it adds the token of the provider that it has selected.

use evermint_core::upstream::{CREDENTIAL_HEADERS, CREDENTIAL_PARAMETERS, parameter_name};
use http::header::{CONNECTION, COOKIE, FORWARDED, HOST, HeaderName, SEC_WEBSOCKET_PROTOCOL, TE};
use http::{HeaderMap, HeaderValue};

/// Headers that name the organization or project of the program's own key. They would be wrong for
/// the provider's token.
const OWNER_HEADERS: [&str; 4] = [
    "openai-organization",
    "openai-project",
    "x-goog-user-project",
    "x-goog-iam-authority-selector",
];

/// Headers for one connection only
/// ([RFC 9110 §7.6.1](https://www.rfc-editor.org/rfc/rfc9110#section-7.6.1)).
const HOP_BY_HOP: [&str; 8] = [
    "connection",
    "keep-alive",
    "proxy-connection",
    "proxy-authenticate",
    "proxy-authorization",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// Removes every credential from a caller's headers. Headers that identify an owner stay if they
/// are in `kept`.
pub(crate) fn credentials(headers: &mut HeaderMap, kept: &[String]) {
    let is_credential = |name: &HeaderName| {
        let name_text = name.as_str();
        name == COOKIE
            || (OWNER_HEADERS.contains(&name_text) && !kept.iter().any(|k| k == name_text))
            || CREDENTIAL_HEADERS
                .iter()
                .any(|word| name_text.contains(word))
            || name_text.starts_with("x-amz-")
    };
    remove(headers, is_credential);
    subprotocol_credentials(headers);
}

/// The WebSocket of browsers cannot set headers, so OpenAI's SDK offers its key as a subprotocol.
pub(crate) fn subprotocol_credentials(headers: &mut HeaderMap) {
    let offered = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter();
    let offered = offered.filter_map(|value| value.to_str().ok());
    let (keys, others): (Vec<_>, Vec<_>) = offered
        .flat_map(|value| value.split(',').map(str::trim))
        .partition(|name| name.starts_with("openai-insecure-api-key."));
    if keys.is_empty() {
        return;
    }
    match HeaderValue::try_from(others.join(", ")) {
        Ok(others) if !others.is_empty() => headers.insert(SEC_WEBSOCKET_PROTOCOL, others),
        _ => headers.remove(SEC_WEBSOCKET_PROTOCOL),
    };
}

/// Removes credentials and the parameter `also` from a query. `None` if nothing is left.
pub(crate) fn query(query: Option<&str>, also: Option<&str>) -> Option<String> {
    let is_credential = |parameter: &str| {
        let name = parameter_name(parameter);
        let name = name.strip_prefix('$').unwrap_or(&name);
        CREDENTIAL_PARAMETERS.contains(&name)
            || also.is_some_and(|also| also.eq_ignore_ascii_case(name))
            || name.starts_with("x-amz-")
            || name.starts_with("x-goog-")
    };
    let kept: Vec<_> = query?
        .split('&')
        .filter(|p| !p.is_empty() && !is_credential(p))
        .collect();
    (!kept.is_empty()).then(|| kept.join("&"))
}

/// Removes hop-by-hop headers, except for `TE: trailers`, which gRPC needs.
pub(crate) fn hop_by_hop(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    let trailers = headers
        .get(TE)
        .and_then(|value| value.to_str().ok())
        .is_some_and(|value| {
            value
                .split(',')
                .any(|v| v.trim().eq_ignore_ascii_case("trailers"))
        });
    remove(headers, |name| {
        HOP_BY_HOP.contains(&name.as_str()) || named.contains(name)
    });
    if trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
}

/// Removes headers that name the host or the caller.
pub(crate) fn origin(headers: &mut HeaderMap) {
    remove(headers, |name| {
        name == HOST
            || name == FORWARDED
            || name.as_str().starts_with("x-forwarded-")
            || is_for_agent(name)
    });
}

/// Removes the headers that are meant for the agent.
pub(crate) fn for_agent(headers: &mut HeaderMap) {
    remove(headers, is_for_agent);
}

fn is_for_agent(name: &HeaderName) -> bool {
    name.as_str().starts_with("x-evermint-")
}

fn remove(headers: &mut HeaderMap, unwanted: impl Fn(&HeaderName) -> bool) {
    let names: Vec<_> = headers
        .keys()
        .filter(|name| unwanted(name))
        .cloned()
        .collect();
    for name in names {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(names: &[(&'static str, &'static str)]) -> HeaderMap {
        let pair = |(n, v): &(&'static str, &'static str)| {
            (HeaderName::from_static(n), HeaderValue::from_static(v))
        };
        names.iter().map(pair).collect()
    }

    #[test]
    fn no_credential_of_the_caller_goes_on() {
        for (name, stays) in [
            ("authorization", false),
            ("proxy-authorization", false),
            ("x-api-key", false),
            ("api-key", false),
            ("x-goog-api-key", false),
            ("ocp-apim-subscription-key", false),
            ("x-amz-security-token", false),
            ("x-amz-date", false),
            ("cookie", false),
            ("openai-organization", false),
            ("x-auth-token", false),
            ("x-client-secret", false),
            ("content-type", true),
            ("anthropic-version", true),
            ("anthropic-beta", true),
            ("openai-beta", true),
            ("idempotency-key", true),
            ("x-stainless-lang", true),
            ("x-goog-api-client", true),
            ("user-agent", true),
        ] {
            let mut map = headers(&[(name, "v")]);
            credentials(&mut map, &[]);
            assert_eq!(map.contains_key(name), stays, "{name}");
        }
    }

    #[test]
    fn a_key_among_the_subprotocols_of_a_websocket_does_not_go_on() {
        let name = "sec-websocket-protocol";
        let mut map = headers(&[(name, "realtime, openai-insecure-api-key.sk-1, other")]);
        credentials(&mut map, &[]);
        assert_eq!(map, headers(&[(name, "realtime, other")]));
    }

    #[test]
    fn a_route_may_pass_on_whose_credential_it_is_but_never_a_credential() {
        let kept = ["openai-project".to_owned(), "authorization".to_owned()];
        let mut map = headers(&[("openai-project", "p"), ("authorization", "Bearer x")]);
        credentials(&mut map, &kept);
        assert_eq!(map, headers(&[("openai-project", "p")]));
    }

    #[test]
    fn no_credential_in_the_query_goes_on() {
        for (given, kept) in [
            ("alt=sse&key=AIza", Some("alt=sse")),
            ("key=AIza", None),
            ("%6bey=AIza&a=1", Some("a=1")),
            ("KEY=AIza&$key=b", None),
            (
                "api-version=2024-10-21&api_key=x",
                Some("api-version=2024-10-21"),
            ),
            ("X-Amz-Signature=x&beta=true", Some("beta=true")),
            ("monkey=1", Some("monkey=1")),
            ("access_token", None),
            ("", None),
        ] {
            assert_eq!(query(Some(given), None).as_deref(), kept, "{given}");
        }
        assert_eq!(query(None, None), None);
        assert_eq!(
            query(Some("mine=x&a=1"), Some("mine")).as_deref(),
            Some("a=1")
        );
    }

    #[test]
    fn hop_by_hop_headers_are_removed() {
        let mut map = headers(&[
            ("connection", "close, x-mine"),
            ("x-mine", "v"),
            ("keep-alive", "timeout=5"),
            ("te", "gzip, trailers"),
            ("transfer-encoding", "chunked"),
            ("upgrade", "h2c"),
            ("accept", "*/*"),
        ]);
        hop_by_hop(&mut map);
        assert_eq!(map, headers(&[("accept", "*/*"), ("te", "trailers")]));
    }
}
