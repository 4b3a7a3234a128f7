//! Refuses changes to an identity that would give sandboxes more, or less, than the operator
//! intends.
//!
//! In place of a key, a refresh can use an *identity*: that of the *host*, which the cloud gives to
//! the machine of a replica, or that of the cluster. A narrowed token is minted from the same
//! material as its parent.
//!
//! The checks see the request (`change`), the provider and its credentials before it (`stored`,
//! `credentials()`), and the provider and the changed refreshes after it (`draft`).

use evermint_core::derived;
use evermint_core::identity::Identity;
use evermint_core::strategy::Strategy;
use evermint_proto::reason::Reason;
use uuid::Uuid;

use super::Planner;
use super::refresh::PlannedRefresh;
use super::stages::Draft;
use crate::error::{self, Error};
use crate::validate::entry;

/// The names of the material that makes a host act as a narrower identity. A profile maps its
/// settings, such as `AWS_ROLE_ARN`, to these.
const SELECTORS: [&str; 6] = [
    "role_arn",
    "service_account_email",
    "external_account_json",
    "client_id",
    "profile_id",
    "profile_name",
];

impl Planner<'_> {
    /// Refuses to serve the host's own identity if an unused value looks like an attempt to select
    /// a narrower one. An operator who writes `ROLE_ARN` for `AWS_ROLE_ARN` would otherwise give
    /// sandboxes all of the host's permissions, without an error.
    pub(super) fn check_host_selection(&self, draft: &Draft) -> Result<(), Error> {
        let Some(profile) = self.profile else {
            return Ok(());
        };
        let Some(strategy) = self.strategy_with_whole_host_identity(draft) else {
            return Ok(());
        };

        // A setting that was stored beside the host's identity before must not block every later
        // change of the provider.
        let had_host = self
            .credentials()
            .flat_map(|c| &c.refresh)
            .any(|refresh| refresh.config.identity() == Some(Identity::Host));
        let unknown_settings = draft.provider.config.iter().filter(|(name, value)| {
            let is_accepted = had_host
                && self
                    .stored
                    .is_some_and(|old| old.config.get(*name) == Some(value));
            !is_accepted && !profile.config.iter().any(|key| key.is_called(name))
        });

        // The operator may also have passed the selector as a new credential.
        let new_credentials = self
            .change
            .credentials
            .iter()
            .filter(|(name, _)| self.credentials().all(|c| c.id.key.as_str() != *name));

        let Some((map, name, _)) = unknown_settings
            .map(|(name, value)| ("config", name, value.as_str()))
            .chain(new_credentials.map(|(name, value)| ("credentials", name, value.text())))
            .find(|(_, name, value)| names_an_identity(name, value))
        else {
            return Ok(());
        };

        let selector = match strategy {
            Strategy::AwsStsAssumeRole => "AWS_ROLE_ARN",
            Strategy::GoogleExternalAccount => "service_account_email",
            Strategy::IbmIamApikey => "profile_id or profile_name",
            _ => "AZURE_CLIENT_ID",
        };
        let problem = format!(
            "is not a setting of the type {}, so sandboxes would get the host's own identity; use {selector}, or leave it out",
            profile.id
        );
        Err(error::invalid_field(&entry(map, name), &problem))
    }

    /// The strategy of the first refresh that, after the change, uses the host's identity without
    /// any of the [`SELECTORS`].
    fn strategy_with_whole_host_identity(&self, draft: &Draft) -> Option<Strategy> {
        // A request that only adds a misnamed setting has no refresh in its draft, so the stored
        // refreshes are checked too.
        let untouched = self
            .credentials()
            .filter(|c| draft.refreshes.iter().all(|new| new.id != c.id));
        let stored = untouched
            .flat_map(|c| &c.refresh)
            .map(|refresh| (&*refresh.config, Vec::from_iter(refresh.material.keys())));
        let new = draft
            .refreshes
            .iter()
            .map(|new| (&new.plan.config, Vec::from_iter(new.plan.secrets.keys())));

        let (config, _) = new.chain(stored).find(|(config, secrets)| {
            let mut names = config.material.keys().chain(secrets.iter().copied());
            config.identity() == Some(Identity::Host)
                && !names.any(|name| SELECTORS.contains(&name.as_str()))
        })?;
        Some(config.strategy)
    }

    /// Refuses a change between a key and an identity that would leave narrowed sandboxes or
    /// clients without a token.
    pub(super) fn check_narrowings(&self, draft: &Draft) -> Result<(), Error> {
        for new in &draft.refreshes {
            let users = self.stranded_users(draft, new).join(", ");
            if !users.is_empty() {
                let message = format!(
                    "the narrowed tokens of {users} cannot be minted after this change, so nothing was changed; detach the provider there first and narrow it again afterwards, or move them to a new provider"
                );
                return Err(error::new(Reason::FailedPrecondition, message));
            }
        }
        Ok(())
    }

    /// Names the sandboxes and clients whose narrowed tokens the refresh `new` could no longer
    /// mint.
    fn stranded_users(&self, draft: &Draft, new: &PlannedRefresh) -> Vec<String> {
        let config = &new.plan.config;
        let old = self
            .state
            .credentials
            .get(&new.id)
            .and_then(|c| c.refresh.as_ref());
        let Some(old) = old.filter(|old| old.config.identity() != config.identity()) else {
            return Vec::new();
        };

        let mut users = Vec::new();
        for child in derived::children(self.state, &new.id) {
            let Some(narrowing) = child
                .narrowing()
                .filter(|n| n.strategy == old.config.strategy)
            else {
                continue;
            };
            let checked = self.ports.policy.narrow(
                config,
                &new.plan.secrets,
                narrowing.clone(),
                &draft.provider.name,
            );
            if narrowing.strategy == config.strategy && checked.is_ok() {
                continue;
            }

            let sandboxes = self.state.sandboxes.values().filter(|sandbox| {
                sandbox
                    .attachment(child.id.provider)
                    .narrowed
                    .is_some_and(|used| used.key == child.id.key)
            });
            users.extend(sandboxes.map(|sandbox| format!("sandbox {}", sandbox.name)));
            let clients = self
                .state
                .clients
                .values()
                .filter(|client| client.may_read(&child.id));
            users.extend(clients.map(|client| format!("client {}", client.name)));
        }
        users
    }
}

/// Whether a setting, by its name or its value, seems to mean a role, a service account or a
/// trusted profile.
fn names_an_identity(name: &str, value: &str) -> bool {
    const WORDS: [&str; 8] = [
        "role",
        "assume",
        "serviceacc",
        "impersonat",
        "clientid",
        "identity",
        "principal",
        "prof",
    ];

    let name = name.to_ascii_lowercase().replace(['_', '-', '.'], "");
    WORDS.iter().any(|word| name.contains(word))
        || value.contains(":role/")
        || value.ends_with(".gserviceaccount.com")
        || value.starts_with("Profile-")
        || (Uuid::try_parse(value).is_ok() && !name.contains("subscription"))
}
