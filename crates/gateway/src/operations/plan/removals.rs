//! Finds what a change removes. A declaration is a patch that first removes what a file can declare.

use evermint_core::credential::Credential;
use evermint_core::destinations::{ALLOW_VENDOR_HOSTS, server_setting};
use evermint_core::identity::Identity;
use evermint_core::profile::DEFAULT_MARK;
use evermint_core::profile::login::setting;

use super::clouds::AZURE_DOMAIN;
use super::planner::Planner;

/// Everything that a change removes, whether it says so or leaves it out of a declaration.
#[derive(Default)]
pub(super) struct Removals<'a> {
    pub(super) settings: Vec<&'a String>,
    pub(super) labels: Vec<&'a String>,
    pub(super) return_to: Vec<&'a String>,
    /// These are removed unless the request turns out to give them a value or a refresh.
    pub(super) credentials: Vec<&'a Credential>,
}

impl<'a> Planner<'a> {
    pub(super) fn removals(&self) -> Removals<'a> {
        let change = self.change;
        let mut removals = Removals {
            settings: Vec::from_iter(change.delete_config.iter().chain(self.unfolded_urls())),
            // The labels that get a value are added again afterwards.
            labels: change.labels.keys().collect(),
            return_to: change
                .connector
                .iter()
                .flat_map(|connector| &connector.remove_return_to)
                .collect(),
            credentials: Vec::new(),
        };

        if let Some(stored) = self.stored
            && self.is_declaration()
        {
            for (name, value) in &stored.config {
                // These settings keep a key from further hosts. Leaving them out of a file does not
                // lift that restriction; only another value does.
                let withholds = (name == ALLOW_VENDOR_HOSTS && value == "false")
                    || name == AZURE_DOMAIN
                    || stored
                        .credentials
                        .iter()
                        .any(|key| server_setting(key) == *name);
                if !withholds && !self.is_discovered(name) {
                    removals.settings.push(name);
                }
            }
            removals.labels.extend(stored.labels.keys());
            removals.return_to.extend(
                stored
                    .connector
                    .iter()
                    .flat_map(|connector| &connector.return_to),
            );
            removals
                .credentials
                .extend(self.credentials().map(|credential| &**credential));
        }
        removals
    }

    /// Whether a setting comes from a login, from the host or from a key file that stays, rather
    /// than from the operator.
    fn is_discovered(&self, name: &str) -> bool {
        if self.change.connector.is_some() {
            return false;
        }

        let name = name.strip_prefix(DEFAULT_MARK).unwrap_or(name);
        let is_from_login = setting::ALL.contains(&name)
            || self
                .profile
                .is_some_and(|profile| profile.is_of_connection(name));
        let is_from_host = self.asked_identity() == Some(Identity::Host)
            && self.is_same_setting(name, "GOOGLE_CLOUD_PROJECT");
        let is_from_file = ["project_id", "quota_project_id"]
            .iter()
            .any(|key| self.is_same_setting(name, key));
        is_from_login || is_from_host || (is_from_file && self.keeps_key_file())
    }

    /// Whether the change names a stored JSON key file without giving a new one, so that it stays.
    fn keeps_key_file(&self) -> bool {
        let specs = self
            .credentials()
            .filter_map(|credential| self.profile?.spec_of(credential));
        let mut files = specs
            .flat_map(|spec| &spec.material)
            .filter(|material| material.name.ends_with("_json"));
        files.any(|file| {
            self.change
                .credentials
                .iter()
                .any(|(name, value)| value.is_kept() && file.is_called(name))
        })
    }
}
