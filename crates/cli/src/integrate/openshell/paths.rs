//! Rewrites the paths in an endpoint's rules for OpenShell, whose wildcards match less.
//!
//! A deny rule is translated, so that it denies at least as much as in Evermint. An allow rule is only reported:
//! the profile may have been written for OpenShell, and translating it would widen it there.

use std::collections::BTreeMap;

use evermint_core::profile::binding::Binding;
use evermint_profiles::access::openshell_paths::{
    is_narrower_in_openshell, single_segments, to_openshell,
};
use serde_json::{Value, json};

pub(super) fn translate(
    policy: &mut BTreeMap<String, Value>,
    address: &Binding,
    notes: &mut Vec<String>,
) {
    if let Some(Value::Array(rules)) = policy.get_mut("rules") {
        for rule in rules.iter_mut().filter_map(|rule| rule.get_mut("allow")) {
            let Some(path) = rule["path"].as_str().map(str::to_owned) else {
                continue;
            };
            if is_narrower_in_openshell(&path) {
                let all = to_openshell(&path)
                    .map(|all| format!("; the same would be {}", all.join(" and ")));
                notes.push(format!(
                    "In OpenShell, the pattern {path} allows fewer paths at {address}{}.",
                    all.unwrap_or_default()
                ));
            }
            rule["path"] = json!(single_segments(&path));
        }
    }

    if let Some(Value::Array(rules)) = policy.get_mut("deny_rules") {
        *rules = rules
            .iter()
            .flat_map(|rule| deny_rules(rule, notes))
            .collect();
        notes.push(format!(
            "OpenShell matches the deny rules of {address} exactly, so they do not cover other cases or a \
             trailing slash."
        ));
    }
}

fn deny_rules(rule: &Value, notes: &mut Vec<String>) -> Vec<Value> {
    let Some(path) = rule["path"].as_str() else {
        return vec![rule.clone()];
    };

    // OpenShell's `*` in a query stops at a dot, so the rule denies any value of that parameter.
    let mut rule = rule.clone();
    if let Some(query) = rule.get_mut("query").and_then(Value::as_object_mut) {
        for pattern in query.values_mut().filter(|p| p.to_string().contains('*')) {
            *pattern = json!("**");
            notes.push(format!(
                "In OpenShell, the deny rule for {path} denies any value of a query parameter for which it has a wildcard."
            ));
        }
    }

    let patterns = to_openshell(path).unwrap_or_else(|| {
        let fixed = path.split(['*', '?', '[', '{']).next().unwrap_or_default();
        let wider = format!(
            "{}/**",
            fixed.rsplit_once('/').map_or("", |(parent, _)| parent)
        );
        notes.push(format!(
            "OpenShell cannot express the pattern {path}, so it denies {wider}."
        ));
        vec![wider]
    });

    let with_path = |pattern: String| {
        let mut rule = rule.clone();
        rule["path"] = json!(pattern);
        rule
    };
    patterns.into_iter().map(with_path).collect()
}
