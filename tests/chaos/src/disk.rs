//! Disks whose power can be cut: each place has an ext4 file system in an image file, mounted at the data
//! directory of its replica.
//!
//! The mounts are in a separate mount namespace (`chaos power` enters it first). The kernel removes them and
//! frees their loop devices when the last process of the harness ends, for any reason.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use crate::tool::run;

/// Size of a disk: large enough for a store, and small enough to be filled quickly.
const BYTES: u64 = 192 << 20;
/// How often unmounting a busy disk is tried, and the pause between two tries.
const TRIES: u32 = 200;
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Environment variable that tells a process that it runs in its own mount namespace.
const ENTERED: &str = "CHAOS_MOUNT_NAMESPACE";

/// Reads a line of mount points and cuts their power: `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`,
/// which loses everything that is not on the disk.
const CUTTER: &str = "import fcntl, os, struct, sys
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
pub fn enter_namespace() -> Result<(), String> {
    if std::env::var_os(ENTERED).is_some() {
        return Ok(());
    }
    let program = std::env::current_exe().map_err(|e| e.to_string())?;
    let error = Command::new("unshare")
        .args(["--mount", "--propagation", "private", "--"])
        .arg(program)
        .args(std::env::args_os().skip(1))
        .env(ENTERED, "1")
        .exec();
    Err(format!("unshare --mount: {error}"))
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
    pub async fn make(image: PathBuf, mount: PathBuf) -> Result<Self, String> {
        let sized = std::fs::File::create(&image).and_then(|file| file.set_len(BYTES));
        sized.map_err(|e| format!("{}: {e}", image.display()))?;
        std::fs::create_dir_all(&mount).map_err(|e| format!("{}: {e}", mount.display()))?;
        let options = [
            "mkfs.ext4",
            "-q",
            "-F",
            "-m",
            "0",
            "-E",
            "lazy_itable_init=0,lazy_journal_init=0",
        ];
        tool(&options, &[&image]).await?;
        let disk = Self { image, mount };
        disk.mount().await?;
        Ok(disk)
    }

    /// Mounts the file system, which replays its journal.
    ///
    /// # Errors
    /// If a command fails.
    pub async fn mount(&self) -> Result<(), String> {
        tool(&["mount", "-o", "loop"], &[&self.image, &self.mount]).await?;
        Ok(())
    }

    /// Unmounts the file system as soon as no process uses it.
    ///
    /// # Errors
    /// The error of the last try.
    pub async fn unmount(&self) -> Result<(), String> {
        let mut last = String::new();
        for _ in 0..TRIES {
            match tool(&["umount"], &[&self.mount]).await {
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
    pub async fn remount(&self, how: &str) -> Result<(), String> {
        let how = format!("remount,{how}");
        tool(&["mount", "-o", &how], &[&self.mount]).await
    }

    /// Whether the file system can be written to.
    pub fn is_writable(&self) -> bool {
        let probe = self.mount.join("probe");
        let written = std::fs::write(&probe, b"x").is_ok();
        written && std::fs::remove_file(&probe).is_ok()
    }

    /// Removes all files.
    ///
    /// # Errors
    /// If a file cannot be removed.
    pub fn wipe(&self) -> std::io::Result<()> {
        for entry in std::fs::read_dir(&self.mount)? {
            let path = entry?.path();
            match path.is_dir() {
                true => std::fs::remove_dir_all(path)?,
                false => std::fs::remove_file(path)?,
            }
        }
        Ok(())
    }
}

/// Runs a command with paths as its last arguments.
async fn tool(words: &[&str], paths: &[&Path]) -> Result<(), String> {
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
    pub fn start() -> Result<Self, String> {
        let mut child = Command::new("python3")
            .args(["-c", CUTTER])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|e| format!("python3: {e}"))?;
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
    pub fn cut(&mut self, disks: &[&Disk]) -> Result<(), String> {
        let mounts: Vec<_> = disks
            .iter()
            .map(|disk| disk.mount.display().to_string())
            .collect();
        writeln!(self.stdin, "{}", mounts.join(" ")).map_err(|e| e.to_string())?;
        let mut line = String::new();
        self.lines.read_line(&mut line).map_err(|e| e.to_string())?;
        if line.trim() != "cut" {
            return Err("the power could not be cut".to_owned());
        }
        match disks.iter().find(|disk| disk.is_writable()) {
            None => Ok(()),
            Some(disk) => Err(format!("{} still works", disk.mount.display())),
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
