//! The network between replicas, and its faults.
//!
//! With root and iproute2, each place has a network namespace. A bridge in another namespace
//! connects them, and the harness has one too. Partitions are dropped packets. Otherwise all
//! replicas share loopback, with a proxy from [`proxies`] in front of each peer port.

pub mod namespaces;
pub mod netem;
pub mod proxies;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::time::Duration;

use namespaces::Namespaces;
use proxies::Proxies;

use crate::error::Error;
use crate::history::Place;

/// A fault of the packets, or bytes, from one place to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// Packets are dropped.
    Drop,
    /// Connections are reset.
    Reset,
    /// This percentage of packets is dropped. Proxies cannot do it, since TCP hides packet loss.
    Lose(u32),
    /// Connections that the first place opens to the second one fail. Those in the other direction
    /// work.
    Refuse,
    /// Bytes arrive later. Namespaces use [`netem`] instead.
    Delay(Duration),
}

/// An active fault rule; removed by [`Network::remove_rule`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub(crate) from: Place,
    pub(crate) to: Place,
    pub(crate) harm: LinkFault,
    /// Number of the rule in nft or in the proxies.
    pub(crate) handle: u64,
}

/// How the places of a run are connected.
#[derive(Debug)]
pub enum Network {
    /// Each place has a network namespace.
    Namespaces(Namespaces),
    /// All places share loopback.
    Proxies(Proxies),
}

impl Network {
    /// `namespaces` or `proxies`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Namespaces(_) => "namespaces",
            Self::Proxies(_) => "proxies",
        }
    }

    /// Returns the start of a command line that runs a program at a place.
    pub fn enter(&self, place: Place) -> Vec<OsString> {
        match self {
            Self::Namespaces(net) => net.enter(place),
            Self::Proxies(_) => Vec::new(),
        }
    }

    /// API address of a replica, for clients.
    pub fn api(&self, place: Place) -> SocketAddr {
        match self {
            Self::Namespaces(net) => net.api(place),
            Self::Proxies(net) => net.api(place),
        }
    }

    /// Address at which a replica listens for its peers.
    pub fn peer_listen(&self, place: Place) -> SocketAddr {
        match self {
            Self::Namespaces(net) => net.peer(place),
            Self::Proxies(net) => net.peer_listen(place),
        }
    }

    /// Address at which the peers reach a replica.
    pub fn peer(&self, place: Place) -> SocketAddr {
        match self {
            Self::Namespaces(net) => net.peer(place),
            Self::Proxies(net) => net.peer(place),
        }
    }

    /// Adds a fault in one direction between two places.
    ///
    /// # Errors
    /// If a command fails.
    pub async fn harm(&self, from: Place, to: Place, harm: LinkFault) -> Result<Rule, Error> {
        match self {
            Self::Namespaces(net) => net.harm(from, to, harm).await,
            Self::Proxies(net) => net.harm(from, to, harm),
        }
    }

    /// Number of packets, or chunks, that a rule has affected so far.
    ///
    /// # Errors
    /// If a command fails.
    pub async fn hits(&self, rule: &Rule) -> Result<u64, Error> {
        match self {
            Self::Namespaces(net) => net.hits(rule).await,
            Self::Proxies(net) => Ok(net.hits(rule)),
        }
    }

    /// Removes a rule.
    ///
    /// # Errors
    /// If a command fails.
    pub async fn remove_rule(&self, rule: &Rule) -> Result<(), Error> {
        match self {
            Self::Namespaces(net) => net.remove_rule(rule).await,
            Self::Proxies(net) => {
                net.remove_rule(rule);
                Ok(())
            }
        }
    }

    /// Removes the network.
    pub async fn down(&self) {
        if let Self::Namespaces(net) = self {
            net.down().await;
        }
    }
}
