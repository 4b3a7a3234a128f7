//! The exchange between the Evermint agent and the first process in an isolated command's sandbox.
//!
//! The sandbox has its own network namespace, so only a process inside can open the ports at which
//! the command expects the agent. That process is this program, in `enter`. It reads its
//! `Instructions`, opens the listeners, and passes them out over a Unix socket. When the agent
//! sends one byte as permission, it executes the command. If that fails, it sends one byte back.
//!
//! The command's variables travel in the file of instructions, so that none of them affects the
//! shell and bubblewrap, which run outside.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, IoSlice, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream as BlockingStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recv, recvmsg, sendmsg,
};
use rustix::process::Pid;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::{TcpListener, UnixListener, UnixStream};

use crate::claude_code::KeyApproval;
use crate::error::Error;
use crate::{Warn, failed, kernel};
use evermint_agent::{Agent, Signals};
use evermint_environment::files::PublicFiles;

/// The name of the file with the [`Instructions`].
const INSTRUCTIONS: &str = "instructions";

/// What the first process does before it becomes the command.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Instructions {
    pub(crate) variables: BTreeMap<String, String>,
    /// The symbolic links that the command must not be able to replace.
    pub(crate) pinned: Vec<PathBuf>,
    /// Files to create in the command's home, unless they exist.
    pub(crate) home_files: Vec<(PathBuf, String)>,
    pub(crate) key_approval: Option<KeyApproval>,
    /// The command line of the *connector*, a helper in the sandbox that connects to published
    /// ports for the agent. Empty if no port is published.
    pub(crate) connector: Vec<String>,
}

impl Instructions {
    pub(crate) fn write(&self, files: &PublicFiles) -> Result<(), Error> {
        let json = serde_json::to_vec(self).map_err(failed)?;
        files.write_with_mode(INSTRUCTIONS, &json, 0o600)?;
        Ok(())
    }
}

/// The path of a socket can have only 107 bytes, so it is named through its open directory.
fn socket_in(dir: &File) -> PathBuf {
    format!("/proc/self/fd/{}/socket", dir.as_raw_fd()).into()
}

/// Opens the agent's end of the Unix socket in `dir`.
pub(crate) fn listen(dir: &Path) -> io::Result<UnixListener> {
    UnixListener::bind(socket_in(&File::open(dir)?))
}

/// A sandbox whose first process waits for permission to become the command.
pub(crate) struct Waiting {
    /// The id of that process, as seen from the host.
    pub(crate) program: Pid,
    stream: UnixStream,
}

impl Waiting {
    /// Waits for the first process to connect. Also returns the `count` listeners that it has
    /// opened in the sandbox.
    pub(crate) async fn accept(
        socket: UnixListener,
        count: usize,
    ) -> io::Result<(Self, Vec<TcpListener>)> {
        let (stream, _) = socket.accept().await?;
        let program = stream
            .peer_cred()?
            .pid()
            .and_then(Pid::from_raw)
            .ok_or(io::ErrorKind::NotFound)?;

        let mut listeners = Vec::new();
        for _ in 0..count {
            listeners.push(TcpListener::from_std(
                receive_socket(&stream).await?.into(),
            )?);
        }
        Ok((Self { program, stream }, listeners))
    }

    /// Deletes the instructions and lets the command start. Returns the stream, whose other end the
    /// connector takes over.
    pub(crate) async fn start(mut self, dir: &Path) -> io::Result<UnixStream> {
        fs::remove_file(dir.join(INSTRUCTIONS))?;
        self.stream.write_u8(0).await?;
        Ok(self.stream)
    }
}

/// Receives one message of [`send_socket`]. Fails if it carries no socket.
pub(crate) async fn receive_socket(stream: &UnixStream) -> io::Result<OwnedFd> {
    let receive = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        recvmsg(
            stream,
            &mut [IoSliceMut::new(&mut [0])],
            &mut control,
            RecvFlags::empty(),
        )?;

        Ok(control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next(),
            _ => None,
        }))
    };

    let socket = stream
        .async_io(Interest::READABLE, receive)
        .await?
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    Ok(socket)
}

/// Passes a socket to the other process. `None` sends a message without one, which reports a
/// failure.
pub(crate) fn send_socket(
    stream: &BlockingStream,
    socket: Option<BorrowedFd<'_>>,
) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(socket.as_slice()));

    sendmsg(
        stream,
        &[IoSlice::new(&[0])],
        &mut control,
        SendFlags::empty(),
    )?;
    Ok(())
}

/// Runs in the sandbox: opens listeners at `addresses`, hands them to the agent whose files are in
/// `dir`, and replaces this process with `command`. Returns only if that fails.
pub fn enter(dir: &Path, addresses: &[SocketAddr], command: &[String], warn: Warn) -> Error {
    let [program, arguments @ ..] = command else {
        return failed("the command is empty");
    };

    // The command would inherit ignored signals, but handlers are reset to the default.
    let prepared = Signals::listen().and_then(|_| prepare(dir, addresses, warn));
    let (variables, stream) = match prepared {
        Ok(prepared) => prepared,
        Err(error) => return failed(error),
    };

    // A successful `exec` closes the stream, so the command never has it.
    let cause = Command::new(program).args(arguments).envs(variables).exec();
    send_socket(&stream, None).ok();
    Error::Agent(evermint_agent::Error::Command {
        command: program.clone(),
        cause,
    })
}

/// Whether [`enter`] has reported on `stream` that it could not execute the command. Call it after the
/// first process has ended.
pub(crate) fn has_failed_to_start(stream: &UnixStream) -> bool {
    recv(stream, &mut [0], RecvFlags::DONTWAIT).is_ok_and(|(received, _)| received > 0)
}

/// Carries out the instructions, drops all capabilities, hands over the listeners, and waits for
/// permission to start. Returns the command's variables, and the stream to the agent. Mounts and
/// capabilities belong to a thread, so the same thread has to execute the command.
fn prepare(
    dir: &Path,
    addresses: &[SocketAddr],
    warn: Warn,
) -> io::Result<(BTreeMap<String, String>, BlockingStream)> {
    let instructions: Instructions = serde_json::from_slice(&fs::read(dir.join(INSTRUCTIONS))?)?;

    for link in &instructions.pinned {
        kernel::pin(link)?;
    }
    kernel::drop_capabilities()?;

    for (path, content) in &instructions.home_files {
        // The user may have mounted their own file there.
        if let Ok(mut file) = File::create_new(path) {
            file.write_all(content.as_bytes())?;
        }
    }

    if let Some(Err(error)) = instructions.key_approval.as_ref().map(KeyApproval::write) {
        warn(&format!(
            "Claude Code may ask about its API key, because ~/.claude.json cannot be changed: {error}"
        ));
    }

    let mut stream = BlockingStream::connect(socket_in(&File::open(dir)?))?;
    for address in addresses {
        let listener = Agent::open_listener(*address).map_err(io::Error::other)?;
        send_socket(&stream, Some(listener.as_fd()))?;
    }
    stream.read_exact(&mut [0])?;

    if !instructions.connector.is_empty() {
        // The shell exits immediately, so that the command does not inherit a child that it never
        // started.
        Command::new("/bin/sh")
            .args(["-c", r#"exec 3<&0; "$@" <&3 &"#, "sh"])
            .args(&instructions.connector)
            .stdin(OwnedFd::from(stream.try_clone()?))
            .stdout(Stdio::null())
            .process_group(0)
            .status()?;
    }
    Ok((instructions.variables, stream))
}
