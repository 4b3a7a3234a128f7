//! Checks the messages in a request against rules for MCP methods and tools.
//!
//! An MCP server has one URL, so rules for paths cannot tell its tools apart. Responses are not
//! checked, and stay streams.

mod message;

use evermint_client::{McpPattern, McpRules};
use evermint_core::wildcard;
use http::Method;
use http::header::ACCEPT;

use message::{Ambiguity, CALL, Message};
pub(crate) use message::{Messages, VERSION_HEADER, is_from_client};

use super::{AccessRequest, ViolationKind};

/// The revisions whose way of calling a tool the agent knows.
const VERSIONS: [&str; 5] = [
    "2024-11-05",
    DEFAULT_VERSION,
    "2025-06-18",
    "2025-11-25",
    "2026-07-28",
];
/// The revision of a request without a header, and the last one with batches.
pub(crate) const DEFAULT_VERSION: &str = "2025-03-26";

/// The methods that any of these revisions defines for clients.
#[rustfmt::skip]
const CORE_METHODS: [&str; 24] = [
    "completion/complete", "initialize", "logging/setLevel", "notifications/cancelled", "notifications/initialized",
    "notifications/progress", "notifications/roots/list_changed", "notifications/tasks/status", "ping", "prompts/get", "prompts/list",
    "resources/list", "resources/read", "resources/subscribe", "resources/templates/list", "resources/unsubscribe", "server/discover",
    "subscriptions/listen", "tasks/cancel", "tasks/get", "tasks/list", "tasks/result", CALL, "tools/list",
];

/// Describes the rule that a request violates, if any.
pub(super) fn check(
    rules: &McpRules,
    request: &AccessRequest<'_>,
) -> Option<(ViolationKind, String)> {
    if rules.only_mcp && !has_form_of_mcp(request) {
        let rule = "rules for tools allow only MCP requests; --allow or --access allows others";
        return Some((ViolationKind::Other, rule.to_owned()));
    }

    let parsed;
    let messages = match (request.content.mcp, request.content.members) {
        // The agent has built the call of a model itself.
        _ if request.content.is_routed => return None,
        _ if request.is_upgrade => Err("the agent cannot check the messages in a WebSocket"),
        (Some(read), _) => read.as_ref().map_err(|why| *why),
        // A route has parsed the body for its own purposes.
        (None, Some(object)) => {
            parsed = Messages::from_object(request.headers, object);
            parsed.as_ref().map_err(|why| *why)
        }
        (None, None) if request.method == Method::GET => return None,
        (None, None) => Err("the agent has not read the body"),
    };

    let ambiguous = |kind, why: Ambiguity| Some((kind, format!("ambiguous request: {why}")));
    let messages = match messages {
        Ok(messages) => messages,
        Err(why) => return ambiguous(ViolationKind::Other, why),
    };
    let Some(version) = version(request) else {
        return ambiguous(
            supported(rules),
            "the agent does not know this revision of MCP",
        );
    };
    if messages.is_batch && version > DEFAULT_VERSION {
        return ambiguous(ViolationKind::Other, "this revision of MCP has no batches");
    }

    // `initialize` proposes its revision in the body.
    let is_initialize =
        matches!(&messages.all[..], [only] if only.method.as_deref() == Some("initialize"));
    if !rules.versions.is_empty() && !is_initialize && !rules.versions.iter().any(|v| v == version)
    {
        return Some((
            supported(rules),
            format!("only MCP {}", rules.versions.join(", ")),
        ));
    }
    messages
        .all
        .iter()
        .find_map(|message| check_message(rules, message))
}

/// Whether a request opens an event stream, ends a session, or has only JSON-RPC messages.
fn has_form_of_mcp(request: &AccessRequest<'_>) -> bool {
    let accept = request
        .headers
        .get(ACCEPT)
        .and_then(|value| value.to_str().ok());
    match (request.method.as_str(), request.content.mcp) {
        ("GET", _) => accept.is_some_and(|types| types.contains("text/event-stream")),
        ("DELETE", _) => request.headers.contains_key("mcp-session-id"),
        ("POST", Some(Ok(messages))) => {
            !messages.all.is_empty() && messages.all.iter().all(|message| message.is_json_rpc)
        }
        // It is refused for the reason in the error.
        ("POST", Some(Err(_))) => true,
        _ => false,
    }
}

/// `None` if the agent does not know the revision of the request.
fn version(request: &AccessRequest<'_>) -> Option<&'static str> {
    let mut given = request.headers.get_all(VERSION_HEADER).iter();
    match (given.next(), given.next()) {
        (None, _) => Some(DEFAULT_VERSION),
        (Some(given), None) => VERSIONS.into_iter().find(|known| given == known),
        (Some(_), Some(_)) => None,
    }
}

/// The violation by a request with another revision than the rules allow.
fn supported(rules: &McpRules) -> ViolationKind {
    let mut known = Vec::from(VERSIONS.map(str::to_owned));
    known.retain(|version| rules.versions.is_empty() || rules.versions.contains(version));
    ViolationKind::Revision(known)
}

fn check_message(rules: &McpRules, message: &Message) -> Option<(ViolationKind, String)> {
    // A client's response runs nothing at the server.
    let method = message.method.as_deref()?;
    let tool = message.tool.as_deref();

    let is_strict = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    if !rules.lenient_tool_names && tool.is_some_and(|name| !name.bytes().all(is_strict)) {
        let rule = "a tool's name may have only letters, digits, _, . and -";
        return Some((ViolationKind::Other, rule.to_owned()));
    }

    let mut denials = rules.deny_rules.iter();
    if let Some(rule) = denials.find(|rule| denies(rule, method, tool)) {
        let kind = ViolationKind::DeniedTool(tool.unwrap_or(method).to_owned());
        return Some((kind, format!("deny {}", describe(rule))));
    }

    // A rule that names tools makes them an allowlist, whatever else allows `tools/call`.
    let mut for_tools = rules
        .rules
        .iter()
        .filter(|rule| !rule.tools.is_empty())
        .peekable();
    if let Some(tool) = tool
        && for_tools.peek().is_some()
    {
        let patterns = Vec::from_iter(for_tools.flat_map(|rule| &rule.tools).map(String::as_str));
        let is_allowed = patterns
            .iter()
            .any(|pattern| wildcard::tool_name(pattern, tool));
        return (!is_allowed).then(|| {
            let rule = format!("allow tool {}", patterns.join(", "));
            (ViolationKind::UnlistedTool(tool.to_owned()), rule)
        });
    }

    // Only its exact name allows a method that MCP does not define.
    let is_core = CORE_METHODS.contains(&method);
    let allows = |rule: &McpPattern| {
        rule.tools.is_empty()
            && (rule.method == method || (is_core && wildcard::rule_text(&rule.method, method)))
    };
    let needs_no_rule = rules.methods == "any" || (rules.methods == "core" && is_core);
    if needs_no_rule || rules.rules.iter().any(allows) {
        return None;
    }
    Some((
        ViolationKind::Other,
        "no rule allows this MCP method".to_owned(),
    ))
}

/// To fail closed, the case of names is ignored.
fn denies(rule: &McpPattern, method: &str, tool: Option<&str>) -> bool {
    let lower = str::to_ascii_lowercase;
    if rule.tools.is_empty() {
        return rule.method.is_empty() || wildcard::rule_text(&lower(&rule.method), &lower(method));
    }
    tool.is_some_and(|tool| {
        let mut patterns = rule.tools.iter();
        patterns.any(|pattern| wildcard::tool_name(&lower(pattern), &lower(tool)))
    })
}

fn describe(rule: &McpPattern) -> String {
    match (rule.tools.as_slice(), rule.method.as_str()) {
        ([], "") => "all MCP methods".to_owned(),
        ([], method) => method.to_owned(),
        (tools, _) => format!("tool {}", tools.join(", ")),
    }
}

#[cfg(test)]
mod tests;
