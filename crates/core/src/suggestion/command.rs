//! Builds an `evermint` command that a message suggests to its reader, and parses one back out of a
//! message. People paste these commands into a shell, so every value is quoted.

use std::borrow::Cow;
use std::fmt::{self, Display};

/// Renews the login of gcloud, [before](Suggestion::after) a command that reads it.
pub const GCLOUD_LOGIN: &str = "gcloud auth application-default login && ";

/// Builds a [`Suggestion`](crate::suggestion::Suggestion) from the words after `evermint`. Each
/// `{}` takes one value, which is quoted for the shell.
///
/// Write what the reader has to supply in capitals, and so that it does no harm if it is pasted
/// unchanged: `client_secret=@FILE`, not `client_secret=SECRET`.
#[macro_export]
macro_rules! suggest {
    ($words:literal $(, $value:expr)* $(,)?) => {
        $crate::suggestion::Suggestion::new(format!(
            $words $(, $crate::suggestion::Suggestion::word(&$value))*
        ))
    };
}

/// A complete `evermint` command for a POSIX shell. It is displayed between backticks.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Suggestion {
    /// The shell code before `evermint`.
    prefix: String,
    /// The quoted arguments.
    arguments: String,
}

/// What a command acts on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Machine,
    Cluster,
    Workspace,
}

impl Suggestion {
    /// Only for `suggest!`, whose uses a test checks against the command line.
    #[doc(hidden)]
    pub fn new(arguments: String) -> Self {
        Self {
            prefix: String::new(),
            arguments,
        }
    }

    /// Quotes a value. One that would be taken for an option, or would not survive copying from a
    /// message, is left for the reader to supply.
    #[doc(hidden)]
    pub fn word(value: &dyn Display) -> String {
        let value = value.to_string();
        if value.starts_with('-') || value.contains(|c: char| c == '`' || c.is_control()) {
            return "VALUE".to_owned();
        }
        quoted(&value).into_owned()
    }

    /// Adds an option, unless the command already has it.
    pub(super) fn with_default(self, option: &str, value: impl Display) -> Self {
        if self.has(option) {
            self
        } else {
            self.with(option, value)
        }
    }

    /// Adds an option with its value.
    pub fn with(mut self, option: &str, value: impl Display) -> Self {
        self.arguments += &format!(" {option} {}", Self::word(&value));
        self
    }

    /// Names the workspace of the command's object, even if it is `default`.
    pub fn in_workspace(self, workspace: impl Display) -> Self {
        self.with_default("--workspace", workspace)
    }

    /// Removes what [`in_workspace`](Self::in_workspace) has just added for the workspace `default`.
    pub(super) fn without_default_workspace(mut self) -> Self {
        if let Some(rest) = self.arguments.strip_suffix(" --workspace default") {
            self.arguments.truncate(rest.len());
        }
        self
    }

    /// Runs the command with a profile of the AWS command line, if there is one.
    pub fn with_aws_profile(self, profile: Option<&str>) -> Self {
        match profile {
            Some(name) => self.after(&format!("AWS_PROFILE={} ", Self::word(&name))),
            None => self,
        }
    }

    /// Puts shell code before the command, such as a variable. It has to end with a space.
    pub fn after(mut self, prefix: &str) -> Self {
        prefix.clone_into(&mut self.prefix);
        self
    }

    /// The command without backticks, for a field that holds nothing else.
    pub fn line(&self) -> String {
        format!("{}evermint {}", self.prefix, self.arguments)
    }

    /// Reads a [`line`](Self::line). Refuses any shell code that this type does not write.
    pub fn parse(text: &str) -> Option<Self> {
        // The name of an AWS profile may end with the same word.
        let mut starts = text.match_indices("evermint ").map(|(at, _)| at);
        let start = starts.find(|at| *at == 0 || text[..*at].ends_with(' '))?;
        let (prefix, command) = text.split_at(start);
        let arguments = command.strip_prefix("evermint ")?;

        let is_known_prefix = match prefix.strip_prefix("AWS_PROFILE=") {
            Some(name) => unquoted_parts(name.strip_suffix(' ')?)?
                .chars()
                .all(is_plain),
            None => ["", GCLOUD_LOGIN].contains(&prefix),
        };
        let is_simple = unquoted_parts(arguments)?
            .chars()
            .all(|c| c == ' ' || is_plain(c));
        (is_known_prefix && is_simple).then(|| Self::new(arguments.to_owned()).after(prefix))
    }

    /// Whether the command has this option. Text in quotes does not count.
    pub(super) fn has(&self, option: &str) -> bool {
        let words = unquoted_parts(&self.arguments).unwrap_or_default();
        words.split([' ', '=']).any(|word| word == option)
    }

    /// What the command acts on, which decides whether it needs options for a cluster or a
    /// workspace.
    pub(super) fn scope(&self) -> Scope {
        match Vec::from_iter(self.arguments.split(' ')).as_slice() {
            ["context" | "dev" | "down" | "keygen" | "serve" | "up", ..]
            | ["cluster", "init" | "prepare" | "recover" | "restore", ..]
            | [.., "--help"] => Scope::Machine,
            ["audit" | "cluster" | "keys" | "person", ..] => Scope::Cluster,
            _ if self.has("--all-workspaces") => Scope::Cluster,
            _ => Scope::Workspace,
        }
    }
}

impl Display for Suggestion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", self.line())
    }
}

/// Quotes a word for a POSIX shell.
pub fn quoted(word: &str) -> Cow<'_, str> {
    if !word.is_empty() && word.chars().all(is_plain) {
        Cow::Borrowed(word)
    } else {
        Cow::Owned(format!("'{}'", word.replace('\'', r"'\''")))
    }
}

/// Whether a shell takes this character literally, without quotes.
fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_-./:@%+=,".contains(c)
}

/// The text outside of single quotes. `None` if a quote is not closed.
fn unquoted_parts(arguments: &str) -> Option<String> {
    let mut outside = String::new();
    let mut rest = arguments;
    while let Some((before, after)) = rest.split_once('\'') {
        outside.push_str(before);
        rest = after.split_once('\'')?.1;

        // Skip the escaped quote that `quoted` writes between two quoted parts.
        rest = rest.strip_prefix(r"\'").unwrap_or(rest);
    }
    Some(outside + rest)
}
