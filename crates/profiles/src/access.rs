//! Works out which HTTP requests a sandboxed program may send to an API endpoint of a provider
//! profile. The agent enforces the result.
//!
//! The rules come from the fields `access`, `rules`, `deny_rules` and `enforcement` of OpenShell, a
//! sandbox runtime whose profile format Evermint reads. The agent supports only a part of
//! OpenShell's policy, so this file also warns of the rest.
//!
//! Profiles store these fields as they were written, so any value can be in them. A part that
//! cannot be read allows less, never more, and gives a warning.

use std::collections::BTreeMap;

use evermint_core::access::{AccessLevel, AccessRules, RequestPattern, SEGMENT};
use evermint_core::profile::{Endpoint, Profile};
use serde_json::Value;

use crate::finding::{Finding, Severity};

mod mcp;
pub mod openshell_paths;

pub use mcp::{McpPattern, McpRules};

/// Fields of endpoints that sound like a protection, and what Evermint does instead.
const NOT_ENFORCED: [(&str, &str); 5] = [
    ("allowed_ips", "any address of the host is used"),
    ("persisted_queries", NO_BODIES),
    ("graphql_persisted_queries", NO_BODIES),
    ("graphql_max_body_bytes", NO_BODIES),
    ("json_rpc_max_body_bytes", mcp::OWN_LIMIT),
];
const ALWAYS_INSPECTED: &str = "the agent terminates TLS, and serves only HTTP at this endpoint";

const ONLY_AUDITED: &str = "is audit, so the rules are not enforced: violations are only recorded";
const NO_BODIES: &str = "the agent only tells GraphQL queries from other operations";

/// The rules that agents enforce at one endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndpointRules {
    /// The default allows everything.
    pub rules: AccessRules,
    /// Violations are recorded, but not refused.
    pub audit: bool,
    /// A path may contain `%2F`.
    pub allow_encoded_slash: bool,
    /// The rules of an endpoint with the protocol `mcp`.
    pub mcp: Option<McpRules>,
}

impl EndpointRules {
    /// Whether these rules can refuse any request.
    pub fn restrict(&self) -> bool {
        self.rules.restrict() || self.mcp.is_some()
    }
}

/// Returns the rules of an endpoint.
pub fn endpoint_rules(endpoint: &Endpoint) -> EndpointRules {
    read(endpoint, &mut |_, _| {})
}

/// Warns of each field that is stored, but does not work as it is written.
pub(crate) fn warnings(profile: &Profile) -> Vec<Finding> {
    let mut findings = Vec::new();
    // Only profiles for OpenShell name the programs that may use them.
    let is_for_openshell = value(&profile.carried, "binaries").is_some();
    for (i, endpoint) in profile.endpoints.iter().enumerate() {
        let mut warn = |field: &str, problem: &str| {
            let field = format!("endpoints[{i}].{field}");
            findings.push(Finding::new(Severity::Warning, field, problem));
        };
        for rule in read(endpoint, &mut warn).rules.allow {
            if let Some(problem) = openshell_paths::widening(&rule.path, is_for_openshell) {
                warn("rules", &problem);
            }
        }
    }
    for (i, credential) in profile.credentials.iter().enumerate() {
        if credential.token_grant.is_some() {
            let problem = "has no effect: give the credential a value or a refresh";
            findings.push(Finding::new(
                Severity::Warning,
                format!("credentials[{i}].token_grant"),
                problem,
            ));
        }
    }
    if is_for_openshell {
        let problem = "is not enforced: each program in the sandbox can use the credentials";
        findings.push(Finding::new(Severity::Warning, "binaries", problem));
    }
    if value(&profile.carried, "files").is_some() {
        let problem = "has no effect: only OpenShell writes these files into a sandbox";
        findings.push(Finding::new(Severity::Warning, "files", problem));
    }
    findings
}

/// Takes a field and its problem.
type Warn<'a> = dyn FnMut(&str, &str) + 'a;

/// Returns the rules of an endpoint, and calls `warn` for each field that is not enforced as it is
/// written. One function does both, so that the warnings always match what is enforced.
fn read(endpoint: &Endpoint, warn: &mut Warn<'_>) -> EndpointRules {
    let field = |name| value(&endpoint.policy, name);
    for (name, instead) in NOT_ENFORCED {
        if field(name).is_some() {
            warn(name, &format!("is not enforced: {instead}"));
        }
    }
    for (name, is_set, instead) in [
        (
            "websocket_credential_rewrite",
            endpoint.websocket_rewrite,
            "placeholders in WebSocket messages are not replaced",
        ),
        (
            "allow_uninspected_credentials",
            endpoint.uninspected,
            ALWAYS_INSPECTED,
        ),
        (
            "tls",
            !["", "terminate"].contains(&endpoint.tls.as_str()),
            ALWAYS_INSPECTED,
        ),
        (
            "protocol",
            ["tcp", "sql"].contains(&endpoint.protocol.as_str()),
            ALWAYS_INSPECTED,
        ),
    ] {
        if is_set {
            warn(name, &format!("has no effect: {instead}"));
        }
    }

    let mut found = EndpointRules {
        allow_encoded_slash: field("allow_encoded_slash") == Some(Value::Bool(true)),
        ..EndpointRules::default()
    };
    let protocol = endpoint.protocol.to_ascii_lowercase();
    if protocol == "mcp" || field("mcp").is_some() {
        found.mcp = mcp::read(&endpoint.policy, warn);
        found.audit = found.mcp.is_some() && field("enforcement").is_some_and(|m| m == "audit");
        if found.audit {
            warn("enforcement", ONLY_AUDITED);
        }
        if field("access").is_some_and(|access| access != "full") && found.mcp.is_none() {
            warn(
                "access",
                "says nothing about MCP tools, so all requests are refused; use `rules`",
            );
            found.rules.deny.push(pattern(&Value::Null).0);
        }
        return found;
    }
    if let Some(access) = field("access") {
        let level = access.as_str().and_then(|text| text.parse().ok());
        if level.is_none() {
            warn(
                "access",
                "is not read-only, read-write or full, and counts as read-only",
            );
        }
        found.rules.access = match level.unwrap_or(AccessLevel::ReadOnly) {
            // A GraphQL query is a POST, and this level reads its body.
            AccessLevel::ReadOnly if protocol == "graphql" => Some(AccessLevel::ReadCode),
            level => Some(level),
        };
    }

    let policy = &endpoint.policy;
    found.rules.allow = Vec::from_iter(allow_rules(policy, pattern, warn).into_iter().flatten());
    for (i, rule) in entries(policy, "deny_rules").iter().enumerate() {
        let (pattern, problem) = pattern(rule);
        if let Some(problem) = problem {
            warn(
                &format!("deny_rules[{i}]"),
                &format!("{problem}, and denies {pattern}"),
            );
        }
        found.rules.deny.push(pattern);
    }
    let rules = &mut found.rules;
    // An empty list beside a preset is OpenShell's default; alone, it allows nothing.
    if has_allow_list(policy) && rules.access.is_none() && rules.allow.is_empty() {
        warn("rules", "has no usable rule, so all requests are refused");

        // Empty rules would allow everything, so add a pattern that denies every request.
        rules.deny.push(pattern(&Value::Null).0);
    } else if rules.access == Some(AccessLevel::Full) && !rules.allow.is_empty() {
        warn("access", "has no effect beside `rules`, which allow less");
        rules.access = None;
    }
    let has_rules = has_allow_list(policy) || field("access").or(field("deny_rules")).is_some();
    match field("enforcement") {
        Some(mode) if mode == "audit" && found.rules.restrict() => {
            found.audit = true;
            warn("enforcement", ONLY_AUDITED);
        }
        Some(mode) if mode == "enforce" && !has_rules => {
            warn(
                "enforcement",
                "has nothing to enforce: add `access` or `rules`",
            );
        }
        Some(mode) if mode != "enforce" && mode != "audit" => {
            warn(
                "enforcement",
                "is not enforce or audit, and counts as enforce",
            );
        }
        _ => {}
    }
    found
}

/// Parses a field that is stored as JSON text. Returns `None` if it is missing or is null, false, 0
/// or empty.
fn value(fields: &BTreeMap<String, String>, name: &str) -> Option<Value> {
    serde_json::from_str(fields.get(name)?).ok().filter(is_set)
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(is) => *is,
        Value::Number(number) => number.as_u64() != Some(0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(members) => !members.is_empty(),
    }
}

/// The items of a field. A single value counts as a list with one item.
fn entries(policy: &BTreeMap<String, String>, name: &str) -> Vec<Value> {
    match value(policy, name) {
        Some(Value::Array(entries)) => entries,
        other => Vec::from_iter(other),
    }
}

/// Whether the policy has `rules`, even an empty list.
fn has_allow_list(policy: &BTreeMap<String, String>) -> bool {
    value(policy, "rules").is_some() || policy.get("rules").is_some_and(|json| json == "[]")
}

/// Reads each of the `rules` with `pattern`. One with a problem is `None`, and gives a warning.
fn allow_rules<P>(
    policy: &BTreeMap<String, String>,
    pattern: fn(&Value) -> (P, Option<&'static str>),
    warn: &mut Warn<'_>,
) -> Vec<Option<P>> {
    let read = |(i, rule): (usize, &Value)| {
        let problem = match pattern(&rule["allow"]) {
            (pattern, None) if rule.as_object().is_some_and(|r| r.len() == 1) => {
                return Some(pattern);
            }
            (_, problem) => problem.unwrap_or("has other fields than `allow`"),
        };
        warn(
            &format!("rules[{i}]"),
            &format!("{problem}, and allows nothing"),
        );
        None
    };
    entries(policy, "rules")
        .iter()
        .enumerate()
        .map(read)
        .collect()
}

/// Reads a rule. With a problem, the pattern matches at least all that the rule can mean.
fn pattern(rule: &Value) -> (RequestPattern, Option<&'static str>) {
    let mut problem = None;
    let text = |name: &str| rule[name].as_str().filter(|text| !text.is_empty());
    let is_word = |text: &&str| {
        text.bytes()
            .all(|b| b.is_ascii_alphabetic() || b"_-".contains(&b))
    };
    let method = text("method").filter(|method| *method == "*" || is_word(method));
    let is_path = |path: &&str| {
        path.starts_with(['/', '*']) && !path.replace(SEGMENT, "*").contains(['{', '\\'])
    };
    let path = text("path").filter(is_path);
    if method.is_none() || path.is_none() {
        problem = Some(
            "needs an HTTP method, and a path that begins with / and has no braces except {*}",
        );
    }
    let mut query = BTreeMap::new();
    for (name, member) in rule.as_object().into_iter().flatten() {
        match (name.as_str(), member) {
            ("method" | "path", _) => {}
            ("query", Value::Object(parameters)) => {
                for (name, matcher) in parameters {
                    match globs(matcher) {
                        Some(any) => drop(query.insert(name.clone(), any)),
                        None => problem = Some("has a query matcher without `glob` or `any`"),
                    }
                }
            }
            _ if is_set(member) => problem = Some("has other fields than method, path and query"),
            _ => {}
        }
    }
    let pattern = RequestPattern {
        method: method.unwrap_or("*").to_ascii_uppercase(),
        path: path.unwrap_or("/**").to_owned(),
        query,
    };
    (pattern, problem)
}

/// Reads the patterns for one query parameter, written as `{any: [...]}`, `{glob: ...}` or a plain
/// value. Returns `None` for anything else, and for patterns with braces or backslashes.
fn globs(matcher: &Value) -> Option<Vec<String>> {
    let one = |value: &Value| match value {
        Value::String(text) => (!text.contains(['{', '\\'])).then(|| text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    };
    match &matcher["any"] {
        Value::Array(any) if !any.is_empty() => any.iter().map(one).collect(),
        _ => one(matcher.get("glob").unwrap_or(matcher)).map(|glob| vec![glob]),
    }
}
