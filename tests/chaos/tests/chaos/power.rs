//! Power cuts on a real file system: acknowledged writes are there afterwards.
//!
//! During writes, an ext4 file system on a loop device is told to lose everything that is not on
//! the disk (its shutdown ioctl). Then it is mounted again, and the store is opened. The same test
//! with syncs disabled has to lose entries; otherwise it would prove nothing.
//!
//! Needs root, a loop device and python3 (for the ioctl, since this project has no unsafe code).
//! Without them, the test prints a message and passes, unless `EVERMINT_REQUIRE_POWER=1`.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const WRITER: &str = env!("CARGO_BIN_EXE_power-writer");

/// Number of power cuts of one store.
const CUTS_OF_A_STORE: usize = 10;

/// Number of power cuts with syncs (`EVERMINT_POWER_CUTS` changes it), and without.
const CUTS: usize = 30;
const FAULTY_CUTS: usize = 6;

/// Python program that calls `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH` when it
/// receives a line.
const CUT: &str = "import fcntl, os, struct, sys
fd = os.open(sys.argv[1], os.O_RDONLY)
print('ready', flush=True)
sys.stdin.readline()
fcntl.ioctl(fd, 0x8004587d, struct.pack('I', 2))
print('cut', flush=True)";

/// The phases of a large store, each with about its duration in milliseconds.
const PHASES: [(&str, u64); 4] = [
    ("purge", 20),
    ("writes", 400),
    ("checkpoint", 400),
    ("install", 1_500),
];

/// Sizes of the disks, in bytes.
const SMALL_DISK: u64 = 256 << 20;
const LARGE_DISK: u64 = 3 << 30;

/// Number of entries, term, and number of commands in the state.
type Contents = [u64; 3];

/// The time of a cut: after the first line of the writer that begins with this text.
type Moment = (&'static str, Duration);

fn soon(random: &mut StdRng) -> Moment {
    ("", Duration::from_millis(random.random_range(100..900)))
}

fn has_all(found: Contents, acknowledged: Contents) -> bool {
    found
        .iter()
        .zip(acknowledged)
        .all(|(found, acknowledged)| *found >= acknowledged)
}

#[test]
fn no_acknowledged_entry_or_vote_is_lost_in_a_power_cut() {
    if !available() {
        return;
    }
    let cuts = match std::env::var("EVERMINT_POWER_CUTS") {
        Ok(cuts) => cuts.parse().unwrap(),
        Err(_) => CUTS,
    };
    let mut random = StdRng::seed_from_u64(1);
    let mut most = 0;
    let mut disk = Disk::new(SMALL_DISK).unwrap();
    for cut in 0..cuts {
        if cut > 0 && cut % CUTS_OF_A_STORE == 0 {
            disk = Disk::new(SMALL_DISK).unwrap();
        }
        let (acknowledged, found) = trial(&disk, "durable", soon(&mut random));
        let found = found.unwrap_or_else(|damage| panic!("cut {cut}: {damage}"));
        most = most.max(acknowledged[0]);
        assert!(
            has_all(found, acknowledged),
            "cut {cut}: acknowledged {acknowledged:?}, found {found:?}"
        );
    }
    println!("{cuts} power cuts: no acknowledged entry was lost, in stores of up to {most}");
}

#[test]
fn a_large_store_survives_power_cuts_in_purges_checkpoints_snapshots_and_heavy_writes() {
    if !available() {
        return;
    }
    let cuts = match std::env::var("EVERMINT_LARGE_POWER_CUTS") {
        Ok(cuts) => cuts.parse().unwrap(),
        Err(_) => 2 * PHASES.len(),
    };
    let mut random = StdRng::seed_from_u64(3);
    let disk = Disk::new(LARGE_DISK).unwrap();
    for (phase, lasts) in PHASES.into_iter().cycle().take(cuts) {
        let delay = Duration::from_micros(random.random_range(0..lasts * 1_000));
        let (acknowledged, found) = trial(&disk, "large", (phase, delay));
        let found = found.unwrap_or_else(|damage| panic!("{delay:?} into {phase}: {damage}"));
        assert!(
            has_all(found, acknowledged),
            "{delay:?} into {phase}: acknowledged {acknowledged:?}, found {found:?}"
        );
        let bytes = bytes_in(&disk.mount.join("data"));
        println!(
            "{delay:?} into {phase}: {found:?} in {} MB",
            bytes / 1_000_000
        );
        assert!(bytes > 200_000_000, "the store has only {bytes} bytes");
    }
}

fn bytes_in(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(files) => files.map(|file| bytes_in(&file.unwrap().path())).sum(),
        Err(_) => path.metadata().unwrap().len(),
    }
}

#[test]
fn without_the_sync_a_power_cut_loses_acknowledged_entries() {
    if !available() {
        return;
    }
    let mut random = StdRng::seed_from_u64(2);
    let lost = (0..FAULTY_CUTS)
        .filter(|_| {
            let disk = Disk::new(SMALL_DISK).unwrap();
            let (acknowledged, found) = trial(&disk, "flush-only", soon(&mut random));
            found.is_err() || found.is_ok_and(|f| !has_all(f, acknowledged))
        })
        .count();
    println!("{FAULTY_CUTS} power cuts without the sync: {lost} lost acknowledged entries");
    assert!(lost > 0, "the test cannot fail");
}

/// Writes until the power is cut. Returns what was acknowledged before, and what was found after.
fn trial(
    disk: &Disk,
    policy: &str,
    (phase, delay): Moment,
) -> (Contents, Result<Contents, String>) {
    let mut cut = Tool::start(Command::new("python3").args(["-c", CUT]).arg(&disk.mount));
    assert_eq!(cut.line(), "ready");

    let data = disk.mount.join("data");
    std::fs::create_dir_all(&data).unwrap();
    let mut writer = Command::new(WRITER)
        .args(["write", policy])
        .arg(&data)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let output = BufReader::new(writer.stdout.take().unwrap());
    let (printed, lines) = mpsc::channel();
    let reader = std::thread::spawn(move || {
        for line in output.lines().map_while(Result::ok) {
            printed.send(line).unwrap();
        }
    });
    let mut seen = vec![lines.recv().expect("the store opens")];
    while !seen[seen.len() - 1].starts_with(phase) {
        seen.push(lines.recv().expect("the writer continues"));
    }
    // The cut has to happen at a random time, so there is no event to wait for.
    std::thread::sleep(delay);
    seen.extend(lines.try_iter());
    let acknowledged = seen.iter().rev().find_map(|line| parse(line)).unwrap();
    cut.stdin.write_all(b"now\n").unwrap();
    assert_eq!(cut.line(), "cut");
    assert!(
        std::fs::write(disk.mount.join("probe"), b"x").is_err(),
        "the cut did not take effect"
    );
    // The cut may have ended the process already.
    let _ = writer.kill();
    writer.wait().unwrap();
    reader.join().unwrap();
    cut.child.wait().unwrap();

    disk.unmount();
    disk.mount().unwrap();
    let check = Command::new(WRITER)
        .arg("check")
        .arg(&data)
        .output()
        .unwrap();
    let line = String::from_utf8_lossy(&check.stdout).trim().to_owned();
    let errors = String::from_utf8_lossy(&check.stderr).into_owned();
    (acknowledged, parse(&line).ok_or(format!("{line}{errors}")))
}

fn parse(line: &str) -> Option<Contents> {
    let numbers: Option<Vec<u64>> = line.split(' ').map(|word| word.parse().ok()).collect();
    numbers?.try_into().ok()
}

/// A child process with line-based input and output.
struct Tool {
    child: Child,
    stdin: std::process::ChildStdin,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

impl Tool {
    fn start(command: &mut Command) -> Self {
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        Self {
            stdin: child.stdin.take().unwrap(),
            lines: BufReader::new(child.stdout.take().unwrap()).lines(),
            child,
        }
    }

    fn line(&mut self) -> String {
        self.lines.next().unwrap().unwrap()
    }
}

/// A mounted ext4 file system in an image file.
struct Disk {
    _dir: tempfile::TempDir,
    image: PathBuf,
    mount: PathBuf,
}

impl Disk {
    fn new(bytes: u64) -> Result<Self, String> {
        let dir = tempfile::tempdir().map_err(|e| e.to_string())?;
        let (image, mount) = (dir.path().join("image"), dir.path().join("mount"));
        let sized = std::fs::File::create(&image).and_then(|file| file.set_len(bytes));
        sized.map_err(|e| e.to_string())?;
        std::fs::create_dir(&mount).map_err(|e| e.to_string())?;
        run(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&image))?;
        let disk = Self {
            _dir: dir,
            image,
            mount,
        };
        disk.mount()?;
        Ok(disk)
    }

    fn mount(&self) -> Result<(), String> {
        run(Command::new("mount")
            .args(["-o", "loop"])
            .arg(&self.image)
            .arg(&self.mount))
    }

    fn unmount(&self) {
        // A killed process may take a moment to close its files.
        for _ in 0..100 {
            if run(Command::new("umount").arg(&self.mount)).is_ok() {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.unmount();
    }
}

fn run(command: &mut Command) -> Result<(), String> {
    let name = Path::new(command.get_program()).display().to_string();
    let output = command.output().map_err(|e| format!("{name}: {e}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!(
            "{name}: {}",
            String::from_utf8_lossy(&output.stderr)
        ))
    }
}

/// Whether this machine can run the test. Prints a message if not, and fails if it has to.
fn available() -> bool {
    let problem = if rustix::process::geteuid().is_root() {
        run(Command::new("python3").arg("--version"))
            .and_then(|()| Disk::new(SMALL_DISK))
            .map(drop)
    } else {
        Err("not root".to_owned())
    };
    let Err(problem) = problem else {
        return true;
    };
    assert!(
        std::env::var("EVERMINT_REQUIRE_POWER").as_deref() != Ok("1"),
        "the power-loss test cannot run here: {problem}"
    );
    // The test harness does not capture this.
    let _ = writeln!(
        std::io::stderr(),
        "SKIPPED: the power-loss test cannot run here: {problem}"
    );
    false
}
