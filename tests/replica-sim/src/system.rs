//! Replaces six functions of the C library in this test program, so that the product needs no seam
//! for them.
//!
//! `getrandom` feeds all random generators: those of hash maps, tokio's `select!`, election
//! timeouts, ids and nonces. `clock_gettime` gives the simulated time to libraries that do not use
//! tokio's clock, such as h2. The writes and syncs tell the [simulated disk](crate::disk) what
//! would survive a power cut. Only the thread of the simulation is affected.
#![allow(
    unsafe_code,
    reason = "these functions have the names and signatures of C"
)]

use std::cell::Cell;
use std::ffi::{c_int, c_long, c_uint, c_void};

use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

use crate::disk::FileOperation;
use crate::host;

thread_local! {
    /// The seed of the next random bytes.
    static ENTROPY: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Makes all random bytes of this thread depend on `seed` alone.
pub fn seed_entropy(seed: u64) {
    ENTROPY.set(Some(seed));
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: c_uint) -> isize {
    // Libraries call with an empty buffer to find out whether the function works.
    let Some(seed) = ENTROPY.get().filter(|_| length > 0) else {
        // SAFETY: the arguments are those of the caller.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
    };

    let mut generator = SmallRng::seed_from_u64(seed);
    let mut bytes = vec![0; length];
    generator.fill_bytes(&mut bytes);
    ENTROPY.set(Some(generator.next_u64()));
    // SAFETY: the caller provides `length` writable bytes.
    unsafe { buffer.copy_from_nonoverlapping(bytes.as_ptr(), length) };
    length as isize
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let is_simulated = host::running().is_some();
    let now_ms = match clock {
        libc::CLOCK_MONOTONIC if is_simulated => host::now() as i64,
        // hyper puts the date into each response. A new date makes the response longer, and that
        // can change the order in which the receiver's tasks run.
        libc::CLOCK_REALTIME if is_simulated => host::real_time().0 as i64,
        // SAFETY: the arguments are those of the caller.
        _ => return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int,
    };

    let simulated = libc::timespec {
        tv_sec: now_ms / 1_000,
        tv_nsec: now_ms % 1_000 * 1_000_000,
    };
    // SAFETY: the caller provides a writable `timespec`.
    unsafe { time.write(simulated) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn write(fd: c_int, buffer: *const c_void, length: usize) -> isize {
    // SAFETY: the arguments are those of the caller.
    let call = || unsafe { libc::syscall(libc::SYS_write, fd, buffer, length) };
    // The replica uses this function only to add to the end of a file.
    intercept(fd, FileOperation::Write { end: u64::MAX }, call) as isize
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(
    fd: c_int,
    buffer: *const c_void,
    length: usize,
    offset: i64,
) -> isize {
    // SAFETY: the arguments are those of the caller.
    let call = || unsafe { libc::syscall(libc::SYS_pwrite64, fd, buffer, length, offset) };
    intercept(
        fd,
        FileOperation::Write {
            end: offset as u64 + length as u64,
        },
        call,
    ) as isize
}

#[unsafe(no_mangle)]
extern "C" fn fsync(fd: c_int) -> c_int {
    // The files are temporary, so a real sync would only cost time.
    intercept(fd, FileOperation::Sync, || 0) as c_int
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(fd: c_int) -> c_int {
    fsync(fd)
}

fn intercept(fd: c_int, operation: FileOperation, call: impl FnOnce() -> c_long) -> c_long {
    let is_permitted = fd <= libc::STDERR_FILENO
        || host::running().is_none_or(|host| host.lock().disk.permits(fd, operation));
    if is_permitted {
        return call();
    }

    let errno = match operation {
        FileOperation::Write { .. } => libc::ENOSPC,
        FileOperation::Sync => libc::EIO,
    };
    // SAFETY: the C library returns the address of this thread's `errno`.
    unsafe { *libc::__errno_location() = errno };
    -1
}
