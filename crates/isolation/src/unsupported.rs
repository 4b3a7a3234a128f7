//! Replaces `kernel` on systems other than Linux, where isolation always fails.

use std::io;
use std::path::Path;

pub(crate) fn seccomp_filter() -> io::Result<Vec<u8>> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Pins nothing.
///
/// # Errors
/// Always.
pub fn pin(_path: &Path) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn drop_capabilities() -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
