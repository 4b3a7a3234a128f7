//! What a replica does with identities outside of mints.

use std::collections::BTreeMap;

use evermint_core::credential::RefreshConfig;
use evermint_core::mint::Failure;
use evermint_core::secret::Secret;

use super::cluster_keys::ClusterKeys;
use super::host::FETCH_TIMEOUT;
use super::host::request::HostRequest;
use crate::http::web::FixedDeadline;
use crate::minter::HttpMinter;
use crate::strategy::refresher;

impl HttpMinter {
    /// Sets the source of the cluster's key, once the replica has its state. Later calls have no
    /// effect.
    pub fn sign_with(&self, keys: Box<dyn ClusterKeys>) {
        self.context.cluster_keys.get_or_init(|| keys);
    }

    /// The token that a mint of this refresh requests from the host; `None` if it does not use the
    /// host's identity.
    pub fn host_request(
        &self,
        config: &RefreshConfig,
        secrets: &BTreeMap<String, Secret>,
    ) -> Option<HostRequest> {
        refresher(config.strategy).host_request(&self.setup(config, secrets))
    }

    /// The account, role or profile with which this host answers the request of a refresh; empty if
    /// it does not say.
    ///
    /// # Errors
    /// The failure that a mint would have.
    pub async fn host_principal(
        &self,
        config: &RefreshConfig,
        request: &HostRequest,
    ) -> Result<String, Failure> {
        let deadline = FixedDeadline::after(2 * FETCH_TIMEOUT);
        let secrets = BTreeMap::new();
        let attempt = self.setup(config, &secrets).attempt_until(deadline);
        Ok(attempt.ask_host(request).await?.principal)
    }
}
