//! Users' programs, which show whether the real clients survive what the cluster survives.
//!
//! Each is `program.py` under `evermint agent run`. Some use a key that the command line keeps
//! replacing, and one uses a token that the cluster refreshes.

mod api;
mod forward;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use evermint_harness::Process;
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::api::Api;
use crate::error::Error;
use crate::history::{COMMAND, Event, Place};
use crate::issuer_proxy::IssuerProxies;
use crate::spawn::spawn;
use crate::world::World;

/// The workspace whose provider has the key.
const WITH_KEY: &str = "with-key";
/// The workspace whose provider has the token.
const WITH_TOKEN: &str = "with-token";

/// Pause between two replacements of the key.
const REPLACEMENT_PAUSE: Duration = Duration::from_secs(2);
/// Time for a program's first call.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The running programs and their API.
pub struct Programs {
    world: Arc<World>,
    api: Arc<Api>,
    issuer_proxies: IssuerProxies,
    /// The URL of each member.
    urls: Vec<String>,
    _forwarders: JoinSet<()>,
    /// Each agent with the file of its output.
    agents: Vec<(Process, PathBuf)>,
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
    pub async fn start(world: &Arc<World>) -> Result<Self, Error> {
        let api = Api::start()
            .await
            .map_err(|e| Error::context("the API", e))?;

        let mut forwarders = JoinSet::new();
        let mut urls = Vec::new();
        for place in world.members() {
            let address = forward::to(world.net.api(place), &mut forwarders)
                .await
                .map_err(|e| Error::context("a forwarder", e))?;
            urls.push(format!("http://{address}"));
        }

        let mut programs = Self {
            urls,
            _forwarders: forwarders,
            issuer_proxies: IssuerProxies::to(
                api.issuer.address(),
                &world.net,
                world.places.len(),
            )?,
            world: Arc::clone(world),
            api,
            agents: Vec::new(),
        };
        programs.register().await?;

        for first in world.members() {
            programs.start_program(WITH_KEY, first)?;
        }
        programs.start_program(WITH_TOKEN, 0)?;

        for (agent, log) in &programs.agents {
            let has_called = || async { printed_calls(log).pop().ok_or_else(|| agent.tail()) };
            world
                .until("a program's first call", START_TIMEOUT, has_called)
                .await?;
        }
        Ok(programs)
    }

    /// Replaces the key until the future is dropped. Each command lists another gateway first.
    pub async fn replace_keys(&self) {
        let recorder = &self.world.recorder;
        for (number, first) in (1..).zip(self.world.members().cycle()) {
            let update = format!(
                "provider update api --credential OPENAI_API_KEY={}",
                api::key(number)
            );
            let asked = recorder.now();
            let problem = self.run(WITH_KEY, first, &update).await.err();
            if problem.is_none() {
                self.api.note_stored(number);
            }

            recorder.note(Event::ProgramCall {
                client: COMMAND.to_owned(),
                asked,
                ended: recorder.now(),
                problem,
            });
            sleep(REPLACEMENT_PAUSE).await;
        }
    }

    /// Stops the programs, and adds their calls to the history.
    ///
    /// # Errors
    /// If a program or its agent has exited by itself.
    pub fn finish(self) -> Result<(), Error> {
        let recorder = &self.world.recorder;
        for (mut agent, log) in self.agents {
            if let Some(status) = agent.exit() {
                return Err(format!("an agent has exited with {status}: {}", agent.tail()).into());
            }
            for call in printed_calls(&log) {
                recorder.note(Event::ProgramCall {
                    client: call.client,
                    asked: recorder.nanos_of_unix_ms(call.asked_ms),
                    ended: recorder.nanos_of_unix_ms(call.ended_ms),
                    problem: call.problem,
                });
            }
            agent.kill();
        }
        Ok(())
    }

    async fn register(&self) -> Result<(), String> {
        let with_key = format!(
            "provider create api --type openai --credential OPENAI_API_KEY={}",
            api::key(0)
        );
        self.run(WITH_KEY, 0, &with_key).await?;
        self.api.note_stored(0);

        // Client credentials can always be sent again, so no fault can destroy this grant.
        let grant = self.api.issuer.grant("program").await;
        let with_token = format!(
            "provider create api --type generic-oauth2 --credential-key API_TOKEN --token-url {} \
             --config client_id={} --credential client_secret={}",
            self.issuer_proxies.token_url(),
            grant.client,
            grant.secret
        );
        self.run(WITH_TOKEN, 0, &with_token).await?;

        let route = format!(
            "inference set --provider api --model m --protocol openai --no-check --url {}",
            self.api.url
        );
        for workspace in [WITH_KEY, WITH_TOKEN] {
            self.run(workspace, 0, &route).await?;
            self.run(workspace, 0, "sandbox create program --provider api")
                .await?;
        }
        Ok(())
    }

    fn start_program(&mut self, workspace: &str, first: Place) -> Result<(), Error> {
        let here = Path::new(env!("CARGO_MANIFEST_DIR"));
        let sdk = here.join("../../sdk/python");
        let python = sdk.join("venv/bin/python");
        if !python.exists() {
            return Err(
                "the programs need Python packages: run `sdk/python/check --install`".into(),
            );
        }

        let mut command = self.command(workspace, first);
        command
            .args(["agent", "run", "--sandbox", "program", "--"])
            .args([
                &python,
                &here.join("program.py"),
                &self.world.settings.binary,
            ])
            .args([&self.gateways(first), workspace, &self.api.url])
            .env("PYTHONPATH", sdk.join("src"));

        let log = self
            .world
            .settings
            .dir
            .join(format!("logs/program-{workspace}-{first}.log"));
        self.agents.push((spawn(command, log.clone()), log));
        Ok(())
    }

    /// Runs a command whose arguments contain no spaces. The error is its message.
    async fn run(&self, workspace: &str, first: Place, arguments: &str) -> Result<(), String> {
        let mut command = tokio::process::Command::from(self.command(workspace, first));
        let output = command
            .args(arguments.split(' '))
            .kill_on_drop(true)
            .output()
            .await;
        let output = output.map_err(|error| error.to_string())?;
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    }

    fn command(&self, workspace: &str, first: Place) -> Command {
        let settings = &self.world.settings;
        let mut command = Command::new(&settings.binary);
        command
            .env_clear()
            .env("HOME", &settings.dir)
            .env("TMPDIR", &settings.dir);
        command.args(["--gateway", &self.gateways(first), "--workspace", workspace]);
        command
    }

    /// The URLs of the members, starting with `first`.
    fn gateways(&self, first: Place) -> String {
        let mut urls = self.urls.clone();
        urls.rotate_left(first);
        urls.join(",")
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
