//! Users' programs, which show whether the real clients survive what the cluster survives.
//!
//! Each is `program.py` under `evermint agent run`, with one [`Source`] of tokens or keys.

mod api;
mod command_line;
mod forward;
pub(crate) mod grants;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use evermint_failpoint::Defect;
use evermint_harness::Process;
use futures::future::join_all;
use serde::Deserialize;
use tokio::time::sleep;

use self::api::Api;
use self::command_line::CommandLine;
pub use self::forward::Cutter;
use crate::error::Error;
use crate::history::{COMMAND, Event, Place, Source};
use crate::spawn::spawn;
use crate::world::World;

/// Pause between two replacements of the key.
const REPLACEMENT_PAUSE: Duration = Duration::from_secs(2);
/// A call is printed only when it ends, which the clients' timeouts ensure within this time.
const SILENCE_MAX: Duration = Duration::from_secs(70);
/// Time for a program's first call.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The running programs and their API.
pub struct Programs {
    world: Arc<World>,
    api: Arc<Api>,
    defect: Option<Defect>,
    cli: CommandLine,
    /// The agents have their own addresses for the replicas, so that their streams can be cut.
    agent_cli: CommandLine,
    running: Vec<Program>,
}

struct Program {
    source: Source,
    agent: Process,
    /// The output of the program and its agent.
    log: PathBuf,
}

/// A line that `program.py` prints.
#[derive(Deserialize)]
struct PrintedCall {
    client: String,
    asked_ms: f64,
    ended_ms: f64,
    problem: Option<String>,
}

impl Programs {
    /// Registers the providers, starts the programs, and waits for their first calls.
    ///
    /// # Errors
    /// If a command fails, or a program does not start.
    pub async fn start(world: &Arc<World>, defect: Option<Defect>) -> Result<Self, Error> {
        let mut programs = Self {
            world: Arc::clone(world),
            api: Api::start(world)
                .await
                .map_err(|e| Error::context("the API", e))?,
            defect,
            cli: CommandLine::new(world, defect).await?,
            agent_cli: CommandLine::new(world, defect).await?,
            running: Vec::new(),
        };
        for source in Source::ALL {
            programs.register(source).await?;
        }

        for first in world.members() {
            programs.start_program(Source::Key, first)?;
        }
        programs.start_program(Source::Token, 0)?;
        for (source, first) in Source::SINGLE_USE.into_iter().zip(world.members().rev()) {
            programs.start_program(source, first)?;
        }

        for Program { agent, log, .. } in &programs.running {
            let has_called = || async { printed_calls(log).pop().ok_or_else(|| agent.tail()) };
            world
                .until("a program's first call", START_TIMEOUT, has_called)
                .await?;
        }
        Ok(programs)
    }

    /// Keeps replacing keys and lost grants while `faults` runs. Then stops the programs, and adds
    /// their calls to the history.
    ///
    /// # Errors
    /// If a program or its agent has exited by itself.
    pub async fn run_during(
        self,
        faults: impl AsyncFnOnce(&Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let users = Source::SINGLE_USE
            .map(|source| grants::replace_lost_grants(&self.world, &self.cli, source));
        tokio::select! {
            // The run goes on, because the calls are judged by the issuer's records at its end.
            injected = faults(&self) => injected.unwrap_or_else(|why| self.world.fail(why)),
            () = self.replace_keys() => {}
            _ = join_all(users) => {}
        }
        self.finish()
    }

    /// Cuts the connections between the agents and the replicas.
    pub fn cutter(&self) -> Arc<Cutter> {
        Arc::clone(&self.agent_cli.cutter)
    }

    /// Replaces the key until the future is dropped. Each command lists another gateway first.
    async fn replace_keys(&self) {
        let recorder = &self.world.recorder;
        for (number, first) in (1..).zip(self.world.members().cycle()) {
            let update = format!(
                "provider update api --credential OPENAI_API_KEY={}",
                api::key(number)
            );
            let asked = recorder.now();
            let problem = self.cli.run(Source::Key, first, &update).await.err();
            if problem.is_none() {
                self.api.note_stored(number);
            }

            recorder.note(Event::ProgramCall {
                client: COMMAND.to_owned(),
                source: Source::Key,
                asked,
                ended: recorder.now(),
                problem,
            });
            sleep(REPLACEMENT_PAUSE).await;
        }
    }

    fn finish(self) -> Result<(), Error> {
        let recorder = &self.world.recorder;
        for Program {
            source,
            mut agent,
            log,
        } in self.running
        {
            if let Some(status) = agent.exit() {
                return Err(format!("an agent has exited with {status}: {}", agent.tail()).into());
            }
            let calls = printed_calls(&log);
            let last_ends: BTreeMap<_, _> = calls
                .iter()
                .map(|call| (&call.client, call.ended_ms))
                .collect();
            for (client, ended_ms) in last_ends {
                let silence = Duration::from_nanos(
                    recorder
                        .now()
                        .saturating_sub(recorder.nanos_of_unix_ms(ended_ms)),
                );
                if silence > SILENCE_MAX {
                    self.world.fail(format!(
                        "a call of {client} {} hangs for {silence:?}",
                        source.name()
                    ));
                }
            }

            for call in calls {
                recorder.note(Event::ProgramCall {
                    client: call.client,
                    source,
                    asked: recorder.nanos_of_unix_ms(call.asked_ms),
                    ended: recorder.nanos_of_unix_ms(call.ended_ms),
                    problem: call.problem,
                });
            }
            agent.kill();
        }
        Ok(())
    }

    async fn register(&self, source: Source) -> Result<(), String> {
        if source == Source::Key {
            let create = format!(
                "provider create api --type openai --credential OPENAI_API_KEY={}",
                api::key(0)
            );
            self.cli.run(source, 0, &create).await?;
            self.api.note_stored(0);
        } else {
            grants::register(&self.world, &self.cli, source).await?;
        }

        let route = format!(
            "inference set --provider api --model m --protocol openai --no-check --url {}",
            self.api.url
        );
        self.cli.run(source, 0, &route).await?;

        let mut create = "sandbox create program".to_owned();
        let mut attach = "sandbox attach program api".to_owned();
        match source {
            Source::Connection => create += &format!(" --user {}", grants::USER),
            Source::Narrowing => attach += " --narrow scope=api --narrow by=grant",
            Source::Key | Source::Token | Source::Grant => {}
        }
        self.cli.run(source, 0, &create).await?;
        self.cli.run(source, 0, &attach).await
    }

    fn start_program(&mut self, source: Source, first: Place) -> Result<(), Error> {
        let here = Path::new(env!("CARGO_MANIFEST_DIR"));
        let sdk = here.join("../../sdk/python");
        let python = sdk.join("venv/bin/python");
        if !python.exists() {
            return Err(
                "the programs need Python packages: run `sdk/python/check --install`".into(),
            );
        }

        let mut command = self.agent_cli.command(source, first);
        command
            .args(["agent", "run", "--sandbox", "program", "--"])
            .args([
                &python,
                &here.join("program.py"),
                &self.world.settings.binary,
            ])
            .args([&self.cli.gateways(first), source.name(), &self.api.url])
            .args(
                self.defect
                    .map(|defect| format!("--defect={}", defect.name())),
            )
            .env("PYTHONPATH", sdk.join("src"));
        match source {
            Source::Connection => command.args(["--user", grants::USER]),
            // The other clients would read the parent's token.
            Source::Narrowing => command.arg("--only-agent"),
            Source::Key | Source::Token | Source::Grant => &mut command,
        };

        let name = format!("logs/program-{}-{first}.log", source.name());
        let log = self.world.settings.dir.join(name);
        let agent = spawn(command, log.clone());
        self.running.push(Program { source, agent, log });
        Ok(())
    }
}

/// The calls in the output of a program. The other lines are the agent's.
fn printed_calls(log: &Path) -> Vec<PrintedCall> {
    let output = std::fs::read_to_string(log).unwrap_or_default();
    output
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}
