//! Translates each kind of request into the terms in which the planner works.
//!
//! This is the only part of the planner that knows which front end a change came from.
//!
//! A *patch* changes single fields of an existing object. A *declaration* comes from a file of
//! `evermint apply`, and describes the whole object, so what it leaves out is removed.

use evermint_core::credential::Credential;
use evermint_core::destinations::{ALLOW_VENDOR_HOSTS, server_setting};
use evermint_core::identity::Identity;
use evermint_core::profile::login::setting;

use super::Planner;
use super::change::Mode;
use super::clouds::AZURE_DOMAIN;

/// How a request relates to what is stored.
#[derive(Clone, Copy)]
pub(super) struct Intent {
    pub(super) target: Target,
    pub(super) omitted: Omitted,
    pub(super) unchanged: Unchanged,
    pub(super) login: Option<LoginStep>,
}

/// Whether the named object has to exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    New,
    Existing,
    Either,
}

/// What happens to the stored values that a request does not mention.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Omitted {
    Kept,
    /// They stay, unless the request's refresh works without them.
    KeptIfNeeded,
    /// They are removed, except for what a login has brought.
    Removed,
}

/// What happens to the values that a request gives although they are stored already.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unchanged {
    /// They are written again, which makes a new version.
    Written,
    /// They cause no write, and the other values are reported as differences.
    Skipped,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LoginStep {
    /// The user has not logged in yet. The plan is checked, and has no command.
    Begin,
    /// The request contains the issuer's code.
    Finish,
}

/// Everything that a change removes, whether it says so or leaves it out of a declaration.
#[derive(Default)]
pub(super) struct Removals<'a> {
    pub(super) settings: Vec<&'a String>,
    pub(super) labels: Vec<&'a String>,
    pub(super) return_to: Vec<&'a String>,
    /// These are removed unless the request turns out to give them a value or a refresh.
    pub(super) credentials: Vec<&'a Credential>,
}

impl Intent {
    pub(super) fn for_mode(mode: Mode) -> Self {
        let patch = Self {
            target: Target::Existing,
            omitted: Omitted::Kept,
            unchanged: Unchanged::Written,
            login: None,
        };
        let login = |step| Self {
            target: Target::Either,
            login: Some(step),
            ..patch
        };

        match mode {
            Mode::Update => patch,
            Mode::Create => Self {
                target: Target::New,
                ..patch
            },
            Mode::Configure => Self {
                omitted: Omitted::KeptIfNeeded,
                ..patch
            },
            Mode::Declare => Self {
                target: Target::Either,
                omitted: Omitted::Removed,
                unchanged: Unchanged::Skipped,
                login: None,
            },
            Mode::BeginLogin => login(LoginStep::Begin),
            Mode::Login => login(LoginStep::Finish),
        }
    }

    /// Whether it edits single fields of an existing object.
    pub(super) fn is_patch(self) -> bool {
        self.target == Target::Existing && self.omitted == Omitted::Kept
    }
}

impl<'a> Planner<'a> {
    /// The base URLs in the change that are stored as other settings, such as a region, because
    /// they are addresses of the vendor. Each still replaces the stored URL of its name.
    pub(super) fn unfolded_urls(&self) -> Vec<&'a String> {
        let given = &self.change.config;
        let mut unfolded = given.clone();
        if let Some(profile) = self.profile {
            profile.unfold_base_url(&mut unfolded);
        }
        Vec::from_iter(given.keys().filter(|name| !unfolded.contains_key(*name)))
    }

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

        // A declaration is a patch that first removes whatever a file can declare.
        if let Some(stored) = self.stored
            && self.intent.omitted == Omitted::Removed
        {
            for (name, value) in &stored.config {
                // Deleting a route can store these settings, to keep a model gateway's key from the
                // vendor, and so can an Azure endpoint. Leaving them out of a file does not lift
                // that restriction; only another value does.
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
