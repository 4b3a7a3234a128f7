//! Amendments: changes of a refresh's OAuth client or token request, such as a new client secret or
//! scope, that no mint has tested yet.
//!
//! A mistyped secret must not replace a working one (guarantee G13 in
//! `docs/internals/invariants.md`). So an amendment is stored beside the working configuration, and
//! only a mint whose ticket names the amendment sends its secrets. This module has the stored types
//! and their queries; `apply/refresh/amendment.rs` runs the test.
//!
//! The *client source* is the credential that stores the amendments, and the *canary* is the
//! credential whose mints test them. For a plain provider, both are the same credential. For a
//! connector, they are its template and a user's connection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::audit::Origin;
use crate::connector::Connector;
use crate::credential::{Credential, Reason, Refresh, RefreshConfig};
use crate::id::{CredentialId, Position, ProviderId};
use crate::merge::{merge_map, merge_value};
use crate::mint::Failure;
use crate::secret::Sealed;
use crate::state::State;
use crate::time::UnixMs;

/// Most pending amendments of one connector.
pub const QUEUE_MAX: usize = 8;

/// The pending amendments of one refresh, and the progress of their test.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// The oldest is tested first. A provider has only one.
    pub queue: Vec<Amendment>,
    /// The providers or connections whose mints may run the test, in order of preference.
    #[serde(rename = "testers")]
    pub canaries: Vec<ProviderId>,
    /// Whether the current canary's next ticket uses the amendment or the stored material.
    #[serde(rename = "attempts")]
    pub turn: Turn,
    /// How often the stored material has minted after the amendment failed without a clear refusal.
    pub misses: u32,
    /// The issuer's refusal of the amendment, if the canary's own grant may be the cause. The next
    /// mint with the stored material shows which of the two is at fault.
    pub refusal: Option<Failure>,
    /// Whether the issuer refuses the stored material. All mints use the amendment then.
    #[serde(rename = "is_needed")]
    pub is_stored_client_refused: bool,
    /// When and why a healthy provider was due before the test made it due immediately. It returns
    /// to that schedule if its amendment is rejected.
    pub former_due: Option<(UnixMs, Reason)>,
}

impl Pending {
    /// Resets the progress of the test, so that another canary can start it.
    pub(crate) fn restart(&mut self) {
        self.turn = Turn::FIRST;
        self.refusal = None;
    }
}

/// A canary alternates between the amendment and the stored material, so that neither can keep the
/// other from minting. A round consists of one ticket for each. It is stored as the number of
/// tickets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u32", into = "u32")]
pub enum Turn {
    /// The next ticket uses the amendment.
    Amendment {
        /// The number of completed rounds.
        rounds: u32,
    },
    /// The next ticket uses the stored material.
    Stored {
        /// The number of completed rounds.
        rounds: u32,
    },
}

impl Turn {
    /// The canary has had no ticket yet.
    pub const FIRST: Self = Self::Amendment { rounds: 0 };

    /// Whether the canary has been granted a ticket.
    pub fn has_started(self) -> bool {
        self != Self::FIRST
    }

    /// Whether the canary has been granted exactly one ticket, which used the amendment.
    pub(crate) fn has_had_one_ticket(self) -> bool {
        self == Self::FIRST.next()
    }

    /// The turn after a ticket has been granted.
    pub(crate) fn next(self) -> Self {
        match self {
            Self::Amendment { rounds } => Self::Stored { rounds },
            Self::Stored { rounds } => Self::Amendment { rounds: rounds + 1 },
        }
    }
}

impl Default for Turn {
    fn default() -> Self {
        Self::FIRST
    }
}

impl From<u32> for Turn {
    fn from(tickets: u32) -> Self {
        let rounds = tickets / 2;
        if tickets.is_multiple_of(2) {
            Self::Amendment { rounds }
        } else {
            Self::Stored { rounds }
        }
    }
}

impl From<Turn> for u32 {
    fn from(turn: Turn) -> Self {
        match turn {
            Turn::Amendment { rounds } => 2 * rounds,
            Turn::Stored { rounds } => 2 * rounds + 1,
        }
    }
}

/// One change that applies when it has minted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amendment {
    /// The log position of the command that requested the amendment, which identifies it.
    pub asked: Position,
    /// The caller who requested the change, for the audit trail.
    pub by: Option<Origin>,
    /// The complete configuration.
    pub config: RefreshConfig,
    /// The secrets that it adds or replaces.
    pub material: BTreeMap<String, Sealed>,
    /// The names of the secrets that it removes.
    pub removed: BTreeSet<String>,
    /// For a connector: its complete `Provider::config` and its `Connector` settings after the
    /// change.
    pub settings: Option<(BTreeMap<String, String>, Connector)>,
}

impl Amendment {
    /// Writes the configuration and the secrets into a refresh.
    pub fn apply_to(&self, refresh: &mut Refresh) {
        refresh.config = self.config.clone().interned();
        refresh
            .material
            .retain(|name, _| !self.removed.contains(name));
        refresh.material.extend(self.material.clone());
        refresh
            .learned_expiries
            .retain(|name, _| !self.material.contains_key(name));
    }

    /// Copies each non-secret field that differs between `from` and `to` into this amendment: a
    /// three-way merge in which `to` wins.
    pub(crate) fn merge(&mut self, from: &Self, to: &Self) {
        merge_map(
            &mut self.config.material,
            &from.config.material,
            &to.config.material,
        );

        // The settings that do not appear in a request, such as the timing, are merged as one
        // value.
        if from.config.with_timing_of(&to.config) != from.config {
            self.config = self.config.with_timing_of(&to.config);
        }
        merge_value(
            &mut self.config.scopes,
            &from.config.scopes,
            &to.config.scopes,
        );
        merge_value(
            &mut self.config.fixed_urls,
            &from.config.fixed_urls,
            &to.config.fixed_urls,
        );

        if let Some((config, connector)) = &mut self.settings
            && let Some((from_config, from_connector)) = &from.settings
            && let Some((to_config, to_connector)) = &to.settings
        {
            merge_map(config, from_config, to_config);
            connector.merge(from_connector, to_connector);
        }
    }
}

impl Credential {
    /// Its pending amendments, oldest first.
    pub fn amendments(&self) -> &[Amendment] {
        let pending = self.refresh.as_ref().and_then(Refresh::pending);
        pending.map_or(&[], |pending| &pending.queue)
    }

    /// The credential as it would be after the amendment at `asked`. `None` if that is no longer
    /// pending.
    pub fn amended(&self, asked: Position) -> Option<Self> {
        let amendment = self
            .amendments()
            .iter()
            .find(|amendment| amendment.asked == asked)?;
        let mut amended = self.clone();
        amendment.apply_to(amended.refresh.as_mut()?);
        Some(amended)
    }

    /// The credential that stores its OAuth client: the connector's template for a connection, and
    /// otherwise itself.
    pub fn client_source(&self) -> CredentialId {
        CredentialId {
            provider: self.connector().unwrap_or(self.id.provider),
            key: self.id.key.clone(),
        }
    }
}

impl State {
    /// The pending amendments that are stored in `client_source`.
    pub fn pending_of(&self, client_source: &CredentialId) -> Option<&Pending> {
        self.credentials
            .get(client_source)?
            .refresh
            .as_ref()?
            .pending()
    }

    /// The credential whose mints test the amendments in `client_source`: the first listed canary
    /// that still exists and, if it is a connection, has a grant that the issuer accepts.
    pub fn canary_of(&self, client_source: &CredentialId) -> Option<&Arc<Credential>> {
        self.pending_of(client_source)?
            .canaries
            .iter()
            .find_map(|provider| {
                let canary = self.credentials.get(&CredentialId {
                    provider: *provider,
                    key: client_source.key.clone(),
                })?;
                (!canary.is_connection() || canary.has_accepted_grant()).then_some(canary)
            })
    }
}
