//! Three-way merges. Each function applies the difference between `from` and `to` to a third value,
//! `own`, and leaves the rest of `own` as it is.

use std::collections::BTreeMap;

/// Sets `own` to `to`, if that differs from `from`.
pub(crate) fn merge_value<T: Clone + PartialEq>(own: &mut T, from: &T, to: &T) {
    if from != to {
        own.clone_from(to);
    }
}

/// Removes the items that only `from` has, and appends those that only `to` has.
pub(crate) fn merge_list(own: &mut Vec<String>, from: &[String], to: &[String]) {
    own.retain(|item| to.contains(item) || !from.contains(item));
    for item in to {
        if !from.contains(item) && !own.contains(item) {
            own.push(item.clone());
        }
    }
}

/// Removes the names that only `from` has, and sets the entries that are new or changed in `to`.
pub(crate) fn merge_map(
    own: &mut BTreeMap<String, String>,
    from: &BTreeMap<String, String>,
    to: &BTreeMap<String, String>,
) {
    own.retain(|name, _| to.contains_key(name) || !from.contains_key(name));
    for (name, value) in to {
        if from.get(name) != Some(value) {
            own.insert(name.clone(), value.clone());
        }
    }
}
