//! Applies one step of a log, and reduces its effect to a digest.

use evermint_core::apply::{Restart, apply, restart};
use evermint_core::command::{Outcome, Proposal};
use evermint_core::encoding;
use evermint_core::id::InstallationId;
use evermint_core::state::State;
use evermint_core::time::UnixMs;

/// A proposal with its timestamp. `None` restores the cluster from a backup of its current state.
pub(crate) type Step = (UnixMs, Option<Proposal>);

/// A step, and the sequences of steps that are then applied to copies of the state.
pub(crate) type Entry = (Step, Vec<Vec<Step>>);

/// Each digest covers the records that `apply` reports as changed. Hashing all records is slow, so
/// a write that it does not report is noticed only at a position that is a multiple of this number.
const FULL_HASH_INTERVAL: u64 = 64;

/// Returns the digest of the step's answer and writes, and the outcome if it is a proposal.
pub(crate) fn apply_step(state: &mut State, (at, proposal): &Step) -> (u64, Option<Outcome>) {
    let Some(proposal) = proposal else {
        restore(state, *at);
        return (state.hash(), None);
    };

    let (answer, changed) = apply(state, proposal, *at);
    let mut digest = Digest::new();
    digest.add(&encoding::encode(&answer));
    for key in &changed {
        digest.add(&key.to_bytes());
        digest.add(&state.record(key).unwrap_or_default());
    }
    if state.meta.position.0.is_multiple_of(FULL_HASH_INTERVAL) {
        digest.add(&state.hash().to_be_bytes());
    }
    (digest.0, Some(answer.outcome))
}

/// In every other millisecond, the first replica survives with its journal.
fn restore(state: &mut State, at: UnixMs) {
    let first = state.replicas.keys().next().copied();
    let new_cluster = Restart {
        installation: InstallationId(1),
        peer_address: "restored:1".to_owned(),
        api_address: "http://restored:2".to_owned(),
        survivor: if at.0.is_multiple_of(2) { first } else { None },
    };
    restart(state, &new_cluster, state.date(at));

    // Release 0.1.11 does this in `restart`. Later ones suspend everything in a step of its own.
    for (name, person) in state.people.clone() {
        let mut person = person.as_ref().clone();
        person.is_suspended = true;
        state.people.insert(name, person.into());
    }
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
