//! The options that restrict how a sandbox uses a provider: narrowing, renamed variables and access
//! rules.
//!
//! A value applies to all providers of the command, or to one if it begins with `PROVIDER:`.

use std::ffi::OsStr;
use std::fmt::Display;
use std::str::FromStr;

use anyhow::Result;
use clap::builder::{PossibleValue, TypedValueParser};
use clap::{Arg, Args, Command};
use evermint_core::access::{AccessLevel, Rule, ToolPattern};
use evermint_core::id::Name;
use evermint_process::exit::usage;
use evermint_proto::v1;

use crate::common::value::{KeyValue, ValueReader, unique};

/// The terms on which a sandbox uses a provider.
#[derive(Args, Debug)]
pub(crate) struct AttachmentArgs {
    /// Give the sandbox a token of its own, which the issuer restricts: KEY=VALUE or KEY=@FILE
    /// (repeatable). The provider's profile says which keys there are, such as repositories,
    /// permissions, policy and scope.
    #[arg(long, value_name = "KEY=VALUE")]
    narrow: Vec<Scoped<KeyValue>>,
    /// Rename one of the provider's variables in the sandbox, so that you can attach two providers
    /// of the same type (repeatable).
    #[arg(long, value_name = "NAME=NEW_NAME")]
    variable: Vec<Scoped<Renaming>>,
    /// The methods that the agent allows with the provider's tokens: read-only is GET, HEAD and
    /// OPTIONS; read-code adds fetches of git and Git LFS, and GraphQL queries; read-write adds
    /// POST, PUT, PATCH and WebSocket.
    #[arg(long, value_parser = LevelParser, value_name = "LEVEL")]
    access: Vec<Scoped<AccessLevel>>,
    /// Allow only these requests, plus those that --access allows (repeatable). A * in PATH matches
    /// any text, and {*} any text within one segment.
    #[arg(long, value_name = "'METHOD PATH'")]
    allow: Vec<Scoped<Rule>>,
    /// Refuse these requests, even if another rule allows them (repeatable).
    #[arg(long, value_name = "'METHOD PATH'")]
    deny: Vec<Scoped<Rule>>,
    /// Allow only these tools of an MCP server (repeatable). A * matches any text without a dot, and
    /// ** any text. With rules for tools, other requests need --access or --allow.
    #[arg(long, value_name = "TOOL")]
    allow_tool: Vec<Scoped<ToolPattern>>,
    /// Refuse these tools of an MCP server, even if --allow-tool allows them (repeatable). A *
    /// matches any text.
    #[arg(long, value_name = "TOOL")]
    deny_tool: Vec<Scoped<ToolPattern>>,
}

/// A value for one provider, or for all.
#[derive(Clone, Debug)]
struct Scoped<T> {
    provider: Option<String>,
    value: T,
}

#[derive(Clone, Debug)]
struct Renaming(String, String);

impl<T: FromStr<Err: Display>> FromStr for Scoped<T> {
    type Err = String;

    /// A colon in a value comes after `=` or a space, which no name has.
    fn from_str(text: &str) -> Result<Self, String> {
        let (provider, rest) = text
            .split_once(':')
            .filter(|(name, _)| Name::new(*name).is_ok())
            .unzip();
        let value = rest
            .unwrap_or(text)
            .parse()
            .map_err(|error: T::Err| error.to_string())?;
        Ok(Self {
            provider: provider.map(str::to_owned),
            value,
        })
    }
}

/// Lists the levels in the help and for completion, although a prefix may come first.
#[derive(Clone)]
struct LevelParser;

impl TypedValueParser for LevelParser {
    type Value = Scoped<AccessLevel>;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<Self::Value, clap::Error> {
        Scoped::from_str.parse_ref(command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(
            ["read-only", "read-code", "read-write", "full"]
                .into_iter()
                .map(PossibleValue::new),
        ))
    }
}

impl FromStr for Renaming {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (from, to) = text
            .split_once('=')
            .ok_or("expected NAME=NEW_NAME, such as GITHUB_TOKEN=WORK_GITHUB_TOKEN")?;
        Ok(Self(from.to_owned(), to.to_owned()))
    }
}

impl AttachmentArgs {
    pub(crate) fn is_empty(&self) -> bool {
        self.scopes().next().is_none()
    }

    /// Builds the attachment of each provider. A provider's own access level, narrowing or variable
    /// name overrides the one given for all providers, while its own rules are added to theirs.
    pub(crate) fn messages(&self, providers: &[String]) -> Result<Vec<v1::Attachment>> {
        if let Some(unknown) = self
            .scopes()
            .flatten()
            .find(|name| !providers.contains(name))
        {
            return Err(usage(format!(
                "an option is for provider {unknown}, but the command attaches only {}",
                providers.join(", ")
            )));
        }

        // It would leave a model's provider without any call.
        let mut tools = self.allow_tool.iter().chain(&self.deny_tool);
        if providers.len() > 1
            && let Some(Scoped { value, .. }) = tools.find(|tool| tool.provider.is_none())
        {
            let rule = Rule::Tool(value.clone()).to_string();
            let tool = rule.trim_start_matches("TOOL ");
            let forms = providers.iter().map(|name| format!("'{name}:{tool}'"));
            return Err(usage(format!(
                "with several providers, a rule for tools has to name its own; write {}",
                Vec::from_iter(forms).join(" or ")
            )));
        }

        // A file may be a pipe, which can be read only once.
        let mut reader = ValueReader::default();
        let common = self.given_for(None, &mut reader)?;
        let terms = providers.iter().map(|provider| {
            let (mut terms, own) = (common.clone(), self.given_for(Some(provider), &mut reader)?);
            terms.provider.clone_from(provider);
            terms.narrow.extend(own.narrow);
            terms.variables.extend(own.variables);
            terms.rules.extend(own.rules);
            terms.deny_rules.extend(own.deny_rules);
            if !own.access.is_empty() {
                terms.access = own.access;
            }
            Ok(terms)
        });
        terms.collect()
    }

    fn scopes(&self) -> impl Iterator<Item = &Option<String>> {
        let rules = self.allow.iter().chain(&self.deny).map(|s| &s.provider);
        let tools = self.allow_tool.iter().chain(&self.deny_tool);
        rules
            .chain(tools.map(|s| &s.provider))
            .chain(self.narrow.iter().map(|s| &s.provider))
            .chain(self.variable.iter().map(|s| &s.provider))
            .chain(self.access.iter().map(|s| &s.provider))
    }

    fn given_for(
        &self,
        provider: Option<&str>,
        reader: &mut ValueReader,
    ) -> Result<v1::Attachment> {
        let access = match values_for(&self.access, provider)[..] {
            [] => "",
            [level] => level.as_str(),
            _ => {
                return Err(usage(
                    "--access is given twice for a provider; write PROVIDER:LEVEL for each one",
                ));
            }
        };
        let names = values_for(&self.variable, provider)
            .into_iter()
            .map(|Renaming(from, to)| (from, to));
        let texts = |rules: &[Scoped<Rule>], tools: &[Scoped<ToolPattern>]| {
            let tools = values_for(tools, provider).into_iter().map(Rule::Tool);
            let all = values_for(rules, provider).into_iter().chain(tools);
            all.map(|rule| rule.to_string()).collect()
        };
        Ok(v1::Attachment {
            narrow: reader.plain(&values_for(&self.narrow, provider))?,
            variables: unique(names.collect::<Vec<_>>())?,
            access: access.to_owned(),
            rules: texts(&self.allow, &self.allow_tool),
            deny_rules: texts(&self.deny, &self.deny_tool),
            ..v1::Attachment::default()
        })
    }
}

/// The terms after a command that gives `new` ones for an attached provider. No restriction ends that
/// the command does not mention.
pub(crate) fn merged(
    stored: v1::Attachment,
    mut new: v1::Attachment,
    replaces_rules: bool,
) -> Result<v1::Attachment> {
    new.narrow = stored.narrow.into_iter().chain(new.narrow).collect();
    new.variables = stored.variables.into_iter().chain(new.variables).collect();
    if replaces_rules || new.access == AccessLevel::Full.as_str() {
        return Ok(new);
    }

    let is_for_tool = |rule: &String| matches!(rule.parse(), Ok(Rule::Tool(_)));
    let allowed = Vec::from_iter(new.rules.iter().filter(|rule| !is_for_tool(rule)));
    let has_level = !new.access.is_empty();
    match stored.access.parse::<AccessLevel>() {
        Ok(AccessLevel::Full) if !allowed.is_empty() => {}
        Ok(level) if !has_level => {
            // Such a rule may be meant to add to the level, or to take its place.
            let is_ambiguous = |rule: &&String| {
                let method = rule.split(' ').next().unwrap_or_default();
                level == AccessLevel::ReadWrite || method == "*" || level.allows(method)
            };
            if allowed.iter().any(is_ambiguous) {
                return Err(usage(format!(
                    "provider {} is attached with --access {access}, and --allow would only add to \
                     that; give --access {access} too, or --replace-rules to allow nothing else",
                    new.provider,
                    access = stored.access
                )));
            }
            new.access = stored.access;
        }
        _ => {}
    }

    // An option replaces the allow rules of its kind. Deny rules add up.
    let given = Vec::from_iter(new.rules.iter().map(is_for_tool));
    for rule in stored.rules {
        let is_tool = is_for_tool(&rule);
        if !given.contains(&is_tool) && (is_tool || !has_level) {
            new.rules.push(rule);
        }
    }
    for rule in stored.deny_rules {
        if !new.deny_rules.contains(&rule) {
            new.deny_rules.push(rule);
        }
    }
    Ok(new)
}

fn values_for<T: Clone>(given: &[Scoped<T>], provider: Option<&str>) -> Vec<T> {
    given
        .iter()
        .filter(|s| s.provider.as_deref() == provider)
        .map(|s| s.value.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    fn terms(options: &[&str]) -> Result<Vec<v1::Attachment>> {
        let command = AttachmentArgs::augment_args(Command::new("run").no_binary_name(true));
        AttachmentArgs::from_arg_matches(&command.try_get_matches_from(options)?)?
            .messages(&["model".to_owned(), "gh".to_owned()])
    }

    #[test]
    fn a_prefix_limits_an_option_to_its_provider() {
        let all = terms(&[
            "--access=read-write",
            "--access=gh:read-code",
            "--narrow=gh:scope=repo:read",
            "--deny=POST /a:b",
            "--deny=gh:GET /c",
        ])
        .unwrap();
        assert_eq!(
            [&all[0].access, &all[1].access],
            ["read-write", "read-code"]
        );
        assert!(all[0].narrow.is_empty());
        assert_eq!(all[1].narrow["scope"], "repo:read");
        assert_eq!(all[0].deny_rules, ["POST /a:b"]);
        assert_eq!(all[1].deny_rules, ["POST /a:b", "GET /c"]);
    }

    #[test]
    fn a_further_command_keeps_what_it_does_not_mention() {
        let of = |line: &str| {
            let line = line.replace("-tool=", "-tool=model:");
            terms(&Vec::from_iter(line.split(','))).unwrap().remove(0)
        };
        for (first, second, expected) in [
            (
                "--access=read-only",
                "--deny=* /a",
                Some("--access=read-only,--deny=* /a"),
            ),
            (
                "--deny=* /a",
                "--deny-tool=rm",
                Some("--deny=* /a,--deny-tool=rm"),
            ),
            (
                "--deny=* /a,--deny-tool=rm",
                "--deny=* /b",
                Some("--deny=* /a,--deny=* /b,--deny-tool=rm"),
            ),
            (
                "--allow-tool=get",
                "--allow=* /mcp",
                Some("--allow-tool=get,--allow=* /mcp"),
            ),
            (
                "--narrow=a=1,--narrow=b=1",
                "--narrow=b=2",
                Some("--narrow=a=1,--narrow=b=2"),
            ),
            (
                "--allow=GET /a",
                "--variable=A=B",
                Some("--allow=GET /a,--variable=A=B"),
            ),
            (
                "--allow=PUT /a,--deny=* /b",
                "--access=read-only",
                Some("--access=read-only,--deny=* /b"),
            ),
            (
                "--access=read-only",
                "--allow=POST /a",
                Some("--access=read-only,--allow=POST /a"),
            ),
            ("--access=full", "--allow=GET /a", Some("--allow=GET /a")),
            (
                "--deny=* /a,--narrow=a=1",
                "--access=full",
                Some("--access=full,--narrow=a=1"),
            ),
            ("--access=read-only", "--allow=GET /a", None),
            ("--access=read-write", "--allow=DELETE /a", None),
        ] {
            let sorted = |mut terms: v1::Attachment| {
                terms.rules.sort();
                terms.deny_rules.sort();
                terms
            };
            let got = merged(of(first), of(second), false).ok().map(sorted);
            assert_eq!(got, expected.map(of).map(sorted), "{first}, then {second}");
        }
    }

    #[test]
    fn an_option_that_would_have_no_effect_is_refused() {
        assert!(terms(&["--access=github:read-only"]).is_err());
        assert!(terms(&["--deny-tool=delete_file"]).is_err());
        assert!(terms(&["--access=gh:read-only", "--access=gh:full"]).is_err());
    }
}
