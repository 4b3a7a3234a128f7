//! `exec`: runs a command on the replica that prints the token as JSON:
//! `{"token": "…", "expires_in": 3600, "outputs": {"name": "…"}}`. `expires_at` in RFC 3339 format may replace
//! `expires_in`. The exit status follows
//! [sysexits](https://man.freebsd.org/cgi/man.cgi?query=sysexits): 75 is a temporary failure, 77 a refused
//! grant, 78 a wrong configuration.

use std::collections::BTreeMap;
use std::time::SystemTime;

use async_trait::async_trait;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;
use serde::Deserialize;
use serde_json::Value;

use crate::context::{Attempt, Setup};
use crate::failure::redact::Redactor;
use crate::host::command::{CommandLine, CommandOutput, NotRun, run};
use crate::material::{FieldError, MaterialField, StrategySchema, bad_material};
use crate::oauth::lifetime;
use crate::strategy::interface::{CredentialRefresher, Outputs};

/// Mints by running a command on the replica.
#[derive(Clone, Copy, Debug)]
pub struct Exec;

const COMMAND: &str = "command";

/// Exit statuses with a special meaning.
const TEMPFAIL: i32 = 75;
const NOPERM: i32 = 77;
const CONFIG: i32 = 78;

const REMEDY: &str = "run the command manually on a replica and correct the error";

const SCHEMA: StrategySchema = StrategySchema {
    strategy: Strategy::Exec,
    refused: FailureClass::GrantRefused,
    remedy: REMEDY,
    is_revocable: false,
    parts: &[&[MaterialField::public(
        COMMAND,
        "the name of a command in the replicas' configuration: a name in exec.commands",
    )
    .required()]],
};

/// The output of a command. Its texts are converted to secrets without a copy.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExecOutput {
    token: String,
    #[serde(default)]
    expires_in: Value,
    #[serde(default)]
    expires_at: Option<String>,
    #[serde(default)]
    outputs: BTreeMap<String, String>,
}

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
        let commands = setup.context.commands.iter();
        let commands: BTreeMap<_, _> = commands
            .filter(|(_, line)| line.allows(setup.workspace))
            .collect();

        let problem = match setup.material.get(COMMAND) {
            None => None,
            Some(name) => match commands.get(&name.to_owned()) {
                Some(line) => line.check().err(),
                None if commands.is_empty() => Some(
                    "does not exist: the replicas' configuration contains no commands for this \
                     workspace (exec.commands)"
                        .to_owned(),
                ),
                None => {
                    let known: Vec<_> = commands.keys().map(|name| name.as_str()).collect();
                    Some(format!(
                        "does not exist; the commands configured for this workspace are: {}",
                        known.join(", ")
                    ))
                }
            },
        };

        let error = problem.map(|problem| FieldError::new(COMMAND, problem));
        error.into_iter().collect()
    }

    async fn refresh(&self, attempt: &Attempt<'_>) -> Result<Minted, Failure> {
        let name = attempt.material.require(COMMAND)?;
        let line = attempt.context.commands.get(name).ok_or_else(|| {
            bad_material(COMMAND, "does not exist in this replica's configuration")
        })?;

        let printed = run(line, &*attempt.deadline)
            .await
            .map_err(|why| not_run(name, why))?;
        read(name, line, &printed)
    }
}

fn not_run(name: &str, why: NotRun) -> Failure {
    let class = match why {
        NotRun::Unstarted(_) => FailureClass::Unsent,
        NotRun::TooLate | NotRun::Broken(_) => FailureClass::Transient,
    };
    let cause = match why {
        NotRun::Unstarted(error) => format!("command {name} cannot be started: {error}"),
        NotRun::TooLate => {
            format!("command {name} did not exit before the deadline and was killed")
        }
        NotRun::Broken(error) => format!("cannot read the output of command {name}: {error}"),
    };
    failed(class, cause)
}

fn read(name: &str, line: &CommandLine, printed: &CommandOutput) -> Result<Minted, Failure> {
    if !printed.status.success() {
        return Err(exit_failure(name, line, printed));
    }

    let refused = |problem: &str| {
        let cause = format!("command {name} printed {problem}");
        failed(FailureClass::UnknownRefusal, cause)
    };
    let output = printed.output.as_ref().ok_or_else(|| refused("too much"))?;

    // The parser's own error text could contain the token.
    let wire: ExecOutput = serde_json::from_slice(output)
        .map_err(|_| refused(r#"no JSON of the form {"token": "…", "expires_in": 3600}"#))?;
    let is_plain = |text: &str| !text.is_empty() && !text.contains('\0');
    if !is_plain(&wire.token) || !wire.outputs.values().all(|value| is_plain(value)) {
        return Err(refused("an empty token or output"));
    }

    let by_end = wire.expires_at.as_deref();
    let by_end = by_end.and_then(|end| lifetime::until_rfc3339(end, SystemTime::now()));
    let outputs = wire.outputs.into_iter();
    let token = Secret::from(wire.token);
    let lifetime = lifetime::earliest([
        lifetime::of_field(&wire.expires_in, SystemTime::now()),
        by_end,
    ])
    .or_else(|| lifetime::of_jwt(token.expose_str().unwrap_or(""), None));

    Ok(Minted {
        extra_outputs: outputs
            .map(|(name, value)| (name, Secret::from(value)))
            .collect(),
        ..Minted::new(token, lifetime)
    })
}

/// Classifies an unsuccessful exit of the command.
fn exit_failure(name: &str, line: &CommandLine, printed: &CommandOutput) -> Failure {
    let class = match printed.status.code() {
        Some(TEMPFAIL) | None => FailureClass::Transient,
        Some(NOPERM) => FailureClass::GrantRefused,
        Some(CONFIG) => FailureClass::ConfigRefused,
        Some(_) => FailureClass::UnknownRefusal,
    };

    // The environment may contain the command's secrets.
    let mut redactor = Redactor::default();
    for value in line.env.values() {
        redactor.add(value.as_bytes());
    }

    let error_line = match printed.error_line.as_str() {
        "" => "it printed no error",
        words => words,
    };
    let cause = format!("command {name} failed ({}): {error_line}", printed.status);
    failed(class, redactor.clean(&cause))
}

fn failed(class: FailureClass, cause: String) -> Failure {
    Failure {
        class,
        cause: Redactor::default().clean(&cause),
        remedy: REMEDY.to_owned(),
        kind: Default::default(),
        retry_after_ms: None,
    }
}
