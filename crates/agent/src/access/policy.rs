//! Selects the rules in a token's policy that this agent enforces.

use evermint_client::{AccessPolicy, RuleSet};
use evermint_core::access::check;

/// The checks that a policy can require of an agent, and that this one has.
const CHECKS: [&str; 2] = [check::MCP, check::SEGMENTS];

/// The rule sets of a token.
#[derive(Clone, Copy)]
pub(super) struct RuleSets<'a> {
    pub(super) attachment: Option<&'a RuleSet>,
    pub(super) endpoints: &'a [RuleSet],
}

impl<'a> RuleSets<'a> {
    /// Takes the extended rules if the agent has all of their checks. Otherwise it takes the basic
    /// ones, which then allow nothing.
    pub(super) fn from_policy(policy: &'a AccessPolicy) -> Self {
        let is_known = |name: &String| CHECKS.contains(&name.as_str());
        match &policy.extended {
            Some(extended) if extended.required_checks.iter().all(is_known) => Self {
                attachment: extended.attachment.as_ref(),
                endpoints: &extended.endpoints,
            },
            _ => Self {
                attachment: policy.attachment.as_ref(),
                endpoints: &policy.endpoints,
            },
        }
    }
}
