//! A log, and what this build has made of it.

use evermint_core::state::State;

use crate::coverage::Coverage;
use crate::step::{Entry, Step, apply_step};

/// A log that is applied while it grows.
#[derive(Default)]
pub(crate) struct Recording {
    pub(crate) log: Vec<Entry>,
    /// The state after the last entry.
    pub(crate) state: State,
    /// For each step, including those of branches: the feature level before it, and its digest.
    digests: Vec<(u32, u64)>,
}

impl Recording {
    /// Applies a step, and appends it to the log.
    pub(crate) fn push(&mut self, step: Step, coverage: &mut Coverage) {
        self.digests.push(apply(&mut self.state, &step, coverage));
        self.log.push((step, Vec::new()));
    }

    /// Applies `steps` to a copy of the state, and adds them to the last entry.
    pub(crate) fn branch(&mut self, steps: Vec<Step>, coverage: &mut Coverage) {
        let mut copy = self.state.clone();
        for step in &steps {
            self.digests.push(apply(&mut copy, step, coverage));
        }

        let (_, branches) = self.log.last_mut().expect("a branch follows an entry");
        branches.push(steps);
    }

    /// Describes the first step for which another build has another digest.
    pub(crate) fn first_difference(&self, others: &[u64]) -> Option<String> {
        assert_eq!(self.digests.len(), others.len(), "one digest per step");
        let mut pairs = self.digests.iter().zip(others);
        let index = pairs.position(|((_, own), other)| own != other)?;

        let step = self
            .log
            .iter()
            .flat_map(|(step, branches)| [step].into_iter().chain(branches.iter().flatten()))
            .nth(index);
        let (level, _) = self.digests[index];
        Some(format!("step {index}, at level {level}: {step:?}"))
    }
}

fn apply(state: &mut State, step: &Step, coverage: &mut Coverage) -> (u32, u64) {
    let level = state.meta.feature_level;
    let (digest, outcome) = apply_step(state, step);
    match step.1.as_ref().zip(outcome) {
        Some((proposal, outcome)) => coverage.count(&proposal.command, level, &outcome),
        None => coverage.restores += 1,
    }
    (level, digest)
}
