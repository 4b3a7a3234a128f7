//! Converts between `evermint.v1.Attachment` and the terms on which a sandbox has a provider: the
//! narrowing of its token, renamed variables and access rules. Clients use the same form of a
//! narrowing.

use std::collections::BTreeMap;

use evermint_core::access::{self, AccessLevel, AccessRules, RequestPattern, Rule, ToolPattern};
use evermint_core::attachment::{ACCESS_BOUNDARY, Attachment, NarrowBy, Narrowing, SESSION_NAME};
use evermint_core::environment::is_reserved;
use evermint_core::id::CredentialKey;
use evermint_core::provider::limit;
use evermint_proto::v1;

use crate::operations::sandboxes::attachments::{BY, Terms};
use crate::validate::{RequestValidator, entry};

/// Maximum number of keys of a narrowing.
pub(crate) const NARROW_MAX: usize = 8;

pub(crate) fn decode(fields: &mut RequestValidator, given: v1::Attachment) -> Terms {
    fields.map("narrow", &given.narrow, NARROW_MAX);
    fields.count("variables", given.variables.len(), limit::CONFIG);
    let mut variables = BTreeMap::new();
    for (from, to) in &given.variables {
        let field = entry("variables", from);
        if is_reserved(to) {
            fields.problem(&field, "has a name that is reserved for placeholders");
        }
        let from = fields.parse::<CredentialKey>(&field, from);
        let to = fields.parse::<CredentialKey>(&field, to);
        variables.extend(from.zip(to));
    }

    let access = fields.optional("access", &given.access).flatten();
    let (allow, allow_tools) = decode_rules(fields, "rules", &given.rules);
    let (deny, deny_tools) = decode_rules(fields, "deny_rules", &given.deny_rules);
    let rules = AccessRules {
        access,
        allow,
        deny,
        allow_tools,
        deny_tools,
    };
    if access == Some(AccessLevel::Full) && !rules.allow.is_empty() {
        fields.problem(
            "rules",
            "would have no effect with --access full; leave out one of them",
        );
    }
    if rules.restrict_tools() && rules.allow.is_empty() && access.is_some_and(|l| !l.allows("POST"))
    {
        fields.problem(
            "access",
            "would refuse every MCP request, because each is a POST; add --allow 'POST /mcp/**', or leave out --access",
        );
    }

    Terms {
        attachment: Attachment {
            narrowed: None,
            variables,
            rules,
        },
        narrow: given.narrow,
    }
}

/// Parses a list of rules, and separates those for requests from those for tools.
fn decode_rules(
    fields: &mut RequestValidator,
    field: &str,
    texts: &[String],
) -> (Vec<RequestPattern>, Vec<ToolPattern>) {
    fields.count(field, texts.len(), access::limit::RULES);

    let (mut requests, mut tools) = (Vec::new(), Vec::new());
    for (i, text) in texts.iter().take(access::limit::RULES).enumerate() {
        match fields.parse(format!("{field}[{i}]"), text) {
            Some(Rule::Request(pattern)) => requests.push(pattern),
            // The command line takes the text before a colon for a provider. Here it would become
            // part of the name, and a deny rule would match nothing.
            Some(Rule::Tool(_)) if text.contains(':') => fields.problem(
                format!("{field}[{i}]"),
                "must be a tool's name without a provider; write ? for a colon in the name",
            ),
            // Claude Code shows a tool as `mcp__SERVER__TOOL`. The server knows only the last part.
            Some(Rule::Tool(pattern)) if pattern.to_string().starts_with("mcp__") => fields.problem(
                format!("{field}[{i}]"),
                "would match no tool, because only MCP clients put mcp__SERVER__ before its name; leave that out",
            ),
            Some(Rule::Tool(pattern)) => tools.push(pattern),
            None => {}
        }
    }
    (requests, tools)
}

fn encode_rules(requests: &[RequestPattern], tools: &[ToolPattern]) -> Vec<String> {
    let tools = tools
        .iter()
        .map(|tool| Rule::Tool(tool.clone()).to_string());
    requests
        .iter()
        .map(ToString::to_string)
        .chain(tools)
        .collect()
}

/// Encodes the terms of an attachment, without the status of the narrowed token.
pub(crate) fn encode(provider: String, attachment: &Attachment) -> v1::Attachment {
    let narrowed = attachment.narrowed.as_ref();
    let variables = attachment.variables.iter();
    let rules = &attachment.rules;
    v1::Attachment {
        provider,
        narrow: narrowed.map(|n| narrow(&n.narrowing)).unwrap_or_default(),
        variables: variables
            .map(|(from, to)| (from.to_string(), to.to_string()))
            .collect(),
        derived: None,
        access: rules.access.map_or("", AccessLevel::as_str).to_owned(),
        rules: encode_rules(&rules.allow, &rules.allow_tools),
        deny_rules: encode_rules(&rules.deny, &rules.deny_tools),
    }
}

/// Converts a stored narrowing back to the keys and values that an operator gives with `--narrow`.
pub(crate) fn narrow(narrowing: &Narrowing) -> BTreeMap<String, String> {
    let mut values = narrowing.values.clone();
    values.remove(SESSION_NAME);
    let is_choice = narrowing.by != NarrowBy::Grant || narrowing.strategy.consumes_material();
    if is_choice && !values.contains_key(ACCESS_BOUNDARY) {
        values.insert(BY.to_owned(), narrowing.by.to_string());
    }
    values
}
