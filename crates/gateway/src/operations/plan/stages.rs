//! The values that pass from one stage of the planner to the next.
//!
//! Each stage takes the value of the previous one, so the types fix the order in which they run.

use evermint_core::command::ApplyPlan;
use evermint_core::id::Position;
use evermint_core::profile::login::ConnectionValue;
use evermint_core::provider::Provider;

use super::diff::Diff;
use super::refresh::PlannedRefresh;

/// The stored object with the operator's input.
pub(super) struct Merged {
    pub(super) provider: Provider,
    pub(super) refreshes: Vec<PlannedRefresh>,
}

/// Everything that the caller brings about, including the values from a login. The role that a
/// change needs is decided from this value: it lacks nothing that the caller can influence, and has
/// nothing yet that the planner cleans up.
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
    /// The values of the connection that the login looks for.
    pub(crate) wanted: Vec<ConnectionValue>,
    /// The APIs that it may ask for them. Only built-in profiles and those of the platform can
    /// allow endpoints.
    pub(crate) api_urls: Vec<String>,
}

/// The command that stores a draft, and its effects.
pub(super) struct Steps {
    /// Their tokens have been compared with the stored ones.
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
