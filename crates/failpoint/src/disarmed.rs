//! Failpoints of all other builds: they do nothing.

use std::io;

use crate::Point;

/// Does nothing.
#[inline(always)]
pub const fn reach(_: Point, _: &str) {}

/// Always succeeds.
///
/// # Errors
/// None.
#[inline(always)]
pub const fn check(_: Point, _: &str) -> io::Result<()> {
    Ok(())
}

/// Never waits.
#[inline(always)]
pub fn hold(_: Point) -> std::future::Ready<()> {
    std::future::ready(())
}
