//! The reasons for refusing a narrowing, or the token that an issuer has returned for it.

use evermint_core::strategy::Strategy;
use evermint_core::suggestion::inert;

use crate::material::MaterialError;

/// Why one value of a narrowing is refused. The text completes a sentence that begins with the
/// value's key.
#[derive(Debug, thiserror::Error)]
pub(super) enum NarrowingError {
    // The provider cannot be narrowed by this key, whatever the value.
    #[error("is not a key of {0}")]
    UnknownKey(Strategy),
    #[error(
        "cannot narrow the host's own token; let the provider assume a role or impersonate a service account"
    )]
    HostToken,
    #[error(
        "cannot narrow the provider's own session policy; narrow a provider without policy and policy_arns"
    )]
    ParentHasPolicy,
    #[error("is not possible: the provider's requests do not use its scopes")]
    ParentSendsNoScopes,
    #[error("is not possible: the provider has a param.{key} of its own")]
    ParentHasParameter { key: String },
    #[error(
        "cannot be combined with other keys: a token with a boundary works only for the resources in its rules"
    )]
    BoundaryWithOtherKeys,

    // The value asks for more than the provider has.
    #[error("contains {}, which is wider than the provider's scopes: {}", inert(scope), inert(&parent.join(" ")))]
    WiderScope { scope: String, parent: Vec<String> },
    #[error("differs from the provider's {key}, so it would not narrow the token")]
    OtherTarget { key: String },
    #[error("contains {repository}, which is not among the provider's {key}")]
    OtherRepository { repository: String, key: String },
    #[error("contains {0}, which is more than the provider's permissions")]
    WiderPermission(String),

    // The value is malformed.
    #[error(transparent)]
    Malformed(#[from] MaterialError),
    #[error(transparent)]
    Policy(#[from] PolicyError),
    #[error("must contain 1 to {max} {items}")]
    ListLength { items: &'static str, max: usize },
    #[error("contains {entry:?}, which is not {expected}")]
    InvalidEntry {
        entry: String,
        expected: &'static str,
    },
    #[error("must contain a permission")]
    NoPermission,
    #[error("must be 1 to {max} ARNs of policies, separated by commas")]
    InvalidPolicyArns { max: usize },
    #[error("needs 1 to {max} accessBoundaryRules")]
    RuleCount { max: usize },
    #[error("has a rule with the unknown field {0:?}")]
    UnknownRuleField(String),
    #[error(
        "needs an availableResource in each rule, such as //storage.googleapis.com/projects/_/buckets/NAME"
    )]
    RuleWithoutResource,
    #[error(
        "needs availablePermissions in each rule, such as [\"inRole:roles/storage.objectViewer\"]"
    )]
    RuleWithoutPermissions,
}

/// How a session policy violates the policy grammar of AWS.
#[derive(Debug, thiserror::Error)]
pub(super) enum PolicyError {
    #[error("has the element {0:?}, which a session policy cannot have")]
    UnknownElement(String),
    #[error("has a Version other than 2012-10-17")]
    UnknownVersion,
    #[error("has no Statement")]
    NoStatement,
    #[error("is longer than the {max} characters that AWS accepts")]
    TooLong { max: usize },
    /// Statements are numbered from 1.
    #[error("{problem} in statement {number}")]
    InStatement {
        number: usize,
        problem: Box<PolicyError>,
    },
    #[error("has no JSON object")]
    NotAnObject,
    #[error("needs the Effect Allow or Deny")]
    InvalidEffect,
    #[error("has a Condition that is not a JSON object")]
    InvalidCondition,
    #[error("needs either {element} or Not{element}")]
    MissingOrConflicting { element: &'static str },
    #[error("needs entries such as {example} for {element}")]
    InvalidEntries {
        element: &'static str,
        example: &'static str,
    },
}

/// The cause for an answer with more than was asked for. `what` comes from the issuer.
pub(super) fn excess_cause(what: &str) -> String {
    const SHOWN_MAX: usize = 120;
    let what = what.chars().filter(|c| !c.is_control()).take(SHOWN_MAX);
    format!(
        "the issuer granted more than was asked for: {}",
        String::from_iter(what)
    )
}
