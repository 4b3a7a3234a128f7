//! Asks Linux for the owner of one TCP connection, as described in `sock_diag(7)`.
//!
//! A read of `/proc/net/tcp` visits every slot of the kernel's table of connections, which takes
//! about a millisecond on a machine with much memory. This request is a single lookup.

use std::net::{IpAddr, SocketAddr};

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;

/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_SIZE: u32 = 72;

// Offsets in a response, which consists of `nlmsghdr` and `inet_diag_msg`.
const TYPE_AT: usize = 4;
const PORTS_AT: usize = 20;
const USER_AT: usize = 80;
const INODE_AT: usize = 84;

/// The user of the open socket with these addresses. `None` if there is none, or if the kernel does
/// not take such requests, as in some containers.
pub(super) fn owner(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    let socket = socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )
    .ok()?;
    send(&socket, &request(local, remote), SendFlags::empty()).ok()?;

    // The kernel has responded by the time that `send` returns.
    let mut buffer = [0; 512];
    let (length, _) = recv(&socket, &mut buffer, RecvFlags::DONTWAIT).ok()?;
    let response = &buffer[..length];
    let word = |at: usize| Some(u32::from_ne_bytes(*response.get(at..)?.first_chunk()?));

    // Without such a connection, the kernel describes a socket that listens at `local`.
    let is_connection = response.get(TYPE_AT..TYPE_AT + 2)? == SOCK_DIAG_BY_FAMILY.to_ne_bytes()
        && response.get(PORTS_AT..PORTS_AT + 4)? == ports(local, remote);

    // A socket that its process has closed has no inode, and is shown as root's.
    if is_connection && word(INODE_AT)? != 0 {
        word(USER_AT)
    } else {
        None
    }
}

fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let family = match local.ip() {
        IpAddr::V4(_) => AddressFamily::INET,
        IpAddr::V6(_) => AddressFamily::INET6,
    };
    let [family, _] = family.as_raw().to_le_bytes();
    let (sequence_and_sender, all_states) = ([0; 8], [0xff; 4]);
    let (any_interface, no_cookie) = ([0; 4], [0xff; 8]);

    [
        &REQUEST_SIZE.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_sender,
        &[family, IPPROTO_TCP, 0, 0],
        &all_states,
        &ports(local, remote),
        &padded(local.ip()),
        &padded(remote.ip()),
        &any_interface,
        &no_cookie,
    ]
    .concat()
}

fn ports(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    [local.port().to_be_bytes(), remote.port().to_be_bytes()].concat()
}

fn padded(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => (u128::from(address.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(address) => address.octets(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// The kernel needs `tcp_diag`, which distributions have built in or load on demand.
    #[test]
    fn only_an_open_connection_has_an_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let stream = TcpStream::connect(address).unwrap();
        let (_accepted, peer) = listener.accept().unwrap();

        let me = rustix::process::geteuid().as_raw();
        assert_eq!(owner(peer, address), Some(me));
        assert_eq!(owner(address, "127.0.0.1:1".parse().unwrap()), None);
        drop(stream);
        assert_eq!(owner(peer, address), None);
    }
}
