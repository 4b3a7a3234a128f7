//! Disks whose power can be cut: each place has an ext4 file system in an image file, mounted at
//! the data directory of its replica.
//!
//! The mounts are in a separate mount namespace (`chaos power` enters it first). The kernel removes
//! them and frees their loop devices when the last process of the harness ends, for any reason.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use crate::error::Error;
use crate::tool::run;

/// Size of a disk: large enough for a store, and small enough to be filled quickly.
const DISK_SIZE: u64 = 192 << 20;
/// How often unmounting a busy disk is tried, and the pause between two tries.
const UNMOUNT_ATTEMPTS: u32 = 200;
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Environment variable that tells a process that it runs in its own mount namespace.
const IN_NAMESPACE_VARIABLE: &str = "CHAOS_MOUNT_NAMESPACE";

/// Reads a line of mount points and cuts their power: `EXT4_IOC_SHUTDOWN` with
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`, which loses everything that is not on the disk.
const POWER_CUT_SCRIPT: &str = "import fcntl, os, struct, sys
for line in sys.stdin:
    fds = [os.open(path, os.O_RDONLY) for path in line.split()]
    for fd in fds:
        fcntl.ioctl(fd, 0x8004587d, struct.pack('I', 2))
    for fd in fds:
        os.close(fd)
    print('cut', flush=True)";

/// Enters a mount namespace by starting this program again in one. Returns only in the new process.
///
/// # Errors
/// If the system refuses.
pub fn enter_namespace() -> Result<(), Error> {
    if std::env::var_os(IN_NAMESPACE_VARIABLE).is_some() {
        return Ok(());
    }
    let program = std::env::current_exe()?;
    let error = Command::new("unshare")
        .args(["--mount", "--propagation", "private", "--"])
        .arg(program)
        .args(std::env::args_os().skip(1))
        .env(IN_NAMESPACE_VARIABLE, "1")
        .exec();
    Err(Error::context("unshare --mount", error))
}

/// An ext4 file system in an image file.
#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    /// The mount point.
    pub mount: PathBuf,
}

impl Disk {
    /// Creates and mounts a file system.
    ///
    /// # Errors
    /// If a command fails.
    pub async fn make(image: PathBuf, mount: PathBuf) -> Result<Self, Error> {
        let sized = std::fs::File::create(&image).and_then(|file| file.set_len(DISK_SIZE));
        sized.map_err(|e| Error::context(image.display(), e))?;
        std::fs::create_dir_all(&mount).map_err(|e| Error::context(mount.display(), e))?;
        let options = [
            "mkfs.ext4",
            "-q",
            "-F",
            "-m",
            "0",
            "-E",
            "lazy_itable_init=0,lazy_journal_init=0",
        ];
        run_with_paths(&options, &[&image]).await?;
        let disk = Self { image, mount };
        disk.mount().await?;
        Ok(disk)
    }

    /// Mounts the file system, which replays its journal.
    ///
    /// # Errors
    /// If a command fails.
    pub async fn mount(&self) -> Result<(), Error> {
        run_with_paths(&["mount", "-o", "loop"], &[&self.image, &self.mount]).await?;
        Ok(())
    }

    /// Unmounts the file system as soon as no process uses it.
    ///
    /// # Errors
    /// The error of the last try.
    pub async fn unmount(&self) -> Result<(), Error> {
        let mut last = Error::from("unmounting was not tried");
        for _ in 0..UNMOUNT_ATTEMPTS {
            match run_with_paths(&["umount"], &[&self.mount]).await {
                Ok(()) => return Ok(()),
                // A killed process may take a moment to close its files.
                Err(why) => last = why,
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Err(last)
    }

    /// Mounts the file system again, read-only or writable. No process may use it.
    ///
    /// # Errors
    /// If a command fails.
    pub async fn remount(&self, how: &str) -> Result<(), Error> {
        let how = format!("remount,{how}");
        run_with_paths(&["mount", "-o", &how], &[&self.mount]).await
    }

    /// Whether the file system can be written to.
    pub fn is_writable(&self) -> bool {
        let probe = self.mount.join("probe");
        let written = std::fs::write(&probe, b"x").is_ok();
        written && std::fs::remove_file(&probe).is_ok()
    }
}

/// Runs a command with paths as its last arguments.
async fn run_with_paths(words: &[&str], paths: &[&Path]) -> Result<(), Error> {
    let paths: Vec<String> = paths.iter().map(|p| p.display().to_string()).collect();
    let mut line = words.to_vec();
    line.extend(paths.iter().map(String::as_str));
    run(&line).await.map(drop)
}

/// Cuts the power of disks with a small Python program, since this crate has no unsafe code.
#[derive(Debug)]
pub struct Cutter {
    child: Child,
    stdin: ChildStdin,
    lines: BufReader<ChildStdout>,
}

impl Cutter {
    /// Starts the Python program.
    ///
    /// # Errors
    /// If python3 cannot be started.
    pub fn start() -> Result<Self, Error> {
        let mut child = Command::new("python3")
            .args(["-c", POWER_CUT_SCRIPT])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|e| Error::context("python3", e))?;
        let stdin = child.stdin.take().ok_or("python3 has no stdin")?;
        let lines = child.stdout.take().ok_or("python3 has no stdout")?;
        Ok(Self {
            child,
            stdin,
            lines: BufReader::new(lines),
        })
    }

    /// Cuts the power of all these disks at once. Blocks for some milliseconds.
    ///
    /// # Errors
    /// If a disk can still be written to.
    pub fn cut(&mut self, disks: &[&Disk]) -> Result<(), Error> {
        let mounts: Vec<_> = disks
            .iter()
            .map(|disk| disk.mount.display().to_string())
            .collect();
        writeln!(self.stdin, "{}", mounts.join(" "))?;
        let mut line = String::new();
        self.lines.read_line(&mut line)?;
        if line.trim() != "cut" {
            return Err("the power could not be cut".into());
        }
        match disks.iter().find(|disk| disk.is_writable()) {
            None => Ok(()),
            Some(disk) => Err(format!("{} still works", disk.mount.display()).into()),
        }
    }
}

impl Drop for Cutter {
    fn drop(&mut self) {
        // The process has ended already if the harness is shutting down.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
