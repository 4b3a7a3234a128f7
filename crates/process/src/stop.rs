//! The signals that stop a process.

use anyhow::{Context, Result};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signals that stop a process.
pub struct Stop {
    terminate: Signal,
    interrupt: Signal,
}

impl Stop {
    /// Starts to listen for the signals.
    pub fn new() -> Result<Self> {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    /// Like [`new`](Self::new), and SIGHUP no longer ends the process. Tools such as logrotate send
    /// it to ask for a reload, which no service of Evermint needs.
    pub fn for_service() -> Result<Self> {
        // The handler stays when its stream is dropped. Unlike an ignored signal, it is not passed
        // on to the commands that the process runs.
        drop(signal(SignalKind::hangup()).context("cannot listen for signals")?);
        Self::new()
    }

    /// Waits for the next signal and returns its name.
    pub async fn wait(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
