//! Finds the sandboxes whose identity rules may accept a token, without a scan of all sandboxes.
//!
//! The rules of a fleet differ in the values of their claims, but have only a few [`RuleShape`]s.
//! Within a shape, a value of a claim matches exactly one pattern, which can therefore be looked up.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::id::Workspace;
use crate::indexes::recount;
use crate::provider::Sandbox;
use crate::sandbox_index::IdBytes;
use crate::state::State;

/// What the identity rules of several sandboxes have in common: everything but the audience and
/// the values of the claims.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RuleShape {
    /// The issuer of the tokens.
    pub issuer: String,
    /// The workspace of the sandboxes.
    pub workspace: Workspace,
    /// The audience comes first.
    conditions: Vec<Condition>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Condition {
    claim: String,
    /// For a pattern that ends with `*`, the number of bytes before that.
    prefix_length: Option<usize>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct IdentityIndex {
    /// Counts the sandboxes.
    shapes: OrdMap<RuleShape, u32>,
    /// Has one entry per sandbox and condition.
    entries: OrdSet<Entry>,
}

/// The hash of a condition within its shape, the hash of the text that it requires, and a sandbox.
/// A collision only adds a candidate.
type Entry = (u64, u64, IdBytes);

impl RuleShape {
    /// The hash of the condition at `position`.
    fn condition_hash(&self, position: usize) -> u64 {
        let scope = hash(&self.issuer, hash(self.workspace.as_str(), position as u64));
        self.conditions.iter().fold(scope, |seed, condition| {
            let length = condition.prefix_length.map_or(u64::MAX, |n| n as u64);
            hash(&condition.claim, seed ^ length)
        })
    }
}

impl IdentityIndex {
    /// Follows the change of a sandbox from `old` to `new`; `None` means that it does not exist.
    pub(crate) fn update(&mut self, old: Option<&Sandbox>, new: Option<&Sandbox>) {
        let (old, new) = (old.and_then(describe), new.and_then(describe));
        if old == new {
            return;
        }

        if let Some((shape, entries)) = old {
            recount(&mut self.shapes, vec![shape], Vec::new());
            for entry in &entries {
                self.entries.remove(entry);
            }
        }
        if let Some((shape, entries)) = new {
            recount(&mut self.shapes, Vec::new(), vec![shape]);
            self.entries.extend(entries);
        }
    }

    /// The sandboxes whose condition at `position` accepts one of `values`, or with `None` anything.
    fn accepting<'a>(
        &'a self,
        shape: &RuleShape,
        position: usize,
        values: Option<Vec<String>>,
    ) -> impl Iterator<Item = &'a IdBytes> + use<'a> {
        let condition = shape.condition_hash(position);
        let prefix_length = shape.conditions[position].prefix_length;

        let mut texts: Vec<_> = match values {
            Some(values) => values
                .iter()
                .filter_map(|value| value.get(..prefix_length.unwrap_or(value.len())))
                .map(|text| hash(text, 0))
                .map(|text| (text, text))
                .collect(),
            None => vec![(0, u64::MAX)],
        };
        texts.sort_unstable();
        texts.dedup();

        texts.into_iter().flat_map(move |(first, last)| {
            let range = (condition, first, [0; 16])..=(condition, last, [u8::MAX; 16]);
            self.entries.range(range).map(|(_, _, id)| id)
        })
    }
}

impl State {
    /// The shapes of the sandboxes' identity rules, each with its number of sandboxes.
    pub fn rule_shapes(&self) -> impl Iterator<Item = (&RuleShape, u32)> {
        let shapes = self.sandbox_index.identities.shapes.iter();
        shapes.map(|(shape, count)| (shape, *count))
    }

    /// The sandboxes whose rule has this shape, and with `Some` this audience.
    pub fn sandboxes_with_audience<'a>(
        &'a self,
        shape: &RuleShape,
        audience: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Arc<Sandbox>> + use<'a> {
        let values = audience.map(|audience| vec![audience.to_owned()]);
        let ids = self.sandbox_index.identities.accepting(shape, 0, values);
        ids.filter_map(|id| self.indexed_sandbox(id))
            .filter(move |sandbox| {
                let required = sandbox.identity.as_ref().map(|rule| rule.audience.as_str());
                audience.is_none() || required == audience
            })
    }

    /// The sandboxes with this shape whose rule may accept a token, ordered by id. The caller still
    /// has to check each rule.
    ///
    /// `values` returns the token's values of a claim, or `None` if it could have any.
    pub fn sandboxes_for_claims(
        &self,
        shape: &RuleShape,
        values: &dyn Fn(&str) -> Option<Vec<String>>,
    ) -> Vec<&Arc<Sandbox>> {
        let index = &self.sandbox_index.identities;
        let conditions = shape.conditions.iter().enumerate();
        let mut searches: Vec<_> = conditions
            .map(|(position, condition)| index.accepting(shape, position, values(&condition.claim)))
            .map(|remaining| (remaining, Vec::new()))
            .collect();

        // A rule has to meet all conditions, so the one that the fewest rules meet is enough. The
        // searches take turns until the first one ends.
        let mut found = 'turns: loop {
            for (remaining, found) in &mut searches {
                match remaining.next() {
                    Some(id) => found.push(id),
                    None => break 'turns std::mem::take(found),
                }
            }
        };
        found.sort_unstable();
        found.dedup();

        let sandboxes = found.into_iter().filter_map(|id| self.indexed_sandbox(id));
        sandboxes
            .filter(|sandbox| sandbox.workspace == shape.workspace)
            .filter(|sandbox| {
                let rule = sandbox.identity.as_ref();
                rule.is_some_and(|rule| rule.issuer == shape.issuer)
            })
            .collect()
    }
}

/// The shape of a sandbox's identity rule, and its entries.
fn describe(sandbox: &Sandbox) -> Option<(RuleShape, Vec<Entry>)> {
    let rule = sandbox.identity.as_ref()?;

    let mut conditions = vec![Condition {
        claim: "aud".to_owned(),
        prefix_length: None,
    }];
    let mut texts = vec![rule.audience.as_str()];
    for (claim, pattern) in &rule.claims {
        let prefix = pattern.strip_suffix('*');
        conditions.push(Condition {
            claim: claim.clone(),
            prefix_length: prefix.map(str::len),
        });
        texts.push(prefix.unwrap_or(pattern));
    }

    let shape = RuleShape {
        issuer: rule.issuer.clone(),
        workspace: sandbox.workspace.clone(),
        conditions,
    };
    let id = sandbox.id.0.to_be_bytes();
    let entries = texts
        .into_iter()
        .enumerate()
        .map(|(position, text)| (shape.condition_hash(position), hash(text, 0), id))
        .collect();
    Some((shape, entries))
}

fn hash(text: &str, seed: u64) -> u64 {
    xxh3_64_with_seed(text.as_bytes(), seed)
}
