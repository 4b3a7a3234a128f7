//! Changes to a model call that make the upstream accept it after it has refused it.
//!
//! A program writes its request for one vendor and model, but the agent may route it to another:
//! for example to Claude on Vertex AI, which lacks some of Anthropic's *betas* (opt-in features)
//! and JSON members. Each `Repair` follows from the upstream's own error message, so nothing is
//! removed that the upstream would take. `attempts` sends the call again.

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::model_api::json_object::JsonObject;
use crate::vendor::vertex;

/// The header that names the Google Cloud project whose quota a call uses.
const QUOTA_PROJECT: HeaderName = HeaderName::from_static("x-goog-user-project");

/// What follows the path of a JSON member in the error messages that refuse it.
const REFUSALS: [&str; 2] = [": Extra inputs are not permitted", " is not allowed"];
/// Longest path of a refused member, in segments.
const PATH_MAX: usize = 12;

/// The prefix of a beta that identifies Claude Code. It assumes that the agent is Anthropic's own
/// API, and so adds members that it would leave out for Vertex AI.
const CLAUDE_CODE_BETA: &str = "claude-code-";

/// Members that only tune a call. If another one is refused, the caller has to see that, unless it
/// is Claude Code.
const TUNING: [&str; 7] = [
    "cache_control",
    "context_management",
    "diagnostics",
    "eager_input_streaming",
    "effort",
    "service_tier",
    "speed",
];
/// Members without which a call means something else. They are never removed, not even for Claude
/// Code.
const ESSENTIAL: [&str; 9] = [
    "compaction",
    "container",
    "format",
    "inference_geo",
    "mcp_servers",
    "messages",
    "system",
    "thread",
    "tools",
];

/// One change. Its text completes "sending it …" in the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Repair {
    /// Removes the JSON member at this path. Its segments are joined by dots, and `*` stands for
    /// each item of a list.
    #[error("without {0}")]
    Without(String),
    #[error("without the betas {}", .0.join(", "))]
    WithoutBetas(Vec<String>),
    #[error("with max_tokens of at most {0}")]
    MaxTokens(u64),
    #[error("without adaptive thinking")]
    WithoutAdaptiveThinking,
    #[error("with the quota project {0}")]
    QuotaProject(String),
}

impl Repair {
    /// For a request that Anthropic accepts and Vertex AI refuses. `betas` are those of the caller.
    pub(crate) fn for_vertex(message: &str, betas: &[String]) -> Option<Self> {
        if message.contains("anthropic-beta") {
            let words = message.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c));
            let named = words.filter(|word| {
                betas.iter().any(|beta| beta == word) || *word == vertex::RENAMED_BETA.1
            });
            let named = Vec::from_iter(named.map(str::to_owned));
            return (!named.is_empty()).then_some(Self::WithoutBetas(named));
        }
        let (path, _) = REFUSALS.iter().find_map(|text| message.split_once(text))?;
        let is_index = |part: &str| part.bytes().all(|b| b.is_ascii_digit());
        let is_word = |part: &&str| part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
        let parts: Vec<&str> = path.split('.').collect();
        let name = parts.last()?;
        let is_claude_code = betas.iter().any(|beta| beta.starts_with(CLAUDE_CODE_BETA));
        let may_go = TUNING.contains(name) || (is_claude_code && !ESSENTIAL.contains(name));
        if !may_go || parts.len() > PATH_MAX || !parts.iter().all(is_word) {
            return None;
        }
        let parts = parts.into_iter().map(|p| if is_index(p) { "*" } else { p });
        Some(Self::Without(parts.collect::<Vec<_>>().join(".")))
    }

    /// For a request that was written for a more capable Claude model than that of the route.
    pub(crate) fn for_model(message: &str) -> Option<Self> {
        if message.contains("adaptive thinking is not supported") {
            return Some(Self::WithoutAdaptiveThinking);
        }
        if message.contains("does not support the effort parameter") {
            return Some(Self::Without("output_config.effort".to_owned()));
        }
        // "max_tokens: 128000 > 64000, which is the maximum allowed number of output tokens for …"
        let (_, rest) = message.strip_prefix("max_tokens: ")?.split_once(" > ")?;
        let most = rest.split(',').next()?.parse().ok()?;
        Some(Self::MaxTokens(most))
    }

    /// For a call with the credentials of a user, for which Google asks whose quota it counts
    /// against.
    pub(crate) fn for_quota(message: &str, project: &str) -> Option<Self> {
        let asks = message.contains("quota project") || message.contains(QUOTA_PROJECT.as_str());
        asks.then(|| Self::QuotaProject(project.to_owned()))
    }

    pub(crate) fn apply_to_headers(&self, headers: &mut HeaderMap) {
        match self {
            Self::WithoutBetas(refused) => vertex::replace_refused_betas(headers, refused),
            Self::QuotaProject(project) => {
                if let Ok(project) = HeaderValue::try_from(project) {
                    headers.entry(QUOTA_PROJECT).or_insert(project);
                }
            }
            Self::Without(_) | Self::MaxTokens(_) | Self::WithoutAdaptiveThinking => {}
        }
    }

    pub(crate) fn apply_to_body(&self, members: &mut JsonObject) {
        match self {
            Self::Without(path) => {
                members.remove_at(&path.split('.').collect::<Vec<_>>());
            }
            Self::MaxTokens(most) => {
                if members.number("max_tokens").is_some_and(|n| n > *most) {
                    members.set("max_tokens", *most);
                }
            }
            Self::WithoutAdaptiveThinking => {
                let kind = members.object("thinking").and_then(|t| t.text("type"));
                if kind.as_deref() == Some("adaptive") {
                    members.remove("thinking");
                    // An edit that clears thinking is refused in a request without thinking.
                    let edits = members.object("context_management");
                    if edits.is_some_and(|edits| edits.mentions("clear_thinking")) {
                        members.remove("context_management");
                    }
                }
            }
            Self::WithoutBetas(_) | Self::QuotaProject(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_member_is_removed_unless_the_caller_has_to_know() {
        let beta = ["claude-code-20250219".to_owned()];
        let other_beta = ["new-2027-01-01".to_owned()];
        for (member, betas, expected) in [
            ("context_management", &[][..], Some("context_management")),
            ("output_config.effort", &[], Some("output_config.effort")),
            ("temprature", &[], None),
            ("tools.12.custom.new", &beta, Some("tools.*.custom.new")),
            ("new_feature", &other_beta, None),
            ("compaction", &beta, None),
            ("inference_geo", &beta, None),
            ("mcp_servers", &beta, None),
            ("the value of x", &beta, None),
        ] {
            let message = format!("{member}: Extra inputs are not permitted");
            let expected = expected.map(|path| Repair::Without(path.to_owned()));
            assert_eq!(Repair::for_vertex(&message, betas), expected, "{member}");
        }
    }

    #[test]
    fn only_the_betas_that_a_refusal_names_are_removed() {
        let betas = ["compact", "compact-2026-09-04", "effort-2025-11-24"].map(str::to_owned);
        let message = "Unexpected value(s) `compact-2026-09-04` for the `anthropic-beta` header.";
        let mut headers = HeaderMap::from_iter([(vertex::BETA, betas.join(",").parse().unwrap())]);

        Repair::for_vertex(message, &betas)
            .unwrap()
            .apply_to_headers(&mut headers);
        assert_eq!(headers[vertex::BETA], "compact,effort-2025-11-24");
    }

    #[test]
    fn a_limit_of_the_model_lowers_only_what_is_above_it() {
        let message = "max_tokens: 128000 > 64000, which is the maximum allowed number";
        let repair = Repair::for_model(message).unwrap();
        for (given, expected) in [(128_000, 64_000), (100, 100)] {
            let body = format!(r#"{{"max_tokens":{given}}}"#);
            let mut members = JsonObject::parse(body.as_bytes()).unwrap();
            repair.apply_to_body(&mut members);
            assert_eq!(members.number("max_tokens"), Some(expected));
        }
    }
}
