//! Uses Linux's `/proc` to find out which user has opened a loopback connection, so that the agent
//! does not give tokens to other users of the machine. On other systems the files are missing, and
//! the agent asks for a secret instead.
//!
//! This file also makes the agent the reaper of its command's orphans, another feature that only
//! Linux has.

#[cfg(target_os = "linux")]
mod sock_diag;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

/// The TCP sockets of this network namespace.
const SOCKETS: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// How often these tables are read, because a read can miss a socket while others are being closed.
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
    // Each new connection searches the lines of all others, so most lines must not be parsed.
    let port = format!(":{:04X}", local.port());

    let tables = std::iter::repeat_n(SOCKETS, READS_MAX)
        .flatten()
        .filter_map(|path| File::open(path).ok());
    let mut lines = tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok));
    lines.find_map(|line| {
        // The columns are: number, local address, remote address, state, queues, timer,
        // retransmits, user, timeout, inode.
        let mut fields = line.split_ascii_whitespace();
        let own = fields.nth(1).filter(|own| own.ends_with(&port))?;
        if address(own)? != local || !is_wanted(address(fields.next()?)?) {
            return None;
        }

        let (user, inode) = (fields.nth(4)?, fields.nth(1)?);
        // A socket that its process has closed is shown as root's.
        user.parse().ok().filter(|_| inode != "0")
    })
}

/// Parses an address of the tables: words of 32 bits in the machine's byte order, and the port, in
/// hex.
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let word = |at: usize| {
        u32::from_str_radix(ip.get(at * 8..at * 8 + 8)?, 16)
            .ok()
            .map(u32::to_ne_bytes)
    };
    let ip = match ip.len() {
        8 => IpAddr::from(word(0)?),
        _ => IpAddr::from(
            *[word(0)?, word(1)?, word(2)?, word(3)?]
                .as_flattened()
                .first_chunk::<16>()?,
        ),
    };
    Some(SocketAddr::new(
        ip.to_canonical(),
        u16::from_str_radix(port, 16).ok()?,
    ))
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
