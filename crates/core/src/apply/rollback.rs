//! Decides which changes remain when a command is refused.
//!
//! By default none do, so a handler may write a record and then return an error with `?`. A handler
//! whose writes have to outlast a refusal calls [`Tx::keep_changes`].
//! [`check_refusal`](crate::invariant::check_refusal) lists these exceptions.

use std::collections::BTreeSet;

use super::Tx;
use crate::audit::Origin;
use crate::command::{Command, Outcome};
use crate::record::Key;
use crate::state::State;
use crate::version::Feature;

/// The contents of a transaction at one moment. It shares its records with the state.
pub(super) struct Savepoint {
    state: State,
    touched: BTreeSet<Key>,
}

impl Tx<'_> {
    pub(super) fn savepoint(&self) -> Savepoint {
        Savepoint {
            state: self.state.clone(),
            touched: self.touched.clone(),
        }
    }

    pub(super) fn roll_back_to(&mut self, savepoint: Savepoint) {
        *self.state = savepoint.state;
        self.touched = savepoint.touched;
    }

    /// Keeps the changes that the command has made so far, even if it is refused afterwards.
    pub(super) fn keep_changes(&mut self) {
        self.kept = Some(Box::new(self.savepoint()));
    }

    /// Runs `work` on a copy of the state, and discards its changes.
    pub(super) fn dry_run<T>(&self, work: impl FnOnce(&mut Tx<'_>) -> T) -> T {
        work(&mut Tx::new(&mut self.state.clone(), self.stamp, self.by))
    }

    /// Runs a change that has waited for the current command, in the name of its own `author`. If
    /// it is refused, only this change is rolled back, and the command can continue.
    pub(super) fn run_deferred(
        &mut self,
        author: Option<&Origin>,
        change: impl FnOnce(&mut Tx<'_>) -> Outcome,
    ) -> Outcome {
        let before = self.savepoint();
        let mut nested = Tx::new(self.state, self.stamp, author);
        let outcome = change(&mut nested);
        self.touched.extend(nested.touched);

        // Replicas of earlier releases keep what the change wrote before its refusal.
        if outcome.is_err() && self.state.has(Feature::AtomicRefusals) {
            self.roll_back_to(before);
        }
        outcome
    }

    /// Whether a replica of release 0.1.7 or earlier would keep all changes of the refused
    /// `command`. It does once the handler has written a record, except for a plan.
    ///
    /// All replicas have to reach the same state, so newer ones do the same until the cluster has
    /// no such replica.
    pub(super) fn must_keep_partial_changes(&self, command: &Command) -> bool {
        !self.state.has(Feature::AtomicRefusals)
            && !matches!(command, Command::ApplyPlan(_))
            && self.touched.iter().any(|key| *key != Key::Meta)
    }
}
