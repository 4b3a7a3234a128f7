//! `Variables`: the environment that is being built for a command, in two layers.
//!
//! The command inherits the user's variables. On top of those come the sandbox's, such as its
//! placeholders, and those that the agent sets. The methods differ in which layer they may replace.

use std::collections::{BTreeMap, BTreeSet};

use evermint_client::Snapshot;
use evermint_core::variable::is_forbidden;

pub(crate) struct Variables {
    inherited: BTreeMap<String, String>,
    set: BTreeMap<String, String>,
}

impl Variables {
    /// Begins with the sandbox's variables, on top of the user's.
    pub(crate) fn new(
        mut inherited: BTreeMap<String, String>,
        sandbox: BTreeMap<String, String>,
    ) -> Self {
        inherited.retain(|_, value| !value.is_empty());
        Self {
            inherited,
            set: sandbox,
        }
    }

    /// The user's value, unless it is empty.
    pub(crate) fn inherited(&self, name: &str) -> Option<&str> {
        self.inherited.get(name).map(String::as_str)
    }

    /// The value that the sandbox or the agent has set.
    pub(crate) fn own(&self, name: &str) -> Option<&str> {
        self.set.get(name).map(String::as_str)
    }

    /// Whether the command gets a value.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.own(name).or(self.inherited(name)).is_some()
    }

    /// Replaces any value.
    pub(crate) fn set(&mut self, name: &str, value: impl Into<String>) {
        self.set.insert(name.to_owned(), value.into());
    }

    /// Sets a variable only if the command would have no value for it.
    pub(crate) fn offer(&mut self, name: &str, value: impl Into<String>) {
        if !self.has(name) {
            self.set(name, value);
        }
    }

    /// Replaces the user's value, but not the sandbox's.
    pub(crate) fn impose(&mut self, name: &str, value: impl Into<String>) {
        self.set
            .entry(name.to_owned())
            .or_insert_with(|| value.into());
    }

    /// Adds options after the user's.
    pub(crate) fn append(&mut self, name: &str, options: &str) {
        let all = match self.inherited(name) {
            Some(users) => format!("{users} {options}"),
            None => options.to_owned(),
        };
        self.set(name, all);
    }

    /// Forgets those of the user's variables that the command will not inherit.
    pub(crate) fn disinherit(&mut self, names: &BTreeSet<String>) {
        self.inherited.retain(|name, _| !names.contains(name));
    }

    pub(crate) fn into_set(self) -> BTreeMap<String, String> {
        self.set
    }
}

/// The variables of this process that are text.
pub fn process_variables() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// The sandbox's variables: a placeholder for each token, and the non-secret settings of its
/// providers.
pub(crate) fn placeholders(snapshot: &Snapshot) -> BTreeMap<String, String> {
    let mut variables = snapshot.lasting_environment();
    // The cluster refuses these names, too; the agent does not rely on it.
    variables.retain(|name, _| {
        let is_forbidden = is_forbidden(name);
        if is_forbidden {
            tracing::warn!(
                name,
                "ignoring a provider's variable, because it changes how programs run"
            );
        }
        !is_forbidden
    });
    variables
}
