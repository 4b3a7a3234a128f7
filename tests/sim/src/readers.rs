//! Sandboxes and OAuth clients: they read from any replica, and check that nothing is older than
//! before. Clients send no position.

use std::collections::BTreeMap;
use std::time::Duration;

use evermint_core::bundle;
use evermint_core::id::{CredentialId, Generation, Position, SandboxId};
use evermint_protocol::reader::{RECENT, ReadDecision, SeenGeneration, admit};

use crate::config::Slot;
use crate::hardware::Time;
use crate::mutant::Mutant;
use crate::world::{EventKind, Global, Message, World};

/// A bundle, reduced to its generation and the version of each credential.
#[derive(Clone, Debug)]
pub(crate) struct Served {
    generation: Position,
    values: Vec<(CredentialId, Position, Generation)>,
}

/// A sandbox.
#[derive(Debug)]
pub(crate) struct Reader {
    pub(crate) sandbox: SandboxId,
    seen: SeenGeneration,
    /// The newest version of each credential that it received.
    values: BTreeMap<CredentialId, (Position, Generation)>,
    /// The minimum remaining lifetime that it asks for, in milliseconds, and until when.
    pub(crate) wants: Option<(u64, Time)>,
    /// Number of its open read.
    serial: u64,
}

impl Reader {
    pub(crate) fn new(sandbox: SandboxId) -> Self {
        Self {
            sandbox,
            seen: SeenGeneration::default(),
            values: BTreeMap::new(),
            wants: None,
            serial: 0,
        }
    }

    /// The generation of the last value that it received.
    pub(crate) fn generation(&self, credential: &CredentialId) -> Generation {
        let seen = self.values.get(credential);
        seen.map_or_else(Generation::default, |(_, generation)| *generation)
    }
}

/// An OAuth client.
#[derive(Debug, Default)]
pub(crate) struct Client {
    /// The position of the newest token of each credential that it received.
    tokens: BTreeMap<CredentialId, Position>,
    /// Number of its open request.
    serial: u64,
}

impl World {
    /// A client asks a replica for tokens.
    pub(crate) fn request_tokens(&mut self, client: usize) {
        let pause = self.rng.range(20, 700);
        self.after(pause, EventKind::Global(Global::RequestTokens(client)));
        self.clients[client].serial += 1;
        let message = Message::RequestTokens {
            client,
            serial: self.clients[client].serial,
        };
        let slot = self.rng.below(self.replicas.len());
        let delay = self.rng.range(1, 20);
        self.after(delay, EventKind::Message(slot, message));
    }

    /// A replica sends the tokens that all replicas know, if its state is recent.
    pub(crate) fn send_tokens(&mut self, slot: Slot, client: usize, serial: u64) {
        let replica = &self.replicas[slot];
        let now = replica.hardware.read(self.now).boot;
        let staleness = replica.freshness.staleness(now);
        if staleness.is_none_or(|staleness| staleness > RECENT) {
            return self.coverage.note("token requests that need the leader");
        }
        let settled = match self.mutant {
            Some(Mutant::ServeUnsettled) => replica.state.meta.position,
            _ => replica.freshness.stable_position(now).max(replica.settled),
        };
        if settled > replica.freshness.stable_position(now) {
            self.coverage
                .note("tokens released before the end of all leases");
        }
        let credentials = replica.state.credentials.values();
        let tokens = credentials.filter_map(|c| Some((c.id.clone(), c.value.as_ref()?.position)));
        let tokens = tokens
            .filter(|(_, position)| *position <= settled)
            .collect();
        let delay = self.rng.range(1, 20);
        let answer = Global::Tokens {
            client,
            serial,
            tokens,
        };
        self.after(delay, EventKind::Global(answer));
    }

    /// Checks G6 when a client receives tokens.
    pub(crate) fn receive_tokens(
        &mut self,
        client: usize,
        serial: u64,
        tokens: Vec<(CredentialId, Position)>,
    ) {
        let client = &mut self.clients[client];
        if client.serial != serial {
            return;
        }
        for (credential, position) in tokens {
            let newest = client.tokens.entry(credential.clone()).or_default();
            if position < *newest {
                let what = format!("a token of {credential} at {position} after {newest}");
                return self.broken("G6", what);
            }
            *newest = position;
        }
        self.coverage.note("token requests answered");
    }

    /// Sends a read to a replica.
    pub(crate) fn read(&mut self, reader: usize) {
        let pause = self.rng.range(100, 1_500);
        self.after(pause, EventKind::Global(Global::Read(reader)));
        self.readers[reader].serial += 1;
        let message = Message::Read {
            reader,
            serial: self.readers[reader].serial,
            min_generation: self.readers[reader].seen.newest(),
            min_ttl: self.min_ttl(reader),
            tries: 0,
        };
        let slot = self.rng.below(self.replicas.len());
        let delay = self.rng.range(1, 20);
        self.after(delay, EventKind::Message(slot, message));
    }

    /// A replica answers a read, delays it, or refuses it.
    pub(crate) fn answer_read(
        &mut self,
        slot: Slot,
        reader: usize,
        serial: u64,
        (min_generation, min_ttl): (Option<Position>, u64),
        tries: u32,
    ) {
        let replica = &self.replicas[slot];
        let clocks = replica.hardware.read(self.now);
        let now = match self.mutant {
            Some(Mutant::StalenessByMonotonicClock) => clocks.mono,
            _ => clocks.boot,
        };
        let min = match self.mutant {
            Some(Mutant::IgnoreMinGeneration) => None,
            _ => min_generation,
        };
        let staleness = replica.freshness.staleness(now);
        let max = Duration::from_millis(self.config.max_staleness);
        let bundle = match admit(replica.state.meta.position, staleness, min, max) {
            ReadDecision::WaitFor(_) if tries < 5 => {
                self.coverage.note("reads that waited for the log");
                let again = Message::Read {
                    reader,
                    serial,
                    min_generation,
                    min_ttl,
                    tries: tries + 1,
                };
                return self.after(100, EventKind::Message(slot, again));
            }
            ReadDecision::WaitFor(_) => {
                self.coverage.note("reads sent elsewhere");
                None
            }
            ReadDecision::Refuse(_) => {
                self.coverage.note("reads refused as too stale");
                None
            }
            ReadDecision::Serve => {
                self.check_fresh(slot);
                self.check_clock(slot, staleness.unwrap_or_default());
                self.note_lifetimes(slot);
                if min_ttl > 0 {
                    self.want_longer(slot, reader, min_ttl);
                }
                let sandbox = self.readers[reader].sandbox;
                bundle::inputs(&self.replicas[slot].state, sandbox).map(|inputs| {
                    let attached = inputs.attached.iter().flat_map(|a| &a.credentials);
                    let values = attached.map(|c| (c.id.clone(), c.touched, c.generation));
                    Served {
                        generation: inputs.generation,
                        values: values.collect(),
                    }
                })
            }
        };
        let delay = if self.rng.chance(50) {
            self.rng.range(100, 2_000)
        } else {
            self.rng.range(1, 20)
        };
        let answer = Global::Answer {
            reader,
            serial,
            bundle,
        };
        self.after(delay, EventKind::Global(answer));
    }

    /// Checks G6 when a sandbox receives a bundle.
    pub(crate) fn receive_bundle(&mut self, reader: usize, serial: u64, bundle: Option<Served>) {
        let Some(Served { generation, values }) = bundle else {
            return;
        };
        let reader = &mut self.readers[reader];
        if reader.serial != serial {
            return;
        }
        self.coverage.note("bundles read");
        if let Err(older) = reader.seen.accept(generation) {
            return self.broken("G6", older.to_string());
        }
        for (credential, value, generation) in values {
            let newest = reader.values.entry(credential.clone()).or_default();
            if value < newest.0 {
                let what = format!("{credential} at {value} after {}", newest.0);
                return self.broken("G6", what);
            }
            *newest = (value, generation);
        }
    }

    /// The minimum remaining lifetime for the next read, in milliseconds.
    fn min_ttl(&self, reader: usize) -> u64 {
        let wants = self.readers[reader].wants;
        let wants = wants.filter(|(_, until)| self.now < *until && self.healed.is_none());
        wants.map_or(0, |(min_ttl, _)| min_ttl)
    }
}
