//! Leads the calls for a provider's model gateway through the Evermint agent.
//!
//! Without a route, the cluster puts the gateway's URL into a variable such as `OPENAI_BASE_URL`. An
//! SDK would then send any key there, also a program's own one for the vendor. So the variable gets a
//! URL at the agent, which contains the gateway's. The agent then knows that it has chosen the
//! destination, and not the program.

use evermint_client::{Credential, Snapshot};
use http::Uri;

use crate::address::AgentAddress;
use crate::variables::Variables;

/// The agent's path that is followed by a gateway's host and path.
pub const PATH_PREFIX: &str = "/gateway/";

const VARIABLES: [&str; 4] = [
    "ANTHROPIC_BASE_URL",
    "NVIDIA_BASE_URL",
    "OPENAI_BASE_URL",
    "OPENAI_API_BASE",
];

/// A variable of the sandbox that names a gateway at which its provider's placeholder works.
pub struct GatewayUrl<'a> {
    /// The variable's name.
    pub variable: &'a str,
    /// The URL without `https://`.
    pub address: &'a str,
    /// The host, and the port if the URL has one.
    pub authority: &'a str,
    /// The provider's credential for that gateway.
    pub credential: Credential<'a>,
}

/// The gateways that the sandbox's variables name.
pub fn gateway_urls(snapshot: &Snapshot) -> impl Iterator<Item = GatewayUrl<'_>> {
    let plain = snapshot.plain().iter();
    let named = plain.filter(|plain| VARIABLES.contains(&plain.key.as_str()));
    named.filter_map(|plain| {
        let address = plain.value.strip_prefix("https://")?;
        let url: Uri = plain.value.parse().ok()?;
        let host = url.host()?.trim_matches(['[', ']']).to_ascii_lowercase();
        let port = url.port_u16().unwrap_or(443);

        // A provider can have further keys, which no SDK reads.
        let (vendor, _) = plain.key.split_once('_')?;
        let credential = snapshot
            .credentials()
            .filter(|c| c.provider() == plain.provider && c.endpoint(&host, port).is_some())
            .min_by_key(|c| !c.key().starts_with(vendor))?;
        Some(GatewayUrl {
            variable: &plain.key,
            address,
            authority: address.split('/').next()?,
            credential,
        })
    })
}

pub(crate) fn configure(variables: &mut Variables, snapshot: &Snapshot, agent: &AgentAddress<'_>) {
    for gateway in gateway_urls(snapshot) {
        let url = format!("{}{PATH_PREFIX}{}", agent.models(), gateway.address);
        variables.set(gateway.variable, url);
    }
}
