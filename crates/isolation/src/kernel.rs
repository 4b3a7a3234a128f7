//! The parts of isolation that use Linux's own system calls.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;

use rustix::fs::{CWD, StatVfsMountFlags, fstatvfs};
use rustix::mount::{
    MountFlags, MoveMountFlags, OpenTreeFlags, mount_remount, move_mount, open_tree,
};
use rustix::thread::{
    CapabilitySet, CapabilitySets, UnshareFlags, set_capabilities, set_no_new_privs,
};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
    SeccompFilter, SeccompRule,
};

/// The x32 ABI has the same architecture as x86-64, but sets this bit in its call numbers and has
/// its own `ioctl`.
const X32_BIT: i64 = 0x4000_0000;
const X32_IOCTL: i64 = 514;

const TIOCSTI: u64 = 0x5412;
const TIOCLINUX: u64 = 0x541C;

/// The seccomp filter, in the form that bubblewrap reads.
///
/// It blocks what namespaces do not separate: typing into the user's terminal, the kernel's
/// keyrings, and sockets to a hypervisor.
pub(crate) fn seccomp_filter() -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for instruction in compile_filter().map_err(io::Error::other)? {
        bytes.extend(instruction.code.to_ne_bytes());
        bytes.extend([instruction.jt, instruction.jf]);
        bytes.extend(instruction.k.to_ne_bytes());
    }
    Ok(bytes)
}

fn compile_filter() -> Result<BpfProgram, BackendError> {
    // The kernel ignores the upper half of these arguments.
    let argument_is = |index, value| {
        SeccompRule::new(vec![SeccompCondition::new(
            index,
            SeccompCmpArgLen::Dword,
            SeccompCmpOp::Eq,
            value,
        )?])
    };

    // A call without rules is always blocked.
    let mut blocked = BTreeMap::from([
        (
            libc::SYS_ioctl,
            vec![argument_is(1, TIOCSTI)?, argument_is(1, TIOCLINUX)?],
        ),
        (
            libc::SYS_socket,
            vec![argument_is(0, libc::AF_VSOCK as u64)?],
        ),
        // A ring can open sockets without calling `socket`.
        (libc::SYS_io_uring_setup, Vec::new()),
        (libc::SYS_add_key, Vec::new()),
        (libc::SYS_keyctl, Vec::new()),
        (libc::SYS_request_key, Vec::new()),
    ]);
    if cfg!(target_arch = "x86_64") {
        let calls: Vec<_> = blocked.keys().copied().chain([X32_IOCTL]).collect();
        blocked.extend(calls.into_iter().map(|call| (call | X32_BIT, Vec::new())));
        // Kernels before 5.4 accept this number without the bit.
        blocked.insert(X32_IOCTL, Vec::new());
    }

    // With `ENOSYS`, programs fall back as they would on an older kernel.
    let refuse = SeccompAction::Errno(libc::ENOSYS as u32);
    SeccompFilter::new(
        blocked,
        SeccompAction::Allow,
        refuse,
        std::env::consts::ARCH.try_into()?,
    )?
    .try_into()
}

/// Mounts a file or a symbolic link over itself, so that the calling thread and the program that it
/// executes cannot remove or replace it. bubblewrap cannot mount a link.
///
/// # Errors
/// If the thread cannot add mounts.
pub fn pin(path: &Path) -> io::Result<()> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_SYMLINK_NOFOLLOW;

    // For a user other than root, bubblewrap's mounts belong to an outer user namespace.
    let mount = open_tree(CWD, path, flags).or_else(|_| {
        #[allow(
            deprecated,
            reason = "only unsharing the table of open files is unsafe"
        )]
        rustix::thread::unshare(UnshareFlags::NEWNS)?;
        open_tree(CWD, path, flags)
    })?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    move_mount(&mount, "", CWD, path, flags)?;

    // A bubblewrap inside the sandbox, such as Codex's, remounts whatever lacks these flags. It
    // would follow the link, and fail.
    let mut flags = MountFlags::BIND | MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
    let inherited = fstatvfs(&mount)?.f_flag;
    flags.set(
        MountFlags::NOEXEC,
        inherited.contains(StatVfsMountFlags::NOEXEC),
    );
    let mounted = format!("/proc/self/fd/{}", mount.as_raw_fd());
    Ok(mount_remount(mounted, flags, "")?)
}

/// Drops the capability that [`pin`] needs, for the calling thread and everything that it
/// starts.
pub(crate) fn drop_capabilities() -> io::Result<()> {
    // Otherwise root would regain it with the next program.
    set_no_new_privs(true)?;

    let none = CapabilitySet::empty();
    Ok(set_capabilities(
        None,
        CapabilitySets {
            effective: none,
            permitted: none,
            inheritable: none,
        },
    )?)
}
