//! Google's [Credential Access
//! Boundaries](https://cloud.google.com/iam/docs/downscoping-short-lived-credentials), which limit
//! a token to certain resources, and the rules for which of Google's scopes include others.

use std::collections::BTreeMap;

use evermint_core::credential::RefreshConfig;
use evermint_core::secret::Secret;
use serde_json::{Value, json};

use super::error::NarrowingError;
use crate::material::{ensure, object};

const STS_URL: &str = "https://sts.googleapis.com/v1/token";
const ACCESS_TOKEN: &str = "urn:ietf:params:oauth:token-type:access_token";

/// Maximum number of rules of a boundary.
const RULES_MAX: usize = 10;

/// The beginnings of those scopes of Google Cloud whose APIs also accept `cloud-platform`.
const CLOUD_SCOPE_PREFIXES: [&str; 13] = [
    "bigquery",
    "bigtable.",
    "cloud-platform.read-only",
    "cloudkms",
    "compute",
    "datastore",
    "devstorage.",
    "logging.",
    "monitoring",
    "pubsub",
    "spanner.",
    "sqlservice.",
    "trace.",
];

/// Whether Google's scope `wide` allows all that `narrow` does.
pub(super) fn includes(wide: &str, narrow: &str) -> bool {
    let name = |scope| str::strip_prefix(scope, "https://www.googleapis.com/auth/");
    match (name(wide), name(narrow)) {
        (Some("cloud-platform"), Some(narrow)) => {
            CLOUD_SCOPE_PREFIXES.iter().any(|s| narrow.starts_with(s))
        }
        (Some("devstorage.full_control"), Some(narrow)) => narrow.starts_with("devstorage."),
        (Some("devstorage.read_write"), Some("devstorage.read_only")) => true,
        (Some(wide), Some(narrow)) => narrow.strip_suffix(".readonly") == Some(wide),
        _ => false,
    }
}

/// Checks a boundary in JSON and returns its canonical form. The outer object `accessBoundary` is
/// optional in `text`.
pub(super) fn boundary(text: &str) -> Result<String, NarrowingError> {
    let given = Value::Object(object(text)?);
    let rules = &given.get("accessBoundary").unwrap_or(&given)["accessBoundaryRules"];
    let rules = rules.as_array().map_or(&[][..], Vec::as_slice);
    let problem = NarrowingError::RuleCount { max: RULES_MAX };
    ensure((1..=RULES_MAX).contains(&rules.len()), problem)?;

    for rule in rules {
        let known = [
            "availableResource",
            "availablePermissions",
            "availabilityCondition",
        ];
        let mut keys = rule.as_object().into_iter().flat_map(|rule| rule.keys());
        if let Some(key) = keys.find(|key| !known.contains(&key.as_str())) {
            return Err(NarrowingError::UnknownRuleField(key.clone()));
        }

        let begins =
            |value: &Value, start: &str| value.as_str().is_some_and(|t| t.starts_with(start));
        ensure(
            begins(&rule["availableResource"], "//"),
            NarrowingError::RuleWithoutResource,
        )?;

        let roles = rule["availablePermissions"].as_array();
        let are_roles =
            roles.is_some_and(|r| !r.is_empty() && r.iter().all(|r| begins(r, "inRole:")));
        ensure(are_roles, NarrowingError::RuleWithoutPermissions)?;
    }

    let mut boundary = json!({"accessBoundary": {"accessBoundaryRules": rules}});
    boundary.sort_all_objects();
    Ok(boundary.to_string())
}

/// Makes the request an exchange at Google's Security Token Service, which gets nothing but the
/// parent's token.
pub(super) fn exchange(
    config: &mut RefreshConfig,
    secrets: &mut BTreeMap<String, Secret>,
    boundary: &str,
) {
    secrets.retain(|name, _| name == "subject_token");
    let material = [
        ("subject_token_type", ACCESS_TOKEN),
        ("requested_token_type", ACCESS_TOKEN),
        ("param.options", boundary),
    ];
    config.material = material
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
    config.scopes.clear();
    STS_URL.clone_into(&mut config.token_url);
    config.fixed_urls.insert(STS_URL.to_owned());
}
