//! The command line, with the list of all replicas.

use std::process::Command;
use std::sync::Arc;

use evermint_failpoint::{Defect, PLANTED};
use tokio::task::JoinSet;

use super::forward::{self, Cutter};
use crate::error::Error;
use crate::history::{Place, Source};
use crate::world::World;

pub(super) struct CommandLine {
    world: Arc<World>,
    defect: Option<Defect>,
    /// The URL of each member.
    urls: Vec<String>,
    pub(super) cutter: Arc<Cutter>,
    _forwarders: JoinSet<()>,
}

impl CommandLine {
    pub(super) async fn new(world: &Arc<World>, defect: Option<Defect>) -> Result<Self, Error> {
        let cutter = Arc::default();
        let mut forwarders = JoinSet::new();
        let mut urls = Vec::new();
        for place in world.members() {
            let address = forward::to(world.net.api(place), Arc::clone(&cutter), &mut forwarders)
                .await
                .map_err(|e| Error::context("a forwarder", e))?;
            urls.push(format!("http://{address}"));
        }
        Ok(Self {
            world: Arc::clone(world),
            defect,
            urls,
            cutter,
            _forwarders: forwarders,
        })
    }

    /// Runs a command whose arguments contain no spaces. The error is its message.
    pub(super) async fn run(
        &self,
        source: Source,
        first: Place,
        arguments: &str,
    ) -> Result<(), String> {
        let mut command = tokio::process::Command::from(self.command(source, first));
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

    /// The beginning of a command in the workspace of `source`.
    pub(super) fn command(&self, source: Source, first: Place) -> Command {
        let settings = &self.world.settings;
        let mut command = Command::new(&settings.binary);
        command
            .env_clear()
            .env("HOME", &settings.dir)
            .env("TMPDIR", &settings.dir)
            .envs(self.defect.map(|defect| (PLANTED, defect.name())));
        command.args([
            "--gateway",
            &self.gateways(first),
            "--workspace",
            source.name(),
        ]);
        command
    }

    /// The URLs of the members, starting with `first`.
    pub(super) fn gateways(&self, first: Place) -> String {
        let mut urls = self.urls.clone();
        urls.rotate_left(first);
        urls.join(",")
    }
}
