//! The values that pass from one stage of the planner to the next.
//!
//! The stages complete a `Draft`, turn it into `Steps`, and return those as `Planned`.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::command::ApplyPlan;
use evermint_core::id::{CredentialId, CredentialKey, Name, Position};
use evermint_core::profile::login::ConnectionValue;
use evermint_core::profile::refresh::Plan;
use evermint_core::provider::Provider;
use evermint_core::secret::Secret;
use evermint_seal::refresh_token;

use super::change::PlainValue;
use super::diff::Diff;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::secrets::Secrets;

pub(super) type StaticValues = BTreeMap<CredentialKey, PlainValue>;

/// A refresh that has passed all checks.
pub(crate) struct PlannedRefresh {
    pub(crate) id: CredentialId,
    pub(crate) plan: Plan,
    /// The secrets of the stored refresh.
    pub(crate) stored: Secrets,
    /// The names of the secrets of the plan that the caller did not give.
    pub(crate) kept: BTreeSet<String>,
    /// Whether it sends its secrets to other places than the stored refresh does.
    pub(super) is_moved: bool,
    pub(crate) token: Token,
    /// Whether it has the stored material, so that its caller has no mint to wait for.
    pub(super) is_unchanged: bool,
}

/// How the refresh token of a plan relates to the stored one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Token {
    /// The caller gave none, or the change has nothing new that would have to be probed at the
    /// issuer.
    Kept,
    /// The caller gave the stored one.
    Stored,
    /// The issuer has replaced it.
    Spent,
    /// The credential does not know it, or the strategy has none.
    New,
}

impl PlannedRefresh {
    pub(crate) fn refresh_token(&self) -> Option<Secret> {
        refresh_token::from_material(&self.plan.secrets)
            .filter(|_| self.plan.config.strategy.has_long_lived_grant())
    }

    /// Whether it is an OAuth app without a grant.
    pub(crate) fn lacks_login(&self) -> bool {
        self.plan.config.strategy.consumes_material() && self.refresh_token().is_none()
    }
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
#[derive(Default)]
pub(super) struct Steps {
    /// The planned refreshes. Building the command also records how their refresh tokens relate to
    /// the stored ones.
    pub(super) refreshes: Vec<PlannedRefresh>,
    pub(super) command: ApplyPlan,
    pub(super) changes: Diff,
    /// The position of an identical change that is still being tested.
    pub(super) repeats: Option<Position>,
}

/// A change that has passed all checks.
pub(crate) struct Planned {
    /// With the name, the settings and the labels that it is going to have.
    pub(crate) provider: Provider,
    pub(crate) is_new: bool,
    /// Whether the command is correct even if it was planned from an outdated state. The replica
    /// then need not catch up with the leader first.
    pub(crate) is_independent: bool,
    /// The role that the change needs in its workspace.
    pub(crate) role: Role,
    /// Whether it lets agents send a stored credential to a further place.
    pub(crate) adds_destination: bool,
    /// The routes of the change that cannot be set, and that the command leaves out.
    pub(crate) refused_routes: Vec<(Name, Error)>,
    /// The stored credentials that get another value or source, or are removed.
    pub(crate) replaced_keys: Vec<CredentialKey>,
    /// The credentials for which the request has a value or a source, even if that is stored.
    pub(crate) given_keys: BTreeSet<CredentialKey>,
    /// The refreshes that the request is about, also those that stay as they are.
    pub(crate) refreshes: Vec<PlannedRefresh>,
    /// How a user logs in for the first of them.
    pub(crate) login: PlannedLogin,
    pub(crate) command: ApplyPlan,
    /// The fields that differ, and the warnings.
    pub(crate) changes: Diff,
    /// The position of an identical change that is still being tested.
    pub(crate) repeats: Option<Position>,
    /// The server whose note about its issuer is to be removed after the commit.
    pub(crate) settled_server: Option<String>,
    /// Set after the commit if the change still waits for its test.
    pub(crate) is_pending: bool,
}

impl Planned {
    /// The refresh of a login.
    pub(crate) fn login_refresh(&self) -> Result<&PlannedRefresh, Error> {
        self.refreshes
            .first()
            .ok_or_else(|| error::internal("a login has a refresh"))
    }

    /// Whether the change has supplied only material that was stored already.
    pub(crate) fn is_material_unchanged(&self) -> bool {
        !self.refreshes.is_empty() && self.refreshes.iter().all(|refresh| refresh.is_unchanged)
    }

    /// Whether the change had a refresh token that its credential knew, so that the grant stays.
    pub(crate) fn is_token_known(&self) -> bool {
        self.refreshes
            .iter()
            .any(|refresh| matches!(refresh.token, Token::Stored | Token::Spent))
    }
}
