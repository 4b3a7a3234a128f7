//! Hints for operators about refused mints, in one line. No decision depends on them.

use evermint_core::mint::FailureClass;
use evermint_core::strategy::Strategy;

use crate::material::StrategySchema;

/// The error in an issuer's response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct IssuerError {
    pub(crate) code: String,
    /// More specific codes: Google's `error_subtype` or error reason, Entra's `suberror`.
    pub(crate) subtype: String,
    /// The error description.
    pub(crate) description: String,
    /// The numbers of Entra's AADSTS codes.
    pub(crate) aadsts: Vec<u64>,
}

/// The hint for a failure; empty if the operator need not do anything.
pub(crate) fn remedy(
    class: FailureClass,
    schema: &StrategySchema,
    error: &IssuerError,
) -> &'static str {
    if let Some(text) = error.aadsts.iter().find_map(|number| entra_remedy(*number)) {
        return text;
    }
    let specific = google_remedy(&error.subtype).or_else(|| ibm_remedy(&error.code));
    if let Some(text) = specific.or_else(|| remedy_by_description(&error.description)) {
        return text;
    }

    match class {
        FailureClass::GrantRefused => schema.remedy,
        FailureClass::ConfigRefused => configuration_remedy(&error.code, schema.strategy),
        FailureClass::UnknownRefusal => {
            "check the token endpoint and the client's registration at the issuer"
        }
        FailureClass::Throttled => "wait; if the error persists, ask the issuer for a higher limit",
        FailureClass::Unsent | FailureClass::Transient | FailureClass::Unclear => "",
    }
}

fn configuration_remedy(code: &str, strategy: Strategy) -> &'static str {
    match code {
        "invalid_client" | "deleted_client" | "incorrect_client_credentials" => {
            "check client_id and client_secret (or the key), and whether the issuer expects client_auth client_secret_basic or client_secret_post; then try again"
        }
        // Google uses this code for another client's refresh token.
        "unauthorized_client" if strategy.has_long_lived_grant() => {
            "give the client_id and client_secret of the client that the refresh token was issued to; if they are right, allow refresh tokens and these scopes for that client at the issuer; then try again"
        }
        "unauthorized_client" => {
            "allow this grant type, and these scopes, for the client at the issuer; then try again"
        }
        "unsupported_grant_type" => {
            "the issuer does not know this grant type: check the strategy and the token endpoint"
        }
        "invalid_scope" => "correct the scopes and try again",
        "invalid_target" => "correct audience or resource and try again",
        _ => "correct the provider's refresh settings and try again",
    }
}

/// Google's error subtypes.
fn google_remedy(subtype: &str) -> Option<&'static str> {
    let text = match subtype {
        "invalid_rapt" | "rapt_required" => {
            "the session expired under Google's session control: authorize again, or exempt the app in the Workspace admin console (Google Cloud session control)"
        }
        "SERVICE_DISABLED" => {
            "enable the API that the message names in the Google Cloud project; the change takes a few minutes to take effect"
        }
        "IAM_PERMISSION_DENIED" => {
            "grant the role that the message names on the service account: Workload Identity User for the federated identity, or Service Account Token Creator; the change takes a few minutes to take effect"
        }
        _ => return None,
    };
    Some(text)
}

/// IBM's error codes.
fn ibm_remedy(code: &str) -> Option<&'static str> {
    let text = match code {
        "BXNIM0415E" => {
            "the API key is unknown: it was deleted, mistyped, or created a moment ago; if the error persists, configure the refresh with a new key"
        }
        "BXNIM0462E" => {
            "the API key is disabled: enable it in IBM Cloud, or configure the refresh with a new key"
        }
        "BXNIM0109E" | "BXNIM0106E" => {
            "IBM rejects the form of the request: check the token endpoint and the API key"
        }
        _ => return None,
    };
    Some(text)
}

/// Errors without a code of their own.
fn remedy_by_description(description: &str) -> Option<&'static str> {
    const PHRASES: [(&str, &str); 6] = [
        (
            "check your iat and exp",
            "the issuer rejects the assertion's timestamps: synchronize this replica's clock (NTP)",
        ),
        (
            "invalid jwt signature",
            "the signing key does not belong to this account (any more): configure the refresh with a new key file",
        ),
        (
            "account not found",
            "the account does not exist (any more): check its email address",
        ),
        (
            "client is unauthorized to retrieve access tokens",
            "domain-wide delegation is missing: allow the service account's client id for exactly these scopes in the Workspace admin console",
        ),
        (
            "has not been used in project",
            "enable the API that the message names in the Google Cloud project; the change takes a few minutes to take effect",
        ),
        (
            "getaccesstoken' denied",
            "grant Workload Identity User (or Service Account Token Creator) on the service account to the federated identity",
        ),
    ];
    let said = description.to_ascii_lowercase();
    let found = PHRASES.iter().find(|(words, _)| said.contains(words));
    found.map(|(_, text)| *text)
}

/// Microsoft Entra's error numbers. Microsoft asks clients not to base decisions on them.
fn entra_remedy(number: u64) -> Option<&'static str> {
    let text = match number {
        7_000_215 => {
            "the client secret is wrong: use its value, not its id; a new secret may need two minutes to become active"
        }
        7_000_222 => {
            "the client secret has expired: create a new one in Entra and configure the refresh with it"
        }
        7_000_218 => "the request contains no client secret: configure client_secret",
        700_016 => {
            "the application is not in this tenant: check client_id and the tenant in the token endpoint"
        }
        90_002 => {
            "the tenant does not exist: check AZURE_TENANT_ID, or the tenant in the token endpoint"
        }
        700_027 => {
            "the assertion's signature is invalid: upload the certificate to the application"
        }
        700_024 => {
            "the issuer rejects the assertion's timestamps: synchronize this replica's clock (NTP)"
        }
        70_021 | 700_213 | 700_211 | 700_212 => {
            "no federated credential of the application matches the token: compare issuer, subject and audience (api://AzureADTokenExchange)"
        }
        700_236 => {
            "Entra does not accept its own tokens as federated credentials: use another issuer's token"
        }
        500_011 => "the resource is not in this tenant: check the scope",
        70_008 | 700_082 => "the refresh token was idle for too long: authorize again",
        700_084 => {
            "refresh tokens of single-page applications are valid for 24 hours: authorize again, with another type of application"
        }
        50_173 => "the grant was revoked, often by a change of password: authorize again",
        50_076 | 50_079 | 50_158 => {
            "a policy requires multi-factor authentication: authorize again interactively, or exempt the application"
        }
        65_001 => "the permissions have no consent: grant admin consent in Entra",
        70_011 | 1_002_012 => {
            "the scope is invalid: for client credentials, use the resource with /.default"
        }
        _ => return None,
    };
    Some(text)
}

#[cfg(test)]
mod tests {
    use crate::strategy::refresher;
    use evermint_core::mint::FAILURE_TEXT_MAX;
    use evermint_core::strategy::Strategy;

    use super::*;

    #[test]
    fn the_most_specific_hint_wins() {
        let generic = IssuerError {
            code: "invalid_client".to_owned(),
            ..IssuerError::default()
        };
        let class = FailureClass::ConfigRefused;
        let schema = refresher(Strategy::OAuth2ClientCredentials).schema();
        assert!(remedy(class, schema, &generic).contains("client_id"));
        let entra = IssuerError {
            aadsts: vec![1, 7_000_222],
            ..generic.clone()
        };
        assert!(remedy(class, schema, &entra).contains("expired"));
        let rapt = IssuerError {
            subtype: "invalid_rapt".to_owned(),
            ..generic
        };
        assert!(remedy(class, schema, &rapt).contains("session control"));
        let disabled = IssuerError {
            code: "BXNIM0462E".to_owned(),
            ..IssuerError::default()
        };
        assert!(
            remedy(FailureClass::UnknownRefusal, schema, &disabled).contains("key is disabled")
        );
    }

    #[test]
    fn a_final_refusal_always_has_a_remedy_that_fits() {
        for strategy in Strategy::ALL {
            for class in [FailureClass::GrantRefused, FailureClass::ConfigRefused] {
                let text = remedy(class, refresher(strategy).schema(), &IssuerError::default());
                assert!(!text.is_empty() && text.len() <= FAILURE_TEXT_MAX);
            }
        }
    }
}
