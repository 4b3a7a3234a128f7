//! [Session policies](https://docs.aws.amazon.com/IAM/latest/UserGuide/access_policies.html#policies_session)
//! of AWS.

use std::collections::BTreeSet;

use evermint_core::id::Name;
use serde_json::{Map, Value};

use super::error::{NarrowingError, PolicyError};
use crate::material::{Material, ensure, list, object};
use crate::strategy::aws::{POLICY, POLICY_ARNS, POLICY_ARNS_MAX};

/// Maximum length of an inline session policy in characters.
const POLICY_MAX: usize = 2048;

/// The name of a sandbox or client as the name of a session. It is padded with `_` or truncated,
/// because AWS requires 2 to 64 characters.
pub(super) fn session_name(user: &Name) -> String {
    format!("{:_<2.64}", user.as_str())
}

/// Checks the narrowing `key=text`, where `key` is `policy` or `policy_arns`, and returns the value
/// in canonical form.
pub(super) fn value(
    parent: &Material<'_>,
    key: &str,
    text: &str,
) -> Result<String, NarrowingError> {
    // A session may do what any one of its policies allows, so a second one cannot take away from
    // the first.
    let has_policy = parent.has(POLICY) || parent.has(POLICY_ARNS);
    ensure(!has_policy, NarrowingError::ParentHasPolicy)?;

    if key == POLICY {
        return canonical_policy(text);
    }
    let arns = BTreeSet::from_iter(list(text));
    let is_arn = |arn: &&str| arn.starts_with("arn:") && arn.contains(":policy/");
    let is_good = (1..=POLICY_ARNS_MAX).contains(&arns.len()) && arns.iter().all(is_arn);
    ensure(
        is_good,
        NarrowingError::InvalidPolicyArns {
            max: POLICY_ARNS_MAX,
        },
    )?;
    Ok(Vec::from_iter(arns).join(","))
}

/// Checks the
/// [grammar](https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_grammar.html) of a
/// policy.
fn canonical_policy(text: &str) -> Result<String, NarrowingError> {
    let policy = object(text)?;
    check_elements(&policy, &["Version", "Id", "Statement"])?;
    let is_version = |version: &Value| version == "2012-10-17" || version == "2008-10-17";
    ensure(
        policy.get("Version").is_none_or(is_version),
        PolicyError::UnknownVersion,
    )?;

    let statements = one_or_many(policy.get("Statement"));
    ensure(!statements.is_empty(), PolicyError::NoStatement)?;
    for (n, found) in statements.iter().enumerate() {
        check_statement(found).map_err(|problem| PolicyError::InStatement {
            number: n + 1,
            problem: Box::new(problem),
        })?;
    }

    let mut policy = Value::Object(policy);
    policy.sort_all_objects();
    let text = policy.to_string();
    ensure(
        text.chars().count() <= POLICY_MAX,
        PolicyError::TooLong { max: POLICY_MAX },
    )?;
    Ok(text)
}

fn check_statement(statement: &Value) -> Result<(), PolicyError> {
    let statement = statement.as_object().ok_or(PolicyError::NotAnObject)?;
    let known = [
        "Sid",
        "Effect",
        "Action",
        "NotAction",
        "Resource",
        "NotResource",
        "Condition",
    ];
    check_elements(statement, &known)?;
    let effect = statement.get("Effect").and_then(Value::as_str);
    ensure(
        matches!(effect, Some("Allow" | "Deny")),
        PolicyError::InvalidEffect,
    )?;
    let is_object = statement.get("Condition").is_none_or(Value::is_object);
    ensure(is_object, PolicyError::InvalidCondition)?;

    // A statement needs exactly one of `Action` and `NotAction`, and one of `Resource` and
    // `NotResource`.
    for (name, prefix, example) in [
        ("Action", "", "s3:GetObject"),
        ("Resource", "arn:", "arn:aws:s3:::bucket/*"),
    ] {
        let entries = match (statement.get(name), statement.get(&format!("Not{name}"))) {
            (Some(entries), None) | (None, Some(entries)) => one_or_many(Some(entries)),
            _ => return Err(PolicyError::MissingOrConflicting { element: name }),
        };
        let is_entry = |text: &str| text == "*" || (text.starts_with(prefix) && text.contains(':'));
        let are_good = entries.iter().all(|e| e.as_str().is_some_and(is_entry));
        let problem = PolicyError::InvalidEntries {
            element: name,
            example,
        };
        ensure(!entries.is_empty() && are_good, problem)?;
    }
    Ok(())
}

fn one_or_many(value: Option<&Value>) -> &[Value] {
    match value {
        Some(Value::Array(many)) => many,
        Some(one) => std::slice::from_ref(one),
        None => &[],
    }
}

fn check_elements(object: &Map<String, Value>, known: &[&str]) -> Result<(), PolicyError> {
    match object.keys().find(|key| !known.contains(&key.as_str())) {
        Some(key) => Err(PolicyError::UnknownElement(key.clone())),
        None => Ok(()),
    }
}
