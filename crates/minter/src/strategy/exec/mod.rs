//! `exec`: runs a command on the replica that prints a token.
//!
//! [`output`] and [`plain`] have the formats that the command may print, and [`failure`] explains a
//! run that gave no token.

mod failure;
mod output;
mod plain;

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::key_command::{COMMAND, FORMAT, INTERVAL, Interval, PlainFormat};
use evermint_core::mint::{Failure, FailureClass, MintDeadline, Minted};
use evermint_core::strategy::Strategy;

use self::failure::{CommandFailure, REMEDY};
pub use self::output::TokenOwner;
use self::output::{PrintedToken, UnusableOutput};
use crate::context::{Attempt, Setup};
use crate::host::command::{CommandLine, run};
use crate::http::web::FixedDeadline;
use crate::material::{FieldError, MaterialField, StrategySchema, bad_material, ensure_rule};
use crate::strategy::interface::{CredentialRefresher, Outputs};

/// Mints by running a command on the replica.
#[derive(Clone, Copy, Debug)]
pub struct Exec;

const SCHEMA: StrategySchema = StrategySchema {
    strategy: Strategy::Exec,
    refused: FailureClass::GrantRefused,
    remedy: REMEDY,
    is_revocable: false,
    parts: &[&[
        MaterialField::public(
            COMMAND,
            "the name of a command in the replicas' configuration: a name in exec.commands",
        )
        .required(),
        MaterialField::public(
            FORMAT,
            "`plain` or `first-line` if the command prints a plain secret instead of JSON",
        )
        .checked(|text| ensure_rule(text.parse::<PlainFormat>().is_ok(), "plain or first-line")),
        MaterialField::public(
            INTERVAL,
            "how often a command with a `format` runs: a time, or `off`; 15m by default",
        )
        .checked(|text| {
            ensure_rule(
                text.parse::<Interval>().is_ok(),
                "off, or a time from 1s to 365d",
            )
        }),
    ]],
};

#[async_trait]
impl CredentialRefresher for Exec {
    fn schema(&self) -> &'static StrategySchema {
        &SCHEMA
    }

    fn outputs(&self) -> Outputs {
        Outputs::Any
    }

    fn endpoints(&self, _: &Setup<'_>) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let Some(name) = setup.material.get(COMMAND) else {
            return Vec::new();
        };
        if setup.material.has(INTERVAL) && !setup.material.has(FORMAT) {
            return vec![FieldError::new(
                INTERVAL,
                "needs the material format=plain; other tokens are replaced before they expire",
            )];
        }

        let mut commands = setup.context.commands.all();
        commands.retain(|_, line| line.allows(setup.workspace));

        let problem = match commands.get(name) {
            Some(line) => line.check().err().map(|problem| problem.to_string()),
            None if commands.is_empty() => Some(
                "does not exist: the replicas' configuration contains no commands for this \
                 workspace (exec.commands)"
                    .to_owned(),
            ),
            None => {
                let known: Vec<_> = commands.into_keys().collect();
                Some(format!(
                    "does not exist; the commands configured for this workspace are: {}",
                    known.join(", ")
                ))
            }
        };
        Vec::from_iter(problem.map(|problem| FieldError::new(COMMAND, problem)))
    }

    async fn refresh(&self, attempt: &Attempt<'_>) -> Result<Minted, Failure> {
        let name = attempt.material.require(COMMAND)?;
        let line = attempt.context.commands.all().remove(name).ok_or_else(|| {
            bad_material(COMMAND, "does not exist in this replica's configuration")
        })?;

        let format = attempt
            .material
            .get(FORMAT)
            .and_then(|text| text.parse().ok());
        let failure = CommandFailure {
            name,
            line: &line,
            is_for_key: format.is_some(),
            is_trial: false,
        };
        let printed = get_token(&line, format, &*attempt.deadline, &failure).await?;
        Ok(printed.minted)
    }
}

/// What a trial run has shown about a command. It contains no secret.
#[derive(Clone, Debug)]
pub struct TriedCommand {
    /// Whose token the command prints.
    pub owner: TokenOwner,
    /// The names of the values that it prints besides the token.
    pub outputs: Vec<String>,
}

/// Runs a command in this process as a replica would, and discards its token. `name` appears in
/// errors.
///
/// # Errors
/// The failure that a mint would have.
pub async fn try_command(
    name: &str,
    line: &CommandLine,
    format: Option<PlainFormat>,
    timeout: Duration,
) -> Result<TriedCommand, Failure> {
    let failure = CommandFailure {
        name,
        line,
        is_for_key: format.is_some(),
        is_trial: true,
    };
    let printed = get_token(line, format, &*FixedDeadline::after(timeout), &failure).await?;
    Ok(TriedCommand {
        owner: printed.owner,
        outputs: printed.minted.extra_outputs.into_keys().collect(),
    })
}

/// Runs a command and parses its output: as a plain key if there is a `format`, and otherwise as
/// JSON.
async fn get_token(
    line: &CommandLine,
    format: Option<PlainFormat>,
    deadline: &dyn MintDeadline,
    failure: &CommandFailure<'_>,
) -> Result<PrintedToken, Failure> {
    // A key command runs in `/`. Interpreters load code from their working directory, which could
    // otherwise be a project.
    let directory = format.is_some().then_some(Path::new("/"));

    let result = run(line, directory, deadline).await;
    let result = result.map_err(|why| failure.not_run(&why))?;
    if !result.status.success() {
        return Err(failure.exited(&result));
    }

    let text = result
        .output
        .as_ref()
        .ok_or_else(|| failure.printed(UnusableOutput::TooLong, &result))?;
    let printed = match format {
        Some(format) => plain::parse(text, format),
        None => output::parse(text, line),
    };
    let printed = printed.map_err(|problem| failure.printed(problem, &result))?;

    match &line.account {
        Some(expected) if printed.owner.account.as_ref() != Some(expected) => {
            Err(failure.other_account(expected))
        }
        Some(_) | None => Ok(printed),
    }
}
