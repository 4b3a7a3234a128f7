//! Keeps `--from-existing` from dropping a role or another limit on a provider's tokens.
//!
//! A person's login usually may do more than the role or the service account that it would replace.

use std::collections::BTreeMap;

use anyhow::Result;
use evermint_core::profile::Profile;
use evermint_core::strategy::Strategy;
use evermint_process::exit::advised;
use evermint_proto::v1;

/// The material that makes a token weaker than the login or the key that mints it.
const RESTRICTING: [&str; 5] = [
    "role_arn",
    "policy",
    "policy_arns",
    "service_account_email",
    "subject",
];

/// What limits the tokens of a provider.
#[derive(Default)]
pub(super) struct Restrictions {
    /// The strategy that applies them now.
    strategy: Option<Strategy>,
    material: Vec<String>,
    /// Its scopes, unless they are the profile's.
    pub(super) scopes: Vec<String>,
}

impl Restrictions {
    /// Those in the settings of a command that creates a provider.
    pub(super) fn in_settings(profile: &Profile, settings: &BTreeMap<String, String>) -> Self {
        let specs = profile.credentials.iter().flat_map(|c| &c.refresh);
        let declared = Vec::from_iter(specs.flat_map(|spec| &spec.material));
        let restricts = |name: &&String| {
            let mut known = declared.iter().filter(|material| material.is_called(name));
            RESTRICTING.contains(&name.as_str())
                || known.any(|material| RESTRICTING.contains(&material.name.as_str()))
        };
        Self {
            material: settings.keys().filter(restricts).cloned().collect(),
            ..Self::default()
        }
    }

    /// Those in a provider's stored refreshes.
    pub(super) fn in_refreshes(
        profile: &Profile,
        settings: &BTreeMap<String, String>,
        refreshes: &[v1::RefreshStatus],
    ) -> Self {
        let mut all = Self::default();
        for status in refreshes {
            all.strategy = status.strategy.parse().ok();
            let names = status.public_material.keys();
            all.material.extend(
                names
                    .filter(|name| RESTRICTING.contains(&name.as_str()))
                    .cloned(),
            );

            let specs = profile.credentials.iter().flat_map(|c| &c.refresh);
            let mut own = specs.filter(|spec| Some(spec.strategy) == all.strategy);
            let are_usual = own.any(|spec| {
                spec.selected(profile, settings, &status.public_material)
                    .scopes
                    == status.scopes
            });
            if !are_usual {
                all.scopes.extend(status.scopes.iter().cloned());
            }
        }
        all
    }

    /// Whether one of them is a role of AWS.
    pub(super) fn has_role(&self) -> bool {
        let mut names = self.material.iter();
        names.any(|name| name.to_ascii_lowercase().ends_with("role_arn"))
    }

    /// Checks that `source`, which mints with `strategy`, keeps all of them. `keeps_scopes` says
    /// whether it asks for the stored scopes by itself.
    pub(super) fn check(&self, source: &str, strategy: Strategy, keeps_scopes: bool) -> Result<()> {
        let mut dropped = self.material.clone();
        if !self.scopes.is_empty() && !keeps_scopes {
            dropped.push("scopes".to_owned());
        }
        let is_applied = strategy != Strategy::Exec && self.strategy.is_none_or(|s| s == strategy);
        if dropped.is_empty() || is_applied {
            return Ok(());
        }

        let remedy = if self.has_role() {
            "to assume the role with your session, run eval \"$(aws configure export-credentials \
             --format env)\" and repeat the command; or use a profile of aws that has the role, \
             in a provider without one"
        } else {
            "give a key for the present way of minting with --credential, or create another provider"
        };
        Err(advised(
            format!(
                "{source} would be used without {}, so programs could do more than intended; \
                 nothing was changed",
                dropped.join(", ")
            ),
            remedy,
        ))
    }
}
