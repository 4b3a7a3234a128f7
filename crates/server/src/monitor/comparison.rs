//! Compares a part of this replica's configuration with that of the others.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use evermint_core::id::ReplicaId;
use evermint_core::port::ShareAnswers;
use evermint_runtime::lock;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Time between two rounds of a comparison.
pub(super) const COMPARE_EVERY: Duration = Duration::from_secs(3);

/// What this replica tells the others, and how they differ from it.
#[derive(Default)]
pub(crate) struct Comparison {
    /// In JSON.
    pub(crate) answer: Mutex<Vec<u8>>,
    pub(super) finding: Mutex<Option<String>>,
}

impl Comparison {
    pub(super) fn answer_with(&self, own: &impl Serialize) {
        *lock(&self.answer) = serde_json::to_vec(own).unwrap_or_default();
    }
}

/// Skips the replicas that did not respond, or have no answer.
pub(super) fn parse_answers<T: DeserializeOwned>(answers: ShareAnswers) -> BTreeMap<ReplicaId, T> {
    answers
        .into_iter()
        .filter_map(|(id, answer)| Some((id, serde_json::from_slice(&answer?).ok()?)))
        .collect()
}
