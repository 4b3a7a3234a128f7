//! Changes of a refresh that could destroy its grant (guarantee G13). Nobody can read a refresh token back, so
//! what works stays stored until its replacement has minted.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::amendment::Pending;
use crate::command::Waiting;
use crate::credential::{
    Credential, Doubt, Health, Phase, Reason, Refresh, RefreshConfig, Verdict,
};
use crate::id::{Attempt, AuthorizationEpoch, Position, TicketId};
pub use crate::legacy_causes::NO_LOGIN;
use crate::mint::FailureKind;
use crate::secret::Sealed;
use crate::small_map::SmallMap;
use crate::spent::Fingerprint;
use crate::time::UnixMs;

/// Maximum number of failed mints of a trial.
pub const TRIES_MAX: u32 = 3;

/// The changes of a refresh since its configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The position of the newest one.
    pub position: Position,
    /// Another grant, which replaces this one when it has minted.
    pub trial: Option<Box<Trial>>,
    /// What minted before the client or the request was changed. Feature level 5 uses `pending` instead.
    pub undo: Option<Box<Undo>>,
    /// The newest change, if it was given up.
    pub rejected: Option<Box<Rejected>>,
    /// The rest of the change that is being tested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Box<Waiting>>,
    /// Changes of the client or the request that have not minted yet.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub pending: Option<Box<Pending>>,
    /// The position of the last amendment that minted, and when it was applied.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub amended: Option<(Position, UnixMs)>,
}

/// A refresh that has not minted yet. Its mints alternate with those of the working one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// The replacement, with an epoch of its own.
    pub refresh: Refresh,
    /// Its refresh token, if it has one.
    pub token: Option<Fingerprint>,
    /// The doubt of the working grant, while the trial has the ticket.
    pub doubt: Option<Doubt>,
}

/// The state to which a refresh returns if the issuer refuses a changed request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undo {
    /// The position of the change.
    pub asked: Position,
    /// The newest ticket before the change.
    pub attempt: Attempt,
    /// The configuration.
    pub config: RefreshConfig,
    /// The secret material, without the refresh token.
    pub material: SmallMap<String, Sealed>,
    /// The time and the reason of the next mint.
    pub due: (UnixMs, Reason),
    /// The status.
    pub health: Health,
}

/// A change that did not mint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejected {
    /// The position of the change.
    pub asked: Position,
    /// When it was given up.
    pub at: UnixMs,
    /// The failure of its last mint. Contains no secret.
    pub cause: String,
}

impl RefreshConfig {
    /// This configuration with the settings of `other` that do not appear in a request to the issuer.
    #[must_use]
    pub fn with_timing_of(&self, other: &Self) -> Self {
        Self {
            revoke_url: other.revoke_url.clone(),
            revocation: other.revocation,
            material_ends: other.material_ends.clone(),
            replay: other.replay,
            timing: other.timing,
            ..self.clone()
        }
    }
}

impl Refresh {
    /// The position of the newest change. A command that was prepared for another one is refused.
    pub fn revision(&self) -> Position {
        let changes = self.changes.as_ref();
        changes.map_or(Position(self.epoch.0), |changes| changes.position)
    }

    /// The grant that is being tried as its replacement.
    pub fn trial(&self) -> Option<&Trial> {
        self.changes.as_ref()?.trial.as_deref()
    }

    /// The newest change, if it was given up.
    pub fn rejected(&self) -> Option<&Rejected> {
        self.changes.as_ref()?.rejected.as_deref()
    }

    /// Whether the issuer has replaced this refresh token.
    pub fn has_spent(&self, token: Fingerprint) -> bool {
        self.spent.as_ref().is_some_and(|s| s.contains(token))
    }

    /// Whether a restore has stopped it. Only an operator's rotation sends its refresh token then.
    pub fn is_restored(&self) -> bool {
        self.health.is_final && self.health.kind() == FailureKind::Restored
    }

    /// Its changes, for one more at `position`.
    pub(crate) fn change_at(&mut self, position: Position) -> &mut Changes {
        let changes = self.changes.get_or_insert_default();
        changes.position = position;
        changes
    }
}

impl Credential {
    /// The grant that is being tried as the replacement of its refresh.
    pub fn trial(&self) -> Option<&Trial> {
        self.refresh.as_ref()?.trial()
    }

    /// The positions of the changes that a mint has yet to test, the newest first.
    fn pending_changes(&self) -> impl Iterator<Item = Position> {
        let undo = self
            .refresh
            .as_ref()
            .and_then(|r| r.changes.as_ref()?.undo.as_ref());
        let tried = self.trial().map(|trial| trial.refresh.revision());
        let amendments = self
            .amendments()
            .iter()
            .rev()
            .map(|amendment| amendment.asked);
        tried
            .into_iter()
            .chain(amendments)
            .chain(undo.map(|undo| undo.asked))
    }

    /// The position of the newest change that a mint has yet to test.
    pub fn pending_change(&self) -> Option<Position> {
        self.pending_changes().next()
    }

    /// Whether a mint has yet to test the change at `asked`.
    pub fn is_testing(&self, asked: Position) -> bool {
        self.pending_changes().any(|position| position == asked)
    }

    /// The edits that wait for its mint.
    pub fn waiting(&self) -> Option<&Waiting> {
        self.refresh.as_ref()?.changes.as_ref()?.waiting.as_deref()
    }

    pub(crate) fn changes_mut(&mut self) -> Option<&mut Changes> {
        self.refresh.as_mut()?.changes.as_deref_mut()
    }

    /// Whether the running mint is that of a trial.
    pub fn is_on_trial(&self) -> bool {
        let both = self.ticket().zip(self.trial());
        both.is_some_and(|(ticket, trial)| ticket.epoch == trial.refresh.epoch)
    }

    /// Whether `ticket` is running, and is that of a trial.
    pub(crate) fn is_trial_ticket(&self, ticket: TicketId) -> bool {
        self.is_on_trial() && self.ticket().is_some_and(|t| t.id == ticket)
    }

    /// The doubt of its refresh, also while a trial has the ticket.
    pub fn doubt(&self) -> Option<&Doubt> {
        match &self.phase {
            Phase::InDoubt(doubt) => Some(doubt),
            Phase::Idle | Phase::Ticketed(_) => self.trial()?.doubt.as_ref(),
        }
    }

    /// Its refresh or its trial, by epoch.
    pub fn refresh_of(&self, epoch: AuthorizationEpoch) -> Option<&Refresh> {
        let tried = self.trial().map(|trial| &trial.refresh);
        self.refresh.iter().chain(tried).find(|r| r.epoch == epoch)
    }

    /// The credential as the mints of `epoch` see it: for a trial, with that refresh.
    pub fn in_epoch(self: &Arc<Self>, epoch: AuthorizationEpoch) -> Arc<Self> {
        match self.trial().filter(|trial| trial.refresh.epoch == epoch) {
            Some(trial) => Arc::new(self.with_trial(trial)),
            None => Arc::clone(self),
        }
    }

    /// The credential with the refresh of its trial, which is not in doubt.
    #[must_use]
    pub fn with_trial(&self, trial: &Trial) -> Self {
        Self {
            refresh: Some(trial.refresh.clone()),
            phase: match &self.phase {
                Phase::InDoubt(_) => Phase::Idle,
                phase => phase.clone(),
            },
            ..self.clone()
        }
    }

    /// Whether its refresh may hold the only copy of a refresh token that the issuer accepts: it has minted or is
    /// minting, and the issuer has not refused the grant.
    pub fn has_working_grant(&self) -> bool {
        let Some(refresh) = &self.refresh else {
            return false;
        };
        // A mint for a narrowing leaves no value here, and an idle connection has none.
        let has_minted = self.value.iter().any(|v| v.position.0 > refresh.epoch.0)
            || refresh.spent.as_ref().is_some_and(|s| s.holds_issued())
            || (self.is_connection() && !refresh.is_logging_in());
        let is_minting = self.open_ticket().is_some_and(|t| t.epoch == refresh.epoch);
        let is_refused = refresh.health.verdict == Verdict::NeedsReauthorization
            && refresh.health.is_final
            && !refresh.is_restored();
        refresh.config.strategy.has_lasting_grant()
            && (has_minted || is_minting || self.is_on_trial())
            && !is_refused
    }
}
