//! Commands that edit the labels of providers and the settings of clients, so that files for
//! `evermint apply` can manage them.
#![allow(missing_docs, reason = "the names say it")]

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::client::ClientBinding;
use crate::id::{ClientId, CredentialKey, ProviderId};
use crate::network::IpNetwork;
use crate::time::UnixMs;

/// Sets labels of a provider, and deletes those with `None`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetLabels {
    pub provider: ProviderId,
    pub labels: BTreeMap<String, Option<String>>,
}

/// Changes an OAuth client, but not its id or its authentication method. Entries are removed before
/// others are added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateClient {
    pub id: ClientId,
    /// Without a key, all credentials of the provider.
    pub remove_credentials: Vec<(ProviderId, Option<CredentialKey>)>,
    pub add_credentials: Vec<ClientBinding>,
    /// The labels to set; `None` deletes a label.
    pub labels: BTreeMap<String, Option<String>>,
    pub remove_networks: Vec<IpNetwork>,
    pub add_networks: Vec<IpNetwork>,
    /// `None` keeps the minimum lifetime, and 0 removes it.
    pub min_lifetime_ms: Option<u64>,
    /// `None` keeps the expiry, and 0 removes it.
    pub expires_at: Option<UnixMs>,
}
