//! Keeps calls to a model server with an `http://` URL inside the networks that an administrator
//! has allowed, because they carry a token without encryption.
//!
//! The agent checks this when it connects. The replicas cannot, because a host name may resolve
//! differently for them, or change later.

use evermint_core::network::IpNetwork;
use evermint_net::dns;
use http::header::HOST;
use http::{Request, Uri};

use crate::upstream::body::{Body, BoxError};

/// The only networks to which a request may go, as an extension of the request.
#[derive(Clone)]
pub(crate) struct AllowedNetworks(Vec<IpNetwork>);

impl AllowedNetworks {
    pub(crate) fn new(networks: &[String]) -> Self {
        let valid = networks.iter().filter_map(|network| network.parse().ok());
        Self(valid.collect())
    }

    /// Replaces the host in the request's URL by an allowed address, so that no second DNS lookup
    /// can lead elsewhere.
    pub(super) async fn pin(self, request: &mut Request<Body>) -> Result<(), BoxError> {
        let mut uri = request.uri().clone().into_parts();
        let authority = uri.authority.ok_or("the URL has no host")?;
        let host = authority.host().trim_matches(['[', ']']);

        // Model servers often listen only on IPv4, even if their name has both kinds of addresses.
        let addresses = dns::lookup(host, authority.port_u16().unwrap_or(80), dns::TIMEOUT).await?;
        let allowed = addresses.into_iter().filter(|address| {
            self.0
                .iter()
                .any(|network| network.contains(address.ip().to_canonical()))
        });
        let address = allowed
            .min_by_key(std::net::SocketAddr::is_ipv6)
            .ok_or_else(|| {
                format!(
                    "plain HTTP is not allowed, because {host} has no address in the replicas' \
                     routes.allow_http_networks"
                )
            })?;

        request
            .headers_mut()
            .insert(HOST, authority.as_str().parse()?);
        uri.authority = Some(address.to_string().parse()?);
        *request.uri_mut() = Uri::from_parts(uri)?;
        Ok(())
    }
}
