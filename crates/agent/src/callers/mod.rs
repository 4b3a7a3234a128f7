//! Identifies the sandbox that a request comes from, which decides whose tokens it gets.
//!
//! An agent serves either one sandbox or, as a shared agent, many. A shared agent tells them apart
//! by the secret in each request. The submodules other than `secret` exist only for that case.

pub(crate) mod lobby;
pub(crate) mod readiness;
pub(crate) mod sandboxes;
pub(crate) mod secret;

use std::sync::Arc;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use evermint_core::secret::Secret;

use crate::error_response::ErrorResponse;
use crate::state::AgentState;

/// The sandboxes that the requests of a connection can be for.
#[derive(Clone)]
pub(crate) enum Served {
    /// One, without a secret.
    One(Arc<AgentState>),
    /// One, for requests with this secret.
    Guarded(Arc<AgentState>, Arc<Secret>),
    /// Any sandbox whose secret the cluster accepts.
    Many(Arc<sandboxes::Sandboxes>),
}

impl Served {
    pub(crate) fn needs_secret(&self) -> bool {
        !matches!(self, Self::One(_))
    }

    /// The state of the sandbox that a request with the secret `shown` belongs to. Fails if a
    /// secret is needed, and it is missing or wrong.
    pub(crate) async fn sandbox(
        &self,
        shown: Option<Secret>,
    ) -> Result<Arc<AgentState>, ErrorResponse> {
        match (self, shown) {
            (Self::One(state), _) => Ok(Arc::clone(state)),
            (_, None) => Err(secret::missing()),
            (Self::Guarded(state, own), Some(shown)) => {
                verify_slices_are_equal(own.expose(), shown.expose())
                    .map(|()| Arc::clone(state))
                    .map_err(|_| {
                        secret::refused("it does not belong to the command that this agent runs")
                    })
            }
            (Self::Many(sandboxes), Some(shown)) => sandboxes.get(shown).await,
        }
    }
}
