//! The DNS resolver, which a program can replace.

use std::io;
use std::net::SocketAddr;

use async_trait::async_trait;
use evermint_net::dns;

/// Resolves host names.
#[async_trait]
pub trait Resolve: Send + Sync + 'static {
    /// All addresses of `host`, with `port`.
    ///
    /// # Errors
    /// If the name cannot be resolved. The previous addresses stay in use.
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>>;
}

/// The resolver of the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemResolver;

#[async_trait]
impl Resolve for SystemResolver {
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        Ok(dns::lookup(host, port, dns::TIMEOUT).await?)
    }
}
