//! Ports for tests that start a server again at the same address.
//!
//! A port from the operating system (port 0) can be taken by an outgoing connection as soon as the
//! server stops. These ports are below the range for outgoing connections.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

/// Linux takes ports for outgoing connections from 32,768 on.
const RANGE: std::ops::Range<u32> = 12_000..32_000;

/// Number of ports given out by this process.
static GIVEN: AtomicU32 = AtomicU32::new(0);

/// Returns a port on loopback without a listener. A process gets each port once.
///
/// # Panics
/// If no port in the range is free.
pub fn free_port() -> u16 {
    // Test programs that run at the same time have different process ids, so they start far apart.
    let start = std::process::id().wrapping_mul(2_654_435_761) >> 8;
    (0..RANGE.len())
        .map(|_| {
            let n = start.wrapping_add(GIVEN.fetch_add(1, Ordering::Relaxed));
            let port = RANGE.start + n % (RANGE.end - RANGE.start);
            u16::try_from(port).expect("the range is below 65,536")
        })
        .find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok())
        .expect("a free port")
}

/// Returns the address of [`free_port`].
pub fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}
