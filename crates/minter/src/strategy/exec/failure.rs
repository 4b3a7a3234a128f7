//! Explains why a command gave no token, without repeating any secret that it has printed.

use std::io::ErrorKind;

use evermint_core::mint::{Failure, FailureClass};
use evermint_core::suggest;
use evermint_core::suggestion::quoted;

use super::output::UnusableOutput;
use crate::failure;
use crate::failure::redact::Redactor;
use crate::host::cloud_tool::CloudTool;
use crate::host::command::{CommandLine, CommandOutput, NotRun};
use crate::host::saved_login::{is_saved_key, is_saved_login};

pub(super) const REMEDY: &str = "run the command manually on a replica and correct the error";

/// Exit statuses with a special meaning, from
/// [sysexits](https://man.freebsd.org/cgi/man.cgi?query=sysexits).
const TEMPFAIL: i32 = 75;
const NOPERM: i32 = 77;
const CONFIG: i32 = 78;

/// A word of at least this many characters, with letters and digits, is hidden because it could be
/// a token.
const TOKEN_LENGTH_MIN: usize = 20;

/// Builds the failures of one command.
pub(super) struct CommandFailure<'a> {
    pub(super) name: &'a str,
    pub(super) line: &'a CommandLine,
    /// Whether it prints a plain key.
    pub(super) is_for_key: bool,
    /// Whether this is the test run of `try_command`, which Evermint's command line makes before it
    /// saves the command. It is unrelated to a grant on trial.
    pub(super) is_trial: bool,
}

impl CommandFailure<'_> {
    /// The command did not start, or did not finish.
    pub(super) fn not_run(&self, why: &NotRun) -> Failure {
        match why {
            NotRun::Unstarted(error) if error.kind() == ErrorKind::NotFound => {
                let program = self.line.command.first().map_or("", String::as_str);
                let problem = format!("cannot be started: {program} does not exist");
                let remedy = if CloudTool::run_by(self.line).is_some() {
                    "install the program again; if it has moved, correct the command, or use \
                     `evermint provider update NAME --from-existing`"
                } else {
                    "install the program again; if it has moved, correct the command"
                };
                self.failure(FailureClass::Unsent, &problem, remedy)
            }
            NotRun::Unstarted(error) => {
                let problem = format!("cannot be started: {error}");
                self.failure(FailureClass::Unsent, &problem, REMEDY)
            }
            NotRun::TooLate => self.failure(
                FailureClass::Transient,
                "did not exit before the deadline and was killed; it may have waited for input or for the network",
                &self.uncertain_remedy(""),
            ),
            NotRun::WantsTerminal => {
                let remedy = match CloudTool::run_by(self.line) {
                    Some(CloudTool::Aws) => self.mfa_remedy(),
                    _ => "unlock its secret manager or log in first, or let it ask in a window"
                        .to_owned(),
                };
                self.failure(
                    FailureClass::Transient,
                    "asks for input at the terminal, which it does not have on a replica",
                    &remedy,
                )
            }
            NotRun::Broken(error) => {
                let problem = format!("has output that cannot be read: {error}");
                self.failure(FailureClass::Transient, &problem, REMEDY)
            }
        }
    }

    /// The command exited with an error.
    pub(super) fn exited(&self, result: &CommandOutput) -> Failure {
        let problem = format!("failed ({}): {}", result.status, self.error_line(result));

        let tool = CloudTool::run_by(self.line);
        if tool == Some(CloudTool::Aws) && result.errors.contains("Enter MFA code") {
            let problem = format!("failed ({}): aws asks for an MFA code", result.status);
            return self.failure(FailureClass::GrantRefused, &problem, &self.mfa_remedy());
        }
        if let Some(tool) = tool.filter(|tool| tool.asks_for_login(&result.errors)) {
            let login = tool.login_command(self.line, &result.errors);
            let remedy = format!("log in again with `{login}`");
            return self.failure(FailureClass::GrantRefused, &problem, &remedy);
        }

        // A command has no exit code if a signal has killed it.
        let class = match result.status.code() {
            Some(TEMPFAIL) | None => FailureClass::Transient,
            Some(NOPERM) => FailureClass::GrantRefused,
            Some(CONFIG) => FailureClass::ConfigRefused,
            Some(_) => FailureClass::UnknownRefusal,
        };
        self.failure(class, &problem, &self.uncertain_remedy(&result.errors))
    }

    /// The command succeeded, but printed `what` instead of a usable token.
    pub(super) fn printed(&self, what: UnusableOutput, result: &CommandOutput) -> Failure {
        let mut problem = format!("printed {what}");
        let mut remedy = self.uncertain_remedy("");

        if self.is_for_key && !result.errors.trim().is_empty() {
            // A pipe has the status of its last program, so an earlier one may have failed.
            problem = format!("{problem}; its error was: {}", self.error_line(result));
        } else if self.is_for_key {
            // The command has worked, so neither its login nor its environment is at fault.
            remedy = format!("make {} print only the key", self.shown());
        }
        self.failure(FailureClass::UnknownRefusal, &problem, &remedy)
    }

    /// The command printed the token of another account than the `expected` one.
    pub(super) fn other_account(&self, expected: &str) -> Failure {
        let problem = format!("printed a token that does not belong to {expected}");
        let login = CloudTool::run_by(self.line)
            .map_or_default(|tool| format!(" with `{}`", tool.login_command(self.line, "")));
        let remedy = format!(
            "log in as {expected}{login}, or switch to the new account with \
             `evermint provider update NAME --from-existing`"
        );
        self.failure(FailureClass::GrantRefused, &problem, &remedy)
    }

    /// Any call with the profile asks for the code, and caches a session that `aws` then prints.
    fn mfa_remedy(&self) -> String {
        let profile = self.line.aws_profile();
        let option = profile.map(|name| format!(" --profile {}", quoted(name)));
        format!(
            "run `aws sts get-caller-identity{}` in a terminal, and enter your MFA code",
            option.unwrap_or_default()
        )
    }

    /// The remedy for a failure whose cause is unknown, and so may or may not be an expired login.
    /// `errors` is the command's error output.
    fn uncertain_remedy(&self, errors: &str) -> String {
        if self.is_for_key && self.is_trial {
            return "correct the command, or log in to its service; it runs in /, without a shell or a terminal, and gets \
                    further variables such as VAULT_TOKEN or PATH only with --command-env NAME"
                .to_owned();
        }

        match CloudTool::run_by(self.line) {
            // It may need a program that is not in its restricted `PATH`.
            Some(tool) if is_saved_login(self.name, self.line) => format!(
                "check the network; if the login has ended, log in again, for example with `{}`; \
                 if {} works in your shell with the same account, run `{}`",
                tool.login_command(self.line, errors),
                tool.program(),
                suggest!("provider update NAME --from-existing")
                    .with_aws_profile(self.line.aws_profile())
                    .line()
            ),
            Some(tool) => format!(
                "check that {} works on the replica's host; if its login has ended, run `{}`",
                tool.program(),
                tool.login_command(self.line, errors)
            ),
            None if is_saved_key(self.name) => format!(
                "run {} yourself, and correct the error; if it works there, save it again with \
                 --from-command and its --command-env options; if a secret manager often has to be \
                 unlocked, update the provider with --interval off",
                self.shown(),
            ),
            None if self.is_for_key => format!(
                "run {} on a replica's machine, and correct the error; if a secret manager often \
                 has to be unlocked, update the provider with --interval off",
                self.shown(),
            ),
            None => format!(
                "run {} on a replica's machine, and correct the error",
                self.shown()
            ),
        }
    }

    /// How a message refers to the command. A user's own command is quoted, without words that
    /// could be tokens. An admin's command is only named, because the readers of a workspace must
    /// not see its arguments.
    fn shown(&self) -> String {
        if !self.is_trial && !is_saved_key(self.name) {
            return format!("the command {} of the replicas' settings", self.name);
        }

        let words = self.line.command.iter().map(String::as_str);
        let line = shlex::try_join(words).unwrap_or_default();
        let mut redactor = Redactor::default();
        // The path of a program is no secret, although it can look like one.
        for argument in self.line.command.iter().skip(1) {
            for word in argument
                .split(is_separator)
                .filter(|word| could_be_token(word))
            {
                redactor.add(word.as_bytes());
            }
        }
        format!("`{}`", redactor.clean(&line))
    }

    /// Picks the most useful part of the error output, and removes secrets from it. That is Vault's
    /// list of reasons, or else the first line with the word "error", or else the first line.
    fn error_line(&self, result: &CommandOutput) -> String {
        // With `set -x`, a shell prints each command with its secrets after a `+`.
        let mut lines = result
            .errors
            .lines()
            .filter(|line| !line.trim().is_empty() && !line.starts_with('+'));
        let with_error = lines
            .clone()
            .find(|line| line.to_ascii_lowercase().contains("error"));

        // Vault lists its reasons after `Errors:`, each after a `*`. If there are several, an item
        // such as `2 errors occurred:` comes first.
        let listed = result.errors.split_once("Errors:").and_then(|(_, rest)| {
            let items = rest
                .lines()
                .filter_map(|line| line.trim().strip_prefix("* "));
            let reasons = Vec::from_iter(items.filter(|item| !item.ends_with("occurred:")));
            (!reasons.is_empty()).then(|| reasons.join("; "))
        });
        let Some(line) = listed.as_deref().or(with_error).or_else(|| lines.next()) else {
            return "it printed no error".to_owned();
        };

        let mut redactor = Redactor::default();
        for value in self.line.environment().values() {
            // A switch such as `1` or `true` is no secret, and hiding it would garble the text.
            if value.parse::<bool>().is_err() && value.len() > 1 {
                redactor.add(value.as_bytes());
            }
        }

        for word in line.split(is_separator).filter(|word| could_be_token(word)) {
            redactor.add(word.as_bytes());
        }

        // A plain key can have any form, and a command may have printed it before it failed.
        if let Some(output) = &result.output {
            for printed in output.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii) {
                // Other commands print JSON, so a line with a space is a message there.
                let may_be_secret = self.is_for_key || !printed.contains(&b' ');
                if may_be_secret && printed.iter().any(u8::is_ascii_alphanumeric) {
                    redactor.add(printed);
                }
            }
        }
        redactor.clean(line)
    }

    fn failure(&self, class: FailureClass, problem: &str, remedy: &str) -> Failure {
        let one_line = |text: &str| Redactor::default().clean(text);
        failure::new(
            class,
            one_line(&format!("command {} {problem}", self.name)),
            one_line(remedy),
        )
    }
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || "\"'`,;:=()[]{}<>".contains(c)
}

fn could_be_token(word: &str) -> bool {
    word.len() >= TOKEN_LENGTH_MIN
        && word.contains(|c: char| c.is_ascii_digit())
        && word.contains(|c: char| c.is_ascii_alphabetic())
}

#[cfg(test)]
mod tests {
    use std::process::ExitStatus;

    use super::*;

    fn failure_of(command: &str, is_for_key: bool, output: &str, errors: &str) -> Failure {
        let line = CommandLine {
            command: command.split(' ').map(str::to_owned).collect(),
            ..CommandLine::default()
        };
        let failure = CommandFailure {
            name: "key",
            line: &line,
            is_for_key,
            is_trial: false,
        };
        failure.exited(&CommandOutput {
            status: ExitStatus::default(),
            output: Some(output.as_bytes().to_vec().into()),
            errors: errors.to_owned().into(),
        })
    }

    #[test]
    fn a_printed_key_with_spaces_is_hidden_in_the_error() {
        let key = "correct horse battery";
        let failure = failure_of("pass", true, key, &format!("error: cannot copy {key}"));
        assert!(
            failure.cause.ends_with("error: cannot copy [redacted]"),
            "{failure:?}"
        );
    }

    #[test]
    fn an_aws_profile_that_needs_an_mfa_code_gets_no_advice_for_sso() {
        let errors = "Enter MFA code for arn:aws:iam::123456789012:mfa/dev: \naws: [ERROR]: \n";
        let failure = failure_of(
            "aws configure export-credentials --profile dev",
            false,
            "",
            errors,
        );
        assert_eq!(
            failure.remedy,
            "run `aws sts get-caller-identity --profile dev` in a terminal, and enter your MFA code"
        );
    }

    #[test]
    fn all_reasons_in_vaults_list_are_quoted() {
        let failure = CommandFailure {
            name: "key",
            line: &CommandLine::default(),
            is_for_key: true,
            is_trial: false,
        };
        let result = CommandOutput {
            status: ExitStatus::default(),
            output: None,
            errors: "Error making API request.\n\nCode: 403. Errors:\n\n* 2 errors occurred:\n\t* permission denied\n\t* invalid token\n"
                .to_owned()
                .into(),
        };
        assert_eq!(
            failure.error_line(&result),
            "permission denied; invalid token"
        );
    }
}
