//! The stored *server* of each credential: the party that its values belong to, which decides the
//! hosts that may receive them.
//!
//! A server is the *vendor*, a list of hosts, or both. The vendor stands for the endpoints that the
//! provider's profile allows for every credential, such as `api.openai.com`. A list of hosts
//! describes anything else, such as a model gateway.
//!
//! [`destinations`](crate::destinations) decides and reads these records.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::id::CredentialKey;
use crate::intern::Interner;

/// The server to which the values of one credential belong. With the default, they are valid at no
/// host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyServer {
    /// Whether the values are valid at the vendor's endpoints.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub is_vendor: bool,
    /// The other hosts at which they are valid, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<ServerHost>,
}

/// One host of a server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ServerHost {
    /// In lower case. It can be a pattern from the profile.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl KeyServer {
    pub(crate) fn is_empty(&self) -> bool {
        !self.is_vendor && self.hosts.is_empty()
    }

    /// Adds the vendor and the hosts of `other`.
    pub(crate) fn extend(&mut self, other: Self) {
        self.is_vendor |= other.is_vendor;
        self.hosts.extend(other.hosts);
        self.hosts.sort();
        self.hosts.dedup();
    }
}

/// New servers by key. `None` removes a record.
pub type ServerChanges = BTreeMap<CredentialKey, Option<KeyServer>>;

type Entries = [(CredentialKey, KeyServer)];

/// The servers of one provider's credentials. It is encoded as a map, and equal ones share their
/// memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyServers(Option<Arc<Entries>>);

impl KeyServers {
    /// The stored server of the credential `key`. `None` for a connector, and for a credential that
    /// no change has touched since the cluster reached feature level 9. Readers then infer the
    /// server.
    pub fn get(&self, key: &CredentialKey) -> Option<&KeyServer> {
        self.iter()
            .find_map(|(stored_key, server)| (stored_key == key).then_some(server))
    }

    /// These servers after `changes`.
    #[must_use]
    pub fn changed(&self, changes: ServerChanges) -> Self {
        let mut servers = ServerChanges::new();
        for (key, server) in self.iter() {
            servers.insert(key.clone(), Some(server.clone()));
        }
        servers.extend(changes);
        servers
            .into_iter()
            .filter_map(|(key, server)| Some((key, server?)))
            .collect()
    }

    fn entries(&self) -> &Entries {
        self.0.as_deref().unwrap_or_default()
    }

    fn iter(&self) -> impl Iterator<Item = (&CredentialKey, &KeyServer)> {
        self.entries().iter().map(|(key, server)| (key, server))
    }
}

impl FromIterator<(CredentialKey, KeyServer)> for KeyServers {
    fn from_iter<I: IntoIterator<Item = (CredentialKey, KeyServer)>>(entries: I) -> Self {
        static POOL: LazyLock<Interner<Entries>> = LazyLock::new(Interner::new);

        let sorted = BTreeMap::from_iter(entries);
        Self((!sorted.is_empty()).then(|| POOL.intern(sorted.into_iter().collect())))
    }
}

impl Serialize for KeyServers {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for KeyServers {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        BTreeMap::<CredentialKey, KeyServer>::deserialize(from).map(Self::from_iter)
    }
}
