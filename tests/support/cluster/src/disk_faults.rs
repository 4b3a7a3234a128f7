//! The library that makes the disk of one process fail while it runs; `shim/fault.c` lists the
//! faults.

use std::path::{Path, PathBuf};
use std::process::Command;

const SOURCE: &str = include_str!("../shim/fault.c");

/// The environment variable that names the affected directory.
pub const PATH: &str = "CHAOS_DISK_PATH";

/// The environment variable that names the file that controls the fault.
pub const FAULT: &str = "CHAOS_DISK_FAULT";

/// Compiles the library in `dir`, and returns its path for `LD_PRELOAD`.
///
/// # Errors
/// The error of the compiler.
pub fn compile(dir: &Path) -> Result<PathBuf, String> {
    let (source, library) = (dir.join("fault.c"), dir.join("fault.so"));
    std::fs::write(&source, SOURCE).map_err(|e| format!("{}: {e}", source.display()))?;
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", "-O1", "-o"]);
    let made = cc.arg(&library).arg(&source).arg("-ldl").output();
    match made.map_err(|e| format!("cc: {e}"))? {
        made if made.status.success() => Ok(library),
        made => Err(format!("cc: {}", String::from_utf8_lossy(&made.stderr))),
    }
}
