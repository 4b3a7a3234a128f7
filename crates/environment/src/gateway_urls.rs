//! Leads the calls for a provider's model gateway through the Evermint agent.
//!
//! Without a route, the cluster puts the gateway's URL into a variable such as `OPENAI_BASE_URL`. An
//! SDK would then send any key there, also a program's own one for the vendor. So the variable gets a
//! URL at the agent, which contains the gateway's. The agent then knows that it has chosen the
//! destination, and not the program.

use evermint_client::{PlainVariable, Snapshot};

use crate::address::AgentAddress;
use crate::variables::Variables;

/// The beginning of a gateway's URL, and the agent's path that takes its place.
pub const PREFIXES: [(&str, &str); 2] = [("https://", "/gateway/"), ("http://", "/http-gateway/")];

const VARIABLES: [&str; 4] = [
    "ANTHROPIC_BASE_URL",
    "NVIDIA_BASE_URL",
    "OPENAI_BASE_URL",
    "OPENAI_API_BASE",
];

/// The sandbox's variables that name a gateway.
pub fn gateway_urls(snapshot: &Snapshot) -> impl Iterator<Item = &PlainVariable> {
    let plain = snapshot.plain().iter();
    plain.filter(|plain| VARIABLES.contains(&plain.key.as_str()))
}

pub(crate) fn configure(variables: &mut Variables, snapshot: &Snapshot, agent: &AgentAddress<'_>) {
    for gateway in gateway_urls(snapshot) {
        for (scheme, path) in PREFIXES {
            if let Some(address) = gateway.value.strip_prefix(scheme) {
                variables.set(&gateway.key, format!("{}{path}{address}", agent.models()));
            }
        }
    }
}
