//! Reads and checks the field `narrow` of a provider profile.
//!
//! `keys` lists what a narrowing can restrict, `by` how the issuer is asked, and `grant` whether a
//! narrowed refresh also reduces the rights of the refresh token.

use evermint_core::attachment::{GrantEffect, NarrowBy, NarrowSpec, narrowing_keys};
use evermint_core::profile::RefreshSpec;

use crate::fields::Fields;

pub(crate) fn read(f: &mut Fields<'_>) -> NarrowSpec {
    NarrowSpec {
        keys: f.list("keys"),
        by: f.list("by"),
        grant: f.one_of("grant", &[GrantEffect::Stays, GrantEffect::Shrinks]),
    }
}

/// Why the strategy of `spec`, its protocol for getting tokens, cannot narrow as the profile says.
/// `None` if it can.
pub(crate) fn problem(spec: &RefreshSpec) -> Option<String> {
    let (strategy, known) = (spec.strategy, narrowing_keys(spec.strategy));
    let mut keys = spec.narrow.keys.iter();
    if let Some(key) = keys.find(|key| !known.contains(&key.as_str())) {
        return Some(match known {
            [] => format!("does not apply to {strategy}, which cannot narrow tokens"),
            _ => format!(
                "has the key {key:?}; {strategy} can narrow {}",
                known.join(", ")
            ),
        });
    }

    // Only a strategy that can restrict the audience may narrow by token exchange.
    let exchanges = spec.narrow.by.contains(&NarrowBy::TokenExchange);
    if exchanges && !known.contains(&"audience") {
        return Some(format!("cannot be by token-exchange with {strategy}"));
    }
    if spec.narrow.grant.is_some() && !strategy.has_long_lived_grant() {
        return Some(format!(
            "cannot have `grant` with {strategy}, which has no refresh token"
        ));
    }
    let is_unused = spec.narrow.keys.is_empty() && spec.narrow != NarrowSpec::default();
    is_unused.then(|| "needs keys".to_owned())
}
