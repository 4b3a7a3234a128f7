//! Finds out from Linux's `/proc` which user owns a TCP socket of this network namespace. On other
//! systems the files are missing, so no socket is found.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicU16, Ordering};

/// Each table lists its listeners first.
const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];

/// The port of [`reserve_port`], or 0.
static RESERVED_PORT: AtomicU16 = AtomicU16::new(0);

/// An open TCP socket.
#[derive(Debug)]
pub struct Socket {
    /// Its own address.
    pub local: SocketAddr,
    /// The address of its peer. A listener has port 0.
    pub remote: SocketAddr,
    /// The id of its owner.
    pub user: u32,
}

/// The sockets with this local port. A read can miss one while others are being closed.
pub fn at_port(port: u16) -> impl Iterator<Item = Socket> {
    parse(TABLES.into_iter().flat_map(lines), port)
}

/// Declares that this user's own program listens at `port` of this machine, such as the personal
/// replica. [`check_listener`] then refuses anybody else's.
pub fn reserve_port(port: u16) {
    RESERVED_PORT.store(port, Ordering::Relaxed);
}

/// Checks that only this user or root listens at the loopback `port`, if that is the reserved one.
///
/// # Errors
/// If another user listens there, or nobody does.
pub fn check_listener(port: u16) -> io::Result<()> {
    if port != RESERVED_PORT.load(Ordering::Relaxed) || !Path::new(TABLES[0]).exists() {
        return Ok(());
    }

    // The fourth column is the state, and the first line has the names of the columns.
    let is_listener = |line: &String| line.split_ascii_whitespace().nth(3) == Some("0A");
    let listeners = TABLES
        .into_iter()
        .flat_map(|table| lines(table).skip(1).take_while(is_listener));
    let users = Vec::from_iter(parse(listeners, port).map(|socket| socket.user));

    let own = rustix::process::geteuid().as_raw();
    match users.iter().find(|user| ![0, own].contains(user)) {
        Some(user) => Err(io::Error::other(format!(
            "a program of another user (id {user}) listens at port {port}, so nothing was sent to it"
        ))),
        None if users.is_empty() => Err(io::ErrorKind::ConnectionRefused.into()),
        None => Ok(()),
    }
}

fn lines(table: &str) -> impl Iterator<Item = String> + use<> {
    let file = File::open(table).into_iter();
    file.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok))
}

fn parse(lines: impl Iterator<Item = String>, port: u16) -> impl Iterator<Item = Socket> {
    // Each new connection searches the lines of all others, so most lines must not be parsed.
    let port = format!(":{port:04X}");
    lines.filter_map(move |line| {
        // The columns are: number, local address, remote address, state, queues, timer,
        // retransmits, user, timeout, inode.
        let mut fields = line.split_ascii_whitespace();
        let local = address(fields.nth(1).filter(|own| own.ends_with(&port))?)?;
        let remote = address(fields.next()?)?;
        let (user, inode) = (fields.nth(4)?.parse().ok()?, fields.nth(1)?);

        // A socket that its process has closed is shown as root's.
        (inode != "0").then_some(Socket {
            local,
            remote,
            user,
        })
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
