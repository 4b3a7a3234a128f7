//! Plans keyless refreshes, which authenticate with an identity of the host or of the cluster
//! instead of a stored key.
//!
//! The *proof* of a refresh is what it authenticates with: a key, the host's identity or the
//! cluster's. When the proof changes, the material of the old one is dropped. A keyless refresh
//! also gets a *subject*, the name by which the issuer's trust policy recognizes it (guarantee G24
//! in `docs/internals/invariants.md`).

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::credential::{Credential, RefreshConfig};
use evermint_core::identity::{AUDIENCE, IDENTITY, Identity, IdentitySubject, REPLACED};
use evermint_core::profile::RefreshSpec;
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::provider::Provider;
use evermint_core::strategy::Strategy;

use super::material::{Sorted, declared_name, is_material};
use super::planner::{Planner, all_material, all_specs};
use super::stages::PlannedRefresh;
use crate::error::{self, Error};

/// The material that means nothing without an identity.
const IDENTITY_MATERIAL: [&str; 5] = [
    IDENTITY,
    AUDIENCE,
    "managed_identity_client_id",
    "profile_id",
    "profile_name",
];

impl Planner<'_> {
    /// Creates a refresh request if the change selects an identity, or edits the material of a
    /// keyless refresh. Unless the request names a credential, it is for the provider's first one
    /// that has a refresh.
    pub(super) fn ask_for_identity(&self, request: &mut Option<RefreshRequest>) {
        // A declaration from `evermint apply` does not build on the stored refresh.
        let minted = self
            .credentials()
            .filter(|_| !self.is_declaration())
            .find_map(|c| Some((c, &c.refresh.as_ref()?.config)));

        // The change sets or deletes material of the stored keyless refresh, or supplies a key for
        // it.
        let is_edited = minted.is_some_and(|(_, config)| {
            let mut names = self.change.config.keys().chain(&self.change.delete_config);
            config.identity().is_some()
                && (names.any(|name| {
                    !self.is_setting(name) && self.ports.policy.takes(config.strategy, name)
                }) || self.change.given().any(|name| self.is_key(name)))
        });
        if is_edited || self.asked_identity().is_some() {
            let request = request.get_or_insert_default();
            request.key = request.key.take().or(minted.map(|(c, _)| c.id.key.clone()));
        }
    }

    /// Removes the old proof from `stored`, the request that describes the refresh of the
    /// credential `base`, if the change goes from a key to an identity, between identities, or back
    /// to a key. `spec` is the profile's specification of that refresh.
    pub(super) fn without_former_proof(
        &self,
        base: &Credential,
        spec: Option<&RefreshSpec>,
        mut stored: RefreshRequest,
    ) -> RefreshRequest {
        let old = Identity::from_material(&stored.material);
        let new = self.asked_identity();
        let in_refresh = self
            .change
            .refreshes
            .iter()
            .flat_map(|r| r.secrets.keys().chain(r.material.keys()));

        // Names such as `client_secret` are the proof only in the client credentials grant.
        let is_client = stored.strategy == Some(Strategy::OAuth2ClientCredentials);
        let is_proof =
            |name: &str| REPLACED.contains(&name) && (is_client || !name.starts_with("client_"));

        // Find the specification for a key that the change supplies, trying the current one first.
        // The key can be for another strategy, as an access key of AWS is.
        let mut given = self.change.given().chain(in_refresh);
        let spec_for_key = given.find_map(|name| {
            spec.into_iter()
                .chain(self.profile.into_iter().flat_map(all_specs))
                .find(|s| is_material(s, name) && is_proof(declared_name(Some(s), name)))
        });
        if new == old || (new.is_none() && spec_for_key.is_none()) {
            return stored;
        }

        // With a host's identity, `client_id` and `audience` mean something else than with other
        // proofs, so they do not carry over.
        let has_host = [old, new].contains(&Some(Identity::Host));
        let stays = |name: &str| {
            !(is_proof(name)
                || IDENTITY_MATERIAL.contains(&name)
                || (has_host && ["client_id", "audience"].contains(&name)))
        };
        stored.retain_material(stays);

        // The new proof may need another strategy, which takes none of the secrets.
        let spec_for_identity = |new: Identity| {
            spec.filter(|spec| new.serves(spec))
                .or_else(|| Some(self.profile?.minted_with(new, Some(&base.id.key), &[])?.1))
        };
        let Some(other) = new
            .map_or(spec_for_key, spec_for_identity)
            .filter(|other| Some(other.strategy) != stored.strategy)
        else {
            return stored;
        };
        stored.material.retain(|name, _| {
            !REPLACED.contains(&name.as_str()) && self.ports.policy.takes(other.strategy, name)
        });
        RefreshRequest {
            strategy: Some(other.strategy),
            kept: BTreeSet::new(),
            material_ends: BTreeMap::new(),
            revoke_url: String::new(),
            replay: None,
            ..stored
        }
    }

    /// Chooses the strategy of a request with an identity, and moves its material out of the given
    /// `settings`.
    pub(super) fn sort_identity(
        &self,
        request: &mut RefreshRequest,
        settings: &mut BTreeMap<String, String>,
    ) -> Result<(), Error> {
        let Some(identity) = self
            .asked_identity()
            .or(Identity::from_material(&request.material))
        else {
            return Ok(());
        };
        let unsupported = || {
            let problem = format!(
                "{identity} does not fit this type of provider or its strategy; docs/guides/keyless.md lists the types"
            );
            error::invalid_field(IDENTITY, &problem)
        };
        let profile = self
            .profile
            .filter(|_| self.change.connector.is_none())
            .ok_or_else(unsupported)?;

        let given = Vec::from_iter(
            self.change
                .given()
                .chain(request.material.keys())
                .map(String::as_str),
        );
        let (credential, usual) = profile
            .minted_with(identity, request.key.as_ref(), &given)
            .ok_or_else(unsupported)?;
        let strategy = *request.strategy.get_or_insert(usual.strategy);
        let spec = credential
            .refresh_by(strategy)
            .filter(|spec| identity.serves(spec))
            .ok_or_else(unsupported)?;
        request.key = request.key.take().or(credential.env_vars.first().cloned());

        // What the strategy takes becomes material, unless the profile declares it as a setting.
        for (given, value) in std::mem::take(settings) {
            let name = declared_name(Some(spec), &given);
            if !self.is_setting(&given)
                && (name == IDENTITY || self.ports.policy.takes(strategy, name))
            {
                request.material.insert(name.to_owned(), value);
            } else {
                settings.insert(given, value);
            }
        }
        Ok(())
    }

    /// Refuses a key beside an identity, which would be served to sandboxes or would select another
    /// strategy.
    pub(super) fn check_no_key(&self, sorted: &Sorted) -> Result<(), Error> {
        // Sorting drops the identity from the refresh if a key has selected another strategy.
        let is_lost = !sorted
            .refresh
            .iter()
            .any(|r| r.material.contains_key(IDENTITY));
        if self.asked_identity().is_some()
            && (is_lost || sorted.served.keys().any(|name| self.is_key(name)))
        {
            return Err(error::invalid_field(
                IDENTITY,
                "excludes a key; give one or the other",
            ));
        }
        Ok(())
    }

    /// Whether the profile knows a name as material that an identity replaces.
    fn is_key(&self, name: &str) -> bool {
        let mut material = self.profile.into_iter().flat_map(all_material);
        material.any(|m| m.is_called(name) && REPLACED.contains(&m.name.as_str()))
    }

    /// Gives a refresh with an identity its subject. Returns the problem if it may not use that
    /// identity, and `None` if it may or has no identity.
    pub(super) fn assign_subject(
        &self,
        provider: &Provider,
        config: &mut RefreshConfig,
    ) -> Option<String> {
        let identity = Identity::from_material(&config.material)
            .filter(|_| !RefreshRequest::needs_no_profile(config.strategy))?;

        // Trust policies name the subject, so a stored one outlasts a rename of the provider. One
        // that was stored for the host's identity is not carried over to the cluster's.
        let cluster_subject = self
            .credentials()
            .find_map(|c| c.refresh.as_ref()?.config.cluster_subject());
        let host_subject = self
            .credentials()
            .find_map(|c| c.refresh.as_ref()?.config.subject.as_deref())
            .filter(|_| identity == Identity::Host);
        let subject = cluster_subject
            .or(host_subject)
            .cloned()
            .unwrap_or_else(|| IdentitySubject {
                workspace: provider.workspace.clone(),
                provider: provider.name.clone(),
            });
        config.subject = Some(Box::new(subject.clone()));

        if identity == Identity::Host {
            return None;
        }
        if let Err(remedy) = self.state.issuer_for(&provider.workspace) {
            return Some(format!(
                "cluster is not allowed in this workspace; {remedy}"
            ));
        }
        if cluster_subject.is_some() {
            return None;
        }

        // A new subject must not be one that a renamed provider still has.
        let mut others = self.state.using(identity);
        let (existing, _) =
            others.find(|(_, refresh)| refresh.config.cluster_subject() == Some(&subject))?;
        let name = &self.state.providers.get(&existing.id.provider)?.name;
        Some(format!(
            "would have the subject {subject}, which provider {name} has kept since it was renamed; choose another name"
        ))
    }

    /// Whether the change creates a keyless refresh, or changes more of one than its timing. That
    /// needs a higher role, because its author gets tokens without having any secret.
    pub(super) fn changes_identity(&self, refreshes: &[PlannedRefresh]) -> bool {
        refreshes
            .iter()
            .filter(|new| new.plan.config.identity().is_some())
            .any(|new| {
                let is_same = self.stored_refresh(&new.id).is_some_and(|(_, old)| {
                    old.config.with_timing_of(&new.plan.config) == new.plan.config
                });

                // The secrets are unchanged if the plan has only kept ones, and keeps all that are
                // stored.
                !is_same
                    || new.kept.len() != new.plan.secrets.len()
                    || new.kept.len() != new.stored.len()
            })
    }
}
