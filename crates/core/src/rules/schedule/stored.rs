//! The stored type that contains the schedule.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Schedule, health};
use crate::attachment::NarrowedGrant;
use crate::backoff::Backoff;
use crate::change::RefreshChanges;
use crate::connector::Usage;
use crate::credential::{
    Health, LearnedExpiry, LostMint, PendingRevocation, Reason, RefreshConfig, Verdict,
};
use crate::encoding;
use crate::granted::Granted;
use crate::id::AuthorizationEpoch;
use crate::secret::Sealed;
use crate::small_map::SmallMap;
use crate::spent::SpentTokens;
use crate::superseded::Superseded;
use crate::time::{Stamp, UnixMs};

/// The configuration and state of a credential's refresh. The private fields are its schedule. The
/// order of all fields is part of the stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refresh {
    /// The operator's configuration.
    #[serde(serialize_with = "RefreshConfig::serialize")]
    #[serde(deserialize_with = "RefreshConfig::deserialize_interned")]
    pub config: Arc<RefreshConfig>,
    /// Sealed secret material by name. A rotated refresh token replaces the previous one.
    pub material: SmallMap<String, Sealed>,
    /// Identifies this configuration. After a reconfiguration, the results of tickets with the old
    /// epoch are discarded.
    pub epoch: AuthorizationEpoch,
    pub(super) due_at: UnixMs,
    pub(super) early_from: UnixMs,
    pub(super) due_reason: Reason,
    pub(super) failures: u32,
    pub(super) health: Health,
    /// The time of the last committed mint.
    pub last_mint_at: Option<UnixMs>,
    /// A mint with unknown outcome. The status names it if the grant turns out to be invalid.
    pub lost: Option<Box<LostMint>>,
    /// The expiry of material, as reported by the issuer with the last mint.
    pub learned_expiries: SmallMap<String, LearnedExpiry>,
    /// A value that will be revoked after its replacement.
    pub pending_revocation: Option<Box<PendingRevocation>>,
    /// The number of failed mints since the last one that has an audit record.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub unrecorded: u32,
    /// Fingerprints of the refresh tokens that the issuer has replaced. Kept during
    /// reconfiguration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spent: Option<Box<SpentTokens>>,
    /// Later changes of this refresh, including those that a mint has yet to test.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<Box<RefreshChanges>>,
    /// Set if the refresh is a connector's template or a user's connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<Box<Usage>>,
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub(super) is_wanted: bool,
    /// Whether it is a derived credential that no client or unexpired sandbox uses. It is not
    /// minted, but its token is kept so that a later sandbox can reuse it.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    #[serde(rename = "is_spare")]
    pub is_unused: bool,
    /// What mints of narrowed tokens do to this grant; `None` before the first such mint.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub narrowed: Option<Box<NarrowedGrant>>,
    /// What is known about a user's grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub granted: Option<Box<Granted>>,
    /// Whether it has been in [trouble](crate::credential::Credential::trouble), and has not
    /// worked since.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub awaits_recovery: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) backoff: Option<Box<Backoff>>,
    /// The mints in doubt that were retried since the last committed mint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superseded: Option<Box<Superseded>>,
}

impl Refresh {
    /// A refresh whose first mint is due immediately.
    pub(crate) fn new(
        config: RefreshConfig,
        material: BTreeMap<String, Sealed>,
        stamp: Stamp,
    ) -> Self {
        Self {
            config: config.interned(),
            material: material.into(),
            epoch: AuthorizationEpoch(stamp.position.0),
            due_at: stamp.at,
            early_from: UnixMs(0),
            due_reason: Reason::First,
            failures: 0,
            health: health(Verdict::Pending, "", "", stamp.at),
            last_mint_at: None,
            lost: None,
            learned_expiries: BTreeMap::new().into(),
            pending_revocation: None,
            unrecorded: 0,
            spent: None,
            changes: None,
            usage: None,
            is_wanted: false,
            is_unused: false,
            narrowed: None,
            granted: None,
            awaits_recovery: false,
            backoff: None,
            superseded: None,
        }
    }

    /// Takes over the limits and the history that must outlast the `old` refresh.
    pub(crate) fn inherit(&mut self, old: Option<&Self>) {
        let Some(old) = old else { return };
        self.last_mint_at = old.last_mint_at;
        self.early_from = old.early_from;
        self.unrecorded = old.unrecorded;
        self.spent = old.spent.as_ref().map(|spent| spent.inherited());
        self.narrowed = old.narrowed_at(&self.config);
    }

    /// The time of the next mint.
    pub fn due_at(&self) -> UnixMs {
        self.due_at
    }

    /// Sandboxes cannot request a mint before this time.
    pub fn early_from(&self) -> UnixMs {
        self.early_from
    }

    /// The reason of the next mint.
    pub fn due_reason(&self) -> Reason {
        self.due_reason
    }

    /// The number of failures since the last success.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// The reported status, which also says whether the mints have stopped.
    pub fn health(&self) -> &Health {
        &self.health
    }

    /// Whether a reader has asked for the next mint: that of a connection, or a retry. That reader
    /// may have left since; see [`priority`](crate::priority).
    pub fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    /// The pause after the last mint, if it failed and a reader may bring its retry forward.
    pub fn backoff(&self) -> Option<&Backoff> {
        self.backoff.as_deref()
    }

    /// Replaces the advice in the status.
    pub fn set_remedy(&mut self, remedy: String) {
        self.health.remedy = remedy;
    }

    /// Stores the result of an event.
    pub(crate) fn set_schedule(&mut self, schedule: Schedule) {
        self.due_at = schedule.due_at;
        self.early_from = schedule.early_from;
        self.due_reason = schedule.due_reason;
        self.failures = schedule.failures;
        self.health = schedule.health;
        self.is_wanted = schedule.is_wanted;
        self.backoff = schedule.backoff.map(Box::new);
    }

    /// Its own secrets. The pattern has no `..`, so that a new field with a secret is not forgotten.
    pub(crate) fn sealed(&self) -> &SmallMap<String, Sealed> {
        let Self {
            material,
            config: _,
            epoch: _,
            due_at: _,
            early_from: _,
            due_reason: _,
            failures: _,
            health: _,
            last_mint_at: _,
            lost: _,
            learned_expiries: _,
            pending_revocation: _,
            unrecorded: _,
            spent: _,
            changes: _,
            usage: _,
            is_wanted: _,
            is_unused: _,
            narrowed: _,
            granted: _,
            awaits_recovery: _,
            backoff: _,
            superseded: _,
        } = self;
        material
    }
}
