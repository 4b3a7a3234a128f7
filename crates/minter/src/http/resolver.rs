//! Resolves host names and rejects addresses that are not allowed. The check is done here because a
//! second lookup could return other addresses: the client connects to the addresses that were
//! checked.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use evermint_net::dns;
use futures::future::BoxFuture;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

use crate::http::address::{AddressRules, RefusedKind};

/// Resolves a name within a time limit. The ports in the result are ignored.
pub(crate) type Lookup = Arc<
    dyn Fn(String, Duration) -> BoxFuture<'static, std::io::Result<Vec<SocketAddr>>> + Send + Sync,
>;

/// All addresses of the name are rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{name} resolves to a {kind} address ({address}), which is not allowed; see {}",
    kind.setting()
)]
pub(crate) struct AddressRefused {
    name: String,
    kind: RefusedKind,
    address: IpAddr,
}

/// Why a name has no address to connect to.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoAddress {
    #[error(transparent)]
    Refused(#[from] AddressRefused),
    #[error(transparent)]
    Lookup(#[from] std::io::Error),
}

/// A DNS resolver that returns only allowed addresses.
#[derive(Clone)]
pub(crate) struct CheckedResolver {
    rules: AddressRules,
    lookup: Lookup,
}

impl CheckedResolver {
    /// Uses the resolver of the operating system.
    pub(crate) fn system(rules: AddressRules) -> Self {
        let lookup = |name: String, limit| async move { Ok(dns::lookup(&name, 0, limit).await?) };
        Self::new(
            rules,
            Arc::new(move |name, limit| Box::pin(lookup(name, limit))),
        )
    }

    pub(crate) fn new(rules: AddressRules, lookup: Lookup) -> Self {
        Self { rules, lookup }
    }

    /// The allowed addresses of a name.
    pub(crate) async fn allowed(
        &self,
        name: &str,
        limit: Duration,
    ) -> Result<Vec<SocketAddr>, NoAddress> {
        let name = name.trim_matches(['[', ']']);
        let (mut allowed, mut refused) = (Vec::new(), None);
        for address in (self.lookup)(name.to_owned(), limit).await? {
            match check(&self.rules, name, address.ip().to_canonical()) {
                Ok(()) => allowed.push(address),
                Err(error) => refused = Some(error),
            }
        }
        match refused {
            Some(error) if allowed.is_empty() => Err(error.into()),
            _ => Ok(allowed),
        }
    }
}

impl std::fmt::Debug for CheckedResolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CheckedResolver").finish_non_exhaustive()
    }
}

tokio::task_local! {
    /// The addresses to which the request in its scope connects.
    pub(crate) static PREPARED: Vec<SocketAddr>;
}

/// Gives reqwest the addresses that were looked up before the request. A lookup inside reqwest
/// would count against the connect timeout.
pub(crate) struct PreparedAddresses;

impl Resolve for PreparedAddresses {
    fn resolve(&self, _: Name) -> Resolving {
        let addresses = PREPARED.try_with(Vec::clone);
        Box::pin(async { Ok(Box::new(addresses?.into_iter()) as Addrs) })
    }
}

/// Checks an address. `localhost` may use plain http, so it must resolve to loopback.
fn check(rules: &AddressRules, name: &str, address: IpAddr) -> Result<(), AddressRefused> {
    let kind = match rules.check(address) {
        Ok(()) if name == "localhost" && !address.is_loopback() => RefusedKind::ForeignLocalhost,
        Ok(()) => return Ok(()),
        Err(kind) => kind,
    };
    Err(AddressRefused {
        name: name.to_owned(),
        kind,
        address,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn resolve(
        rules: AddressRules,
        name: &str,
        answer: &[&str],
    ) -> Result<Vec<String>, String> {
        let answer: Vec<SocketAddr> = answer
            .iter()
            .map(|ip| SocketAddr::new(ip.parse().unwrap(), 0))
            .collect();
        let resolver = CheckedResolver::new(
            rules,
            Arc::new(move |_, _| {
                let answer = answer.clone();
                Box::pin(async move { Ok(answer) })
            }),
        );
        match resolver.allowed(name, dns::TIMEOUT).await {
            Ok(found) => Ok(found.iter().map(|a| a.ip().to_string()).collect()),
            Err(error) => Err(error.to_string()),
        }
    }

    #[tokio::test]
    async fn a_name_that_leads_inwards_is_refused() {
        for (answer, kind) in [
            (&["127.0.0.1"][..], "loopback"),
            (&["10.0.0.1", "192.168.1.1"], "private"),
            (&["169.254.169.254"], "metadata"),
            (&["::ffff:127.0.0.1"], "loopback"),
            (&["::1"], "loopback"),
        ] {
            let error = resolve(AddressRules::default(), "idp.example", answer)
                .await
                .unwrap_err();
            assert!(
                error.contains(kind) && error.contains("idp.example"),
                "{error}"
            );
        }
    }

    #[tokio::test]
    async fn only_the_allowed_addresses_of_a_name_are_connected_to() {
        let found = resolve(
            AddressRules::default(),
            "idp.example",
            &["10.0.0.1", "8.8.8.8"],
        )
        .await;
        assert_eq!(found, Ok(vec!["8.8.8.8".to_owned()]));
    }

    #[tokio::test]
    async fn localhost_leads_nowhere_else() {
        let rules = AddressRules {
            loopback: true,
            networks: vec!["10.0.0.0/8".parse().unwrap()],
        };
        for elsewhere in ["10.0.0.1", "8.8.8.8"] {
            assert!(
                resolve(rules.clone(), "localhost", &[elsewhere])
                    .await
                    .is_err()
            );
        }
        assert!(resolve(rules, "localhost", &["127.0.0.1"]).await.is_ok());
    }
}
