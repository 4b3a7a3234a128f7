//! Uses Linux's `/proc` to find out which user has opened a loopback connection, so that the agent
//! does not give tokens to other users of the machine. On other systems the files are missing, and
//! the agent asks for a secret instead.
//!
//! This file also makes the agent the reaper of its command's orphans, another feature that only
//! Linux has.

#[cfg(target_os = "linux")]
mod sock_diag;

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;

use evermint_net::sockets;

/// How often the tables of sockets are read, because a read can miss one.
const READS_MAX: usize = 4;

/// Makes this process the parent of the processes that its children leave behind. If that fails,
/// init reaps them.
pub(crate) fn adopt_orphans() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
}

/// Whether [`is_own_user`] works: the tables exist, and have this process's listener.
pub(crate) fn names_owners(listener: SocketAddr) -> bool {
    owner(listener, |_| true).is_some()
}

/// Whether the connection from `peer` to `listener` belongs to root, or to the user of this process
/// or of a descendant.
pub(crate) fn is_own_user(peer: SocketAddr, listener: SocketAddr) -> bool {
    connection_owner(peer, listener).is_some_and(|user| {
        user == 0 || user == rustix::process::geteuid().as_raw() || has_descendant_of(user)
    })
}

fn connection_owner(peer: SocketAddr, listener: SocketAddr) -> Option<u32> {
    #[cfg(target_os = "linux")]
    if let Some(user) = sock_diag::owner(peer, listener) {
        return Some(user);
    }
    owner(peer, |remote| remote == listener)
}

/// The user of the open socket with this local address and a wanted remote one.
fn owner(local: SocketAddr, is_wanted: impl Fn(SocketAddr) -> bool) -> Option<u32> {
    let sockets = (0..READS_MAX).flat_map(|_| sockets::at_port(local.port()));
    let mut wanted = sockets.filter(|socket| socket.local == local && is_wanted(socket.remote));
    wanted.next().map(|socket| socket.user)
}

/// Whether a descendant of this process runs as `user`.
fn has_descendant_of(user: u32) -> bool {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes = entries.filter_map(|entry| {
        let id: u32 = entry.file_name().to_str()?.parse().ok()?;
        let status = fs::read_to_string(entry.path().join("status")).ok()?;
        let field = |name| {
            status
                .lines()
                .find_map(|line| line.strip_prefix(name))?
                .split_whitespace()
                .last()?
                .parse::<u32>()
                .ok()
        };
        Some((id, (field("PPid:")?, field("Uid:")?)))
    });
    let processes: BTreeMap<_, _> = processes.collect();
    processes
        .values()
        .filter(|(_, of)| *of == user)
        .any(|(parent, _)| {
            let ancestors = std::iter::successors(Some(*parent), |id| Some(processes.get(id)?.0));
            ancestors
                .take(processes.len())
                .any(|id| id == std::process::id())
        })
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_connection_has_an_owner_until_it_is_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert!(names_owners(address));
        let stream = TcpStream::connect(address).unwrap();
        let (_accepted, peer) = listener.accept().unwrap();
        assert!(is_own_user(peer, address));
        drop(stream);
        assert!(!is_own_user(peer, address));
    }
}
