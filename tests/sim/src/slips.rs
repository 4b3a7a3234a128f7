//! Operators who repeat commands and make mistakes, and the checks of G13.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::command::{
    AmendRefresh, ApplyPlan, Command, ConfigureRefresh, RemoveReplica, ReplaceGrant, UpdateProvider,
};
use evermint_core::credential::{Credential, Refresh};
use evermint_core::spent::{Fingerprint, REFRESH_TOKEN};
use evermint_core::state::State;
use evermint_core::version::{LEVEL_3, LEVEL_4};

use crate::config::Slip;
use crate::issuer::{Family, Fate, RefreshToken};
use crate::mutant::Mutant;
use crate::shell::sealed;
use crate::world::World;

/// The family of mistyped tokens, which the issuer does not know.
pub(crate) const MISTYPED: Family = 0;

/// A setting that belongs to one grant, as the address of a tenant does.
const SETTING: &str = "family";

/// The simulation's keyed hash.
pub(crate) fn fingerprint(token: RefreshToken) -> Fingerprint {
    Fingerprint(token.family << 32 | token.serial)
}

pub(crate) fn stored_token(credential: &Credential) -> Option<RefreshToken> {
    let sealed = credential.refresh.as_ref()?.material.get(REFRESH_TOKEN)?;
    RefreshToken::parse(&sealed.ciphertext)
}

impl World {
    /// Sends the command that a gateway prepares for the operator's input; `twice` sends it from
    /// two operators.
    pub(crate) fn slip(&mut self, index: usize, slip: Slip, twice: bool) {
        let state = self.consensus.state();
        let credential = state.credentials.get(&self.ids[index]).cloned();
        let Some(credential) = credential.filter(|_| state.meta.feature_level >= LEVEL_3) else {
            return;
        };
        let (Some(refresh), Some(stored)) = (&credential.refresh, stored_token(&credential)) else {
            return;
        };
        // Tokens that were spent below level 3 are not remembered.
        let is_remembered = self.config.level >= LEVEL_3;
        let (family, serial) = (stored.family, stored.serial);
        let token = match slip {
            Slip::FirstToken if is_remembered => RefreshToken { family, serial: 0 },
            Slip::PreviousToken if is_remembered => RefreshToken {
                family,
                serial: serial.saturating_sub(1),
            },
            Slip::MistypedToken => RefreshToken {
                family: MISTYPED,
                serial: 0,
            },
            Slip::NewGrant => self.issuer.authorize(refresh.config.replay),
            Slip::FirstToken | Slip::PreviousToken | Slip::Timing | Slip::Scopes => stored,
        };
        let command = if token == stored {
            self.amend(&credential, refresh, slip)
        } else {
            // A gateway with an old state does not know that a token is spent, so `apply` has to.
            self.replace(&credential, refresh, token)
        };
        let command = self.planned(
            &credential,
            command,
            Some(token).filter(|t| t.family != family),
        );
        for _ in 0..=u8::from(twice) {
            self.perform(vec![command.clone()], 1);
        }
    }

    /// The planner's command for a change of a refresh. Another grant comes with its setting.
    fn planned(
        &self,
        credential: &Credential,
        change: Command,
        other: Option<RefreshToken>,
    ) -> Command {
        if self.consensus.state().meta.feature_level < LEVEL_4 {
            return change;
        }
        let id = &credential.id;
        let edit = other.map(|token| {
            Command::UpdateProvider(UpdateProvider {
                id: id.provider,
                expected_version: None,
                config: [(SETTING.to_owned(), Some(token.family.to_string()))].into(),
                credentials: BTreeMap::new(),
                expires_at: BTreeMap::new(),
            })
        });
        let waits = self.mutant != Some(Mutant::EditBeforeTrial);
        Command::ApplyPlan(Box::new(ApplyPlan {
            provider: Some(id.provider),
            refreshes: vec![change],
            edits: Vec::from_iter(edit),
            awaits: Vec::from_iter(waits.then(|| id.clone())),
            tokens: Vec::from_iter(other.map(|token| (id.clone(), fingerprint(token)))),
            ..ApplyPlan::default()
        }))
    }

    fn amend(&mut self, credential: &Credential, refresh: &Refresh, slip: Slip) -> Command {
        let mut config = refresh.config.as_ref().clone();
        match slip {
            Slip::Timing => config.timing.refresh_before_ms = Some(self.whim.range(500, 10_000)),
            Slip::Scopes => config.scopes = vec![format!("s{}", self.whim.range(0, 9))],
            _ => {}
        }
        Command::AmendRefresh(Box::new(AmendRefresh {
            credential: credential.id.clone(),
            based_on: refresh.revision(),
            config,
            material: BTreeMap::new(),
            removed: BTreeSet::new(),
            expires_at: None,
            retries: !matches!(slip, Slip::Timing | Slip::Scopes),
            withdraws: false,
        }))
    }

    fn replace(&self, credential: &Credential, refresh: &Refresh, token: RefreshToken) -> Command {
        let configure = ConfigureRefresh {
            credential: credential.id.clone(),
            config: refresh.config.as_ref().clone(),
            material: BTreeMap::from([(REFRESH_TOKEN.to_owned(), sealed(token.text()))]),
            expires_at: None,
        };
        if self.mutant == Some(Mutant::ReplaceWithoutTrial) && token.family == MISTYPED {
            return Command::ConfigureRefresh(configure);
        }
        Command::ReplaceGrant(Box::new(ReplaceGrant {
            configure,
            based_on: Some(refresh.revision()),
            token: Some(fingerprint(token)),
            is_stored_token: false,
        }))
    }

    /// G13: no command loses a refresh token that came from the issuer and that the issuer accepts.
    pub(crate) fn check_grants_kept(&mut self, before: &State, after: &State, command: &Command) {
        if let Command::RemoveReplica(RemoveReplica { replica, .. }) = command
            && before.is_draining(*replica, after.meta.clock)
            && self.removing == Some(*replica)
        {
            let open = before.credentials.values().filter_map(|c| c.open_ticket());
            let mut owned = open.filter(|ticket| ticket.owner == *replica);
            let is_on_its_way = |fate: &Fate| !matches!(fate, Fate::Committed | Fate::Lost(_));
            let is_owed = owned.any(|ticket| {
                // Doubts from below level 3 do not delay a removal.
                self.config.level >= LEVEL_3
                    && self.issuer.fate(ticket.id).is_some_and(is_on_its_way)
            });
            if is_owed {
                return self.broken(
                    "G13",
                    format!("replica {replica} was removed with an answer"),
                );
            }
            self.coverage.note("replicas removed after a drain");
        }
        for (id, was) in &before.credentials {
            let Some(is) = after.credentials.get(id) else {
                continue;
            };
            let (Some(old), Some(new)) = (stored_token(was), stored_token(is)) else {
                continue;
            };
            let setting =
                |state: &State| state.providers[&id.provider].config.get(SETTING).cloned();
            let is_adopted = old.family != new.family
                && was.waiting().is_some()
                && is.generation > was.generation;
            if is_adopted {
                self.coverage.note("plans that waited for their trial");
            }
            if (is_adopted || setting(before) != setting(after))
                && setting(after) != Some(new.family.to_string())
            {
                return self.broken(
                    "G13",
                    format!("{id} has {new:?} with the setting of another grant"),
                );
            }
            if was.trial().is_some() && is.trial().is_none() {
                self.coverage.note(if old.family == new.family {
                    "trials that were given up"
                } else {
                    "trials that replaced a grant"
                });
            }
            if is.is_on_trial() && is.doubt().is_some() {
                self.coverage.note("trials during a doubt");
            }
            let is_tested = match command {
                Command::CommitMint(_) => true,
                // The command of the levels below 3 replaces any grant.
                Command::ConfigureRefresh(_) => new.family != MISTYPED,
                _ => false,
            };
            if old != new && old.serial > 0 && self.issuer.accepts(old) && !is_tested {
                return self.broken("G13", format!("{old:?} was replaced by {new:?}"));
            }
        }
    }
}
