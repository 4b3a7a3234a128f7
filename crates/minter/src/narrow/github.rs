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

/// The canonical value of a key.
pub(super) fn value(
    parent: &Material<'_>,
    key: &str,
    text: &str,
) -> Result<String, NarrowingError> {
    if key == PERMISSIONS {
        return permissions(parent, text);
    }

    let asked = entries(text);
    let is_name = |name: &str| {
        name.chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    };
    let is_good = |entry: &&String| match key {
        IDS => entry.parse::<u64>().is_ok(),
        _ => is_name(entry),
    };
    if let Some(bad) = asked.iter().find(|entry| !is_good(entry)) {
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
    ensure((1..=REPOSITORIES_MAX).contains(&asked.len()), problem)?;

    if LISTS.iter().any(|list| parent.has(list)) {
        let has = entries(parent.get(key).unwrap_or(""));
        if let Some(more) = asked.difference(&has).next() {
            return Err(NarrowingError::OtherRepository {
                repository: more.clone(),
                key: key.to_owned(),
            });
        }
    }
    Ok(Vec::from_iter(asked).join(","))
}

/// The entries of a list, also of one in JSON. GitHub ignores the case of names.
fn entries(text: &str) -> BTreeSet<String> {
    let entries = list(text.trim().trim_matches(['[', ']'])).into_iter();
    let entries = entries.map(|entry| entry.trim_matches('"').to_ascii_lowercase());
    entries.filter(|entry| !entry.is_empty()).collect()
}

fn permissions(parent: &Material<'_>, text: &str) -> Result<String, NarrowingError> {
    let asked = levels(text)?;
    // Without a permission, GitHub grants all of them.
    ensure(!asked.is_empty(), NarrowingError::NoPermission)?;
    if let Some((name, _)) = asked.iter().find(|(_, level)| rank(level).is_none()) {
        return Err(MaterialError::UnknownPermissionLevel {
            permission: name.clone(),
        }
        .into());
    }
    if let Some(has) = parent.get(PERMISSIONS).map(levels).transpose()?
        && !has.is_empty()
        && let Some(more) = first_excess_permission(&asked, &has)
    {
        return Err(NarrowingError::WiderPermission(more));
    }
    Ok(serde_json::json!(asked).to_string())
}

fn levels(text: &str) -> Result<BTreeMap<String, String>, MaterialError> {
    json(text, r#"a JSON object such as {"contents":"read"}"#)
}

fn rank(level: &str) -> Option<usize> {
    LEVELS.iter().position(|known| *known == level)
}

/// A permission of `some` that `limit` does not include. Each token can read metadata.
fn first_excess_permission(
    some: &BTreeMap<String, String>,
    limit: &BTreeMap<String, String>,
) -> Option<String> {
    let is_included = |name: &str, level: &str| {
        let both = rank(level).zip(limit.get(name).and_then(|most| rank(most)));
        (name, level) == ("metadata", "read") || both.is_some_and(|(level, most)| level <= most)
    };
    let more = some.iter().find(|(name, level)| !is_included(name, level));
    more.map(|(name, level)| format!("{name}:{level}"))
}

/// What the token of an answer can do beyond the request with this material.
pub(crate) fn excess(asked: &Material<'_>, answer: &Value) -> Option<String> {
    if let Some(limit) = asked.get(PERMISSIONS).and_then(|text| levels(text).ok()) {
        let has = answer[PERMISSIONS].as_object().into_iter().flatten();
        let has = has.map(|(name, level)| (name.clone(), level.as_str().unwrap_or("").to_owned()));
        if let Some(more) =
            first_excess_permission(&has.collect(), &limit).filter(|_| !limit.is_empty())
        {
            return Some(excess_cause(&more));
        }
    }

    if LISTS.iter().all(|list| !asked.has(list)) {
        return None;
    }
    if answer["repository_selection"] == "all" {
        return Some(excess_cause("all repositories"));
    }

    let [names, ids] = LISTS.map(|list| entries(asked.get(list).unwrap_or("")));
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
