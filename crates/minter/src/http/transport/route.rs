//! Decides whether a request goes to its issuer directly or through a proxy, and looks up the
//! addresses to connect to.

use std::net::SocketAddr;
use std::time::Duration;

use evermint_core::mint::MintDeadline;
use evermint_net::dns;

use super::Transport;
use super::no_answer::{NoAnswer, unsent};
use crate::http::endpoint::CheckedEndpoint;
use crate::http::resolver::NoAddress;
use crate::limits::issuer_limiter::IssuerPermit;
use crate::limits::issuer_limiter::Outcome;

/// Time for the lookup of an issuer behind a proxy: such networks often know only their own names.
const BEHIND_PROXY_TIMEOUT: Duration = Duration::from_secs(1);

/// The HTTP client and the addresses for one request. It is unrelated to the routes of models.
pub(super) struct Route<'a> {
    pub(super) client: &'a reqwest::Client,
    /// The addresses of the issuer or of its proxy. Empty if the issuer's URL has an IP address.
    pub(super) addresses: Vec<SocketAddr>,
    /// How errors name the destination.
    pub(super) name: String,
}

impl Transport {
    /// Looks up where a request has to connect. A failed lookup counts as a failed connection, and
    /// uses up the permit.
    ///
    /// # Errors
    /// If the lookup fails, or the endpoint's name has no allowed address. A proxy resolves the name
    /// again, so names that are unknown here are left to it.
    pub(super) async fn route(
        &self,
        endpoint: &CheckedEndpoint,
        deadline: &dyn MintDeadline,
        permit: IssuerPermit,
    ) -> Result<(Route<'_>, IssuerPermit), NoAnswer> {
        let host = endpoint.url.host_str().unwrap_or_default();
        let limit = lookup_limit(deadline);
        let mut client = &self.client;
        let mut name = endpoint.authority.clone();

        let addresses = if let Some(proxy) = self.proxies.for_host(host) {
            // This lookup only protects against SSRF. Its addresses are not used.
            if let Err(NoAddress::Refused(refused)) =
                self.resolver.allowed(host, BEHIND_PROXY_TIMEOUT).await
            {
                return Err(unsent(refused.to_string()));
            }
            if let Some((_, proxied)) = self.proxied.iter().find(|(known, _)| known == proxy) {
                client = proxied;
            }
            name += &format!(" through the proxy {}", proxy.authority);

            // The operator chose the proxy, so it may have any address.
            dns::lookup_authority(&proxy.authority, limit)
                .await
                .map_err(NoAddress::from)
        } else if let Some(domain) = endpoint.url.domain() {
            self.resolver.allowed(domain, limit).await
        } else {
            Ok(Vec::new())
        };

        let cause = match addresses {
            Ok(addresses) => {
                let route = Route {
                    client,
                    addresses,
                    name,
                };
                return Ok((route, permit));
            }
            Err(NoAddress::Refused(refused)) => refused.to_string(),
            Err(NoAddress::Lookup(error)) => format!("cannot reach {name}: {error}"),
        };
        permit.report(Outcome::Unreachable);
        Err(unsent(cause))
    }
}

/// The time limit for a DNS lookup: a quarter of the remaining time for a scheduled mint, and three
/// quarters for other requests.
///
/// A mint keeps most of its time for the response, because a late one would put it in doubt. If the
/// lookup takes longer, nothing is sent, and the retry uses the lookup's result.
fn lookup_limit(deadline: &dyn MintDeadline) -> Duration {
    let quarter = deadline.remaining_for_response() / 4;
    let is_scheduled_mint = deadline.requester().is_some();
    if is_scheduled_mint {
        quarter
    } else {
        quarter * 3
    }
}
