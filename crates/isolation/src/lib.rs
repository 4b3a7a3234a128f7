//! Implements `evermint agent run --isolate`: runs an untrusted *command*, such as a coding agent,
//! in Linux namespaces of its own, with bubblewrap. In this crate, *sandbox* means those
//! namespaces. The Evermint agent stays outside them and adds tokens to the command's requests.
//! `docs/concepts/README.md` defines the product's other terms.
//!
//! `plan` decides what the command sees, and `guard` protects the files that would run outside the
//! sandbox later. `clone` gives the command a private clone instead of the user's checkout.
//!
//! The sandbox's network has only a loopback interface. This program runs there first: it opens the
//! agent's ports, hands them to the agent (`handover`), and becomes the command. So the command
//! gets the same proxy settings as without isolation, and its requests pass through no extra relay.

mod browser;
mod bubblewrap;
mod claude_code;
mod clone;
mod error;
mod git;
mod guard;
mod handover;
mod home;
mod installers;
#[cfg_attr(not(target_os = "linux"), path = "unsupported.rs")]
mod kernel;
mod mounts;
mod paths;
mod plan;
mod pnpm;
mod ports;
mod project;
mod run_outside;
mod tools;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use bubblewrap::{Unavailable, check_isolation};
use clone::PrivateClone;
pub use clone::store::{CloneName, InvalidCloneName};
use guard::Guard;
use guard::standby::Standby;
pub use guard::standby::clean_up;
use handover::Waiting;
pub use handover::enter;
pub use home::Home;
pub use kernel::pin;
use plan::Plan;
pub use ports::{PublishedPort, connect_published_ports};
pub use run_outside::is_in_current_project;
use rustix::process::Pid;
use tokio::sync::Mutex;

pub use error::Error;
use evermint_agent::{Agent, Signals};
use evermint_environment::files::PublicFiles;

/// How often the repositories are searched for worktrees that the user has added.
const WORKTREE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Shows a warning to the user. It is never called while the command may be drawing on the
/// terminal.
pub type Warn = fn(&str);

/// What an isolated command gets in addition to its project, the system and the installed tools.
#[derive(Clone, Default)]
pub struct Isolation {
    /// Paths that it can read.
    pub read: Vec<PathBuf>,
    /// Paths that it can change.
    pub write: Vec<PathBuf>,
    /// The private clone in which it works instead of the checkout. It is created if necessary.
    pub clone: Option<CloneName>,
    /// Tells the user, before the command starts, what that clone contains.
    pub announce: Option<fn(&str)>,
    /// Where its home directory is stored.
    pub home: Home,
    /// Additional environment variables.
    pub variables: BTreeMap<String, String>,
    /// Its ports that the user can connect to.
    pub published: Vec<PublishedPort>,
    /// Files and directories that it cannot read, whatever else is mounted.
    pub hidden: Vec<PathBuf>,
    /// Directories that appear empty, except for paths inside them that are mounted explicitly.
    pub covered: Vec<PathBuf>,
    /// Files and directories that the replica runs code from, each with the file that says so. The
    /// command is not started if it could change one.
    pub run_outside: Vec<(PathBuf, PathBuf)>,
}

/// The result of an isolated command.
pub struct Finished {
    /// Its exit status, or 128 plus the number of the signal that ended it.
    pub status: i32,
    /// False if it could not be executed. The sandbox has then printed the cause.
    pub has_started: bool,
    /// The branches in the user's repository with the commits from its clone.
    pub branches: Vec<String>,
    /// Tells the user where the clone is, and how to continue in it or delete it.
    pub clone_directions: Option<String>,
}

impl Isolation {
    /// Like [`run`](evermint_agent::run()), but in a sandbox.
    ///
    /// `entry` are the arguments that make this program call [`enter`]. With `--step=connect` after
    /// them it has to call [`connect_published_ports`], and with `--step=clean-up` it has to call
    /// [`clean_up`]. With `--step=try-mount` it has to call [`pin`].
    ///
    /// # Errors
    /// If the sandbox cannot be set up. The command has not run then.
    pub async fn run(
        &self,
        agent: &Agent,
        entry: &[&str],
        command: &[String],
        signals: &mut Signals,
        warn: Warn,
    ) -> Result<Finished, Error> {
        let mut published = Vec::new();
        for port in &self.published {
            published.push((port.listen().await?, port.sandbox));
        }

        // This run's private directory. The command sees only the subdirectory `public`, and what
        // is mounted from it explicitly.
        let scratch = home::private_directory("evermint-files-", &std::env::temp_dir())?;
        let files = PublicFiles::create(&scratch.path().join("public"))?;
        let Plan {
            mut launch,
            guard,
            clone,
            clone_lock,
            temporary_home,
        } = Plan::new(self, agent, &files, entry, command, warn)?;
        if let (Some(clone), Some(announce)) = (&clone, self.announce) {
            announce(&clone.introduction());
        }
        let clone_directions = clone.as_ref().map(PrivateClone::directions);

        // The first process in the sandbox opens a listener for each of these addresses: the
        // agent's two, and the allowed services of the host.
        let services = agent
            .local_services()
            .map(|service| (service.address(), service));
        let services = BTreeMap::from_iter(services);
        let own = [agent.address(), agent.local_address()];
        launch
            .args(own.iter().chain(services.keys()).map(ToString::to_string))
            .arg("--")
            .args(command);

        let socket = handover::listen(&files.dir).map_err(failed)?;
        let child = Pid::from_child(&launch.spawn().map_err(failed)?);
        let (sandbox, listeners) = tokio::select! {
            biased;
            accepted = Waiting::accept(socket, own.len() + services.len()) => {
                accepted.map_err(failed)?
            }
            () = signals.wait_for_exit(child) => {
                return Err(failed(Unavailable::after_failure("see the message above")));
            }
        };

        // The standby checks the project even if the agent is killed, so it has to be in place
        // before the command starts.
        let program = sandbox.program;
        let standby = Standby::start(
            &guard,
            clone_directions.as_deref(),
            clone_lock.as_ref(),
            program,
            scratch.path(),
            entry,
            warn,
        )
        .map_err(failed)?;
        // From here on, the check at the end decides whether the home is deleted.
        let _ = temporary_home.map(tempfile::TempDir::keep);
        let connector = Arc::new(Mutex::new(sandbox.start(&files.dir).await.map_err(failed)?));

        let mut listeners = listeners.into_iter();
        let (Some(proxy), Some(local)) = (listeners.next(), listeners.next()) else {
            unreachable!("the sandbox has sent a listener for each address");
        };
        agent.serve_namespace(proxy, local);

        let outgoing = services.into_values().zip(listeners);
        let _relays = ports::start_relays(agent, outgoing, published, &connector);

        let status = supervise_guarded(child, program, signals, &guard).await;
        // A relay holds the lock only while a command that has started gets a connection.
        let has_failed = connector
            .try_lock()
            .is_ok_and(|stream| handover::has_failed_to_start(&stream));
        standby.finish(guard, warn);
        let branches = clone.map_or_else(Vec::new, |clone| clone.fetch_back(warn));
        Ok(Finished {
            status,
            has_started: !has_failed,
            branches,
            clone_directions,
        })
    }
}

/// Waits for the command, and returns its exit status. Meanwhile, it keeps the command from pruning
/// worktrees that the user adds.
async fn supervise_guarded(child: Pid, program: Pid, signals: &mut Signals, guard: &Guard) -> i32 {
    let mut running = std::pin::pin!(signals.supervise(child, program));
    loop {
        match tokio::time::timeout(WORKTREE_CHECK_INTERVAL, &mut running).await {
            Ok(status) => return status,
            Err(_) => guard.lock_new_worktrees(),
        }
    }
}

fn failed(cause: impl ToString) -> Error {
    Error::Isolation(cause.to_string())
}
