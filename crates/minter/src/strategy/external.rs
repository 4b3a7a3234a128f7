//! `external`: another system mints the values and pushes them, each with its expiry. The status
//! shows when the next value is overdue.

use async_trait::async_trait;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::strategy::Strategy;

use crate::context::{Attempt, Setup};
use crate::failure;
use crate::material::{FieldError, StrategySchema};
use crate::strategy::interface::CredentialRefresher;

/// Values that another system pushes.
#[derive(Clone, Copy, Debug)]
pub struct External;

const SCHEMA: StrategySchema = StrategySchema {
    strategy: Strategy::External,
    refused: FailureClass::ConfigRefused,
    remedy: REMEDY,
    is_revocable: false,
    parts: &[],
};

const REMEDY: &str =
    "push a value: provider update --credential KEY=@FILE --credential-expires-at KEY=TIME";

#[async_trait]
impl CredentialRefresher for External {
    fn schema(&self) -> &'static StrategySchema {
        &SCHEMA
    }

    fn endpoints(&self, _: &Setup<'_>) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let unused = [
            ("token_url", !setup.config.token_url.is_empty()),
            ("scopes", !setup.config.scopes.is_empty()),
        ];
        let unused = unused.into_iter().filter(|(_, given)| *given);
        let problem = "is not used: values of this strategy are pushed";
        unused
            .map(|(field, _)| FieldError::new(field, problem))
            .collect()
    }

    /// The state machine grants no tickets for this strategy, but a dry run calls it.
    async fn refresh(&self, _: &Attempt<'_>) -> Result<Minted, Failure> {
        Err(failure::new(
            FailureClass::ConfigRefused,
            "values of this strategy are pushed, not minted",
            REMEDY,
        ))
    }
}
