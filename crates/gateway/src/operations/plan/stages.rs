//! The values that pass from one stage of the planner to the next.
//!
//! The planner turns a requested change of a provider or a connector into one command. Its stages
//! produce `Merged`, `Requested`, `Draft` and `Steps`. Each takes the value of the previous one, so
//! the types fix the order in which they run.

use evermint_core::command::ApplyPlan;
use evermint_core::id::Position;
use evermint_core::profile::login::ConnectionValue;
use evermint_core::provider::Provider;

use super::diff::Diff;
use super::refresh::PlannedRefresh;

/// The stored provider with the operator's input applied to it.
pub(super) struct Merged {
    pub(super) provider: Provider,
    pub(super) refreshes: Vec<PlannedRefresh>,
}

/// [`Merged`], plus the values from a login. The role that a change needs is decided from this
/// stage: it has everything that the caller can influence, and the planner has not yet removed any
/// settings by itself.
pub(super) struct Requested {
    pub(super) provider: Provider,
    pub(super) refreshes: Vec<PlannedRefresh>,
    pub(super) lookups: LoginLookups,
}

/// The object as it is going to be stored.
pub(super) struct Draft {
    pub(super) provider: Provider,
    pub(super) refreshes: Vec<PlannedRefresh>,
    pub(super) login: PlannedLogin,
    pub(super) warnings: Vec<String>,
}

/// How a user logs in.
#[derive(Default)]
pub(crate) struct PlannedLogin {
    /// The login page, or the endpoint of the device flow.
    pub(crate) page: String,
    pub(crate) scopes: Vec<String>,
    pub(crate) lookups: LoginLookups,
    /// The days after which the issuer ends a login.
    pub(crate) lifetime_days: Option<u16>,
}

/// What a login finds out besides its tokens.
#[derive(Default)]
pub(crate) struct LoginLookups {
    /// The values that the login stores as settings, such as the id of a tenant.
    pub(crate) wanted: Vec<ConnectionValue>,
    /// The APIs that it may ask for them. Only built-in profiles and those of the platform can
    /// allow endpoints.
    pub(crate) api_urls: Vec<String>,
}

/// The command that stores a draft, and its effects.
pub(super) struct Steps {
    /// The planned refreshes. Building the command also records how their refresh tokens relate to
    /// the stored ones.
    pub(super) refreshes: Vec<PlannedRefresh>,
    pub(super) command: ApplyPlan,
    pub(super) changes: Diff,
    /// The position of an identical change that is still being tested.
    pub(super) repeats: Option<Position>,
}

impl Steps {
    /// No command yet.
    pub(super) fn new(refreshes: Vec<PlannedRefresh>, changes: Diff) -> Self {
        Self {
            refreshes,
            command: ApplyPlan::default(),
            changes,
            repeats: None,
        }
    }
}
