//! The process's limit of open files. The usual soft limit of 1,024 is too low for a server.

use std::io;

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::incidents::Incident;

/// Raises the limit as far as the process may, and returns it.
pub fn raise_limit() -> u64 {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    );
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Whether an operation failed because the process or the system has no free file descriptor.
pub fn are_exhausted(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}

/// Records an incident if `error` means that there is no free file descriptor.
pub fn record_if_exhausted(error: &io::Error) {
    if are_exhausted(error) {
        Incident::OpenFiles.record("the process has reached its limit of open files");
    }
}
