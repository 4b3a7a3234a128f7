//! Records whether each option comes from a flag or from an environment variable.

use std::collections::BTreeMap;

use clap::ArgMatches;
use clap::parser::ValueSource;

/// The options that authenticate an operator. A context can store these.
pub(super) const OPERATOR_CREDENTIALS: [&str; 2] = ["admin_token_file", "client_cert"];

/// The options that authenticate a sandbox or a client.
pub(super) const WORKLOAD_CREDENTIALS: [&str; 4] = [
    "client_id",
    "identity_token_file",
    "sandbox_token_file",
    "token_file",
];

/// The source of each option that has a value.
#[derive(Clone, Debug, Default)]
pub struct GivenOptions(BTreeMap<String, ValueSource>);

impl GivenOptions {
    pub fn from_matches(matches: &ArgMatches) -> Self {
        let levels = std::iter::successors(Some(matches), |m| Some(m.subcommand()?.1));
        let given = levels.flat_map(|level| {
            level
                .ids()
                .filter_map(|id| Some((id.to_string(), level.value_source(id.as_str())?)))
        });
        Self(given.collect())
    }

    /// Treats an option as if it had not been given.
    pub fn forget(&mut self, option: &str) {
        self.0.remove(option);
    }

    pub fn is_flag(&self, option: &str) -> bool {
        self.0.get(option) == Some(&ValueSource::CommandLine)
    }

    pub(super) fn is_variable(&self, option: &str) -> bool {
        self.0.get(option) == Some(&ValueSource::EnvVariable)
    }

    pub fn has(&self, option: &str) -> bool {
        self.is_flag(option) || self.is_variable(option)
    }

    pub(super) fn credentials(&self) -> impl Iterator<Item = &'static str> {
        let all = OPERATOR_CREDENTIALS.into_iter().chain(WORKLOAD_CREDENTIALS);
        all.filter(|option| self.has(option))
    }
}

/// The gateways in the environment, even if a flag overrides them.
pub(super) fn exported_gateways() -> Option<Vec<String>> {
    let list = std::env::var("EVERMINT_GATEWAY").ok()?;
    (!list.is_empty()).then(|| list.split(',').map(str::to_owned).collect())
}
