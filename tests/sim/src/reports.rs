//! Sandboxes that ask for early mints, because an API refuses their value, or because it expires
//! too soon. Some are malicious: they ask all replicas repeatedly, for superseded or invented
//! values.

use std::time::Duration;

use evermint_core::bundle;
use evermint_core::command::{
    Answer, Command, DeleteProvider, DeleteRefresh, Done, MintEarly, RevokeProvider, RevokeRefresh,
};
use evermint_core::credential::{Early, EarlyMintRefusal};
use evermint_core::id::{CredentialId, Generation, RequestId};
use evermint_core::state::State;
use evermint_core::time::UnixMs;

use crate::config::Slot;
use crate::network::Proposer;
use crate::world::{EventKind, Global, Message, World};

/// Interval between requests of a malicious sandbox, in milliseconds.
const LOOP: (u64, u64) = (20, 300);

/// Minimum time between two early mints of a credential, for values with any lifetime.
const GAP_LEAST: Duration = Duration::from_secs(60);

/// The last early mint of a credential, as recorded in the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastEarly {
    at: UnixMs,
    gap: Duration,
}

impl World {
    /// A sandbox repeats its reports until this time.
    pub(crate) fn ask_in_a_loop(&mut self, reader: usize, until: u64) {
        if self.healed.is_some() || self.now >= until {
            return;
        }
        let pause = self.rng.range(LOOP.0, LOOP.1);
        self.after(pause, EventKind::Global(Global::Nag { reader, until }));
        let index = self.rng.below(self.ids.len());
        self.report(reader, index);
    }

    /// A sandbox reports that a value is refused, usually the last one that it received.
    pub(crate) fn report(&mut self, reader: usize, index: usize) {
        let credential = self.ids[index].clone();
        let seen = self.readers[reader].generation(&credential);
        let generation = match self.rng.below(8) {
            0 => Generation(seen.0.saturating_sub(1)),
            1 => seen.next(),
            _ => seen,
        };
        let twice = self.rng.chance(self.config.doubled);
        for _ in 0..=u8::from(twice) {
            let slot = self.rng.below(self.replicas.len());
            let delay = if self.rng.chance(50) {
                self.rng.range(1_000, 20_000)
            } else {
                self.rng.range(1, 20)
            };
            let credential = credential.clone();
            let message = Message::Report(credential, generation);
            self.after(delay, EventKind::Message(slot, message));
        }
    }

    /// A replica receives a report, checks it against its own state, and proposes an early mint if
    /// the report is plausible.
    pub(crate) fn take_report(&mut self, slot: Slot, id: &CredentialId, generation: Generation) {
        let now = self.cluster_time(slot);
        let known = self.replicas[slot].state.credentials.get(id);
        let Some(known) = known.filter(|c| c.generation >= generation) else {
            return self.coverage.note("reports at a replica that is behind");
        };
        if known.generation == generation
            && evermint_core::doubt::deferred_retry(&self.replicas[slot].state, id).is_some()
        {
            return self.ask_early(slot, id, generation, Early::Rejected);
        }
        match known.check_early_mint(generation, Early::Rejected, now) {
            Ok(()) => self.ask_early(slot, id, generation, Early::Rejected),
            Err(EarlyMintRefusal::Superseded) => {
                self.coverage.note("reports of a superseded value")
            }
            Err(EarlyMintRefusal::NotBefore(_)) => {
                self.coverage.note("reports that came too early")
            }
            Err(EarlyMintRefusal::InProgress) => self.coverage.note("reports while a mint is due"),
            Err(EarlyMintRefusal::Static | EarlyMintRefusal::Stopped) => {}
        }
    }

    /// Handles a read with a minimum remaining lifetime, in milliseconds.
    pub(crate) fn want_longer(&mut self, slot: Slot, reader: usize, min_ttl: u64) {
        let now = self.cluster_time(slot);
        let good_until = now + Duration::from_millis(min_ttl);
        let sandbox = self.readers[reader].sandbox;
        let Some(inputs) = bundle::inputs(&self.replicas[slot].state, sandbox) else {
            return;
        };
        let attached = inputs.attached.iter().flat_map(|a| &a.credentials);
        let short: Vec<_> = attached
            .filter(|c| {
                let end = c.value.as_ref().and_then(|v| v.expires_at);
                let early = c.check_early_mint(c.generation, Early::ShortLived, now);
                end.is_some_and(|end| end < good_until) && early.is_ok()
            })
            .map(|c| (c.id.clone(), c.generation))
            .collect();
        for (id, generation) in short {
            self.ask_early(slot, &id, generation, Early::ShortLived);
        }
    }

    fn ask_early(&mut self, slot: Slot, id: &CredentialId, generation: Generation, early: Early) {
        let request = RequestId(self.rng.id());
        let command = Command::MintEarly(MintEarly {
            credential: id.clone(),
            generation,
            early,
        });
        self.propose(slot, Proposer::Nobody, request, command);
    }

    pub(crate) fn cluster_time(&self, slot: Slot) -> UnixMs {
        let replica = &self.replicas[slot];
        replica.clock.read(replica.hardware.read(self.now).boot)
    }

    /// G16: two early mints of a credential are at least a quarter of its value's lifetime apart,
    /// and at least a minute, whatever sandboxes do. A new configuration starts anew.
    pub(crate) fn check_early(
        &mut self,
        before: &State,
        after: &State,
        command: &Command,
        answer: &Answer,
    ) {
        let (credential, early) = match command {
            Command::DeleteRefresh(DeleteRefresh { credential })
            | Command::RevokeRefresh(RevokeRefresh { credential })
                if answer.outcome.is_ok() =>
            {
                self.last_early.remove(credential);
                return;
            }
            Command::DeleteProvider(DeleteProvider { id })
            | Command::RevokeProvider(RevokeProvider { id })
                if answer.outcome.is_ok() =>
            {
                self.last_early.retain(|of, _| of.provider != *id);
                return;
            }
            Command::MintEarly(MintEarly {
                credential, early, ..
            }) => (credential, early),
            _ => return,
        };
        if answer.outcome != Ok(Done::Changed(true)) {
            return self.coverage.note("early mints refused in the log");
        }
        if before.credentials[credential].doubt().is_some() {
            return self
                .coverage
                .note("retries in doubt that a reader brought forward");
        }
        self.coverage.note(match early {
            Early::Rejected | Early::Irreplaceable => "early mints for a report",
            Early::ShortLived => "early mints for a value that is short-lived",
        });
        let value = before
            .credentials
            .get(credential)
            .and_then(|c| c.value.as_ref());
        let lifetime = value.and_then(|v| Some(v.expires_at?.since(v.issued_at)));
        let at = after.meta.clock;
        let gap = lifetime.map_or(GAP_LEAST, |lifetime| (lifetime / 4).max(GAP_LEAST));
        let last = self
            .last_early
            .insert(credential.clone(), LastEarly { at, gap });
        if let Some(last) = last
            && at.since(last.at) < last.gap
        {
            let what = format!("{credential}: early at {at:?} after {last:?}");
            self.broken("G16", what);
        }
    }
}
