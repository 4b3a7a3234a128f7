//! Describes a provider for an export, so that another cluster sends each credential to the same
//! hosts.
//!
//! Stored servers do not leave the cluster, and `evermint apply` decides them again from the
//! exported settings and routes. So this module tries that out, and corrects the settings where the
//! result would differ. The [parent module](super) explains the terms.

use std::collections::BTreeMap;

use super::changes::PairChange;
use super::decision::Supplied;
use super::draft::Draft;
use super::{ALLOW_VENDOR_HOSTS, ProviderDestinations, has_host, origin_of, server_setting};
use crate::id::CredentialKey;
use crate::profile::binding::Binding;

/// The settings of an exported provider. Its stopped routes are not exported.
pub struct Export {
    /// The stored settings, with those that another cluster needs.
    pub config: BTreeMap<String, String>,
    /// The hosts that credentials would still gain or lose there.
    pub differences: Vec<PairChange>,
}

impl Draft<'_> {
    /// The settings with which the working routes give the same destinations in another cluster.
    pub fn export(&self) -> Export {
        let stored = self.try_export(self.settings_that_suit_routes());
        let mut export = self.keep_keys_from_vendor(stored);
        for pair in export.differences.clone() {
            export = self.name_server(export, &pair);
        }
        export
    }

    fn try_export(&self, config: BTreeMap<String, String>) -> Export {
        Export {
            differences: self.differences_after_import(&config),
            config,
        }
    }

    /// The stored settings, without each `server.KEY` that names the host of another route or of a
    /// deleted one. With it, the key's routes without a URL would be refused.
    fn settings_that_suit_routes(&self) -> BTreeMap<String, String> {
        let view = self.destinations();
        let mut config = self.provider.config.clone();
        for key in &self.provider.credentials {
            let setting = server_setting(key);
            let Some(named) = config.get(&setting).map(|url| view.server_at_url(key, url)) else {
                continue;
            };

            let without_url = view
                .routes_with(key)
                .filter(|routed| routed.route.upstream.url.is_none());
            let mut apis = without_url.flat_map(|routed| &routed.api);
            if apis.any(|api| view.foreign_address(&named, api).is_some()) {
                config.remove(&setting);
            }
        }
        config
    }

    /// Sets `allow_vendor_hosts=false` if a key without any host would gain the vendor's. A stopped
    /// or deleted route can leave such a key, and no URL can express its server.
    fn keep_keys_from_vendor(&self, export: Export) -> Export {
        let view = self.destinations();
        let gains_vendor = |pair: &&PairChange| {
            let mut added = pair.added.iter();
            added.any(|at| has_host(&view.vendor, at)) && view.url_of_server(&pair.key).is_none()
        };
        let gaining = Vec::from_iter(export.differences.iter().filter(gains_vendor));
        if gaining.is_empty() {
            return export;
        }

        let mut config = export.config;
        for pair in gaining {
            config.remove(&server_setting(&pair.key));
        }
        config
            .entry(ALLOW_VENDOR_HOSTS.to_owned())
            .or_insert_with(|| false.to_string());
        self.try_export(config)
    }

    /// Sets `server.KEY` for a key with a `difference`, if that removes it, or at least keeps the key
    /// from gaining a host.
    fn name_server(&self, export: Export, difference: &PairChange) -> Export {
        let Some(url) = self.destinations().url_of_server(&difference.key) else {
            return export;
        };
        let mut config = export.config.clone();
        config.insert(server_setting(&difference.key), url);
        let named = self.try_export(config);

        let is_better = match named.differences.iter().find(|d| d.key == difference.key) {
            None => true,
            Some(remaining) => remaining.added.is_empty() && !difference.added.is_empty(),
        };
        if is_better { named } else { export }
    }

    /// Creates the provider anew with `config` and its working routes, and compares the hosts.
    fn differences_after_import(&self, config: &BTreeMap<String, String>) -> Vec<PairChange> {
        let withheld = self.withheld_routes();
        let mut routes = self.routes.clone();
        routes.retain(|route| {
            let has_token = route
                .credential
                .iter()
                .all(|key| self.provider.credentials.contains(key));
            has_token && !withheld.contains(&route.name)
        });
        routes.sort_by_key(|route| route.upstream.url.is_some());

        let mut imported = self.description(|_| false);
        imported.provider.config.clone_from(config);
        let mut empty = imported.clone();
        empty.provider.config.clear();
        empty.provider.credentials.clear();

        let mut supplied = Supplied {
            settings: config.keys().cloned().collect(),
            is_declaration: true,
            ..Supplied::default()
        };
        imported.decide(&empty, &supplied);
        for route in routes {
            // A route that would be refused shows as a host that its credential loses.
            if !imported.needs_url(&route, &supplied) {
                supplied.routes.insert(route.name.clone());
                imported.routes.push(route);
                imported.decide(&empty, &supplied);
            }
        }

        let (here, there) = (self.destinations(), imported.destinations());
        let pairs = self.provider.credentials.iter().map(|key| {
            let (old, new) = (here.for_key(key).all(), there.for_key(key).all());
            PairChange {
                key: key.clone(),
                added: without_hosts(&new, &old),
                removed: without_hosts(&old, &new),
            }
        });
        pairs
            .filter(|pair| !pair.added.is_empty() || !pair.removed.is_empty())
            .collect()
    }
}

impl ProviderDestinations<'_> {
    /// A URL that names the server of a credential in `server.KEY`.
    fn url_of_server(&self, key: &CredentialKey) -> Option<String> {
        let host = self.host_of_server(&self.server_of(key))?;
        (!host.host.contains('*')).then(|| origin_of(&host))
    }
}

/// The `bindings` whose host is not among the `others`.
fn without_hosts(bindings: &[Binding], others: &[Binding]) -> Vec<Binding> {
    let own = bindings.iter().filter(|binding| !has_host(others, binding));
    own.cloned().collect()
}
