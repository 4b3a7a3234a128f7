//! The settings that all reqwest clients start from.

use std::sync::Arc;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};

use crate::{dns, tls};

/// A client that uses [`dns`] and [`tls`], and ignores the proxies of the environment.
///
/// reqwest counts a lookup against its timeouts. A caller has to retry, and then gets the result of
/// the slow lookup, or has to look the name up first.
pub fn client() -> reqwest::ClientBuilder {
    // reqwest takes the provider from the process. An error means that it has one already.
    let _ = Arc::unwrap_or_clone(tls::provider()).install_default();
    reqwest::Client::builder()
        .no_proxy()
        .dns_resolver(Arc::new(Resolver))
}

struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let addresses = dns::lookup(name.as_str(), 0, dns::TIMEOUT).await?;
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}
