//! Finds rules for MCP tools that are valid, but probably do not do what their author expects.

use evermint_core::access::AccessRules;

/// Claude Code shows a tool as `mcp__SERVER__TOOL`. The server knows only the last part.
const CLIENT_PREFIX: &str = "mcp__";

pub(crate) fn rule_warnings(rules: &AccessRules) -> Vec<String> {
    let mut warnings = Vec::new();

    for pattern in rules.allow_tools.iter().chain(&rules.deny_tools) {
        let pattern = pattern.to_string();
        let prefixed = pattern.strip_prefix(CLIENT_PREFIX);
        if let Some((_server, tool)) = prefixed.and_then(|rest| rest.split_once("__")) {
            warnings.push(format!(
                "the rule for {pattern} probably matches no tool: MCP clients add the prefix for \
                 display, and the server calls it {tool}"
            ));
        }
    }

    // Each MCP message is a POST, also if it only reads.
    if let Some(level) = rules.access
        && rules.restrict_tools()
        && rules.allow.is_empty()
        && !level.allows("POST")
    {
        warnings.push(format!(
            "access {} refuses every MCP request, including calls of allowed tools; leave it out, \
             and allow only the tools that read",
            level.as_str()
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use evermint_core::access::AccessLevel;

    use super::*;

    #[test]
    fn a_prefixed_name_and_an_access_level_without_post_get_a_warning() {
        let warnings = |access, tool: &str| {
            rule_warnings(&AccessRules {
                access,
                deny_tools: vec![tool.parse().unwrap()],
                ..AccessRules::default()
            })
        };

        assert_eq!(
            warnings(Some(AccessLevel::ReadWrite), "delete__all"),
            [""; 0]
        );
        assert!(warnings(None, "mcp__notes__delete")[0].ends_with("the server calls it delete"));
        assert!(
            warnings(Some(AccessLevel::ReadOnly), "delete")[0]
                .contains("refuses every MCP request")
        );
    }
}
