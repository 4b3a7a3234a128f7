//! Keeps a provider in the cloud that its settings select: the key of an Azure resource at that
//! resource, and a refresh's default scopes in a national cloud.

use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::provider::Provider;

use super::planner::{Planner, host_of};
use crate::error::{self, Error};
use crate::validate::entry;

/// The setting of `azure-openai` that tells the cloud of its resource.
pub(super) const AZURE_DOMAIN: &str = "AZURE_OPENAI_DOMAIN";
const AZURE_RESOURCE: &str = "AZURE_OPENAI_RESOURCE";
const AZURE_ENDPOINT: &str = "AZURE_OPENAI_ENDPOINT";

impl Planner<'_> {
    /// Records the cloud of an Azure endpoint that is stored as the name of its resource. In the
    /// other clouds, that name can be somebody else's.
    ///
    /// Unchanged settings stay as they are, so that a repeated file or a rotation moves no key. So
    /// do those of a connector that has keys, whose server cannot change.
    pub(super) fn keep_azure_cloud(&self, provider: &mut Provider) {
        let mut known = self.profile.iter().flat_map(|profile| &profile.config);
        let is_changed = (self.stored).is_none_or(|stored| stored.config != provider.config);
        if known.any(|key| key.name == AZURE_DOMAIN)
            && is_changed
            && !self.has_user_keys()
            && !self.unfolded_urls().is_empty()
        {
            // Only the URLs of the public cloud match the profile's template.
            let domain = "azure.com".to_owned();
            provider.config.insert(AZURE_DOMAIN.to_owned(), domain);
        }
    }

    /// Refuses the name of an Azure resource that has no effect, because the provider's endpoint is
    /// that of another resource.
    pub(super) fn check_azure_resource(&self, provider: &Provider) -> Result<(), Error> {
        let value = |name| {
            let (value, _) = self.profile?.config_value(&provider.config, name)?;
            Some(value.to_ascii_lowercase())
        };
        let mut given = self.change.config.keys();
        let host = value(AZURE_ENDPOINT).and_then(|url| host_of(&url));

        // Any other host in Azure's domains, such as a virtual machine, is a gateway.
        if let Some((resource, host)) = value(AZURE_RESOURCE).zip(host)
            && let Some((name, domain)) = host.split_once('.')
            && let Some(("openai" | "cognitiveservices" | "services.ai", _)) =
                domain.split_once(".azure.")
            && name != resource
            && given.any(|other| self.is_same_setting(AZURE_RESOURCE, other))
        {
            let problem = format!(
                "has no effect while the provider's endpoint is at {host}; leave it out, or give \
                 the setting endpoint=https://{resource}.{domain} with the key"
            );
            return Err(error::invalid_field(&entry("config", "resource"), &problem));
        }
        Ok(())
    }

    /// Whether the change is about a connector in which users have stored keys.
    fn has_user_keys(&self) -> bool {
        let connector = self.stored.filter(|stored| stored.takes_user_keys());
        connector.is_some_and(|stored| self.state.connections_of(stored.id, "").next().is_some())
    }

    /// A request that updates the scopes of a refresh, if the changed settings select another
    /// variant of its profile, such as another national cloud. Scopes that the operator has chosen
    /// stay as they are.
    pub(super) fn rescoped(&self) -> Option<RefreshRequest> {
        let profile = self.profile?;
        let old = self.stored?;
        if !old.is_plain() || !self.is_patch() {
            return None;
        }

        let mut new = old.clone();
        new.config.retain(|name, _| {
            !self
                .change
                .delete_config
                .iter()
                .any(|other| self.is_same_setting(name, other))
        });
        self.set(&mut new, self.change.config.clone());

        self.credentials().find_map(|credential| {
            let spec = profile.spec_of(credential)?;
            let config = &credential.refresh.as_ref()?.config;
            let [old_default, new_default] = [old, &new].map(|provider| {
                spec.selected(profile, &provider.config, &config.material)
                    .scopes
                    .clone()
            });
            (old_default != new_default && old_default == config.scopes).then(|| RefreshRequest {
                key: Some(credential.id.key.clone()),
                scopes: new_default,
                ..Default::default()
            })
        })
    }
}
