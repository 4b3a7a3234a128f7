//! Failpoints of builds for chaos tests.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;
use std::{env, fs, io};

use rustix::process::{Signal, getpid, kill_process};

use crate::{DIRECTORY, FailpointAction, HIT, Point};

/// Contained in every program with failpoints, and in no other. A replica with failpoints logs it
/// at the start.
pub const MARK: &str = "evermint-failpoints-are-armed: never run this build in production";

/// Interval between checks whether a held point was released.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Time for a signal to reach all threads.
const REACHES_ALL: Duration = Duration::from_millis(50);

/// Kills or stops the process if `point` is armed for `subject`, or for any subject.
pub fn reach(point: Point, subject: &str) {
    if let Some(action) = directory().and_then(|dir| take(dir, point, subject)) {
        act(action);
    }
}

/// Like [`reach`]. Can also return an error, or block the thread until the file is removed.
///
/// # Errors
/// If the point is armed to fail.
pub fn check(point: Point, subject: &str) -> io::Result<()> {
    let Some(dir) = directory() else {
        return Ok(());
    };
    while armed(dir, point, subject) == Some(FailpointAction::Hold) {
        std::thread::sleep(POLL_INTERVAL);
    }
    match take(dir, point, subject) {
        Some(FailpointAction::Fail) => Err(io::Error::other(format!("failpoint {point}"))),
        Some(action) => {
            act(action);
            Ok(())
        }
        None => Ok(()),
    }
}

/// Like [`reach`]. Can also wait until the file is removed.
pub async fn hold(point: Point) {
    let Some(dir) = directory() else {
        return;
    };
    while armed(dir, point, "") == Some(FailpointAction::Hold) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    reach(point, "");
}

fn directory() -> Option<&'static Path> {
    static DIR: OnceLock<Option<PathBuf>> = OnceLock::new();
    DIR.get_or_init(|| env::var_os(DIRECTORY).map(PathBuf::from))
        .as_deref()
}

/// The action that is armed at `point` for `subject`.
fn armed(dir: &Path, point: Point, subject: &str) -> Option<FailpointAction> {
    let text = fs::read_to_string(dir.join(point.name())).ok()?;
    let mut words = text.split_ascii_whitespace();
    let action = words.next()?.parse().ok()?;
    words.next().is_none_or(|s| s == subject).then_some(action)
}

/// Like [`armed`], and marks the point as hit, so that only one thread acts.
fn take(dir: &Path, point: Point, subject: &str) -> Option<FailpointAction> {
    let action = armed(dir, point, subject).filter(|action| *action != FailpointAction::Hold)?;
    let file = dir.join(point.name());
    fs::rename(&file, file.with_extension(HIT)).ok()?;
    Some(action)
}

fn act(action: FailpointAction) {
    let signal = match action {
        FailpointAction::Kill => Signal::KILL,
        FailpointAction::Stop => Signal::STOP,
        FailpointAction::Fail | FailpointAction::Hold => return,
    };
    kill_process(getpid(), signal).expect("a process may signal itself");
    // The signal may reach another thread first, so wait until it has reached all.
    std::thread::sleep(REACHES_ALL);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arm(dir: &Path, point: Point, text: &str) {
        fs::write(dir.join(point.name()), text).unwrap();
    }

    #[test]
    fn a_point_acts_once_for_its_subject_and_leaves_a_trace() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        assert_eq!(take(dir, Point::BeforeSend, "A"), None, "it is not armed");
        arm(dir, Point::BeforeSend, "kill A\n");
        assert_eq!(take(dir, Point::BeforeSend, "B"), None);
        assert_eq!(take(dir, Point::AfterAnswer, "A"), None);
        assert!(!dir.join("before-send.hit").exists());
        assert_eq!(
            take(dir, Point::BeforeSend, "A"),
            Some(FailpointAction::Kill)
        );
        assert!(dir.join("before-send.hit").exists());
        assert_eq!(take(dir, Point::BeforeSend, "A"), None, "it has acted");
    }

    #[test]
    fn an_arming_without_a_subject_is_for_all_and_nonsense_is_for_nobody() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        for (text, expected) in [
            ("fail", Some(FailpointAction::Fail)),
            ("stop\n", Some(FailpointAction::Stop)),
            ("explode", None),
            ("", None),
        ] {
            arm(dir, Point::BeforeSync, text);
            assert_eq!(take(dir, Point::BeforeSync, "X"), expected, "{text:?}");
        }
    }

    #[test]
    fn a_held_place_is_not_used_up() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        arm(dir, Point::BeforeApply, "hold");
        assert_eq!(take(dir, Point::BeforeApply, ""), None);
        assert_eq!(
            armed(dir, Point::BeforeApply, ""),
            Some(FailpointAction::Hold)
        );
    }
}
