//! Recognizes the command-line tools of the clouds, in order to tell their users how to log in
//! again.

use std::path::Path;

use evermint_core::suggestion::quoted;

use crate::host::command::CommandLine;

/// A command-line tool that keeps a person's login to a cloud.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloudTool {
    /// The Google Cloud CLI.
    Gcloud,
    /// The Azure CLI.
    Az,
    /// The AWS CLI.
    Aws,
}

impl CloudTool {
    /// The environment variable that records the tenant of an `az` command, for the suggested
    /// `az login`. The command itself cannot have both `--subscription` and `--tenant`.
    pub const TENANT_VARIABLE: &str = "EVERMINT_LOGIN_TENANT";

    /// The name of its program.
    pub fn program(self) -> &'static str {
        match self {
            Self::Gcloud => "gcloud",
            Self::Az => "az",
            Self::Aws => "aws",
        }
    }

    /// The tool that a command runs.
    pub(crate) fn run_by(line: &CommandLine) -> Option<Self> {
        let program = Path::new(line.command.first()?).file_name()?;
        [Self::Gcloud, Self::Az, Self::Aws]
            .into_iter()
            .find(|tool| program == tool.program())
    }

    /// Whether the tool's error output asks for a new login. This only selects the verdict: every
    /// failure is retried.
    pub(crate) fn asks_for_login(self, errors: &str) -> bool {
        let phrases: &[&str] = match self {
            // gcloud advises a new login after any failed refresh, so only the cause counts.
            Self::Gcloud => &[
                "invalid_grant",
                "reauthenticat",
                "have an active account",
                "have any valid credentials",
                "default credentials were not found",
            ],
            Self::Az => &["az login", "aadsts"],
            Self::Aws => &[
                "aws sso login",
                "aws login",
                "sso session",
                "sso token",
                "token has expired",
            ],
        };

        let errors = errors.to_ascii_lowercase();
        phrases.iter().any(|phrase| errors.contains(phrase))
    }

    /// The command that renews the login which `line` uses. `errors` is the error output of `line`.
    pub(crate) fn login_command(self, line: &CommandLine, errors: &str) -> String {
        let uses_default_credentials = line
            .command
            .iter()
            .any(|word| word == "application-default");

        // `option` selects the account in `line`. The login command repeats its value after
        // `prefix`.
        let (command, option, prefix) = match self {
            Self::Gcloud if uses_default_credentials => {
                return "gcloud auth application-default login".to_owned();
            }
            Self::Gcloud => ("gcloud auth login", "--account", ""),
            Self::Az => ("az login", "--tenant", "--tenant "),
            // Profiles with the credentials of a console session have a login command of their own.
            Self::Aws if errors.contains("aws login") => ("aws login", "--profile", "--profile "),
            Self::Aws => ("aws sso login", "--profile", "--profile "),
        };

        let tenant = line.env.get(Self::TENANT_VARIABLE).map(String::as_str);
        match option_value(&line.command, option).or(tenant) {
            Some(value) => format!("{command} {prefix}{}", quoted(value)),
            None => command.to_owned(),
        }
    }
}

impl CommandLine {
    /// The profile that a command of `aws` selects.
    pub fn aws_profile(&self) -> Option<&str> {
        option_value(&self.command, "--profile")
    }
}

/// The value in `--option VALUE` or `--option=VALUE`.
fn option_value<'a>(words: &'a [String], option: &str) -> Option<&'a str> {
    words
        .iter()
        .enumerate()
        .find_map(|(index, word)| match word.strip_prefix(option)? {
            "" => words.get(index + 1).map(String::as_str),
            rest => rest.strip_prefix('='),
        })
}
