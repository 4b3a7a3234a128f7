//! Changes of a refresh that could destroy its grant (guarantee G13). Nobody can read a refresh
//! token back, so what works stays stored until its replacement has minted.
//!
//! A refresh is in one state of [`Test`], and only the methods of [`RefreshChanges`] move it to
//! another:
//!
//! | From | Event | Method | To |
//! | --- | --- | --- | --- |
//! | any | another grant or strategy is supplied | `start_trial` | `Trial` |
//! | `Trial` | it mints, or is given up | `end_trial` | `None` |
//! | `None`, `Amendments` | another secret or request is supplied | `begin_amendments` | `Amendments` |
//! | `Amendments` | the oldest one mints, or is rejected | `finish_amendment` | `Amendments` if more are queued, or else `None` |
//! | `Amendments` | they are withdrawn or replaced | `cancel_amendments` | `None` |
//!
//! A *trial* is a complete second refresh with its own grant or strategy. An *amendment* keeps the
//! grant, and changes only the OAuth client or the request (see `crate::amendment`). The handlers
//! in `apply/refresh` make these transitions. The numbered guarantees are in
//! `docs/internals/invariants.md`.
//!
//! A change is identified by the log position of its command, which fields and parameters call
//! `asked`. The *epoch* of a refresh is the position at which it was configured. A trial has its
//! own, so the epoch in a ticket tells which of the two mints.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::amendment::{Amendment, Pending};
use crate::command::Waiting;
use crate::credential::{Credential, Doubt, Phase, Refresh, RefreshConfig, Verdict};
use crate::id::{AuthorizationEpoch, Position};
use crate::key_command::INTERVAL;
pub use crate::legacy_causes::NO_LOGIN;
use crate::mint::FailureKind;
use crate::spent::Fingerprint;
use crate::stored_changes::{StoredChanges, Undo};
use crate::time::UnixMs;

/// Maximum number of failed mints of a trial.
pub const TRIES_MAX: u32 = 3;

/// What operators see of a change that has not been applied. All front ends use these words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeState {
    /// Another grant or strategy is being tested, and is given up if it does not mint soon.
    OnTrial,
    /// New material waits for a mint, however long the issuer is down.
    Pending,
    /// The issuer did not accept it.
    Rejected,
}

impl ChangeState {
    /// The state, as a clause.
    pub fn description(self) -> &'static str {
        match self {
            Self::OnTrial => {
                "the previous grant is kept until this configuration has minted a token"
            }
            Self::Pending => {
                "a change is pending; the stored configuration stays in use until the new one has minted"
            }
            Self::Rejected => {
                "a change was rejected because it did not mint, and the previous grant stays in use"
            }
        }
    }

    /// What an operator can do.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::OnTrial => "wait for the issuer's response",
            Self::Pending => {
                "wait until the issuer can be asked, or supply the stored secret again to withdraw the change"
            }
            Self::Rejected => "nothing is lost; correct the input, and repeat the command",
        }
    }
}

/// The changes that were requested for a refresh after it was configured, and the state of their
/// test.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredChanges", into = "StoredChanges")]
pub struct RefreshChanges {
    /// The log position of the newest change.
    pub position: Position,
    /// The change that a mint has yet to test.
    pub(crate) test: Test,
    /// Other edits from the same request. They are applied if the test succeeds, and dropped if it
    /// fails.
    pub(crate) waiting: Option<Box<Waiting>>,
    /// How earlier tests have ended.
    pub(crate) results: TestResults,
    /// The previous configuration, for a change that was stored in place. Only clusters below
    /// feature level 5 create this.
    pub(crate) legacy_undo: Option<Box<Undo>>,
}

/// The change that a mint has yet to test.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Test {
    /// There is none.
    #[default]
    None,
    /// Another grant or strategy, which replaces the stored one when it has minted.
    Trial {
        /// The replacement.
        trial: Box<Trial>,
        /// Amendments that a user's connection had when the user logged in again. Gateways put them
        /// into a connection only below feature level 5, but such a command can be committed just
        /// after the level has risen.
        suspended: Option<Box<Pending>>,
    },
    /// Changes of the client or the request, which keep the grant.
    Amendments(Box<Pending>),
}

/// The outcomes of finished tests, which callers and operators may still ask for. Both can be set,
/// because a connector can queue several amendments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TestResults {
    /// The newest change, if it was given up.
    pub(crate) rejected: Option<Box<Rejected>>,
    /// The position of the last amendment that minted, and when it was applied.
    pub(crate) amended: Option<(Position, UnixMs)>,
}

impl Test {
    pub(crate) fn trial(&self) -> Option<&Trial> {
        match self {
            Self::Trial { trial, .. } => Some(trial),
            Self::None | Self::Amendments(_) => None,
        }
    }

    pub(crate) fn pending(&self) -> Option<&Pending> {
        match self {
            Self::None => None,
            Self::Trial { suspended, .. } => suspended.as_deref(),
            Self::Amendments(pending) => Some(pending),
        }
    }
}

impl RefreshChanges {
    /// Puts `refresh` on trial. Returns the earlier trial that it replaces, if there is one.
    pub(crate) fn start_trial(
        &mut self,
        refresh: Refresh,
        token: Option<Fingerprint>,
    ) -> Option<Box<Trial>> {
        let replaced = self.end_trial();
        let suspended = self.take_pending();
        let trial = Box::new(Trial {
            refresh,
            token,
            doubt: None,
        });
        self.test = Test::Trial { trial, suspended };
        self.forget_rejection();
        replaced
    }

    /// Removes and returns the trial, if there is one. Any amendments that it had suspended are
    /// tested next.
    pub(crate) fn end_trial(&mut self) -> Option<Box<Trial>> {
        match std::mem::take(&mut self.test) {
            Test::Trial { trial, suspended } => {
                self.test = suspended.map_or(Test::None, Test::Amendments);
                Some(trial)
            }
            unchanged @ (Test::None | Test::Amendments(_)) => {
                self.test = unchanged;
                None
            }
        }
    }

    /// Starts the test of `pending`, in place of any earlier amendments.
    pub(crate) fn begin_amendments(&mut self, pending: Pending) {
        let pending = Box::new(pending);
        match &mut self.test {
            Test::Trial { suspended, .. } => *suspended = Some(pending),
            Test::None | Test::Amendments(_) => self.test = Test::Amendments(pending),
        }
    }

    /// Removes the amendment that was under test, and starts the test of the next one.
    pub(crate) fn finish_amendment(&mut self) -> Option<Amendment> {
        let Pending {
            queue,
            canaries,
            is_stored_client_refused,
            ..
        } = *self.take_pending()?;
        let (first, rest) = queue.split_first()?;

        if !rest.is_empty() {
            self.begin_amendments(Pending {
                queue: rest.to_vec(),
                canaries,
                is_stored_client_refused,
                ..Pending::default()
            });
        }
        Some(first.clone())
    }

    /// Discards the amendments with the edits that wait for them. Returns whether there were any.
    pub(crate) fn cancel_amendments(&mut self) -> bool {
        let had_amendments = self.take_pending().is_some();
        if had_amendments {
            self.waiting = None;
        }
        had_amendments
    }

    fn take_pending(&mut self) -> Option<Box<Pending>> {
        match std::mem::take(&mut self.test) {
            Test::None => None,
            Test::Amendments(pending) => Some(pending),
            Test::Trial { trial, suspended } => {
                self.test = Test::Trial {
                    trial,
                    suspended: None,
                };
                suspended
            }
        }
    }

    /// Records that a change was given up, and drops the edits that waited for it.
    pub(crate) fn record_rejection(&mut self, rejected: Rejected) {
        self.waiting
            .take_if(|waiting| waiting.asked == rejected.asked);
        self.results.rejected = Some(Box::new(rejected));
    }

    pub(crate) fn forget_rejection(&mut self) {
        self.results.rejected = None;
    }
}

/// A refresh that has not minted yet. Its mints alternate with those of the working one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// The replacement, with an epoch of its own.
    pub refresh: Refresh,
    /// The fingerprint of its refresh token, if it has one.
    pub token: Option<Fingerprint>,
    /// The working grant's mint in doubt. It is kept here while the credential's `phase` holds the
    /// trial's ticket.
    pub doubt: Option<Doubt>,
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
    /// A copy of this configuration that takes from `other` everything that does not appear in a
    /// token request: the timing, the replay policy, the expiry of material and the settings for
    /// revocation. So if the result equals `other`, both send the same request.
    #[must_use]
    pub fn with_timing_of(&self, other: &Self) -> Self {
        let mut material = self.material.clone();
        if self.is_key_command() && other.is_key_command() {
            material.remove(INTERVAL);
            material.extend(
                other
                    .material
                    .get(INTERVAL)
                    .map(|interval| (INTERVAL.to_owned(), interval.clone())),
            );
        }

        Self {
            material,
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
    /// The position of the newest change. Commands carry the revision that they were planned for,
    /// and are refused if it is outdated.
    pub fn revision(&self) -> Position {
        let changes = self.changes.as_ref();
        changes.map_or(Position(self.epoch.0), |changes| changes.position)
    }

    /// The grant that is being tried as its replacement.
    pub fn trial(&self) -> Option<&Trial> {
        self.changes.as_ref()?.test.trial()
    }

    pub(crate) fn trial_mut(&mut self) -> Option<&mut Trial> {
        match &mut self.changes.as_mut()?.test {
            Test::Trial { trial, .. } => Some(trial),
            Test::None | Test::Amendments(_) => None,
        }
    }

    /// Its amendments that have not minted yet.
    pub fn pending(&self) -> Option<&Pending> {
        self.changes.as_ref()?.test.pending()
    }

    pub(crate) fn pending_mut(&mut self) -> Option<&mut Pending> {
        match &mut self.changes.as_mut()?.test {
            Test::None => None,
            Test::Trial { suspended, .. } => suspended.as_deref_mut(),
            Test::Amendments(pending) => Some(pending),
        }
    }

    /// The position of the last amendment that minted, and when it was applied.
    pub fn last_amendment(&self) -> Option<(Position, UnixMs)> {
        self.changes.as_ref()?.results.amended
    }

    pub(crate) fn legacy_undo(&self) -> Option<&Undo> {
        self.changes.as_ref()?.legacy_undo.as_deref()
    }

    /// The newest change, if it was given up.
    pub fn rejected(&self) -> Option<&Rejected> {
        self.changes.as_ref()?.results.rejected.as_deref()
    }

    /// The state of the change that a mint has yet to test, if there is one.
    pub fn untested(&self) -> Option<ChangeState> {
        match self.changes.as_ref()?.test {
            Test::None => None,
            Test::Trial { .. } => Some(ChangeState::OnTrial),
            Test::Amendments(_) => Some(ChangeState::Pending),
        }
    }

    /// Whether the issuer has replaced this refresh token.
    pub fn has_spent(&self, token: Fingerprint) -> bool {
        self.spent.as_ref().is_some_and(|s| s.contains(token))
    }

    /// Whether the refresh is stopped because the cluster was restored from a backup, so that its
    /// refresh token may already be spent. The token is then sent only when an operator asks for
    /// it.
    pub fn is_restored(&self) -> bool {
        self.health().is_final && self.health().kind() == FailureKind::Restored
    }

    /// Records that the refresh changes at `position`, and returns its `RefreshChanges` for the
    /// caller to update.
    pub(crate) fn change_at(&mut self, position: Position) -> &mut RefreshChanges {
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
        let undo = self.refresh.as_ref().and_then(Refresh::legacy_undo);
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

    /// The waiting edits that its next mint applies, because they depend on no test.
    pub fn untested_edits(&self) -> Option<&Waiting> {
        self.waiting()
            .filter(|waiting| !self.is_testing(waiting.asked))
    }

    pub(crate) fn changes_mut(&mut self) -> Option<&mut RefreshChanges> {
        self.refresh.as_mut()?.changes.as_deref_mut()
    }

    /// Whether the running mint is that of a trial.
    pub fn is_on_trial(&self) -> bool {
        let both = self.ticket().zip(self.trial());
        both.is_some_and(|(ticket, trial)| ticket.epoch == trial.refresh.epoch)
    }

    /// The mint in doubt of the working grant. While a trial holds the credential's ticket, that
    /// record is kept in the trial.
    pub fn doubt(&self) -> Option<&Doubt> {
        match &self.phase {
            Phase::InDoubt(doubt) => Some(doubt),
            Phase::Idle | Phase::Ticketed(_) => self.trial()?.doubt.as_ref(),
        }
    }

    /// The credential's refresh or that of its trial, whichever has this epoch.
    pub fn refresh_of(&self, epoch: AuthorizationEpoch) -> Option<&Refresh> {
        let tried = self.trial().map(|trial| &trial.refresh);
        self.refresh.iter().chain(tried).find(|r| r.epoch == epoch)
    }

    /// The credential as a mint of `epoch` has to see it. If that is the epoch of the trial, the
    /// trial takes the place of the refresh.
    pub fn in_epoch(self: &Arc<Self>, epoch: AuthorizationEpoch) -> Arc<Self> {
        match self.trial().filter(|trial| trial.refresh.epoch == epoch) {
            Some(trial) => Arc::new(self.with_trial(trial)),
            None => Arc::clone(self),
        }
    }

    /// A copy of the credential with the trial as its refresh. A mint in doubt belongs to the
    /// working grant, so the copy has none.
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

    /// Whether it has a [working grant](Self::has_working_grant) that the issuer is not refusing at
    /// present.
    pub fn has_accepted_grant(&self) -> bool {
        self.has_working_grant() && !self.refresh.iter().any(Refresh::is_grant_refused)
    }

    /// Whether its refresh may hold the only copy of a refresh token that the issuer accepts: it
    /// has minted or is minting, and the issuer has not refused the grant.
    pub fn has_working_grant(&self) -> bool {
        let Some(refresh) = &self.refresh else {
            return false;
        };

        // The value alone does not show this: a mint for a derived credential stores no value here,
        // and an idle connection has none.
        let has_minted = self.value.iter().any(|v| v.position.0 > refresh.epoch.0)
            || refresh.spent.as_ref().is_some_and(|s| s.holds_issued())
            || (self.is_connection() && !refresh.is_logging_in());
        let is_minting = self.open_ticket().is_some_and(|t| t.epoch == refresh.epoch);
        let is_refused = refresh.health().verdict == Verdict::NeedsReauthorization
            && refresh.health().is_final
            && !refresh.is_restored();
        refresh.config.strategy.has_long_lived_grant()
            && (has_minted || is_minting || self.is_on_trial())
            && !is_refused
    }
}
