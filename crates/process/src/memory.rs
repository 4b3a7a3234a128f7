//! Chooses the allocator, and keeps secrets in memory off the disk: no core dumps and, optionally,
//! no swap.

use anyhow::{Context, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::exit::advised;

/// With glibc's allocator, `malloc` and `free` take a fifth of the time of a write to the cluster.
#[cfg(not(feature = "jemalloc"))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Replaces mimalloc in builds with the feature `jemalloc`. It is not the default, because building
/// it needs `make`.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Forbids core dumps of this process and its children, and protects its memory as [`protect`]
/// does.
pub fn no_core_dumps() -> Result<()> {
    let none = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    setrlimit(Resource::Core, none).context("cannot forbid core dumps")?;
    protect()
}

/// Blocks core dumps, `ptrace`, `/proc/PID/mem` and `/proc/PID/environ` of this process for other
/// processes of the same user. Otherwise a program that the agent runs, and that is meant to see
/// only placeholders, could read the live tokens from the agent's memory. Users with
/// `CAP_SYS_PTRACE`, such as root, still can. Children are not affected. Other systems than Linux
/// have no such switch.
pub fn protect() -> Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)
        .context("cannot forbid core dumps")?;
    Ok(())
}

/// Locks every page of this process in memory at its first use, so that no secret is written to
/// swap. First lifts the limit on locked memory, and fails if it may not.
pub fn lock() -> Result<()> {
    let unlimited = Rlimit {
        current: None,
        maximum: None,
    };
    let limit = getrlimit(Resource::Memlock);
    let raised = limit == unlimited || setrlimit(Resource::Memlock, unlimited).is_ok();
    let problem = if raised {
        match lock_all_pages() {
            Ok(()) => return Ok(()),
            Err(error) => error.to_string(),
        }
    } else {
        format!(
            "the limit of locked memory is {} bytes",
            limit.current.unwrap_or_default()
        )
    };
    Err(advised(
        format!("cannot lock memory: {problem}"),
        "remove the limit for this process (LimitMEMLOCK=infinity in systemd, --ulimit memlock=-1 for \
         containers), or disable swap and the setting memory_lock",
    ))
}

#[cfg(target_os = "linux")]
fn lock_all_pages() -> std::io::Result<()> {
    use rustix::mm::{MlockAllFlags as Flags, mlockall};
    Ok(mlockall(Flags::CURRENT | Flags::FUTURE | Flags::ONFAULT)?)
}

#[cfg(not(target_os = "linux"))]
fn lock_all_pages() -> Result<()> {
    anyhow::bail!("only Linux can lock all pages of a process")
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use rustix::process::{DumpableBehavior, dumpable_behavior};

    use super::*;

    #[test]
    fn a_process_that_forbids_core_dumps_has_none() {
        no_core_dumps().unwrap();
        assert_eq!(dumpable_behavior().unwrap(), DumpableBehavior::NotDumpable);
        let limit = getrlimit(Resource::Core);
        assert_eq!((limit.current, limit.maximum), (Some(0), Some(0)));
    }
}
