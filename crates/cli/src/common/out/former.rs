//! Keeps the JSON and YAML output compatible with scripts that were written for release 0.1.0.
//!
//! Some fields of that release have been renamed or moved in the API. This module computes them
//! from the current fields, and adds them to the output.

use evermint_report::page::span;
use serde_json::{Value, json};

/// Calculates a field from the object that had it; `None` if the object is of another kind.
type FromObject = fn(&Value) -> Option<Value>;

/// Each row has the member of the response that holds the object or a list of objects (empty for
/// the response itself), the name of the former field, and the function that computes its value.
#[rustfmt::skip]
const FIELDS: &[(&str, &str, FromObject)] = &[
    ("", "changed", |response| response.get("attached").or(response.get("detached")).cloned()),
    ("", "yaml", |response| response.pointer("/profile/yaml").cloned()),
    ("", "profiles", updated_profiles),
    ("", "records", |response| response.pointer("/security/records").cloned()),
    ("", "first", |response| response.pointer("/security/first").cloned()),
    ("", "last", |response| response.pointer("/security/last").cloned()),
    ("", "anchor", |response| response.pointer("/security/anchor").cloned()),
    ("", "head", |response| response.pointer("/security/head").cloned()),
    ("", "refusal", refusal),
    ("records", "refusal", refusal),
    ("refresh", "replay_policy", replay_policy),
    ("refreshes", "replay_policy", replay_policy),
    ("keks", "needed", |kek| Some(json!(!kek.get("needed_for")?.as_array()?.is_empty()))),
    ("findings", "severity", |finding| Some(json!(if finding.get("warning")?.as_bool()? { "warning" } else { "error" }))),
];

/// Adds the former fields to a response. Returns whether any of them applies to it.
pub(super) fn add_fields(response: &mut Value) -> bool {
    let mut added = false;
    for (member, name, calculate) in FIELDS {
        let holder = if member.is_empty() {
            Some(&mut *response)
        } else {
            response.get_mut(member)
        };
        let objects = match holder {
            Some(Value::Array(list)) => list.as_mut_slice(),
            Some(object) => std::slice::from_mut(object),
            None => continue,
        };
        for object in objects {
            if let (Some(value), Some(fields)) = (calculate(object), object.as_object_mut()) {
                fields.entry(*name).or_insert(value);
                added = true;
            }
        }
    }
    added
}

fn updated_profiles(response: &Value) -> Option<Value> {
    let is_updated = response.get("updated")?.as_bool()?;
    let profile = response.get("profile")?;
    Some(is_updated.then(|| profile.clone()).into_iter().collect())
}

fn refusal(record: &Value) -> Option<Value> {
    let reason = record
        .get("reason")
        .filter(|_| record["event"] == "refused");
    reason.cloned()
}

fn replay_policy(refresh: &Value) -> Option<Value> {
    let replay = refresh.get("replay")?;
    Some(json!(match replay["kind"].as_str() {
        Some("safe") => "safe".to_owned(),
        Some("grace") => format!(
            "grace={}",
            span(replay["grace_ms"].as_u64()?).replace(' ', "")
        ),
        Some(_) | None => "strict".to_owned(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_fields_have_the_values_of_their_release() {
        let mut response = json!({
            "detached": false,
            "refreshes": [{ "replay": { "kind": "grace", "grace_ms": 30_000 } }],
            "keks": [{ "needed_for": [] }],
            "findings": [{ "warning": false }],
            "records": [{ "event": "refused", "reason": "denied" }, { "event": "mint", "reason": "due" }],
        });
        assert!(add_fields(&mut response));
        assert_eq!(response["changed"], false);
        assert_eq!(response["refreshes"][0]["replay_policy"], "grace=30s");
        assert_eq!(response["keks"][0]["needed"], false);
        assert_eq!(response["findings"][0]["severity"], "error");
        assert_eq!(response["records"][0]["refusal"], "denied");
        assert_eq!(response["records"][1].get("refusal"), None);
        assert!(!add_fields(&mut json!({ "config": { "attached": "a" } })));
    }
}
