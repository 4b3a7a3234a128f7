//! Applies a log, and reduces the effect of each entry to a digest.

use std::collections::BTreeMap;
use std::fmt::Debug;

use evermint_core::apply::apply;
use evermint_core::command::Proposal;
use evermint_core::encoding;
use evermint_core::state::State;
use evermint_core::time::UnixMs;

use crate::probes::Probes;

/// Each digest covers the records that `apply` reports as changed. Hashing all records is slow, so
/// a write that it does not report is noticed only at a position that is a multiple of this number.
const FULL_HASH_INTERVAL: u64 = 64;

/// A state that follows one log.
pub(crate) struct Replayer {
    state: State,
    probes: Probes,
    /// The last entry and the probes after it, with their outcomes.
    pub(crate) last_commands: Vec<String>,
    /// How often each command had each outcome.
    pub(crate) outcomes: BTreeMap<String, u64>,
}

impl Replayer {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            state: State::default(),
            probes: Probes::new(seed),
            last_commands: Vec::new(),
            outcomes: BTreeMap::new(),
        }
    }

    pub(crate) fn level(&self) -> u32 {
        self.state.meta.feature_level
    }

    /// Applies the next entry, and then some probes to copies of the state. Returns the digest of
    /// all their answers and writes.
    pub(crate) fn apply(&mut self, proposal: &Proposal, at: UnixMs) -> u64 {
        self.last_commands.clear();
        let mut digest = Digest::new();

        let mut state = std::mem::take(&mut self.state);
        self.apply_to(&mut state, proposal, at, &mut digest);
        if state.meta.position.0.is_multiple_of(FULL_HASH_INTERVAL) {
            digest.add(&state.hash().to_be_bytes());
        }

        for sequence in self.probes.after(&proposal.command, &state) {
            let mut copy = state.clone();
            for probe in &sequence {
                self.apply_to(&mut copy, probe, at, &mut digest);
            }
        }

        self.state = state;
        digest.0
    }

    fn apply_to(
        &mut self,
        state: &mut State,
        proposal: &Proposal,
        at: UnixMs,
        digest: &mut Digest,
    ) {
        let (answer, changed) = apply(state, proposal, at);
        digest.add(&encoding::encode(&answer));
        for key in &changed {
            digest.add(&key.to_bytes());
            digest.add(&state.record(key).unwrap_or_default());
        }

        let name = proposal.command.name();
        let outcome = match &answer.outcome {
            Ok(done) => format!("{name}: {}", variant_name(done)),
            Err(refusal) => format!("{name}: refused, {}", variant_name(refusal)),
        };
        self.last_commands.push(outcome.clone());
        *self.outcomes.entry(outcome).or_default() += 1;
    }
}

fn variant_name(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    text.chars().take_while(char::is_ascii_alphabetic).collect()
}

/// FNV-1a. Unlike the hashers of the standard library, it is the same with every compiler.
struct Digest(u64);

impl Digest {
    fn new() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }

    fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}
