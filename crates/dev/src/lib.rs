//! `evermint dev`: a demonstration on loopback. Three replicas keep tokens of a test issuer fresh
//! while a client calls a model with them, and the leader can be killed.
//!
//! The client holds no token itself: it calls through the agent, which adds the current one. With
//! `--for`, the run ends with a check that the kill did no harm. `docs/concepts/README.md` defines
//! the product's terms.

mod cluster;
mod keys;
mod model_calls;
mod results;
mod setup;
mod view;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use cluster::DemoCluster;
use evermint_cli::common::out;
use evermint_issuer::Running;
use evermint_process::duration::Time;
use evermint_process::stdio;
use evermint_process::stdio::note;
use evermint_process::stop::Stop;
use evermint_report::page::Style;
use evermint_server::settings::LOG_FILTER;
use futures::future::OptionFuture;
use keys::{Keyboard, Press};
use model_calls::ModelCalls;
use results::{Generations, Results};
use view::{DemoSnapshot, Events};

/// How often the view is updated.
const UPDATE: Duration = Duration::from_millis(100);
/// How long a killed replica stays down.
const DOWN: Duration = Duration::from_secs(3);
/// The shortest `--for`: two refreshes have to fit in after the kill.
const FOR_MIN: Time = Time::secs(30);
/// How long the last mints may take to be committed before the results are checked.
const SETTLE: Duration = Duration::from_secs(15);

const HELP: &str = "\
Everything runs in this process, on loopback: three replicas; an OAuth issuer whose access tokens \
last 15 seconds, and whose refresh tokens work once, or again within 30 seconds if the response was \
lost; a model API that accepts only live tokens; and an agent, through which a client calls that \
API four times a second. Data and log are in a temporary directory. It is deleted on exit, \
unless something went wrong.

In a terminal, k kills the leader and q quits. A killed replica starts again after 3 seconds. \
Without a terminal, each event is one line. SIGINT and SIGTERM stop the demonstration.

Examples:
  evermint dev
  evermint dev --for 30s
      Kills the leader after 10 seconds. The exit code is 0 if another replica took over, every
      credential was refreshed at least twice after the kill, no model call failed, and the issuer
      saw neither overlapping requests nor a forbidden reuse of a refresh token.";

#[allow(missing_docs, reason = "clap would show it as help")]
#[derive(clap::Args, Debug)]
#[command(after_help = HELP)]
pub struct DevArgs {
    /// Run for this time (at least 30s), kill the leader after a third of it, and check the
    /// results.
    #[arg(long = "for", env = "EVERMINT_DEV_FOR", value_name = "TIME")]
    duration: Option<Time>,
}

/// The end of a demonstration.
enum DemoOutcome {
    /// Everything worked as far as it was checked.
    Passed,
    /// The results show a problem.
    Failed,
    /// A key or a signal ended `--for` early.
    Interrupted,
}

/// Runs the demonstration until a key, a signal or the end of its time.
pub async fn run(args: DevArgs) -> Result<ExitCode> {
    if args.duration.is_some_and(|time| time < FOR_MIN) {
        note(&format!(
            "warning: the checks need {FOR_MIN}, so it runs for that time"
        ));
    }
    let duration = args.duration.map(|time| time.max(FOR_MIN));
    let temporary = tempfile::Builder::new()
        .prefix("evermint-dev-")
        .tempdir()
        .context("cannot create a temporary directory")?;
    let home = temporary.path();
    log_to_file(&home.join("dev.log"))?;
    let mut stop = Stop::new()?;
    note("starting three replicas, a test issuer and an agent …");
    let started = tokio::select! {
        started = Box::pin(Demo::start(home)) => started,
        signal = stop.wait() => return Err(anyhow!("stopped by {signal} while starting")),
    };
    let outcome = match started {
        Ok(mut demo) => {
            let outcome = Box::pin(demo.run(duration, &mut stop)).await;
            note("stopping …");
            tokio::select! {
                () = Box::pin(demo.shutdown()) => {}
                _ = stop.wait() => {}
            }
            outcome
        }
        Err(error) => Err(error),
    };
    if matches!(outcome, Ok(DemoOutcome::Failed) | Err(_)) {
        note(&format!(
            "data and dev.log are kept in {}",
            temporary.keep().display()
        ));
    }
    Ok(match outcome? {
        DemoOutcome::Passed => ExitCode::SUCCESS,
        DemoOutcome::Failed | DemoOutcome::Interrupted => ExitCode::FAILURE,
    })
}

/// The running demonstration.
struct Demo {
    cluster: DemoCluster,
    issuer: Running,
    /// The agent and its client.
    calls: ModelCalls,
    /// Commands for another terminal.
    commands: String,
    /// The state at the last update.
    snapshot: DemoSnapshot,
    events: Events,
    /// How many tokens each credential had got when a leader was killed for the first time.
    at_kill: Option<Generations>,
    kills: u64,
}

impl Demo {
    async fn start(home: &Path) -> Result<Self> {
        let events = Events::new();

        let cluster = DemoCluster::start(home).await?;
        let urls = cluster.urls();
        let issuer = setup::start(&urls).await?;
        let calls = ModelCalls::start(&urls, home.join("agent")).await?;
        let console = cluster.members[0].console();
        Ok(Self {
            cluster,
            issuer,
            calls,
            commands: setup::commands(home, &urls, &console)?,
            snapshot: DemoSnapshot::default(),
            events,
            at_kill: None,
            kills: 0,
        })
    }

    /// Updates the display, kills leaders and restarts them, until the user stops it or `duration`
    /// is over. Only in the second case are the results checked.
    async fn run(&mut self, duration: Option<Time>, stop: &mut Stop) -> Result<DemoOutcome> {
        let begin = Instant::now();
        let end = duration.map(|time| begin + time.get());
        let mut kill_at = duration.map(|time| begin + time.get() / 3);
        let is_terminal = Style::of_stdout().width.is_some();
        let mut keyboard = is_terminal.then(Keyboard::listen).flatten();
        stdio::write(&if is_terminal {
            "\x1b[2J".to_owned()
        } else {
            format!("{}\n", self.commands)
        })?;
        let mut updates = tokio::time::interval(UPDATE);
        loop {
            let key = OptionFuture::from(keyboard.as_mut().map(Keyboard::next));
            tokio::select! {
                _ = updates.tick() => {}
                Some(press) = key => match press {
                    Some(Press::Kill) => self.kill_leader().await,
                    Some(Press::Quit) | None => break,
                },
                _ = stop.wait() => break,
            }
            if kill_at.take_if(|at| *at <= Instant::now()).is_some() {
                self.kill_leader().await;
            }
            self.cluster.restart_killed(DOWN).await?;
            self.update();
            if is_terminal {
                self.draw()?;
            } else {
                stdio::write(&self.events.take())?;
            }
            if end.is_some_and(|end| end <= Instant::now()) {
                drop(keyboard);
                return self.check().await;
            }
        }
        Ok(match duration {
            None => DemoOutcome::Passed,
            Some(_) => {
                note("stopped before the end of --for: the results were not checked");
                DemoOutcome::Interrupted
            }
        })
    }

    async fn kill_leader(&mut self) {
        let generations = results::generations(self.cluster.state().as_deref());
        if let Some(killed) = self.cluster.kill_leader().await {
            self.kills += 1;
            self.at_kill.get_or_insert(generations);
            self.events
                .add(&format!("replica {killed}, the leader, was killed"));
        }
    }

    /// Takes a new snapshot and records what has changed since the last one.
    fn update(&mut self) {
        let now = DemoSnapshot::take(&self.cluster, self.calls.counts());
        for change in now.changes_since(&self.snapshot) {
            self.events.add(&change);
        }
        self.snapshot = now;
    }

    fn draw(&self) -> Result<()> {
        let snapshot = out::text(|page| self.snapshot.render(page));
        let size = rustix::termios::tcgetwinsize(std::io::stdout());
        let size = size.map_or((80, 24), |size| (size.ws_col.into(), size.ws_row.into()));
        let text = view::fit(&snapshot, &self.events, &self.commands, size);
        // Lines are overwritten in place, so that the screen does not flicker.
        let text = text.replace('\n', "\x1b[K\n");
        stdio::write(&format!("\x1b[H{text}\x1b[K\x1b[J"))
    }

    fn results(&self) -> Results {
        Results::new(
            self.cluster.state().as_deref(),
            &self.issuer.handle().history(),
            self.calls.counts(),
            self.at_kill.as_ref(),
            self.kills,
        )
    }

    /// Waits for the mints that have begun, then checks and shows the results.
    async fn check(&mut self) -> Result<DemoOutcome> {
        self.cluster.restart_killed(Duration::ZERO).await?;
        let deadline = Instant::now() + SETTLE;
        let mut results = self.results();
        while !results.are_settled() && Instant::now() < deadline {
            tokio::time::sleep(UPDATE).await;
            results = self.results();
        }
        stdio::write(&format!("\n{}", out::text(|page| results.render(page))))?;
        Ok(if results.problems().is_empty() {
            DemoOutcome::Passed
        } else {
            DemoOutcome::Failed
        })
    }

    async fn shutdown(self) {
        self.calls.shutdown().await;
        self.cluster.shutdown().await;
        self.issuer.shutdown().await;
    }
}

fn log_to_file(path: &Path) -> Result<()> {
    let file =
        std::fs::File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
    tracing_subscriber::fmt()
        .with_env_filter(LOG_FILTER)
        .with_ansi(false)
        .with_writer(Mutex::new(file))
        .try_init()
        .map_err(|error| anyhow!("cannot set up logging: {error}"))
}
