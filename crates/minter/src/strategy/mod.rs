//! The minting strategies, one file for each, and the table that finds them.
//!
//! A strategy builds a token request from the configuration, and reads the token from the response.
//! To add one, write its file, and add it to [`Strategy`] and to [`refresher`].

use evermint_core::strategy::Strategy;

use crate::context::Setup;
use crate::http::endpoint::EndpointRefused;
use crate::material::FieldError;

pub(crate) mod aws;
pub(crate) mod exec;
mod external;
mod github_app_installation;
pub(crate) mod google;
mod ibm_iam_apikey;
pub(crate) mod interface;
pub(crate) mod oauth2;
pub(crate) mod revocation;

pub use aws::assume_role::AwsStsAssumeRole;
pub use aws::web_identity::AwsStsWebIdentity;
pub use exec::Exec;
pub use external::External;
pub use github_app_installation::GitHubAppInstallation;
pub use google::authorized_user::GoogleAuthorizedUser;
pub use google::external_account::GoogleExternalAccount;
pub use google::service_account_jwt::GoogleServiceAccountJwt;
pub use ibm_iam_apikey::IbmIamApikey;
pub use interface::{CredentialRefresher, Outputs};
pub use oauth2::client_credentials::OAuth2ClientCredentials;
pub use oauth2::jwt_bearer::OAuth2JwtBearer;
pub use oauth2::refresh_token::OAuth2RefreshToken;
pub use oauth2::token_exchange::OAuth2TokenExchange;

/// Validates a refresh, and returns all problems with their fields.
pub(crate) fn validate(setup: &Setup<'_>) -> Vec<FieldError> {
    let refresher = refresher(setup.config.strategy);
    let mut errors = Vec::new();

    for (field, url) in refresher.endpoints(setup) {
        if let Err(refused) = setup.context.transport.rules.check(&url) {
            errors.push(FieldError::new(field, refused.0.to_string()));
        }
    }
    if errors.is_empty()
        && let Err(refused) = admit(setup, &setup.config.token_url)
    {
        errors.push(FieldError::new("token_url", refused.0.to_string()));
    }

    errors.extend(check_revocation(setup));
    errors.extend(setup.material.check(refresher.schema()));
    errors.extend(crate::identity::check(setup));
    errors.extend(refresher.check(setup));
    errors.extend(refresher.outputs().check(setup.config));
    errors
}

/// Checks that an operator has allowed the configured endpoint. An empty `url` stands for the
/// strategy's own endpoint.
///
/// # Errors
/// [`EndpointRefused`] contains the setting to change.
pub(crate) fn admit(setup: &Setup<'_>, url: &str) -> Result<(), EndpointRefused> {
    let rules = &setup.context.transport.rules;
    if url.is_empty() {
        Ok(())
    } else {
        rules.admit(url, &setup.config.fixed_urls)
    }
}

/// Checks the revocation endpoint with the rules for token endpoints.
fn check_revocation(setup: &Setup<'_>) -> Option<FieldError> {
    let url = setup.config.revoke_url.as_str();
    if url.is_empty() {
        return None;
    }

    let strategy = setup.config.strategy;
    let problem = if refresher(strategy).schema().is_revocable {
        admit(setup, url).err()?.to_string()
    } else {
        format!("is not supported by {strategy}: its tokens cannot be revoked")
    };
    Some(FieldError::new("revoke_url", problem))
}

/// The implementation of a strategy.
pub fn refresher(strategy: Strategy) -> &'static dyn CredentialRefresher {
    match strategy {
        Strategy::OAuth2RefreshToken => &OAuth2RefreshToken,
        Strategy::OAuth2ClientCredentials => &OAuth2ClientCredentials,
        Strategy::GoogleServiceAccountJwt => &GoogleServiceAccountJwt,
        Strategy::GoogleAuthorizedUser => &GoogleAuthorizedUser,
        Strategy::GoogleExternalAccount => &GoogleExternalAccount,
        Strategy::OAuth2TokenExchange => &OAuth2TokenExchange,
        Strategy::OAuth2JwtBearer => &OAuth2JwtBearer,
        Strategy::IbmIamApikey => &IbmIamApikey,
        Strategy::AwsStsAssumeRole => &AwsStsAssumeRole,
        Strategy::AwsStsWebIdentity => &AwsStsWebIdentity,
        Strategy::GitHubAppInstallation => &GitHubAppInstallation,
        Strategy::Exec => &Exec,
        Strategy::External => &External,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_strategy_has_its_own_implementation_and_a_schema_without_doubles() {
        for strategy in Strategy::ALL {
            let schema = refresher(strategy).schema();
            assert_eq!(schema.strategy, strategy);
            let names: BTreeSet<_> = schema.fields().map(|field| field.name).collect();
            assert_eq!(names.len(), schema.fields().count());
            assert!(schema.fields().all(|field| !field.about.is_empty()));
            if strategy.consumes_material() {
                assert_eq!(refresher(strategy).outputs(), Outputs::Fixed(&[]));
            }
        }
    }
}
