//! A *place*: the slot for one replica, with its addresses, its directory, and its process if one
//! runs. Faults kill, pause and restart the process, and the place records each start and exit in
//! the history.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use evermint_harness::Process;
use evermint_harness::launch::{self, ReplicaConfig};
use rustix::process::Signal;

use crate::history::{Event, Place, Recorder};
use crate::net::Network;
use crate::settings::{Settings, times};
use crate::spawn::spawn;

/// Retained audit records: more than any run creates.
pub const AUDIT_RETENTION: u64 = 1_000_000;

/// The files and the process of one place.
#[derive(Debug)]
pub struct ReplicaHost {
    /// Its number.
    pub place: Place,
    /// Data directory of the replica. Another file system may be mounted there.
    pub data_dir: PathBuf,
    config: PathBuf,
    log: PathBuf,
    binary: PathBuf,
    process: Mutex<Option<Process>>,
    /// Environment variables of the next process, in addition to those of the harness.
    env: Mutex<BTreeMap<OsString, OsString>>,
    /// Libraries to preload.
    preload: Mutex<Vec<PathBuf>>,
    /// Whether clients may expect an answer: the process runs and is not paused.
    up: AtomicBool,
    /// Whether the process may end by itself because of the current fault.
    may_end: AtomicBool,
    /// Whether the process was sent SIGKILL and has not been started since.
    killed: AtomicBool,
    /// The last reported Raft id; 0 if there was none.
    id: AtomicU64,
    /// Process id of the newest process.
    pid: AtomicU32,
    recorder: Arc<Recorder>,
}

impl ReplicaHost {
    /// Creates a place in the directory of a run, without a process.
    pub fn new(settings: &Settings, place: Place, recorder: &Arc<Recorder>) -> Self {
        let dir = &settings.dir;
        Self {
            place,
            data_dir: dir.join(format!("replica-{place}")),
            config: dir.join(format!("replica-{place}.toml")),
            log: dir.join("logs").join(format!("replica-{place}.log")),
            binary: settings.binary.clone(),
            process: Mutex::default(),
            env: Mutex::default(),
            preload: Mutex::default(),
            up: AtomicBool::new(false),
            may_end: AtomicBool::new(false),
            killed: AtomicBool::new(false),
            id: AtomicU64::new(0),
            pid: AtomicU32::new(0),
            recorder: Arc::clone(recorder),
        }
    }

    /// Writes the configuration file; `members` bootstrap the cluster together.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn configure(&self, net: &Network, members: &[Place]) -> std::io::Result<()> {
        let listen = [
            net.api(self.place).to_string(),
            net.peer_listen(self.place).to_string(),
            "127.0.0.1:0".to_owned(),
        ];
        let others = members.iter().filter(|other| **other != self.place);
        ReplicaConfig::new(&self.data_dir, &self.config.with_file_name("kek"), listen)
            .founders(others.map(|other| net.peer(*other)))
            .set("bootstrap_expect", members.len())
            .quick_mints(times::TICKET_TTL, times::TICKET_MARGIN, times::DOUBT_WAIT)
            .set("insecure_network", true)
            .time("max_staleness", times::MAX_STALENESS)
            .set("peer.advertise", net.peer(self.place).to_string())
            .set("login.public_url", crate::users::PUBLIC_URL)
            .set("raft.election", "400ms")
            .set("raft.lost_after", "2s")
            .set("raft.stable_after", "1s")
            .set("store.log_kib", 512)
            .set("cluster.backoff_cap", "3s")
            .set("cluster.audit_retention", AUDIT_RETENTION)
            .set("cluster.audit_routine_retention", AUDIT_RETENTION)
            .set("log.filter", "info,openraft=off,ractor=warn")
            .write(&self.config)
    }

    /// Starts the process with the existing data directory. Does nothing if it runs.
    pub fn start(&self, net: &Network) {
        let mut process = self.process();
        if process.is_some() {
            return;
        }
        // The kernel kills the replicas if the harness is killed.
        let mut command_line: Vec<OsString> =
            ["setpriv", "--pdeathsig", "KILL"].map(Into::into).into();
        command_line.extend(net.enter(self.place));
        command_line.push("env".into());
        for (name, value) in &*lock(&self.env) {
            let mut word = name.clone();
            word.push("=");
            word.push(value);
            command_line.push(word);
        }

        let preload = lock(&self.preload);
        if !preload.is_empty() {
            let paths: Vec<_> = preload.iter().map(|p| p.display().to_string()).collect();
            command_line.push(format!("LD_PRELOAD={}", paths.join(":")).into());
        }
        command_line.push(self.binary.clone().into());
        let mut command = Command::new(&command_line[0]);
        launch::serve(command.args(&command_line[1..]), &self.config);

        let started = spawn(command, self.log.clone());
        let pid = started.id();
        self.pid.store(pid, Ordering::Relaxed);
        if let Network::Proxies(net) = net {
            net.runs(self.place, pid);
        }
        *process = Some(started);
        self.killed.store(false, Ordering::Relaxed);
        self.up.store(true, Ordering::Relaxed);
        self.recorder.note(Event::ReplicaStarts {
            replica: self.place,
            pid,
        });
    }

    /// Kills the process with SIGKILL. Returns whether there was one.
    pub fn kill(&self) -> bool {
        self.up.store(false, Ordering::Relaxed);
        let Some(mut process) = self.process().take() else {
            return false;
        };
        let killed = self.killed.load(Ordering::Relaxed);
        let own_exit = process.exit().filter(|_| !killed);
        process.kill();
        self.ended(own_exit, "SIGKILL");
        own_exit.is_none()
    }

    /// Ends the process with SIGTERM and waits for its exit. Blocks.
    pub fn terminate(&self, bound: std::time::Duration) -> bool {
        self.up.store(false, Ordering::Relaxed);
        let Some(mut process) = self.process().take() else {
            return false;
        };
        let own_exit = process.exit();
        if own_exit.is_none() {
            let status = process.terminate(bound);
            self.ended(None, &format!("SIGTERM: {status}"));
        } else {
            self.ended(own_exit, "");
        }
        own_exit.is_none()
    }

    /// Stops the process with SIGSTOP; its sockets stay open.
    pub fn pause(&self) -> bool {
        self.up.store(false, Ordering::Relaxed);
        self.process().as_ref().map(Process::pause).is_some()
    }

    /// Resumes the process with SIGCONT.
    pub fn resume(&self) {
        let process = self.process();
        if let Some(process) = process.as_ref() {
            process.resume();
            self.up.store(true, Ordering::Relaxed);
        }
    }

    /// Sends SIGKILL to the process without waiting for its exit; [`kill`](Self::kill) waits.
    pub fn send_kill(&self) {
        if let Some(process) = self.process().as_ref() {
            self.killed.store(true, Ordering::Relaxed);
            process.signal(Signal::KILL);
        }
    }

    /// Returns the exit status if the process has ended by itself, and forgets the process.
    pub fn reap(&self) -> Option<String> {
        let mut slot = self.process();
        if self.killed.load(Ordering::Relaxed) {
            return None;
        }
        let status = slot.as_mut()?.exit()?;
        *slot = None;
        drop(slot);
        self.up.store(false, Ordering::Relaxed);
        self.ended(Some(status), "");
        Some(status.to_string())
    }

    /// Records the end of the process. `own_exit` is its status if it exited by itself, and `how`
    /// describes the signal otherwise.
    fn ended(&self, own_exit: Option<std::process::ExitStatus>, how: &str) {
        crate::nemesis::clock::remove_faketime_file(self.pid.load(Ordering::Relaxed));
        self.recorder.note(Event::ReplicaEnds {
            replica: self.place,
            expected: own_exit.is_none() || self.may_end.load(Ordering::Relaxed),
            how: own_exit.map_or(how.to_owned(), |status| status.to_string()),
        });
    }

    /// Sets whether the process may end by itself without a failure of the run.
    pub fn may_end(&self, may: bool) {
        self.may_end.store(may, Ordering::Relaxed);
    }

    /// Its process id, if it runs.
    pub fn pid(&self) -> Option<u32> {
        self.process().as_ref().map(Process::id)
    }

    /// Whether clients may expect an answer.
    pub fn is_up(&self) -> bool {
        self.up.load(Ordering::Relaxed)
    }

    /// The last reported Raft id.
    pub fn id(&self) -> Option<u64> {
        Some(self.id.load(Ordering::Relaxed)).filter(|id| *id != 0)
    }

    /// Stores the Raft id that the replica has reported.
    pub(crate) fn identified(&self, id: u64) {
        self.id.store(id, Ordering::Relaxed);
    }

    /// Sets an environment variable for the next process; `None` removes it.
    pub fn env(&self, name: &str, value: Option<&str>) {
        let mut env = lock(&self.env);
        match value {
            Some(value) => env.insert(name.into(), value.into()),
            None => env.remove(std::ffi::OsStr::new(name)),
        };
    }

    /// Preloads a library in the next processes.
    pub fn preload(&self, library: &Path) {
        let mut preload = lock(&self.preload);
        if !preload.iter().any(|path| path == library) {
            preload.push(library.to_owned());
        }
    }

    /// Removes the content of the data directory, which may be a mount point.
    ///
    /// # Errors
    /// If a file cannot be removed.
    pub fn wipe(&self) -> std::io::Result<()> {
        for entry in std::fs::read_dir(&self.data_dir)? {
            let path = entry?.path();
            if path.is_dir() {
                std::fs::remove_dir_all(path)?
            } else {
                std::fs::remove_file(path)?
            }
        }
        Ok(())
    }

    /// Path of the log file.
    pub fn log(&self) -> &Path {
        &self.log
    }

    fn process(&self) -> MutexGuard<'_, Option<Process>> {
        lock(&self.process)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
