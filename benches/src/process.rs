//! Child processes, with their CPU time and memory.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;

/// A running child process; killed when dropped.
pub(crate) struct Process(evermint_harness::Process);

impl Process {
    /// Starts `program`, with its output in the file `log`.
    pub(crate) fn start(program: &mut Command, log: &Path) -> Self {
        let program = evermint_harness::launch::without_settings(program);
        Self(evermint_harness::Process::spawn(program, log))
    }

    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }

    /// How often its running threads have left a core, voluntarily or not.
    pub(crate) fn context_switches(&self) -> anyhow::Result<u64> {
        let mut sum = 0;
        for thread in fs::read_dir(format!("/proc/{}/task", self.id()))? {
            // The thread may have exited.
            let status = fs::read_to_string(thread?.path().join("status")).unwrap_or_default();
            for (_, count) in status
                .lines()
                .filter_map(|line| line.split_once("ctxt_switches:"))
            {
                sum += count.trim().parse::<u64>()?;
            }
        }
        Ok(sum)
    }

    /// CPU time so far, of the program and the kernel for it.
    pub(crate) fn cpu(&self) -> anyhow::Result<Duration> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.0.id()))?;
        // The name in parentheses may contain blanks. `utime` and `stime` are fields 14 and 15, in
        // hundredths.
        let (_, fields) = stat.rsplit_once(')').context("a name")?;
        let ticks = fields.split_ascii_whitespace().skip(11).take(2);
        let ticks = ticks.map(str::parse::<u64>).sum::<Result<u64, _>>()?;
        Ok(Duration::from_millis(ticks * 10))
    }

    /// Bytes written so far, to files and sockets.
    pub(crate) fn written(&self) -> anyhow::Result<u64> {
        let io = fs::read_to_string(format!("/proc/{}/io", self.0.id()))?;
        Ok(io
            .lines()
            .find_map(|line| line.strip_prefix("wchar: "))
            .context("a count")?
            .parse()?)
    }

    /// Memory in use, in bytes.
    pub(crate) fn memory(&self) -> anyhow::Result<u64> {
        self.size("VmRSS:")
    }

    /// Memory in use without the pages of files, in bytes.
    pub(crate) fn anonymous_memory(&self) -> anyhow::Result<u64> {
        self.size("RssAnon:")
    }

    /// The most memory that was in use so far, in bytes.
    pub(crate) fn peak_memory(&self) -> anyhow::Result<u64> {
        self.size("VmHWM:")
    }

    fn size(&self, name: &str) -> anyhow::Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.0.id()))?;
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let kib = line.and_then(|line| line.trim().strip_suffix(" kB"));
        Ok(kib.context("a size")?.parse::<u64>()? * 1024)
    }
}

/// This program under another name: see `main`.
pub(crate) fn own(name: impl AsRef<OsStr>) -> anyhow::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg0(name);
    Ok(command)
}
