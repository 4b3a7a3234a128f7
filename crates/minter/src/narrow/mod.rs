//! A narrowing asks the issuer for a token with less access than the provider's own (the *parent*)
//! has.
//!
//! [`check_narrowing`] verifies that it only removes access, [`apply`] rewrites the parent's
//! request, and [`excess`] detects an issuer that has ignored it. The check runs when an operator
//! gives a narrowing, and again before each mint, because the parent may have changed since.

mod aws;
mod error;
mod github;
mod google;
mod oauth;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use evermint_core::attachment::{
    ACCESS_BOUNDARY, NarrowBy, Narrowing, SCOPE, SESSION_NAME, narrowing_keys,
};
use evermint_core::credential::RefreshConfig;
use evermint_core::id::Name;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;

use self::error::NarrowingError;
use crate::material::{FieldError, Material};

pub(crate) use github::excess as github_excess;

type Secrets = BTreeMap<String, Secret>;

/// The canonical form of a narrowing of the refresh `parent`, for the sandbox or client `user`.
///
/// # Errors
/// The key whose value is malformed, or asks for more than the parent does.
pub fn check_narrowing(
    parent: &RefreshConfig,
    secrets: &Secrets,
    mut wanted: Narrowing,
    user: &Name,
) -> Result<Narrowing, FieldError> {
    if is_aws(wanted.strategy) {
        let name = aws::session_name(user);
        wanted.values.insert(SESSION_NAME.to_owned(), name);
    }
    if wanted.values.contains_key(ACCESS_BOUNDARY) {
        wanted.by = NarrowBy::TokenExchange;
    }
    wanted.values = canonical(parent, secrets, &wanted)?;
    Ok(wanted)
}

fn is_aws(strategy: Strategy) -> bool {
    matches!(
        strategy,
        Strategy::AwsStsAssumeRole | Strategy::AwsStsWebIdentity
    )
}

/// Checks each value and normalizes it, so that equal narrowings are written equally.
fn canonical(
    parent: &RefreshConfig,
    secrets: &Secrets,
    narrowing: &Narrowing,
) -> Result<BTreeMap<String, String>, FieldError> {
    let material = Material::new(&parent.material, secrets);
    let strategy = narrowing.strategy;
    let value = |key: &str, text: &str| match key {
        SESSION_NAME if is_aws(strategy) => Ok(text.to_owned()),
        _ if !narrowing_keys(strategy).contains(&key) => Err(NarrowingError::UnknownKey(strategy)),
        _ if key != ACCESS_BOUNDARY && crate::identity::serves_host_token(&material) => {
            Err(NarrowingError::HostToken)
        }
        _ if is_aws(strategy) => aws::value(&material, key, text),
        _ if strategy == Strategy::GitHubAppInstallation => github::value(&material, key, text),
        ACCESS_BOUNDARY if narrowing.values.len() > 1 => Err(NarrowingError::BoundaryWithOtherKeys),
        ACCESS_BOUNDARY => google::boundary(text),
        SCOPE => oauth::scope(&parent.scopes, &material, text),
        _ => oauth::target(&material, key, text),
    };

    let values = narrowing.values.iter().map(|(key, text)| {
        let value =
            value(key, text).map_err(|problem| FieldError::new(key, problem.to_string()))?;
        Ok((key.clone(), value))
    });
    values.collect()
}

/// Rewrites the parent's scopes and material in `config` to those of its narrowing, if it has one.
///
/// # Errors
/// If the narrowing asks for more than the parent does now.
pub(crate) fn apply(config: &mut RefreshConfig, secrets: &mut Secrets) -> Result<(), Failure> {
    let Some(narrowing) = config.narrowing.clone() else {
        return Ok(());
    };
    let values = canonical(config, secrets, &narrowing).map_err(|error| Failure {
        class: FailureClass::ConfigRefused,
        cause: format!("the narrowing does not fit the provider's refresh: {error}"),
        remedy: "attach the provider again, with another narrowing".to_owned(),
        kind: Default::default(),
        retry_after_ms: None,
    })?;

    if let Some(boundary) = values.get(ACCESS_BOUNDARY) {
        google::exchange(config, secrets, boundary);
        return Ok(());
    }

    let mut remove = |name: &str| {
        config.material.remove(name);
        secrets.remove(name);
    };
    // GitHub grants the union of both lists, so the parent's lists must not remain.
    if github::LISTS.iter().any(|list| values.contains_key(*list)) {
        github::LISTS.into_iter().for_each(&mut remove);
    }
    if narrowing.by == NarrowBy::TokenExchange {
        oauth::GRANT_MATERIAL.into_iter().for_each(&mut remove);
        oauth::exchange(config);
    }

    for (key, value) in values {
        match key.as_str() {
            SCOPE => config.scopes = config.requested_scopes(),
            _ => drop(config.material.insert(key, value)),
        }
    }
    Ok(())
}

/// What an OAuth token can do beyond the [applied](apply) narrowing of `config`, as far as the
/// answer shows it.
pub(crate) fn excess(config: &RefreshConfig, minted: &Minted) -> Option<String> {
    oauth::excess(config, config.narrowing.as_deref()?, minted)
}
