//! Applies the declaration of a profile for `evermint apply`, and describes how it differs from the
//! stored one.

use std::collections::BTreeSet;

use evermint_core::field::FieldError;
use evermint_core::profile::{Profile, Scope};
use evermint_profiles::Severity;
use evermint_profiles::yaml::{self, YamlNode, YamlValue};
use evermint_proto::v1::ProfileText;
use serde_json::{Map, Value};

use super::Stored;
use super::sets::Set;
use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::destinations::ReplacedKeys;
use crate::operations::plan::diff::Diff;
use crate::operations::profiles::ProfileFinding;

impl Operations {
    /// Imports or replaces a profile, and returns whether it is new, with the differences. A
    /// profile that equals the stored one is not written, so it needs no editor. `set` is the set
    /// of files that declares it.
    pub(crate) async fn apply_profile(
        &self,
        call: &Call,
        set: &Set,
        scope: Scope,
        text: ProfileText,
        replaced: &ReplacedKeys,
    ) -> Result<(bool, Diff), Error> {
        let texts = [text];
        let mut changes = Diff::default();

        // An import would make it an error that the profile exists already.
        let is_import = false;
        let reviewed = self.review(call, &scope, &texts, is_import);
        changes.warnings.extend(
            reviewed
                .findings
                .iter()
                .map(|found| found.finding.error.to_string()),
        );
        let profiles = reviewed
            .profiles
            .ok_or_else(|| invalid(reviewed.findings))?;
        let [profile] = profiles.as_slice() else {
            return Err(error::invalid_field("yaml", "must hold one document"));
        };

        let state = self.state();
        let stored = state.profiles.get(&(scope.clone(), profile.id.clone()));
        let is_changed = stored.is_none_or(|stored| stored.profile != *profile);

        // The export of a workspace has copies of the platform's profiles, which its editors can
        // neither change nor move to their set.
        if scope == Scope::Platform && stored.is_some() {
            match (call.require(Role::Editor, &scope), is_changed) {
                (Err(_), false) => return Ok((false, changes)),
                (Err(denied), true) => {
                    let message = format!(
                        "differs from the profile that all workspaces use; remove it from the \
                         file, or export it again, because {denied}"
                    );
                    return Err(error::new(denied.reason, message));
                }
                (Ok(_), true) => changes.warnings.push(
                    "replaces the profile that all workspaces use; if the file is an older \
                     export, that reverts the changes since"
                        .to_owned(),
                ),
                (Ok(_), false) => {}
            }
        }

        // Report the hosts that stored credentials gain or lose with this profile.
        if is_changed {
            let moves = self.moves_by_profiles(call, &scope, &profiles, replaced)?;
            let added = moves.destinations.iter().flat_map(|pair| &pair.added);
            let added = Vec::from_iter(BTreeSet::from_iter(added.map(String::as_str)));
            if !added.is_empty() {
                changes.add("new_destinations", "", &added.join(", "));
            }
            changes.warnings.extend(moves.warnings);
            changes.stopped_routes = moves.stopped_routes;
            changes.destinations = moves.destinations;
        }

        // Import a new profile. A stored one is updated if it differs, and then joins the set if it
        // is not in it yet.
        let Some(stored) = stored else {
            let imported = self.store_profiles(call, scope, &texts, replaced).await?;
            imported.written.ok_or_else(|| invalid(imported.findings))?;
            return Ok((true, changes));
        };
        let adoption = set.claim(Stored::Profile(stored), &mut changes)?;
        if is_changed {
            changes.compare("", &fields(&stored.profile), &fields(profile));

            // The comparison ignores the order of lists, so that must be what differs.
            if changes.fields.is_empty() {
                changes.add("text", "(one order)", "(another order)");
            }
            let updated = self
                .replace_profile(call, scope.clone(), &texts, None, replaced)
                .await?;
            updated.written.ok_or_else(|| invalid(updated.findings))?;
        }
        if let Some(adoption) = adoption {
            self.adopt(call, &scope, adoption).await?;
        }
        Ok((false, changes))
    }
}

/// The YAML form of a profile as JSON, so that differences have the field names that authors know.
fn fields(profile: &Profile) -> Option<Value> {
    yaml::documents(&evermint_profiles::write(profile))
        .ok()?
        .first()
        .map(tree)
}

/// Converts YAML to JSON. A list of named items becomes an object, so that items are compared by
/// name, not by position.
fn tree(node: &YamlNode) -> Value {
    let name = |item: &YamlNode| {
        ["host", "name", "strategy"]
            .iter()
            .find_map(|key| Some(item.get(key)?.text()?.to_owned()))
    };

    match &node.value {
        YamlValue::Scalar { text, .. } => text.as_str().into(),
        YamlValue::Map(entries) => entries
            .iter()
            .map(|(key, value)| (key.text.clone(), tree(value)))
            .collect(),
        YamlValue::List(items) if items.iter().any(|item| name(item).is_none()) => {
            items.iter().map(tree).collect()
        }
        YamlValue::List(items) => {
            let mut named = Map::new();
            for (i, item) in items.iter().enumerate() {
                let name = name(item).unwrap_or_default();
                let key = if named.contains_key(&name) {
                    format!("{name}[{i}]")
                } else {
                    name
                };
                named.insert(key, tree(item));
            }
            named.into()
        }
    }
}

fn invalid(findings: Vec<ProfileFinding>) -> Error {
    let errors = findings
        .into_iter()
        .filter(|found| found.finding.severity == Severity::Error);
    let errors: Vec<FieldError> = errors.map(|found| found.finding.error).collect();
    error::invalid(errors)
}
