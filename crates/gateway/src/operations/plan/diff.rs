//! Describes a change as a list of fields with their old and new values, and marks those that widen
//! access.
//!
//! A change *widens* access if it may let somebody do more than before, or sends tokens to another
//! place. `widening.rs` decides that for each field.

use std::collections::BTreeMap;

use evermint_core::provider::{Provider, Route};
use evermint_proto::v1;
use serde::Serialize;
use serde_json::Value;

use super::widening::widens;

/// Stands for the value of a secret.
pub(super) const SECRET: &str = "(secret)";

/// The fields and destinations that differ, and the warnings.
#[derive(Default)]
pub(crate) struct Diff {
    pub(crate) fields: Vec<v1::ResourceChange>,
    pub(crate) warnings: Vec<String>,
    /// The subjects of those warnings that say that a route stops working.
    pub(crate) stopped_routes: Vec<v1::RouteWarning>,
    pub(crate) destinations: Vec<v1::DestinationChange>,
}

/// Describes a route of `provider` that stops working.
pub(crate) fn stopped_route(
    provider: &Provider,
    route: &Route,
    warning: String,
) -> v1::RouteWarning {
    v1::RouteWarning {
        workspace: route.workspace.to_string(),
        name: route.name.to_string(),
        provider: provider.name.to_string(),
        warning,
    }
}

impl Diff {
    pub(crate) fn add(&mut self, field: impl Into<String>, from: &str, to: &str) {
        let field = field.into();
        self.fields.push(v1::ResourceChange {
            widens: widens(&field, from, to),
            field,
            from: from.to_owned(),
            to: to.to_owned(),
        });
    }

    /// Warns that a route stops working, unless there is a warning about it already.
    pub(crate) fn stop_route(&mut self, route: v1::RouteWarning) {
        let mut known = self.stopped_routes.iter();
        if !known.any(|known| (&known.workspace, &known.name) == (&route.workspace, &route.name)) {
            self.warnings.push(route.warning.clone());
            self.stopped_routes.push(route);
        }
    }

    /// Removes the warning that the route `name` stops working, to make room for a better one.
    pub(super) fn forget_stopped_route(&mut self, name: &str) {
        for route in self
            .stopped_routes
            .extract_if(.., |route| route.name == name)
        {
            self.warnings.retain(|warning| *warning != route.warning);
        }
    }

    /// Marks the fields whose names start with `prefix` as widening access.
    pub(crate) fn mark_wider(&mut self, prefix: &str) {
        for change in &mut self.fields {
            change.widens |= change.field.starts_with(prefix);
        }
    }

    /// Adds a secret that is new, replaced or deleted.
    pub(crate) fn secret(&mut self, field: &str, was_set: bool, is_set: bool) {
        let to = match (was_set, is_set) {
            (true, true) => "(another secret)",
            (false, true) => SECRET,
            (_, false) => "",
        };
        self.add(field, if was_set { SECRET } else { "" }, to);
    }

    /// Adds the differences between the JSON forms of two values without secrets. The order of
    /// lists does not count.
    pub(crate) fn compare<T: PartialEq + Serialize>(&mut self, field: &str, from: &T, to: &T) {
        if from == to {
            return;
        }

        let from = fields(field, from);
        let to = fields(field, to);
        let gone = from.keys().filter(|name| !to.contains_key(*name));
        for name in gone
            .chain(to.keys())
            .filter(|name| from.get(*name) != to.get(*name))
        {
            let text =
                |values: &BTreeMap<String, String>| values.get(name).cloned().unwrap_or_default();
            self.add(name, &text(&from), &text(&to));
        }
    }
}

/// Flattens the JSON form of `value` into texts by dotted field names, which start with `field`.
fn fields(field: &str, value: &impl Serialize) -> BTreeMap<String, String> {
    let mut fields = BTreeMap::new();
    let value = serde_json::to_value(value).expect("settings are plain data");
    flatten(field.to_owned(), value, &mut fields);
    fields
}

fn flatten(name: String, value: Value, fields: &mut BTreeMap<String, String>) {
    let text = |value: Value| match value {
        Value::String(text) if !text.is_empty() => text,
        value => value.to_string(),
    };

    match value {
        Value::Null => {}
        Value::Object(entries) => {
            for (key, value) in entries {
                let inner = if name.is_empty() {
                    key
                } else {
                    format!("{name}.{key}")
                };
                flatten(inner, value, fields);
            }
        }
        Value::Array(items) if items.is_empty() => {}
        Value::Array(items) => {
            let mut items: Vec<String> = items.into_iter().map(text).collect();
            items.sort();
            fields.insert(name, items.join(", "));
        }
        value => drop(fields.insert(name, text(value))),
    }
}

/// The entries to set, and with `None` those to delete, that turn `from` into `to`.
pub(crate) fn difference(
    from: &BTreeMap<String, String>,
    to: &BTreeMap<String, String>,
) -> BTreeMap<String, Option<String>> {
    let names = from
        .keys()
        .chain(to.keys())
        .filter(|name| from.get(*name) != to.get(*name));
    names
        .map(|name| (name.clone(), to.get(name).cloned()))
        .collect()
}
