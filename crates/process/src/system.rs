//! The system calls that only Linux has.

pub(crate) use calls::*;

#[cfg(target_os = "linux")]
mod calls {
    use std::io;

    use rustix::mm::{MlockAllFlags, mlockall};
    use rustix::process::{DumpableBehavior, set_dumpable_behavior};

    pub(crate) fn forbid_inspection() -> io::Result<()> {
        Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
    }

    pub(crate) fn lock_memory() -> io::Result<()> {
        Ok(mlockall(
            MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT,
        )?)
    }
}

#[cfg(not(target_os = "linux"))]
mod calls {
    use std::io;

    /// There is no switch. On macOS, reading the memory of another process takes the rights of a
    /// debugger.
    pub(crate) fn forbid_inspection() -> io::Result<()> {
        Ok(())
    }

    pub(crate) fn lock_memory() -> io::Result<()> {
        Err(io::Error::other(
            "only Linux can lock all pages of a process",
        ))
    }
}
