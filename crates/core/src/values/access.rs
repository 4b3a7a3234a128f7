//! Rules that restrict a sandbox's API requests by HTTP method and path, and by MCP tool.
//!
//! An operator sets the rules when attaching a provider to a sandbox. The cluster only validates
//! and stores them. The Evermint agent, the proxy in front of the sandbox's program, enforces them.
//! The presets and the syntax follow those of OpenShell, another product.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Limits of the rules of one attachment.
pub mod limit {
    /// Maximum number of allow rules, and of deny rules.
    pub const RULES: usize = 64;
    /// Maximum length of one rule in bytes.
    pub const RULE: usize = 512;
}

/// The names by which a policy requires checks that older agents lack.
pub mod check {
    /// Rules for MCP messages.
    pub const MCP: &str = "mcp";
    /// [`SEGMENT`](super::SEGMENT) in paths.
    pub const SEGMENTS: &str = "segments";
}

/// The pseudo-method that matches messages on a WebSocket connection, as in OpenShell.
pub const WEBSOCKET: &str = "WEBSOCKET_TEXT";

/// Takes the place of the method in a rule for MCP tools.
pub const TOOL: &str = "TOOL";

/// In a path, matches any text within one segment. OpenShell gives it the same meaning.
pub const SEGMENT: &str = "{*}";

/// The methods in rules of attachments. Any other word is more likely a mistake, which would
/// disable a deny rule.
const METHODS: [&str; 17] = [
    "*",
    "GET",
    "HEAD",
    "OPTIONS",
    "POST",
    "PUT",
    "PATCH",
    "DELETE",
    "TRACE",
    "QUERY",
    "COPY",
    "MOVE",
    "MKCOL",
    "PROPFIND",
    "PROPPATCH",
    "REPORT",
    WEBSOCKET,
];

/// A preset of allowed methods, as in OpenShell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum AccessLevel {
    /// GET, HEAD and OPTIONS.
    ReadOnly,
    /// Also POST, PUT, PATCH and WebSocket.
    ReadWrite,
    /// All methods.
    Full,
    /// Like `ReadOnly`, plus the POST requests that git, Git LFS and GraphQL use for reading.
    /// OpenShell does not have this preset.
    ReadCode,
}

/// A pattern for HTTP requests: one allow or deny rule.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, derive_more::Display)]
#[display("{method} {path}")]
pub struct RequestPattern {
    /// In upper case, or `*`.
    pub method: String,
    /// A glob in which `*` also matches `/`, and [`SEGMENT`] does not.
    pub path: String,
    /// Parameters that have to be in the query, with globs for their values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub query: BTreeMap<String, Vec<String>>,
}

/// Allows a request that matches `access` or one of `allow`, and none of `deny`. Without `access`
/// and `allow`, it allows all that is not denied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the type describes them")]
pub struct AccessRules {
    pub access: Option<AccessLevel>,
    pub allow: Vec<RequestPattern>,
    pub deny: Vec<RequestPattern>,
    /// If there are any, the only MCP tools that may be called.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow_tools: Vec<ToolPattern>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deny_tools: Vec<ToolPattern>,
}

/// A glob for the names of MCP tools.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, derive_more::Display)]
#[serde(transparent)]
pub struct ToolPattern(String);

/// An entry in an attachment's list of allow rules or deny rules.
///
/// Both kinds share these lists, so that a replica which does not know tools refuses the rule
/// instead of ignoring a field.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Rule {
    /// `METHOD PATH`.
    Request(RequestPattern),
    /// `TOOL NAME`.
    #[display("{TOOL} {_0}")]
    Tool(ToolPattern),
}

/// A text is not a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidRule(&'static str);

impl AccessLevel {
    /// The name in profiles and commands.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Whether it allows all requests with a method in upper case.
    pub fn allows(self, method: &str) -> bool {
        match method {
            "GET" | "HEAD" | "OPTIONS" => true,
            "POST" | "PUT" | "PATCH" | WEBSOCKET => matches!(self, Self::ReadWrite | Self::Full),
            _ => self == Self::Full,
        }
    }
}

impl FromStr for AccessLevel {
    type Err = InvalidRule;

    fn from_str(text: &str) -> Result<Self, InvalidRule> {
        let mut all = [Self::ReadOnly, Self::ReadCode, Self::ReadWrite, Self::Full].into_iter();
        all.find(|level| level.as_str() == text).ok_or(InvalidRule(
            "must be read-only, read-code, read-write or full",
        ))
    }
}

impl AccessRules {
    /// The preset that applies: `Full` if there is neither a preset nor an allow rule, and `None`
    /// if only allow rules grant access.
    pub fn level(&self) -> Option<AccessLevel> {
        let default = self.allow.is_empty().then_some(AccessLevel::Full);
        self.access.or(default)
    }

    /// Whether these rules can refuse any request.
    pub fn restrict(&self) -> bool {
        self.level() != Some(AccessLevel::Full) || !self.deny.is_empty() || self.restrict_tools()
    }

    /// Whether there are rules for MCP tools.
    pub fn restrict_tools(&self) -> bool {
        !self.allow_tools.is_empty() || !self.deny_tools.is_empty()
    }
}

impl FromStr for ToolPattern {
    type Err = InvalidRule;

    fn from_str(text: &str) -> Result<Self, InvalidRule> {
        // A pattern that no name can match would disable a deny rule.
        let is_allowed = |b: u8| b.is_ascii_graphic() && !b"{}\\,|".contains(&b);
        if text.is_empty() || text.len() > limit::RULE || !text.bytes().all(is_allowed) {
            return Err(InvalidRule(
                "must be the name of one MCP tool, in which * stands for any text, such as 'read_*'",
            ));
        }
        Ok(Self(text.to_owned()))
    }
}

impl FromStr for Rule {
    type Err = InvalidRule;

    fn from_str(text: &str) -> Result<Self, InvalidRule> {
        let text = text.trim();
        let (word, rest) = text.split_once(' ').unwrap_or((text, ""));
        if word.eq_ignore_ascii_case(TOOL) {
            rest.trim_start().parse().map(Self::Tool)
        } else {
            text.parse().map(Self::Request)
        }
    }
}

/// Parses `METHOD PATH`, or `METHOD` for all paths.
impl FromStr for RequestPattern {
    type Err = InvalidRule;

    fn from_str(text: &str) -> Result<Self, InvalidRule> {
        let mut words = text.split_whitespace();
        let method = words.next().unwrap_or_default().to_ascii_uppercase();
        let path = words.next().unwrap_or("/**");
        let without_segments = path.replace(SEGMENT, "*");
        let problem = if text.len() > limit::RULE {
            "is longer than 512 bytes"
        } else if !METHODS.contains(&method.as_str()) || words.next().is_some() {
            "must be an HTTP method or *, and a path, such as 'GET /v1/items/**'; for an MCP tool, write 'TOOL name'"
        } else if !path.starts_with(['/', '*']) {
            "must have a path that begins with /, without a host"
        } else if without_segments.contains(['?', '#', ';', '{', '}', '\\'])
            || path.contains(char::is_control)
        {
            "must have a path without a query, ';', backslashes and braces; * stands for any text, and {*} for text within one segment"
        } else if path.contains("//") || path.split('/').any(|s| s == "." || s == "..") {
            "must have a path without empty segments, '.' and '..'"
        } else {
            return Ok(Self {
                method,
                path: path.to_owned(),
                query: BTreeMap::new(),
            });
        };
        Err(InvalidRule(problem))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_that_would_never_match_is_refused() {
        for (text, expected) in [
            ("get /v1/**", Some("GET /v1/**")),
            ("DELETE", Some("DELETE /**")),
            ("* **", Some("* **")),
            ("DELTE /x", None),
            ("/x", None),
            ("", None),
            ("GET https://api.example/x", None),
            ("GET /x?a=b", None),
            ("GET /repos/{owner}", None),
            ("GET /a/../b", None),
            ("GET /a /b", None),
        ] {
            let parsed = text.parse::<RequestPattern>().ok();
            assert_eq!(parsed.map(|p| p.to_string()).as_deref(), expected, "{text}");
        }
    }
}
