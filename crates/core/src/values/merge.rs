//! Three-way merges. Each function applies the difference between `from` and `to` to a third value,
//! `own`, and leaves the rest of `own` as it is.

use std::collections::BTreeMap;

pub(crate) fn merge_value<T: Clone + PartialEq>(own: &mut T, from: &T, to: &T) {
    if from != to {
        own.clone_from(to);
    }
}

pub(crate) fn merge_list(own: &mut Vec<String>, from: &[String], to: &[String]) {
    own.retain(|item| to.contains(item) || !from.contains(item));
    for item in to {
        if !from.contains(item) && !own.contains(item) {
            own.push(item.clone());
        }
    }
}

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
