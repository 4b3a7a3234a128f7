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
use crate::failure;
use crate::identity::serves_host_token;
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
    let mut values = BTreeMap::new();
    for (key, text) in &narrowing.values {
        // The session name only labels the session, so it neither adds nor removes access.
        let value = if key == SESSION_NAME && is_aws(narrowing.strategy) {
            text.clone()
        } else {
            check_key(narrowing, &material, key)
                .and_then(|()| canonical_value(parent, &material, narrowing.strategy, key, text))
                .map_err(|problem| FieldError::new(key, problem.to_string()))?
        };
        values.insert(key.clone(), value);
    }
    Ok(values)
}

/// Checks that the issuer would restrict the token by `key`. Otherwise, the sandbox would get a
/// token that looks narrowed, but has all of the parent's access.
fn check_key(
    narrowing: &Narrowing,
    material: &Material<'_>,
    key: &str,
) -> Result<(), NarrowingError> {
    // The values become material of the request, so any other key could replace one such as the
    // role or the client.
    if !narrowing_keys(narrowing.strategy).contains(&key) {
        return Err(NarrowingError::UnknownKey(narrowing.strategy));
    }

    if key == ACCESS_BOUNDARY {
        // A boundary is a request of its own, which `apply` makes without any other value. It
        // works with every token, including the host's.
        if narrowing.values.len() > 1 {
            return Err(NarrowingError::BoundaryWithOtherKeys);
        }
    } else if serves_host_token(material) {
        // A metadata service returns the host's token whatever it is asked for.
        return Err(NarrowingError::HostToken);
    }
    Ok(())
}

/// Checks that the value of a [usable key](check_key) asks for no more than the parent does, and
/// normalizes it.
fn canonical_value(
    parent: &RefreshConfig,
    material: &Material<'_>,
    strategy: Strategy,
    key: &str,
    text: &str,
) -> Result<String, NarrowingError> {
    match (strategy, key) {
        (Strategy::AwsStsAssumeRole | Strategy::AwsStsWebIdentity, _) => {
            aws::value(material, key, text)
        }
        (Strategy::GitHubAppInstallation, _) => github::value(material, key, text),
        (_, ACCESS_BOUNDARY) => google::boundary(text),
        (_, SCOPE) => oauth::scope(&parent.scopes, material, text),
        _ => oauth::target(material, key, text),
    }
}

/// Rewrites the parent's scopes and material in `config` to those of its narrowing, if it has one.
///
/// # Errors
/// If the narrowing asks for more than the parent does now.
pub(crate) fn apply(config: &mut RefreshConfig, secrets: &mut Secrets) -> Result<(), Failure> {
    let Some(narrowing) = config.narrowing.clone() else {
        return Ok(());
    };
    let values = canonical(config, secrets, &narrowing).map_err(|error| {
        failure::new(
            FailureClass::ConfigRefused,
            format!("the narrowing does not fit the provider's refresh: {error}"),
            "attach the provider again, with another narrowing",
        )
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
        if key == SCOPE {
            config.scopes = config.requested_scopes();
        } else {
            config.material.insert(key, value);
        }
    }
    Ok(())
}

/// Describes the access that a minted OAuth token has beyond its narrowing, as far as the response
/// shows it. [`apply`] must have rewritten `config` already.
pub(crate) fn excess(config: &RefreshConfig, minted: &Minted) -> Option<String> {
    oauth::excess(config, config.narrowing.as_deref()?, minted)
}
