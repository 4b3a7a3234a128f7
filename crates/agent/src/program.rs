//! Runs a command under the agent, forwards signals to it, and returns its exit status.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use evermint_environment::log_changes;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpgrp, kill_process, wait};
use rustix::termios::tcgetpgrp;
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::mpsc;

use crate::error::Error;
use crate::system;
use crate::telemetry::names;

/// Prefix of the agent's own settings, such as the path of the sandbox's token.
const OWN_PREFIX: &str = "EVERMINT_";

/// Forwarded signals, and whether a terminal also sends them to the command.
const PASSED_ON: [(Signal, bool); 7] = [
    (Signal::TERM, false),
    (Signal::HUP, false),
    (Signal::USR1, false),
    (Signal::USR2, false),
    // A terminal sends these to the whole process group, which includes the command.
    (Signal::INT, true),
    (Signal::QUIT, true),
    (Signal::WINCH, true),
];

/// The exit status is this plus the number of the signal that ended the command, as in a shell.
const SIGNALLED: i32 = 128;

/// Receives signals for a command, from before it starts.
pub struct Signals {
    /// Each signal of `PASSED_ON` that arrives, with its flag.
    received: mpsc::Receiver<(Signal, bool)>,
    /// SIGCHLD.
    child: unix::Signal,
    /// Whether this process got SIGINT, and whether that ended the command.
    got_interrupt: bool,
    ended_by_interrupt: bool,
}

impl Signals {
    /// Starts to receive signals. They no longer end this process.
    ///
    /// # Errors
    /// If the operating system refuses.
    pub fn listen() -> std::io::Result<Self> {
        let (sender, received) = mpsc::channel(16);
        for (signal, by_terminal) in PASSED_ON {
            let mut stream = unix::signal(SignalKind::from_raw(signal.as_raw()))?;
            let sender = sender.clone();
            tokio::spawn(async move {
                while stream.recv().await.is_some() {
                    if sender.send((signal, by_terminal)).await.is_err() {
                        return;
                    }
                }
            });
        }
        let child = unix::signal(SignalKind::child())?;
        Ok(Self {
            received,
            child,
            got_interrupt: false,
            ended_by_interrupt: false,
        })
    }

    /// Waits for a signal that ends the process, before a command runs. Returns the exit status for
    /// it.
    pub async fn ended(&mut self) -> i32 {
        while let Some((signal, _)) = self.received.recv().await {
            if ![Signal::WINCH, Signal::USR1, Signal::USR2].contains(&signal) {
                self.got_interrupt = signal == Signal::INT;
                self.ended_by_interrupt = self.got_interrupt;
                return SIGNALLED + signal.as_raw();
            }
        }
        std::future::pending().await
    }

    /// Forwards signals to `program` until `child` exits, and returns the exit status. Reaps all
    /// other children too.
    ///
    /// Both are the same process, unless the command is isolated: `child` is then bubblewrap, and
    /// `program` is the command inside it.
    pub async fn supervise(&mut self, child: Pid, program: Pid) -> i32 {
        loop {
            // One signal may stand for several ended children.
            if let Some(ended) = reap(child) {
                let signalled = ended.terminating_signal().map(|signal| SIGNALLED + signal);
                let status = ended.exit_status().or(signalled).unwrap_or(1);
                // bubblewrap reports a signal as an exit status.
                self.ended_by_interrupt = status == SIGNALLED + Signal::INT.as_raw()
                    && (signalled.is_some() || child != program);
                return status;
            }
            let (signal, by_terminal) = tokio::select! {
                _ = self.child.recv() => continue,
                Some(received) = self.received.recv() => received,
            };
            self.got_interrupt |= signal == Signal::INT;
            if !(by_terminal && is_in_foreground()) {
                tracing::debug!({ names::SIGNAL } = ?signal, "forwarded signal");
                // The command may have ended in the meantime.
                let _ = kill_process(program, signal);
            }
        }
    }

    /// Waits until `child` has exited, without forwarding signals.
    pub async fn wait_for_exit(&mut self, child: Pid) {
        while reap(child).is_none() {
            self.child.recv().await;
        }
    }

    /// If Ctrl-C has ended the command, ends this process by SIGINT too. A calling shell aborts its
    /// script only then, and not after an exit status of 130.
    pub fn pass_on_interrupt(mut self) {
        let mut unread = std::iter::from_fn(|| self.received.try_recv().ok());
        if self.ended_by_interrupt
            && (self.got_interrupt || unread.any(|(signal, _)| signal == Signal::INT))
        {
            // tokio's signal handler cannot be removed, but `exec` resets it. If this fails, the
            // exit status has to do.
            let _ = Command::new("/bin/sh")
                .args(["-c", "kill -INT $$; exit 130"])
                .env_clear()
                .exec();
        }
    }
}

/// Runs a command with `variables` in its environment, and without `removed` and the agent's own
/// settings. Returns its exit status, or 128 plus the number of the signal that ended it.
///
/// This process becomes the parent of processes that the command leaves behind, and reaps them. It
/// must have no other children.
///
/// # Errors
/// [`Error::Command`] if it cannot be started.
pub async fn run(
    command: &[String],
    variables: &BTreeMap<String, String>,
    removed: &BTreeSet<String>,
    signals: &mut Signals,
) -> Result<i32, Error> {
    let [program, arguments @ ..] = command else {
        return Err(Error::setting("command", "must not be empty"));
    };
    system::adopt_orphans();
    let mut child = Command::new(program);
    child.args(arguments).arg0(program);
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(OWN_PREFIX.as_bytes()) {
            child.env_remove(name);
        }
    }
    for name in removed {
        child.env_remove(name);
    }
    child.envs(variables);
    log_changes(variables, |name| {
        !name.starts_with(OWN_PREFIX) && !removed.contains(name)
    });

    let child = child.spawn().map_err(|cause| Error::Command {
        command: program.clone(),
        cause,
    })?;
    let pid = Pid::from_child(&child);
    Ok(signals.supervise(pid, pid).await)
}

/// Reaps all ended children. Returns the status of `awaited` if it is among them.
fn reap(awaited: Pid) -> Option<WaitStatus> {
    let mut found = None;
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) if pid == awaited => found = Some(status),
            Ok(Some(_)) | Err(Errno::INTR) => {}
            Ok(None) | Err(_) => return found,
        }
    }
}

/// Whether the terminal sends its signals to this process group, and so to the command.
fn is_in_foreground() -> bool {
    let terminal = std::fs::File::open("/dev/tty");
    terminal.is_ok_and(|tty| tcgetpgrp(tty).is_ok_and(|group| group == getpgrp()))
}
