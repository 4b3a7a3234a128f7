//! The options of `evermint agent run --isolate`, and the hidden command `agent enter`, which runs
//! the helper processes of an isolated program. The isolation itself is in the crate
//! `evermint-isolation`.

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use evermint_isolation::{
    CloneName, Error, Finished, Home, Isolation, PublishedPort, clean_up, connect_published_ports,
    enter, pin,
};
use evermint_process::exit::advised;
use evermint_process::stdio::note;

use super::options::{AgentArgs, explained, remedy_for_command};
use crate::common::gateways::ClientArgs;
use crate::context;
use crate::personal::ReplicaDirectory;
use crate::provider::saved_command;

/// The command of [`EnterArgs`].
pub(super) const ENTRY: &[&str] = &["agent", "enter"];

#[derive(clap::Args, Debug)]
pub(super) struct IsolationArgs {
    /// Confine COMMAND to the current project. It gets your installed tools, an empty home and
    /// /tmp, and reaches the network only through the agent. Needs Linux and bubblewrap.
    #[arg(long)]
    isolate: bool,
    /// Let the isolated command work in a private clone of the project. When it exits, its commits
    /// and uncommitted changes are fetched into branches named isolated/…, and your checkout is
    /// unchanged. The clone is kept: give the same NAME again to continue in it. Without NAME, each
    /// run starts in a fresh clone.
    #[arg(long, requires = "isolate", value_name = "NAME")]
    clone: Option<Option<CloneName>>,
    /// Keep the isolated command's home directory between runs in this project. With --clone NAME,
    /// the clone gets its own copy of that home.
    #[arg(long, requires = "isolate", conflicts_with = "home")]
    keep_home: bool,
    /// Make a port of the isolated command reachable at 127.0.0.1 (repeatable).
    #[arg(long, requires = "isolate", value_delimiter = ',', value_parser = published_port, value_name = "[HOST_PORT:]PORT")]
    publish: Vec<PublishedPort>,
    /// Let the isolated command read this path (repeatable).
    #[arg(long, requires = "isolate", value_name = "PATH")]
    read: Vec<PathBuf>,
    /// Let the isolated command change this path, even a protected one such as .git (repeatable).
    #[arg(long, requires = "isolate", value_name = "PATH")]
    write: Vec<PathBuf>,
    /// Use this directory as the isolated command's home.
    #[arg(long, requires = "isolate", value_name = "DIR")]
    home: Option<PathBuf>,
    /// Pass this variable to the isolated command, with your value or with VALUE (repeatable).
    #[arg(long, requires = "isolate", value_parser = variable, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
}

#[derive(clap::Args, Debug)]
pub struct EnterArgs {
    /// The part that this process plays.
    #[arg(long, value_enum, default_value = "start")]
    step: Step,
    /// The agent's files.
    dir: PathBuf,
    /// The agent's addresses.
    addresses: Vec<SocketAddr>,
    /// The command and its arguments.
    #[arg(last = true)]
    command: Vec<String>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Step {
    Start,
    Connect,
    CleanUp,
    TryMount,
}

fn variable(text: &str) -> Result<String> {
    ensure!(
        !text.is_empty() && !text.starts_with('='),
        "must begin with a name"
    );
    Ok(text.to_owned())
}

fn published_port(text: &str) -> Result<PublishedPort> {
    let port = |text: &str| {
        let port = text.parse().map(NonZeroU16::get);
        port.context("expected a port such as 3000, or two such as 8080:3000")
    };

    let (host, sandbox) = text.split_once(':').unwrap_or((text, text));
    Ok(PublishedPort {
        host: port(host)?,
        sandbox: port(sandbox)?,
    })
}

pub(super) fn warn(text: &str) {
    note(&format!("warning: {text}"));
}

/// Adds the advice for an error of the agent. The other errors contain their own.
pub(super) fn with_advice(error: Error) -> anyhow::Error {
    match error {
        Error::Agent(error) => explained(error),
        Error::Isolation(_) => error.into(),
    }
}

/// Tells the user where the work from a clone is, and returns the command's exit status.
pub(super) fn report(finished: Finished) -> i32 {
    for branch in &finished.branches {
        note(&format!("the command's work is in the branch {branch}"));
    }
    if let Some(directions) = &finished.clone_directions {
        if finished.branches.is_empty() {
            note("no work was fetched from the clone");
        }
        note(directions);
    }
    finished.status
}

impl IsolationArgs {
    /// Converts the options to the settings of the isolation; `None` without --isolate.
    pub(super) fn plan(&self, client: &ClientArgs, agent: &AgentArgs) -> Option<Isolation> {
        if !self.isolate {
            return None;
        }
        warn_of_credentials_in_project(client);

        let variables = self
            .env
            .iter()
            .filter_map(|text| match text.split_once('=') {
                Some((name, value)) => Some((name.to_owned(), value.to_owned())),
                None => Some((text.clone(), std::env::var(text).ok()?)),
            });
        let home = match &self.home {
            Some(dir) => Home::Directory(dir.clone()),
            None if self.keep_home => self
                .clone
                .clone()
                .flatten()
                .map_or(Home::PerProject, Home::PerClone),
            None => Home::Temporary,
        };
        let personal = ReplicaDirectory::personal().map(|replica| replica.path);

        Some(Isolation {
            read: self.read.clone(),
            write: self.write.clone(),
            clone: self
                .clone
                .clone()
                .map(|name| name.unwrap_or_else(CloneName::random)),
            announce: Some(note),
            home,
            variables: variables.collect(),
            published: self.publish.clone(),
            hidden: self.own_secrets(client, agent),
            run_outside: saved_command::files_of_commands(),
            covered: personal.into_iter().chain(context::directory()).collect(),
        })
    }

    /// The paths of Evermint's credentials, keys and data on this machine, which the program must
    /// not see.
    fn own_secrets(&self, client: &ClientArgs, agent: &AgentArgs) -> Vec<PathBuf> {
        let mut secrets = context::login_files();
        secrets.extend(
            client
                .admin_token_file
                .iter()
                .chain(&client.client_key)
                .cloned(),
        );

        // `cluster init` usually creates the key and the data directory beside the admin token.
        let beside_credentials = secrets
            .iter()
            .filter_map(|file| file.parent())
            .map(ReplicaDirectory::at);
        let mounted = self
            .read
            .iter()
            .chain(&self.write)
            .map(PathBuf::as_path)
            .chain(Path::new("../..").ancestors());
        let replicas: Vec<_> = mounted
            .map(ReplicaDirectory::at)
            .filter(|replica| replica.data_dir().is_dir())
            .chain(beside_credentials)
            .chain(ReplicaDirectory::personal())
            .collect();
        secrets.extend(replicas.iter().flat_map(ReplicaDirectory::secrets));

        for (name, path) in std::env::vars_os() {
            let name = name.to_string_lossy();
            if name == "EVERMINT_CONFIG" {
                secrets.extend(crate::personal::secrets_named_in(Path::new(&path)));
            } else if name.starts_with("EVERMINT_")
                && (name.ends_with("_FILE") || name == "EVERMINT_DATA_DIR")
            {
                secrets.push(path.into());
            }
        }

        secrets.extend(agent.private_files().cloned());
        secrets.extend(context::prepared::secrets());
        secrets
    }
}

fn warn_of_credentials_in_project(client: &ClientArgs) {
    let here = std::env::current_dir().unwrap_or_default();
    for file in client.admin_token_file.iter().chain(&client.client_key) {
        if file
            .canonicalize()
            .is_ok_and(|path| path.starts_with(&here))
        {
            warn(&format!(
                "{} is hidden, but the command can read any other keys in its working directory",
                file.display()
            ));
        }
    }
}

impl EnterArgs {
    pub(super) fn run(self) -> Result<()> {
        match self.step {
            Step::Start => Err(
                match enter(&self.dir, &self.addresses, &self.command, warn) {
                    Error::Agent(
                        ref error @ evermint_agent::Error::Command {
                            ref command,
                            ref cause,
                        },
                    ) => {
                        let hidden =
                            "if --isolate hides the program or its files, add them with --read";
                        let advice = match remedy_for_command(command, cause) {
                            Some(remedy) => format!("{remedy}; {hidden}"),
                            None => hidden.to_owned(),
                        };
                        advised(error.to_string(), advice)
                    }
                    error => error.into(),
                },
            ),
            Step::Connect => {
                connect_published_ports().context("cannot forward the published ports")
            }
            Step::CleanUp => clean_up(&self.dir, warn)
                .context("cannot check the project after the agent was killed"),
            Step::TryMount => Ok(pin(&self.dir)?),
        }
    }
}
