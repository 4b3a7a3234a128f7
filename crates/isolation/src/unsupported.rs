//! Replaces `kernel` on systems other than Linux, where isolation always fails.

use std::io;
use std::path::PathBuf;

pub(crate) fn seccomp_filter() -> io::Result<Vec<u8>> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn redirect(_files_and_links: &[(PathBuf, PathBuf)]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn drop_capabilities() -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
