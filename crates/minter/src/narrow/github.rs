//! Repositories and permissions of a GitHub App's
//! [installation token](https://docs.github.com/rest/apps/apps#create-an-installation-access-token-for-an-app).

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::error::{NarrowingError, excess_cause};
use crate::material::{Material, MaterialError, ensure, json, list};

const NAMES: &str = "repositories";
const IDS: &str = "repository_ids";
const PERMISSIONS: &str = "permissions";

/// The two ways to name repositories.
pub(super) const LISTS: [&str; 2] = [NAMES, IDS];

/// Maximum number of repositories for one token.
const REPOSITORIES_MAX: usize = 500;

/// The levels of a permission, the lowest first.
const LEVELS: [&str; 3] = ["read", "write", "admin"];

/// Checks that the narrowing `key=text` asks for no more than the `parent` credential has, and
/// returns the value in canonical form. `key` is `permissions` or one of [`LISTS`].
pub(super) fn value(
    parent: &Material<'_>,
    key: &str,
    text: &str,
) -> Result<String, NarrowingError> {
    if key == PERMISSIONS {
        return permissions(parent, text);
    }

    let requested = entries(text);
    let is_name = |name: &str| {
        name.chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    };
    let is_good = |entry: &&String| match key {
        IDS => entry.parse::<u64>().is_ok(),
        _ => is_name(entry),
    };
    if let Some(bad) = requested.iter().find(|entry| !is_good(entry)) {
        return Err(match key {
            IDS => NarrowingError::InvalidEntry {
                entry: bad.clone(),
                expected: "a number",
            },
            _ => MaterialError::InvalidRepositoryName(bad.clone()).into(),
        });
    }

    // Without a repository, GitHub grants all of them.
    let problem = NarrowingError::ListLength {
        items: "repositories",
        max: REPOSITORIES_MAX,
    };
    ensure((1..=REPOSITORIES_MAX).contains(&requested.len()), problem)?;

    // If the parent is limited to some repositories, the narrowing must choose among them. Names
    // cannot be compared with ids, so it must use the same key as the parent.
    if LISTS.iter().any(|list| parent.has(list)) {
        let parent_repositories = entries(parent.get(key).unwrap_or(""));
        if let Some(more) = requested.difference(&parent_repositories).next() {
            return Err(NarrowingError::OtherRepository {
                repository: more.clone(),
                key: key.to_owned(),
            });
        }
    }
    Ok(Vec::from_iter(requested).join(","))
}

/// The entries of a list, also of one in JSON. GitHub ignores the case of names.
fn entries(text: &str) -> BTreeSet<String> {
    let entries = list(text.trim().trim_matches(['[', ']'])).into_iter();
    let entries = entries.map(|entry| entry.trim_matches('"').to_ascii_lowercase());
    entries.filter(|entry| !entry.is_empty()).collect()
}

fn permissions(parent: &Material<'_>, text: &str) -> Result<String, NarrowingError> {
    let requested = levels(text)?;
    // Without a permission, GitHub grants all of them.
    ensure(!requested.is_empty(), NarrowingError::NoPermission)?;
    if let Some((name, _)) = requested.iter().find(|(_, level)| rank(level).is_none()) {
        return Err(MaterialError::UnknownPermissionLevel {
            permission: name.clone(),
        }
        .into());
    }

    // A parent that names no permission has all of them, so there is nothing to compare with.
    if let Some(parent_levels) = parent.get(PERMISSIONS).map(levels).transpose()?
        && !parent_levels.is_empty()
        && let Some(more) = first_excess_permission(&requested, &parent_levels)
    {
        return Err(NarrowingError::WiderPermission(more));
    }
    Ok(serde_json::json!(requested).to_string())
}

fn levels(text: &str) -> Result<BTreeMap<String, String>, MaterialError> {
    json(text, r#"a JSON object such as {"contents":"read"}"#)
}

fn rank(level: &str) -> Option<usize> {
    LEVELS.iter().position(|known| *known == level)
}

/// The first of `permissions` that `limit` lacks or has only at a lower level, as `name:level`.
/// `metadata:read` never counts, because every token has it.
fn first_excess_permission(
    permissions: &BTreeMap<String, String>,
    limit: &BTreeMap<String, String>,
) -> Option<String> {
    let is_included = |name: &str, level: &str| {
        let both = rank(level).zip(limit.get(name).and_then(|most| rank(most)));
        (name, level) == ("metadata", "read") || both.is_some_and(|(level, most)| level <= most)
    };
    let more = permissions
        .iter()
        .find(|(name, level)| !is_included(name, level));
    more.map(|(name, level)| format!("{name}:{level}"))
}

/// Describes a permission or a repository that GitHub's response `answer` grants although it was
/// not requested. `request` is the material that was sent, with the narrowing applied.
pub(crate) fn excess(request: &Material<'_>, answer: &Value) -> Option<String> {
    if let Some(limit) = request.get(PERMISSIONS).and_then(|text| levels(text).ok()) {
        let granted = answer[PERMISSIONS].as_object().into_iter().flatten();
        let granted =
            granted.map(|(name, level)| (name.clone(), level.as_str().unwrap_or("").to_owned()));
        if !limit.is_empty()
            && let Some(more) = first_excess_permission(&granted.collect(), &limit)
        {
            return Some(excess_cause(&more));
        }
    }

    if LISTS.iter().all(|list| !request.has(list)) {
        return None;
    }
    if answer["repository_selection"] == "all" {
        return Some(excess_cause("all repositories"));
    }

    let [names, ids] = LISTS.map(|list| entries(request.get(list).unwrap_or("")));
    let name = |repository: &Value| {
        repository["name"]
            .as_str()
            .unwrap_or("")
            .to_ascii_lowercase()
    };
    let mut repositories = answer[NAMES].as_array().into_iter().flatten();
    let more =
        repositories.find(|r| !names.contains(&name(r)) && !ids.contains(&r["id"].to_string()));
    more.map(|more| excess_cause(&format!("repository {}", name(more))))
}
