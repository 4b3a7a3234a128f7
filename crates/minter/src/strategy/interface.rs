//! What every strategy implements.

use async_trait::async_trait;
use evermint_core::credential::RefreshConfig;
use evermint_core::mint::{Failure, Minted};
use evermint_core::secret::Secret;

use crate::context::{Attempt, Setup};
use crate::http::form::EncodedForm;
use crate::identity::host::request::HostRequest;
use crate::material::{FieldError, StrategySchema};
use crate::oauth::revocation::RevocationOutcome;
use crate::oauth::{client, entra, revocation};

/// A minting strategy.
#[async_trait]
pub trait CredentialRefresher: Send + Sync {
    /// The accepted material, and the other fixed properties.
    fn schema(&self) -> &'static StrategySchema;

    /// The endpoints that a mint calls, each with the field that determines it. By default, those
    /// of OAuth 2.0.
    fn endpoints(&self, setup: &Setup<'_>) -> Vec<(&'static str, String)> {
        entra::endpoints(setup)
    }

    /// Checks the combination of fields, and the scopes, when a refresh is configured.
    fn check(&self, _setup: &Setup<'_>) -> Vec<FieldError> {
        Vec::new()
    }

    /// The token that a mint requests from the replica's host; `None` if the refresh does not use
    /// the host's identity.
    fn host_request(&self, _setup: &Setup<'_>) -> Option<HostRequest> {
        None
    }

    /// The outputs in addition to the token. A strategy that consumes its material must have none:
    /// a missing output would fail the mint and lose the rotated material.
    fn outputs(&self) -> Outputs {
        Outputs::Fixed(&[])
    }

    /// The tokens of the grant, which a complete revocation revokes first.
    ///
    /// # Errors
    /// If material is invalid.
    fn grant_tokens(&self, _setup: &Setup<'_>) -> Result<Vec<Secret>, Failure> {
        Ok(Vec::new())
    }

    /// Revokes one token, with the client authentication of a mint. `hint` is its type
    /// ([RFC 7009 §2.1](https://www.rfc-editor.org/rfc/rfc7009#section-2.1)).
    ///
    /// # Errors
    /// A [`Failure`] without secrets.
    async fn revoke(
        &self,
        attempt: &Attempt<'_>,
        token: &Secret,
        hint: &str,
    ) -> Result<RevocationOutcome, Failure> {
        let request = client::authenticated_request(attempt, EncodedForm::default()).await?;
        revocation::request(attempt, request, token, hint).await
    }

    /// Runs one mint until the deadline.
    ///
    /// # Errors
    /// A [`Failure`] without secrets.
    async fn refresh(&self, attempt: &Attempt<'_>) -> Result<Minted, Failure>;
}

/// The outputs of a mint in addition to the token, by the names in the refresh configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outputs {
    /// Exactly these; all must be declared.
    Fixed(&'static [&'static str]),
    /// Any names; a mint fails if a declared output is missing.
    Any,
}

impl Outputs {
    /// Checks the declared outputs of a refresh.
    pub(crate) fn check(self, config: &RefreshConfig) -> Vec<FieldError> {
        let Self::Fixed(known) = self else {
            return Vec::new();
        };
        let mut errors = Vec::new();

        let is_declared = |name: &str| config.outputs.contains_key(name);
        let missing: Vec<_> = known
            .iter()
            .filter(|name| !is_declared(name))
            .copied()
            .collect();
        if !missing.is_empty() {
            let names = missing.join(", ");
            let problem = format!(
                "lack {names}: set the names of their environment variables (outputs={names})"
            );
            errors.push(FieldError::new("outputs", problem));
        }

        let mut declared = config.outputs.keys();
        if let Some(name) = declared.find(|name| !known.contains(&name.as_str())) {
            let strategy = config.strategy;
            let problem = match known {
                [] => format!("contains {name:?}; {strategy} returns only the token"),
                known => format!("contains {name:?}; {strategy} returns {}", known.join(", ")),
            };
            errors.push(FieldError::new("outputs", problem));
        }
        errors
    }
}
