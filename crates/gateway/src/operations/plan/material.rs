//! Sorts the values for a provider: material that mints a credential becomes part of its refresh;
//! other values are static credentials or plain settings.
//!
//! An operator gives only names with values. The profile decides which of them are material, and
//! lets an item of material have several names. One value can also be a JSON file that contains
//! several items, such as Google's credential file.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::client_secrets;
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::profile::registration::EnteredValues;
use evermint_core::profile::{MaterialSpec, Profile, RefreshSpec};
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::strategy::Strategy;
use evermint_core::time::CalendarMs;
use serde_json::Value;

use super::change::PlainValue;
use super::long_lived::{GoogleFile, material_text, plain_text};
use super::planner::all_material;
use crate::validate::{RequestValidator, entry};

/// The name of an item of material in its strategy. The profile can declare others for it.
pub(super) fn declared_name<'n>(spec: Option<&'n RefreshSpec>, name: &'n str) -> &'n str {
    let known = spec.and_then(|spec| spec.material.iter().find(|m| m.is_called(name)));
    known.map_or(name, |material| &material.name)
}

/// The name under which a profile declares an item of material. Profiles do not declare the second
/// client secret, because each refresh with a client secret takes one.
fn declared(name: &str) -> &str {
    match name {
        client_secrets::NEXT => client_secrets::SECRET,
        name => name,
    }
}

/// Whether a value with this name is material of the refresh.
pub(crate) fn is_material(spec: &RefreshSpec, name: &str) -> bool {
    spec.material.iter().any(|m| m.is_called(declared(name)))
}

/// The values for a provider, by their use.
pub(crate) struct Sorted {
    /// Static credentials.
    pub(crate) served: BTreeMap<String, PlainValue>,
    /// Plain settings.
    pub(crate) settings: BTreeMap<String, String>,
    /// The refresh of the minted credential, if there is one.
    pub(crate) refresh: Option<RefreshRequest>,
    /// Whether any credential or setting was material.
    pub(crate) has_material: bool,
}

impl Sorted {
    /// Finds the refresh that the given names suggest, and moves its material out of the static
    /// credentials and the settings.
    pub(super) fn take_material(&mut self, validator: &mut RequestValidator, profile: &Profile) {
        let request = self.refresh.clone().unwrap_or_default();
        let file = self.google_file(profile);
        let names = self.settings.keys().chain(request.material_names());
        let strategy = file.or(request.strategy);

        // Count the refresh token as given for a strategy that has one, because it may be stored,
        // or come with a login.
        let token = strategy
            .filter(|s| s.has_long_lived_grant())
            .map(|_| REFRESH_TOKEN);
        let found = profile.minted_from(&EnteredValues {
            credentials: &self
                .served
                .keys()
                .map(|name| declared(name))
                .chain(token)
                .collect(),
            settings: &names.map(String::as_str).collect(),
            key: request.key.as_ref(),
            strategy,
        });

        if let Some((credential, spec)) = found {
            let mut material = RequestMaterial::new(spec, request);
            self.move_credentials(&mut material, validator, profile);
            self.move_settings(&mut material, validator, profile);
            self.has_material = !material.sources.is_empty();
            let mut request = material.finish();
            request.key = request.key.or_else(|| credential.env_vars.first().cloned());
            self.refresh = Some(request);
        }

        // A refresh that names no credential is for the profile's first minted one.
        if let Some(request) = self.refresh.as_mut().filter(|r| r.key.is_none()) {
            let mut minted = profile.credentials.iter().filter(|c| !c.refresh.is_empty());
            request.key = minted.find_map(|c| c.env_vars.first()).cloned();
        }
    }

    /// Moves the credentials that are material into `material`. A Google credential file also
    /// supplies its projects.
    fn move_credentials(
        &mut self,
        material: &mut RequestMaterial<'_>,
        validator: &mut RequestValidator,
        profile: &Profile,
    ) {
        for name in material.names(self.served.keys()) {
            if let Some(given) = self.served.remove(&name) {
                let file = GoogleFile::read(&plain_text(given.text()));
                if let Some(project) = file.as_ref().and_then(GoogleFile::quota_project) {
                    self.set_project(profile, "quota_project_id", project);
                }
                if let Some(project) = file.and_then(GoogleFile::project) {
                    self.set_project(profile, "project_id", project);
                }

                let field = ("credentials", name.as_str());
                if given.is_kept() {
                    material.keep(&name, given.expires_at);
                } else {
                    material.put(validator, field, given.text(), given.expires_at);
                }
            }
        }
    }

    /// Moves the settings that are material into `material`.
    fn move_settings(
        &mut self,
        material: &mut RequestMaterial<'_>,
        validator: &mut RequestValidator,
        profile: &Profile,
    ) {
        for name in material.names(self.settings.keys()) {
            // If a setting has the same meaning, such as the region, the value also stays a
            // setting.
            if profile.config.iter().any(|key| key.is_called(&name)) {
                continue;
            }
            if let Some(value) = self.settings.remove(&name) {
                material.put(validator, ("config", &name), &value, None);
            }
        }
    }

    /// Returns the strategy for one of Google's credential files, if the material contains one.
    fn google_file(&self, profile: &Profile) -> Option<Strategy> {
        let is_material = |name: &str| all_material(profile).any(|m| m.is_called(name));
        let files = self.served.iter().filter(|(name, _)| is_material(name));
        files
            .filter_map(|(_, given)| GoogleFile::read(&plain_text(given.text())))
            .find_map(|file| file.strategy())
    }

    /// Sets a project from a key file as a default, unless the setting has a value.
    fn set_project(&mut self, profile: &Profile, setting: &str, project: String) {
        let mut keys = profile.config.iter();
        let Some(key) = keys.find(|key| key.is_called(setting)) else {
            return;
        };
        let is_given = self.settings.keys().any(|name| key.is_called(name));
        if !is_given && key.format.check(&project).is_ok() {
            self.settings.insert(key.default_mark(), project.clone());
            self.settings.insert(key.name.clone(), project);
        }
    }
}

/// Material for a refresh request.
struct RequestMaterial<'p> {
    spec: &'p RefreshSpec,
    request: RefreshRequest,
    /// The name under which each item was given.
    sources: BTreeMap<&'p str, String>,
    /// Files that contain several items, such as a client's id and its refresh token.
    files: Vec<Value>,
}

impl<'p> RequestMaterial<'p> {
    fn new(spec: &'p RefreshSpec, request: RefreshRequest) -> Self {
        // Settings of another strategy do not apply to this one.
        let is_other = request.strategy.is_some_and(|s| s != spec.strategy);
        Self {
            spec,
            request: if is_other {
                RefreshRequest {
                    key: request.key,
                    ..Default::default()
                }
            } else {
                request
            },
            sources: BTreeMap::new(),
            files: Vec::new(),
        }
    }

    /// Returns those of `names` that are material.
    fn names<'a>(&self, names: impl Iterator<Item = &'a String>) -> BTreeSet<String> {
        names
            .filter(|name| is_material(self.spec, name))
            .cloned()
            .collect()
    }

    /// Adds `value` for every item of material that is called `name`, in place of an earlier value.
    /// `field` is the map of the request that it came from, and `end` is its expiry.
    fn put(
        &mut self,
        validator: &mut RequestValidator,
        (field, name): (&str, &str),
        value: &str,
        end: Option<CalendarMs>,
    ) {
        // No profile declares the second client secret, so the loop below would not find it.
        if name == client_secrets::NEXT {
            self.sources.insert(client_secrets::NEXT, name.to_owned());
            self.set_expiry(name, end);
            let secret = Secret::from(value);
            self.request.kept.remove(name);
            self.request.secrets.insert(name.to_owned(), secret);
            return;
        }

        let json: Value = serde_json::from_str(&plain_text(value)).unwrap_or_default();
        let spec = self.spec;
        for item in spec.material.iter().filter(|m| m.is_called(name)) {
            if let Some(other) = self.sources.insert(&item.name, name.to_owned()) {
                let problem = format_args!("is the same as {other}; give one of them");
                validator.problem(entry(field, name), problem);
            }

            // A JSON value either has a field for the item, or is a file that the item holds as a
            // whole. The fields of such a file replace the separate items with their names.
            let part = find(&json, &item.name);
            if let (None, Some(fields)) = (part, json.as_object()) {
                for held in fields.keys() {
                    self.request.material.remove(held);
                    self.request.secrets.remove(held);
                    self.request.kept.remove(held);
                }
            }
            self.set_expiry(&item.name, end);
            match part {
                Some(part) => self.insert(item, part),
                None => self.insert(item, &material_text(&item.name, value)),
            }
            if part.is_some() {
                self.files.push(json.clone());
            }
        }
    }

    /// Lets every item that has this name keep its stored value.
    fn keep(&mut self, name: &str, end: Option<CalendarMs>) {
        let items = self
            .spec
            .material
            .iter()
            .filter(|item| item.is_called(name));
        let next = (name == client_secrets::NEXT).then_some(client_secrets::NEXT);
        for item in items.map(|item| item.name.as_str()).chain(next) {
            self.sources.insert(item, name.to_owned());
            self.set_expiry(item, end);
            self.request.kept.insert(item.to_owned());
        }
    }

    fn set_expiry(&mut self, name: &str, end: Option<CalendarMs>) {
        let ends = &mut self.request.material_ends;
        match end {
            Some(end) => ends.insert(name.to_owned(), end),
            None => ends.remove(name),
        };
    }

    fn insert(&mut self, item: &MaterialSpec, value: &str) {
        let name = item.name.clone();
        self.request.kept.remove(&name);
        if item.secret {
            self.request.secrets.insert(name, Secret::from(value));
        } else {
            self.request.material.insert(name, value.to_owned());
        }
    }

    /// Returns the request. Items that were not given by name are filled in from the given files.
    fn finish(mut self) -> RefreshRequest {
        let spec = self.spec;
        let files = std::mem::take(&mut self.files);
        for item in &spec.material {
            let is_given = self.request.material_names().any(|name| *name == item.name);
            let held = files.iter().find_map(|json| find(json, &item.name));
            if !is_given && let Some(value) = held {
                self.insert(item, value);
            }
        }
        self.request.strategy = Some(spec.strategy);
        self.request
    }
}

/// Returns the text with that name in a JSON object, or in an object within it.
fn find<'a>(json: &'a Value, name: &str) -> Option<&'a str> {
    let object = json.as_object()?;
    let text = object.get(name).and_then(Value::as_str);
    text.or_else(|| object.values().find_map(|value| find(value, name)))
}
