//! Reads OpenShell's rules for an endpoint with the protocol `mcp`.
//!
//! As for HTTP rules, a part that cannot be read allows less, never more, and gives a warning.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Warn, entries, globs, is_set, value};

pub(super) const OWN_LIMIT: &str = "the agent inspects MCP messages of up to 32 MiB";

const CALL: &str = "tools/call";

/// Allows a message that matches one of `allow`, and none of `deny`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct McpRules {
    /// The methods that MCP defines need no rule, except for `tools/call` if a rule names tools.
    pub allows_core_methods: bool,
    /// The allow rules.
    pub allow: Vec<McpPattern>,
    /// The deny rules.
    pub deny: Vec<McpPattern>,
    /// The allowed revisions of MCP. Empty allows all.
    pub versions: Vec<String>,
    /// A tool's name may have other characters than letters, digits, `_`, `.` and `-`.
    pub has_lenient_tool_names: bool,
}

/// One allow or deny rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct McpPattern {
    /// A method, or a glob below `tools/`. Empty matches all methods.
    pub method: String,
    /// Globs for the tool's name. Empty matches all tools.
    pub tools: Vec<String>,
}

/// Returns `None` if the endpoint has no rules.
pub(super) fn read(policy: &BTreeMap<String, String>, warn: &mut Warn<'_>) -> Option<McpRules> {
    let field = |name| value(policy, name);
    let options = field("mcp").unwrap_or_default();
    let has_allow_list = super::has_allow_list(policy);

    if !has_allow_list && field("deny_rules").is_none() && options.is_null() {
        return None;
    }

    let mut rules = read_options(&options, warn);
    // As for HTTP, deny rules without an allow list leave the rest allowed.
    rules.allows_core_methods |= !has_allow_list;

    for allowed in super::allow_rules(policy, pattern, warn) {
        // A rule with a problem may have been meant to limit the tools. No tool has an empty name.
        rules.allow.push(allowed.unwrap_or_else(|| McpPattern {
            method: CALL.to_owned(),
            tools: vec![String::new()],
        }));
    }
    for (i, rule) in entries(policy, "deny_rules").iter().enumerate() {
        let (pattern, problem) = pattern(rule);
        if let Some(problem) = problem {
            warn(
                &format!("deny_rules[{i}]"),
                &format!("{problem}, and denies more than it says"),
            );
        }
        rules.deny.push(pattern);
    }
    Some(rules)
}

fn read_options(options: &Value, warn: &mut Warn<'_>) -> McpRules {
    let mut rules = McpRules::default();
    for (name, option) in options.as_object().into_iter().flatten() {
        match (name.as_str(), option) {
            ("allow_all_known_mcp_methods", Value::Bool(is_on)) => {
                rules.allows_core_methods = *is_on
            }
            ("strict_tool_names", Value::Bool(is_on)) => rules.has_lenient_tool_names = !is_on,
            ("versions", Value::Array(versions)) if versions.iter().all(Value::is_string) => {
                let texts = versions.iter().filter_map(Value::as_str);
                rules.versions = texts.map(str::to_owned).collect();
            }
            ("max_body_bytes", _) => warn(
                "mcp.max_body_bytes",
                &format!("is not enforced: {OWN_LIMIT}"),
            ),
            _ => warn(
                &format!("mcp.{name}"),
                "is unknown or has the wrong type, and has no effect",
            ),
        }
    }
    rules
}

/// Reads a rule. With a problem, the pattern matches at least all that the rule can mean.
fn pattern(rule: &Value) -> (McpPattern, Option<&'static str>) {
    let mut pattern = McpPattern::default();
    let mut problem = None;

    let mut matchers = Vec::new();
    for (name, member) in rule.as_object().into_iter().flatten() {
        match (name.as_str(), member) {
            (_, member) if !is_set(member) => {}
            ("method", Value::String(method)) if is_method(method) => {
                pattern.method.clone_from(method)
            }
            ("method", _) => {
                problem = Some("needs an MCP method, with a pattern only below tools/")
            }
            ("tool" | "params.name", matcher) => matchers.push(matcher),
            ("params", Value::Object(params)) if params.keys().all(|key| key == "name") => {
                matchers.extend(params.values());
            }
            _ => problem = Some("has other fields than method, tool and params.name"),
        }
    }

    if !matchers.is_empty() && pattern.method.is_empty() {
        CALL.clone_into(&mut pattern.method);
    }
    match matchers[..] {
        [] if pattern.method.is_empty() => problem = problem.or(Some("needs a method or a tool")),
        [] => {}
        [matcher] if pattern.method.starts_with("tools/") => match globs(matcher) {
            Some(tools) => pattern.tools = tools,
            None => problem = Some("needs a tool's name or `any` with several, without braces"),
        },
        [_] => problem = Some("can name a tool only for the method tools/call"),
        _ => problem = Some("has both tool and params.name"),
    }
    (pattern, problem)
}

fn is_method(text: &str) -> bool {
    let is_glob = text.contains(['*', '?', '[']);
    !text.contains(['{', '\\', ' ']) && (!is_glob || text.starts_with("tools/"))
}
