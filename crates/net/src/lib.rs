//! How every part of Evermint opens a connection, to issuers, peers, gateways, webhook receivers
//! and upstream APIs alike.
//!
//! A caller looks the name up with [`dns`], checks the addresses against its own rules, and
//! connects. The lookup never counts against the connect timeout. `docs/reference/limits.md` lists
//! the resulting times.

pub mod dns;
#[cfg(feature = "http")]
pub mod http;
pub mod sockets;
pub mod tcp;
pub mod tls;
